//! Figures about the keys, which a node computes from its own replica.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::eviction::{Policy, Usage};
use super::machine::BackingMachine;
use super::op::Key;
use super::places::{Matcher, Places};
use super::records::Record;
use crate::problem::{Problem, is_probe_name};
use crate::resp::keys::{DATABASES, database_of, intersect_prefixes};

/// Maximum length of a reported prefix, in bytes.
const PREFIX_MAX: usize = 100;
/// Maximum number of reported prefixes.
const PREFIXES_MAX: usize = 5;
/// A prefix is common if at least one in this many keys has it.
const COMMON_ONE_IN: usize = 20;
/// The characters with which applications separate the parts of a key.
const SEPARATORS: [char; 5] = [':', '/', '_', '-', '|'];

/// The number of keys in a Redis database. As in Redis, an expired key counts until it is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyCounts {
    /// Number of keys.
    pub keys: u64,
    /// Number of keys that have a time to live.
    pub expiring: u64,
}

/// The key counts of all Redis databases and the memory of their data, indexed by database.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Databases([(KeyCounts, u64); 16]);

impl Databases {
    pub(super) fn keys(&self, db: u8) -> u64 {
        self.0.get(usize::from(db)).map_or(0, |(counts, _)| counts.keys)
    }

    /// Returns the databases that hold data with its size, the largest first.
    pub(super) fn largest(&self) -> Vec<(u8, u64)> {
        let sizes = (0..DATABASES).zip(self.0.map(|(_, bytes)| bytes));
        let mut all: Vec<_> = sizes.filter(|(_, bytes)| *bytes > 0).collect();
        all.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        all
    }

    pub(super) fn add(&mut self, key: &Key, record: &Record) {
        self.update(key, record, u64::saturating_add);
    }

    pub(super) fn subtract(&mut self, key: &Key, record: &Record) {
        self.update(key, record, u64::saturating_sub);
    }

    fn update(&mut self, key: &Key, record: &Record, by: impl Fn(u64, u64) -> u64) {
        if let Some((counts, data_bytes)) =
            database_of(key.as_str()).and_then(|db| self.0.get_mut(usize::from(db)))
        {
            counts.keys = by(counts.keys, 1);
            counts.expiring = by(counts.expiring, record.until.is_some().into());
            *data_bytes = by(*data_bytes, if record.is_evictable { 0 } else { record.cost(key) });
        }
    }
}

/// What `INFO` reports about the whole cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statistics {
    /// How full the cache is.
    pub usage: Usage,
    /// The key counts, indexed by Redis database.
    pub databases: Vec<KeyCounts>,
    /// Number of keys that have expired so far.
    pub expired: u64,
}

/// A prefix that many keys of a sample have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommonPrefix {
    /// The prefix.
    pub prefix: String,
    /// The percentage of the keys that have this prefix, and no longer common one.
    pub percent: u64,
}

/// The number of keys in some places.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Census {
    /// The key counts, indexed by Redis database.
    pub databases: [KeyCounts; 16],
    /// The keys that are never evicted.
    pub data: KeyCounts,
}

impl BackingMachine {
    /// Returns the statistics of this replica, in constant time.
    pub fn statistics(&self) -> Statistics {
        let databases = self.records.databases.0.map(|(counts, _)| counts).to_vec();
        Statistics { usage: self.usage(0), databases, expired: self.records.expired }
    }

    /// Returns a warning if keys are evicted long before they expire.
    pub fn early_eviction_problem(&self) -> Option<Problem> {
        let keys = u64::try_from(self.records.by_key.len()).unwrap_or(u64::MAX);
        self.early_evictions.0.problem(self.now_ms, keys, || {
            let prefixes = self.largest_users().prefixes.into_iter();
            prefixes.max_by_key(|one| one.bytes).map(|one| one.prefix)
        })
    }

    /// Returns a warning if no worker pops from a job queue of Redis clients.
    pub fn backlog_problem(&self) -> Option<Problem> {
        self.backlogs.0.problem(self.now_ms, self)
    }

