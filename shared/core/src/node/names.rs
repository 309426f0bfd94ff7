//! Matches the different spellings of a node's name.

/// Returns whether both names refer to the same node. For example, `lock-node-1` (in `envs/`),
/// `node-lock-1` (in Compose) and `node_lock_1` (its Compose service) all match.
pub fn same_node(one: &str, other: &str) -> bool {
    fn words(name: &str) -> impl Iterator<Item = &str> {
        name.split(['-', '_']).filter(|word| *word != "node")
    }
    one == other || one.contains("node") && other.contains("node") && words(one).eq(words(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_in_the_shipped_config_files_match_the_same_node() {
        assert!(same_node("node_lock_1", "lock-node-1") && same_node("lock-node-1", "node-lock-1"));
        for other in ["node-lock-2", "node-lock-11", "node-queue-1", "node-lock", "lock-1"] {
            assert!(!same_node("node_lock_1", other), "{other}");
        }
    }
}
