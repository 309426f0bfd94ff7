//! A naive reference model of the queue, which keeps one list and searches it for every operation.

use crate::api::queue::{
    Ack, Command, Delivery, JobId, Limits, NewJob, Outcome, Overflow, Popped, Push, Pushed,
    Receipt, Settled, State, backoff_ms, jitter,
};
use crate::support::bench::id;

#[derive(Debug, Clone)]
struct Job {
    new: NewJob,
    /// How many jobs were created before this one.
    number: u64,
    pushed: u64,
    ends: Option<u64>,
    attempts: u32,
    /// The expired leases in a row of a job with the default attempts.
    expired_leases: u32,
    errors: Vec<String>,
    ended: Option<(u64, &'static str)>,
    at: JobState,
}

#[derive(Debug, Clone)]
enum JobState {
    Ready(i64),
    Delayed(u64),
    /// A suspect that is delayed until this time, or until the lease of another one ends.
    Held(u64),
    Leased(u64, u64),
    Dead(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Reference {
    now: u64,
    token: u64,
    created: u64,
    jobs: Vec<Job>,
    done: Vec<(JobId, u64, u64)>,
    /// The receipts of acks, each with the time until which it is remembered regardless of the
    /// dedup window.
    acked: Vec<(Receipt, u64)>,
    /// The receipts and commands that ended the last leases of renamed dead letters, each with the
    /// time until which it is remembered.
    renamed: Vec<(Receipt, &'static str, u64)>,
    pops: Vec<(u128, u64, Vec<Receipt>, bool)>,
    limits: Limits,
    paused: Option<String>,
    head: i64,
    tail: i64,
}

impl Reference {
    pub(crate) fn run(&mut self, now: u64, command: Option<&Command>) -> Option<Outcome> {
        self.now = now;
        self.process_due_jobs();
        self.forget_pops();
        Some(match command? {
            Command::Push(Push { jobs, .. }) => {
                Outcome::Pushed(jobs.iter().map(|job| self.push(job)).collect())
            }
            Command::Pop { request, max, lease_ms, ack, .. } => {
                Outcome::Popped(self.pop(*request, *max, *lease_ms, *ack))
            }
            Command::Ack(Ack { receipts, .. }) => self.settle_each(receipts, "ack", Self::ack),
            Command::Nack { receipts, delay_ms, error } => {
                self.settle_each(receipts, "nack", |me, at| {
                    me.jobs[at].expired_leases = 0;
                    me.fail_job(at, error, *delay_ms, false)
                })
            }
            Command::Reject { receipts, error } => {
                self.settle_each(receipts, "reject", |me, at| {
                    me.jobs[at].errors.push(error.clone());
                    me.jobs[at].at = JobState::Dead(me.now);
                    Settled::Dead
                })
            }
            Command::Release { receipts } => self.settle_each(receipts, "release", Self::release),
            Command::GiveBack { request } => Outcome::Moved(self.release_unclaimed_pop(*request)),
            Command::Extend { receipts, lease_ms } => {
                let until = self.now + lease_ms;
                Outcome::Settled(receipts.iter().map(|r| self.extend(r, until)).collect())
            }
            Command::Pause { reason } => {
                self.paused = Some(reason.clone());
                Outcome::Set
            }
            Command::Resume => {
                self.paused = None;
                Outcome::Set
            }
            Command::Limit { limits } => {
                self.limits = limits.clone();
                Outcome::Set
            }
            Command::Purge => {
                let before = self.jobs.len();
                self.jobs.retain(|job| matches!(job.at, JobState::Dead(_)));
                Outcome::Moved((before - self.jobs.len()) as u64)
            }
            // Random histories do not include `Delete`, which resets the whole queue.
            Command::Delete => {
                let jobs = self.jobs.len() as u64;
                *self = Self { now: self.now, ..Self::default() };
                Outcome::Moved(jobs)
            }
            // Random histories do not include `Once`.
            Command::Once { command, .. } => return self.run(now, Some(command)),
            Command::Redrive { ids, max } => Outcome::Moved(self.redrive(ids, *max)),
            Command::PurgeDead { max, .. } => {
                let dead = self.select_dead_letters(&[], *max);
                self.jobs.retain(|job| !dead.contains(&job.new.id));
                Outcome::Moved(dead.len() as u64)
            }
            other => panic!("`options.rs` and `groups.rs` test {other:?}"),
        })
    }

    fn release(&mut self, at: usize) -> Settled {
        self.jobs[at].attempts -= 1;
        if self.jobs[at].ends.is_some_and(|end| end <= self.now) {
            self.jobs[at].at = JobState::Dead(self.now);
            return Settled::Dead;
        }
        self.move_to_head(at);
        Settled::Done
    }

    /// Forgets each pop whose original lease has ended, unless one of its jobs is still leased.
    fn forget_pops(&mut self) {
        let mut pops = std::mem::take(&mut self.pops);
        pops.retain(|(_, until, receipts, _)| {
            *until > self.now
                || receipts.iter().any(|receipt| self.find_leased_job(receipt).is_some())
        });
        self.pops = pops;
    }

    fn release_unclaimed_pop(&mut self, request: u128) -> u64 {
        let given = self.pops.iter().position(|(id, _, _, claimed)| *id == request && !claimed);
        let Some((_, _, receipts, _)) = given.map(|at| self.pops.remove(at)) else {
            return 0;
        };
        let held = |me: &Self, receipt: &Receipt| {
            let at = me.find(&receipt.id)?;
            matches!(me.jobs[at].at, JobState::Leased(token, _) if token == receipt.token)
                .then_some(())
        };
        let back: Vec<Receipt> =
            receipts.into_iter().rev().filter(|one| held(self, one).is_some()).collect();
        for receipt in &back {
            // Release the jobs one at a time, so that each is placed ahead of the previous ones.
            let at = self.find_leased_job(receipt).unwrap();
            self.jobs[at].ended = Some((receipt.token, "release"));
            self.resume_next_suspect(at);
            self.release(at);
        }
        back.len() as u64
    }

    /// Returns the numbers of ready, delayed, leased and dead jobs.
    pub(crate) fn counts(&self) -> [u64; 4] {
        let mut counts = [0; 4];
        for job in &self.jobs {
            let place = match job.at {
                JobState::Ready(_) => 0,
                JobState::Delayed(..) | JobState::Held(_) => 1,
                JobState::Leased(..) => 2,
                JobState::Dead(_) => 3,
            };
            counts[place] += 1;
        }
        counts
    }

    fn process_due_jobs(&mut self) {
        let now = self.now;
        let due = |job: &Job| match job.at {
            JobState::Leased(token, until) if until <= now => Some((0, until, token)),
            JobState::Ready(_) | JobState::Delayed(..) | JobState::Held(_)
                if job.ends.is_some_and(|end| end <= now) =>
            {
                Some((1, job.ends.unwrap(), 0))
            }
            JobState::Delayed(due) | JobState::Held(due) if due <= now => Some((2, due, 0)),
            _ => None,
        };
        let mut head = self.head;
        let mut last = 0;
        while let Some(((kind, ..), at)) = (0..self.jobs.len())
            .filter_map(|at| {
                due(&self.jobs[at]).map(|(kind, time, token)| ((kind, time, token, at), at))
            })
            .min()
        {
            if kind != last {
                self.restore_head_order(head);
                (head, last) = (self.head, kind);
            }
            match kind {
                0 => {
                    self.resume_next_suspect(at);
                    self.jobs[at].expired_leases += u32::from(self.jobs[at].new.default_attempts);
                    self.fail_job(at, "the lease of worker ran out", Some(0), true);
                }
                1 => self.jobs[at].at = JobState::Dead(now),
                _ => self.move_to_tail(at),
            }
        }
        self.restore_head_order(head);
        self.done.retain(|(_, _, until)| *until > now);
        self.acked.retain(|(_, until)| *until > now);
        self.renamed.retain(|(.., until)| *until > now);
    }

    /// Reverses the jobs that were requeued since the head was at `before`, so that they are
    /// delivered in the order in which they were requeued.
    fn restore_head_order(&mut self, before: i64) {
        for job in &mut self.jobs {
            if let JobState::Ready(order) = &mut job.at
                && *order < before
            {
                *order = self.head + before - 1 - *order;
            }
        }
    }

    /// Makes the oldest held suspect ready if the job at `at`, whose lease is ending, is a suspect.
    fn resume_next_suspect(&mut self, at: usize) {
        if self.jobs[at].expired_leases >= 3
            && let Some(next) = self.jobs.iter().position(|job| matches!(job.at, JobState::Held(_)))
        {
            self.move_to_head(next);
        }
    }

    fn move_to_head(&mut self, at: usize) {
        self.head -= 1;
        self.jobs[at].at = JobState::Ready(self.head);
    }

    fn move_to_tail(&mut self, at: usize) {
        self.tail += 1;
        self.jobs[at].at = JobState::Ready(self.tail);
    }

    fn find(&self, id: &JobId) -> Option<usize> {
        self.jobs.iter().position(|job| job.new.id == *id)
    }

    fn push(&mut self, new: &NewJob) -> Pushed {
        let holds_id = |at: &usize| match self.jobs[*at].at {
            JobState::Dead(since) => self.now < since + self.limits.dedup_ms,
            _ => true,
        };
        if let Some(at) = self.find(&new.id).filter(holds_id) {
            let state = match self.jobs[at].at {
                JobState::Ready(_) => State::Ready,
                JobState::Delayed(..) | JobState::Held(_) => State::Delayed,
                JobState::Leased(..) => State::Leased,
                JobState::Dead(_) => State::Dead,
            };
            return Pushed::Duplicate { state };
        }
        if self.done.iter().any(|(id, ..)| *id == new.id) {
            return Pushed::Duplicate { state: State::Done };
        }
        let max = self.limits.max_jobs;
        for again in [false, true] {
            let [ready, delayed, leased, _] = self.counts();
            if max == 0 || ready + delayed + leased < max {
                break;
            }
            let victim = (0..self.jobs.len())
                .filter_map(|at| match self.jobs[at].at {
                    JobState::Ready(order) => Some((self.jobs[at].new.priority, order, at)),
                    _ => None,
                })
                .min();
            match victim {
                Some((.., at)) if self.limits.overflow == Overflow::DropOldest => {
                    self.jobs[at].at = JobState::Dead(self.now);
                }
                _ if again => {}
                _ if max == 1 => return Pushed::Refused("the queue is full: 1 job".to_owned()),
                _ => return Pushed::Refused(format!("the queue is full: {max} jobs")),
            }
        }
        self.rename_dead_letter(&new.id);
        let at = if new.delay_ms > 0 {
            JobState::Delayed(self.now + new.delay_ms)
        } else {
            self.tail += 1;
            JobState::Ready(self.tail)
        };
        let ends = (new.ttl_ms > 0).then_some(self.now + new.ttl_ms);
        self.jobs.push(Job {
            new: new.clone(),
            number: self.created,
            pushed: self.now,
            ends,
            attempts: 0,
            expired_leases: 0,
            errors: Vec::new(),
            ended: None,
            at,
        });
        self.created += 1;
        Pushed::Created
    }

    fn rename_dead_letter(&mut self, old: &JobId) {
        let Some(at) = self.find(old) else { return };
        let job = &mut self.jobs[at];
        job.new.id = id(&format!("{old}~dead-{}", job.number));
        if let (Some((token, how)), JobState::Dead(since)) = (job.ended, &job.at)
            && self.now < since + 16_000
        {
            self.renamed.push((Receipt { id: old.clone(), token }, how, self.now + 16_000));
        }
    }

    fn pop(&mut self, request: u128, max: u32, lease_ms: u64, ack: bool) -> Popped {
        if let Some((_, _, receipts, claimed)) =
            self.pops.iter_mut().find(|(id, ..)| *id == request)
        {
            *claimed = true;
            let receipts = receipts.clone();
            let jobs = receipts.iter().filter_map(|receipt| {
                let job = &self.jobs[self.find(&receipt.id)?];
                match job.at {
                    JobState::Leased(token, until) if token == receipt.token => {
                        Some(self.delivery(job, token, until - self.now))
                    }
                    _ => None,
                }
            });
            return Popped { jobs: jobs.collect(), ..Popped::default() };
        }
        if self.paused.is_some() {
            return Popped { paused: self.paused.clone(), ..Popped::default() };
        }
        let mut jobs = Vec::new();
        while jobs.len() < max as usize {
            let leased = self.counts()[2];
            if self.limits.max_in_flight > 0 && leased >= u64::from(self.limits.max_in_flight) {
                break;
            }
            let first = (0..self.jobs.len())
                .filter_map(|at| match self.jobs[at].at {
                    JobState::Ready(order) => Some((9 - self.jobs[at].new.priority, order, at)),
                    _ => None,
                })
                .min();
            let Some((.., at)) = first else { break };
            let is_suspect = |job: &Job| job.expired_leases >= 3;
            let is_leased_suspect =
                |job: &Job| is_suspect(job) && matches!(job.at, JobState::Leased(..));
            if !ack && is_suspect(&self.jobs[at]) && self.jobs.iter().any(is_leased_suspect) {
                let pause = jitter(lease_ms.min(30_000), &self.jobs[at].new.id, 0);
                self.jobs[at].at = JobState::Held(self.now + pause);
                continue;
            }
            self.token += 1;
            self.jobs[at].attempts += 1;
            self.jobs[at].at = JobState::Leased(self.token, self.now + lease_ms);
            jobs.push(self.delivery(&self.jobs[at], self.token, if ack { 0 } else { lease_ms }));
        }
        if ack {
            for job in &jobs {
                let at = self.find(&job.receipt.id).unwrap();
                self.finish(at, job.receipt.token);
            }
        } else if !jobs.is_empty() {
            let receipts = jobs.iter().map(|job| job.receipt.clone()).collect();
            self.pops.push((request, self.now + lease_ms, receipts, false));
        }
        Popped { jobs, ..Popped::default() }
    }

    fn delivery(&self, job: &Job, token: u64, lease_ms: u64) -> Delivery {
        Delivery {
            receipt: Receipt { id: job.new.id.clone(), token },
            payload: job.new.payload.clone(),
            priority: job.new.priority,
            attempt: job.attempts,
            max_attempts: job.new.max_attempts,
            lease_ms,
            age_ms: self.now - job.pushed,
            headers: job.new.headers.clone(),
            last_error: job.errors.last().cloned(),
        }
    }

    fn find_leased_job(&self, receipt: &Receipt) -> Option<usize> {
        let at = self.find(&receipt.id)?;
        matches!(self.jobs[at].at, JobState::Leased(token, _) if token == receipt.token)
            .then_some(at)
    }

    fn settle_each(
        &mut self,
        receipts: &[Receipt],
        name: &'static str,
        mut how: impl FnMut(&mut Self, usize) -> Settled,
    ) -> Outcome {
        let head = self.head;
        let one = |receipt: &Receipt| match self.find_leased_job(receipt) {
            Some(at) => {
                self.jobs[at].ended = Some((receipt.token, name));
                self.resume_next_suspect(at);
                how(self, at)
            }
            None => self.settle_without_lease(receipt, name),
        };
        let settled = receipts.iter().map(one).collect();
        self.restore_head_order(head);
        Outcome::Settled(settled)
    }

    fn settle_without_lease(&self, receipt: &Receipt, name: &str) -> Settled {
        if name == "ack" && self.acked.iter().any(|(known, _)| known == receipt) {
            return Settled::Done;
        }
        if self.renamed.iter().any(|(known, how, _)| (known, *how) == (receipt, name)) {
            return Settled::Dead;
        }
        if let Some(at) = self.find(&receipt.id) {
            return match self.jobs[at].ended {
                Some((token, how)) if (token, how) == (receipt.token, name) => {
                    if matches!(self.jobs[at].at, JobState::Dead(_)) {
                        Settled::Dead
                    } else {
                        Settled::Done
                    }
                }
                _ => Settled::Stale,
            };
        }
        let done = self.done.iter().find(|(id, ..)| *id == receipt.id);
        match done {
            Some((_, token, _)) if *token == receipt.token && name == "ack" => Settled::Done,
            _ => Settled::Stale,
        }
    }

    fn ack(&mut self, at: usize) -> Settled {
        let JobState::Leased(token, _) = self.jobs[at].at else {
            return Settled::Stale;
        };
        self.acked.push((Receipt { id: self.jobs[at].new.id.clone(), token }, self.now + 16_000));
        self.finish(at, token);
        Settled::Done
    }

    fn finish(&mut self, at: usize, token: u64) {
        let job = self.jobs.remove(at);
        self.done.retain(|(id, ..)| *id != job.new.id);
        self.done.push((job.new.id, token, self.now + self.limits.dedup_ms));
    }

    fn fail_job(
        &mut self,
        at: usize,
        error: &str,
        delay: Option<u64>,
        has_expired: bool,
    ) -> Settled {
        let now = self.now;
        let job = &mut self.jobs[at];
        job.errors.push(error.to_owned());
        let over = job.new.max_attempts > 0 && job.attempts >= job.new.max_attempts;
        if over || job.expired_leases == 5 || job.ends.is_some_and(|end| end <= now) {
            job.at = JobState::Dead(now);
            return Settled::Dead;
        }
        let pause = delay.unwrap_or_else(|| backoff_ms(job.new.backoff, &job.new.id, job.attempts));
        if pause == 0 && job.attempts == 1 {
            self.move_to_head(at);
        } else if pause == 0 && !has_expired {
            self.move_to_tail(at);
        } else {
            job.at = JobState::Delayed(now + pause);
        }
        Settled::Done
    }

    fn extend(&mut self, receipt: &Receipt, until: u64) -> Settled {
        let Some(at) = self.find_leased_job(receipt) else {
            return Settled::Stale;
        };
        self.jobs[at].at = JobState::Leased(receipt.token, until);
        Settled::Done
    }

    /// Returns up to `max` of the dead letters in `ids`, or of all if `ids` is empty. They are
    /// ordered by time of death, and then by push.
    fn select_dead_letters(&self, ids: &[JobId], max: u32) -> Vec<JobId> {
        let mut dead: Vec<(u64, usize)> = (0..self.jobs.len())
            .filter_map(|at| match self.jobs[at].at {
                JobState::Dead(since) => Some((since, at)),
                _ => None,
            })
            .filter(|(_, at)| ids.is_empty() || ids.contains(&self.jobs[*at].new.id))
            .collect();
        dead.sort_unstable();
        dead.into_iter().take(max as usize).map(|(_, at)| self.jobs[at].new.id.clone()).collect()
    }

    fn redrive(&mut self, ids: &[JobId], max: u32) -> u64 {
        let mut dead = self.select_dead_letters(ids, u32::MAX);
        dead.retain(|id| !ids.is_empty() || !id.as_str().contains("~dead-"));
        dead.truncate(max as usize);
        for id in &dead {
            let at = self.find(id).unwrap();
            self.move_to_tail(at);
            let now = self.now;
            let job = &mut self.jobs[at];
            (job.attempts, job.expired_leases) = (0, 0);
            job.errors.clear();
            job.ended = None;
            job.ends = job.ends.map(|_| now + job.new.ttl_ms);
        }
        dead.len() as u64
    }
}
