//! The spellings of one node's name.

/// True if both name the same node: `lock-node-1` as in `envs/`, `node-lock-1` as in Compose, and
/// `node_lock_1`, its service there, have the same words.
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
    fn the_names_in_the_shipped_files_are_one_node() {
        assert!(same_node("node_lock_1", "lock-node-1") && same_node("lock-node-1", "node-lock-1"));
        for other in ["node-lock-2", "node-lock-11", "node-queue-1", "node-lock", "lock-1"] {
            assert!(!same_node("node_lock_1", other), "{other}");
        }
    }
}
