use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::tests::{entry, read, wrote};
use super::super::violations;
use super::Content::{Nothing, Something, Value};
use super::Observed::{Absent, Counted, Deleted, Found, PerhapsCounted, PerhapsDeleted};
use super::Observed::{Removed, Stored, Summed};
use super::*;

fn found_value(value: &str) -> Observed {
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

fn unconfirmed_write(value: &str) -> Observed {
    Observed::Perhaps(value.to_owned())
}

fn with_ttl(value: &str, milliseconds: u64) -> Observed {
    Observed::Ends(value.to_owned(), Duration::from_millis(milliseconds))
}

/// Builds a history of sequential requests: the first from 0 to 5 ms, the next from 10 to 15 ms.
fn sequential(seen: impl IntoIterator<Item = Observed>) -> Vec<Entry> {
    (0..).step_by(10).zip(seen).map(|(begun, seen)| entry(begun, begun + 5, seen)).collect()
}

/// Builds a history of sequential requests, plus one long request that overlaps all of them.
fn with_overlapping(long: Observed, seen: impl IntoIterator<Item = Observed>) -> Vec<Entry> {
    [vec![entry(0, 1_000, long)], sequential(seen)].concat()
}

#[track_caller]
fn assert_caught(words: &str, entries: &[Entry]) {
    let found = violations("k", entries);
    assert!(found.iter().any(|one| one.contains(words)), "no `{words}` in {found:?}: {entries:?}");
}

#[test]
fn linearizable_unversioned_histories_pass() {
    for entries in [
        sequential([
            Found(Nothing),
            wrote("a", 1),
            found_value("a"),
            set("b"),
            read(2, "b"),
            Removed,
            Absent(3),
        ]),
        sequential([set_over(Nothing, "a"), Found(Something), swapped("a", "b"), Deleted(3)]),
        with_overlapping(set("b"), [set("a"), found_value("a"), found_value("b")]),
        with_overlapping(Removed, [set("a"), found_value("a"), Found(Nothing)]),
        // A request without an answer can take effect much later.
        sequential([unconfirmed_write("a"), set("b"), Removed, Found(Something), found_value("a")]),
        sequential([PerhapsDeleted, set("a"), found_value("a"), Found(Nothing)]),
        sequential([with_ttl("a", 30), set("a"), found_value("a"), Found(Nothing)]),
        sequential([wrote("a", 1), with_ttl("b", 10), set("b"), Absent(2)]),
        sequential([with_ttl("b", 10), unconfirmed_write("b"), set("a"), Found(Nothing)]),
        sequential([
            Found(Nothing),
            Counted(1, 7),
            PerhapsCounted,
            found_value("1"),
            Summed(3),
            Summed(4),
        ]),
        with_overlapping(Summed(1), [Found(Nothing), Summed(2), found_value("2")]),
    ] {
        assert_eq!(violations("k", &entries), Vec::<String>::new());
    }
}

#[test]
fn a_stale_read_is_caught() {
    for entries in [
        sequential([set("a"), set("b"), found_value("a")]),
        sequential([wrote("a", 1), wrote("b", 2), found_value("a")]),
        sequential([wrote("a", 1), set("b"), read(1, "a")]),
        sequential([wrote("a", 1), Removed, read(1, "a")]),
        sequential([set("a"), Deleted(2), found_value("a")]),
        sequential([set("a"), set("b"), swapped("a", "c")]),
        sequential([unconfirmed_write("a"), found_value("a"), set("b"), found_value("a")]),
        sequential([with_ttl("a", 10), set("a"), Found(Nothing), found_value("a")]),
        with_overlapping(set("b"), [set("a"), found_value("b"), found_value("a")]),
        with_overlapping(set("a"), [found_value("a"), set("b"), found_value("a")]),
        with_overlapping(set("a"), [swapped("a", "b"), found_value("a")]),
    ] {
        assert_caught("is stale", &entries);
    }
}

#[test]
fn a_value_that_vanishes_is_caught() {
    for entries in [
        sequential([set("a"), Found(Nothing)]),
        sequential([set("a"), Absent(0)]),
        sequential([wrote("a", 1), set_over(Nothing, "b")]),
        sequential([set("a"), Removed, wrote("b", 3), Absent(3)]),
        sequential([set("a"), Found(Nothing), PerhapsDeleted]),
        sequential([with_ttl("a", 100), set("a"), Found(Nothing)]),
        // Overwriting a value also removes its TTL.
        sequential([with_ttl("a", 10), set("a"), set("b"), Found(Nothing)]),
        sequential([set("a"), with_ttl("b", 1), Observed::Refused("b".to_owned()), Found(Nothing)]),
    ] {
        assert_caught("misses what", &entries);
    }
}

#[test]
fn reading_a_key_or_value_that_was_never_written_is_caught() {
    for entries in [
        sequential([Found(Something), set("a")]),
        sequential([set("a"), Removed, Removed]),
        sequential([set("a"), Removed, Observed::Had(1)]),
        sequential([wrote("a", 1), Deleted(2), set_over(Something, "b")]),
    ] {
        assert_caught("nobody has written", &entries);
    }
    assert_caught("nobody wrote", &sequential([found_value("a")]));
    assert_caught("before it was written", &sequential([found_value("a"), set("a")]));
    assert_caught(
        "was refused",
        &sequential([Observed::Refused("a".to_owned()), found_value("a")]),
    );
    let late =
        [sequential([with_ttl("a", 10), set("a")]), vec![entry(30_000, 30_001, found_value("a"))]];
    assert_caught("was over", &late.concat());
}

#[test]
fn an_exchange_that_is_not_atomic_is_caught() {
    assert_caught(
        "replaced twice",
        &with_overlapping(swapped("a", "c"), [set("a"), swapped("a", "b")]),
    );
    assert_caught(
        "not atomic",
        &with_overlapping(swapped("a", "c"), [set("a"), set("b"), found_value("c")]),
    );
    assert_caught(
        "not atomic",
        &with_overlapping(swapped("a", "c"), [set("a"), Removed, found_value("c")]),
    );
}

#[test]
fn a_wrong_counter_value_is_caught() {
    assert_caught("told twice", &with_overlapping(Summed(1), [Counted(1, 1)]));
    assert_caught("is stale", &sequential([Summed(1), Counted(2, 2), found_value("1")]));
    assert_caught("is stale", &sequential([Summed(1), Summed(2), read(1, "1")]));
    assert_caught("is stale", &sequential([Summed(1), Found(Nothing)]));
    assert_caught("is stale", &with_overlapping(PerhapsCounted, [found_value("1"), Summed(1)]));
    assert_caught("too much", &sequential([Summed(1), Summed(3), PerhapsCounted]));
    assert_caught("too much", &sequential([Summed(1), found_value("one")]));
}

/// Generates a linearizable history: overlapping requests, each of which takes effect atomically on
/// a plain variable.
fn linearizable_history(seed: u64) -> Vec<Entry> {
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
        if seen == Removed || seen.written_value().is_some() {
            held = seen.written_value().map(str::to_owned);
        }
        entries.push(entry(moment - rng.random_range(0..5), moment + rng.random_range(0..5), seen));
    }
    entries
}

#[test]
fn random_linearizable_histories_pass() {
    for seed in 0..200 {
        assert_eq!(violations("k", &linearizable_history(seed)), Vec::<String>::new(), "{seed}");
    }
}
