//! Records what clients observed of each cache key, and checks that it is linearizable.
//!
//! The backing store assigns versions in the order of the changes, and every answer carries one.
//! For an absent key, that version is a lower bound on the versions of its later values. The
//! history of a key is therefore linearizable if it agrees with the order of versions:
//!
//! A request never sees a lower version than one that was returned before it began, and a write
//! gets a higher one. Each version has one value, whose write began no later than it was read. A
//! key is absent only if its last value was deleted or has expired. The sums of a counter rise with
//! its versions, by one for each write.
//!
//! Answers over the Redis protocol carry no version. A key with such answers is also checked by its
//! values and by real time, in `unversioned.rs`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

mod expiry;
mod unversioned;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Duration, Instant};

/// The result of a request, as the client observed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observed {
    /// A read returned this version and value.
    Read(u64, String),
    /// The key was absent at this version.
    Absent(u64),
    /// A condition failed because the key had this version.
    Had(u64),
    /// This value was written with this version.
    Wrote(String, u64),
    /// A write of this value has an unknown outcome.
    Perhaps(String),
    /// This value is about to be written with this TTL.
    Ends(String, Duration),
    /// A write of this value had no effect.
    Refused(String),
    /// The key was deleted with this version.
    Deleted(u64),
    /// A deletion has an unknown outcome.
    PerhapsDeleted,
    /// An invalidation that covers the key has succeeded.
    Invalidated,
    /// An increment returned this sum and version.
    Counted(i64, u64),
    /// An increment has an unknown outcome.
    PerhapsCounted,
    /// A read or a failed condition found this content, without a version.
    Found(Content),
    /// This value was written without a version. Includes the replaced content if the answer
    /// reveals it.
    Stored(String, Option<Content>),
    /// An existing key was deleted, without a version.
    Removed,
    /// An increment returned this sum, without a version.
    Summed(i64),
}

/// The content of a key, according to an answer without a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// There was no such key.
    Nothing,
    /// The key existed, but its value is unknown.
    Something,
    /// The key had this value.
    Value(String),
}

impl Observed {
    /// Returns the version in the answer, unless the key was absent.
    fn version(&self) -> Option<u64> {
        match self {
            Self::Read(version, _)
            | Self::Had(version)
            | Self::Wrote(_, version)
            | Self::Deleted(version)
            | Self::Counted(_, version) => Some(*version),
            Self::Absent(_)
            | Self::Perhaps(_)
            | Self::Ends(..)
            | Self::Refused(_)
            | Self::PerhapsDeleted
            | Self::Invalidated
            | Self::PerhapsCounted
            | Self::Found(_)
            | Self::Stored(..)
            | Self::Removed
            | Self::Summed(_) => None,
        }
    }

    /// Returns the value that the request found.
    fn found_value(&self) -> Option<&str> {
        match self {
            Self::Read(_, value)
            | Self::Found(Content::Value(value))
            | Self::Stored(_, Some(Content::Value(value))) => Some(value),
            _ => None,
        }
    }

    /// Returns the value that the request certainly wrote.
    fn written_value(&self) -> Option<&str> {
        match self {
            Self::Wrote(value, _) | Self::Stored(value, _) => Some(value),
            _ => None,
        }
    }

    /// Returns the sum that an increment produced.
    fn sum(&self) -> Option<i64> {
        match self {
            Self::Counted(sum, _) | Self::Summed(sum) => Some(*sum),
            _ => None,
        }
    }

    fn is_increment(&self) -> bool {
        matches!(self, Self::Counted(..) | Self::Summed(_) | Self::PerhapsCounted)
    }

    fn lacks_version(&self) -> bool {
        matches!(self, Self::Found(_) | Self::Stored(..) | Self::Removed | Self::Summed(_))
    }

    fn is_versioned_change(&self) -> bool {
        matches!(self, Self::Wrote(..) | Self::Deleted(_) | Self::Counted(..))
    }
}

/// A request and its answer.
#[derive(Debug, Clone)]
pub struct Entry {
    begun: Duration,
    ended: Duration,
    client: String,
    seen: Observed,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { begun, ended, client, seen } = self;
        write!(f, "{client} {seen:?} from {begun:?} to {ended:?}")
    }
}

