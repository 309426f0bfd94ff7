//! Commands and queries of the queue machine, as they are sent between nodes, written to the log
//! and passed to the stores.
//!
//! Append only: the position of a variant is its number on disk and on the wire (golden-byte
//! tests).
//!
//! `command/rules.rs` has all that clients and nodes know of a command. The machine and
//! `redis/encode.rs` execute it.

mod details;
mod job_change;
mod nested;
mod new_job;
mod query;
mod records;
mod rules;
mod settings_change;
mod stored_schedule;
mod submission;
mod superseded;

use serde::{Deserialize, Serialize};

pub use self::details::{JobDetails, JobEnd, JobLookup, JobResult, QueueDetails};
pub use self::job_change::JobChange;
pub use self::new_job::{Backoff, NewJob};
pub use self::query::{JobView, Query, QueryResult};
pub use self::records::{Abandon, Ack, Fire, Postpone, Push, PushItem, Standing, Suspend};
pub use self::settings_change::SettingsChange;
pub use self::stored_schedule::{ScheduleFilter, ScheduleSwap, StoredSchedule};
pub use self::submission::{
    Fence, GROUP_HEADER, History, IfExists, JobOptions, Submission, TIMEOUT_HEADER,
};
use super::id::{JobId, Receipt};
use super::limits::Limits;
use super::settings::Settings;
#[cfg(doc)]
use crate::format::Rule;
use crate::name::Name;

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
        /// Lease of each job; since format 3, 0 is the default of the queue.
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
    /// Since [`Rule::Once`].
    Once {
        /// Identifies the request.
        key: u128,
        /// The command.
        #[serde(deserialize_with = "nested::command")]
        command: Box<Self>,
    },
    /// Adds jobs with options, in order. This and the commands up to `SetClock` came with format 3.
    Submit {
        /// The jobs.
        jobs: Vec<Submission>,
    },
    /// Acknowledges a job, and keeps its result. The outcome is `Settled`.
    Complete {
        /// The delivery.
        receipt: Receipt,
        /// The result.
        result: JobResult,
    },
    /// Notes how far a consumer is. The outcome is `Settled`: stale whenever `Extend` would be.
    Progress {
        /// The delivery.
        receipt: Receipt,
        /// Any text of at most 1 KiB.
        text: String,
    },
    /// Changes one job.
    ChangeJob {
        /// Its id.
        id: JobId,
        /// The change.
        change: JobChange,
    },
    /// Creates the queue if necessary, and sets its settings. The outcome is `Set`.
    Configure {
        /// All settings; they replace the current ones.
        settings: Settings,
    },
    /// Forgets the largest fencing token of a name. The outcome is `Moved`: 1 if there was one.
    ClearFence {
        /// The name.
        name: Option<Name>,
    },
    /// Changes the record of a schedule, and pushes its job. Only nodes send it.
    SwapSchedule(Box<ScheduleSwap>),
    /// Tells all queues in a Raft log the time of day, by which jobs are due that were pushed for
    /// an instant. Only the leader sends it, for any queue. The outcome is `Set`.
    SetClock {
        /// Milliseconds since 1970, minus cluster time.
        offset_ms: i64,
    },
    /// Adds jobs. It supersedes `Push` and `Submit`, which nodes translate to it.
    #[doc(hidden)]
    Enqueue(Push),
    /// Acknowledges jobs. It supersedes `Ack` and `Complete`, which nodes translate to it.
    #[doc(hidden)]
    Finish(Ack),
    /// Changes some limits and settings. The outcome is `Set`. This and the commands up to `Suspend` came with format 4.
    #[doc(hidden)]
    Adjust(Box<SettingsChange>),
    /// A `Release` after which the jobs wait.
    #[doc(hidden)]
    Postpone(Postpone),
    /// A `GiveBack` that also holds if the pop was repeated.
    #[doc(hidden)]
    Abandon(Abandon),
    /// A `SwapSchedule` whose job is late. Only nodes send it.
    #[doc(hidden)]
    Fire(Fire),
    /// A `Pause` that says by whom.
    #[doc(hidden)]
    Suspend(Suspend),
    /// Removes history to free memory. Only nodes send it, since format 5. The outcome is `Moved`.
    #[doc(hidden)]
    Trim(super::Trim),
}
