//! A model checker for ordered writes. It runs the real outbox, executor and machine, and tries
//! every order of deliveries, pieces, lost replies, elections, restarts, restores, callers that
//! leave, and keys and request ids that expire.

#![expect(clippy::print_stdout, reason = "how much was searched belongs to a test's output")]

mod world;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use self::world::{Action, Caller, Faults, Setup, Workload, World};
use super::{Seen, Write};
use crate::cache::command::{Selector, Task};
use crate::cache::eviction::Policy;
use crate::cache::op::{self, Op};
use crate::cache::removal::Scope;
use crate::cache::testing::{self, Cache, key, multi};
use crate::limits::tunable_limit::override_limits_from_seed;
use crate::protocol::name::Name;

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
        all.push(Property::always(
            "exactly the stale proposals are discarded",
            |_, world: &World| !world.has_wrong_guard,
        ));
        if self.is_stepwise && self.limits > 0 && self.faults.elections > 0 {
            all.push(Property::sometimes("an election between pieces", |_, world: &World| {
                world.has_interrupted_pieces()
            }));
        }
        all.extend(match self.workload {
            Workload::Appends => order_properties(),
            Workload::OneClient => late_write_properties(),
            Workload::Late => late_rule_properties(),
            Workload::Retries(_) => retry_properties(),
        });
        all
    }
}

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

fn retry_properties() -> Vec<Property<Setup>> {
    fn executions(setup: &Setup, world: &World) -> u8 {
        let Workload::Retries(name) = setup.workload else { unreachable!() };
        world.value(name).and_then(|sum| Some(sum.last()? - b'0')).unwrap_or(0)
    }
    vec![
        Property::always("W1 once across nodes", |setup, world| executions(setup, world) <= 1),
        Property::always("W1 an acknowledged change was executed", |setup, world: &World| {
            world.callers.first() != Some(&Caller::Answered) || executions(setup, world) == 1
        }),
        Property::sometimes("a copy arrives after its id is forgotten", |_, world: &World| {
            world.callers.contains(&Caller::Expired)
        }),
    ]
}

