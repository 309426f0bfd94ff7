//! The directory of known nodes, with expiry.

use std::collections::BTreeSet;

use super::{DirectoryEntry, Role};
use crate::collections::vec_map::VecMap;
use crate::protocol::name::Name;

/// Maximum number of nodes in a directory.
pub const DIRECTORY_MAX: usize = 1_024;
/// Nodes that are not members are forgotten after this time without contact.
pub const FORGET_MS: u64 = 60_000;
/// A process is considered dead if it has been silent for this much longer than another process
/// with the same name.
const SILENT_MS: u64 = 10_000;
/// Added to the local clock, so that a contact from before this process started has a non-negative
/// time.
const CLOCK_OFFSET_MS: u64 = 1 << 48;

/// The known nodes, by name.
///
/// Nodes marked by [`Directory::set_permanent_nodes_and_prune`] are never forgotten. Others are forgotten if nobody has
/// heard from them for [`FORGET_MS`], and are not learned again from nodes that still remember
/// them. A node that shuts down cleanly is forgotten immediately.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    entries: VecMap<Name, (DirectoryEntry, u64)>,
    kept: BTreeSet<String>,
    /// The processes that shut down cleanly, each with its shutdown time. They are remembered
    /// because other nodes may still report them.
    left: VecMap<Name, (DirectoryEntry, u64)>,
}

impl Directory {
    /// Adds or updates an entry. `now_ms` is this node's clock.
    ///
    /// A higher incarnation replaces a lower one, and for the same incarnation the more recent
    /// contact wins. However, incarnations follow the wall clock, and a node may have moved to a
    /// machine whose clock is behind. So a responsive process also replaces one that has long been
    /// silent.
    ///
    /// # Limits
    /// Entries that are too large are ignored, and so are new ones if there are already
    /// [`DIRECTORY_MAX`].
    pub fn merge(&mut self, now_ms: u64, entry: DirectoryEntry) {
        let is_it = |(gone, _): &(DirectoryEntry, u64)| gone.incarnation == entry.incarnation;
        if !entry.fits() || self.left.get(&entry.node).is_some_and(is_it) {
            return;
        }
        if entry.heard_ms_ago > FORGET_MS && !self.is_kept(&entry) {
            return;
        }
        let heard = add_clock_offset(now_ms).saturating_sub(entry.heard_ms_ago);
        if self.is_address_taken_over(&entry, heard) {
            return;
        }
        let full = self.entries.len() >= DIRECTORY_MAX;
        match self.entries.get_mut(&entry.node) {
            Some((old, old_heard)) => {
                let by = if heard.abs_diff(*old_heard) > SILENT_MS {
                    heard.cmp(old_heard)
                } else {
                    (entry.incarnation, heard).cmp(&(old.incarnation, *old_heard))
                };
                if by.is_gt() {
                    *old_heard = heard;
                    *old = entry;
                }
            }
            None if full => {}
            None => {
                self.entries.insert(entry.node.clone(), (entry, heard));
            }
        }
    }

    /// Sets the nodes that are never forgotten: names of members, and configured addresses. Removes
    /// other nodes that have been silent for longer than `FORGET_MS`.
    pub fn set_permanent_nodes_and_prune(
        &mut self,
        now_ms: u64,
        names_and_addresses: BTreeSet<String>,
    ) {
        self.kept = names_and_addresses;
        let kept = &self.kept;
        self.entries.retain(|_, (entry, heard)| {
            add_clock_offset(now_ms).saturating_sub(*heard) <= FORGET_MS
                || contains_name_or_address(kept, entry)
        });
        let entries = self.entries.values();
        let replaced = entries.filter(|(entry, heard)| self.is_address_taken_over(entry, *heard));
        let replaced: Vec<Name> = replaced.map(|(entry, _)| entry.node.clone()).collect();
        self.entries.retain(|name, _| !replaced.contains(name));
        // After twice `FORGET_MS`, the entry has also expired at nodes that missed the shutdown
        // notice.
        self.left.retain(|_, (_, at)| now_ms.saturating_sub(*at) <= 2 * FORGET_MS);
    }

