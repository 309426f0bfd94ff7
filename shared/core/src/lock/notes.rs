//! The note and the age of a grant. They are read by a
//! separate request, and are not part of any outcome or [`LockView`](super::LockView).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};

use super::machine::{LockMachine, Step};
use super::page::{PAGE_BYTES, Weight, take_fitting};
use super::{AdjustAge, Event, Holder, Token};
use crate::compat::format::Format;
use crate::compat::record::Record;
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// The note and the start time of a grant, which are shown to other clients.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct GrantNote {
    text: Box<str>,
    /// Cluster time of the grant, which is negative if a backup was restored into a younger
    /// cluster. `None`: it was granted in an earlier format.
    since_ms: Option<i64>,
}

fn age_ms(since_ms: i64, now_ms: u64) -> u64 {
    u64::try_from(now_ms.cast_signed().saturating_sub(since_ms)).unwrap_or(0)
}

impl GrantNote {
    /// Creates the note of a grant that starts at `now_ms`.
    pub(super) fn new(text: &str, now_ms: u64, format: Format) -> Self {
        Self {
            text: text.into(),
            since_ms: (format.has(Replay::GrantNotes)).then(|| now_ms.cast_signed()),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.text.len()
    }

    pub(super) fn age_ms(&self, now_ms: u64) -> Option<u64> {
        Some(age_ms(self.since_ms?, now_ms))
    }

    /// Records a non-empty note, so that watchers receive it with the `Granted` event for `token`.
    pub(super) fn publish_to_watchers(&self, step: &mut Step, token: Token) {
        if !self.text.is_empty() {
            step.applied.notes.push((token, self.text.to_string()));
        }
    }

    /// Preserves the grant's age when cluster time is shifted from `from_ms` to `to_ms`.
    pub(super) fn shift_time(&mut self, from_ms: u64, to_ms: u64) {
        let by = to_ms.cast_signed().saturating_sub(from_ms.cast_signed());
        self.since_ms = self.since_ms.map(|since| since.saturating_add(by));
    }
}

/// The number of grants that began at each time, so that the oldest is found without a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct GrantStarts(BTreeMap<i64, usize>);

impl GrantStarts {
    pub(super) fn add(&mut self, note: &GrantNote) {
        if let Some(since_ms) = note.since_ms {
            *self.0.entry(since_ms).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, note: &GrantNote) {
        if let Some(Entry::Occupied(mut count)) = note.since_ms.map(|it| self.0.entry(it)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// A holder, with the note and the age of its grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderDetails {
    /// The name of the lock.
    pub lock: Name,
    /// The holder of the lock.
    pub holder: Holder,
    /// The note that the lock was acquired with.
    pub note: Option<String>,
    /// Time since the grant; `None`: it was granted by a release that did not record the time.
    pub held_ms: Option<u64>,
    /// Time until the grant reaches its maximum hold time, if it has one.
    pub hold_left_ms: Option<u64>,
}

impl Weight for HolderDetails {
    fn weight(&self) -> usize {
        self.lock.weight() + self.holder.weight() + self.note.as_ref().map_or(0, String::len) + 32
    }
}

impl AdjustAge for HolderDetails {
    fn aged(self, by_ms: u64) -> Self {
        let held_ms = self.held_ms.map(|held| held.saturating_add(by_ms));
        let hold_left_ms = self.hold_left_ms.map(|left| left.saturating_sub(by_ms));
        Self { holder: self.holder.aged(by_ms), held_ms, hold_left_ms, ..self }
    }
}

/// A lock event with its note and wall-clock time.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct EventDetails {
    /// The event.
    pub event: Event,
    /// The note of the grant, if this is a `Granted` event.
    pub note: Option<String>,
    /// When the event happened, in milliseconds since the Unix epoch.
    pub time_ms: Option<u64>,
}

impl From<Event> for EventDetails {
    fn from(event: Event) -> Self {
        Self { event, note: None, time_ms: None }
    }
}

impl Weight for EventDetails {
    fn weight(&self) -> usize {
        self.event.weight() + self.note.as_ref().map_or(0, String::len) + 12
    }
}

impl LockMachine {
    /// Returns the age of the oldest grant that has a start time, in milliseconds.
    pub fn oldest_grant_age(&self, now_ms: u64) -> Option<u64> {
        self.grant_starts.0.first_key_value().map(|(since_ms, _)| age_ms(*since_ms, now_ms))
    }

    /// Returns the holders of `locks`, in that order. For each lock, at most `each` holders are
    /// listed, starting with the smallest token.
    ///
    /// # Limits
    /// The list ends before it exceeds about [`PAGE_BYTES`].
    pub fn holders(&self, locks: &[Name], each: usize) -> Vec<HolderDetails> {
        let held = locks.iter().filter_map(|name| self.state.locks.get_key_value(name));
        let details = held.flat_map(|(name, lock)| {
            lock.holders.iter().take(each).map(move |(token, held)| {
                let text = &held.note.text;
                HolderDetails {
                    lock: name.clone(),
                    holder: self.holder_view(name, *token, held),
                    note: (!text.is_empty()).then(|| text.to_string()),
                    held_ms: held.note.age_ms(self.state.now_ms),
                    hold_left_ms: (held.hold_until_ms)
                        .map(|end| end.saturating_sub(self.state.now_ms)),
                }
            })
        });
        take_fitting(details, PAGE_BYTES)
    }
}
