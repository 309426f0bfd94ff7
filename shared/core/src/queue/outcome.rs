//! Outcomes of the queue machine, as they are sent between nodes and passed between the stores.
//!
//! Append only: the position of a variant is its number on the wire (golden-byte tests).

use serde::{Deserialize, Serialize};

use super::Command;
use super::id::Receipt;
use crate::protocol::fault::{Code, Fault};

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Outcome of `Push`, in the order of the jobs.
    Pushed(Vec<Pushed>),
    /// Outcome of `Pop`.
    Popped(Popped),
    /// Outcome of `Ack`, `Nack`, `Reject`, `Release` and `Extend`, in the order of the receipts.
    Settled(Vec<Settled>),
    /// Outcome of `Pause`, `Resume` and `Limit`.
    Set,
    /// Outcome of `Purge`, `Redrive`, `PurgeDead` and `GiveBack`: the number of jobs.
    Moved(u64),
    /// The command violates a rule; the text contains the value and the rule. Nothing was changed.
    Invalid(String),
    /// A limit was reached; the text names it. Nothing was changed.
    LimitReached(String),
    /// Outcome of `ChangeJob`.
    JobChanged {
        /// The job's previous state, or `None` if the job is not in the queue.
        before: Option<State>,
        /// False if the change is not possible in that state.
        is_changed: bool,
    },
    /// Outcome of `SwapSchedule`. False means that the record had another stamp, and nothing
    /// changed.
    Swapped(bool),
    /// Outcome of a push of one job that the caller will wait for.
    #[doc(hidden)]
    Awaited {
        pushed: Pushed,
        /// The generation to wait for. This is 0 if the push was refused, or if the job has already
        /// ended and no final state with a generation is stored.
        #[doc(hidden)]
        generation: u64,
    },
}

impl Outcome {
    /// Converts `Awaited` to a `Pushed` outcome and its generation. Other outcomes are returned
    /// unchanged, with generation 0.
    #[doc(hidden)]
    pub fn with_generation(self) -> (Self, u64) {
        let Self::Awaited { pushed, generation } = self else { return (self, 0) };
        (Self::Pushed(vec![pushed]), generation)
    }

    /// Converts an `Invalid` or `LimitReached` outcome to an error.
    ///
    /// # Errors
    /// `InvalidArgument` or `LimitReached`.
    #[inline]
    #[doc(hidden)]
    pub fn into_result(self) -> Result<Self, Fault> {
        match self {
            Self::Invalid(why) => Err(Fault::new(Code::InvalidArgument, why)),
            Self::LimitReached(why) => Err(Fault::new(Code::LimitReached, why)),
            Self::Pushed(_)
            | Self::Popped(_)
            | Self::Settled(_)
            | Self::Set
            | Self::Moved(_)
            | Self::JobChanged { .. }
            | Self::Swapped(_)
            | Self::Awaited { .. } => Ok(self),
        }
    }

    /// Returns the error code for the metrics, if the command or a part of it was refused.
    #[doc(hidden)]
    pub fn refusal(&self) -> Option<Code> {
        match self {
            Self::Invalid(_) => Some(Code::InvalidArgument),
            Self::LimitReached(_) => Some(Code::LimitReached),
            Self::Pushed(jobs) => jobs.iter().find_map(Pushed::refusal),
            Self::Awaited { pushed, .. } => pushed.refusal(),
            Self::Settled(all) => all.contains(&Settled::Stale).then_some(Code::Conflict),
            Self::JobChanged { before: None, .. } => Some(Code::NotFound),
            Self::JobChanged { is_changed, .. } => (!is_changed).then_some(Code::Conflict),
            Self::Popped(_) | Self::Set | Self::Moved(_) | Self::Swapped(_) => None,
        }
    }

    /// Counts what `command` has done to jobs, for the metrics.
    #[doc(hidden)]
    pub fn job_counts(&self, command: &Command) -> JobCounts {
        let mut counts = JobCounts::default();
        match self {
            Self::Pushed(jobs) => {
                for job in jobs {
                    match job {
                        Pushed::Created | Pushed::Replaced | Pushed::Follows => counts.pushed += 1,
                        Pushed::Duplicate { .. } => counts.duplicate += 1,
                        Pushed::Refused(_) | Pushed::StaleFence(_) => counts.refused += 1,
                    }
                }
            }
            Self::Awaited { .. } => return self.clone().with_generation().0.job_counts(command),
            Self::Popped(popped) => counts.delivered = popped.jobs.len(),
            Self::Settled(all) => {
                let count = |what| all.iter().filter(|one| **one == what).count();
                if command.returns_jobs() {
                    counts.returned = count(Settled::Done);
                }
                counts.stale = count(Settled::Stale);
            }
            Self::Swapped(is_swapped) => {
                let pushes = matches!(command, Command::SwapSchedule(swap) if swap.job.is_some());
                counts.pushed = usize::from(*is_swapped && pushes);
            }
            Self::Set
            | Self::Moved(_)
            | Self::Invalid(_)
            | Self::LimitReached(_)
            | Self::JobChanged { .. } => {}
        }
        counts
    }
}

