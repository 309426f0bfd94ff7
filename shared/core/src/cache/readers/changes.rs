//! Tracks which log index a result depends on.

use std::collections::VecDeque;

use hashbrown::HashTable;

use crate::cache::command::{Query, Task};
use crate::cache::executor::{Expired, Read};
use crate::cache::machine::BackingMachine;
use crate::cache::op::Key;
use crate::cache::uses::hash_of;
use crate::limits::tunable_limit::TunableLimit;

/// Maximum number of unstable changes that are tracked by key. Older ones count for all keys.
static TRACKED_MAX: TunableLimit = TunableLimit::new("cache: unstable changes", 1, 16_384);

/// The keys that the last log entry has changed. This is not part of the replicated state, so all
/// instances compare equal.
#[derive(Debug, Clone, Default)]
pub(crate) struct Touched {
    hashes: Vec<u64>,
    /// Whether the entry may have changed any key, as a flush does.
    pub(in crate::cache) is_all: bool,
}

impl PartialEq for Touched {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Touched {}

impl Touched {
    pub(in crate::cache) fn add(&mut self, key: &Key) {
        self.hashes.push(hash_of(0, key.as_str()));
    }

    pub(in crate::cache) fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    pub(in crate::cache) fn count(&self) -> usize {
        self.hashes.len()
    }

    pub(in crate::cache) fn clear(&mut self) {
        self.hashes.clear();
        self.is_all = false;
    }
}

/// The changes that a node has applied, and that it does not know to be stable.
#[derive(Debug, Default)]
pub struct Changes {
    /// The log index at which every key is assumed to have changed.
    floor: u64,
    /// The hash of each key, and the index of its last change. A collision only makes a read wait.
    by_key: HashTable<(u64, u64)>,
    /// The log index and key hash of each tracked change, oldest first.
    order: VecDeque<(u64, u64)>,
}

impl Changes {
    /// Records the entry that `machine` has just applied, and forgets the changes up to `stable`.
    pub fn record_entry(&mut self, machine: &BackingMachine, stable: u64) {
        let index = machine.index();
        let touched = machine.touched();
        if touched.is_all {
            *self = Self { floor: index, ..Self::default() };
        } else if machine.is_open() {
            for hash in &touched.hashes {
                self.by_key.entry(*hash, |it| it.0 == *hash, |it| it.0).insert((*hash, index));
                self.order.push_back((index, *hash));
            }
        }
        while let Some((index, hash)) = self.order.front().copied()
            && (index <= stable || self.order.len() > TRACKED_MAX.get())
        {
            self.order.pop_front();
            if let Ok(last) = self.by_key.find_entry(hash, |it| *it == (hash, index)) {
                last.remove();
            }
            if index > stable {
                self.floor = index;
            }
        }
    }

    /// Records that a snapshot or a backup has replaced the state with `machine`.
    pub fn record_replacement(&mut self, machine: &BackingMachine) {
        let floor = if machine.lease_lengths().is_some() { machine.index() } else { 0 };
        *self = Self { floor, ..Self::default() };
    }

    /// Returns the index that a key depends on, unless the key has expired.
    pub fn dependency_of_unexpired_key(&self, key: &str) -> u64 {
        if self.by_key.is_empty() {
            return self.floor;
        }
        let hash = hash_of(0, key);
        let last = self.by_key.find(hash, |it| it.0 == hash);
        last.map_or(self.floor, |(_, index)| self.floor.max(*index))
    }

    /// Returns the index that the result of a query depends on.
    pub fn dependency_of_query(&self, machine: &BackingMachine, query: &Query) -> u64 {
        if !machine.is_open() {
            return self.floor;
        }
        match query {
            Query::Get(key) | Query::Loading(key) | Query::Elements { key, .. } => {
                self.dependency_of_key(machine, key)
            }
            Query::Items(keys) => {
                keys.iter().map(|key| self.dependency_of_key(machine, key)).max().unwrap_or(0)
            }
            Query::Keys { .. } | Query::Size | Query::Removal(_) => machine.index(),
            // Eviction uses these queries, and must continue while writes wait.
            Query::Usage | Query::Sample(_) => 0,
        }
    }

    /// Returns the index that the result of a task depends on. The result of a batch names its own
    /// index, and the node that sent it waits for that.
    pub fn dependency_of_task(&self, machine: &BackingMachine, task: &Task) -> u64 {
        if let Task::Claim { key, .. } = task
            && machine.is_open()
        {
            return self.dependency_of_key(machine, key);
        }
        if matches!(task, Task::Write(_)) { 0 } else { self.floor }
    }

    /// Returns the index that the results of Redis commands depend on.
    pub fn dependency_of_read(&self, machine: &BackingMachine, read: &Read) -> u64 {
        if read.lists_keys || read.expiry != Expired::None {
            return machine.index();
        }
        let of_keys =
            read.keys.iter().map(|(key, _)| self.dependency_of_unexpired_key(key.as_str()));
        of_keys.max().unwrap_or(self.floor)
    }

    fn dependency_of_key(&self, machine: &BackingMachine, key: &Key) -> u64 {
        // Any entry that advances the time can hide a key without touching it.
        if machine.has_expired_record(key) {
            machine.index()
        } else {
            self.dependency_of_unexpired_key(key.as_str())
        }
    }
}
