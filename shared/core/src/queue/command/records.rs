//! Command arguments that are encoded as records, so that later formats can add fields.

use super::{Command, JobResult, NewJob, TraceContext};
use crate::compat::record::{OptionalFields, Record};
use crate::protocol::name::Name;
use crate::queue::Receipt;

/// Adds jobs, in order.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
pub struct Push {
    /// The jobs.
    #[record(nested)]
    pub jobs: Vec<NewJob>,
    /// Whether a running job sent this push. If so, the push may use the memory that is reserved
    /// for accepted work.
    #[record(tag = 1, since = 5)]
    pub is_follow_up: bool,
    /// The producer's trace context. The node in charge moves it into the headers of the jobs, so
    /// no store sees it here.
    #[record(tag = 2, since = 6)]
    pub trace: Option<Box<TraceContext>>,
    /// Whether this push was read from a log in the shape of format 1, whose jobs never follow a
    /// job that is being cancelled. Nodes refuse such a push from a client.
    #[record(tag = 3, since = 7)]
    pub(crate) is_format1: bool,
    /// Whether the jobs are from a backup. Redis then accepts them beyond `maxmemory`, as it does when
    /// it loads its own files, because accepted work may have taken it there before.
    #[record(tag = 4, since = 7)]
    pub is_restore: bool,
}

/// Requeues jobs with a delay, without counting the delivery as an attempt.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Postpone {
    /// Receipts of the deliveries to release.
    pub receipts: Vec<Receipt>,
    /// The delay before the next delivery.
    pub delay_ms: u64,
    /// A note that is added to each job's errors, unless it is empty.
    #[record(tag = 1, since = 4)]
    pub note: String,
}

/// Stops deliveries until the queue is resumed.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Suspend {
    /// Human-readable reason for the pause.
    pub reason: String,
    /// Who paused the queue, as reported by the client and not verified.
    pub by: Name,
}

/// Requeues the jobs of a pop whose reply was never received. Only the creator of the request id
/// can know that no reply arrived.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Record)]
pub struct Abandon {
    /// Request id of the pop.
    pub request: u128,
}

/// Acknowledges jobs. They are removed, and their ids are remembered for the dedup window.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
pub struct Ack {
    /// Receipts of the deliveries to acknowledge.
    pub receipts: Vec<Receipt>,
    /// The result to keep, if there is exactly one receipt.
    #[record(tag = 1, since = 3)]
    pub result: Option<JobResult>,
    /// Whether the lease of the single receipt has already ended. If so, the job is cancelled
    /// instead. A later job with the same id is not affected.
    #[record(tag = 2, since = 4)]
    pub is_late: bool,
}

impl Push {
    /// Returns the [`NewJob::generation`] of the pushed job, if the caller will wait for that
    /// job.
    pub(in crate::queue) fn awaited_job_generation(&self) -> Option<u64> {
        self.jobs.first().map(|job| job.generation).filter(|generation| *generation > 0)
    }

    /// Returns a copy of this push with only the jobs whose index satisfies `keep`.
    #[must_use]
    pub(in crate::queue) fn filter_jobs(&self, mut keep: impl FnMut(usize) -> bool) -> Self {
        let mut rest = self.clone();
        let mut positions = 0..;
        rest.jobs.retain(|_| positions.next().is_some_and(&mut keep));
        rest
    }

    /// Returns the approximate size of the push in a log entry.
    pub(super) fn size(&self) -> usize {
        self.jobs.iter().map(NewJob::size).sum::<usize>() + self.optional_fields_size()
    }

    /// Calls `part` with each field that identifies this push. `is_follow_up` is excluded, because
    /// a retry may come from outside the job.
    pub(super) fn fingerprint(&self, part: &mut impl FnMut(&[u8])) {
        for job in &self.jobs {
            job.fingerprint(part);
        }
    }
}

impl Command {
    /// Marks a push as [a follow-up](Push::is_follow_up). Other commands are unchanged.
    #[doc(hidden)]
    pub const fn mark_push_from_running_job(&mut self) {
        if let Self::Push(push) = self {
            push.is_follow_up = true;
        }
    }

    /// Returns whether this command is a push sent by a running job.
    #[doc(hidden)]
    pub fn is_push_from_running_job(&self) -> bool {
        matches!(self.plain(), Self::Push(push) if push.is_follow_up)
    }

    /// Builds a push of jobs from a backup, which only an admin may send.
    #[doc(hidden)]
    pub fn restoring_push(jobs: Vec<NewJob>) -> Self {
        Self::Push(Push { jobs, is_follow_up: true, is_restore: true, ..Push::default() })
    }

    /// Returns whether this command is [a push of jobs from a backup](Push::is_restore).
    pub(in crate::queue) fn is_restoring_push(&self) -> bool {
        matches!(self.plain(), Self::Push(push) if push.is_restore)
    }

    /// Builds a command that pushes `jobs`.
    #[doc(hidden)]
    pub fn push(jobs: Vec<NewJob>) -> Self {
        Self::Push(Push { jobs, ..Push::default() })
    }

    /// Builds a push of one job that the caller will wait for. The generation is derived from the
    /// request id, so that a retry produces an identical command.
    #[doc(hidden)]
    pub fn awaited_push(job: NewJob, request: u128) -> Self {
        let generation = xxhash_rust::xxh3::xxh3_64(&request.to_be_bytes()).max(1);
        Self::push(vec![NewJob { generation, ..job }])
    }

    /// Builds a command that requeues jobs after `delay_ms`, without counting an attempt.
    #[doc(hidden)]
    pub fn release(receipts: Vec<Receipt>, delay_ms: u64) -> Self {
        if delay_ms == 0 {
            Self::Release { receipts }
        } else {
            Self::Postpone(Postpone { receipts, delay_ms, note: String::new() })
        }
    }

    /// Like [`Self::release`], but records `reason` for the next consumer.
    #[doc(hidden)]
    pub fn release_with_reason(receipts: Vec<Receipt>, delay_ms: u64, reason: &str) -> Self {
        let note = crate::text::abridged(&format!("released: {reason}"), crate::queue::ERROR_MAX);
        Self::Postpone(Postpone { receipts, delay_ms, note })
    }

    /// Builds a command that requeues the jobs of a pop whose caller has stopped waiting.
    #[doc(hidden)]
    pub const fn abandon(request: u128) -> Self {
        Self::Abandon(Abandon { request })
    }

    /// Builds a command that acknowledges jobs.
    #[doc(hidden)]
    pub fn ack(receipts: Vec<Receipt>) -> Self {
        Self::Ack(Ack { receipts, ..Ack::default() })
    }

    /// Builds a command that acknowledges a job and stores its result.
    #[doc(hidden)]
    pub fn ack_with_result(receipt: Receipt, result: JobResult) -> Self {
        Self::Ack(Ack { receipts: vec![receipt], result: Some(result), ..Ack::default() })
    }

    /// Builds an ack for a stale receipt, which cancels the job that the receipt was issued for.
    #[doc(hidden)]
    pub fn late_ack(receipt: Receipt) -> Self {
        Self::Ack(Ack { receipts: vec![receipt], is_late: true, ..Ack::default() })
    }
}
