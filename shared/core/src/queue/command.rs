//! Commands and queries of the queue machine, as they are sent between nodes, written to the log
//! and passed to the stores.
//!
//! Append only: the position of a variant is its number on disk and on the wire (golden-byte
//! tests).

mod query;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::query::{JobView, Query, QueryResult};
use super::POP_MEMORY_MS;
use super::id::{JobId, Receipt};
use super::limits::{DEDUP_MS, Limits};
use super::reply_cache::SLICE_MS;
use crate::format::Format;
use crate::name::Name;

/// A new job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewJob {
    /// Identifies the job: pushing the same id again within the dedup window does not add a second
    /// job.
    pub id: JobId,
    /// Any data of at most [`PAYLOAD_MAX`](super::PAYLOAD_MAX) bytes.
    #[serde(with = "super::bytes")]
    pub payload: Vec<u8>,
    /// 0 to 9; jobs with 9 are delivered first.
    pub priority: u8,
    /// Delay before the first delivery; 0: none.
    pub delay_ms: u64,
    /// Maximum number of deliveries, after which the job moves to the dead letters; 0: no limit.
    pub max_attempts: u32,
    /// Delays before retries.
    pub backoff: Backoff,
    /// Time after the push at which an unfinished job moves to the dead letters; 0: never.
    pub ttl_ms: u64,
    /// Headers for the consumer.
    pub headers: Vec<(String, String)>,
}

/// Delays before retries: doubled each time, with a jitter of up to a quarter in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// Delay after the first failure; 0: none.
    pub base_ms: u64,
    /// Maximum delay.
    pub max_ms: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { base_ms: 1_000, max_ms: 3_600_000 }
    }
}

/// Commands that change a queue. After a lost answer they can be repeated for a while: a push has
/// its ids, a pop its request id, a receipt remembers the last command, and the answers to the others
/// are kept under the id of their request for 8 s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds jobs, in order.
    Push {
        /// The jobs.
        jobs: Vec<NewJob>,
    },
    /// Delivers jobs on a lease.
    Pop {
        /// Identifies the pop: a repetition returns the same jobs while their leases last.
        request: u128,
        /// Maximum number of jobs.
        max: u32,
        /// Lease of each job.
        lease_ms: u64,
        /// Acknowledge immediately, for at-most-once delivery.
        ack: bool,
        /// Name of the consumer, for people.
        consumer: Name,
    },
    /// Acknowledges jobs. They are removed, and their ids are remembered for the dedup window.
    Ack {
        /// The deliveries.
        receipts: Vec<Receipt>,
    },
    /// Reports jobs as failed. They are retried after a delay, or move to the dead letters.
    Nack {
        /// The deliveries.
        receipts: Vec<Receipt>,
        /// The delay; `None`: the job's backoff.
        delay_ms: Option<u64>,
        /// Error message, kept with the job.
        error: String,
    },
    /// Moves jobs to the dead letters without further retries.
    Reject {
        /// The deliveries.
        receipts: Vec<Receipt>,
        /// Error message, kept with the job.
        error: String,
    },
    /// Returns jobs to the queue without counting the delivery.
    Release {
        /// The deliveries.
        receipts: Vec<Receipt>,
    },
    /// Extends the leases, counted from now.
    Extend {
        /// The deliveries.
        receipts: Vec<Receipt>,
        /// The new length.
        lease_ms: u64,
    },
    /// Stops deliveries until the queue is resumed.
    Pause {
        /// The reason, for people.
        reason: String,
    },
    /// Resumes deliveries.
    Resume,
    /// Removes all jobs except the dead letters. Their leases are lost.
    Purge,
    /// Sets the limits.
    Limit {
        /// All limits; they replace the current ones.
        limits: Limits,
    },
    /// Puts dead letters back into the queue as new jobs with their old ids.
    Redrive {
        /// Ids of the jobs; empty: the oldest `max`.
        ids: Vec<JobId>,
        /// Maximum number.
        max: u32,
    },
    /// Deletes dead letters permanently.
    PurgeDead {
        /// Ids of the jobs; empty: the oldest `max`.
        ids: Vec<JobId>,
        /// Maximum number.
        max: u32,
    },
    /// Returns the jobs of a pop whose answer nobody received, without counting the delivery. Does
    /// nothing if the pop was repeated meanwhile. The request id is forgotten.
    GiveBack {
        /// Request id of the pop.
        request: u128,
    },
    /// Removes the queue with all its data: jobs, dead letters, remembered ids, limits, pause and
    /// counters. Leases on its jobs are lost.
    Delete,
    /// Executes a command once: if it is repeated with the same key, the first answer is returned.
    /// Nodes create it from the requests of clients, see [`Command::once`]; clients do not send it.
    /// Since [`WITH_ONCE`].
    Once {
        /// Identifies the request.
        key: u128,
        /// The command.
        command: Box<Self>,
    },
}

