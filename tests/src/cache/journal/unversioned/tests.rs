use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::tests::{entry, read, wrote};
use super::super::violations;
use super::Content::{Nothing, Something, Value};
use super::Observed::{Absent, Counted, Deleted, Found, PerhapsCounted, PerhapsDeleted};
use super::Observed::{Removed, Stored, Summed};
use super::*;

fn got(value: &str) -> Observed {
    Found(Value(value.to_owned()))
}

fn set(value: &str) -> Observed {
    Stored(value.to_owned(), None)
}

fn set_over(before: Content, value: &str) -> Observed {
    Stored(value.to_owned(), Some(before))
}

fn swapped(old: &str, new: &str) -> Observed {
    set_over(Value(old.to_owned()), new)
}

fn perhaps(value: &str) -> Observed {
    Observed::Perhaps(value.to_owned())
}

fn lives(value: &str, milliseconds: u64) -> Observed {
    Observed::Ends(value.to_owned(), Duration::from_millis(milliseconds))
}

/// One request after the other: the first from 0 to 5 ms, the next from 10 to 15 ms.
fn in_turn(seen: impl IntoIterator<Item = Observed>) -> Vec<Entry> {
    (0..).step_by(10).zip(seen).map(|(begun, seen)| entry(begun, begun + 5, seen)).collect()
}

/// The same, and one request that lasts for all that time.
fn beside(long: Observed, seen: impl IntoIterator<Item = Observed>) -> Vec<Entry> {
    [vec![entry(0, 1_000, long)], in_turn(seen)].concat()
}

#[track_caller]
fn assert_caught(words: &str, entries: &[Entry]) {
    let found = violations("k", entries);
    assert!(found.iter().any(|one| one.contains(words)), "no `{words}` in {found:?}: {entries:?}");
}

#[test]
fn what_can_have_happened_is_no_violation() {
    for entries in [
        in_turn([
            Found(Nothing),
            wrote("a", 1),
            got("a"),
            set("b"),
            read(2, "b"),
            Removed,
            Absent(3),
        ]),
        in_turn([set_over(Nothing, "a"), Found(Something), swapped("a", "b"), Deleted(3)]),
        beside(set("b"), [set("a"), got("a"), got("b")]),
        beside(Removed, [set("a"), got("a"), Found(Nothing)]),
        // Without an answer, it can take effect much later.
        in_turn([perhaps("a"), set("b"), Removed, Found(Something), got("a")]),
        in_turn([PerhapsDeleted, set("a"), got("a"), Found(Nothing)]),
        in_turn([lives("a", 30), set("a"), got("a"), Found(Nothing)]),
        in_turn([wrote("a", 1), lives("b", 10), set("b"), Absent(2)]),
        in_turn([lives("b", 10), perhaps("b"), set("a"), Found(Nothing)]),
        in_turn([Found(Nothing), Counted(1, 7), PerhapsCounted, got("1"), Summed(3), Summed(4)]),
        beside(Summed(1), [Found(Nothing), Summed(2), got("2")]),
    ] {
        assert_eq!(violations("k", &entries), Vec::<String>::new());
    }
}

#[test]
fn a_stale_read_is_caught() {
    for entries in [
        in_turn([set("a"), set("b"), got("a")]),
        in_turn([wrote("a", 1), wrote("b", 2), got("a")]),
        in_turn([wrote("a", 1), set("b"), read(1, "a")]),
        in_turn([wrote("a", 1), Removed, read(1, "a")]),
        in_turn([set("a"), Deleted(2), got("a")]),
        in_turn([set("a"), set("b"), swapped("a", "c")]),
        in_turn([perhaps("a"), got("a"), set("b"), got("a")]),
        in_turn([lives("a", 10), set("a"), Found(Nothing), got("a")]),
        beside(set("b"), [set("a"), got("b"), got("a")]),
        beside(set("a"), [got("a"), set("b"), got("a")]),
        beside(set("a"), [swapped("a", "b"), got("a")]),
    ] {
        assert_caught("is stale", &entries);
    }
}

