//! What operators have asked of the members of a Raft group. It is replicated state, so whichever node leads carries it
//! out ([`change`](super::change)), and every member can tell a node that it was removed.

use serde::{Deserialize, Serialize};

#[cfg(doc)]
use crate::compat::format::Rule;
use crate::compat::record::Record;
use crate::node::RaftId;

/// Maximum number of removed names, and of removed raft ids. Older ones are forgotten: such a node is ignored, but not told.
const REMOVED_MAX: usize = 1_000;

/// A node that is to become a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    /// Its raft id.
    pub id: RaftId,
    /// NODE_ID.
    pub node: String,
    /// Its advertised address.
    pub address: String,
}

/// A request of an operator, as it is in the log. Append only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// These become voters together, once all have caught up.
    Add(Vec<Newcomer>),
    /// No member has one of these names any more, until it is added again.
    Remove {
        /// Their names.
        nodes: Vec<String>,
        /// The raft ids that they have now.
        ids: Vec<RaftId>,
    },
    /// Like `Remove`, but also records the members' addresses. This variant and `Rival` require
    /// [`Rule::Rivals`].
    Retire(Vec<Newcomer>),
    /// Marks a node that ran at the same time as a live voter with the same name, so that only an
    /// operator can make it replace that voter. The leader writes this automatically.
    Rival(RaftId),
}

/// The requests so far.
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
    /// Applies a request. A repetition does no harm.
    pub fn apply(&mut self, intent: Intent) {
        match intent {
            Intent::Rival(id) => return remember(&mut self.rivals, id),
            Intent::Retire(members) => {
                for Newcomer { id, node, address } in members {
                    remember(&mut self.last_addresses, (node.clone(), address));
                    self.remove(vec![node], vec![id]);
                }
            }
            Intent::Add(newcomers) => {
                for new in newcomers {
                    // It has lost its disk on the way.
                    let earlier = |old: &Newcomer| old.node == new.node && old.id != new.id;
                    for old in self.joining.iter().filter(|old| earlier(old)) {
                        remember(&mut self.removed_ids, old.id);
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
            remember(&mut self.removed_nodes, node);
        }
        for id in ids {
            remember(&mut self.removed_ids, id);
        }
    }

    /// Takes note of a committed membership: its members with their names, and its sets of voters.
    pub fn note<'a>(
        &mut self,
        members: impl Iterator<Item = (RaftId, &'a str)>,
        voters: &[std::collections::BTreeSet<RaftId>],
    ) {
        for (id, node) in members {
            if self.removed_nodes.iter().any(|removed| removed == node) {
                remember(&mut self.removed_ids, id);
            }
        }
        match voters {
            [voters] => self.joining.retain(|one| !voters.contains(&one.id)),
            [] => {}
            [_, _, ..] => self.changes += 1,
        }
    }

    /// The nodes that do not vote yet.
    pub fn joining(&self) -> &[Newcomer] {
        &self.joining
    }

    /// Whether this name was removed, and not added since.
    pub fn has_removed_node(&self, node: &str) -> bool {
        self.removed_nodes.iter().any(|removed| removed == node)
    }

    /// Whether the data with this raft id must never be a member again.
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

    /// Whether a member was ever added or removed. Then the files of the nodes may be out of date.
    pub const fn is_edited(&self) -> bool {
        self.is_edited
    }

    /// The number of requests, and of changes of the voters. No node knows more of them than the leader.
    pub const fn changes(&self) -> u64 {
        self.changes
    }
}

fn remember<T: PartialEq>(all: &mut Vec<T>, one: T) {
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
    fn a_newcomer_joins_until_it_votes_in_the_only_set_of_voters() {
        let mut roster = Roster::default();
        roster.apply(add(2, "b"));
        roster.apply(add(3, "b"));
        assert!(roster.has_removed_id(2) && !roster.has_removed_node("b"), "its disk was lost");
        let old = BTreeSet::from([1]);
        let new = BTreeSet::from([1, 3]);
        roster.note([(1, "a"), (3, "b")].into_iter(), &[old, new.clone()]);
        assert_eq!((roster.joining().len(), roster.changes()), (1, 3));
        roster.note([(1, "a"), (3, "b")].into_iter(), &[new]);
        assert_eq!((roster.joining().len(), roster.changes()), (0, 3));
    }

    #[test]
    fn a_name_can_be_added_again_and_its_data_cannot() {
        let mut roster = Roster::default();
        roster.apply(remove(2, "b"));
        // Its replacement had begun.
        roster.note([(1, "a"), (2, "b"), (3, "b")].into_iter(), &[BTreeSet::from([1, 2])]);
        roster.apply(add(4, "b"));
        assert!(!roster.has_removed_node("b"));
        assert_eq!([1, 2, 3, 4].map(|id| roster.has_removed_id(id)), [false, true, true, false]);
    }

    #[test]
    fn a_rival_is_no_change_of_members_and_an_address_is_kept_until_its_name_is_back() {
        let mut roster = Roster::default();
        roster.apply(Intent::Rival(9));
        assert!(roster.is_rival(9) && !roster.is_edited() && roster.changes() == 0);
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
