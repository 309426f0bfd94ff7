//! The one push and the one ack.

use super::{Command, JobResult, NewJob, Submission, WITH_OPTIONS};
use crate::format::Format;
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
}

/// One job of a [`Push`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct PushItem {
    /// The job and the options of format 3.
    pub submission: Submission,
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
}

impl From<Submission> for PushItem {
    fn from(submission: Submission) -> Self {
        Self { submission }
    }
}

impl Push {
    /// The first format that has a command with this meaning.
    pub(super) fn first_format(&self) -> Format {
        self.since().max(if self.is_basic { Format::FIRST } else { WITH_OPTIONS })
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

    pub(super) fn fingerprint(&self, part: &mut impl FnMut(&[u8])) {
        for item in &self.jobs {
            item.submission.fingerprint(part);
            item.hash_optional_fields(part);
        }
        self.hash_optional_fields(part);
    }
}

impl Command {
    /// Pushes jobs.
    #[doc(hidden)]
    pub fn push(jobs: Vec<Submission>) -> Self {
        let jobs = jobs.into_iter().map(PushItem::from).collect();
        Self::Enqueue(Push { jobs, ..Push::default() })
    }

    /// Pushes jobs in the way that every format has: see [`Push::is_basic`].
    #[doc(hidden)]
    pub fn basic_push(jobs: Vec<NewJob>) -> Self {
        let jobs = jobs.into_iter().map(|job| Submission::from(job).into()).collect();
        Self::Enqueue(Push { jobs, is_basic: true })
    }

    /// Acknowledges jobs.
    #[doc(hidden)]
    pub fn ack(receipts: Vec<Receipt>) -> Self {
        Self::Finish(Ack { receipts, ..Ack::default() })
    }

    /// Acknowledges a job, and keeps its result.
    #[doc(hidden)]
    pub fn ack_with_result(receipt: Receipt, result: JobResult) -> Self {
        Self::Finish(Ack { receipts: vec![receipt], result: Some(result) })
    }
}
