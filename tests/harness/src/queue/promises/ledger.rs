//! The expected state of a queue, derived from the answers that callers have received.

use std::collections::BTreeMap;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, IfExists, JobChange, JobId, Limits, NewJob, Outcome, Overflow, Postpone, Pushed,
    Receipt, Settings, Settled, State,
};

use super::store::VisibleState;
use super::{Promise, Verdict, check_promise};

/// The serial number of a push, which is also used as the job's payload.
pub(super) type Serial = u64;

pub(super) fn serial_of(payload: &[u8]) -> Serial {
    String::from_utf8_lossy(payload).parse().expect("a payload is the number of its push")
}

/// The stage of a pushed job, as far as callers have observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The job waits for an earlier job with the same id to end.
    Following,
    /// The job has not been due since it was pushed or rescheduled.
    Ahead,
    /// The job has become due, and has not ended.
    InLine,
    Dead,
    Gone,
}

/// What commands have decided about a job. Each variant overrides the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fate {
    Open,
    Rejected,
    /// The job was replaced or cancelled, and ends when its lease does.
    Leaving,
    /// The job must no longer be in the queue.
    Ended,
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) sent: NewJob,
    /// The serial number of the first push in the chain of pushes that replaced or followed each
    /// other.
    pub(super) lineage: Serial,
    /// The step at which the job entered the queue, or `None` if that is unknown.
    pub(super) order: Option<u64>,
    pub(super) stage: Stage,
    pub(super) fate: Fate,
    pub(super) not_before: u64,
    /// Until this time, the job may be held because another suspect was leased.
    pub(super) held_until: u64,
    pub(super) expires: u64,
    pub(super) failures: u32,
    /// The expired leases in a row of a job with the default attempts.
    pub(super) expired_leases: u8,
    /// Whether the job's last delivery ended with a delay, or was a repeated failure.
    pub(super) has_returned_late: bool,
    /// Whether the job was delivered under a group limit, and so keeps its slot in the group until
    /// it ends.
    pub(super) holds_place: bool,
}

impl Entry {
    pub(super) fn start_lifetime(&mut self, now: u64, delay_ms: u64) {
        let ttl_ms = self.sent.ttl_ms;
        self.expires = if ttl_ms == 0 { u64::MAX } else { now + ttl_ms };
        (self.stage, self.not_before, self.failures) = (Stage::Ahead, now + delay_ms, 0);
        (self.fate, self.holds_place) = (Fate::Open, false);
        (self.has_returned_late, self.expired_leases) = (false, 0);
    }

    /// Returns whether the job is only delivered while no other such job is leased.
    pub(super) const fn is_suspect(&self) -> bool {
        self.expired_leases >= 3
    }
}

#[derive(Debug, Clone)]
pub(super) struct Lease {
    /// The leased job, or `None` if it was purged.
    pub(super) serial: Option<Serial>,
    pub(super) group: Option<Name>,
    pub(super) until: u64,
    pub(super) request: u128,
}

/// The outcome of the last push in a chain of pushes that replaced or followed each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct End {
    pub(super) is_cancelled: bool,
    pub(super) result: Option<Vec<u8>>,
    pub(super) at: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Whether a push or a successor may silently delete the dead letter or successor that has its
    /// id. Old formats do so often enough to hide their other bugs.
    pub(super) allows_silent_replacement: bool,
    pub(super) now: u64,
    pub(super) steps: u64,
    /// The step of the last import.
    pub(super) imported: u64,
    pub(super) pushes: BTreeMap<Serial, Entry>,
    /// The last accepted push of each id.
    pub(super) last: BTreeMap<JobId, Serial>,
    pub(super) leases: BTreeMap<Receipt, Lease>,
    /// Every receipt that was issued, in order.
    pub(super) receipts: Vec<Receipt>,
    pub(super) ends: BTreeMap<Serial, End>,
    pub(super) limits: Limits,
    pub(super) settings: Settings,
    pub(super) is_paused: bool,
    /// Whether the store sends a job to the tail from its second failure on.
    pub(super) failures_join_tail: bool,
    pub(super) sight: VisibleState,
    pub(super) deliveries: u64,
}

impl Ledger {
    pub(super) fn entry(&mut self, serial: Serial) -> &mut Entry {
        self.pushes.get_mut(&serial).expect("only what was pushed is in a queue")
    }

    pub(super) fn is_leased(&self, serial: Serial) -> bool {
        self.leases.values().any(|lease| lease.serial == Some(serial))
    }

    /// Advances the clock, and ends the leases that have expired.
    pub(super) fn pass_time(&mut self, now: u64) {
        self.now = now;
        let over = self.leases.iter().filter(|(_, lease)| lease.until <= now);
        for receipt in over.map(|(receipt, _)| receipt.clone()).collect::<Vec<_>>() {
            if let Some(serial) = self.end_lease(&receipt, 1, 0) {
                let entry = self.entry(serial);
                entry.expired_leases += u8::from(entry.sent.default_attempts);
            }
        }
    }

