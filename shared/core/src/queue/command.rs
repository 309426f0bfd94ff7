//! Commands and queries of the queue machine, as they are sent between nodes, written to the log
//! and passed to the stores.
//!
//! Append only: the position of a variant is its number on disk and on the wire (golden-byte
//! tests).
//!
//! All that clients and nodes know of a command is in this file. The machine and
//! `redis/encode.rs` execute it.

mod new_job;
mod query;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::new_job::{Backoff, NewJob};
pub use self::query::{JobView, Query, QueryResult};
use super::POP_MEMORY_MS;
use super::check::{
    check_count, check_delay, check_jobs, check_lease, check_limits, check_text, invalid,
};
use super::id::{JobId, Receipt};
use super::limits::{DEDUP_MS, Limits};
use super::reply_cache::SLICE_MS;
use crate::access::Right;
use crate::fault::Fault;
use crate::format::Format;
use crate::name::Name;
use crate::spec::{Idempotency, RequestKind, Spec};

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

/// The idempotency of commands that nodes wrap in [`Command::Once`].
const WITHIN_ONCE: Idempotency = Idempotency::for_ms(SLICE_MS);

/// The jobs that a command is about.
enum Items<'a> {
    /// New jobs.
    Jobs(&'a [NewJob]),
    /// Deliveries that end, or are extended.
    Receipts(&'a [Receipt]),
    /// Deliveries whose jobs go back into the queue, unless they move to the dead letters.
    Returned(&'a [Receipt]),
    /// At most so many jobs: those with these ids or, without ids, the next ones.
    UpTo(u32, &'a [JobId]),
    /// It has no list and no maximum.
    None,
}

// A new command needs an arm in each match of this block, and in `check`.
impl Command {
    /// The description of the command.
    #[inline]
    #[doc(hidden)]
    pub const fn spec(&self) -> Spec {
        use Idempotency::{Idempotent, NotIdempotent};
        use RequestKind::{Manage, Pop, Push, Settle};
        use Right::{Admin, Writer};
        const FIRST: Format = Format::FIRST;
        match self {
            // Deduplicated by the ids of its jobs, unless the queue has a shorter dedup window.
            Self::Push { .. } => {
                Spec::new("queue push", Writer, Push, Idempotency::for_ms(DEDUP_MS), FIRST)
                    .adds_data()
            }
            // With a shorter lease it is forgotten earlier, but then its jobs have returned.
            Self::Pop { ack: false, .. } => {
                Spec::new("queue pop", Writer, Pop, Idempotency::for_ms(POP_MEMORY_MS), FIRST)
            }
            Self::Pop { ack: true, .. } => Spec::new("queue pop", Writer, Pop, WITHIN_ONCE, FIRST),
            // These refer to one delivery, and receipts are never reused.
            Self::Ack { .. } => Spec::new("queue ack", Writer, Settle, Idempotent, FIRST),
            Self::Nack { .. } => Spec::new("queue nack", Writer, Settle, Idempotent, FIRST),
            Self::Reject { .. } => Spec::new("queue reject", Writer, Settle, Idempotent, FIRST),
            Self::Release { .. } => Spec::new("queue release", Writer, Settle, Idempotent, FIRST),
            Self::Extend { .. } => Spec::new("queue extend", Writer, Settle, Idempotent, FIRST),
            Self::GiveBack { .. } => {
                Spec::new("queue give-back", Writer, Settle, Idempotent, FIRST)
            }
            Self::Pause { .. } => Spec::new("queue pause", Admin, Manage, WITHIN_ONCE, FIRST),
            Self::Resume => Spec::new("queue resume", Admin, Manage, WITHIN_ONCE, FIRST),
            Self::Limit { .. } => Spec::new("queue limit", Admin, Manage, WITHIN_ONCE, FIRST),
            // These remove or move many jobs, and nodes of format 1 do not deduplicate them.
            Self::Purge => Spec::new("queue purge", Admin, Manage, NotIdempotent, FIRST),
            Self::Delete => Spec::new("queue delete", Admin, Manage, NotIdempotent, FIRST),
            Self::Redrive { .. } => {
                Spec::new("queue dlq redrive", Writer, Manage, NotIdempotent, FIRST)
            }
            Self::PurgeDead { .. } => {
                Spec::new("queue dlq purge", Admin, Manage, NotIdempotent, FIRST)
            }
            // Refused if a client sends it.
            Self::Once { .. } => {
                Spec::new("queue once", Admin, Manage, WITHIN_ONCE, WITH_ONCE).unaudited()
            }
        }
    }

    /// The jobs that it is about, and its text.
    #[inline]
    const fn contents(&self) -> (Items<'_>, &str) {
        match self {
            Self::Push { jobs } => (Items::Jobs(jobs.as_slice()), ""),
            Self::Pop { max, .. } => (Items::UpTo(*max, &[]), ""),
            Self::Ack { receipts } | Self::Extend { receipts, .. } => {
                (Items::Receipts(receipts.as_slice()), "")
            }
            Self::Nack { receipts, error, .. } | Self::Reject { receipts, error } => {
                (Items::Returned(receipts.as_slice()), error.as_str())
            }
            Self::Release { receipts } => (Items::Returned(receipts.as_slice()), ""),
            Self::Redrive { ids, max } | Self::PurgeDead { ids, max } => {
                (Items::UpTo(*max, ids.as_slice()), "")
            }
            Self::Pause { reason } => (Items::None, reason.as_str()),
            Self::Resume
            | Self::Purge
            | Self::Delete
            | Self::Limit { .. }
            | Self::GiveBack { .. } => (Items::None, ""),
            Self::Once { command, .. } => command.contents(),
        }
    }

    /// Passes the parts that distinguish this command from others with the same request id. Returns
    /// false if the command can be repeated without [`Command::Once`]; one that is [`WITHIN_ONCE`] or
    /// not idempotent cannot.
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
}

/// Checks a command against the limits that do not depend on the state. A node calls it before it
/// passes the command to a store. The machine checks again, and answers `Invalid`.
///
/// # Errors
/// `InvalidArgument`, or `LimitReached` if something is too large. The message contains the value.
pub fn check(command: &Command) -> Result<(), Fault> {
    match command {
        Command::Push { jobs } => check_jobs(jobs),
        Command::Pop { max, lease_ms, .. } => {
            if *max == 0 {
                return Err(invalid("a pop cannot ask for 0 jobs", "ask for 1 to 1000"));
            }
            check_count("jobs in one pop:", usize::try_from(*max).unwrap_or(usize::MAX))?;
            check_lease(*lease_ms)
        }
        Command::Ack { receipts } | Command::Release { receipts } => {
            check_count("receipts:", receipts.len())
        }
        Command::Nack { receipts, delay_ms, error } => {
            check_count("receipts:", receipts.len())?;
            check_delay("the delay", delay_ms.unwrap_or(0))?;
            check_text("the error", error)
        }
        Command::Reject { receipts, error } => {
            check_count("receipts:", receipts.len())?;
            check_text("the error", error)
        }
        Command::Extend { receipts, lease_ms } => {
            check_count("receipts:", receipts.len())?;
            check_lease(*lease_ms)
        }
        Command::Pause { reason } => check_text("the reason", reason),
        Command::Limit { limits } => check_limits(limits),
        Command::Redrive { ids, max } | Command::PurgeDead { ids, max } => {
            if *max == 0 {
                return Err(invalid("the maximum number of dead letters is 0", "use at least 1"));
            }
            check_count("dead letters:", usize::try_from(*max).unwrap_or(usize::MAX))?;
            check_count("ids:", ids.len())
        }
        Command::Resume | Command::Purge | Command::Delete | Command::GiveBack { .. } => Ok(()),
        Command::Once { command, .. } if matches!(**command, Command::Once { .. }) => {
            Err(invalid("a Once command contains another one", "use only one"))
        }
        Command::Once { command, .. } => check(command),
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

    /// The command, without [`Command::Once`].
    #[doc(hidden)]
    pub fn plain(&self) -> &Self {
        if let Self::Once { command, .. } = self { command } else { self }
    }

    /// How long after its execution a node can send it again without a second effect.
    #[doc(hidden)]
    pub const fn known_for(&self) -> Duration {
        // Clients do not retry these, but nodes do, inside `Once`.
        if self.may_repeat() { self.spec().idempotency.window() } else { WITHIN_ONCE.window() }
    }

    /// Whether a client may repeat it by itself after a lost answer.
    pub const fn may_repeat(&self) -> bool {
        !matches!(self.spec().idempotency, Idempotency::NotIdempotent)
    }

    /// The number of jobs or receipts in it; 1 for a command without a list.
    pub const fn items(&self) -> usize {
        match self.contents().0 {
            Items::Jobs(jobs) => jobs.len(),
            Items::Receipts(receipts) | Items::Returned(receipts) => receipts.len(),
            Items::UpTo(..) | Items::None => 1,
        }
    }

    /// Maximum number of jobs that it affects.
    pub fn touches(&self) -> usize {
        let Items::UpTo(max, _) = self.contents().0 else { return self.items() };
        usize::try_from(max).unwrap_or(usize::MAX)
    }

    /// Approximate size in a log entry.
    pub fn size(&self) -> usize {
        let (items, text) = self.contents();
        let listed: usize = match items {
            Items::Jobs(jobs) => jobs.iter().map(NewJob::size).sum(),
            Items::Receipts(receipts) | Items::Returned(receipts) => {
                receipts.iter().map(|receipt| receipt.id.as_str().len() + 12).sum()
            }
            Items::UpTo(_, ids) => ids.iter().map(|id| id.as_str().len() + 2).sum(),
            Items::None => 0,
        };
        // A name cannot be read in `contents`, which is const.
        let consumer =
            if let Self::Pop { consumer, .. } = self.plain() { consumer.as_str() } else { "" };
        listed + text.len() + consumer.len() + 64
    }

    /// Whether a receipt that it settles puts the job back into the queue.
    pub(super) const fn returns_jobs(&self) -> bool {
        matches!(self.contents().0, Items::Returned(_))
    }
}
