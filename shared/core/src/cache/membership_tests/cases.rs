//! Regression tests for single bugs.

use super::super::membership::{Membership, MembershipAction};
use super::super::view::{HeartbeatReply, Member, MemberHeartbeat, View};
use super::sim::{Fault, Kept, Net, Sim};
use crate::protocol::name::Name;

const LEASE: u64 = 600;
const RELIABLE_NET: Net = Net { lost_percent: 0, late_percent: 0, latest: 0 };

fn three_node_cluster() -> Sim {
    let mut sim = Sim::new(7, RELIABLE_NET);
    for node in 0..3 {
        sim.start(node, false, LEASE, false);
    }
    sim.advance(sim.now + 5 * LEASE);
    assert!(sim.agreed_epoch().is_some(), "{}", sim.failure_report());
    sim
}

fn start(node: usize, elsewhere: bool) -> Fault {
    Fault::Start { node, elsewhere, lease: LEASE, back: false }
}

fn member(name: &str, incarnation: u64) -> Member {
    let node = Name::parse("node", name).unwrap();
    let address = format!("{name}:1");
    Member { node, incarnation, address, lease_ms: LEASE, writes_back: false }
}

fn heartbeat_reply(view: &View, beats: &[(&Member, u64)]) -> HeartbeatReply {
    let beats =
        beats.iter().map(|(one, count)| MemberHeartbeat { member: (*one).clone(), count: *count });
    HeartbeatReply {
        view: view.clone(),
        serving: 0,
        run: "r".to_owned(),
        beats: beats.collect(),
        news: None,
    }
}

fn view(epoch: u64, members: &[&Member]) -> View {
    let members = members.iter().map(|one| (*one).clone()).collect();
    View { epoch, run: "r".to_owned(), members, ..View::default() }
}

/// The backing store loses all its data, and the first node to read it never knew the old view.
/// That node must still wait, because the others may read their copies for one more lease.
#[test]
fn empty_store_does_not_prove_that_no_leases_exist() {
    let mut sim = three_node_cluster();
    sim.inject_fault(&Fault::CutOff(0, true));
    sim.inject_fault(&Fault::CutOff(1, true));
    sim.inject_fault(&Fault::CutOff(2, true));
    sim.inject_fault(&Fault::Restart(Kept::Nothing));
    sim.inject_fault(&start(3, false));
    sim.advance(sim.now + 3 * LEASE);
    assert_eq!(sim.broken, None, "{}", sim.failure_report());
}

/// The heartbeat of a dead node is still in the backing store when another node starts.
#[test]
fn starting_node_ignores_the_old_heartbeat_of_a_dead_node() {
    let mut sim = three_node_cluster();
    let dead = sim.runs[2].standing.me().clone();
    sim.inject_fault(&Fault::Crash(2));
    sim.advance(sim.now + 3 * LEASE);
    let before = sim.views().len();
    sim.inject_fault(&Fault::Crash(0));
    sim.inject_fault(&start(0, false));
    sim.advance(sim.now + 4 * LEASE);
    assert!(sim.agreed_epoch().is_some(), "{}", sim.failure_report());
    let again = sim.views()[before..].iter().any(|view| view.members.contains(&dead));
    assert!(!again, "{}", sim.failure_report());
}

/// If two processes have the same name, the first one remains the member and the view is stable.
#[test]
fn second_process_with_the_same_name_does_not_change_the_view() {
    let mut sim = three_node_cluster();
    sim.inject_fault(&start(0, true));
    sim.advance(sim.now + 2 * LEASE);
    let before = sim.views().len();
    sim.advance(sim.now + 20 * LEASE);
    assert_eq!((sim.views().len(), &sim.broken), (before, &None), "{}", sim.failure_report());
    let says = |place: usize| {
        let run = &sim.runs[place];
        run.standing.duplicate_node(run.clock(sim.now)).map(str::to_owned)
    };
    assert_eq!(says(3).as_deref(), Some("n0"), "the second one says why it takes no part");
    assert!(says(0).is_some() && says(1).is_none());
    // Once the first process is gone, the second one joins.
    sim.runs.remove(0);
    sim.advance(sim.now + 5 * LEASE);
    assert!(sim.agreed_epoch().is_some(), "{}", sim.failure_report());
}

/// The node is paused between its request and the reply, for so long that all heartbeats look
/// expired.
#[test]
fn late_heartbeat_reply_removes_no_member() {
    let a = member("a", 1);
    let b = member("b", 1);
    let both = view(3, &[&a, &b]);
    let mut node = Membership::new(member("a", 1));
    node.on_store_read(0, 10, &heartbeat_reply(&both, &[(&b, 1)]));
    let late = node.on_store_read(200, 5_000, &heartbeat_reply(&both, &[(&b, 1)]));
    assert!(!late.iter().any(|one| matches!(one, MembershipAction::Replace(..))), "{late:?}");
    assert_eq!(node.epoch(5_000), None, "no lease comes of it");
    let dead = node.on_store_read(5_000, 5_010, &heartbeat_reply(&both, &[(&b, 1)]));
    assert!(dead.iter().any(|one| matches!(one, MembershipAction::Replace(..))), "{dead:?}");
}

