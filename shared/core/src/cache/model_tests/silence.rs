//! Models a node that may stop sending heartbeats, two Raft nodes that take turns as leader, and an
//! observer.
//!
//! Heartbeats can be delayed, lost and duplicated, and the node can be excluded and readmitted at
//! any time. The model shows that no lease of an earlier view is valid when a new home serves,
//! which `two_homes` assumes. `membership_tests` adds clock drift.

use stateright::{Checker, Model, Property};

use crate::cache::silence::{Silence, Stamps};
use crate::cache::view::{Member, View};
use crate::protocol::name::Name;

/// The lease length. One `STEP` of time is half a lease with its margin.
const LEASE: u64 = 40;
const STEP: u64 = 21;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    now: u64,
    /// The epoch of the current view. The node is a member in even epochs.
    epoch: u64,
    term: u64,
    leaders: [Stamps; 2],
    heartbeats: u8,
    /// The send time and the leader of a heartbeat that was counted but not answered yet.
    counted: Option<(u64, usize)>,
    /// The end of the node's lease in each epoch.
    leases: [u64; 4],
    /// The reply that is in flight to the observer.
    answer: Option<(u64, Vec<(Name, u64)>)>,
    observed_epoch: u64,
    silence: Silence,
    /// When the observer first saw its view.
    seen_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Act {
    Tick,
    /// A leader counts a heartbeat. Delayed and duplicated heartbeats need no action of their own,
    /// because they would only give a shorter lease.
    Count,
    Renew,
    Elect,
    Replace,
    Read,
    Observe,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setup {
    Right,
    StampsWithoutTerm,
    MissedViewsIgnored,
}

fn member() -> Member {
    let node = Name::parse("node", "n").unwrap();
    Member { node, incarnation: 1, address: String::new(), lease_ms: LEASE, writes_back: false }
}

fn view(epoch: u64) -> View {
    let mut view = View { epoch, ..View::default() };
    if epoch.is_multiple_of(2) { &mut view.members } else { &mut view.silent }.push(member());
    view
}

impl World {
    fn can_observer_take_over(&self) -> bool {
        let view = view(self.observed_epoch);
        !view.silent.is_empty()
            && self.silence.last_lease_end(&view).is_some_and(|end| end <= self.now)
    }
}

impl Model for Setup {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        acts.extend([Act::Renew, Act::Read, Act::Observe]);
        acts.extend((world.now < 4 * STEP).then_some(Act::Tick));
        acts.extend((world.heartbeats < 2).then_some(Act::Count));
        acts.extend((world.term < 2).then_some(Act::Elect));
        acts.extend((world.epoch < 3).then_some(Act::Replace));
    }

    fn next_state(&self, last: &World, act: Act) -> Option<World> {
        let mut world = last.clone();
        let leader = usize::from(last.term % 2 == 1);
        match act {
            Act::Tick => world.now += STEP,
            Act::Elect => world.term += 1,
            Act::Replace => world.epoch += 1,
            Act::Count => {
                world.leaders[leader].record_heartbeat(&member().node);
                (world.heartbeats, world.counted) = (last.heartbeats + 1, Some((last.now, leader)));
            }
            Act::Renew => {
                let (sent, _) = world.counted.take().filter(|(_, by)| *by == leader)?;
                if world.epoch.is_multiple_of(2) {
                    world.leases[usize::try_from(world.epoch).unwrap()] = sent + LEASE;
                }
            }
            Act::Read => {
                let term = if *self == Self::StampsWithoutTerm { 0 } else { world.term };
                world.answer = Some((
                    last.epoch,
                    last.leaders[leader].stamps_of_nodes_in_view(&view(last.epoch), term),
                ));
            }
            Act::Observe => {
                let (epoch, stamps) = world.answer.take()?;
                if epoch > world.observed_epoch {
                    let is_wrong = *self == Self::MissedViewsIgnored;
                    let before = if is_wrong { epoch - 1 } else { world.observed_epoch };
                    world.silence.switch_view(&view(before), &view(epoch));
                    (world.observed_epoch, world.seen_at) = (epoch, world.now);
                }
                world.silence.observe(world.now, &view(epoch), &stamps);
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, world: &World| {
                let mut earlier = (0..world.observed_epoch).zip(world.leases);
                !world.can_observer_take_over() || earlier.all(|(_, until)| until <= world.now)
            }),
            Property::sometimes("no second wait", |_, world: &World| {
                world.can_observer_take_over() && world.seen_at == world.now && world.leases[0] > 0
            }),
        ]
    }
}

const SAFE: &str = "no lease of an earlier view holds at a takeover";

#[test]
fn unchanged_heartbeat_stamp_proves_that_the_lease_has_expired() {
    let checked = Setup::Right.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn checker_detects_stamps_without_a_term_and_ignored_views() {
    for wrong in [Setup::StampsWithoutTerm, Setup::MissedViewsIgnored] {
        assert!(wrong.checker().spawn_bfs().join().discovery(SAFE).is_some(), "{wrong:?}");
    }
}