    fn end_lease(&mut self, receipt: &Receipt, failures: u32, delay_ms: u64) -> Option<Serial> {
        let serial = self.leases.remove(receipt)?.serial?;
        let now = self.now;
        let may_join_tail = self.failures_join_tail && failures > 0;
        let entry = self.entry(serial);
        (entry.failures, entry.not_before) = (entry.failures + failures, now + delay_ms);
        entry.has_returned_late = delay_ms > 0 || may_join_tail && entry.failures > 1;
        Some(serial)
    }

    /// Ends the matching leases without counting an attempt, and returns how many jobs were
    /// released.
    pub(super) fn release(&mut self, which: impl Fn(&Receipt, &Lease) -> bool) -> usize {
        let some = self.leases.iter().filter(|(receipt, lease)| which(receipt, lease));
        let receipts: Vec<_> = some.map(|(receipt, _)| receipt.clone()).collect();
        receipts.iter().filter_map(|receipt| self.end_lease(receipt, 0, 0)).count()
    }

    /// Updates the ledger from the first answer to a command.
    pub(super) fn record_outcome(&mut self, command: &Command, outcome: &Outcome) -> Verdict {
        match (command, outcome.clone().with_generation().0) {
            (Command::Push(push), Outcome::Pushed(all)) => {
                return push
                    .jobs
                    .iter()
                    .zip(&all)
                    .try_for_each(|(one, how)| self.record_push(one, how, all.len()));
            }
            (Command::Pop { .. }, Outcome::Popped(popped)) => {
                return self.record_pop(command, &popped);
            }
            (_, Outcome::Settled(all)) => return self.record_settlement(command, &all),
            (Command::ChangeJob { id, change }, Outcome::JobChanged { is_changed: true, .. }) => {
                self.record_change(id, change);
            }
            (Command::Abandon(pop), Outcome::Moved(count)) => {
                let held =
                    self.release(|_, lease| lease.request == pop.request && lease.serial.is_some());
                let is_all = usize::try_from(count) == Ok(held);
                return check_promise(Promise::GivenBack, is_all, || format!("{count} of {held}"));
            }
            (Command::Purge, _) => self.purge(|entry| entry.stage != Stage::Dead),
            (Command::PurgeDead { ids, .. }, _) => {
                self.end_all(|entry| entry.stage == Stage::Dead && ids.contains(&entry.sent.id));
            }
            (Command::Redrive { ids, .. }, _) => {
                let now = self.now;
                let dead = self.pushes.values_mut();
                dead.filter(|entry| entry.stage == Stage::Dead && ids.contains(&entry.sent.id))
                    .for_each(|entry| entry.start_lifetime(now, 0));
            }
            (Command::Delete, _) => {
                self.purge(|_| true);
                (self.leases, self.ends, self.limits, self.settings, self.is_paused) =
                    Default::default();
            }
            (Command::Pause { .. }, _) => self.is_paused = true,
            (Command::Resume, _) => self.is_paused = false,
            _ => {}
        }
        Ok(())
    }

    /// Records the result of pushing one job. `batch` is the number of jobs in the same push.
    fn record_push(&mut self, sent: &NewJob, how: &Pushed, batch: usize) -> Verdict {
        if let Pushed::Refused(_) = how {
            let has_victim = self.sight.jobs.iter().any(|job| {
                job.state == State::Ready || job.state == State::Delayed && job.time_ms == 0
            });
            let could_drop =
                self.limits.overflow == Overflow::DropOldest && has_victim && batch == 1;
            return check_promise(Promise::DropsOldest, !could_drop, || {
                "the push is refused".to_owned()
            });
        }
        self.check_id_of_dead_letter(sent, how)?;
        if !how.is_accepted() {
            return Ok(());
        }
        let id = &sent.id;
        let serial = serial_of(&sent.payload);
        let before = self.last.insert(id.clone(), serial).filter(|_| *how != Pushed::Created);
        let mut lineage = before.map_or(serial, |before| self.entry(before).lineage);
        // A cancellation has ended the waits for the earlier pushes, though one of those may still be leased.
        if self.ends.get(&lineage).is_some_and(|end| end.is_cancelled) {
            self.pushes
                .values_mut()
                .filter(|other| other.lineage == lineage)
                .for_each(|other| other.lineage = serial);
            lineage = serial;
        }
        self.ends.remove(&lineage);
        let is_held =
            self.leases.iter().any(|(receipt, lease)| receipt.id == *id && lease.serial.is_some());
        let displaces_successor = *how == Pushed::Replaced
            && !self.allows_silent_replacement
            && (is_held || sent.if_exists == IfExists::Again);
        let is_following = *how == Pushed::Follows || displaces_successor;
        for (number, other) in self.pushes.iter_mut().filter(|(_, other)| other.sent.id == *id) {
            let is_replaced = if self.allows_silent_replacement {
                *how == Pushed::Replaced || is_following && other.stage == Stage::Following
            } else if displaces_successor {
                Some(*number) == before
            } else {
                *how == Pushed::Replaced && other.stage != Stage::Dead
            };
            if is_replaced {
                other.fate = Fate::Ended;
            } else if is_following && sent.if_exists == IfExists::Replace {
                other.fate = other.fate.max(Fate::Leaving);
            }
        }
        self.steps += 1;
        let mut entry = Entry {
            sent: sent.clone(),
            lineage,
            order: Some(self.steps),
            stage: Stage::Following,
            fate: Fate::Open,
            not_before: 0,
            held_until: 0,
            expires: u64::MAX,
            failures: 0,
            expired_leases: 0,
            has_returned_late: false,
            holds_place: false,
        };
        if !is_following {
            entry.start_lifetime(self.now, sent.delay_ms);
        }
        self.pushes.insert(serial, entry);
        Ok(())
    }