/// A node restarts just when the backing store has a new leader, which has received no heartbeats
/// yet.
#[test]
fn starting_node_gives_members_one_lease_to_send_a_heartbeat() {
    let a = member("a", 2);
    let b = member("b", 1);
    let c = member("c", 1);
    let others = view(4, &[&b, &c]);
    let mut node = Membership::new(a.clone());
    let next = |actions: Vec<MembershipAction>| {
        actions.into_iter().find_map(|one| match one {
            MembershipAction::Replace(_, next) => Some(next.members),
            MembershipAction::Adopt(_)
            | MembershipAction::Prepare(_)
            | MembershipAction::TakeOver(_) => None,
        })
    };
    assert_eq!(
        next(node.on_store_read(0, 10, &heartbeat_reply(&others, &[]))),
        Some(vec![a.clone(), b.clone(), c])
    );
    // Node `c` still sends no heartbeat.
    node.on_store_read(LEASE, LEASE + 1, &heartbeat_reply(&others, &[(&b, 1)]));
    let later =
        node.on_store_read(2 * LEASE - 200, 2 * LEASE - 190, &heartbeat_reply(&others, &[(&b, 2)]));
    assert_eq!(next(later), Some(vec![a, b]));
}

/// A view that only a peer has reported may belong to a backing store that no longer exists.
#[test]
fn view_reported_only_by_a_peer_triggers_no_takeover() {
    let a = member("a", 1);
    let mut node = Membership::new(a.clone());
    node.on_peer_view(10, &view(7, &[&a]));
    assert_eq!((node.tick(9_000), node.next_tick()), (Vec::new(), None));
    let actions = node.on_store_read(9_000, 9_010, &heartbeat_reply(&view(7, &[&a]), &[]));
    assert_eq!(actions, [MembershipAction::TakeOver(7)]);
}

/// A peer's report of a view does not show when the leases of earlier epochs stopped being renewed.
#[test]
fn wait_for_old_leases_starts_when_the_store_confirms_the_view() {
    let a = member("a", 1);
    let b = member("b", 1);
    let mut node = Membership::new(a.clone());
    let view = View { silent: vec![b], ..view(7, &[&a]) };
    node.on_peer_view(10, &view);
    let actions = node.on_store_read(9_000, 9_010, &heartbeat_reply(&view, &[]));
    assert_eq!((actions, node.next_tick()), (Vec::new(), Some(9_010 + LEASE + LEASE / 20)));
    assert_eq!(node.tick(9_010 + LEASE + LEASE / 20), [MembershipAction::TakeOver(7)]);
}

/// Two runs of the backing store may have views with the same epoch. Reading one must not renew a
/// lease in the other.
#[test]
fn view_from_a_restarted_store_does_not_renew_the_lease() {
    let a = member("a", 1);
    let mut node = Membership::new(a.clone());
    node.on_store_read(0, 10, &heartbeat_reply(&view(7, &[&a]), &[]));
    assert_eq!(node.lease_end(), LEASE);
    let other = HeartbeatReply { run: "s".to_owned(), ..heartbeat_reply(&view(7, &[&a]), &[]) };
    let actions = node.on_store_read(100, 110, &other);
    assert_eq!(node.lease_end(), LEASE, "it is not renewed");
    let [MembershipAction::Replace(7, next)] = actions.as_slice() else { panic!("{actions:?}") };
    assert_eq!((next.epoch, next.run.as_str(), &next.silent), (8, "s", &vec![a]));
}

/// A view that was created for an empty backing store is replaced before any home has served in it.
/// The next view must still say that versions may have been assigned earlier.
#[test]
fn views_assume_data_loss_until_a_home_has_served() {
    let old = member("a", 1);
    let new = member("b", 1);
    let mut standing = Membership::new(old);
    let mut replaced = |now: u64, view: &View, serving: u64, beats: &[(&Member, u64)]| {
        let reply = HeartbeatReply { serving, ..heartbeat_reply(view, beats) };
        let actions = standing.on_store_read(now, now, &reply);
        actions.into_iter().find_map(|one| match one {
            MembershipAction::Replace(_, next) => Some(next),
            MembershipAction::Adopt(_)
            | MembershipAction::Prepare(_)
            | MembershipAction::TakeOver(_) => None,
        })
    };
    let first = replaced(0, &View::default(), 0, &[]).unwrap();
    assert!(first.is_anew());
    assert_eq!(replaced(1, &first, 0, &[]), None);
    // Another node joins, long after all leases have expired.
    let now = 10 * LEASE;
    let next = replaced(now, &first, 0, &[(&new, 1)]).unwrap();
    assert!(next.is_anew() && next.members.len() == 2, "{next:?}");
    let later = replaced(now + 1, &first, first.epoch, &[(&new, 2)]).unwrap();
    assert!(!later.is_anew(), "somebody served: {later:?}");
}

#[test]
fn homes_wait_for_no_second_lease_after_a_dead_node_is_excluded() {
    let mut sim = three_node_cluster();
    // Node 2 crashes, and restarts while the view still lists its first run as silent.
    for fault in [Fault::Crash(2), start(2, false)] {
        let before = sim.views().len();
        sim.inject_fault(&fault);
        while sim.views().len() == before {
            sim.advance(sim.now + 1);
        }
        sim.advance(sim.now + LEASE * 3 / 4);
        assert!(sim.agreed_epoch().is_some() && sim.broken.is_none(), "{}", sim.failure_report());
    }
}
