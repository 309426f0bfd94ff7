//! Cache views: the member nodes, and the home of each key.
//!
//! The backing store has the current view; each change starts the next epoch. A view also lists the
//! nodes that were removed from earlier views: they may be alive, and may read their copies until
//! their leases expire.

use serde::{Deserialize, Serialize};

use super::backing::SKIP;
use super::op::Key;
use super::removal::Removal;
use crate::collections::vec_map::VecSet;
use crate::protocol::name::Name;

/// Number of partitions of the keys; each has one home.
pub const PARTITIONS: u16 = 1_024;

/// The run of a Raft store whose format supports [ordered writes](super::stream). The nodes see
/// the run change when the upgrade is finished, and then install a new view.
pub const ORDERED_RUN: &str = "raft/ordered";

/// One run of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The `NODE_ID` of the node.
    pub node: Name,
    /// Identifies this run of the node.
    pub incarnation: u64,
    /// The node's advertised address.
    pub address: String,
    /// The length of the node's leases in milliseconds. It applies to the node's own lease, and to
    /// those that the node grants as a home.
    pub lease_ms: u64,
    /// Whether the node uses write-back.
    pub writes_back: bool,
}

/// The members of the cache.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct View {
    /// The number of the view, which increases with every change. 0 means that there has never been
    /// a view.
    pub epoch: u64,
    /// The run of the backing store. A different run may have lost acknowledged data.
    pub run: String,
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// The members that were removed, but may still hold a lease from an earlier epoch.
    pub silent: Vec<Member>,
    /// Whether a node in this view or an earlier one uses write-back, in which case versions may be
    /// lost.
    pub back: bool,
}

impl View {
    /// Returns whether this run of this node is a member.
    pub fn has(&self, node: &Name, incarnation: u64) -> bool {
        self.member(node).is_some_and(|member| member.incarnation == incarnation)
    }

    /// Returns whether the members use [ordered writes](super::stream) instead of the directory.
    pub fn is_ordered(&self) -> bool {
        self.run == ORDERED_RUN && !self.members.iter().any(|member| member.writes_back)
    }

    /// Returns the longest lease of any node in this view or an earlier one.
    pub fn longest_lease(&self) -> u64 {
        self.members.iter().chain(&self.silent).map(|member| member.lease_ms).max().unwrap_or(0)
    }

    /// Returns whether the backing store may have lost its data before this view. The members are
    /// then also listed as silent, to stand in for all unknown nodes.
    pub fn is_anew(&self) -> bool {
        self.members.iter().any(|member| self.silent.contains(member))
    }

    /// Returns the removed runs that may still have a lease, without the members that count as
    /// silent in a view that [may follow data loss](Self::is_anew).
    pub fn excluded_members(&self) -> impl Iterator<Item = &Member> {
        self.silent.iter().filter(|member| !self.members.contains(member))
    }

    /// Returns whether no earlier member is known, so that this may be the first view.
    pub fn is_first(&self) -> bool {
        self.excluded_members().next().is_none()
    }

    /// Returns whether all changes are known to reach the backing store before they are
    /// acknowledged.
    pub fn writes_through(&self) -> bool {
        !self.is_anew() && !self.has_write_back()
    }

    /// Returns whether a member, or a node that may still have a lease, uses write-back.
    pub fn has_write_back(&self) -> bool {
        self.members.iter().chain(&self.silent).any(|member| member.writes_back)
    }

    /// Returns how many versions to skip if the backing store loses no versions, or skips them
    /// itself when it is restored. Only the versions of write-back nodes may be lost then.
    pub fn write_back_versions_to_skip(&self) -> u64 {
        if self.back { SKIP } else { 0 }
    }

    /// Returns how many versions to skip when a session of `node` is fenced off.
    pub fn versions_to_skip_for_node(&self, node: &Name) -> u64 {
        if self.member(node).is_some_and(|member| member.writes_back) { SKIP } else { 0 }
    }

    /// Returns the write-back members that may have had unwritten changes when `next` was
    /// installed: those that are not in it, and did not leave voluntarily.
    ///
    /// `me` is left out, because it knows its own changes. This view was last active `unseen_ms`
    /// ago.
    pub fn lost_write_back_members<'a>(
        &'a self,
        next: &'a Self,
        me: &'a Member,
        unseen_ms: u64,
    ) -> impl Iterator<Item = &'a Member> {
        let all_seen = next.epoch == self.epoch + 1;
        let gone = move |one: &&Member| !next.members.contains(one) && *one != me;
        // A removed node stays in the list for its lease, however many views follow. Nothing is
        // known about nodes that may have been removed before that.
        let silent = move |one: &&Member| {
            next.silent.contains(one) || (!all_seen && unseen_ms >= one.lease_ms)
        };
        self.members.iter().filter(|one| one.writes_back).filter(gone).filter(silent)
    }

    /// Returns the member with this name.
    pub fn member(&self, node: &Name) -> Option<&Member> {
        self.members.iter().find(|member| member.node == *node)
    }
}

