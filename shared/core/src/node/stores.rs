//! Detects nodes of the same role that use different stores. This module performs no I/O.

use super::Hello;
use crate::problem::{Explanation, Fix};

/// Returns a non-zero id for a database in one run of a Redis server. The store's id is not enough,
/// because a copy has the same id, as does an empty server that a node mistook for its own.
pub fn data_id(run: &str, database: u16) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(run.as_bytes(), database.into()) | 1
}

impl Hello {
    /// Describes the problem if this node and another one of its role store their state in
    /// different places, so that data written at one is missing at the other.
    ///
    /// `mine` describes this node's store. Returns `None` if either node has not reached its store.
    pub fn detect_store_mismatch(&self, peer: &Self, mine: &str) -> Option<Explanation> {
        let ours = self.cluster?;
        let theirs = peer.cluster?;
        if self.role != peer.role {
            return None;
        }
        if ours == theirs {
            let differs = self.raft_id != peer.raft_id && self.raft_id != 0 && peer.raft_id != 0;
            return differs.then(|| {
                Explanation::new(format!(
                    "{} at {} uses another store: it is connected to another server or database \
                     than this node ({mine}), and data written at one is missing at the other",
                    peer.node, peer.address
                ))
                .with_fix_in_message(Fix::restart(
                    "REDIS_HOST must point all nodes to the same server, with the same REDIS_DB",
                ))
            });
        }
        Some(Explanation::new(format!(
            "{} at {} uses another store, {theirs}; this node's is {ours} ({mine}): data written \
             at one is missing at the other", peer.node, peer.address)).with_fix_in_message("give both the same REDIS_HOST, REDIS_PORT, REDIS_DB and STORE"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ClusterId, Role};
    use super::*;
    use crate::protocol::name::Name;

    fn hello(node: &str, role: Role, cluster: Option<u64>) -> Hello {
        Hello {
            node: Name::parse("node", node).unwrap(),
            role,
            address: format!("{node}:9001"),
            incarnation: 1,
            version: String::new(),
            raft_id: 0,
            fingerprint: 0,
            members: Vec::new(),
            initialized: true,
            cluster: cluster.map(ClusterId),
            voters: Vec::new(),
            directory: Vec::new(),
        }
    }

    #[test]
    fn store_mismatch_message_names_both_stores() {
        let me = hello("a", Role::Queue, Some(0x11));
        let said = me
            .detect_store_mismatch(&hello("b", Role::Queue, Some(0x22)), "Redis at r:1")
            .unwrap()
            .message;
        for part in ["b at b:9001", "0000000000000022", "0000000000000011 (Redis at r:1)"] {
            assert!(said.contains(part), "{part}: {said}");
        }
    }

    #[test]
    fn same_store_id_on_another_server_or_database_is_a_mismatch() {
        let at = |node, raft_id| Hello { raft_id, ..hello(node, Role::Cache, Some(1)) };
        let differs =
            |id| at("a", data_id("run", 0)).detect_store_mismatch(&at("b", id), "").is_some();
        let ids = [data_id("run", 0), data_id("run", 3), data_id("other", 0), 0];
        assert_eq!(ids.map(differs), [false, true, true, false]);
    }

    #[test]
    fn same_store_unknown_store_or_other_role_is_not_a_mismatch() {
        let me = hello("a", Role::Queue, Some(1));
        for (role, cluster) in [(Role::Queue, Some(1)), (Role::Queue, None), (Role::Lock, Some(2))]
        {
            assert_eq!(me.detect_store_mismatch(&hello("b", role, cluster), ""), None);
        }
        let nowhere = hello("a", Role::Queue, None);
        assert_eq!(nowhere.detect_store_mismatch(&hello("b", Role::Queue, Some(2)), ""), None);
    }
}