/// The source of a journal's timestamps.
type Clock = Box<dyn Fn() -> Duration + Send + Sync>;

/// The observations of all clients, by key.
pub struct Journal {
    clock: Clock,
    keys: Mutex<BTreeMap<String, Vec<Entry>>>,
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").field("keys", &self.keys).finish_non_exhaustive()
    }
}

impl Default for Journal {
    fn default() -> Self {
        let start = Instant::now();
        Self::new(move || start.elapsed())
    }
}

/// Counts of the requests in a journal, by outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Summary {
    /// Reads that were answered.
    pub reads: usize,
    /// Writes that were answered.
    pub writes: usize,
    /// Writes whose outcome is unknown.
    pub unknown: usize,
    /// Writes that had no effect.
    pub refused: usize,
}

impl std::ops::AddAssign for Summary {
    fn add_assign(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.unknown += other.unknown;
        self.refused += other.refused;
    }
}

impl Journal {
    /// Creates an empty journal that takes its timestamps from `clock`.
    pub fn new(clock: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self { clock: Box::new(clock), keys: Mutex::default() }
    }

    /// Returns the current time on the journal's clock.
    pub fn now(&self) -> Duration {
        (self.clock)()
    }

    /// Records an observation of `key` by a request that began at `begun` and has just ended.
    pub fn record(&self, client: &str, key: &str, begun: Duration, seen: Observed) {
        let entry = Entry { begun, ended: self.now(), client: client.to_owned(), seen };
        self.keys.lock().entry(key.to_owned()).or_default().push(entry);
    }

    /// Returns the keys that have observations.
    pub fn keys(&self) -> Vec<String> {
        self.keys.lock().keys().cloned().collect()
    }

    /// Counts the recorded requests by outcome.
    pub fn summary(&self) -> Summary {
        self.summary_of(|_| true)
    }

    /// Counts the recorded requests of the clients whose names satisfy `of`.
    pub fn summary_of(&self, of: impl Fn(&str) -> bool) -> Summary {
        let mut sum = Summary::default();
        for entry in self.keys.lock().values().flatten().filter(|entry| of(&entry.client)) {
            match entry.seen {
                Observed::Read(..)
                | Observed::Absent(_)
                | Observed::Had(_)
                | Observed::Found(_) => sum.reads += 1,
                Observed::Wrote(..)
                | Observed::Deleted(_)
                | Observed::Counted(..)
                | Observed::Stored(..)
                | Observed::Removed
                | Observed::Invalidated
                | Observed::Summed(_) => {
                    sum.writes += 1;
                }
                Observed::Perhaps(_) | Observed::PerhapsDeleted | Observed::PerhapsCounted => {
                    sum.unknown += 1;
                }
                Observed::Refused(_) => sum.refused += 1,
                Observed::Ends(..) => {}
            }
        }
        sum
    }

    /// Returns all linearizability violations.
    pub fn violations(&self) -> Vec<String> {
        self.keys.lock().iter().flat_map(|(key, entries)| violations(key, entries)).collect()
    }
}

fn violations(key: &str, entries: &[Entry]) -> Vec<String> {
    let is_counter = entries.iter().any(|entry| entry.seen.is_increment());
    let mut found = if is_counter {
        check_sums(key, entries)
    } else {
        let mut found = check_values(key, entries);
        found.extend(expiry::check_early_removal(key, entries));
        found.extend(expiry::check_late_expiry(key, entries));
        found.extend(expiry::check_invalidations(key, entries));
        found
    };
    found.extend(check_version_order(key, entries));
    if entries.iter().any(|entry| entry.seen.lacks_version()) {
        let check =
            if is_counter { unversioned::check_counter } else { unversioned::check_register };
        found.extend(check(entries).into_iter().map(|what| format!("{key}: {what}")));
    }
    found
}

