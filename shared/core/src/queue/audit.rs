//! Checks that the indexes and counters of a queue match its jobs.

use std::ops::Bound;

use super::QueueMachine;
use super::state::{Job, JobNo, JobState, Queue, rank};
use crate::protocol::name::Name;

/// Maximum number of jobs that one step checks. A step takes a millisecond or two, because each job
/// is looked up in several indexes, which do not fit in the CPU cache for a million jobs.
const JOBS_PER_STEP: usize = 100;

/// A running audit. It proceeds in steps, so that a queue with millions of jobs does not block
/// others.
#[derive(Debug, Clone)]
pub struct Audit {
    queue: Name,
    after: Option<JobNo>,
    found: Vec<String>,
    /// Running totals over the jobs checked so far. They are valid only if the queue has not
    /// changed since the audit started.
    bytes: u64,
    expiries: usize,
    index: u64,
}

impl Audit {
    /// Creates an audit of `queue`.
    pub fn new(queue: Name) -> Self {
        Self { queue, after: None, found: Vec::new(), bytes: 0, expiries: 0, index: 0 }
    }

    fn report_mismatch(&mut self, what: &str) {
        let text = format!("{what}: the index does not agree with the jobs");
        if !self.found.contains(&text) {
            self.found.push(text);
        }
    }
}

impl QueueMachine {
    /// Runs the next step of an audit. At the end, returns the differences as text; the list is
    /// empty if there are none, or if the queue does not exist.
    pub fn audit(&self, audit: &mut Audit) -> Option<Vec<String>> {
        let Some(queue) = self.queue(&audit.queue) else {
            return Some(Vec::new());
        };
        if audit.after.is_none() {
            audit.index = self.index();
            queue.audit_sizes(audit);
        }
        let from = audit.after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut part = queue.jobs.range_from(from).take(JOBS_PER_STEP).peekable();
        if part.peek().is_some() {
            for (no, job) in part {
                queue.audit_job(*no, job, audit);
                audit.after = Some(*no);
            }
            return None;
        }
        if audit.index == self.index() {
            queue.audit_sums(audit);
        }
        Some(std::mem::take(&mut audit.found))
    }
}

impl Queue {
    fn audit_sizes(&self, audit: &mut Audit) {
        let order = &self.order;
        let places = order.ready.len()
            + order.delayed.len()
            + order.waiting.len()
            + order.leases.len()
            + order.dead.len();
        for (what, is, must) in [
            ("ids", order.live.ids.len() + order.letters.ids.len(), self.jobs.len()),
            ("places", places, self.jobs.len()),
            ("done ids", order.done.len(), self.done.len()),
            ("pops", order.pops.len(), self.pops.len()),
        ] {
            if is != must {
                audit.report_mismatch(what);
            }
        }
        let here = u64::try_from(self.jobs.len()).unwrap_or(u64::MAX);
        let pushed = self.totals.pushed;
        let out = self.totals.acked + self.totals.purged + here;
        if pushed != out {
            audit.found.push(format!(
                "{pushed} jobs were pushed, but {out} are acknowledged, purged or in the queue"
            ));
        }
    }

    fn audit_job(&self, no: JobNo, job: &Job, audit: &mut Audit) {
        let order = &self.order;
        if order.find(&job.id) != Some(no) {
            audit.report_mismatch("ids");
        }
        let (what, agrees) = match &job.state {
            JobState::Ready { order: at } => {
                ("ready jobs", order.ready.get(&(rank(job.priority), *at)) == Some(&no))
            }
            JobState::Delayed { due_ms, .. } => {
                ("delayed jobs", order.delayed.contains_key(&(*due_ms, no)))
            }
            JobState::Waiting => ("delayed jobs", order.waiting.contains_key(&no)),
            JobState::Leased { token, until_ms } => {
                ("leases", order.leases.contains_key(&(*until_ms, *token, no)))
            }
            JobState::Dead { since_ms, .. } => {
                ("dead letters", order.dead.contains_key(&(*since_ms, no)))
            }
        };
        if !agrees {
            audit.report_mismatch(what);
        }
        if job.may_expire() {
            audit.expiries += 1;
            if !order.expiries.contains(&(job.rare.expires_ms, no)) {
                audit.report_mismatch("lives");
            }
        }
        audit.bytes += u64::try_from(job.payload.len()).unwrap_or(u64::MAX);
    }

    fn audit_sums(&self, audit: &mut Audit) {
        if audit.expiries != self.order.expiries.len() {
            audit.report_mismatch("lives");
        }
        if audit.bytes != self.order.bytes() {
            audit.report_mismatch("bytes");
        }
    }
}
