//! Simulates concurrent producers, consumers, operators, waiters and an export.

use dsync_core::compat::format::Format;
use dsync_core::migrate::Replay;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Backoff, Command, DEFAULT_ATTEMPTS, IfExists, JobChange, JobId, JobResult, Limits, NewJob,
    Outcome, Overflow, Pushed, Receipt, Settings, SettingsChange,
};

use super::export::{Export, check_same_queue};
use super::ledger::{Ledger, Stage};
use super::store::{Site, Store};
use super::waits::Waiter;
use super::{Promise, Verdict, check_promise};
use crate::queue::Random;

type Act<'a> = fn(&mut Callers<'a>) -> Verdict;

/// How long a command may be repeated.
const REPEAT_WINDOW_MS: u64 = 8_000;

fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a name")
}

/// An operator who has read the limits and the settings, and will change one of them.
type Operator = (Limits, Settings, SettingsChange);

pub(super) struct Callers<'a> {
    pub(super) site: Site<'a>,
    pub(super) ledger: Ledger,
    random: Random,
    /// The actions of this history. An action is listed several times to give it more weight.
    acts: Vec<Act<'a>>,
    requests: u64,
    /// Commands whose answers may get lost, with their ids and times.
    repeatable: Vec<(Command, u128, u64)>,
    operators: Vec<Operator>,
    waiters: Vec<Waiter>,
    export: Option<Export>,
}

