//! The values of commands that can gain fields.

use serde::{Deserialize, Serialize};

use super::{Command, JobResult, NewJob, ScheduleSwap, Submission};
use crate::format::{Format, Rule};
use crate::name::Name;
use crate::queue::Receipt;
use crate::record::{OptionalFields, Record};

/// Adds jobs, in order.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
pub struct Push {
    /// The jobs.
    #[record(nested)]
    pub jobs: Vec<PushItem>,
    /// It has the rules of format 1, whose clients know no outcome but created, duplicate and refused:
    /// its jobs have no options, and their times are limited to 30 days.
    pub is_basic: bool,
    /// A running job makes this push, so it may use the memory that is reserved for accepted work.
    #[record(tag = 1, since = 5)]
    pub is_follow_up: bool,
}

/// One job of a [`Push`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct PushItem {
    /// The job and the options of format 3.
    pub submission: Submission,
    /// Not 0: the caller will wait for the end of this job, which is the only one of the push. The job gets this
    /// generation, unless it takes over that of another job with its id. The outcome is `Awaited`.
    #[record(tag = 1, since = 4)]
    pub generation: u64,
    /// The time to live after a redrive, if that of the job is only what is left of it; else 0.
    #[record(tag = 2, since = 4)]
    pub redrive_ttl_ms: u64,
    /// Where it stood in its group when it was exported; `None`: as [`Standing::usual`] says.
    #[record(tag = 3, since = 4)]
    pub standing: Option<Standing>,
}

/// Where a job stands in its group, apart from when it is due.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It joins when it is due.
    Outside,
    /// It has joined.
    Joined,
    /// It has been delivered under a limit, so it comes before those that have not.
    Begun,
}

impl Standing {
    /// That of a job which says only whether it is due and was delivered before, in a queue with or without a limit.
    pub const fn usual(is_due: bool, was_delivered: bool, is_limited: bool) -> Self {
        if was_delivered && is_limited {
            Self::Begun
        } else if was_delivered || is_due {
            Self::Joined
        } else {
            Self::Outside
        }
    }
}

/// Returns jobs to the queue for later, without counting the delivery.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Postpone {
    /// The deliveries.
    pub receipts: Vec<Receipt>,
    /// The delay before the next one.
    pub delay_ms: u64,
    /// Kept among the errors of each job, unless it is empty.
    #[record(tag = 1, since = 4)]
    pub note: String,
}

/// Stops deliveries until the queue is resumed.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Suspend {
    /// The reason, for people.
    pub reason: String,
    /// Who asks for it, by their own word.
    pub by: Name,
}

/// Returns the jobs of a pop that nobody has received. Only whoever has made its request id can know that.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Record)]
pub struct Abandon {
    /// Request id of the pop.
    pub request: u128,
}

/// Changes the record of a schedule, and pushes a job that has only a part of its time to live left.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Fire {
    /// The record and the job.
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
    /// The deliveries.
    pub receipts: Vec<Receipt>,
    /// The result to keep, if there is exactly one receipt.
    #[record(tag = 1, since = 3)]
    pub result: Option<JobResult>,
    /// The lease of the only receipt is over: its job is cancelled instead, but no later job with that id.
    #[record(tag = 2, since = 4)]
    pub is_late: bool,
}

impl From<Submission> for PushItem {
    fn from(submission: Submission) -> Self {
        Self { submission, generation: 0, redrive_ttl_ms: 0, standing: None }
    }
}

impl Push {
    /// The first format that has a command with this meaning.
    pub(super) fn first_format(&self) -> Format {
        self.since().max(if self.is_basic { Format::FIRST } else { Rule::JobOptions.since() })
    }

    /// The generation for which its caller will wait.
    pub(in crate::queue) fn generation(&self) -> Option<u64> {
        self.jobs.first().map(|item| item.generation).filter(|generation| *generation > 0)
    }

    /// Its jobs with their options.
    pub fn submissions(&self) -> impl ExactSizeIterator<Item = &Submission> + Clone {
        self.jobs.iter().map(|item| &item.submission)
    }

