//! Stores equal texts of failed jobs once. The failures of one outage mostly have the same error,
//! cause and consumer, which would otherwise take more memory than small jobs themselves.
//!
//! Sharing affects only memory: it changes neither the replicated state nor snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::state::{Job, JobState};
use super::trim::SHORT_ERROR_BYTES;
use crate::limits::memory::allocation_size;
use crate::protocol::name::Name;

/// Bytes that a text needs in addition to its characters: its header, and its entry in a table.
const ENTRY_BYTES: u64 = 80;

/// Returns the memory that one copy of a text takes.
pub(super) fn text_memory(text: &str) -> u64 {
    ENTRY_BYTES + allocation_size(text.len())
}

/// The distinct texts of some jobs, each with the number of its uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct SharedTexts {
    messages: Table<Arc<String>>,
    consumers: Table<Name>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Table<T> {
    uses: BTreeMap<T, u64>,
    bytes: u64,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { uses: BTreeMap::new(), bytes: 0 }
    }
}

impl<T: Ord + Clone> Table<T> {
    fn add(&mut self, text: &T, characters: &str) {
        let uses = self.uses.entry(text.clone()).or_default();
        self.bytes += if *uses == 0 { text_memory(characters) } else { 0 };
        *uses += 1;
    }

    fn remove(&mut self, text: &T, characters: &str) {
        match self.uses.get_mut(text) {
            Some(uses @ 2..) => *uses -= 1,
            Some(_) => {
                self.uses.remove(text);
                self.bytes -= text_memory(characters);
            }
            None => {}
        }
    }

    fn stored_copy(&self, text: &T) -> Option<T> {
        self.uses.get_key_value(text).map(|(stored, _)| stored.clone())
    }
}

impl SharedTexts {
    pub(super) const fn bytes(&self) -> u64 {
        self.messages.bytes + self.consumers.bytes
    }

    /// Replaces the job's texts with the stored copies of them. Call this before [`Self::add`].
    pub(super) fn share(&self, job: &mut Job) {
        if let Some(copy) = shared_error(job).and_then(|error| self.messages.stored_copy(error))
            && let Some(last) = job.rare.errors.last_mut()
        {
            *last = copy;
        }
        if let JobState::Dead { cause, .. } = &mut job.state
            && let Some(copy) = self.messages.stored_copy(cause)
        {
            *cause = copy;
        }
        if let Some(copy) = shared_consumer(job).and_then(|name| self.consumers.stored_copy(name)) {
            job.rare.consumer = Some(copy);
        }
    }

    pub(super) fn add(&mut self, job: &Job) {
        shared_messages(job).for_each(|text| self.messages.add(text, text));
        if let Some(name) = shared_consumer(job) {
            self.consumers.add(name, name.as_str());
        }
    }

    pub(super) fn remove(&mut self, job: &Job) {
        shared_messages(job).for_each(|text| self.messages.remove(text, text));
        if let Some(name) = shared_consumer(job) {
            self.consumers.remove(name, name.as_str());
        }
    }
}

/// Returns the job's last error if it is short enough to be shared. Long and earlier errors are
/// charged to each job instead, so that they get trimmed, because a snapshot has a copy per job.
fn shared_error(job: &Job) -> Option<&Arc<String>> {
    job.rare.errors.last().filter(|error| error.len() <= SHORT_ERROR_BYTES)
}

fn shared_messages(job: &Job) -> impl Iterator<Item = &Arc<String>> {
    let cause = if let JobState::Dead { cause, .. } = &job.state { Some(cause) } else { None };
    shared_error(job).into_iter().chain(cause)
}

/// Returns the job's consumer, unless the job is leased. A successful delivery therefore never
/// touches the table.
fn shared_consumer(job: &Job) -> Option<&Name> {
    job.rare.consumer.as_ref().filter(|_| !job.is_leased())
}
