//! The job queue, with leases, fencing tokens and at-least-once delivery. This module does no I/O.
//!
//! [`QueueMachine`] is the queue that the Raft store replicates. The Redis store does the same in
//! Lua, one queue at a time. One test suite runs against both, and random histories are compared.
//!
//! # Time
//! All times are in milliseconds of the store's own clock: cluster time with Raft, Redis `TIME`
//! with Redis. Clients send durations. Only schedules and jobs with an absolute due time (an
//! *instant*) need the wall clock, which comes from Redis or from the last [`Command::SetClock`].
//! Cluster time stops in an outage, so delays and times to live add the time that it has missed.
//!
//! # States of a job
//! A job exists from its push until it is acknowledged or removed. It is always in exactly one
//! state: *ready*, *delayed* (pushed with a delay, or waiting for a retry), *waiting* for its
//! group (which callers see as delayed), *leased*, or *dead*.
//! Ready jobs are delivered by priority, 9 first, and within a priority in the order in which they
//! became ready. A job that is released, or fails its first attempt, goes to the head of its
//! priority if it has no delay. All others go to the tail, so that jobs that keep failing cannot
//! starve the rest. A delayed job becomes ready when it is due.
//!
//! # Rules
//! - **Push**: an id is taken while its job is ready, delayed or leased, and for the dedup window
//!   after the job was acknowledged or became a dead letter. A push with such an id is a duplicate
//!   and changes nothing. A full queue (`max_jobs` of ready, delayed and leased jobs) refuses the job;
//!   with `DropOldest` it first moves its oldest ready job of the lowest priority to the dead
//!   letters (cause "dropped: …"), and refuses only if none is ready.
//! - **Pop** delivers up to `max` ready jobs, limited by `max_in_flight` and the rate. Each
//!   delivery gets the next token of the queue and counts as an attempt. The answer is stored under
//!   the request id until its leases have ended, at most for [`POP_MEMORY_MS`]. A repetition
//!   returns those jobs that are still leased with the same token, with their remaining lease time.
//!   Empty answers are not stored. A pop with `ack` has no lease: its jobs are done immediately. If
//!   the client has disconnected before the answer, the node returns the jobs by the request id.
//!   That does nothing if the client has meanwhile repeated the request, at any node, and so has
//!   the jobs.
//! - **Once**: the answers to a push, to a pop with `ack`, and to commands that set a state, or remove
//!   or move many jobs, are stored for 8 to 16 s. A repetition with the same key changes nothing and
//!   returns the same answer. Since format 7, they are stored until the last repetition has
//!   [expired](crate::protocol::expiry), which is 20 to 28 s, or 12 to 20 s if job ids identify
//!   the request.
//! - **Receipts**: `ack`, `nack`, `reject`, `release` and `extend` work only on a job that is
//!   leased with the receipt's token; other receipts are stale. The last command that ended a lease
//!   is stored with the job (after an ack with its id, for the dedup window): repeating the same
//!   command with the same token returns the same answer.
//! - **Failed deliveries** (nack, expired lease): after `max_attempts` the job moves to the dead
//!   letters. Otherwise it waits for the delay of the nack, or for the backoff after the n-th
//!   attempt: `min(max, base·2^(n-1))`, changed by [`jitter`] by up to a quarter in both
//!   directions. After an expired lease there is no delay. `release` does not count the attempt.
//!   Jobs that return by the same command keep their order. Those whose leases are found expired
//!   together keep their order at the head, and are in push order at the tail.
//! - **Default attempts** (`retries.rs`): if neither a job nor its queue sets `max_attempts`, the
//!   job gets [`DEFAULT_ATTEMPTS`]. It becomes a dead letter earlier if [`EXPIRED_LEASES_MAX`] of
//!   its attempts in a row end with an expired lease, or if a schedule has pushed it and its retry
//!   would not come before the next run. After three expired leases in a row it is a *suspect*. A
//!   queue leases one suspect at a time, and a pop that reaches another one delays it. When the
//!   lease of a suspect ends, the oldest of those delayed suspects returns to the head.
//! - **Leases** end when their time is over. The next command or tick processes expired leases
//!   before it is executed, at most [`SWEEP_MAX`] at a time, oldest first (at the same time, the
//!   smaller token first).
//! - **ttl**: a ready or delayed job whose time to live is over moves to the dead letters (cause
//!   "expired …") instead of being delivered. A leased job does so when its delivery fails or is
//!   released. Since format 3, this also holds if more jobs have expired than one sweep processes:
//!   a pop stops at an expired job and, if it found no other, tells the client to retry
//!   immediately.
//! - **Dead letters** keep payload, errors and cause. They are removed by a redrive (attempts,
//!   errors and ttl start again, at the tail) or by `PurgeDead`. Neither their number nor their age
//!   is limited.
//! - **Purge** removes all ready, delayed and leased jobs. Their ids can be used again immediately.
//!   **Delete** removes the queue with all its data.
//!
//! # Rules since format 3
//! - **If it exists**: see [`IfExists`]. A job that is replaced counts as purged. A successor is
//!   added when its predecessor is done, cancelled or dead, even if the queue is full.
//! - **Groups**: see `groups.rs`. A job that gets a slot becomes ready at the tail of its priority.
//! - **Cancel** and **time limit**: the lease can no longer be extended. It is not cut short,
//!   because the consumer relies on it. A cancelled job is removed when its lease ends, unless it
//!   is acknowledged first. A cancel also removes the successor, and a later push with the same
//!   id becomes the new successor.
//! - **Final states**: whether a job was acknowledged or cancelled is stored with its result, for
//!   the job's retention or else the queue's. If neither is set, it is stored for
//!   [`DEFAULT_RETENTION_MS`], provided that there is a result or the job was cancelled. A new job
//!   with the same id removes the final state.
//! - **Acks** can be retried for 16 s, regardless of the dedup window.
//! - **Queues**: at [`QUEUES_MAX`], a queue that holds nothing but counters is removed to make room
//!   for a new one.
//!
//! # Rules since format 4
//! - **Generations**: an awaited push assigns its job a generation, which is inherited by any job
//!   that replaces or follows it. The job's final state is kept like a result, even if a new job
//!   reuses the id. An id always refers to its latest push: if a pending successor is cancelled,
//!   the id counts as cancelled, regardless of how the running job ends.
//! - A leased job that was **replaced** is not delivered again.
//! - A lookup reports an acknowledged job whose **result is gone** as unknown, even though its id
//!   is still remembered.
//! - The reply to a **pop** is kept while any of its jobs is leased, so that the pop can be retried
//!   or its jobs requeued.
//! - A **late ack** cancels the job that its stale receipt was issued for. It has no effect on a
//!   later job with that id, a dead letter or a job with a successor, or after a later delivery was
//!   nacked or released.
//! - `DropOldest` also drops jobs that wait for their group. A lease keeps its group slot after a
//!   purge.
//!
//! # Rules since format 5
//! - **Trim** removes results and final states before their retention ends, and shortens errors.
//!   Nodes send it when memory is low (`budget.rs`). It never removes a job, a dead letter, a
//!   fence, a remembered id or a stored reply.
//!
//! # Rules since format 6
//! - The commands of one entry share a **budget** for processing due jobs and admitting the jobs of
//!   groups (`machine.rs`), so that no entry takes long.
//! - A job that **returns after a delay** goes to the tail. It used to go to the head, where a few
//!   jobs that kept returning could starve all others.
//! - **Trim** can delete the jobs that `DropOldest` has dropped, and other dead letters if the queue
//!   allows it. It keeps the summary line of an error, and removes the progress of failed jobs.
//!
//! # Rules since format 7
//! - A **successor** keeps the optional fields of its [`NewJob`], such as its TTL after a redrive.
//! - **Nothing is deleted while there is room.** Dead letters and final states used to have limits
//!   (`migrate/queue/history_limits.rs`).
//! - A **dead letter is renamed** to `ID~dead-NUMBER` when a push or a successor takes its id. It
//!   keeps its place among the dead letters. A retry of the command that made it dead gets the same
//!   answer, and its generation still finds it, unless a successor has inherited that. An imported
//!   dead letter is a duplicate of a dead letter of any age, so that an import can be repeated.
//!   A redrive without ids skips renamed dead letters.
//! - A push that **displaces a successor** is answered with `Replaced`.
//!
//! # Invariants
//! - **Q1** Every acknowledged push is later done, dead, explicitly removed, or still in the queue.
//! - **Q2** Only pushed jobs are delivered, with exactly the same payload.
//! - **Q3** A job never has two leases at the same time.
//! - **Q4** A receipt whose lease was lost is refused, whoever uses it.
//! - **Q5** A job is delivered again only after its lease has ended or was given up.
//! - **Q6** At most `max_attempts` deliveries fail; then the job is dead, exactly once.
//! - **Q7** Nothing happens early, on a clock with whole milliseconds: a delay or lease of `n` ms
//!   ends after more than `n - 1` ms. No lower priority is delivered while a higher one is ready.
//! - **Q8** Without faults nothing is delivered twice.
//! - **Q9** One id within the dedup window is one job.
//!
//! # Source
//! Visibility timeout and receipts: Amazon SQS. Unique ids with a window: asynq, SQS FIFO. Dead
//! letters with cause: `RabbitMQ`. Fencing of consumers: M. Burrows, "The Chubby lock service"
//! (OSDI 2006).

