//! The machine's support for [reads from the replica](crate::cache::readers).

use std::sync::Arc;

use super::BackingMachine;
use crate::cache::collection::Collection;
use crate::cache::item::Held;
use crate::cache::op::Key;
use crate::cache::readers::{LeaseLengths, Time, Touched};
use crate::cache::records::Record;
use crate::resp::pubsub::Message;

impl BackingMachine {
    /// Reads a key, given an upper bound of the leader's time. Returns `None` if only the leader
    /// can answer, because the key may have expired or the store is not open.
    pub fn read_unexpired(&self, time: Time, key: &str) -> Option<Held> {
        if !self.is_open() {
            return None;
        }
        let found = self.records.by_key.get_key_value(key);
        let Some((_, record)) = found.filter(|(key, record)| !self.is_hidden(key, record)) else {
            return Some(Held { version: self.version, ..Held::default() });
        };
        // Use the wall clock for absolute expiry times, because the logged offset between cluster
        // time and wall-clock time is outdated after a period without a leader.
        let now = if record.is_moment {
            time.unix_ms.saturating_sub(self.records.clock)
        } else {
            time.cluster_ms
        };
        let held = self.held_item_for_record(now.max(self.now_ms), record);
        (held.ttl_ms != Some(0)).then_some(held)
    }

    /// Returns a key with its version and its time to live.
    pub(crate) fn held(&self, now: u64, key: &Key) -> Held {
        let Some(record) = self.visible_record(now, key) else {
            return Held { version: self.version, ..Held::default() };
        };
        self.held_item_for_record(now, record)
    }

    fn held_item_for_record(&self, now: u64, record: &Record) -> Held {
        Held {
            value: Some(record.value.clone()),
            kind: record.kind(),
            version: record.version,
            ttl_ms: self.records.ttl_ms(now, record),
            moment: record.until.filter(|_| record.is_moment).and_then(|at| at.try_into().ok()),
        }
    }

    /// Returns the logged lengths of leases, or `None` if no lease can ever have been granted.
    pub fn lease_lengths(&self) -> Option<&LeaseLengths> {
        self.streams.leases.as_ref()
    }

    /// Returns the collections that the last entry has removed. Freeing a large one takes long.
    pub fn take_dropped(&mut self) -> Vec<Arc<Collection>> {
        std::mem::take(&mut self.records.dropped.0)
    }

    /// Returns the messages that the last entry has published, in order.
    pub fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.messages.0)
    }

    pub(in crate::cache) fn touched(&self) -> &Touched {
        &self.records.touched
    }

    /// Returns whether a key has expired as of the last entry, and is not removed yet.
    pub(in crate::cache) fn has_expired_record(&self, key: &Key) -> bool {
        let record = self.records.by_key.get(key);
        record.is_some_and(|record| self.records.ttl_ms(self.now_ms, record) == Some(0))
    }

    pub(crate) fn set_open(&mut self, is_open: bool) {
        self.records.touched.is_all |= self.streams.is_open != is_open;
        self.streams.is_open = is_open;
        if is_open {
            self.streams.leases.get_or_insert_default();
        }
    }
}