    fn check_id_of_dead_letter(&self, sent: &NewJob, how: &Pushed) -> Verdict {
        let letter =
            self.sight.jobs.iter().find(|job| job.id == sent.id && job.state == State::Dead);
        let Some(letter) = letter.filter(|_| !self.allows_silent_replacement) else {
            return Ok(());
        };
        let is_taken = sent.if_exists == IfExists::Keep && letter.time_ms < self.limits.dedup_ms;
        let expected =
            if is_taken { Pushed::Duplicate { state: State::Dead } } else { Pushed::Created };
        check_promise(Promise::IdIsFreed, *how == expected, || format!("{how:?} for {letter:?}"))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only these take receipts")]
    fn record_settlement(&mut self, command: &Command, all: &[Settled]) -> Verdict {
        let (receipts, failures, delay_ms) = match command {
            Command::Ack(ack) => (&ack.receipts, 0, 0),
            Command::Nack { receipts, delay_ms, .. } => (receipts, 1, delay_ms.unwrap_or(0)),
            Command::Reject { receipts, .. } => (receipts, 1, 0),
            Command::Postpone(Postpone { receipts, delay_ms, .. }) => (receipts, 0, *delay_ms),
            Command::Release { receipts } | Command::Extend { receipts, .. } => (receipts, 0, 0),
            other => panic!("{other:?} settles nothing"),
        };
        for (receipt, answer) in receipts.iter().zip(all) {
            let serial = self.leases.get(receipt).and_then(|lease| lease.serial);
            let is_stale = *answer == Settled::Stale;
            if let Command::Extend { lease_ms, .. } = command {
                check_promise(Promise::OneLease, is_stale || serial.is_some(), || {
                    format!("{receipt} is extended")
                })?;
                if let Some(lease) = self.leases.get_mut(receipt).filter(|_| !is_stale) {
                    lease.until = self.now + lease_ms;
                }
                continue;
            }
            check_promise(Promise::OneLease, !is_stale || serial.is_none(), || {
                format!("{receipt} is stale")
            })?;
            match (self.end_lease(receipt, failures, delay_ms), command) {
                (Some(serial), Command::Ack(ack)) => {
                    self.record_completion(serial, ack.result.clone().map(|it| it.0));
                }
                (Some(serial), Command::Nack { .. }) => self.entry(serial).expired_leases = 0,
                (Some(serial), Command::Reject { .. }) => {
                    self.entry(serial).fate = self.entry(serial).fate.max(Fate::Rejected);
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn record_completion(&mut self, serial: Serial, result: Option<Vec<u8>>) {
        let entry = self.entry(serial);
        entry.fate = Fate::Ended;
        let id = entry.sent.id.clone();
        let lineage = entry.lineage;
        if self.last.get(&id) == Some(&serial) {
            self.ends.insert(lineage, End { is_cancelled: false, result, at: self.now });
        }
    }

    fn record_change(&mut self, id: &JobId, change: &JobChange) {
        let now = self.now;
        if let JobChange::ForceRelease { .. } = change {
            self.release(|receipt, lease| receipt.id == *id && lease.serial.is_some());
            return;
        }
        let named = |entry: &&mut Entry| entry.sent.id == *id && entry.stage != Stage::Gone;
        for entry in self.pushes.values_mut().filter(named) {
            match change {
                JobChange::Reschedule { delay_ms, .. } if entry.stage != Stage::Following => {
                    (entry.not_before, entry.has_returned_late) = (now + delay_ms, false);
                    if *delay_ms > 0 {
                        (entry.stage, entry.holds_place) = (Stage::Ahead, false);
                    }
                }
                JobChange::Cancel => {
                    entry.fate = Fate::Leaving;
                    self.ends
                        .insert(entry.lineage, End { is_cancelled: true, result: None, at: now });
                }
                JobChange::Reschedule { .. } | JobChange::ForceRelease { .. } => {}
            }
        }
    }

    fn end_all(&mut self, which: impl Fn(&Entry) -> bool) {
        for entry in
            self.pushes.values_mut().filter(|entry| entry.stage != Stage::Gone && which(entry))
        {
            entry.fate = Fate::Ended;
            self.ends.remove(&entry.lineage);
        }
    }

    /// Removes the matching jobs. Under a group limit, their leases still count until the consumers
    /// settle them.
    fn purge(&mut self, which: impl Fn(&Entry) -> bool) {
        self.end_all(which);
        let is_limited = self.settings.max_per_group > 0;
        self.leases.retain(|_, lease| lease.serial.take().is_none() || is_limited);
    }
}
