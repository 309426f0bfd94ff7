//! A model checker: tries every order of events for one key, with two or three nodes and a home,
//! and searches for violations. The steps are those of the daemon. This module models the
//! environment: a network that reorders and delays messages, leases, and crashes.
//!
//! The backing store assigns versions in the order of the changes. So a read is linearizable if its
//! version is not lower than that of the store when the read started. With write-back, nodes assign
//! versions themselves; the checker also verifies that no version is used twice, even if one is
//! lost.

#![expect(clippy::print_stdout, reason = "how much was searched belongs to a test's output")]

mod sessions;
mod silence;
mod two_homes;
mod two_homes_world;
mod world;

use std::fmt::Write as _;

use stateright::{Checker, HasDiscoveries, Model, Property};

use self::world::{Act, Budget, NodeState, Setup, World, Wrong};
use super::item::Right;
use super::line_events::WritePolicy;

impl Model for Setup {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        vec![self.initial_state()]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        if world.bad.is_some() {
            return;
        }
        let used = &world.used;
        let most = &self.most;
        // The nodes are symmetric, so only node 0 may be the first to write or to fail. Otherwise
        // every order would be explored again with the nodes swapped.
        let begun = used.writes + used.executes + used.expiries + used.crashes > 0;
        for (node, at) in world.nodes.iter().enumerate() {
            acts.push(Act::Read(node));
            let known = world.sessions.live(&node);
            let may = begun || node == 0;
            if may && used.writes < most.writes {
                acts.push(Act::Write(node));
            }
            if may && used.executes < most.executes && world.ready {
                acts.push(Act::Execute(node));
            }
            if self.may_open(world, node) {
                acts.push(Act::Open(node));
            }
            if at.live().is_some() && used.renewals < most.renewals {
                acts.push(Act::Renew(node));
            }
            if may && at.live().is_some() && used.expiries < most.expiries {
                acts.push(Act::LeaseOver(node));
            }
            let no_lease =
                may && self.wrong == Some(Wrong::NoLease) && used.expiries < most.expiries;
            if known.is_some() && (no_lease || at.live() != known) {
                acts.push(Act::CountedOut(node));
            }
            if at.asked.is_some() {
                acts.push(Act::TimeOut(node));
            }
            acts.push(Act::Evict(node));
            if at.line.is_dirty() {
                acts.push(Act::Flush(node));
            }
            if may && used.crashes < most.crashes {
                acts.push(Act::Crash(node));
            }
            if !world.ready && at.session.is_some() && !at.line.is_dirty() {
                acts.push(Act::Adopt(node));
            }
        }
        if used.home_moves < most.home_moves {
            acts.push(Act::HomeMoves);
        }
        let old = |at: &NodeState| at.live().is_some_and(|session| session.epoch < world.epoch);
        let waits = self.wrong != Some(Wrong::NoWait) && world.nodes.iter().any(old);
        if !world.ready && !waits {
            acts.push(Act::HomeReady);
        }
        acts.extend(world.net.iter().cloned().map(Act::Deliver));
    }

    fn next_state(&self, last: &World, act: Act) -> Option<World> {
        let mut world = last.clone();
        self.step(&mut world, act)?;
        world.prune();
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("C1 no stale read", |_, world: &World| world.bad.is_none()),
            Property::always("C2 one writer, or readers", |_, world: &World| {
                let rights: Vec<Right> = world
                    .nodes
                    .iter()
                    .filter_map(|at| Some(at.line.readable(0, at.live())?.1))
                    .collect();
                rights.len() < 2 || !rights.contains(&Right::Exclusive)
            }),
            Property::always("C5 nothing is lost silently", |_, world: &World| {
                let on_its_way = world.nodes.iter().any(|at| at.line.is_flushing());
                world.told_lost || on_its_way || world.acknowledged <= world.lowest_readable()
            }),
            Property::sometimes("two share", |_, world: &World| {
                world.nodes.iter().filter(|at| at.line.readable(0, at.live()).is_some()).count() > 1
            }),
            Property::sometimes("a change is acknowledged", |_, world: &World| {
                world.acknowledged > 0
            }),
        ]
    }
}

const ALWAYS: [&str; 3] =
    ["C1 no stale read", "C2 one writer, or readers", "C5 nothing is lost silently"];