/// The minimum active format for [`Command::Once`] in a log.
#[doc(hidden)]
pub const WITH_ONCE: Format = Format(2);

impl NewJob {
    fn fingerprint(&self, part: &mut impl FnMut(&[u8])) {
        part(self.id.as_str().as_bytes());
        part(&self.payload);
        for (name, value) in &self.headers {
            part(name.as_bytes());
            part(value.as_bytes());
        }
        let Backoff { base_ms, max_ms } = self.backoff;
        for number in [self.delay_ms, self.ttl_ms, base_ms, max_ms] {
            part(&number.to_be_bytes());
        }
        part(&self.max_attempts.to_be_bytes());
        part(&[self.priority]);
    }
}

impl Command {
    /// Wraps the command in [`Command::Once`] if repeating it would have another result. `request`
    /// is the request id, which stays the same when the request is forwarded; another command with
    /// the same id is another request.
    #[must_use]
    #[doc(hidden)]
    pub fn once(self, queue: &Name, request: u128) -> Self {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        hash.update(&request.to_be_bytes());
        hash.update(queue.as_str().as_bytes());
        let needs_a_name = self.fingerprint(|part| {
            hash.update(&part.len().to_be_bytes());
            hash.update(part);
        });
        if !needs_a_name {
            return self;
        }
        Self::Once { key: hash.digest128(), command: Box::new(self) }
    }

    /// Passes the parts that distinguish this command from others with the same request id. Returns
    /// false if the command can be repeated without [`Command::Once`].
    fn fingerprint(&self, mut part: impl FnMut(&[u8])) -> bool {
        match self {
            Self::Push { jobs } => jobs.iter().for_each(|job| job.fingerprint(&mut part)),
            Self::Redrive { ids, max } | Self::PurgeDead { ids, max } => {
                part(&[u8::from(matches!(self, Self::Redrive { .. }))]);
                part(&max.to_be_bytes());
                for id in ids {
                    part(id.as_str().as_bytes());
                }
            }
            Self::Purge => part(b"purge"),
            Self::Delete => part(b"delete"),
            Self::Pop { max, ack: true, .. } => part(&max.to_be_bytes()),
            // A late retry of these would overwrite a newer setting.
            Self::Pause { reason } => [&b"pause"[..], reason.as_bytes()].into_iter().for_each(part),
            Self::Resume => part(b"resume"),
            // Clients fill in the limits that they leave as they are, so a repetition may have others.
            Self::Limit { .. } => part(b"limit"),
            Self::Pop { .. }
            | Self::Ack { .. }
            | Self::Nack { .. }
            | Self::Reject { .. }
            | Self::Release { .. }
            | Self::Extend { .. }
            | Self::GiveBack { .. }
            | Self::Once { .. } => return false,
        }
        true
    }

    /// The command, without [`Command::Once`].
    #[doc(hidden)]
    pub fn plain(&self) -> &Self {
        if let Self::Once { command, .. } = self { command } else { self }
    }

    /// How long after its execution a repetition has no second effect.
    #[doc(hidden)]
    pub const fn known_for(&self) -> Duration {
        Duration::from_millis(match self {
            // By the ids of its jobs. A queue can give that up, with a shorter dedup window.
            Self::Push { .. } => DEDUP_MS,
            // With a shorter lease it is forgotten earlier, but then its jobs have returned.
            Self::Pop { ack: false, .. } => POP_MEMORY_MS,
            Self::Pop { ack: true, .. }
            | Self::Pause { .. }
            | Self::Resume
            | Self::Limit { .. }
            | Self::Purge
            | Self::Delete
            | Self::Redrive { .. }
            | Self::PurgeDead { .. }
            | Self::Once { .. } => SLICE_MS,
            // These refer to one delivery, and receipts are never reused.
            Self::Ack { .. }
            | Self::Nack { .. }
            | Self::Reject { .. }
            | Self::Release { .. }
            | Self::Extend { .. }
            | Self::GiveBack { .. } => return Duration::MAX,
        })
    }

    /// Whether a client may repeat it by itself after a lost answer. Not those that remove or move many
    /// jobs: nodes of earlier versions ignore their ids.
    pub const fn may_repeat(&self) -> bool {
        !matches!(self, Self::Purge | Self::Redrive { .. } | Self::PurgeDead { .. } | Self::Delete)
    }

