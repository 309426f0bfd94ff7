//! Assigns partitions to live nodes: rendezvous hashing with bounded loads.
//!
//! Correctness does not depend on it, because any node can serve any queue. It determines where
//! consumers wait and where commands are sent, so that many of them share one batch and one
//! wake-up.
//!
//! Every pair of a partition and a node has a weight. The pair with the largest weight is assigned
//! first, then the next one whose partition is free and whose node is below its limit. So nodes
//! that know the same live nodes compute the same assignment without communication, and when a node
//! joins or leaves, few other partitions move.
//!
//! # Source
//! D. Thaler, C. Ravishankar, "A name-based mapping scheme for rendezvous" (1996); V. Mirrokni, M.
//! Thorup, M. Zadimoghaddam, "Consistent hashing with bounded loads" (SODA 2018).

use std::collections::BTreeSet;

use super::PARTITIONS;
use crate::collections::vec_map::VecMap;
use crate::protocol::name::Name;

/// The percentage by which a node's partition count may exceed the average.
const SLACK_PERCENT: usize = 5;

/// The node in charge of each partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Assignment {
    owners: VecMap<u8, Name>,
}

impl Assignment {
    /// Assigns all partitions to these nodes. Without nodes, nothing is assigned.
    pub fn for_nodes(nodes: &BTreeSet<Name>) -> Self {
        let partitions = usize::from(PARTITIONS);
        if nodes.is_empty() {
            return Self::default();
        }
        let cap = (partitions * (100 + SLACK_PERCENT)).div_ceil(nodes.len() * 100);
        let mut pairs: Vec<(u64, u8, &Name)> = nodes
            .iter()
            .flat_map(|node| {
                (0..=u8::MAX).map(move |part| (rendezvous_weight(node, part), part, node))
            })
            .collect();
        pairs.sort_unstable_by(|a, b| b.cmp(a));
        let mut owners: VecMap<u8, Name> = VecMap::new();
        let mut loads: VecMap<&Name, usize> = VecMap::new();
        for (_, partition, node) in pairs {
            let load = loads.get_or_default(node);
            if *load < cap && !owners.contains_key(&partition) {
                *load += 1;
                owners.insert(partition, node.clone());
            }
        }
        Self { owners }
    }

    /// Returns the node in charge of a partition.
    pub fn owner(&self, partition: u8) -> Option<&Name> {
        self.owners.get(&partition)
    }

    /// Returns the number of partitions that a node is in charge of.
    pub fn partition_count(&self, node: &Name) -> u16 {
        let count = self.owners.values().filter(|owner| *owner == node).count();
        u16::try_from(count).unwrap_or(u16::MAX)
    }
}

fn rendezvous_weight(node: &Name, partition: u8) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(node.as_str().as_bytes(), u64::from(partition))
}

/// A node's heartbeat in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    /// The node's `NODE_ID`.
    pub node: Name,
    /// Distinguishes this run of the node from its other runs.
    pub incarnation: u64,
    /// The address at which other nodes reach this node.
    pub address: String,
    /// Age of the heartbeat, by the store's clock.
    pub age_ms: u64,
}

/// A node counts as dead once its last heartbeat is older than this.
pub const BEAT_LIFE_MS: u64 = 3_000;

impl Heartbeat {
    /// Returns whether the heartbeat is recent enough for its node to count as alive.
    pub fn is_live(&self) -> bool {
        self.age_ms <= BEAT_LIFE_MS
    }

    /// Returns whether this heartbeat shows that another live process uses the name `node`.
    ///
    /// That process has a different incarnation and a different address. A heartbeat with the same
    /// address must come from an earlier process that has ended, because only one can listen there.
    pub fn is_name_conflict(&self, node: &Name, incarnation: u64, address: &str) -> bool {
        let other = self.incarnation != incarnation && self.address != address;
        self.node == *node && other && self.is_live()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: usize) -> BTreeSet<Name> {
        (1..=count).map(|n| Name::parse("node", &format!("queue-node-{n}")).unwrap()).collect()
    }

    #[test]
    fn every_partition_has_an_owner_and_none_has_more_than_its_share() {
        for count in 1..=40 {
            let nodes = nodes(count);
            let all = Assignment::for_nodes(&nodes);
            assert_eq!(all.owners.len(), 256, "{count}");
            let cap = (256 * 105_usize).div_ceil(count * 100);
            for node in &nodes {
                assert!(
                    usize::from(all.partition_count(node)) <= cap,
                    "{count}: {}",
                    all.partition_count(node)
                );
            }
        }
        assert_eq!(Assignment::for_nodes(&BTreeSet::new()), Assignment::default());
    }

    #[test]
    fn adding_a_node_moves_few_partitions_beyond_its_own_share() {
        for count in 2..=12 {
            let fewer = Assignment::for_nodes(&nodes(count));
            let more = Assignment::for_nodes(&nodes(count + 1));
            let moved = (0..=u8::MAX).filter(|p| fewer.owner(*p) != more.owner(*p)).count();
            let needed = 256 / (count + 1);
            assert!(moved <= needed * 2 + 8, "{count}: {moved} moved, {needed} needed");
        }
    }

    /// The assignment must never change, because nodes of different versions must agree on it.
    #[test]
    fn partition_assignment_matches_golden_values() {
        let three = Assignment::for_nodes(&nodes(3));
        let text: String =
            (0..48).map(|p| three.owner(p).unwrap().as_str().chars().last().unwrap()).collect();
        assert_eq!(text, "231133123122331121233111332113231221331332221122");
        let loads: Vec<u16> = nodes(3).iter().map(|node| three.partition_count(node)).collect();
        assert_eq!(loads, [86, 87, 83]);
        let queue = |text: &str| super::super::partition_of(&Name::parse("queue", text).unwrap());
        assert_eq!(["orders", "mails", "a"].map(queue), [251, 80, 31]);
    }

    #[test]
    fn duplicate_node_name_is_distinguished_from_a_restart() {
        let node = Name::parse("node", "n").unwrap();
        let beat = |age_ms| Heartbeat {
            node: node.clone(),
            incarnation: 1,
            address: "a:1".into(),
            age_ms,
        };
        assert!(beat(100).is_name_conflict(&node, 2, "b:1"));
        assert!(!beat(100).is_name_conflict(&node, 2, "a:1"), "restarted at its address");
        assert!(!beat(100).is_name_conflict(&node, 1, "b:1"), "itself");
        assert!(!beat(4_000).is_name_conflict(&node, 2, "b:1"), "dead");
    }
}
