//! Regression tests for single bugs.

use super::super::membership::{Membership, MembershipAction};
use super::super::view::{HeartbeatReply, Member, MemberHeartbeat, View};
use super::sim::{Fault, Kept, Net, Sim};
use crate::protocol::name::Name;

const LEASE: u64 = 600;
const WELL: Net = Net { lost_percent: 0, late_percent: 0, latest: 0 };

fn three() -> Sim {
    let mut sim = Sim::new(7, WELL);
    for node in 0..3 {
        sim.start(node, false, LEASE, false);
    }
    sim.advance(sim.now + 5 * LEASE);
    assert!(sim.agreed().is_some(), "{}", sim.story());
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

fn seen(view: &View, beats: &[(&Member, u64)]) -> HeartbeatReply {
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

/// The backing store is gone with all it had, and the first to look at the new one never knew the old one:
/// the others may read what they have for a lease.
#[test]
fn a_memory_with_nothing_in_it_may_have_had_something() {
    let mut sim = three();
    sim.fault(&Fault::CutOff(0, true));
    sim.fault(&Fault::CutOff(1, true));
    sim.fault(&Fault::CutOff(2, true));
    sim.fault(&Fault::Restart(Kept::Nothing));
    sim.fault(&start(3, false));
    sim.advance(sim.now + 3 * LEASE);
    assert_eq!(sim.broken, None, "{}", sim.story());
}

/// The sign of life of a node that is dead is still in the backing store when another one starts.
#[test]
fn who_starts_does_not_take_the_dead_for_living() {
    let mut sim = three();
    let dead = sim.runs[2].standing.me().clone();
    sim.fault(&Fault::Crash(2));
    sim.advance(sim.now + 3 * LEASE);
    let before = sim.views().len();
    sim.fault(&Fault::Crash(0));
    sim.fault(&start(0, false));
    sim.advance(sim.now + 4 * LEASE);
    assert!(sim.agreed().is_some(), "{}", sim.story());
    let again = sim.views()[before..].iter().any(|view| view.members.contains(&dead));
    assert!(!again, "{}", sim.story());
}

/// Two processes of one name: the first one stays, and the view with it.
#[test]
fn a_second_process_of_a_name_changes_nothing() {
    let mut sim = three();
    sim.fault(&start(0, true));
    sim.advance(sim.now + 2 * LEASE);
    let before = sim.views().len();
    sim.advance(sim.now + 20 * LEASE);
    assert_eq!((sim.views().len(), &sim.broken), (before, &None), "{}", sim.story());
    let says = |place: usize| {
        let run = &sim.runs[place];
        run.standing.duplicate_node(run.clock(sim.now)).map(str::to_owned)
    };
    assert_eq!(says(3).as_deref(), Some("n0"), "the second one says why it takes no part");
    assert!(says(0).is_some() && says(1).is_none());
    // And when the first one is gone it takes part.
    sim.runs.remove(0);
    sim.advance(sim.now + 5 * LEASE);
    assert!(sim.agreed().is_some(), "{}", sim.story());
}

/// It was paused between the question and the answer, for so long that it knows nothing of anybody.
#[test]
fn a_late_answer_counts_nobody_out() {
    let a = member("a", 1);
    let b = member("b", 1);
    let both = view(3, &[&a, &b]);
    let mut node = Membership::new(member("a", 1));
    node.on_store_read(0, 10, &seen(&both, &[(&b, 1)]));
    let late = node.on_store_read(200, 5_000, &seen(&both, &[(&b, 1)]));
    assert!(!late.iter().any(|one| matches!(one, MembershipAction::Replace(..))), "{late:?}");
    assert_eq!(node.epoch(5_000), None, "no lease comes of it");
    let dead = node.on_store_read(5_000, 5_010, &seen(&both, &[(&b, 1)]));
    assert!(dead.iter().any(|one| matches!(one, MembershipAction::Replace(..))), "{dead:?}");
}

/// A node starts anew just when the backing store has another leader, which has heard nobody yet.
#[test]
fn who_starts_counts_nobody_out_of_whom_it_has_heard_nothing_yet() {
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
        next(node.on_store_read(0, 10, &seen(&others, &[]))),
        Some(vec![a.clone(), b.clone(), c])
    );
    // One of them stays silent.
    node.on_store_read(LEASE, LEASE + 1, &seen(&others, &[(&b, 1)]));
    let later = node.on_store_read(2 * LEASE - 200, 2 * LEASE - 190, &seen(&others, &[(&b, 2)]));
    assert_eq!(next(later), Some(vec![a, b]));
}

/// A view that was only told of may be of a backing store that is no more.
#[test]
fn nobody_takes_over_by_hearsay() {
    let a = member("a", 1);
    let mut node = Membership::new(a.clone());
    node.on_peer_view(10, &view(7, &[&a]));
    assert_eq!((node.tick(9_000), node.next_tick()), (Vec::new(), None));
    let actions = node.on_store_read(9_000, 9_010, &seen(&view(7, &[&a]), &[]));
    assert_eq!(actions, [MembershipAction::TakeOver(7)]);
}

/// Nor is it known by hearsay since when no lease of an earlier epoch is renewed.
#[test]
fn leases_are_waited_for_since_the_memory_showed_the_view() {
    let a = member("a", 1);
    let b = member("b", 1);
    let mut node = Membership::new(a.clone());
    let view = View { silent: vec![b], ..view(7, &[&a]) };
    node.on_peer_view(10, &view);
    let actions = node.on_store_read(9_000, 9_010, &seen(&view, &[]));
    assert_eq!((actions, node.next_tick()), (Vec::new(), Some(9_010 + LEASE + LEASE / 20)));
    assert_eq!(node.tick(9_010 + LEASE + LEASE / 20), [MembershipAction::TakeOver(7)]);
}

/// Two views of one number, of two runs of the backing store: by the one no right to the other comes.
#[test]
fn a_view_of_another_run_gives_no_lease() {
    let a = member("a", 1);
    let mut node = Membership::new(a.clone());
    node.on_store_read(0, 10, &seen(&view(7, &[&a]), &[]));
    assert_eq!(node.until(), LEASE);
    let other = HeartbeatReply { run: "s".to_owned(), ..seen(&view(7, &[&a]), &[]) };
    let actions = node.on_store_read(100, 110, &other);
    assert_eq!(node.until(), LEASE, "it is not renewed");
    let [MembershipAction::Replace(7, next)] = actions.as_slice() else { panic!("{actions:?}") };
    assert_eq!((next.epoch, next.run.as_str(), &next.silent), (8, "s", &vec![a]));
}

/// A view that was made for a backing store without a past is replaced before anybody has served by it: the next
/// one still says that versions may have been given out before.
#[test]
fn what_may_have_been_is_unknown_until_somebody_serves() {
    let old = member("a", 1);
    let new = member("b", 1);
    let mut standing = Membership::new(old);
    let mut replaced = |now: u64, view: &View, serving: u64, beats: &[(&Member, u64)]| {
        let reply = HeartbeatReply { serving, ..seen(view, beats) };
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
    // Long after every lease is over, and just when another node comes.
    let now = 10 * LEASE;
    let next = replaced(now, &first, 0, &[(&new, 1)]).unwrap();
    assert!(next.is_anew() && next.members.len() == 2, "{next:?}");
    let later = replaced(now + 1, &first, first.epoch, &[(&new, 2)]).unwrap();
    assert!(!later.is_anew(), "somebody served: {later:?}");
}

#[test]
fn homes_wait_for_no_second_lease_after_a_dead_node_is_excluded() {
    let mut sim = three();
    // It dies, and comes back while the view still lists its first run as silent.
    for fault in [Fault::Crash(2), start(2, false)] {
        let before = sim.views().len();
        sim.fault(&fault);
        while sim.views().len() == before {
            sim.advance(sim.now + 1);
        }
        sim.advance(sim.now + LEASE * 3 / 4);
        assert!(sim.agreed().is_some() && sim.broken.is_none(), "{}", sim.story());
    }
}
