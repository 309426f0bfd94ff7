//! Checks the queue's invariants using only the commands and outcomes that a client sees.

use std::collections::BTreeMap;

use crate::api::queue::{
    Ack, Command, Delivery, JobId, NewJob, Outcome, Popped, Push, Pushed, Receipt, Settled,
};
use crate::support::bench::id;

/// Tracks what a client can know about the queue, and checks each outcome against it.
#[derive(Debug, Default)]
pub(crate) struct InvariantChecker {
    /// The jobs that were created with each id, in order.
    pushed: BTreeMap<JobId, Vec<NewJob>>,
    /// The token and expiry time of each lease that is not known to have ended.
    leases: BTreeMap<JobId, (u64, u64)>,
    /// The number of failures of each job since its push or the last redrive.
    failures: BTreeMap<JobId, u32>,
    /// The name of the command that ended each lease.
    ended: BTreeMap<Receipt, &'static str>,
    /// The receipts that each pop request returned last.
    pops: BTreeMap<u128, Vec<Receipt>>,
    last_token: u64,
    /// The earliest time at which each job may be delivered.
    not_before: BTreeMap<JobId, u64>,
    pub(crate) deliveries: u64,
    pub(crate) stale: u64,
}

type Verdict = Result<(), String>;

impl InvariantChecker {
    /// Checks one command and its outcome against the invariants.
    pub(crate) fn check_step(&mut self, now: u64, command: &Command, outcome: &Outcome) -> Verdict {
        match (command, outcome) {
            (Command::Push(Push { jobs, .. }), Outcome::Pushed(done)) => {
                jobs.iter().zip(done).try_for_each(|(job, done)| self.record_push(now, job, done))
            }
            (Command::Pop { request, lease_ms, ack, .. }, Outcome::Popped(popped)) => {
                let receipts = popped.jobs.iter().map(|job| job.receipt.clone()).collect();
                self.pops.insert(*request, receipts);
                self.check_pop(now, *lease_ms, *ack, popped)
            }
            (Command::Extend { receipts, lease_ms }, Outcome::Settled(done)) => {
                for (receipt, done) in receipts.iter().zip(done) {
                    self.check_receipt(now, receipt, *done)?;
                    if *done == Settled::Done {
                        self.leases.insert(receipt.id.clone(), (receipt.token, now + lease_ms));
                    }
                }
                Ok(())
            }
            (Command::Ack(Ack { receipts, .. }), Outcome::Settled(done)) => {
                self.check_settlement(now, receipts, done, "ack", 0)
            }
            (Command::Nack { receipts, delay_ms, .. }, Outcome::Settled(done)) => {
                self.check_settlement(now, receipts, done, "nack", delay_ms.unwrap_or(0))
            }
            (Command::Reject { receipts, .. }, Outcome::Settled(done)) => {
                self.check_settlement(now, receipts, done, "reject", 0)
            }
            (Command::Release { receipts }, Outcome::Settled(done)) => {
                self.check_settlement(now, receipts, done, "release", 0)
            }
            (Command::GiveBack { request }, Outcome::Moved(1..)) => {
                let taken = self.pops.remove(request).unwrap_or_default();
                let held = |one: &Receipt| {
                    let lease = self.leases.get(&one.id);
                    lease.is_some_and(|(token, until)| *token == one.token && *until > now)
                };
                let receipts: Vec<Receipt> = taken.into_iter().filter(held).collect();
                let done = vec![Settled::Done; receipts.len()];
                self.check_settlement(now, &receipts, &done, "release", 0)
            }
            (Command::Purge, _) => {
                self.leases.clear();
                Ok(())
            }
            (Command::Redrive { .. }, _) => {
                // The outcome does not name the redriven jobs, so reset the failures of all jobs,
                // including those from expired leases.
                self.failures.clear();
                self.not_before.clear();
                self.leases.retain(|_, (_, until)| *until > now);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn record_push(&mut self, now: u64, job: &NewJob, done: &Pushed) -> Verdict {
        if *done != Pushed::Created {
            return Ok(());
        }
        if let Some((token, until)) = self.leases.get(&job.id)
            && *until > now
        {
            return Err(format!("Q9: {} was created while leased under {token}", job.id));
        }
        self.leases.remove(&job.id);
        self.failures.remove(&job.id);
        self.not_before.insert(job.id.clone(), now + job.delay_ms);
        self.pushed.entry(job.id.clone()).or_default().push(job.clone());
        Ok(())
    }

    /// Returns the last push with the job's id or, for a redriven dead letter that was renamed, an
    /// earlier push with its original id.
    fn find_push(&self, job: &Delivery) -> Option<&NewJob> {
        let Some((original, _)) = job.receipt.id.as_str().split_once("~dead-") else {
            return self.pushed.get(&job.receipt.id)?.last();
        };
        let (_, earlier) = self.pushed.get(&id(original))?.split_last()?;
        earlier.iter().find(|new| new.payload == job.payload)
    }

    fn check_pop(&mut self, now: u64, lease_ms: u64, ack: bool, popped: &Popped) -> Verdict {
        let mut last = u8::MAX;
        for job in &popped.jobs {
            let id = &job.receipt.id;
            let Some(new) = self.find_push(job) else {
                return Err(format!("Q2: {id} was delivered and never pushed"));
            };
            if (&new.payload, &new.headers) != (&job.payload, &job.headers) {
                return Err(format!("Q2: {id} came back with another payload"));
            }
            if self.leases.get(id).is_some_and(|(token, _)| *token == job.receipt.token) {
                continue;
            }
            self.check_delivery(now, job)?;
            if job.priority > last {
                return Err(format!("Q7: {id} was behind one of a lower priority"));
            }
            last = job.priority;
            if ack {
                self.leases.remove(id);
                self.ended.insert(job.receipt.clone(), "ack");
            } else {
                self.leases.insert(id.clone(), (job.receipt.token, now + lease_ms));
            }
        }
        Ok(())
    }

    fn check_delivery(&mut self, now: u64, job: &Delivery) -> Verdict {
        let id = &job.receipt.id;
        let token = job.receipt.token;
        self.deliveries += 1;
        if let Some((other, until)) = self.leases.remove(id) {
            if until > now {
                return Err(format!(
                    "Q3: {id} is leased under {other} until {until}, and {token} at {now}"
                ));
            }
            // The previous lease expired, which counts as a failure.
            *self.failures.entry(id.clone()).or_default() += 1;
        }
        if token <= self.last_token {
            return Err(format!("Q4: token {token} after {}", self.last_token));
        }
        self.last_token = token;
        if self.not_before.get(id).is_some_and(|time| *time > now) {
            return Err(format!("Q7: {id} was delivered early, at {now}"));
        }
        let failures = self.failures.get(id).copied().unwrap_or(0);
        if job.max_attempts > 0 && failures >= job.max_attempts {
            return Err(format!("Q6: {id} failed {failures} times and was delivered again"));
        }
        Ok(())
    }

    /// Checks that a receipt that was not reported as stale belongs to the job's current lease.
    fn check_receipt(&mut self, now: u64, receipt: &Receipt, done: Settled) -> Verdict {
        if done == Settled::Stale {
            self.stale += 1;
            return Ok(());
        }
        match self.leases.get(&receipt.id) {
            Some((token, until)) if *token == receipt.token && *until > now => Ok(()),
            _ => Err(format!("Q4: {receipt} is stale, and was accepted")),
        }
    }

    fn check_settlement(
        &mut self,
        now: u64,
        receipts: &[Receipt],
        done: &[Settled],
        how: &'static str,
        pause: u64,
    ) -> Verdict {
        for (receipt, done) in receipts.iter().zip(done) {
            if self.ended.get(receipt) == Some(&how) {
                continue;
            }
            self.check_receipt(now, receipt, *done)?;
            if *done == Settled::Stale {
                continue;
            }
            self.leases.remove(&receipt.id);
            self.ended.insert(receipt.clone(), how);
            if how == "nack" || how == "reject" {
                *self.failures.entry(receipt.id.clone()).or_default() += 1;
            }
            self.not_before.insert(receipt.id.clone(), now + pause);
        }
        Ok(())
    }
}