/// Returns the partition of a key. This must never change, because nodes of two versions must
/// agree.
pub fn partition_of(key: &Key) -> u16 {
    partition_of_text(key.as_str())
}

/// Like `partition_of`, but takes the key as a string.
pub fn partition_of_text(key: &str) -> u16 {
    let hash = xxhash_rust::xxh3::xxh3_64(key.as_bytes());
    u16::try_from(hash % u64::from(PARTITIONS)).unwrap_or(0)
}

/// The home of each partition, as an index into the members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Homes {
    of: Vec<u16>,
}

impl Homes {
    /// Assigns homes by rendezvous hashing, so that only a node's own partitions move when it joins
    /// or leaves.
    pub fn of(view: &View) -> Self {
        let home = |partition: u16| {
            let weight = |member: &Member| {
                let name = member.node.as_str().as_bytes();
                xxhash_rust::xxh3::xxh3_64_with_seed(name, u64::from(partition))
            };
            let members = (0_u16..).zip(&view.members);
            members.max_by_key(|(_, member)| weight(member)).map_or(0, |(number, _)| number)
        };
        let of =
            if view.members.is_empty() { Vec::new() } else { (0..PARTITIONS).map(home).collect() };
        Self { of }
    }

    /// Returns the home of a partition, or `None` if there are no members.
    pub fn get(&self, partition: u16) -> Option<usize> {
        self.of.get(usize::from(partition)).copied().map(usize::from)
    }

    /// Returns all partitions that have the same home as `partition`, in ascending order.
    pub fn partitions_with_same_home(&self, partition: u16) -> Vec<u16> {
        let home = self.get(partition);
        (0..PARTITIONS).filter(|other| home.is_some() && self.get(*other) == home).collect()
    }

    /// Returns the number of partitions whose home is this member.
    pub fn partition_count(&self, member: usize) -> usize {
        self.of.iter().filter(|home| usize::from(**home) == member).count()
    }
}

/// The heartbeat of a node in the backing store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberHeartbeat {
    /// The run of the node.
    pub member: Member,
    /// Increases with each heartbeat of this run.
    pub count: u64,
}

/// The reply to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// The current view.
    pub view: View,
    /// The epoch in which the backing store accepts writes.
    pub serving: u64,
    /// The run of the backing store.
    pub run: String,
    /// The heartbeats, one per name.
    pub beats: Vec<MemberHeartbeat>,
    /// The pending removals and counters of the backing store.
    pub news: Option<News>,
}

/// The state of the backing store that a node receives with each heartbeat reply.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct News {
    /// The version of the last change.
    pub versions: u64,
    /// The pending removals, sorted by id.
    pub removals: Vec<Removal>,
    /// The [stamps](super::silence) of the heartbeats.
    pub stamps: Vec<(Name, u64)>,
    /// Number of keys that will expire.
    pub expiring: u64,
    /// Number of keys that have expired so far.
    pub expired: u64,
}

/// Returns whether any node in these views, or any live node, uses write-back.
fn any_node_uses_write_back(views: &[&View], live: &VecSet<Member>) -> bool {
    let of_view = |view: &&View| {
        view.back || view.members.iter().chain(&view.silent).any(|one| one.writes_back)
    };
    views.iter().any(of_view) || live.iter().any(|one| one.writes_back)
}

/// Returns the next view, whose members are exactly the live nodes. `settled` means that all leases
/// of removed nodes have expired.
pub fn next_view(now: &View, live: &VecSet<Member>, settled: bool) -> View {
    let silent: VecSet<Member> = if now.is_anew() && !settled {
        // Unknown leases may still be valid, so the next view inherits this uncertainty.
        [&now.members, &now.silent].into_iter().flatten().chain(live).cloned().collect()
    } else {
        let known = now.members.iter().chain(now.silent.iter().filter(|_| !settled));
        known.filter(|member| !live.contains(*member)).cloned().collect()
    };
    View {
        epoch: now.epoch + 1,
        run: now.run.clone(),
        members: live.iter().cloned().collect(),
        silent: silent.into_iter().collect(),
        back: any_node_uses_write_back(&[now], live),
    }
}