fn late_write_properties() -> Vec<Property<Setup>> {
    vec![
        Property::always("W5, W6 an answered write is never undone", |_, world: &World| {
            let answered = world.callers.iter().rposition(|caller| *caller == Caller::Answered);
            answered.zip(world.value("a")).is_none_or(|(at, value)| {
                value.first().is_some_and(|number| usize::from(*number) >= at)
            })
        }),
        Property::always("W5 the last write of a node runs", |setup: &Setup, world: &World| {
            let last = [u8::try_from(setup.requests.len() - 1).unwrap()];
            let is_in_order = setup.requests.iter().all(|(node, _)| *node == 0);
            !(world.is_finished(setup) && is_in_order)
                || world.value("a").is_none_or(|value| value == last)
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

/// The properties of the [rule for late writes](super::late), for the requests of
/// `late_writes_follow_their_rule`.
fn late_rule_properties() -> Vec<Property<Setup>> {
    vec![
        Property::always("L1 a transaction runs whole", |_, world: &World| {
            world.value("a") == world.value("b")
        }),
        Property::always("L1 a pipeline runs up to some command", |_, world: &World| {
            world.exists("first") || !world.exists("second")
        }),
        Property::always("L2 a late write undoes no answered one", |_, world: &World| {
            world.callers.get(1) != Some(&Caller::Answered)
                || world.value("a").is_none_or(|value| value == b"new")
        }),
        Property::always("L3 a late write takes nothing", |_, world: &World| {
            !world.had_job_at_departure || world.exists("jobs")
        }),
        Property::always("L4 otherwise it runs", |setup: &Setup, world: &World| {
            let is_undisturbed = setup.requests.len() == 1 && setup.requests[0].1.len() > 1;
            !(is_undisturbed && world.is_finished(setup)) || world.exists("second")
        }),
        Property::always("L5 a skipped write changes no data", |_, world: &World| {
            world.exists("existing")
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
    multi(&["a", "b"].map(|name| format!("append {name} {}", char::from(letter))))
}

fn set(number: u8, option: &str) -> Write {
    multi(&[format!("set a {} {option}", char::from(number)).trim_end()])
}

/// Returns a model in which each proposal has several pieces, and `a` changes in an earlier piece
/// than `b`.
fn piecewise_setup(faults: Faults) -> Setup {
    let padded = |letter: u8| {
        let append = |name| format!("append {name} {}", char::from(letter));
        vec![multi(&[append("a"), testing::set("padding", 10), append("b")])]
    };
    let has_small_pieces = |seed: &u64| {
        let _limits = override_limits_from_seed(*seed);
        let mut cache = Cache::new(Policy::Evict, 0);
        cache.outbox.submit(0, padded(0), 0, 0);
        let batch = cache.outbox.send(0).unwrap();
        cache.propose(&[Task::Write(batch)]).entries.len() > 1
    };
    let limits = (1..100).find(has_small_pieces).unwrap();
    let requests = vec![(0, padded(0)), (1, padded(1))];
    Setup { requests, faults, limits, is_stepwise: true, ..Setup::default() }
}

fn append_setup(faults: Faults) -> Setup {
    let requests =
        vec![(0, vec![append(0), append(1)]), (0, vec![append(2)]), (1, vec![append(3)])];
    Setup { requests, faults, ..Setup::default() }
}

fn single_client_setup(requests: Vec<(usize, Vec<Write>)>) -> Setup {
    let faults =
        Faults { copies: 1, elections: 1, departures: 2, renewals: 1, ..Faults::default() };
    Setup { requests, faults, workload: Workload::OneClient, ..Setup::default() }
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
fn pieces_take_effect_together_and_once_across_elections() {
    check(piecewise_setup(Faults { copies: 1, elections: 1, ..Faults::default() }));
}

#[test]
fn restores_and_foreign_entries_discard_a_proposal() {
    check(piecewise_setup(Faults { copies: 1, restores: 1, ..Faults::default() }));
    check(piecewise_setup(Faults { copies: 1, foreign_entries: 1, ..Faults::default() }));
}

#[test]
fn a_change_that_arrives_at_two_nodes_runs_once_even_after_its_id_is_forgotten() {
    for name in ["existing", "missing"] {
        let add = |request, by| {
            let op = Op { request, action: op::Action::Increment { by } };
            Write::Change(key(name), op, Seen::default())
        };
        // The other change makes the key forget its last request.
        let requests = vec![(0, vec![add(7, 1)]), (0, vec![add(8, 10)]), (1, vec![add(7, 1)])];
        let faults = Faults { expiries: 1, elections: 1, ..Faults::default() };
        let workload = Workload::Retries(name);
        check(Setup { requests, faults, workload, is_stepwise: true, ..Setup::default() });
    }
}

#[test]
fn a_late_write_survives_a_renewal_of_the_old_value() {
    for option in ["", "xx"] {
        check(single_client_setup(vec![(0, vec![set(0, option)])]));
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
    let delete = multi(&["del a"]);
    for node in 0..2 {
        for second in [set(1, ""), set(1, "xx"), delete.clone(), flush.clone()] {
            check(single_client_setup(vec![(0, vec![set(0, "")]), (node, vec![second])]));
        }
        check(single_client_setup(vec![(0, vec![delete.clone()]), (node, vec![set(1, "")])]));
    }
}

#[test]
fn abandoned_pipeline_leaves_no_value_without_its_ttl() {
    let pipeline = vec![set(0, ""), multi(&["expire a 60"])];
    for limits in 0..=4 {
        let mut setup =
            Setup { limits, sets_ttl: true, ..single_client_setup(vec![(0, pipeline.clone())]) };
        setup.faults.renewals = 0;
        check(setup);
    }
}

#[test]
fn late_writes_follow_their_rule() {
    let first = multi(&["set a old", "rpush first 1", "set existing 1", "set b old"]);
    let pipeline = (0, vec![first, multi(&["set second 1"])]);
    let pop = (0, vec![multi(&["set existing 1", "rpop jobs"])]);
    let mut all = vec![vec![pipeline.clone()], vec![pop]];
    for (node, line) in
        [0, 1].into_iter().flat_map(|it| [(it, "mset a new b new"), (it, "del a b")])
    {
        all.push(vec![pipeline.clone(), (node, vec![multi(&[line])])]);
    }
    for (requests, limits) in all.iter().flat_map(|it| (0..=2).map(move |limits| (it, limits))) {
        let mut setup =
            Setup { limits, workload: Workload::Late, ..single_client_setup(requests.clone()) };
        setup.faults.renewals = 0;
        check(setup);
    }
}