    /// Forgets the process with this name and address after a clean shutdown, unless it is a member
    /// or a configured peer.
    pub fn record_clean_shutdown(&mut self, now_ms: u64, node: &str, address: &str) {
        let leaves = self.get(node).is_some_and(|one| one.address == address && !self.is_kept(one));
        if leaves
            && self.left.len() < DIRECTORY_MAX
            && let Some((entry, _)) = self.entries.remove(node)
        {
            self.left.insert(entry.node.clone(), (entry, now_ms));
        }
    }

    /// Returns whether the last node at this address has shut down cleanly.
    pub fn has_left(&self, address: &str) -> bool {
        let is_there = |(entry, _): &(DirectoryEntry, u64)| entry.address == address;
        self.left.values().any(is_there) && !self.entries.values().any(is_there)
    }

    /// Returns whether `entry` is a silent node that is retained only because its address is
    /// configured, although a different node now responds at that address.
    fn is_address_taken_over(&self, entry: &DirectoryEntry, heard: u64) -> bool {
        let has_taken_over = |(other, at): &(DirectoryEntry, u64)| {
            other.address == entry.address
                && other.node != entry.node
                && at.saturating_sub(heard) > SILENT_MS
        };
        self.kept.contains(&entry.address)
            && !self.kept.contains(entry.node.as_str())
            && self.entries.values().any(has_taken_over)
    }

    fn is_kept(&self, entry: &DirectoryEntry) -> bool {
        contains_name_or_address(&self.kept, entry)
    }

    /// Returns all entries, with their ages at `now_ms`.
    pub fn list(&self, now_ms: u64) -> Vec<DirectoryEntry> {
        self.entries
            .values()
            .map(|(entry, heard)| DirectoryEntry {
                heard_ms_ago: add_clock_offset(now_ms).saturating_sub(*heard),
                ..entry.clone()
            })
            .collect()
    }

    /// Finds an entry by its name.
    pub fn get(&self, node: &str) -> Option<&DirectoryEntry> {
        self.entries.get(node).map(|(entry, _)| entry)
    }

    /// Returns the nodes of a role, most recently heard first.
    pub fn nodes_with_role(&self, role: Role) -> Vec<DirectoryEntry> {
        let mut found: Vec<_> = self.entries.values().filter(|(e, _)| e.role == role).collect();
        found.sort_by_key(|(_, heard)| std::cmp::Reverse(*heard));
        found.into_iter().map(|(entry, _)| entry.clone()).collect()
    }
}

const fn add_clock_offset(now_ms: u64) -> u64 {
    CLOCK_OFFSET_MS.saturating_add(now_ms)
}

