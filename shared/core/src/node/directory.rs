//! The directory of known nodes, with expiry.

use std::collections::BTreeSet;

use super::{DirectoryEntry, Role};
use crate::collections::vec_map::VecMap;
use crate::protocol::name::Name;

/// Maximum number of nodes in a directory.
pub const DIRECTORY_MAX: usize = 1_024;
/// Nodes that are not members are forgotten after this time without contact.
pub const FORGET_MS: u64 = 60_000;
/// A process that has been silent for so much longer than another one of the same name has ended.
const SILENT_MS: u64 = 10_000;
/// Offset of the clock, so that nodes heard of before this process started can have a valid time.
const BEFORE: u64 = 1 << 48;

/// The known nodes, by name.
///
/// Nodes marked by [`Directory::keep`] are never forgotten; others are forgotten if nobody has
/// heard from them for [`FORGET_MS`], and are not learned again from nodes that still remember
/// them. One that stops in order is forgotten at once.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    entries: VecMap<Name, (DirectoryEntry, u64)>,
    kept: BTreeSet<String>,
    /// Processes that shut down cleanly, and when: other nodes may still report them.
    left: VecMap<Name, (DirectoryEntry, u64)>,
}

impl Directory {
    /// Adds or updates an entry. A higher incarnation replaces a lower one; for the same
    /// incarnation, the more recent contact wins. But incarnations follow the wall clock, and a node
    /// may have moved to a machine whose clock is behind: so a process that was heard replaces one
    /// that has been silent since. `now_ms` is this node's clock.
    ///
    /// # Limits
    /// Entries that are too large are ignored, and so are new ones if there are already
    /// [`DIRECTORY_MAX`].
    pub fn merge(&mut self, now_ms: u64, entry: DirectoryEntry) {
        let is_it = |(gone, _): &(DirectoryEntry, u64)| gone.incarnation == entry.incarnation;
        if !entry.fits() || self.left.get(&entry.node).is_some_and(is_it) {
            return;
        }
        if entry.heard_ms_ago > FORGET_MS && !self.keeps(&entry) {
            return;
        }
        let heard = moment(now_ms).saturating_sub(entry.heard_ms_ago);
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
    /// others whose time has expired.
    pub fn keep(&mut self, now_ms: u64, names_and_addresses: BTreeSet<String>) {
        self.kept = names_and_addresses;
        let kept = &self.kept;
        self.entries.retain(|_, (entry, heard)| {
            moment(now_ms).saturating_sub(*heard) <= FORGET_MS || is_among(kept, entry)
        });
        let entries = self.entries.values();
        let replaced = entries.filter(|(entry, heard)| self.is_address_taken_over(entry, *heard));
        let replaced: Vec<Name> = replaced.map(|(entry, _)| entry.node.clone()).collect();
        self.entries.retain(|name, _| !replaced.contains(name));
        // By then they have also expired at nodes that missed the notice.
        self.left.retain(|_, (_, at)| now_ms.saturating_sub(*at) <= 2 * FORGET_MS);
    }

    /// Forgets the process of that name and address, which has stopped in order, unless it is kept.
    pub fn leave(&mut self, now_ms: u64, node: &str, address: &str) {
        let leaves = self.get(node).is_some_and(|one| one.address == address && !self.keeps(one));
        if leaves
            && self.left.len() < DIRECTORY_MAX
            && let Some((entry, _)) = self.entries.remove(node)
        {
            self.left.insert(entry.node.clone(), (entry, now_ms));
        }
    }

    /// Whether the last node at that address has stopped in order.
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

    fn keeps(&self, entry: &DirectoryEntry) -> bool {
        is_among(&self.kept, entry)
    }

    /// All entries, with their ages at `now_ms`.
    pub fn list(&self, now_ms: u64) -> Vec<DirectoryEntry> {
        self.entries
            .values()
            .map(|(entry, heard)| DirectoryEntry {
                heard_ms_ago: moment(now_ms).saturating_sub(*heard),
                ..entry.clone()
            })
            .collect()
    }

    /// Finds an entry by its name.
    pub fn get(&self, node: &str) -> Option<&DirectoryEntry> {
        self.entries.get(node).map(|(entry, _)| entry)
    }

    /// The nodes of a role, most recently heard first.
    pub fn of_role(&self, role: Role) -> Vec<DirectoryEntry> {
        let mut found: Vec<_> = self.entries.values().filter(|(e, _)| e.role == role).collect();
        found.sort_by_key(|(_, heard)| std::cmp::Reverse(*heard));
        found.into_iter().map(|(entry, _)| entry.clone()).collect()
    }
}

const fn moment(now_ms: u64) -> u64 {
    BEFORE.saturating_add(now_ms)
}

fn is_among(kept: &BTreeSet<String>, entry: &DirectoryEntry) -> bool {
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

    fn kept() -> BTreeSet<String> {
        BTreeSet::from(["member".to_owned(), "peer:8001".to_owned()])
    }

    #[test]
    fn who_belongs_to_nothing_is_forgotten_after_a_minute_of_silence() {
        let mut directory = Directory::default();
        for node in ["member", "peer", "stranger"] {
            directory.merge(1_000, entry(node, 0));
        }
        directory.keep(61_000, kept());
        assert_eq!(names(&directory, 61_000).len(), 3, "heard exactly a minute ago");
        directory.keep(61_001, kept());
        let left = [("member".to_owned(), 60_001), ("peer".to_owned(), 60_001)];
        assert_eq!(names(&directory, 61_001), left);
    }

    #[test]
    fn the_forgotten_are_not_learned_again_from_others_but_from_themselves() {
        let mut directory = Directory::default();
        directory.keep(100_000, kept());
        for node in ["member", "peer", "stranger"] {
            directory.merge(100_000, entry(node, 60_001));
        }
        assert_eq!(names(&directory, 100_000).len(), 2);
        directory.merge(100_000, entry("stranger", 0));
        assert_eq!(names(&directory, 100_000).len(), 3);
    }

    #[test]
    fn nodes_that_tell_each_other_of_a_silent_one_do_not_keep_it_alive() {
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
            a.keep(now, kept());
            b.keep(now, kept());
        }
        assert!(a.list(70_000).is_empty() && b.list(70_000).is_empty());
    }

