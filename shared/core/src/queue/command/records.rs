//! Command arguments that are encoded as records, so that later formats can add fields.

use serde::{Deserialize, Serialize};

use super::{Command, JobResult, NewJob, ScheduleSwap, Submission, TraceContext};
use crate::compat::record::{OptionalFields, Record};
use crate::protocol::name::Name;
use crate::queue::Receipt;

/// Adds jobs, in order.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
pub struct Push {
    /// The jobs.
    #[record(nested)]
    pub jobs: Vec<PushItem>,
    /// Whether the rules of format 1 apply: jobs have no options, and delays and TTLs are limited
    /// to 30 days. Clients of that format understand only the outcomes created, duplicate and
    /// refused.
    pub is_basic: bool,
    /// Whether a running job sent this push. If so, the push may use the memory that is reserved
    /// for accepted work.
    #[record(tag = 1, since = 5)]
    pub is_follow_up: bool,
    /// The producer's trace context. The node in charge moves it into the headers of the jobs, so
    /// no store sees it here.
    #[record(tag = 2, since = 6)]
    pub trace: Option<Box<TraceContext>>,
}

/// One job of a [`Push`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct PushItem {
    /// The job, with the options that format 3 supports.
    pub submission: Submission,
    /// A number that distinguishes this job from others that reuse its id. It is nonzero if the
    /// caller will wait for the job to finish; the job must then be the only one in the push, and
    /// the outcome is `Awaited`. The generation of an existing job with the same id may take
    /// precedence.
    #[record(tag = 1, since = 4)]
    pub generation: u64,
    /// The full TTL to use after a redrive, if the job is pushed with only the remaining part of
    /// its TTL. Otherwise 0.
    #[record(tag = 2, since = 4)]
    pub redrive_ttl_ms: u64,
    /// The job's status in its group when it was exported. If `None`, the status is inferred.
    #[record(tag = 3, since = 4)]
    pub standing: Option<Standing>,
}

/// A job's membership status in its group, independent of its due time.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The job has not joined its group yet, and will join when it is due.
    Outside,
    /// The job has joined its group.
    Joined,
    /// The job was delivered while a group limit was set, so it gets a slot before new jobs.
    Begun,
}

impl Standing {
    /// Infers the status of a job that was pushed without one. `is_prefix_limited` is whether the queue
    /// has a group limit.
    pub const fn infer(is_due: bool, was_delivered: bool, is_limited: bool) -> Self {
        if was_delivered && is_limited {
            Self::Begun
        } else if was_delivered || is_due {
            Self::Joined
        } else {
            Self::Outside
        }
    }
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

/// Updates a schedule's record, and pushes a job whose TTL has already partly elapsed.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Fire {
    /// The record update and the job to push.
    pub swap: Box<ScheduleSwap>,
    /// See [`PushItem::redrive_ttl_ms`].
    pub redrive_ttl_ms: u64,
}

impl Fire {
    pub(in crate::queue) fn item(&self) -> Option<PushItem> {
        let job = self.swap.job.clone()?;
        Some(PushItem { redrive_ttl_ms: self.redrive_ttl_ms, ..job.into() })
    }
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

impl From<Submission> for PushItem {
    fn from(submission: Submission) -> Self {
        Self { submission, generation: 0, redrive_ttl_ms: 0, standing: None }
    }
}

impl Push {
    /// Returns the [`PushItem::generation`] of the pushed job, if the caller will wait for that
    /// job.
    pub(in crate::queue) fn awaited_job_generation(&self) -> Option<u64> {
        self.jobs.first().map(|item| item.generation).filter(|generation| *generation > 0)
    }

    /// Iterates over the jobs and their options.
    pub fn submissions(&self) -> impl ExactSizeIterator<Item = &Submission> + Clone {
        self.jobs.iter().map(|item| &item.submission)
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
        let size = |item: &PushItem| {
            let one = &item.submission;
            item.optional_fields_size() + if self.is_basic { one.job.size() } else { one.size() }
        };
        self.jobs.iter().map(size).sum::<usize>() + self.optional_fields_size()
    }

    /// Calls `part` with each field that identifies this push. `is_follow_up` is excluded, because
    /// a retry may come from outside the job.
    pub(super) fn fingerprint(&self, part: &mut impl FnMut(&[u8])) {
        for item in &self.jobs {
            item.submission.fingerprint(part);
            item.hash_optional_fields(part);
        }
    }
}

impl Command {
    /// Marks a push as [a follow-up](Push::is_follow_up). Other commands are unchanged.
    #[doc(hidden)]
    pub const fn mark_push_from_running_job(&mut self) {
        if let Self::Enqueue(push) = self {
            push.is_follow_up = true;
        }
    }

    /// Returns whether this command is a push sent by a running job.
    #[doc(hidden)]
    pub fn is_push_from_running_job(&self) -> bool {
        matches!(self.plain(), Self::Enqueue(push) if push.is_follow_up)
    }

    /// Builds a command that pushes `jobs`.
    #[doc(hidden)]
    pub fn push(jobs: Vec<Submission>) -> Self {
        Self::push_items(jobs.into_iter().map(PushItem::from).collect())
    }

    /// Builds a push from items, which can carry the fields added in format 4.
    #[doc(hidden)]
    pub fn push_items(jobs: Vec<PushItem>) -> Self {
        Self::Enqueue(Push { jobs, ..Push::default() })
    }

    /// Builds a push of one job that the caller will wait for. The generation is derived from the
    /// request id, so that a retry produces an identical command.
    #[doc(hidden)]
    pub fn awaited_push(job: PushItem, request: u128) -> Self {
        let generation = xxhash_rust::xxh3::xxh3_64(&request.to_be_bytes()).max(1);
        Self::push_items(vec![PushItem { generation, ..job }])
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

    /// Builds a push that every format supports. See [`Push::is_basic`].
    #[doc(hidden)]
    pub fn basic_push(jobs: Vec<NewJob>) -> Self {
        let jobs = jobs.into_iter().map(|job| Submission::from(job).into()).collect();
        Self::Enqueue(Push { jobs, is_basic: true, ..Push::default() })
    }

    /// Builds a command that acknowledges jobs.
    #[doc(hidden)]
    pub fn ack(receipts: Vec<Receipt>) -> Self {
        Self::Finish(Ack { receipts, ..Ack::default() })
    }

    /// Builds a command that acknowledges a job and stores its result.
    #[doc(hidden)]
    pub fn ack_with_result(receipt: Receipt, result: JobResult) -> Self {
        Self::Finish(Ack { receipts: vec![receipt], result: Some(result), ..Ack::default() })
    }

    /// Builds an ack for a stale receipt, which cancels the job that the receipt was issued for.
    #[doc(hidden)]
    pub fn late_ack(receipt: Receipt) -> Self {
        Self::Finish(Ack { receipts: vec![receipt], is_late: true, ..Ack::default() })
    }
}
