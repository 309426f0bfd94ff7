//! Checks deliveries and the visible state of the queue against the ledger.

use std::collections::BTreeSet;

use dsync_core::queue::{
    Command, Delivery, EXPIRED_LEASES_MAX, JobId, JobView, Overflow, Popped, State,
};

use super::ledger::{Entry, Fate, Lease, Ledger, Serial, Stage, serial_of};
use super::store::VisibleState;
use super::{Promise, Verdict, check_promise};

fn was_pushed_before(one: &Entry, other: &Entry) -> bool {
    one.order.zip(other.order).is_some_and(|(one, other)| one < other)
}

impl Ledger {
    pub(super) fn record_pop(&mut self, pop: &Command, popped: &Popped) -> Verdict {
        let Command::Pop { request, lease_ms, ack, .. } = *pop else { panic!("{pop:?} is no pop") };
        for job in &popped.jobs {
            // The pop was repeated.
            if self.receipts.contains(&job.receipt) {
                continue;
            }
            let serial = self.check_delivery(job)?;
            let is_second = !ack && self.is_second_suspect(serial);
            check_promise(Promise::OneSuspect, !is_second, || format!("{job:?} is delivered"))?;
            if ack {
                self.record_completion(serial, None);
            } else {
                let group = self.entry(serial).sent.group.clone();
                let until = self.now + lease_ms;
                self.leases.insert(
                    job.receipt.clone(),
                    Lease { serial: Some(serial), group, until, request },
                );
            }
        }
        Ok(())
    }

    /// Returns the number of leases in a job's group, and the group's other jobs that are due but
    /// not leased.
    fn group_leases_and_due_jobs(&self, serial: Serial, entry: &Entry) -> (usize, Vec<&Entry>) {
        let group = &entry.sent.group;
        let mates = self.pushes.iter().filter(|(other, mate)| {
            mate.stage == Stage::InLine
                && mate.fate != Fate::Ended
                && mate.sent.group == *group
                && **other != serial
                && !self.is_leased(**other)
        });
        let leases = self.leases.values().filter(|lease| lease.group == *group).count();
        (leases, mates.map(|(_, mate)| mate).collect())
    }

    /// Returns whether this job is a suspect, and another one is leased.
    fn is_second_suspect(&self, serial: Serial) -> bool {
        let is_suspect = |serial| self.pushes.get(&serial).is_some_and(Entry::is_suspect);
        is_suspect(serial) && self.leases.values().filter_map(|lease| lease.serial).any(is_suspect)
    }

    fn group_limit_for(&self, entry: &Entry) -> Option<usize> {
        entry.sent.group.as_ref()?;
        usize::try_from(self.settings.max_per_group).ok().filter(|limit| *limit > 0)
    }

    /// If this job was requeued with a delay, finds another job that has been ready for longer and
    /// that this one would overtake.
    fn find_overtaken_job(&self, entry: &Entry) -> Option<(&Serial, &Entry)> {
        self.pushes.iter().filter(|_| entry.has_returned_late).find(|(serial, other)| {
            (other.stage, other.fate) == (Stage::InLine, Fate::Open)
                && other.sent.group.is_none()
                && other.sent.priority == entry.sent.priority
                && other.not_before.max(other.held_until) < entry.not_before
                && other.expires > self.now
                && !self.is_leased(**serial)
                && !self.is_second_suspect(**serial)
        })
    }

    fn check_delivery(&mut self, job: &Delivery) -> Verdict<Serial> {
        let serial = serial_of(&job.payload);
        let now = self.now;
        let entry = self.entry(serial).clone();
        let which = || format!("push {serial} is delivered: {entry:?}");
        check_promise(Promise::Replaced, entry.fate == Fate::Open, which)?;
        check_promise(Promise::InTime, (entry.not_before..entry.expires).contains(&now), which)?;
        check_promise(Promise::Attempts, entry.expired_leases < EXPIRED_LEASES_MAX, which)?;
        let is_held = self
            .leases
            .iter()
            .any(|(other, lease)| other.id == job.receipt.id && lease.serial.is_some());
        check_promise(Promise::OneLease, !is_held, which)?;
        let overtaken = self.find_overtaken_job(&entry);
        check_promise(Promise::NotStarved, overtaken.is_none(), || {
            format!("push {serial} overtakes {overtaken:?}")
        })?;
        let limit = self.group_limit_for(&entry);
        if let Some(limit) = limit {
            let (leases, mates) = self.group_leases_and_due_jobs(serial, &entry);
            let retries = mates.iter().filter(|mate| mate.holds_place && !entry.holds_place);
            check_promise(Promise::GroupLimit, leases + retries.count() < limit, which)?;
            let overtakes = |mate: &&Entry| {
                was_pushed_before(mate, &entry) && mate.holds_place >= entry.holds_place
            };
            check_promise(Promise::GroupOrder, limit > 1 || !mates.iter().any(overtakes), which)?;
        }
        self.entry(serial).holds_place = limit.is_some();
        self.receipts.push(job.receipt.clone());
        self.deliveries += 1;
        Ok(serial)
    }