    /// The number of jobs or receipts in it; 1 for a command without a list.
    pub const fn items(&self) -> usize {
        match self {
            Self::Push { jobs } => jobs.len(),
            Self::Ack { receipts }
            | Self::Nack { receipts, .. }
            | Self::Reject { receipts, .. }
            | Self::Release { receipts }
            | Self::Extend { receipts, .. } => receipts.len(),
            Self::Pop { .. }
            | Self::Pause { .. }
            | Self::Resume
            | Self::Purge
            | Self::Delete
            | Self::Limit { .. }
            | Self::Redrive { .. }
            | Self::PurgeDead { .. }
            | Self::GiveBack { .. } => 1,
            Self::Once { command, .. } => command.items(),
        }
    }

    /// For a command that moves dead letters: the command for at most `max` more, without the ids that
    /// were gone `through`, and with the next key. `None` for other commands, or if no id remains.
    pub(super) fn rest(&self, through: usize, max: u32) -> Option<Self> {
        if let Self::Once { key, command } = self {
            let command = Box::new(command.rest(through, max)?);
            return Some(Self::Once { key: key.wrapping_add(1), command });
        }
        let (Self::Redrive { ids: all, .. } | Self::PurgeDead { ids: all, .. }) = self else {
            return None;
        };
        let gone: BTreeSet<&JobId> = all.iter().take(through).collect();
        let ids: Vec<JobId> = all.iter().filter(|id| !gone.contains(id)).cloned().collect();
        // Without ids it would be a command for the oldest.
        if ids.is_empty() && !all.is_empty() {
            return None;
        }
        let redrives = matches!(self, Self::Redrive { .. });
        Some(if redrives { Self::Redrive { ids, max } } else { Self::PurgeDead { ids, max } })
    }

    /// For a command that may move jobs to the dead letters, or that is sent together with one: the
    /// command for some of its receipts. `None` for other commands, or if there are none.
    #[must_use]
    #[doc(hidden)]
    pub fn part(&self, some: Range<usize>) -> Option<Self> {
        let left = |all: &[Receipt]| Some(all.get(some)?.to_vec()).filter(|l| !l.is_empty());
        if let Self::Nack { receipts, delay_ms, error } = self {
            let (receipts, error) = (left(receipts)?, error.clone());
            Some(Self::Nack { receipts, delay_ms: *delay_ms, error })
        } else if let Self::Reject { receipts, error } = self {
            Some(Self::Reject { receipts: left(receipts)?, error: error.clone() })
        } else if let Self::Release { receipts } = self {
            Some(Self::Release { receipts: left(receipts)? })
        } else if let Self::Extend { receipts, lease_ms } = self {
            Some(Self::Extend { receipts: left(receipts)?, lease_ms: *lease_ms })
        } else {
            None
        }
    }

    /// Maximum number of jobs that it affects.
    pub fn touches(&self) -> usize {
        if let Self::Pop { max, .. } | Self::Redrive { max, .. } | Self::PurgeDead { max, .. } =
            self.plain()
        {
            return usize::try_from(*max).unwrap_or(usize::MAX);
        }
        self.items()
    }

    /// Approximate size in a log entry.
    pub fn size(&self) -> usize {
        let receipts = |list: &[Receipt]| list.iter().map(|r| r.id.as_str().len() + 12).sum();
        let ids = |list: &[JobId]| list.iter().map(|id| id.as_str().len() + 2).sum();
        let variable: usize = match self {
            Self::Push { jobs } => jobs.iter().map(NewJob::size).sum(),
            Self::Pop { consumer, .. } => consumer.as_str().len(),
            Self::Ack { receipts: list }
            | Self::Release { receipts: list }
            | Self::Extend { receipts: list, .. } => receipts(list),
            Self::Nack { receipts: list, error, .. } | Self::Reject { receipts: list, error } => {
                let of_list: usize = receipts(list);
                of_list + error.len()
            }
            Self::Pause { reason } => reason.len(),
            Self::Redrive { ids: list, .. } | Self::PurgeDead { ids: list, .. } => ids(list),
            Self::Resume
            | Self::Purge
            | Self::Delete
            | Self::Limit { .. }
            | Self::GiveBack { .. } => 0,
            Self::Once { command, .. } => command.size(),
        };
        variable + 64
    }
}

impl NewJob {
    /// Approximate size in a log entry.
    pub fn size(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(n, v)| n.len() + v.len() + 4).sum();
        self.payload.len() + headers + self.id.as_str().len() + 64
    }
}