/// Checks that each version has one value, and that the write of a value began before it was read.
fn check_values(key: &str, entries: &[Entry]) -> Vec<String> {
    let mut found = Vec::new();
    let written: HashMap<&str, &Entry> = entries
        .iter()
        .filter_map(|entry| match &entry.seen {
            Observed::Perhaps(value) | Observed::Refused(value) => Some((value.as_str(), entry)),
            other => Some((other.written_value()?, entry)),
        })
        .collect();
    let mut values: BTreeMap<u64, &str> = BTreeMap::new();
    let mut versions = HashMap::new();
    for entry in entries {
        if let Observed::Wrote(value, version) | Observed::Read(version, value) = &entry.seen {
            let first = *values.entry(*version).or_insert(value);
            if first != value {
                found.push(format!("{key}: version {version} is {first} and {value}"));
            }
            if *versions.entry(value).or_insert(version) != version {
                found.push(format!("{key}: {value} was written twice: {entry}"));
            }
        }
        let Some(value) = entry.seen.found_value() else { continue };
        match written.get(value) {
            None => found.push(format!("{key}: nobody wrote {value}: {entry}")),
            Some(write) if matches!(write.seen, Observed::Refused(_)) => {
                found.push(format!("{key}: {value} was refused and is there: {entry}"));
            }
            Some(write) if write.begun > entry.ended => {
                found.push(format!("{key}: {value} was read before it was written: {entry}"));
            }
            Some(_) => {}
        }
    }
    found
}

/// Checks that a counter's sums match its increments, and that no sum is returned twice.
fn check_sums(key: &str, entries: &[Entry]) -> Vec<String> {
    let mut found = Vec::new();
    let mut by_version: BTreeMap<u64, i64> = BTreeMap::new();
    let (mut told, mut perhaps) = (0, 0);
    let mut counted = BTreeSet::new();
    for entry in entries {
        if let Some(sum) = entry.seen.sum() {
            told += 1;
            if !counted.insert(sum) {
                found.push(format!("{key}: the sum {sum} is told twice: {entry}"));
            }
        }
        let (version, sum) = match &entry.seen {
            Observed::Counted(sum, version) => (*version, *sum),
            Observed::Read(version, text) => (*version, text.parse().unwrap_or(i64::MIN)),
            Observed::PerhapsCounted => {
                perhaps += 1;
                continue;
            }
            _ => continue,
        };
        let first = *by_version.entry(version).or_insert(sum);
        if first != sum {
            found.push(format!("{key}: version {version} is {first} and {sum}"));
        }
    }
    let all: Vec<(&u64, &i64)> = by_version.iter().collect();
    for pair in all.windows(2) {
        if let [(before, low), (after, high)] = pair
            && low >= high
        {
            found.push(format!("{key}: version {before} is {low}, and {after} only {high}"));
        }
    }
    let last = by_version.last_key_value().map_or(0, |(_, sum)| *sum);
    // The last change may have had no version.
    let last = counted.last().map_or(last, |highest| last.max(*highest));
    if last < told || last > told + perhaps {
        found.push(format!("{key}: {last} after {told} and perhaps {perhaps} more"));
    }
    found
}