    /// Counts the keys in some places. That takes long, so call it on a
    /// [copy](Self::clone_for_reads).
    pub fn census(&self, places: &Places) -> Census {
        let (places, mut census) = (Matcher::new(places), Census::default());
        let prefixes =
            if places.databases == 0 { intersect_prefixes("", &places.prefixes) } else { vec![""] };
        let records = prefixes.into_iter().flat_map(|prefix| {
            let all = self.records.by_key.range_from(Bound::Included(prefix));
            all.take_while(move |(key, _)| key.as_str().starts_with(prefix))
        });
        for (key, record) in records.filter(|(key, record)| {
            places.contains(key)
                && !is_probe_name(key.as_str())
                && !self.is_hidden(key, record)
                && self.records.ttl_ms(self.now_ms, record) != Some(0)
        }) {
            let is_data = !record.is_evictable || self.policy != Some(Policy::Evict);
            let of_db =
                database_of(key.as_str()).and_then(|db| census.databases.get_mut(usize::from(db)));
            for counts in of_db.into_iter().chain(is_data.then_some(&mut census.data)) {
                counts.keys += 1;
                counts.expiring += u64::from(record.until.is_some());
            }
        }
        census
    }
}

/// Returns the prefixes of a key that end with a separator, the shortest first. A key without
/// separators has one prefix, which ends before its first digit.
fn prefixes_of(key: &str) -> Vec<&str> {
    let mut ends: Vec<usize> = key.match_indices(SEPARATORS).map(|(at, _)| at + 1).collect();
    if ends.is_empty() {
        ends.extend(key.find(|it: char| it.is_ascii_digit()));
    }
    ends.retain(|end| (1..=PREFIX_MAX).contains(end));
    ends.into_iter().filter_map(|end| key.get(..end)).collect()
}

/// Returns the shortest prefix of a key that has more than separators and digits, as in `:1:user:`.
pub fn first_prefix(key: &str) -> Option<&str> {
    prefixes_of(key).into_iter().find(|prefix| prefix.contains(char::is_alphabetic))
}

/// Returns for each key its longest prefix that is common among the keys, if it has one.
pub(super) fn longest_common_prefixes<'a>(keys: &[&'a str]) -> Vec<Option<&'a str>> {
    let least = keys.len().div_ceil(COMMON_ONE_IN).max(2);
    let counts = count(keys.iter().flat_map(|key| prefixes_of(key)));
    let is_common = |prefix: &&str| counts.get(prefix).is_some_and(|count| *count >= least);
    keys.iter().map(|key| prefixes_of(key).into_iter().rfind(is_common)).collect()
}

/// Groups the keys by their longest common prefix, and returns the largest groups.
pub fn common_prefixes(keys: &[&str]) -> Vec<CommonPrefix> {
    let longest = longest_common_prefixes(keys).into_iter().flatten();
    let mut groups: Vec<_> = count(longest).into_iter().collect();
    groups.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let share = |(prefix, count): (&str, usize)| CommonPrefix {
        prefix: prefix.to_owned(),
        percent: u64::try_from(count * 100 / keys.len()).unwrap_or(100),
    };
    groups.into_iter().map(share).filter(|it| it.percent > 0).take(PREFIXES_MAX).collect()
}

fn count<'a>(prefixes: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for prefix in prefixes {
        *counts.entry(prefix).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_before_the_part_that_varies() {
        let keys: Vec<String> = (0..100)
            .map(|n| match n % 10 {
                0..6 => format!(":1:views:{n}:total"),
                6..9 => format!("order{n}"),
                _ => format!("{n}/other"),
            })
            .collect();
        let found = common_prefixes(&keys.iter().map(String::as_str).collect::<Vec<_>>());
        let found: Vec<_> = found.iter().map(|it| (it.prefix.as_str(), it.percent)).collect();
        assert_eq!(found, [(":1:views:", 60), ("order", 30)]);
        assert_eq!(common_prefixes(&[]), []);
    }
}
