//! Checks that values disappear exactly when they should: after a deletion, an invalidation or
//! their expiry.

use std::collections::{BTreeMap, HashMap};

use tokio::time::Duration;

use super::{Entry, Observed};

/// How long a value may outlive its TTL. The backing store's clock stops while it has no leader.
const EXPIRY_SLACK: Duration = Duration::from_secs(20);

/// Returns the shortest time after which a value with this TTL may expire, given that clock rates
/// differ by less than 5 %.
fn shortest_lifetime(ttl: Duration) -> Duration {
    ttl * 9 / 10
}

/// Returns, for each value with a TTL, when its write began and the TTL.
fn ttl_writes(entries: &[Entry]) -> HashMap<&str, (Duration, Duration)> {
    let ends = entries.iter().filter_map(|entry| match &entry.seen {
        Observed::Ends(value, ttl) => Some((value.as_str(), (entry.begun, *ttl))),
        _ => None,
    });
    ends.collect()
}

/// Returns the earliest possible expiry time of each value with a TTL.
pub(super) fn earliest_expiries(entries: &[Entry]) -> HashMap<&str, Duration> {
    ttl_writes(entries)
        .into_iter()
        .map(|(value, (begun, ttl))| (value, begun + shortest_lifetime(ttl)))
        .collect()
}

/// Reports reads that found the key absent although its last value was neither deleted nor expired.
pub(super) fn check_early_removal(key: &str, entries: &[Entry]) -> Vec<String> {
    let ends = earliest_expiries(entries);
    let end = |value: &str| ends.get(value).copied();
    let has = |entry: &Entry| match &entry.seen {
        Observed::Wrote(value, version) | Observed::Read(version, value) => {
            Some((*version, Some(value.clone())))
        }
        Observed::Deleted(version) => Some((*version, None)),
        _ => None,
    };
    let known: BTreeMap<u64, Option<String>> = entries.iter().filter_map(has).collect();
    // A change that was never observed, or that has no version, may have removed the key in
    // between.
    let perhaps = entries.iter().filter_map(|entry| match &entry.seen {
        Observed::PerhapsDeleted | Observed::Removed | Observed::Invalidated => Some(entry.begun),
        Observed::Perhaps(value) | Observed::Stored(value, _) => end(value),
        _ => None,
    });
    let perhaps = perhaps.min();
    let mut found = Vec::new();
    for entry in entries {
        let Observed::Absent(version) = entry.seen else { continue };
        let Some((last, Some(value))) = known.range(..=version).next_back() else { continue };
        let since = [end(value), perhaps].into_iter().flatten().min();
        if since.is_none_or(|since| since > entry.ended) {
            found.push(format!("{key}: version {last} was not deleted and is gone: {entry}"));
        }
    }
    found
}

/// Returns the first time at which a client learned that each value was stored.
fn first_seen(entries: &[Entry]) -> HashMap<&str, Duration> {
    let mut there: HashMap<&str, Duration> = HashMap::new();
    for entry in entries {
        for value in [entry.seen.written_value(), entry.seen.found_value()].into_iter().flatten() {
            let first = there.entry(value).or_insert(entry.ended);
            *first = entry.ended.min(*first);
        }
    }
    there
}

/// Reports reads after an invalidation that found a value stored before the invalidation began.
pub(super) fn check_invalidations(key: &str, entries: &[Entry]) -> Vec<String> {
    let stored = first_seen(entries);
    let invalidations: Vec<_> =
        entries.iter().filter(|it| it.seen == Observed::Invalidated).collect();
    let violation = |entry: &Entry| {
        let since = *stored.get(entry.seen.found_value()?)?;
        let between = invalidations.iter().find(|it| since < it.begun && it.ended < entry.begun)?;
        Some(format!("{key}: {entry} began after {between} was answered"))
    };
    entries.iter().filter_map(violation).collect()
}

/// Reports reads that found a value long after its TTL had passed.
pub(super) fn check_late_expiry(key: &str, entries: &[Entry]) -> Vec<String> {
    let ends = ttl_writes(entries);
    let there = first_seen(entries);
    let mut found = Vec::new();
    for entry in entries {
        let Some(value) = entry.seen.found_value() else { continue };
        let (Some((_, ttl)), Some(there)) = (ends.get(value), there.get(value)) else { continue };
        if entry.begun > *there + *ttl * 11 / 10 + EXPIRY_SLACK {
            found.push(format!("{key}: the time of {value} was over: {entry}"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::tests::{entry, read, wrote};
    use super::super::violations;
    use super::*;

    fn ttl_write_entry(begun: u64, value: &str, ttl: u64) -> Entry {
        entry(begun, begun, Observed::Ends(value.to_owned(), Duration::from_millis(ttl)))
    }

    #[test]
    fn a_value_may_disappear_after_its_ttl() {
        let perhaps = |value: &str| Observed::Perhaps(value.to_owned());
        for entries in [
            vec![
                ttl_write_entry(0, "a", 100),
                entry(0, 5, wrote("a", 1)),
                entry(80, 90, read(1, "a")),
                entry(80, 95, Observed::Absent(1)),
                entry(96, 97, Observed::Absent(1)),
                entry(98, 99, wrote("b", 2)),
            ],
            // The value expires late because the store's clock stopped.
            vec![
                ttl_write_entry(0, "a", 100),
                entry(0, 5, wrote("a", 1)),
                entry(15_000, 15_001, read(1, "a")),
                entry(15_002, 15_003, Observed::Absent(4)),
            ],
            // A value that no client observed replaces the first value, and then expires.
            vec![
                entry(0, 5, wrote("a", 1)),
                ttl_write_entry(6, "b", 100),
                entry(6, 10, perhaps("b")),
                entry(120, 121, Observed::Absent(2)),
            ],
            // The write may take effect much later, so its TTL may only just have started when it
            // is read.
            vec![
                ttl_write_entry(0, "a", 100),
                entry(0, 5, perhaps("a")),
                entry(60_000, 60_001, read(1, "a")),
                entry(60_050, 60_051, read(1, "a")),
            ],
        ] {
            assert_eq!(violations("k", &entries), Vec::<String>::new());
        }
    }

    #[test]
    fn early_late_and_reversed_removals_are_violations() {
        let a = || [ttl_write_entry(0, "a", 100), entry(0, 5, wrote("a", 1))];
        for (what, more) in [
            ("gone too early", vec![entry(30, 40, Observed::Absent(1))]),
            (
                "back after it was gone",
                vec![entry(110, 111, Observed::Absent(1)), entry(112, 113, read(1, "a"))],
            ),
            (
                "back after it was gone, by a condition",
                vec![entry(110, 111, Observed::Absent(3)), entry(112, 113, Observed::Had(1))],
            ),
            ("long over", vec![entry(20_200, 20_201, read(1, "a"))]),
            (
                "the one after it went, too",
                vec![entry(120, 121, wrote("b", 2)), entry(122, 123, Observed::Absent(2))],
            ),
            (
                "written over, and absent as before",
                vec![entry(120, 121, wrote("b", 2)), entry(122, 123, Observed::Absent(1))],
            ),
            (
                "deleted, and back",
                vec![entry(10, 11, Observed::Deleted(2)), entry(12, 13, read(1, "a"))],
            ),
        ] {
            let entries: Vec<Entry> = a().into_iter().chain(more).collect();
            assert_ne!(violations("k", &entries), Vec::<String>::new(), "{what}");
        }
    }
}