mod acked_ids;
mod audit;
mod budget;
mod by_id;
pub(crate) mod bytes;
mod census;
mod check;
mod command;
mod dead;
mod diagnostics;
mod due;
mod ends;
mod execute;
pub mod export;
pub(crate) mod extra;
#[doc(hidden)]
pub mod follow_ups;
pub(crate) mod groups;
pub mod history;
mod id;
mod job;
mod job_result;
mod job_state;
mod jobs;
mod jobs_memory;
mod limits;
mod lookup;
mod machine;
mod memory;
mod outcome;
mod partition;
mod pop;
mod push;
mod query;
mod recent;
pub mod redis;
mod reply_cache;
mod reply_ledger;
mod retries;
mod ring;
mod schedules;
mod settings;
mod settle;
mod snapshot;
pub(crate) mod state;
mod texts;
mod trim;
mod view;

pub use audit::Audit;
pub use budget::Budget;
pub use census::CENSUS_PAGE;
pub use check::check;
pub use command::*;
pub use diagnostics::QueueFacts;
pub use id::{ID_MAX, JobId, Receipt};
pub use limits::{DEDUP_MS, Limits, Overflow};
pub use machine::{Applied, Batch, Dropped, QueueMachine, Request};
pub use memory::{Discarded, Footprint, QueueMemory, find_largest_memory_use};
pub use outcome::*;
pub use partition::{PARTITIONS, partition_of};
pub(crate) use query::{JOBS_PAGE, QUEUES_PAGE};
pub use ring::{Assignment, BEAT_LIFE_MS, Heartbeat};
pub use settings::{DEFAULT_RETENTION_MS, Rate, Settings, SqsSettings};
pub(crate) use settle::{EXPIRED, truncate_error};
pub use snapshot::{SNAPSHOT_VERSION, Snapshot};
pub use trim::Trim;
pub use view::{JobEventCounts, Stats, Totals};

