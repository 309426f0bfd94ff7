//! Checks random histories against the invariants and the reference model.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::support::history::{self, Event, Op};
use crate::support::suite;

/// Returns a configuration with at least 400 cases. Set `PROPTEST_CASES` to run more.
fn config() -> Config {
    let given = Config::default();
    let cases = given.cases.max(400);
    Config { cases, failure_persistence: None, ..given }
}

fn deterministic_runner() -> TestRunner {
    TestRunner::new_with_rng(config(), TestRng::deterministic_rng(RngAlgorithm::ChaCha))
}

#[test]
fn histories_keep_the_invariants_and_follow_the_reference() {
    let mut runner = TestRunner::new(config());
    runner
        .run(&history::history(120), |events| {
            suite::run(&events, suite::Judge::All)
                .map(|_| ())
                .map_err(|v| TestCaseError::fail(format!("{}: {}", v.checker, v.what)))
        })
        .unwrap();
}

/// These histories are too long for the slow reference model, so only the invariants are checked.
#[test]
fn long_histories_keep_the_invariants() {
    let mut runner = TestRunner::new(Config { cases: 40, ..config() });
    runner
        .run(&history::history(800), |events| {
            suite::run(&events, suite::Judge::Invariants)
                .map(|_| ())
                .map_err(|v| TestCaseError::fail(format!("{}: {}", v.checker, v.what)))
        })
        .unwrap();
}

/// A rare history in which the second upgrade is not a deadlock, because a wounded grant is about
/// to be revoked.
#[test]
fn two_upgrades_may_wait_at_one_lock_if_a_holder_is_wounded() {
    let take = |wants: &[(u8, u8)], wait, line| Op::Take {
        wants: wants.to_vec(),
        wait,
        policy: 0,
        ttl: 0,
        line,
        keeps: false,
    };
    let acquire = |session, label, mode, wait, age, hold| Op::Acquire {
        session,
        label,
        wants: vec![(0, mode)],
        wait,
        policy: 0,
        age,
        hold,
    };
    let upgrade = |grant, wait| Op::Convert { grant, to: true, wait, detached: false };
    let ops = [
        take(&[(4, 45), (3, 120)], 0, Some(29)),
        take(&[(0, 17)], 0, None),
        take(&[(4, 4)], 16, Some(80)),
        take(&[(2, 80)], 0, None),
        acquire(73, 0, 65, 0, 0, 23),
        upgrade(67, 13),
        Op::Release { session: 0, label: 0, lock: 0, all: false },
        acquire(1, 0, 0, 0, 0, 0),
        acquire(0, 1, 0, 0, 0, 0),
        take(&[(0, 0)], 1, None),
        Op::Renew { grant: 0, ttl: 0 },
        acquire(62, 0, 0, 1, 2, 135),
        Op::Cancel { request: 42 },
        Op::Retry { request: 144 },
        take(&[(1, 161), (2, 0)], 0, None),
        take(&[(0, 0)], 0, None),
        take(&[(1, 33)], 0, None),
        upgrade(227, 53),
    ];
    let events = ops.map(|op| Event { pause: 0, joined: false, op });
    let seen = suite::run(&events, suite::Judge::All).unwrap().seen;
    assert!(seen.revoked > 0 && seen.deadlocks == 0, "{seen:?}");
}

/// A rare history in which a later backup replaces an unused restored session, and gives it a full
/// lease.
#[test]
fn a_session_that_is_restored_twice_may_outlive_its_first_lease() {
    let take =
        Op::Take { wants: vec![(0, 0)], wait: 0, policy: 0, ttl: 222, line: None, keeps: false };
    let [backup, restore] = [true, false].map(|take| Op::Backup { take });
    // The second cluster opens no session, so its backup has no name and is matched by its clients.
    let moved = [take, Op::NewCluster, restore.clone(), Op::NewCluster, restore.clone()];
    let at_once = moved.into_iter().chain(std::iter::repeat_n(Op::Tick, 5)).chain([backup]);
    let later = std::iter::once(restore).chain(std::iter::repeat_n(Op::Tick, 10));
    let events = at_once.map(|op| (0, op)).chain(later.map(|op| (100, op)));
    let events: Vec<_> = events.map(|(pause, op)| Event { pause, joined: false, op }).collect();
    assert_eq!(suite::run(&events, suite::Judge::Invariants).unwrap().seen.restored, 2);
}

/// Runs a fixed set of histories, and reports every invariant that any of them breaks. This lets
/// `tests/suites/mutants` require that a known bug is caught by the right invariant.
#[test]
fn fixed_histories_break_no_invariant() {
    let mut runner = deterministic_runner();
    let strategy = history::history(120);
    let broken: BTreeSet<&str> = (0..300)
        .map(|_| strategy.new_tree(&mut runner).unwrap().current())
        .filter_map(|events| suite::run(&events, suite::Judge::Invariants).err())
        .map(|violation| violation.checker)
        .collect();
    assert!(broken.is_empty(), "broken: {broken:?}");
}

/// Checks that the generated histories cover each kind of outcome, so that the other tests are not
/// vacuous.
#[test]
fn generated_histories_cover_all_tracked_outcomes() {
    let mut runner = deterministic_runner();
    let strategy = history::history(120);
    let mut sum = suite::Coverage::default();
    for _ in 0..100 {
        let events = strategy.new_tree(&mut runner).unwrap();
        let seen = suite::run(&events.current(), suite::Judge::All).unwrap().seen;
        sum.granted += seen.granted;
        sum.queued += seen.queued;
        sum.deadlocks += seen.deadlocks;
        sum.wounded += seen.wounded;
        sum.expired += seen.expired;
        sum.timeouts += seen.timeouts;
        sum.converted += seen.converted;
        sum.revoked += seen.revoked;
        sum.entered += seen.entered;
        sum.turns += seen.turns;
        sum.closed += seen.closed;
        sum.restored += seen.restored;
    }
    assert!(sum.granted > 300 && sum.queued > 100, "{sum:?}");
    assert!(sum.deadlocks > 5 && sum.wounded > 5 && sum.revoked > 10, "{sum:?}");
    assert!(sum.expired > 50 && sum.timeouts > 20 && sum.converted > 20, "{sum:?}");
    assert!(sum.entered > 40 && sum.closed > 2 && sum.restored > 30, "{sum:?}");
    assert!(sum.turns > 10, "{sum:?}");
}
