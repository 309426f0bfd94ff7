//! Adapts the lock state machine to the Raft engine, and tracks the requests that wait for its
//! decisions.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;

use dsync_core::compat::format::Format;
use dsync_core::limits::memory::LargestUse;
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::lock::{
    AdjustAge, Applied, Batch, Event, EventDetails, EventKind, GrantStatus, LockMachine, Lookup,
    Outcome, PAGE_BYTES, PageBudget, RequestKey, Snapshot, Token,
};
use dsync_core::protocol::name::Name;
use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::raft::LogPosition;
use tokio::sync::{oneshot, watch};

use super::watchers::Watchers;
use crate::raft::{Count, Encode, Machine, Read, Source, encode_later};
use crate::telemetry::{Metrics, wall_ms};

/// Maximum number of events that are kept for watchers. A watcher that is further behind must start
/// again with a listing.
static EVENTS_KEPT: TunableLimit = TunableLimit::new("lock: events kept", 1, 16_384);

/// The replicated lock state, and data that only this process needs.
#[derive(Debug)]
pub struct LockState {
    metrics: Arc<Metrics>,
    pub(super) machine: LockMachine,
    waiting: HashMap<RequestKey, Vec<oneshot::Sender<Outcome>>>,
    watching: Watchers,
    events: VecDeque<EventDetails>,
    /// The offset that is added to a log index to get an event index. It comes from the cluster's
    /// `Origin`, the starting point of its counters. A watcher that resumes with an index from an
    /// earlier cluster therefore sees a gap, and not unrelated events.
    base: u64,
    /// The first event index from which all events are still stored.
    events_from: u64,
    /// The event index of the last applied entry. Watchers are notified when it changes.
    applied: watch::Sender<u64>,
    /// The next cluster time at which something expires, so that the leader must propose an entry
    /// even without requests.
    pub(super) deadline: watch::Sender<Option<u64>>,
}

/// The result of looking up a lock request: either the reply itself, or a channel that delivers it
/// later.
pub(super) enum PendingReply {
    Now(Lookup),
    Later(oneshot::Receiver<Outcome>),
}

impl LockState {
    /// Creates an empty state, which updates `metrics`.
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            metrics,
            machine: LockMachine::new(),
            waiting: HashMap::new(),
            watching: Watchers::default(),
            events: VecDeque::new(),
            base: 0,
            events_from: 1,
            applied: watch::Sender::new(0),
            deadline: watch::Sender::new(None),
        }
    }

    /// Returns the largest fencing token that was issued.
    pub fn last_token(&self) -> Token {
        self.machine.counts().last_token
    }

    pub(super) fn subscribe_to_applied_index(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Looks up a request. If it is pending, registers for the decision in the same step, so that
    /// it cannot be missed.
    pub(super) fn lookup_or_subscribe(&mut self, key: RequestKey) -> PendingReply {
        let known = self.machine.lookup(&key);
        if !matches!(known, Lookup::Pending { .. }) {
            return PendingReply::Now(known);
        }
        let (sender, receiver) = oneshot::channel();
        let waiting = self.waiting.entry(key).or_default();
        waiting.retain(|one| !one.is_closed());
        waiting.push(sender);
        PendingReply::Later(receiver)
    }

    /// Removes the waiters for `key` whose callers have gone.
    pub(super) fn remove_closed_waiters(&mut self, key: &RequestKey) {
        if let Some(waiting) = self.waiting.get_mut(key) {
            waiting.retain(|one| !one.is_closed());
            if waiting.is_empty() {
                self.waiting.remove(key);
            }
        }
    }

    /// Returns the state of a grant at cluster time `now_ms`, and a receiver that is closed when it
    /// changes.
    pub(super) fn watch_grant(
        &mut self,
        lock: &Name,
        token: Token,
        now_ms: u64,
    ) -> (GrantStatus, oneshot::Receiver<()>) {
        let age = now_ms.saturating_sub(self.machine.now_ms());
        let status = self.machine.grant_status(lock.as_str(), token).aged(age);
        let (sender, change) = oneshot::channel();
        if status != GrantStatus::Gone {
            self.watching.add(lock, token, sender);
        }
        (status, change)
    }

    /// Removes watchers of a grant that have given up.
    pub(super) fn remove_closed_watchers(&mut self, lock: &Name, token: Token) {
        self.watching.remove_closed(lock, token);
    }

    /// Returns whether any grant is being watched.
    #[cfg(test)]
    pub(super) fn is_watched(&self) -> bool {
        !self.watching.is_empty()
    }

    /// Returns the events from `index` on, the next index to ask for, and whether events are
    /// missing.
    ///
    /// The events of an entry are returned together. If an entry has more than fit on a page, the
    /// rest is left out and reported as a gap, because an index cannot point into an entry.
    pub(super) fn events_page(&self, index: u64, most: usize) -> (Vec<EventDetails>, u64, bool) {
        let next = *self.applied.borrow() + 1;
        // Index 1 stands for the beginning of the log. Watchers are also given that index while
        // `base` is not known yet.
        let index = if index == 1 { self.base + 1 } else { index };
        if index > next {
            // The index is ahead of this log, so it must come from an earlier one. Report a gap.
            return (Vec::new(), next, true);
        }
        let gap = index < self.events_from;
        let start = self.events.partition_point(|one| one.event.index < index);
        let mut items: Vec<EventDetails> = Vec::new();
        let mut budget = PageBudget::new(PAGE_BYTES);
        for event in self.events.range(start..) {
            if items.len() < most && budget.try_reserve(event) {
                items.push(event.clone());
                continue;
            }
            let event = &event.event;
            let whole = items.partition_point(|one| one.event.index < event.index);
            if whole == 0 {
                return (items, event.index + 1, true);
            }
            items.truncate(whole);
            return (items, event.index, gap);
        }
        (items, next, gap)
    }

    /// Passes the results of an applied entry to the long polls, the watchers, the metrics and the
    /// proposer.
    fn publish(&mut self, index: u64, applied: &Applied) {
        let index = self.base.saturating_add(index);
        for (key, outcome) in &applied.settled {
            for waiter in self.waiting.remove(key).unwrap_or_default() {
                // If the client is gone, it can repeat the request with the same key.
                drop(waiter.send(outcome.clone()));
            }
        }
        let time_ms = Some(wall_ms());
        let mut notes = applied.notes.iter().peekable();
        for event in &applied.events {
            self.watching.wake(&event.kind);
            if self.events.len() >= EVENTS_KEPT.get()
                && let Some(dropped) = self.events.pop_front()
            {
                self.events_from = dropped.event.index + 1;
            }
            let is_granted = |token| matches!(&event.kind, EventKind::Granted { grant, .. } if grant.token == token);
            let note = notes.next_if(|(token, _)| is_granted(*token)).map(|(_, note)| note.clone());
            self.events.push_back(EventDetails {
                event: Event { index, ..event.clone() },
                note,
                time_ms,
            });
        }
        self.update_metrics();
        self.applied.send_replace(index);
        let deadline = self.machine.next_deadline();
        self.deadline.send_if_modified(|known| {
            let changed = *known != deadline;
            *known = deadline;
            changed
        });
    }
}