    #[test]
    fn who_stops_in_order_is_forgotten_at_once_until_it_starts_again() {
        let mut directory = Directory::default();
        directory.keep(0, kept());
        for node in ["member", "peer", "stranger", "twin"] {
            directory.merge(0, entry(node, 0));
            directory.leave(0, node, &format!("{}:8001", node.replace("twin", "elsewhere")));
        }
        directory.merge(1_000, entry("stranger", 0));
        assert_eq!(names(&directory, 1_000).len(), 3, "others still tell of it");
        assert!(directory.has_left("stranger:8001") && !directory.has_left("peer:8001"));
        directory.merge(2_000, DirectoryEntry { incarnation: 2, ..entry("stranger", 0) });
        assert!(directory.get("stranger").is_some() && !directory.has_left("stranger:8001"));
    }

    #[test]
    fn what_was_heard_before_the_process_started_keeps_its_age() {
        let mut directory = Directory::default();
        directory.merge(5_000, entry("stranger", 50_000));
        assert_eq!(names(&directory, 6_000), [("stranger".to_owned(), 51_000)]);
    }

    #[test]
    fn an_entry_that_is_too_large_is_left_out() {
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
    fn a_process_that_answers_replaces_one_that_was_started_later_and_has_ended() {
        let (mut a, mut b) = (Directory::default(), Directory::default());
        let ended = DirectoryEntry { incarnation: 9, address: "old:1".into(), ..entry("a", 0) };
        a.merge(0, ended.clone());
        b.merge(0, ended);
        // Only one node hears the new process; they tell each other all they know.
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
    fn a_new_start_replaces_and_old_news_does_not() {
        let mut directory = Directory::default();
        directory.merge(1_000, entry("a", 0));
        directory.merge(1_000, DirectoryEntry { address: "old:1".into(), ..entry("a", 500) });
        assert_eq!(directory.get("a").unwrap().address, "a:8001");
        let started = DirectoryEntry { incarnation: 2, address: "new:1".into(), ..entry("a", 900) };
        directory.merge(1_000, started);
        assert_eq!(directory.get("a").unwrap().address, "new:1");
    }
}