use crate::limits::tunable_limit::TunableLimit;
use crate::lock::DAY_MS;

/// Maximum size of a payload.
pub const PAYLOAD_MAX: usize = 512 * 1024;
/// Maximum size of all headers of a job, names and values.
pub const HEADERS_MAX: usize = 8 * 1024;
/// Maximum priority.
pub const PRIORITY_MAX: u8 = 9;
/// Default maximum number of deliveries. With the default backoff, they span about eight hours.
pub const DEFAULT_ATTEMPTS: u32 = 20;
/// A job with the default attempts becomes a dead letter after this many expired leases in a row.
pub const EXPIRED_LEASES_MAX: u8 = 5;
/// Default lease.
pub const DEFAULT_LEASE_MS: u64 = 30_000;
/// Minimum lease.
pub const LEASE_MIN_MS: u64 = 100;
/// Maximum lease.
pub const LEASE_MAX_MS: u64 = DAY_MS;
/// Maximum time that a pop's reply is stored once none of its jobs is leased.
pub const POP_MEMORY_MS: u64 = 60_000;
/// Maximum delay of a retry, time limit, retention and dedup window: 30 days.
pub const DELAY_MAX_MS: u64 = 30 * DAY_MS;
/// Maximum delay and ttl of a [`NewJob`]: ten years.
pub const LONG_DELAY_MAX_MS: u64 = 3_653 * DAY_MS;
/// The latest allowed instant, in milliseconds since 1970: the end of the year 9999.
pub const INSTANT_MAX_MS: u64 = 253_402_300_799_999;
/// Maximum size of a result.
pub const RESULT_MAX: usize = PAYLOAD_MAX;
/// Maximum size of a progress report.
pub const PROGRESS_MAX: usize = 1_024;
/// Maximum number of distinct fence names in a queue.
pub const FENCES_MAX: usize = 1_000;
/// Maximum number of schedules of a queue.
pub const SCHEDULES_MAX: usize = 1_000;
/// Maximum size of the definition of a schedule.
pub const SCHEDULE_BYTES_MAX: usize = 80 * 1024;
/// Maximum number of jobs in one push or pop, and of receipts or ids in one command.
pub const BATCH_MAX: usize = 1_000;
/// Maximum size of the payloads and headers in one push or pop, so that they fit into a frame.
pub const BATCH_BYTES_MAX: usize = 768 * 1024;
/// Maximum size of the error messages in the answer to one pop.
pub const ERRORS_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a stored error message.
pub const ERROR_MAX: usize = 1_024;
/// Maximum number of stored errors per job; the last ones are kept.
pub const ERRORS_KEPT: usize = 5;
/// Maximum size of a payload in the result of a peek.
pub const PEEK_BYTES: usize = 4_096;
/// Maximum number of expired leases, delays and TTLs that a queue processes before it executes a
/// command.
pub static SWEEP_MAX: TunableLimit = TunableLimit::new("queue: sweep", 1, 1_000);
/// Maximum number of queues.
pub const QUEUES_MAX: usize = 10_000;

/// Applies jitter to a delay, so that jobs that failed together are not retried together.
///
/// The result is three quarters of the delay, plus up to half of it depending on the job and the
/// attempt. Only integer operations that give the same results in Lua are used.
pub fn jitter(pause_ms: u64, id: &JobId, attempt: u32) -> u64 {
    let salt = u64::try_from(id.bits() & 0xffff).unwrap_or(0);
    let part = (salt + u64::from(attempt) * 7_919) % 1_000;
    pause_ms - pause_ms / 4 + pause_ms / 2 * part / 1_000
}

/// Returns the delay before the retry that follows failed delivery number `attempt`.
pub fn backoff_ms(backoff: Backoff, id: &JobId, attempt: u32) -> u64 {
    let doubled = attempt.saturating_sub(1).min(32);
    let pause = backoff.base_ms.saturating_mul(1 << doubled).min(backoff.max_ms);
    jitter(pause, id, attempt)
}