    /// Checks, after a new pop has returned nothing, that every due job has a reason to wait.
    pub(super) fn check_empty_pop(&self) -> Verdict {
        let in_flight = self.leases.values().filter(|lease| lease.serial.is_some()).count();
        let most = usize::try_from(self.limits.max_in_flight).unwrap_or(0);
        if self.is_paused || (1..=in_flight).contains(&most) {
            return Ok(());
        }
        for (serial, entry) in &self.pushes {
            if entry.stage != Stage::InLine
                || entry.not_before.max(entry.held_until) > self.now
                || self.is_leased(*serial)
                || self.is_second_suspect(*serial)
            {
                continue;
            }
            let is_held_up = self.group_limit_for(entry).is_some_and(|limit| {
                let (leases, mates) = self.group_leases_and_due_jobs(*serial, entry);
                let rank =
                    |one: &Entry| (one.holds_place, if limit > 1 { one.sent.priority } else { 0 });
                let may_come_first = |mate: &&&Entry| {
                    rank(mate) > rank(entry)
                        || rank(mate) == rank(entry) && !was_pushed_before(entry, mate)
                };
                leases + mates.iter().filter(may_come_first).count() >= limit
            });
            check_promise(Promise::NotStuck, is_held_up, || {
                format!("push {serial} is due: {entry:?}")
            })?;
        }
        Ok(())
    }

    /// Returns the ids that may have a successor job.
    pub(super) fn ids_with_successors(&self) -> impl Iterator<Item = JobId> + use<> {
        let followers = self.pushes.values().filter(|entry| entry.stage == Stage::Following);
        followers.map(|entry| entry.sent.id.clone()).collect::<BTreeSet<_>>().into_iter()
    }

    /// Compares the visible state after a step with the ledger. `pushed` is the number of jobs that
    /// the step tried to push.
    pub(super) fn check_visible_state(&mut self, sight: VisibleState, pushed: usize) -> Verdict {
        let is_set = (&sight.limits, sight.settings) == (&self.limits, self.settings);
        check_promise(Promise::SettingStays, is_set, || {
            format!("{:?}, {:?}", sight.limits, sight.settings)
        })?;
        self.steps += 1;
        let may_drop =
            pushed > 0 && self.limits.max_jobs > 0 && self.limits.overflow == Overflow::DropOldest;
        for job in &sight.jobs {
            self.check_visible_job(job, may_drop)?;
            if may_drop && pushed == 1 {
                self.check_victim(job, &sight)?;
            }
        }
        let there = sight.jobs.iter().map(|job| &job.payload).chain(&sight.followers);
        let there: BTreeSet<_> = there.map(|payload| serial_of(payload)).collect();
        let missing = self
            .pushes
            .iter()
            .filter(|(serial, entry)| entry.stage != Stage::Gone && !there.contains(serial));
        for serial in missing.map(|(serial, _)| *serial).collect::<Vec<_>>() {
            let entry = self.entry(serial).clone();
            let is_leased = self.is_leased(serial);
            let may_go = entry.fate >= Fate::Leaving
                || self.may_vanish_when_dead(serial, &entry)
                    && (may_drop || self.has_reason_to_die(&entry));
            check_promise(Promise::NeverLost, may_go && !is_leased, || {
                format!("push {serial} is gone: {entry:?}")
            })?;
            self.entry(serial).stage = Stage::Gone;
        }
        self.sight = sight;
        Ok(())
    }

    /// Returns whether an old format deletes this job's dead letter for a successor.
    pub(super) fn may_vanish_when_dead(&self, serial: Serial, entry: &Entry) -> bool {
        self.allows_silent_replacement && self.last.get(&entry.sent.id) != Some(&serial)
    }