/// The job events that can be counted from an outcome. The store reports all other events.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobCounts {
    /// Jobs added to the queue.
    pub pushed: usize,
    /// Jobs that were pushed with an id already in use.
    pub duplicate: usize,
    /// Jobs refused, for example because the queue was full.
    pub refused: usize,
    /// Jobs delivered to a consumer.
    pub delivered: usize,
    /// Jobs that failed or were released, and will be delivered again.
    pub returned: usize,
    /// Receipts that were used after their lease was lost.
    pub stale: usize,
}

/// The result of pushing a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pushed {
    /// The job was added.
    Created,
    /// The id is already used: the job is ready, delayed or leased, or was acknowledged or became a
    /// dead letter within the dedup window.
    Duplicate {
        /// The state of the existing job.
        state: State,
    },
    /// The queue is full; the text names the limit. The job was not added.
    Refused(String),
    /// The job took the place of one with the same id that will now never run: a ready or delayed
    /// job, or one that was to follow the current job.
    Replaced,
    /// The job will be added when the existing job with the same id ends.
    Follows,
    /// The queue has seen this larger fencing token. The job was not added.
    StaleFence(u64),
}

impl Pushed {
    /// Returns whether the queue accepted the job.
    pub const fn is_accepted(&self) -> bool {
        matches!(self, Self::Created | Self::Replaced | Self::Follows)
    }

    const fn refusal(&self) -> Option<Code> {
        match self {
            Self::Refused(_) => Some(Code::LimitReached),
            Self::StaleFence(_) => Some(Code::Conflict),
            Self::Created | Self::Duplicate { .. } | Self::Replaced | Self::Follows => None,
        }
    }
}

/// The state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum State {
    /// The job can be delivered.
    Ready,
    /// The job is not due yet: it was pushed with a delay, or waits for a retry or for its group.
    Delayed,
    /// The job is leased to a consumer.
    Leased,
    /// The job is a dead letter.
    Dead,
    /// The job was acknowledged, and its id is still remembered.
    Done,
}

impl State {
    /// Returns the state's name in JSON, tables and arguments.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Delayed => "delayed",
            Self::Leased => "leased",
            Self::Dead => "dead",
            Self::Done => "done",
        }
    }
}

/// The result of a pop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Popped {
    /// The jobs, in order.
    pub jobs: Vec<Delivery>,
    /// The reason of the pause, if the queue is paused and nothing was delivered.
    pub paused: Option<String>,
    /// If no job was delivered, the milliseconds until another pop may get one without a new push.
    pub next_ms: Option<u64>,
}

impl Popped {
    /// Shortens error messages if many jobs have long ones: a frame has room for
    /// [`ERRORS_BYTES_MAX`](super::ERRORS_BYTES_MAX) of them besides the jobs.
    pub fn shorten_errors(&mut self) {
        let errors = || self.jobs.iter().filter_map(|job| job.last_error.as_ref());
        let all: usize = errors().map(String::len).sum();
        if all <= super::ERRORS_BYTES_MAX {
            return;
        }
        let each = super::ERRORS_BYTES_MAX / errors().count().max(1);
        for error in self.jobs.iter_mut().filter_map(|job| job.last_error.as_mut()) {
            error.truncate(super::settle::truncate_at_char_boundary(error, each).len());
        }
    }
}

/// A delivered job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The receipt, which later commands for this delivery require.
    pub receipt: Receipt,
    /// The job's payload.
    #[serde(with = "super::bytes")]
    pub payload: Vec<u8>,
    /// The job's priority.
    pub priority: u8,
    /// Number of this delivery, from 1.
    pub attempt: u32,
    /// Maximum number of deliveries, or 0 for no limit.
    pub max_attempts: u32,
    /// Time until the lease ends.
    pub lease_ms: u64,
    /// Time since the push.
    pub age_ms: u64,
    /// The job's headers.
    pub headers: Vec<(String, String)>,
    /// Error message of the last failed delivery.
    pub last_error: Option<String>,
}

impl Delivery {
    /// Returns whether the lease of the last failed delivery expired. Both stores keep only the
    /// text of that error, which is part of the stored format.
    pub(crate) fn follows_expired_lease(&self) -> bool {
        let is_expiry = |text: &str| text.starts_with("the lease ") && text.ends_with(" ran out");
        self.last_error.as_deref().is_some_and(is_expiry)
    }
}

/// The result of a command for one receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settled {
    /// The command was executed, now or earlier.
    Done,
    /// The job failed for the last time, or its time to live was over: it moved to the dead
    /// letters.
    Dead,
    /// The lease was lost, or the receipt was never valid. Nothing was changed.
    Stale,
}