fn contains_name_or_address(kept: &BTreeSet<String>, entry: &DirectoryEntry) -> bool {
    kept.contains(entry.node.as_str()) || kept.contains(&entry.address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(node: &str, heard_ms_ago: u64) -> DirectoryEntry {
        DirectoryEntry {
            node: Name::parse("NODE_ID", node).unwrap(),
            role: Role::Lock,
            address: format!("{node}:8001"),
            incarnation: 1,
            version: "0.1.0".to_owned(),
            heard_ms_ago,
        }
    }

    fn names(directory: &Directory, now_ms: u64) -> Vec<(String, u64)> {
        directory.list(now_ms).into_iter().map(|e| (e.node.to_string(), e.heard_ms_ago)).collect()
    }

    fn permanent_nodes() -> BTreeSet<String> {
        BTreeSet::from(["member".to_owned(), "peer:8001".to_owned()])
    }

    #[test]
    fn unconfigured_non_member_is_forgotten_after_a_minute_of_silence() {
        let mut directory = Directory::default();
        for node in ["member", "peer", "stranger"] {
            directory.merge(1_000, entry(node, 0));
        }
        directory.set_permanent_nodes_and_prune(61_000, permanent_nodes());
        assert_eq!(names(&directory, 61_000).len(), 3, "heard exactly a minute ago");
        directory.set_permanent_nodes_and_prune(61_001, permanent_nodes());
        let left = [("member".to_owned(), 60_001), ("peer".to_owned(), 60_001)];
        assert_eq!(names(&directory, 61_001), left);
    }

    #[test]
    fn forgotten_node_is_relearned_from_fresh_contact_but_not_from_stale_gossip() {
        let mut directory = Directory::default();
        directory.set_permanent_nodes_and_prune(100_000, permanent_nodes());
        for node in ["member", "peer", "stranger"] {
            directory.merge(100_000, entry(node, 60_001));
        }
        assert_eq!(names(&directory, 100_000).len(), 2);
        directory.merge(100_000, entry("stranger", 0));
        assert_eq!(names(&directory, 100_000).len(), 3);
    }

    #[test]
    fn gossip_does_not_keep_a_silent_node_alive() {
        let (mut a, mut b) = (Directory::default(), Directory::default());
        a.merge(0, entry("stranger", 0));
        for now in (0..=70_000).step_by(500) {
            let from_a = a.list(now);
            let from_b = b.list(now);
            for entry in from_b {
                a.merge(now, entry);
            }
            for entry in from_a {
                b.merge(now, entry);
            }
            a.set_permanent_nodes_and_prune(now, permanent_nodes());
            b.set_permanent_nodes_and_prune(now, permanent_nodes());
        }
        assert!(a.list(70_000).is_empty() && b.list(70_000).is_empty());
    }

    #[test]
    fn cleanly_stopped_node_is_forgotten_until_it_restarts() {
        let mut directory = Directory::default();
        directory.set_permanent_nodes_and_prune(0, permanent_nodes());
        for node in ["member", "peer", "stranger", "twin"] {
            directory.merge(0, entry(node, 0));
            directory.record_clean_shutdown(
                0,
                node,
                &format!("{}:8001", node.replace("twin", "elsewhere")),
            );
        }
        directory.merge(1_000, entry("stranger", 0));
        assert_eq!(names(&directory, 1_000).len(), 3, "others still tell of it");
        assert!(directory.has_left("stranger:8001") && !directory.has_left("peer:8001"));
        directory.merge(2_000, DirectoryEntry { incarnation: 2, ..entry("stranger", 0) });
        assert!(directory.get("stranger").is_some() && !directory.has_left("stranger:8001"));
    }

    #[test]
    fn entry_older_than_this_process_keeps_its_age() {
        let mut directory = Directory::default();
        directory.merge(5_000, entry("stranger", 50_000));
        assert_eq!(names(&directory, 6_000), [("stranger".to_owned(), 51_000)]);
    }

    #[test]
    fn oversized_entry_is_ignored() {
        let mut directory = Directory::default();
        directory.merge(1_000, entry("a", 0));
        let news = || DirectoryEntry { incarnation: 2, ..entry("a", 0) };
        directory.merge(1_000, DirectoryEntry { version: "1".repeat(65), ..news() });
        directory.merge(1_000, DirectoryEntry { address: "a".repeat(263), ..news() });
        assert_eq!(directory.get("a").unwrap(), &entry("a", 0));
        directory.merge(1_000, DirectoryEntry { version: "1".repeat(64), ..news() });
        assert_eq!(directory.get("a").unwrap().incarnation, 2);
    }

    #[test]
    fn live_process_replaces_a_dead_one_with_a_higher_incarnation() {
        let (mut a, mut b) = (Directory::default(), Directory::default());
        let ended = DirectoryEntry { incarnation: 9, address: "old:1".into(), ..entry("a", 0) };
        a.merge(0, ended.clone());
        b.merge(0, ended);
        // Only one node hears from the new process, and the two nodes exchange their directories.
        for now in (0..=20_000).step_by(500) {
            a.merge(now, entry("a", 0));
            let from_a = a.list(now);
            let from_b = b.list(now);
            for entry in from_b {
                a.merge(now, entry);
            }
            for entry in from_a {
                b.merge(now, entry);
            }
        }
        for directory in [a, b] {
            assert_eq!(directory.get("a").unwrap().address, "a:8001");
        }
    }

    #[test]
    fn new_incarnation_replaces_an_entry_but_stale_gossip_does_not() {
        let mut directory = Directory::default();
        directory.merge(1_000, entry("a", 0));
        directory.merge(1_000, DirectoryEntry { address: "old:1".into(), ..entry("a", 500) });
        assert_eq!(directory.get("a").unwrap().address, "a:8001");
        let started = DirectoryEntry { incarnation: 2, address: "new:1".into(), ..entry("a", 900) };
        directory.merge(1_000, started);
        assert_eq!(directory.get("a").unwrap().address, "new:1");
    }
}