    /// Checks that a job with a new id is a dead letter whose id a later push has taken, and follows
    /// it under the new id from now on.
    fn record_rename(&mut self, job: &JobView, may_drop: bool) -> Verdict {
        let serial = serial_of(&job.payload);
        let mut entry = self.entry(serial).clone();
        // An import numbers its jobs anew, so the new id may be that of a purged dead letter.
        let former = self.last.insert(job.id.clone(), serial);
        let is_expected = job.state == State::Dead
            && job.id.as_str().starts_with(&format!("{}~dead-", entry.sent.id))
            && self.last.get(&entry.sent.id) != Some(&serial)
            && former.is_none_or(|former| self.entry(former).stage == Stage::Gone);
        check_promise(Promise::NeverLost, is_expected, || format!("{job:?} was {entry:?}"))?;
        // The waiters stay with a successor.
        if self.pushes.range(serial + 1..).any(|(_, later)| later.lineage == entry.lineage) {
            entry.lineage = Serial::MAX - serial;
        }
        // A replaced job may be rejected before its lease ends, or dropped earlier in the same push.
        if entry.fate == Fate::Leaving || may_drop && entry.stage != Stage::Dead {
            entry.fate = Fate::Rejected;
        }
        entry.sent.id = job.id.clone();
        self.pushes.insert(serial, entry);
        Ok(())
    }

    fn has_reason_to_die(&self, entry: &Entry) -> bool {
        entry.fate == Fate::Rejected
            || entry.expires <= self.now
            || entry.expired_leases >= EXPIRED_LEASES_MAX
            || (1..=entry.failures).contains(&entry.sent.max_attempts)
    }

    fn check_visible_job(&mut self, job: &JobView, may_drop: bool) -> Verdict {
        let serial = serial_of(&job.payload);
        let now = self.now;
        let steps = self.steps;
        if self.entry(serial).sent.id != job.id {
            self.record_rename(job, may_drop)?;
        }
        let mut entry = self.entry(serial).clone();
        let is_leased = self.is_leased(serial);
        if entry.stage == Stage::Following && entry.fate == Fate::Open {
            // A push may have dropped this job's predecessor before or after adding its own job, so
            // the order is unknown.
            entry.order = entry.order.map(|_| steps).filter(|_| !may_drop);
            entry.start_lifetime(now, entry.sent.delay_ms);
        }
        let which = || format!("{job:?} is {entry:?}");
        check_promise(
            Promise::NeverLost,
            entry.stage != Stage::Gone && entry.fate != Fate::Ended,
            which,
        )?;
        check_promise(Promise::OneLease, (job.state == State::Leased) == is_leased, which)?;
        check_promise(Promise::Replaced, entry.fate != Fate::Leaving || is_leased, which)?;
        check_promise(
            Promise::Attempts,
            job.attempts == entry.failures + u32::from(is_leased),
            which,
        )?;
        if job.state == State::Dead {
            let has_cause =
                entry.stage == Stage::Dead || may_drop || self.has_reason_to_die(&entry);
            check_promise(Promise::DiesForACause, has_cause, which)?;
            entry.stage = Stage::Dead;
        } else {
            check_promise(Promise::NeverLost, entry.stage != Stage::Dead, which)?;
            if entry.not_before <= now {
                entry.stage = Stage::InLine;
            }
            let is_delayed = job.state == State::Delayed && job.time_ms > 0;
            if is_delayed && entry.not_before <= now && entry.is_suspect() {
                // A held suspect has waited its turn, and may return to the head at any time.
                (entry.held_until, entry.has_returned_late) = (now + job.time_ms, false);
            }
        }
        self.pushes.insert(serial, entry);
        Ok(())
    }

    /// If a push has dropped this job, checks that no job waiting for its group should have been
    /// dropped first, for being older or having a lower priority.
    fn check_victim(&self, job: &JobView, sight: &VisibleState) -> Verdict {
        let was_alive = self
            .sight
            .jobs
            .iter()
            .any(|old| old.payload == job.payload && old.state != State::Dead);
        if job.state != State::Dead || !was_alive {
            return Ok(());
        }
        let entry =
            |job: &JobView| self.pushes.get(&serial_of(&job.payload)).expect("it was pushed");
        let waits = |job: &&JobView| job.state == State::Delayed && job.time_ms == 0;
        let mut spared = sight.jobs.iter().filter(waits).filter(|other| {
            self.sight.jobs.iter().filter(waits).any(|old| old.payload == other.payload)
        });
        // The ages of jobs are not exported.
        let has_age = entry(job).order.is_some_and(|order| order > self.imported);
        let older = spared.find(|other| {
            other.priority < job.priority
                || other.priority == job.priority
                    && has_age
                    && was_pushed_before(entry(other), entry(job))
        });
        check_promise(Promise::DropsOldest, older.is_none(), || {
            format!("{job:?} is dropped, and not {older:?}")
        })
    }
}