impl<'a> Callers<'a> {
    pub(super) fn new(seed: u64, store: &'a mut dyn Store) -> Self {
        let mut random = Random::new(seed);
        let always: [(Act<'a>, usize); 4] = [
            (Self::push, 8),
            (Self::pop, 8),
            (Self::settle_random_receipts, 7),
            (Self::pass_time, 4),
        ];
        let others: [(Act<'a>, usize); 9] = [
            (Self::change_job, 3),
            (Self::change_settings, 3),
            (Self::repeat, 2),
            (Self::abandon_random_pop, 1),
            (Self::redrive_or_purge_dead, 2),
            (Self::control_queue, 1),
            (Self::wait, 4),
            (Self::advance_export, 8),
            (Self::export_and_import, 1),
        ];
        // Each history omits some actions, so that the remaining ones reach deeper states.
        let chosen = always.into_iter().chain(others.into_iter().filter(|_| random.chance(65)));
        let acts = chosen.flat_map(|(act, weight)| vec![act; weight]).collect();
        let site = Site::new(store, name(&format!("queue-{seed}")));
        let ledger = Ledger {
            now: site.now,
            failures_join_tail: site.format().has(Replay::FailuresJoinTail),
            allows_silent_replacement: site.format() < Format(6),
            ..Ledger::default()
        };
        let (repeatable, operators, waiters) = Default::default();
        let mut callers = Self {
            site,
            ledger,
            random,
            acts,
            requests: 0,
            repeatable,
            operators,
            waiters,
            export: None,
        };
        callers.ledger.settings.max_per_group = callers.random.pick(&[0, 1, 1, 2]);
        callers.site.send(&Command::Configure { settings: callers.ledger.settings }, 0);
        callers
    }

    pub(super) fn step(&mut self) -> Verdict {
        self.random.pick(&self.acts)(self)
    }

    /// Checks that all remaining jobs can be processed at the end of a history.
    pub(super) fn drain(&mut self) -> Verdict {
        self.send(&Command::Resume)?;
        for _ in 0..100 {
            if self
                .ledger
                .pushes
                .values()
                .all(|entry| matches!(entry.stage, Stage::Dead | Stage::Gone))
            {
                return Ok(());
            }
            self.pop_with(10, 1_000, false)?;
            self.send(&Command::ack(self.ledger.leases.keys().cloned().collect()))?;
            self.advance(1_000)?;
        }
        check_promise(Promise::NotStuck, false, || format!("{:?} are left", self.ledger.sight.jobs))
    }

    fn next_request(&mut self) -> u128 {
        self.requests += 1;
        self.requests.into()
    }

    fn check_visible_state(&mut self, pushed: usize) -> Verdict {
        let sight = self.site.read_visible_state(self.ledger.ids_with_successors());
        self.ledger.check_visible_state(sight, pushed)
    }

    fn send(&mut self, command: &Command) -> Verdict<Outcome> {
        let request = self.next_request();
        let outcome = self.site.send(command, request);
        self.ledger.record_outcome(command, &outcome)?;
        let (plain, _) = outcome.clone().with_generation();
        // Repeating a push with rejected jobs would try them again, so it is not idempotent.
        if !matches!(&plain, Outcome::Pushed(all) if !all.iter().all(Pushed::is_accepted)) {
            self.repeatable.push((command.clone(), request, self.site.now));
        }
        self.check_visible_state(if matches!(plain, Outcome::Pushed(_)) {
            command.items()
        } else {
            0
        })?;
        Ok(outcome)
    }

    /// Repeats a recent command as if its answer had been lost. Only pops and commands that refer
    /// to a delivery may have a further effect.
    fn repeat(&mut self) -> Verdict {
        let since = self.site.now - REPEAT_WINDOW_MS;
        let back = self.random.pick(&[0, 0, 1, 2, 5]);
        let found = self.repeatable.iter().rev().nth(back).filter(|(.., at)| *at > since);
        let Some((command, request, _)) = found.cloned() else { return Ok(()) };
        let outcome = self.site.send(&command, request);
        if matches!(outcome, Outcome::Popped(_) | Outcome::Settled(_))
            || matches!(command, Command::Abandon(_))
        {
            self.ledger.record_outcome(&command, &outcome)?;
        }
        self.check_visible_state(0)
    }

    fn advance(&mut self, ms: u64) -> Verdict {
        self.site.now += ms;
        self.site.run_due_timers();
        self.ledger.pass_time(self.site.now);
        self.check_visible_state(0)
    }

    fn pass_time(&mut self) -> Verdict {
        let ms = self.random.pick(&[1, 1, 99, 100, 100, 300, 300, 700, 2_500, 70_000]);
        self.advance(ms)
    }

    fn id(&mut self) -> JobId {
        JobId::parse(&format!("job-{}", self.random.below(12))).expect("an id")
    }

    fn random_job(&mut self) -> NewJob {
        let job = NewJob {
            id: self.id(),
            payload: self.next_request().to_string().into_bytes(),
            priority: self.random.pick(&[0, 0, 0, 4, 9]),
            delay_ms: self.random.pick(&[0, 0, 0, 0, 300, 2_000]),
            max_attempts: self.random.pick(&[0, 2, 5]),
            backoff: Backoff { base_ms: 0, max_ms: 0 },
            ttl_ms: self.random.pick(&[0, 0, 0, 0, 1_000, 5_000]),
            headers: Vec::new(),
            if_exists: self.random.pick(&[IfExists::Keep, IfExists::Replace, IfExists::Again]),
            group: self.random.pick(&[None, Some("a"), Some("a"), Some("b")]).map(name),
            retention_ms: self.random.pick(&[None, None, None, Some(0), Some(300)]),
            ..NewJob::default()
        };
        if self.site.format().has(Replay::DefaultAttempts) && self.random.chance(40) {
            return NewJob { max_attempts: DEFAULT_ATTEMPTS, default_attempts: true, ..job };
        }
        job
    }

    fn push(&mut self) -> Verdict {
        let mut jobs: Vec<_> =
            (0..self.random.pick(&[1, 1, 1, 3])).map(|_| self.random_job()).collect();
        // Remove duplicate ids, because the state between two jobs of one push cannot be observed.
        jobs.sort_by(|one, other| one.id.cmp(&other.id));
        jobs.dedup_by(|one, other| one.id == other.id);
        self.send(&Command::push(jobs)).map(drop)
    }

    fn wait(&mut self) -> Verdict {
        if self.random.chance(50) && !self.waiters.is_empty() {
            let waiter = self.waiters.remove(0);
            let goes_on = waiter.poll_and_check(&mut self.site, &self.ledger)?;
            self.waiters.extend(goes_on.then_some(waiter));
            return Ok(());
        }
        let job = self.random_job();
        let mut waiter = Waiter { id: job.id.clone(), generation: 0, lineage: None };
        if self.random.chance(70) {
            let command = Command::awaited_push(job, self.next_request());
            let (outcome, generation) = self.send(&command)?.with_generation();
            let is_own = generation > 0
                || matches!(&outcome, Outcome::Pushed(all) if all.iter().all(Pushed::is_accepted));
            waiter.generation = generation;
            waiter.lineage = self.ledger.lineage_of(&waiter.id).filter(|_| is_own);
        }
        self.waiters.push(waiter);
        Ok(())
    }

    fn pop_with(&mut self, max: u32, lease_ms: u64, ack: bool) -> Verdict {
        let request = self.next_request();
        let consumer = name("w");
        let outcome = self.send(&Command::Pop { request, max, lease_ms, ack, consumer })?;
        let is_empty = matches!(outcome, Outcome::Popped(popped) if popped.jobs.is_empty());
        if is_empty { self.ledger.check_empty_pop() } else { Ok(()) }
    }

    fn pop(&mut self) -> Verdict {
        let max = self.random.pick(&[1, 1, 2, 10]);
        let lease_ms = self.random.pick(&[100, 800, 5_000, 200_000]);
        let ack = self.random.chance(5);
        self.pop_with(max, lease_ms, ack)
    }

    fn abandon_random_pop(&mut self) -> Verdict {
        let requests: Vec<_> = self.ledger.leases.values().map(|lease| lease.request).collect();
        if requests.is_empty() {
            return Ok(());
        }
        let command = Command::abandon(self.random.pick(&requests));
        self.send(&command).map(drop)
    }

    /// Picks a receipt, which is usually one whose lease is still valid.
    fn pick_receipt(&mut self) -> Option<Receipt> {
        let back = self.random.pick(&[0, 0, 1, 2, 3]);
        let is_late = self.random.chance(15);
        let held = self.ledger.leases.keys().cycle().nth(back).filter(|_| !is_late);
        held.or_else(|| self.ledger.receipts.iter().rev().nth(back)).cloned()
    }

    fn settle_random_receipts(&mut self) -> Verdict {
        let mut receipts: Vec<_> =
            (0..self.random.pick(&[1, 1, 3])).filter_map(|_| self.pick_receipt()).collect();
        let delay_ms = self.random.pick(&[0, 0, 500, 4_000]);
        let error = "failed".to_owned();
        let command = match self.random.below(10) {
            0..=1 => Command::ack(receipts),
            2..=3 => {
                let Some(receipt) = receipts.pop() else { return Ok(()) };
                Command::ack_with_result(receipt, JobResult(self.requests.to_string().into_bytes()))
            }
            4..=6 => Command::Nack { receipts, delay_ms: Some(delay_ms), error },
            7 => Command::release(
                receipts,
                if self.site.format().has(Replay::DelayedRelease) { delay_ms } else { 0 },
            ),
            8 => Command::Reject { receipts, error },
            _ => Command::Extend { receipts, lease_ms: 3_000 },
        };
        self.send(&command).map(drop)
    }

    fn change_job(&mut self) -> Verdict {
        let id = self
            .pick_receipt()
            .filter(|_| self.random.chance(40))
            .map_or_else(|| self.id(), |receipt| receipt.id);
        let change = match self.random.below(5) {
            0 | 1 => JobChange::Cancel,
            2 | 3 => {
                JobChange::Reschedule { delay_ms: self.random.pick(&[0, 600, 9_000]), at_ms: None }
            }
            _ => JobChange::ForceRelease { reason: "gone".to_owned(), token: None },
        };
        self.send(&Command::ChangeJob { id, change }).map(drop)
    }

    fn redrive_or_purge_dead(&mut self) -> Verdict {
        let mut ids: Vec<_> = (0..6).map(|_| self.id()).collect();
        let renamed = self.ledger.sight.jobs.iter().filter(|job| job.id.as_str().contains('~'));
        ids.extend(renamed.rev().take(2).map(|job| job.id.clone()));
        let max = 10;
        let command = if self.random.chance(85) {
            Command::Redrive { ids, max }
        } else {
            Command::PurgeDead { ids, max }
        };
        self.send(&command).map(drop)
    }

    fn control_queue(&mut self) -> Verdict {
        let command = match self.random.below(12) {
            0 => Command::Delete,
            1 => Command::Pause { reason: "a test".to_owned() },
            2..=5 => Command::Purge,
            _ => Command::Resume,
        };
        self.send(&command)?;
        // Redis derives tokens from its clock, and a deleted queue forgets its last token, so time
        // must advance.
        self.advance(1)
    }

    fn change_settings(&mut self) -> Verdict {
        if self.operators.is_empty() || self.random.chance(30) {
            let random = &mut self.random;
            let mut change = SettingsChange::default();
            match random.below(8) {
                0..=3 => change.max_per_group = Some(random.pick(&[0, 1, 1, 2, 3])),
                4 => change.lease_ms = Some(random.pick(&[None, Some(700)])),
                5 => change.max_in_flight = Some(random.pick(&[0, 0, 3])),
                _ => {
                    change.max_jobs = Some(random.pick(&[0, 4, 7]));
                    change.overflow = Some(random.pick(&[
                        Overflow::Reject,
                        Overflow::DropOldest,
                        Overflow::DropOldest,
                    ]));
                }
            }
            self.operators.push((self.ledger.limits.clone(), self.ledger.settings, change));
            return Ok(());
        }
        let (limits, settings, change) = self.operators.remove(0);
        let Ledger { limits: now, settings: set, .. } = &mut self.ledger;
        set.max_per_group = change.max_per_group.unwrap_or(set.max_per_group);
        set.lease_ms = change.lease_ms.unwrap_or(set.lease_ms);
        now.max_in_flight = change.max_in_flight.unwrap_or(now.max_in_flight);
        (now.max_jobs, now.overflow) =
            change.max_jobs.zip(change.overflow).unwrap_or((now.max_jobs, now.overflow));
        // Before format 4, clients send all that they have read.
        let command = if self.site.format().has(Replay::AdjustSettings) {
            Command::Adjust(Box::new(change))
        } else if change.max_jobs.is_some() || change.max_in_flight.is_some() {
            Command::Limit { limits: change.limits(&limits) }
        } else {
            Command::Configure { settings: change.settings(Some(settings)).unwrap_or_default() }
        };
        self.send(&command).map(drop)
    }

    fn advance_export(&mut self) -> Verdict {
        let mut export =
            self.export.take().unwrap_or_else(|| Export::new(&self.site, &self.ledger));
        self.export = export.step(&mut self.site, &self.ledger)?.then_some(export);
        Ok(())
    }

    /// Exports the queue and imports it under another name. The history continues on the new queue.
    fn export_and_import(&mut self) -> Verdict {
        let mut export = Export::new(&self.site, &self.ledger);
        while export.step(&mut self.site, &self.ledger)? {}
        let first = self.site.queue.as_str().split('.').next().unwrap_or_default().to_owned();
        self.site.queue = name(&format!("{first}.{}", self.next_request()));
        let limits = self.ledger.limits.clone();
        let settings = self.ledger.settings;
        let import = [
            Command::Configure { settings },
            Command::push(export.items),
            Command::Limit { limits },
        ];
        for command in &import {
            self.site.send(command, 0);
        }
        // Forget the state that, according to the manual, is not exported.
        (self.repeatable, self.waiters, self.export, self.ledger.ends) = Default::default();
        let ledger = &mut self.ledger;
        (ledger.is_paused, ledger.imported) = (false, ledger.steps);
        ledger.release(|_, _| true);
        ledger.receipts.clear();
        ledger.pushes.values_mut().for_each(|entry| entry.expired_leases = 0);
        // Ready jobs in a group are imported in push order, even if a retry had sent them to the tail.
        for entry in ledger.pushes.values_mut().filter(|entry| entry.sent.group.is_some()) {
            entry.has_returned_late &= entry.not_before > ledger.now;
        }
        ledger.last.retain(|_, serial| {
            ledger.pushes.get(serial).is_some_and(|entry| entry.stage != Stage::Gone)
        });
        let old = ledger.sight.clone();
        self.check_visible_state(0)?;
        check_same_queue(&old, &self.ledger.sight)
    }
}
