//! The membership changes that operators have requested for a Raft group.
//!
//! The roster is replicated, so any leader can carry out the changes ([`change`](super::change)),
//! and every member can inform a node that it was removed.

use serde::{Deserialize, Serialize};

use crate::compat::record::Record;
use crate::node::RaftId;

/// Maximum number of removed names, and of removed Raft ids, to remember. A node whose removal was
/// forgotten is ignored, but not informed of its removal.
const REMOVED_MAX: usize = 1_000;

/// A node that is to become a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    /// The Raft id of the node.
    pub id: RaftId,
    /// The NODE_ID of the node.
    pub node: String,
    /// The address that the node advertises.
    pub address: String,
}

/// An operator's membership request, as stored in the log. Variants may only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// Adds these nodes, which become voters together once all have caught up.
    Add(Vec<Newcomer>),
    /// Like `Retire`, without the addresses. Only logs of format 3 have it.
    Remove {
        /// The names of the members to remove.
        nodes: Vec<String>,
        /// The current Raft ids of those members.
        ids: Vec<RaftId>,
    },
    /// Removes all members with these names, until a name is added again.
    Retire(Vec<Newcomer>),
    /// Marks a node that ran at the same time as a live voter with the same name, so that only an
    /// operator can make it replace that voter. The leader writes this automatically.
    Rival(RaftId),
}

/// The accumulated membership requests of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub struct Roster {
    joining: Vec<Newcomer>,
    removed_nodes: Vec<String>,
    removed_ids: Vec<RaftId>,
    is_edited: bool,
    changes: u64,
    /// Names of `removed_nodes`, with their last addresses.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    last_addresses: Vec<(String, String)>,
    #[serde(skip)]
    #[record(tag = 2, since = 4)]
    rivals: Vec<RaftId>,
}

impl Roster {
    /// Applies a request. It is safe to apply the same request again.
    pub fn apply(&mut self, intent: Intent) {
        match intent {
            Intent::Rival(id) => return push_unique_bounded(&mut self.rivals, id),
            Intent::Retire(members) => {
                for Newcomer { id, node, address } in members {
                    push_unique_bounded(&mut self.last_addresses, (node.clone(), address));
                    self.remove(vec![node], vec![id]);
                }
            }
            Intent::Add(newcomers) => {
                for new in newcomers {
                    // A joining node with the same name but another id lost its disk before it
                    // became a voter.
                    let earlier = |old: &Newcomer| old.node == new.node && old.id != new.id;
                    for old in self.joining.iter().filter(|old| earlier(old)) {
                        push_unique_bounded(&mut self.removed_ids, old.id);
                    }
                    self.joining.retain(|old| old.node != new.node);
                    self.removed_nodes.retain(|node| *node != new.node);
                    self.last_addresses.retain(|(node, _)| *node != new.node);
                    self.joining.push(new);
                }
            }
            Intent::Remove { nodes, ids } => self.remove(nodes, ids),
        }
        (self.is_edited, self.changes) = (true, self.changes + 1);
    }

    fn remove(&mut self, nodes: Vec<String>, ids: Vec<RaftId>) {
        self.joining.retain(|one| !nodes.contains(&one.node));
        for node in nodes {
            push_unique_bounded(&mut self.removed_nodes, node);
        }
        for id in ids {
            push_unique_bounded(&mut self.removed_ids, id);
        }
    }

    /// Updates the roster from a committed membership, given as its members and its sets of voters.
    pub fn record_committed_membership<'a>(
        &mut self,
        members: impl Iterator<Item = (RaftId, &'a str)>,
        voters: &[std::collections::BTreeSet<RaftId>],
    ) {
        for (id, node) in members {
            if self.removed_nodes.iter().any(|removed| removed == node) {
                push_unique_bounded(&mut self.removed_ids, id);
            }
        }
        match voters {
            [voters] => self.joining.retain(|one| !voters.contains(&one.id)),
            [] => {}
            [_, _, ..] => self.changes += 1,
        }
    }

    /// Returns the added nodes that are not voters yet.
    pub fn joining(&self) -> &[Newcomer] {
        &self.joining
    }

