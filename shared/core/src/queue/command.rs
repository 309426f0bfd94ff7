//! Commands and queries of the queue machine, as they are sent between nodes, written to the log
//! and passed to the stores.
//!
//! Append only: the position of a variant is its number on disk and on the wire (golden-byte
//! tests).
//!
//! `command/rules.rs` defines the properties of each command that clients and nodes need. The state
//! machine and `redis/encode.rs` execute the commands.

mod details;
mod job_change;
mod job_options;
pub(crate) mod nested;
mod new_job;
mod query;
mod records;
mod rules;
mod settings_change;
mod stored_schedule;
mod trace;

use serde::{Deserialize, Serialize};

pub use self::details::{JobDetails, JobEnd, JobLookup, JobResult, QueueDetails};
pub use self::job_change::JobChange;
pub use self::job_options::{Backoff, Fence, History, IfExists, Standing};
pub use self::new_job::{GROUP_HEADER, NewJob, TIMEOUT_HEADER};
pub use self::query::{JobView, Query, QueryResult};
pub use self::records::{Abandon, Ack, Postpone, Push, Suspend};
pub use self::settings_change::SettingsChange;
pub use self::stored_schedule::{ScheduleFilter, ScheduleSwap, StoredSchedule};
pub use self::trace::{TRACEPARENT_HEADER, TRACESTATE_HEADER, TraceContext, is_trace_header};
use super::id::{JobId, Receipt};
use super::limits::Limits;
use super::settings::Settings;
use crate::protocol::name::Name;

/// A command that changes a queue.
///
/// If a reply is lost, the command can be retried for a limited time. Pushes are deduplicated by
/// job id, pops by request id, and commands on a delivery by receipt. For commands that are not
/// idempotent, nodes cache the reply by request id for at least 8 s (see `Once`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds jobs, in order.
    Push(Push),
    /// Delivers jobs on a lease.
    Pop {
        /// Identifies the pop, so that a prompt retry returns the same jobs instead of new ones.
        request: u128,
        /// Maximum number of jobs.
        max: u32,
        /// Lease duration for each job. 0 selects the queue's default.
        lease_ms: u64,
        /// Acknowledge immediately, for at-most-once delivery.
        ack: bool,
        /// Human-readable name of the consumer.
        consumer: Name,
    },
    /// Acknowledges jobs. They are removed, and their ids are remembered for the dedup window.
    Ack(Ack),
    /// Reports jobs as failed. They are retried after a delay, or move to the dead letters.
    Nack {
        /// Receipts of the failed deliveries.
        receipts: Vec<Receipt>,
        /// Delay before the retry, or `None` to use the job's backoff.
        delay_ms: Option<u64>,
        /// Error message, kept with the job.
        error: String,
    },
    /// Moves jobs to the dead letters without further retries.
    Reject {
        /// Receipts of the deliveries to reject.
        receipts: Vec<Receipt>,
        /// Error message, kept with the job.
        error: String,
    },
    /// Returns jobs to the queue without counting the delivery.
    Release {
        /// Receipts of the deliveries to release.
        receipts: Vec<Receipt>,
    },
    /// Extends the leases, counted from now.
    Extend {
        /// Receipts of the deliveries to extend.
        receipts: Vec<Receipt>,
        /// The new lease duration.
        lease_ms: u64,
    },
    /// Stops deliveries until the queue is resumed.
    Pause {
        /// Human-readable reason for the pause.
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
        /// Ids of the dead letters. If empty, the oldest `max` that were not renamed are selected.
        ids: Vec<JobId>,
        /// Maximum number of dead letters to redrive.
        max: u32,
    },
    /// Deletes dead letters permanently.
    PurgeDead {
        /// Ids of the dead letters. If empty, the oldest `max` are selected.
        ids: Vec<JobId>,
        /// Maximum number of dead letters to delete.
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
    Once {
        /// Identifies the request.
        key: u128,
        /// The command to execute.
        #[serde(deserialize_with = "nested::deserialize_command")]
        command: Box<Self>,
    },
    /// Records a consumer's progress. The outcome is `Settled`, and is stale in the same cases as
    /// for `Extend`.
    Progress {
        /// Receipt of the delivery.
        receipt: Receipt,
        /// The progress report, at most 1 KiB.
        text: String,
    },
    /// Changes one job.
    ChangeJob {
        /// Id of the job.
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
        /// Name of the fence.
        name: Option<Name>,
    },
    /// Changes the record of a schedule, and pushes its job. Only nodes send it.
    SwapSchedule(Box<ScheduleSwap>),
    /// Sets the wall-clock time for all queues in a Raft log. It determines when jobs with an
    /// absolute due time become ready. Only the leader sends this command, addressed to any queue.
    /// The outcome is `Set`.
    SetClock {
        /// Milliseconds since 1970, minus cluster time.
        offset_ms: i64,
    },
    /// Changes selected limits and settings. The outcome is `Set`.
    #[doc(hidden)]
    Adjust(Box<SettingsChange>),
    /// Like `Release`, but delays the next delivery.
    #[doc(hidden)]
    Postpone(Postpone),
    /// Like `GiveBack`, but requeues the jobs even if the pop was retried.
    #[doc(hidden)]
    Abandon(Abandon),
    /// Like `Pause`, but also records who paused the queue.
    #[doc(hidden)]
    Suspend(Suspend),
    /// Removes history to free memory. Only nodes send it. The outcome is `Moved`.
    #[doc(hidden)]
    Trim(super::Trim),
}
