//! Finds the prefixes and the keys that take the most memory, in constant time.

use std::collections::BTreeMap;

use super::machine::BackingMachine;
use super::op::Key;
use super::statistics::{first_prefix, longest_common_prefixes};
use crate::problem::is_probe_name;
use crate::work::usage::{LargeKey, PrefixUsage, UsageReport};

/// The number of keys in a sample.
const SAMPLE_KEYS: usize = 1_024;
/// A key is large from this size.
const LARGE_BYTES: u64 = 64 * 1024;
/// The number of large keys that a replica remembers.
const LARGE_KEYS_KEPT: usize = 32;

/// The largest keys that were written since the node started, with their sizes at that time. A
/// sample would miss one huge collection among a million strings.
#[derive(Debug, Clone, Default)]
pub(super) struct LargeKeys(Vec<(Key, u64)>);

impl LargeKeys {
    /// Returns whether a key of this size must be passed to [`Self::record`].
    pub(super) const fn is_large(bytes: u64) -> bool {
        bytes >= LARGE_BYTES
    }

    pub(super) fn record(&mut self, key: Key, bytes: u64) {
        self.forget(&key);
        let rank = self.0.partition_point(|(_, known)| *known >= bytes);
        self.0.insert(rank, (key, bytes));
        self.0.truncate(LARGE_KEYS_KEPT);
    }

    pub(super) fn forget(&mut self, key: &Key) {
        self.0.retain(|(known, _)| known != key);
    }
}

impl BackingMachine {
    /// Returns the largest prefixes and keys.
    pub fn largest_users(&self) -> UsageReport {
        let records = &self.records.by_key;
        let large = self.large_keys.0.0.iter().filter_map(|(key, _)| records.get_key_value(key));
        // The order of hashes is a random order.
        let sample = records.unordered().take(SAMPLE_KEYS);
        let scale = |sampled: u64| {
            let all = u64::try_from(records.len()).unwrap_or(u64::MAX);
            let taken = u64::try_from(records.len().min(SAMPLE_KEYS)).unwrap_or(u64::MAX);
            sampled.saturating_mul(all) / taken.max(1)
        };
        let sample: Vec<_> = sample.filter(|(key, _)| !is_probe_name(key.as_str())).collect();
        let keys = large.chain(sample.iter().copied()).filter_map(|(key, record)| {
            let bytes = record.cost(key);
            let kind = record.kind().map_or("string", |kind| kind.as_str()).to_owned();
            LargeKeys::is_large(bytes).then(|| LargeKey { key: key.to_string(), kind, bytes })
        });
        let names: Vec<&str> = sample.iter().map(|(key, _)| key.as_str()).collect();
        let mut sums = BTreeMap::<&str, (u64, u64)>::new();
        for ((key, record), prefix) in sample.iter().zip(longest_common_prefixes(&names)) {
            if let Some(prefix) = prefix.or_else(|| first_prefix(key.as_str())) {
                let sum = sums.entry(prefix).or_default();
                *sum = (sum.0 + 1, sum.1 + record.cost(key));
            }
        }
        // One key says nothing about how many like it there are.
        let prefixes = sums.into_iter().filter(|(_, (keys, _))| *keys > 1);
        let prefixes = prefixes.map(|(prefix, (keys, bytes))| PrefixUsage {
            prefix: prefix.to_owned(),
            keys: scale(keys),
            bytes: scale(bytes),
        });
        let (prefixes, keys) = (prefixes.collect(), keys.collect());
        let databases = self.records.databases.largest();
        UsageReport { prefixes, keys, databases, ..UsageReport::default() }
    }
}