    /// Returns whether this name was removed, and not added since.
    pub fn has_removed_node(&self, node: &str) -> bool {
        self.removed_nodes.iter().any(|removed| removed == node)
    }

    /// Returns whether this Raft id was removed, and so must never be a member again.
    pub fn has_removed_id(&self, id: RaftId) -> bool {
        self.removed_ids.contains(&id)
    }

    /// Returns the names of removed nodes, newest first, each with its last address if known.
    pub fn removed(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.removed_nodes.iter().rev().map(|node| {
            let last = self.last_addresses.iter().rfind(|(name, _)| name == node);
            (node.as_str(), last.map(|(_, address)| address.as_str()))
        })
    }

    /// Returns whether node `id` has run at the same time as a live voter with the same name.
    pub fn is_rival(&self, id: RaftId) -> bool {
        self.rivals.contains(&id)
    }

    /// Returns whether a member was ever added or removed, in which case the nodes' configuration
    /// files may be out of date.
    pub const fn is_edited(&self) -> bool {
        self.is_edited
    }

    /// Returns the number of requests and voter changes so far. No node has a higher count than the
    /// leader.
    pub const fn change_count(&self) -> u64 {
        self.changes
    }
}

fn push_unique_bounded<T: PartialEq>(all: &mut Vec<T>, one: T) {
    if !all.contains(&one) {
        all.drain(..all.len().saturating_sub(REMOVED_MAX - 1));
        all.push(one);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn add(id: RaftId, node: &str) -> Intent {
        Intent::Add(vec![Newcomer { id, node: node.to_owned(), address: String::new() }])
    }

    fn remove(id: RaftId, node: &str) -> Intent {
        Intent::Remove { nodes: vec![node.to_owned()], ids: vec![id] }
    }

    #[test]
    fn newcomer_is_joining_until_joint_consensus_ends() {
        let mut roster = Roster::default();
        roster.apply(add(2, "b"));
        roster.apply(add(3, "b"));
        assert!(roster.has_removed_id(2) && !roster.has_removed_node("b"), "its disk was lost");
        let old = BTreeSet::from([1]);
        let new = BTreeSet::from([1, 3]);
        roster.record_committed_membership([(1, "a"), (3, "b")].into_iter(), &[old, new.clone()]);
        assert_eq!((roster.joining().len(), roster.change_count()), (1, 3));
        roster.record_committed_membership([(1, "a"), (3, "b")].into_iter(), &[new]);
        assert_eq!((roster.joining().len(), roster.change_count()), (0, 3));
    }

    #[test]
    fn removed_name_can_be_added_again_but_its_raft_id_cannot() {
        let mut roster = Roster::default();
        roster.apply(remove(2, "b"));
        // A replacement of `b`, with id 3, was already in progress.
        roster.record_committed_membership(
            [(1, "a"), (2, "b"), (3, "b")].into_iter(),
            &[BTreeSet::from([1, 2])],
        );
        roster.apply(add(4, "b"));
        assert!(!roster.has_removed_node("b"));
        assert_eq!([1, 2, 3, 4].map(|id| roster.has_removed_id(id)), [false, true, true, false]);
    }

    #[test]
    fn rival_is_not_an_edit_and_removed_address_is_kept_until_the_node_is_readded() {
        let mut roster = Roster::default();
        roster.apply(Intent::Rival(9));
        assert!(roster.is_rival(9) && !roster.is_edited() && roster.change_count() == 0);
        roster.apply(remove(2, "b"));
        roster.apply(Intent::Retire(vec![Newcomer {
            id: 3,
            node: "c".into(),
            address: "c:1".into(),
        }]));
        assert_eq!(roster.removed().collect::<Vec<_>>(), [("c", Some("c:1")), ("b", None)]);
        roster.apply(add(4, "c"));
        assert_eq!(roster.removed().collect::<Vec<_>>(), [("b", None)]);
    }

    #[test]
    fn the_oldest_removals_are_forgotten() {
        let mut roster = Roster::default();
        (0..=1_000).for_each(|id| roster.apply(remove(id, &id.to_string())));
        assert_eq!([0, 1, 1_000].map(|id| roster.has_removed_id(id)), [false, true, true]);
    }
}