/// Explores all orders of events, and returns the violated properties and a report. There is no
/// time limit, because the checker would report a truncated search as complete.
fn search(setup: &Setup) -> (Vec<&'static str>, String) {
    let checker = setup.clone().checker().threads(2).finish_when(HasDiscoveries::AnyFailures);
    let found = checker.spawn_bfs().join();
    let discoveries = found.discoveries();
    let mut broken = Vec::new();
    let mut text = String::new();
    for name in ALWAYS {
        if let Some(path) = discoveries.get(name) {
            broken.push(name);
            let acts = path.clone().into_actions();
            writeln!(text, "{name}, in {} steps:", acts.len()).unwrap();
            for act in acts {
                writeln!(text, "    {act:?}").unwrap();
            }
        }
    }
    for name in ["two share", "a change is acknowledged"] {
        if !discoveries.contains_key(name) && broken.is_empty() {
            writeln!(text, "never seen: {name}").unwrap();
        }
    }
    println!("{setup:?}: {} states, depth {}", found.unique_state_count(), found.max_depth());
    (broken, text)
}

fn setup(nodes: usize, most: Budget) -> Setup {
    Setup { nodes, policy: WritePolicy::Through, most, wrong: None }
}

fn assert_properties_hold(setup: &Setup) {
    let (broken, text) = search(setup);
    assert!(broken.is_empty(), "{text}");
    assert!(text.is_empty(), "{text}");
}

fn budget(writes: u8, requests: u8) -> Budget {
    Budget { writes, requests, ..Budget::default() }
}

#[test]
fn two_nodes_without_faults() {
    assert_properties_hold(&setup(2, budget(2, 4)));
}

#[test]
fn two_nodes_with_leases_that_end() {
    assert_properties_hold(&setup(2, Budget { expiries: 1, ..budget(2, 3) }));
}

#[test]
fn two_nodes_stay_coherent_after_a_crash() {
    assert_properties_hold(&setup(2, Budget { crashes: 1, ..budget(2, 3) }));
}

#[test]
fn two_nodes_with_a_home_that_moves() {
    assert_properties_hold(&setup(2, Budget { home_moves: 1, expiries: 1, ..budget(1, 3) }));
}

#[test]
fn two_nodes_stay_coherent_when_the_home_executes_a_write() {
    assert_properties_hold(&setup(2, Budget { executes: 1, expiries: 1, ..budget(1, 2) }));
}

#[test]
fn two_nodes_whose_requests_for_sessions_come_late() {
    assert_properties_hold(&setup(2, Budget { opens: 4, expiries: 1, ..budget(1, 2) }));
}

#[test]
fn two_nodes_whose_renewals_come_late() {
    assert_properties_hold(&setup(
        2,
        Budget { opens: 4, renewals: 1, expiries: 1, ..budget(1, 2) },
    ));
}

#[test]
fn three_nodes_stay_coherent_without_faults() {
    assert_properties_hold(&setup(3, budget(1, 3)));
}

#[test]
fn three_nodes_stay_coherent_after_a_lease_expiry_and_a_crash() {
    assert_properties_hold(&setup(3, Budget { expiries: 1, crashes: 1, ..budget(1, 2) }));
}

#[test]
fn two_nodes_stay_coherent_with_all_faults_combined() {
    assert_properties_hold(&setup(
        2,
        Budget { expiries: 1, crashes: 1, home_moves: 1, ..budget(1, 2) },
    ));
}

#[test]
fn two_nodes_that_write_back_and_a_lease_that_ends() {
    let back =
        Setup { policy: WritePolicy::Back, ..setup(2, Budget { expiries: 1, ..budget(2, 2) }) };
    assert_properties_hold(&back);
}

#[test]
fn two_nodes_that_write_back_a_crash_and_a_home_that_moves() {
    let most = Budget { crashes: 1, home_moves: 1, ..budget(2, 2) };
    assert_properties_hold(&Setup { policy: WritePolicy::Back, ..setup(2, most) });
}

#[test]
fn two_nodes_that_write_back() {
    assert_properties_hold(&Setup { policy: WritePolicy::Back, ..setup(2, budget(2, 4)) });
}

/// The checker must find a violation for each wrong assumption about the environment.
/// `tests/suites/mutants` does the same for bugs in the code.
#[test]
fn checker_finds_a_violation_for_each_wrong_assumption() {
    let lease = Budget { expiries: 1, ..budget(1, 2) };
    let moves = Budget { home_moves: 1, expiries: 1, ..budget(1, 2) };
    let late = Budget { opens: 4, renewals: 1, expiries: 1, ..budget(1, 2) };
    let mut missed = Vec::new();
    for (wrong, most) in [
        (Wrong::NoLease, lease),
        (Wrong::NoWait, moves),
        (Wrong::VersionOnly, lease),
        (Wrong::NotGivenUp, late),
    ] {
        let setup = Setup { wrong: Some(wrong), ..setup(2, most) };
        let (broken, text) = search(&setup);
        println!("{wrong:?}: {text}");
        if broken.is_empty() {
            missed.push(format!("{wrong:?}"));
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
