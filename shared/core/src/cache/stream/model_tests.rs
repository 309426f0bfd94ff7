//! A model checker for ordered writes. It runs the real outbox and the real machine, and tries
//! every order of deliveries, lost replies, elections, restarts, restores, callers
//! that leave and keys that expire.

#![expect(clippy::print_stdout, reason = "how much was searched belongs to a test's output")]

mod world;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use self::world::{Action, Caller, Faults, Setup, World, key};
use super::{Transaction, Write};
use crate::cache::command::Selector;
use crate::cache::removal::Scope;
use crate::protocol::name::Name;
use crate::resp::step::{End, SetReply, Step, When};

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
        let mut all =
            vec![Property::sometimes("all requests finish", |setup: &Self, world: &World| {
                world.is_finished(setup)
            })];
        all.extend(if self.is_one_client { late_write_properties() } else { order_properties() });
        all
    }
}

/// In these models, each write appends its own letter to the keys `a` and `b`.
fn order_properties() -> Vec<Property<Setup>> {
    vec![
        Property::always("W1 once", |_, world: &World| {
            world.history.iter().all(|letter| world.execution_count(*letter) == 1)
        }),
        Property::always(
            "W1 an acknowledged write was executed",
            |setup: &Setup, world: &World| {
                let acknowledged = |at: &usize| world.callers[*at] == Caller::Answered;
                let mut letters =
                    (0..world.callers.len()).filter(acknowledged).flat_map(|at| setup.letters(at));
                letters.all(|letter| world.execution_count(letter) == 1)
            },
        ),
        Property::always("W2 order", |setup: &Setup, world: &World| {
            (0..2).all(|node| {
                world.history.iter().filter(|letter| setup.node_of(**letter) == node).is_sorted()
            })
        }),
        Property::always("W3 certainty", |setup: &Setup, world: &World| {
            let withdrawn = |at: &usize| world.callers[*at] == Caller::Withdrawn;
            let mut letters =
                (0..world.callers.len()).filter(withdrawn).flat_map(|at| setup.letters(at));
            letters.all(|letter| world.execution_count(letter) == 0)
        }),
        Property::always("W4 atomicity", |_, world: &World| world.value("a") == world.value("b")),
    ]
}

/// In these models, one client writes the key `a`, and sends a request only after the previous one
/// was answered or abandoned. The value of its request number `n` is the byte `n`.
fn late_write_properties() -> Vec<Property<Setup>> {
    vec![
        Property::always("W5, W6 an answered write is never undone", |_, world: &World| {
            let answered = world.callers.iter().rposition(|caller| *caller == Caller::Answered);
            answered.zip(world.value("a")).is_none_or(|(at, value)| {
                value.first().is_some_and(|number| usize::from(*number) >= at)
            })
        }),
        Property::always("W5 no old value stays", |setup: &Setup, world: &World| {
            let last = [u8::try_from(setup.requests.len() - 1).unwrap()];
            !world.is_finished(setup) || world.value("a").is_none_or(|value| value == last)
        }),
        Property::always("W5 a value keeps its time to live", |setup: &Setup, world: &World| {
            !world.is_finished(setup) || !setup.sets_ttl || !world.has_value_without_ttl("a")
        }),
        Property::always("W5 writes at one node evict nothing", |setup: &Setup, world: &World| {
            let sets_at_first_node = |(node, writes): &(usize, Vec<Write>)| {
                *node == 0 && !writes.iter().any(Write::removes_value)
            };
            !setup.requests.iter().all(sets_at_first_node) || world.value("a").is_some()
        }),
    ]
}

fn check(setup: Setup) {
    let checker = setup.checker().threads(2).finish_when(HasDiscoveries::AnyFailures);
    let found = checker.spawn_bfs().join();
    println!("{} states, depth {}", found.unique_state_count(), found.max_depth());
    found.assert_properties();
}

fn append(letter: u8) -> Write {
    let step = |name| (key(name), Step::Append([letter].as_slice().into()));
    Write::Transaction(Transaction::new(vec![step("a"), step("b")]))
}

fn command(step: Step) -> Write {
    Write::Transaction(Transaction::new(vec![(key("a"), step)]))
}

fn set(number: u8, when: When) -> Write {
    command(Step::Set([number].as_slice().into(), when, End::Never, SetReply::Status))
}

fn append_setup(faults: Faults) -> Setup {
    let requests =
        vec![(0, vec![append(0), append(1)]), (0, vec![append(2)]), (1, vec![append(3)])];
    Setup { requests, faults, ..Setup::default() }
}

fn single_client_setup(requests: Vec<(usize, Vec<Write>)>) -> Setup {
    let faults =
        Faults { copies: 1, elections: 1, departures: 2, renewals: 1, ..Faults::default() };
    Setup { requests, faults, is_one_client: true, ..Setup::default() }
}

#[test]
fn resends_elections_and_restarts() {
    check(append_setup(Faults { copies: 1, elections: 1, restarts: 1, ..Faults::default() }));
}

#[test]
fn writes_stay_ordered_when_callers_leave_and_keys_expire() {
    check(append_setup(Faults { copies: 1, departures: 1, expiries: 1, ..Faults::default() }));
}

#[test]
fn writes_stay_ordered_across_restores() {
    check(append_setup(Faults { copies: 1, restores: 1, ..Faults::default() }));
}

#[test]
fn writes_stay_ordered_when_batches_execute_in_parts() {
    for limits in 1..=4 {
        check(Setup {
            limits,
            ..append_setup(Faults { copies: 1, departures: 1, ..Faults::default() })
        });
    }
}

#[test]
fn a_late_write_survives_a_renewal_of_the_old_value() {
    for when in [When::Always, When::Present] {
        check(single_client_setup(vec![(0, vec![set(0, when)])]));
    }
}

#[test]
fn a_client_that_gives_up_and_writes_again_at_any_node() {
    let everything = Scope::new(vec![Selector::Prefix(String::new())], None);
    let flush = Write::Remove {
        id: 1,
        by: Name::parse("node", "n").unwrap(),
        scope: everything,
        is_counted: false,
    };
    let delete = command(Step::Delete(When::Always));
    for node in 0..2 {
        for second in [set(1, When::Always), set(1, When::Present), delete.clone(), flush.clone()] {
            check(single_client_setup(vec![(0, vec![set(0, When::Always)]), (node, vec![second])]));
        }
        check(single_client_setup(vec![
            (0, vec![delete.clone()]),
            (node, vec![set(1, When::Always)]),
        ]));
    }
}

#[test]
fn abandoned_pipeline_leaves_no_value_without_its_ttl() {
    let pipeline = vec![set(0, When::Always), command(Step::Expire(End::In(60_000), Vec::new()))];
    for limits in 0..=4 {
        let mut setup =
            Setup { limits, sets_ttl: true, ..single_client_setup(vec![(0, pipeline.clone())]) };
        setup.faults.renewals = 0;
        check(setup);
    }
}