#[test]
fn a_value_that_vanishes_is_caught() {
    for entries in [
        in_turn([set("a"), Found(Nothing)]),
        in_turn([set("a"), Absent(0)]),
        in_turn([wrote("a", 1), set_over(Nothing, "b")]),
        in_turn([set("a"), Removed, wrote("b", 3), Absent(3)]),
        in_turn([set("a"), Found(Nothing), PerhapsDeleted]),
        in_turn([lives("a", 100), set("a"), Found(Nothing)]),
        // The time to live went with the value that had it.
        in_turn([lives("a", 10), set("a"), set("b"), Found(Nothing)]),
        in_turn([set("a"), lives("b", 1), Observed::Refused("b".to_owned()), Found(Nothing)]),
    ] {
        assert_caught("misses what", &entries);
    }
}

#[test]
fn a_key_or_a_value_from_nowhere_is_caught() {
    for entries in [
        in_turn([Found(Something), set("a")]),
        in_turn([set("a"), Removed, Removed]),
        in_turn([set("a"), Removed, Observed::Had(1)]),
        in_turn([wrote("a", 1), Deleted(2), set_over(Something, "b")]),
    ] {
        assert_caught("nobody has written", &entries);
    }
    assert_caught("nobody wrote", &in_turn([got("a")]));
    assert_caught("before it was written", &in_turn([got("a"), set("a")]));
    assert_caught("was refused", &in_turn([Observed::Refused("a".to_owned()), got("a")]));
    let late = [in_turn([lives("a", 10), set("a")]), vec![entry(30_000, 30_001, got("a"))]];
    assert_caught("was over", &late.concat());
}

#[test]
fn an_exchange_that_is_not_atomic_is_caught() {
    assert_caught("replaced twice", &beside(swapped("a", "c"), [set("a"), swapped("a", "b")]));
    assert_caught("not atomic", &beside(swapped("a", "c"), [set("a"), set("b"), got("c")]));
    assert_caught("not atomic", &beside(swapped("a", "c"), [set("a"), Removed, got("c")]));
}

#[test]
fn a_wrong_sum_is_caught() {
    assert_caught("told twice", &beside(Summed(1), [Counted(1, 1)]));
    assert_caught("is stale", &in_turn([Summed(1), Counted(2, 2), got("1")]));
    assert_caught("is stale", &in_turn([Summed(1), Summed(2), read(1, "1")]));
    assert_caught("is stale", &in_turn([Summed(1), Found(Nothing)]));
    assert_caught("is stale", &beside(PerhapsCounted, [got("1"), Summed(1)]));
    assert_caught("too much", &in_turn([Summed(1), Summed(3), PerhapsCounted]));
    assert_caught("too much", &in_turn([Summed(1), got("one")]));
}

/// Requests that overlap, each of which takes effect at one moment on a plain variable.
fn history_of_a_variable(seed: u64) -> Vec<Entry> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut held = None::<String>;
    let mut entries = Vec::new();
    for moment in 20..120 {
        let new = moment.to_string();
        let before = held.clone().map_or(Nothing, Value);
        let seen = match (rng.random_range(0..8), held.is_some()) {
            (0, _) => set(&new),
            (1, _) | (2, false) => set_over(before, &new),
            (2, true) => Found(Something),
            (3, true) => set_over(Something, &new),
            (4, true) => Removed,
            _ => Found(before),
        };
        if seen == Removed || seen.written().is_some() {
            held = seen.written().map(str::to_owned);
        }
        entries.push(entry(moment - rng.random_range(0..5), moment + rng.random_range(0..5), seen));
    }
    entries
}

#[test]
fn no_history_of_a_variable_is_a_violation() {
    for seed in 0..200 {
        assert_eq!(violations("k", &history_of_a_variable(seed)), Vec::<String>::new(), "{seed}");
    }
}
