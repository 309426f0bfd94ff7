//! Who uses what: the largest clients, producers, keys and scripts of a node.
//!
//! Nodes count in tables of a fixed size, outside the path of requests. `dsctl cluster usage` shows
//! the result, and the doctor attaches it to its findings about memory and speed.

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::compat::record::Record;
use crate::protocol::name::Name;

/// The number of entries in a table.
const TABLE_ENTRIES: usize = 64;
/// A table covers the last minute, in slots of this length.
pub const SLOT_MS: u64 = 10_000;
const SLOTS: usize = 6;
/// Maximum number of clients in a report, and of the entries of its other lists.
const CLIENTS_MAX: usize = 200;
const OTHERS_MAX: usize = 10;

/// A number of requests, jobs or runs, and their total size or duration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    pub count: u64,
    pub total: u64,
}

impl Amount {
    /// What one item weighs beside its size, so that many small requests also count as large.
    const ITEM_WEIGHT: u64 = 100;

    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            count: self.count.saturating_add(other.count),
            total: self.total.saturating_add(other.total),
        }
    }

    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self {
            count: self.count.saturating_sub(other.count),
            total: self.total.saturating_sub(other.total),
        }
    }

    /// Returns the total for one item, if there is any.
    pub const fn mean(self) -> Option<u64> {
        self.total.checked_div(self.count)
    }

    const fn weight(self) -> u64 {
        self.total.saturating_add(self.count.saturating_mul(Self::ITEM_WEIGHT))
    }
}

fn sum(slots: &[Amount]) -> Amount {
    slots.iter().copied().fold(Amount::default(), Amount::plus)
}

/// The largest users of the last minute. A full table drops its smallest entry for a new one.
#[derive(Debug)]
pub struct Largest<K> {
    slot: u64,
    /// The amounts of each user, newest first.
    entries: Vec<(K, [Amount; SLOTS])>,
}

impl<K> Default for Largest<K> {
    fn default() -> Self {
        Self { slot: 0, entries: Vec::new() }
    }
}

impl<K: Clone + PartialEq> Largest<K> {
    fn advance(&mut self, now: u64) {
        let passed = (now / SLOT_MS).saturating_sub(self.slot);
        self.slot += passed;
        let passed = usize::try_from(passed).unwrap_or(SLOTS).min(SLOTS);
        if passed > 0 {
            self.entries.retain_mut(|(_, slots)| {
                slots.rotate_right(passed);
                slots.iter_mut().take(passed).for_each(|slot| *slot = Amount::default());
                sum(slots) != Amount::default()
            });
        }
    }

    /// Adds to the amount of a user.
    pub fn add(&mut self, now: u64, user: &K, amount: Amount) {
        self.advance(now);
        if let Some((_, [newest, ..])) = self.entries.iter_mut().find(|(known, _)| known == user) {
            *newest = newest.plus(amount);
            return;
        }
        if self.entries.len() == TABLE_ENTRIES {
            self.entries.sort_by_key(|(_, slots)| Reverse(sum(slots).weight()));
            self.entries.pop();
        }
        let mut slots = [Amount::default(); SLOTS];
        slots[0] = amount;
        self.entries.push((user.clone(), slots));
    }

    /// Returns each user with its amount.
    pub fn list(&mut self, now: u64) -> Vec<(K, Amount)> {
        self.advance(now);
        self.entries.iter().map(|(user, slots)| (user.clone(), sum(slots))).collect()
    }
}

/// Identifies a client across its connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientName {
    /// The IP address.
    pub address: String,
    /// `dsync`, `http` or `resp`.
    pub protocol: String,
    /// The name that the client gives itself. May be empty.
    pub name: String,
    /// The name of its token.
    pub token: Option<String>,
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, name, token, .. } = self;
        write!(f, "{} at {address}", if name.is_empty() { "a client" } else { name })?;
        token.iter().try_for_each(|token| write!(f, " (token {token})"))
    }
}

/// The connections and requests of one client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientUsage {
    pub client: ClientName,
    pub connections: u64,
    /// Its subscriptions to channels and patterns.
    pub subscriptions: u64,
    /// The requests of the last minute, and their bytes.
    pub sent: Amount,
}