    /// The same push with only the jobs at the positions that `keep` accepts.
    #[must_use]
    pub(in crate::queue) fn only(&self, mut keep: impl FnMut(usize) -> bool) -> Self {
        let mut rest = self.clone();
        let mut positions = 0..;
        rest.jobs.retain(|_| positions.next().is_some_and(&mut keep));
        rest
    }

    /// Approximate size in a log entry.
    pub(super) fn size(&self) -> usize {
        let size = |item: &PushItem| {
            let one = &item.submission;
            item.optional_size() + if self.is_basic { one.job.size() } else { one.size() }
        };
        self.jobs.iter().map(size).sum::<usize>() + self.optional_size()
    }

    /// Leaves out `is_follow_up`, which a retry loses on its way through an older node.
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
    pub const fn mark_follow_up(&mut self) {
        if let Self::Enqueue(push) = self {
            push.is_follow_up = true;
        }
    }

    /// Whether it is a push by a running job.
    #[doc(hidden)]
    pub fn is_follow_up(&self) -> bool {
        matches!(self.plain(), Self::Enqueue(push) if push.is_follow_up)
    }

    /// Pushes jobs.
    #[doc(hidden)]
    pub fn push(jobs: Vec<Submission>) -> Self {
        Self::push_items(jobs.into_iter().map(PushItem::from).collect())
    }

    /// The same, with what came with format 4.
    #[doc(hidden)]
    pub fn push_items(jobs: Vec<PushItem>) -> Self {
        Self::Enqueue(Push { jobs, ..Push::default() })
    }

    /// Pushes a job for whose end the caller will wait. `request` is the id of the request, so that a repetition is equal.
    #[doc(hidden)]
    pub fn awaited_push(job: PushItem, request: u128) -> Self {
        let generation = xxhash_rust::xxh3::xxh3_64(&request.to_be_bytes()).max(1);
        Self::push_items(vec![PushItem { generation, ..job }])
    }

    /// Returns jobs to the queue without counting the delivery, at once if the delay is 0.
    #[doc(hidden)]
    pub fn release(receipts: Vec<Receipt>, delay_ms: u64) -> Self {
        if delay_ms == 0 {
            Self::Release { receipts }
        } else {
            Self::Postpone(Postpone { receipts, delay_ms, note: String::new() })
        }
    }

    /// The same, and tells the next consumer why.
    #[doc(hidden)]
    pub fn release_because(receipts: Vec<Receipt>, delay_ms: u64, reason: &str) -> Self {
        let note = crate::text::abridged(&format!("released: {reason}"), crate::queue::ERROR_MAX);
        Self::Postpone(Postpone { receipts, delay_ms, note })
    }

    /// Returns the jobs of a pop whose caller has given up.
    #[doc(hidden)]
    pub const fn abandon(request: u128) -> Self {
        Self::Abandon(Abandon { request })
    }

    /// Pushes jobs in the way that every format has: see [`Push::is_basic`].
    #[doc(hidden)]
    pub fn basic_push(jobs: Vec<NewJob>) -> Self {
        let jobs = jobs.into_iter().map(|job| Submission::from(job).into()).collect();
        Self::Enqueue(Push { jobs, is_basic: true, is_follow_up: false })
    }

    /// Acknowledges jobs.
    #[doc(hidden)]
    pub fn ack(receipts: Vec<Receipt>) -> Self {
        Self::Finish(Ack { receipts, ..Ack::default() })
    }

    /// Acknowledges a job, and keeps its result.
    #[doc(hidden)]
    pub fn ack_with_result(receipt: Receipt, result: JobResult) -> Self {
        Self::Finish(Ack { receipts: vec![receipt], result: Some(result), ..Ack::default() })
    }

    /// Cancels the job that was delivered with a receipt that is stale by now.
    #[doc(hidden)]
    pub fn late_ack(receipt: Receipt) -> Self {
        Self::Finish(Ack { receipts: vec![receipt], is_late: true, ..Ack::default() })
    }
}