/// Checks that no request sees an older version than one that was returned before it began.
fn check_version_order(key: &str, entries: &[Entry]) -> Vec<String> {
    let known: BTreeSet<u64> = entries.iter().filter_map(|entry| entry.seen.version()).collect();
    // An absence is ordered right after the last known change at or below its version.
    let place = |entry: &Entry| match entry.seen {
        Observed::Absent(version) => {
            Some(known.range(..=version).next_back().map_or(0, |last| 2 * last + 1))
        }
        ref other => other.version().map(|version| 2 * version),
    };
    let mut found = Vec::new();
    let mut by_end: Vec<&Entry> = entries.iter().collect();
    by_end.sort_by_key(|entry| entry.ended);
    let mut by_begin: Vec<&Entry> = entries.iter().collect();
    by_begin.sort_by_key(|entry| entry.begun);
    let mut ended = by_end.into_iter().peekable();
    let mut highest: Option<(u64, &Entry)> = None;
    for entry in by_begin {
        while let Some(before) = ended.next_if(|before| before.ended < entry.begun) {
            let Some(place) = place(before) else { continue };
            if highest.is_none_or(|(most, _)| place > most) {
                highest = Some((place, before));
            }
        }
        let (Some((most, before)), Some(place)) = (highest, place(entry)) else { continue };
        if place < most || (entry.seen.is_versioned_change() && place == most) {
            found.push(format!("{key}: {entry} began after {before} was answered"));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn entry(begun: u64, ended: u64, seen: Observed) -> Entry {
        let begun = Duration::from_millis(begun);
        let ended = Duration::from_millis(ended);
        Entry { begun, ended, client: "c".to_owned(), seen }
    }

    pub(super) fn read(version: u64, value: &str) -> Observed {
        Observed::Read(version, value.to_owned())
    }

    pub(super) fn wrote(value: &str, version: u64) -> Observed {
        Observed::Wrote(value.to_owned(), version)
    }

    #[test]
    fn a_good_history_has_no_violation() {
        let entries = [
            entry(0, 1, Observed::Absent(0)),
            entry(2, 9, wrote("a", 1)),
            entry(3, 4, Observed::Absent(0)),
            entry(3, 5, read(1, "a")),
            entry(6, 7, read(1, "a")),
            entry(8, 20, Observed::Perhaps("b".to_owned())),
            entry(10, 11, read(2, "b")),
            entry(12, 13, Observed::Refused("c".to_owned())),
            entry(12, 13, Observed::Had(2)),
            entry(14, 20, Observed::Deleted(3)),
            entry(15, 16, read(2, "b")),
            entry(17, 18, Observed::Absent(7)),
            entry(21, 22, wrote("d", 8)),
            entry(23, 24, Observed::PerhapsDeleted),
            entry(25, 26, Observed::Absent(10)),
            // An absence with an older version is valid, because no change came in between.
            entry(27, 28, Observed::Absent(9)),
        ];
        assert_eq!(violations("k", &entries), Vec::<String>::new());
        let entries = [
            entry(0, 9, Observed::Counted(1, 3)),
            entry(0, 9, Observed::PerhapsCounted),
            entry(3, 9, read(5, "2")),
            entry(6, 9, Observed::Counted(3, 6)),
        ];
        assert_eq!(violations("n", &entries), Vec::<String>::new());
    }

    #[test]
    fn each_kind_of_violation_is_found() {
        let a = || entry(0, 1, wrote("a", 1));
        let b = || entry(2, 3, wrote("b", 2));
        let refused = || entry(0, 1, Observed::Refused("x".to_owned()));
        let one = || entry(0, 1, Observed::Counted(1, 1));
        for (what, entries) in [
            ("stale read", vec![a(), b(), entry(4, 5, read(1, "a"))]),
            (
                "not invalidated",
                vec![a(), entry(2, 3, Observed::Invalidated), entry(4, 5, read(1, "a"))],
            ),
            ("written twice", vec![a(), b(), entry(4, 5, read(3, "a"))]),
            ("absent again", vec![a(), entry(4, 5, Observed::Absent(0))]),
            ("gone", vec![a(), entry(4, 5, Observed::Absent(3))]),
            ("back again", vec![a(), entry(2, 3, Observed::Deleted(2)), entry(4, 5, read(1, "a"))]),
            (
                "absent before",
                vec![a(), entry(2, 3, Observed::Deleted(2)), b(), entry(4, 5, Observed::Absent(0))],
            ),
            (
                "perhaps deleted, and back",
                vec![
                    a(),
                    entry(2, 3, Observed::PerhapsDeleted),
                    entry(4, 5, Observed::Absent(7)),
                    entry(6, 7, read(1, "a")),
                ],
            ),
            ("a condition on what was", vec![b(), entry(4, 5, Observed::Had(1))]),
            ("stale write", vec![b(), entry(4, 5, wrote("a", 1))]),
            ("two values", vec![a(), entry(0, 1, wrote("x", 1))]),
            ("of nobody", vec![entry(0, 1, read(1, "x"))]),
            ("refused", vec![refused(), entry(2, 3, read(1, "x"))]),
            ("from the future", vec![entry(0, 1, read(1, "x")), entry(2, 3, wrote("x", 1))]),
            ("one sum twice", vec![one(), entry(2, 3, Observed::Counted(1, 2))]),
            ("counted twice", vec![one(), entry(2, 3, read(2, "2"))]),
            (
                "not counted",
                vec![one(), entry(2, 3, Observed::Counted(2, 2)), entry(4, 5, read(3, "1"))],
            ),
        ] {
            assert_ne!(violations("k", &entries), Vec::<String>::new(), "{what}");
        }
    }
}