impl LockState {
    fn update_metrics(&self) {
        let counts = self.machine.counts();
        let level = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        self.metrics.sessions.set(level(counts.sessions));
        self.metrics.locks.set(level(counts.locks));
        self.metrics.waiters.set(level(counts.tickets));
    }

    /// Resets events and watchers after the state was replaced at log index `index`. Waiting
    /// requests are answered if the new state has their outcome.
    fn reset_after_restore(&mut self, index: u64) {
        // The events up to this index are unknown, so watchers must start again. The machine's own
        // index cannot be used here: it counts only commands, and is 0 in a backup.
        let index = self.base.saturating_add(index).max(*self.applied.borrow());
        self.applied.send_replace(index);
        self.events.clear();
        self.watching = Watchers::default();
        self.events_from = index + 1;
        self.deadline.send_replace(self.machine.next_deadline());
        for (key, waiters) in std::mem::take(&mut self.waiting) {
            match self.machine.lookup(&key) {
                Lookup::Pending { .. } => {
                    self.waiting.insert(key, waiters);
                }
                Lookup::Done(outcome) => {
                    for waiter in waiters {
                        drop(waiter.send(outcome.clone()));
                    }
                }
                // The new state does not know the request. Dropping the sender tells the waiting
                // clients.
                Lookup::Unknown => {}
            }
        }
    }
}

fn read_snapshot(from: &mut Source) -> io::Result<Snapshot> {
    from.decode("lock snapshot")
}

/// Approximate size of a session, a lock, a grant or a waiting request in a snapshot.
const RECORD_BYTES: usize = 100;

impl Machine for LockState {
    type Command = Batch;
    type Response = Applied;
    type State = LockMachine;

    fn apply(&mut self, at: LogPosition, batch: Batch) -> Applied {
        let applied = self.machine.apply(at, &batch);
        self.publish(at.index, &applied);
        applied
    }

    fn frozen(&self) -> Encode {
        encode_later(self.machine.frozen())
    }

    fn backup(&self, now_ms: u64) -> Encode {
        encode_later(self.machine.backup(now_ms))
    }

    fn weight(&self) -> u64 {
        let counts = self.machine.counts();
        let held = counts.sessions + counts.locks + counts.grants + counts.tickets;
        u64::try_from((held + counts.remembered) * RECORD_BYTES).unwrap_or(u64::MAX)
    }

    fn memory(&self) -> u64 {
        self.machine.memory()
    }

    fn largest_memory_use(&self) -> Option<LargestUse> {
        Some(self.machine.largest_memory_use())
    }

    fn read(from: &mut Source) -> io::Result<LockMachine> {
        LockMachine::restore(read_snapshot(from)?).map_err(io::Error::other)
    }

    fn read_backup(&self, at: LogPosition, floor: u64) -> Read<LockMachine> {
        let running = self.machine.clone_without_indexes();
        Box::new(move |from| {
            running.with_backup(read_snapshot(from)?, at, floor).map_err(io::Error::other)
        })
    }

    fn count_restored(&self) -> Count<LockMachine> {
        let before = self.machine.clone_without_indexes();
        Box::new(move |now| u64::try_from(now.locks_granted_since(&before)).unwrap_or(u64::MAX))
    }

    fn replace(&mut self, index: u64, machine: LockMachine) -> LockMachine {
        let former = std::mem::replace(&mut self.machine, machine);
        self.reset_after_restore(index);
        former
    }

    fn now_ms(&self) -> u64 {
        self.machine.now_ms()
    }

    fn set_format(&mut self, format: Format) {
        self.machine.set_format(format);
    }

    /// Raises the machine's counters but leaves the base of event ids unchanged, so that watches
    /// continue across a failover.
    fn advance_monotonic_counters(&mut self, origin: Origin) {
        self.machine.initialize_from_origin(origin);
    }

    fn begin(&mut self, origin: Origin) {
        self.machine.initialize_from_origin(origin);
        // Event ids are offset by `base`. It changes only before the first command or after a
        // snapshot, when no events are stored, so none need renumbering.
        let shift = origin.base.saturating_sub(std::mem::replace(&mut self.base, origin.base));
        self.events_from = self.events_from.saturating_add(shift);
        self.applied.send_modify(|index| *index = index.saturating_add(shift));
    }
}