/// The jobs that one client has pushed to one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerUsage {
    pub client: ClientName,
    pub queue: Name,
    /// The jobs of the last minute, including refused ones, and the bytes of their payloads.
    pub pushed: Amount,
}

/// The cache keys with one prefix, estimated from a sample.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixUsage {
    pub prefix: String,
    pub keys: u64,
    pub bytes: u64,
}

/// A large key of the cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    pub key: String,
    /// The type, as Redis names it.
    pub kind: String,
    pub bytes: u64,
}

/// A script that has run slowly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptUsage {
    /// The SHA-1 of its source.
    pub digest: String,
    /// The slow runs of the last minute, and their microseconds.
    pub runs: Amount,
}

/// The largest users of one node, or of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct UsageReport {
    pub clients: Vec<ClientUsage>,
    pub producers: Vec<ProducerUsage>,
    pub prefixes: Vec<PrefixUsage>,
    pub keys: Vec<LargeKey>,
    pub scripts: Vec<ScriptUsage>,
    /// The Redis databases with the bytes of their data, the largest first.
    #[record(tag = 1, since = 8)]
    pub databases: Vec<(u8, u64)>,
}

impl UsageReport {
    /// Combines reports into one, in which each user appears once and the largest come first.
    pub fn combine(reports: impl IntoIterator<Item = Self>) -> Self {
        let mut all = Self::default();
        for report in reports {
            all.clients.extend(report.clients);
            all.producers.extend(report.producers);
            all.keys.extend(report.keys);
            all.scripts.extend(report.scripts);
            // Every replica has the same keys.
            if all.prefixes.is_empty() {
                all.prefixes = report.prefixes;
            }
            if all.databases.is_empty() {
                all.databases = report.databases;
            }
        }
        merge(
            &mut all.clients,
            |it| it.client.clone(),
            |one, more| {
                one.connections += more.connections;
                one.subscriptions += more.subscriptions;
                one.sent = one.sent.plus(more.sent);
            },
        );
        merge(
            &mut all.producers,
            |it| (it.client.clone(), it.queue.clone()),
            |one, more| {
                one.pushed = one.pushed.plus(more.pushed);
            },
        );
        merge(&mut all.keys, |it| it.key.clone(), |_, _| {});
        merge(
            &mut all.scripts,
            |it| it.digest.clone(),
            |one, more| one.runs = one.runs.plus(more.runs),
        );
        keep_largest(&mut all.clients, CLIENTS_MAX, |it| {
            it.sent.weight().saturating_add(it.connections + it.subscriptions)
        });
        keep_largest(&mut all.producers, OTHERS_MAX, |it| it.pushed.weight());
        keep_largest(&mut all.prefixes, OTHERS_MAX, |it| it.bytes);
        keep_largest(&mut all.keys, OTHERS_MAX, |it| it.bytes);
        keep_largest(&mut all.scripts, OTHERS_MAX, |it| it.runs.total);
        all
    }
}

/// Merges the items that have the same key.
fn merge<T, K: Ord>(items: &mut Vec<T>, key: fn(&T) -> K, add: fn(&mut T, &T)) {
    items.sort_by_cached_key(key);
    items.dedup_by(|later, first| {
        let is_same = key(later) == key(first);
        if is_same {
            add(first, later);
        }
        is_same
    });
}

fn keep_largest<T>(items: &mut Vec<T>, count: usize, size: fn(&T) -> u64) {
    items.sort_by_key(|item| Reverse(size(item)));
    items.truncate(count);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_user_stays_among_many_small_ones_for_a_minute() {
        let mut table = Largest::default();
        for user in 1..=10_000 {
            table.add(user, &user, Amount { count: 1, total: 10 });
            if user % 100 == 0 {
                table.add(user, &0, Amount { count: 1, total: 5_000 });
            }
        }
        let listed = table.list(59_999);
        assert_eq!(listed.len(), TABLE_ENTRIES);
        assert!(listed.contains(&(0, Amount { count: 100, total: 500_000 })));
        assert_eq!(table.list(70_000), []);
    }
}
