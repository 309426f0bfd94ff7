//! A model checker for leases. It runs the real reader and grantor on an abstract Raft log, and
//! tries every order of deliveries, applied entries, snapshots, elections, removals and restarts.
//! Any step can be delayed for ever, which covers paused nodes and links that work in one
//! direction.

#![expect(clippy::print_stdout, reason = "how much was searched belongs to a test's output")]

mod world;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use self::world::{Action, Budget, Setup, World};
use super::DEFAULT_LEASE_MS;

impl Model for Setup {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(self)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend(world.actions(self));
    }

    fn next_state(&self, last: &World, action: Action) -> Option<World> {
        let mut world = last.clone();
        world.step(self, action);
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("R1 holders are current", |setup: &Self, world: &World| {
                !world.can_read() || world.applied(setup.reader) >= world.stable
            }),
            Property::sometimes("the node reads", |_, world: &World| world.can_read()),
            Property::sometimes("all entries become stable", |_, world: &World| {
                world.budget.writes == 0 && world.budget.elections == 0 && world.is_all_stable()
            }),
        ]
    }
}

fn check(setup: Setup) {
    let checker = setup.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

/// Returns a setup in which a follower reads, with one write, one lease request and the additional
/// `events`.
fn follower_setup(events: Budget) -> Setup {
    let budget = Budget { writes: events.writes + 1, requests: events.requests + 1, ..events };
    Setup { reader: 2, lease_ms: DEFAULT_LEASE_MS, budget }
}

#[test]
fn renewals_reports_and_expiry() {
    check(follower_setup(Budget {
        writes: 1,
        requests: 1,
        reports: 1,
        ticks: 2,
        ..Budget::default()
    }));
}

#[test]
fn releases_and_restarts() {
    check(follower_setup(Budget { requests: 1, releases: 1, restarts: 1, ..Budget::default() }));
}

#[test]
fn elections() {
    let election = Budget { elections: 1, ..Budget::default() };
    check(follower_setup(Budget { reports: 1, ticks: 2, ..election }));
    check(Setup { lease_ms: 800, ..follower_setup(Budget { ticks: 3, ..election }) });
    check(follower_setup(Budget { elections: 2, ..election }));
}

#[test]
fn releases_around_an_election() {
    check(follower_setup(Budget { elections: 1, releases: 2, ..Budget::default() }));
}

#[test]
fn deposed_leader_never_reads_a_stale_replica() {
    let events = Budget { elections: 1, reports: 1, ticks: 2, ..Budget::default() };
    check(Setup { reader: 0, ..follower_setup(events) });
}

#[test]
fn a_holder_that_is_removed() {
    check(follower_setup(Budget { elections: 1, removals: 1, ticks: 2, ..Budget::default() }));
}