/// Returns the next view for a backing store whose run or view differs from the proposer's.
///
/// All nodes in either view may still have leases, and there may have been others. So the new view
/// is marked as [possibly following data loss](View::is_anew), unless the backing
/// store `keeps` its data and only the proposer is behind.
pub fn next_view_after_store_mismatch(
    now: &View,
    found: &View,
    run: &str,
    live: &VecSet<Member>,
    keeps: bool,
) -> View {
    let before = [&now.members, &now.silent, &found.members, &found.silent].into_iter().flatten();
    let silent: VecSet<Member> = before.chain(live.iter().filter(|_| !keeps)).cloned().collect();
    View {
        epoch: now.epoch + 1,
        run: run.to_owned(),
        members: live.iter().cloned().collect(),
        silent: silent.into_iter().collect(),
        back: any_node_uses_write_back(&[now, found], live),
    }
}

/// Returns the next view without `member`, which must have dropped all its lines.
pub fn view_without(now: &View, member: &Member, settled: bool) -> View {
    let members = now.members.iter().filter(|one| *one != member).cloned().collect();
    let silent = if settled { Vec::new() } else { now.silent.clone() };
    let back = any_node_uses_write_back(&[now], &VecSet::new());
    View { epoch: now.epoch + 1, run: now.run.clone(), members, silent, back }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    fn member(name: &str, incarnation: u64) -> Member {
        let node = Name::parse("node", name).unwrap();
        let address = format!("{name}:1");
        Member { node, incarnation, address, lease_ms: 2_000, writes_back: false }
    }

    fn view(members: &[Member]) -> View {
        View { epoch: 4, run: "r".to_owned(), members: members.to_vec(), ..View::default() }
    }

    fn nodes(count: usize) -> View {
        let members: Vec<Member> =
            (1..=count).map(|n| member(&format!("cache-node-{n}"), 1)).collect();
        view(&members)
    }

    #[test]
    fn homes_are_balanced_and_move_only_to_a_new_node() {
        for count in 1..=9 {
            let fewer = nodes(count);
            let more = nodes(count + 1);
            let before = Homes::of(&fewer);
            let after = Homes::of(&more);
            for number in 0..count {
                let share = 1_024 / count;
                let has = before.partition_count(number);
                assert!(has > share / 2 && has <= share * 3 / 2 + 1, "{count}: {has}");
            }
            for partition in 0..PARTITIONS {
                let was = before.get(partition);
                let is = after.get(partition);
                assert!(was == is || is == Some(count), "only to the new one");
            }
        }
        assert_eq!(Homes::of(&view(&[])).get(0), None);
    }

    /// These values must never change, because nodes of two releases in one view must agree on
    /// them.
    #[test]
    fn partitions_and_homes_match_their_golden_values() {
        let homes = Homes::of(&nodes(3));
        let text: String = (0..48).map(|p| homes.get(p).unwrap().to_string()).collect();
        assert_eq!(text, "020001021011101022001100201121200000100212021212");
        let partition = |text: &str| partition_of(&Key::parse("key", text).unwrap());
        assert_eq!(["user:42", "a", "ü"].map(partition), [170, 543, 878]);
    }

    #[test]
    fn removed_node_stays_listed_until_its_lease_has_expired() {
        let a = member("a", 1);
        let b = member("b", 1);
        let c = member("c", 1);
        let live = |members: &[&Member]| members.iter().map(|m| (*m).clone()).collect();
        let first = view(&[a.clone(), b.clone(), c.clone()]);
        let second = next_view(&first, &live(&[&a, &b]), true);
        assert_eq!(second.epoch, 5);
        assert_eq!(second.members, [a.clone(), b.clone()]);
        assert_eq!(second.silent, slice::from_ref(&c));
        let third = next_view(&second, &live(&[&a]), false);
        assert_eq!(third.silent, [b.clone(), c], "it may still read");
        let third = next_view(&second, &live(&[&a]), true);
        assert_eq!(third.silent, slice::from_ref(&b));
        let left = view_without(&first, &b, true);
        assert_eq!(left.members.len(), 2);
        assert!(left.silent.is_empty(), "it has dropped all it had");
        let one = view(slice::from_ref(&a));
        let again = next_view(&one, &live(&[&member("a", 2)]), true);
        assert_eq!(again.silent, slice::from_ref(&a), "the run before may be paused");
    }

    #[test]
    fn after_store_data_loss_every_known_node_may_hold_a_lease() {
        let a = member("a", 1);
        let b = member("b", 1);
        let live: VecSet<Member> = [a.clone()].into_iter().collect();
        let none = View::default();
        let one = view(slice::from_ref(&a));
        let restarted = next_view_after_store_mismatch(&one, &none, "s", &live, false);
        assert_eq!((restarted.epoch, restarted.run.as_str()), (5, "s"));
        assert_eq!((&restarted.members, &restarted.silent), (&vec![a.clone()], &vec![a.clone()]));
        let found = View { epoch: 2, ..view(slice::from_ref(&b)) };
        let both = next_view_after_store_mismatch(&one, &found, "s", &live, false);
        assert_eq!(both.silent, [a.clone(), b.clone()], "by what others began meanwhile");
        assert_eq!(both.excluded_members().collect::<Vec<_>>(), [&b], "a is a member");
        assert!(!both.writes_through() && one.writes_through(), "who wrote back is not known");
        let first = next_view_after_store_mismatch(&none, &none, "s", &live, false);
        assert!(first.is_first() && restarted.is_first() && !both.is_first());
        assert_eq!((first.epoch, first.silent), (1, vec![a]), "there may have been a view");
        let first = next_view_after_store_mismatch(&none, &none, "raft", &live, true);
        assert!(first.silent.is_empty(), "there was none");
        let early = next_view(&both, &live, false);
        let late = next_view(&both, &live, true);
        assert!(early.is_anew() && early.silent == both.silent && !late.is_anew());
    }

    #[test]
    fn later_views_remember_that_write_back_was_used() {
        let back = Member { writes_back: true, ..member("b", 1) };
        let a = member("a", 1);
        let c = member("c", 1);
        let through = next_view(&view(slice::from_ref(&a)), &[a.clone(), c.clone()].into(), true);
        assert_eq!((through.back, through.write_back_versions_to_skip()), (false, 0));
        let first = next_view(&through, &[a.clone(), back.clone()].into(), true);
        assert_eq!(first.write_back_versions_to_skip(), SKIP);
        assert_eq!(
            (first.versions_to_skip_for_node(&back.node), first.versions_to_skip_for_node(&a.node)),
            (SKIP, 0)
        );
        let left = view_without(&first, &back, true);
        let later = next_view(&left, &[a.clone(), c.clone()].into(), true);
        assert!(left.back && later.back, "the view before may never have been taken over");
        assert!(
            next_view_after_store_mismatch(&View::default(), &later, "s", &[a].into(), false).back
        );
        assert!(
            !next_view_after_store_mismatch(&View::default(), &through, "s", &[c].into(), false)
                .back
        );
    }

    #[test]
    fn silent_write_back_members_may_have_lost_changes() {
        let back = |name, incarnation| Member { writes_back: true, ..member(name, incarnation) };
        let a = back("a", 1);
        let b = back("b", 1);
        let c = member("c", 1);
        let now = view(&[a.clone(), b.clone(), c.clone()]);
        let lost_after = |unseen_ms, next: &View, me: &Member| -> Vec<Member> {
            now.lost_write_back_members(next, me, unseen_ms).cloned().collect()
        };
        let lost = |next: &View, me: &Member| lost_after(0, next, me);
        let live = |members: &[&Member]| members.iter().map(|one| (*one).clone()).collect();
        assert!(lost(&next_view(&now, &live(&[&a, &b]), true), &a).is_empty(), "c writes through");
        assert_eq!(lost(&next_view(&now, &live(&[&a, &c]), true), &a), slice::from_ref(&b));
        let again = next_view(&now, &live(&[&a, &back("b", 2), &c]), true);
        assert_eq!(lost(&again, &a), slice::from_ref(&b), "it was started anew");
        assert!(lost(&again, &b).is_empty(), "of itself it knows");
        let left = view_without(&now, &b, true);
        assert!(lost(&left, &a).is_empty(), "it has written what it had");
        let later = next_view(&left, &live(&[&a, &back("b", 2)]), false);
        assert!(lost(&later, &a).is_empty(), "a view was missed, in which b left");
        let later = next_view(&again, &live(&[&a]), false);
        assert_eq!(
            lost(&later, &a),
            slice::from_ref(&b),
            "a view was missed, which had b as silent"
        );
        assert_eq!(lost_after(b.lease_ms, &left, &a), [], "no view was missed");
        let settled = next_view(&again, &live(&[&a]), true);
        assert_eq!(lost_after(b.lease_ms, &settled, &a), slice::from_ref(&b), "nobody knows");
    }
}
