//! Queues the commands that wait for Redis, and batches them into script calls.

use std::sync::Arc;

use dsync::api::{Durability, Expiry};
use dsync_core::collections::priority_queue::{Lanes, Priority};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::Kind;
use dsync_core::queue::{BATCH_MAX, Command, Outcome};
use futures::FutureExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

/// Maximum number of commands in one call. Larger batches are not faster, and delay other clients
/// of that Redis.
const CALL_COMMANDS: usize = 200;
/// Size after which no further command is added to a call.
const CALL_BYTES: usize = 512 * 1024;
/// Maximum number of commands of one priority in a queue's backlog.
pub(super) const BACKLOG: usize = 4_096;
/// Minimum number of bytes charged for a call that counts toward the [`Window`], because Redis may
/// fsync once per call.
const CALL_COST_MIN: usize = 8 * 1024;

pub(super) type CommandResult = Result<(Outcome, Durability), CausedFault>;

/// The time limits of a command, or of a call.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Timing {
    /// When the caller stops waiting. Only set for pops.
    pub(super) deadline: Option<Instant>,
    /// When the request expires.
    pub(super) expires: Option<Instant>,
}

impl Timing {
    /// Returns the earliest limits of `jobs`. If one passes, the commands with later limits are
    /// retried.
    pub(super) fn earliest(jobs: &[Job]) -> Self {
        Self {
            deadline: jobs.iter().filter_map(|job| job.timing.deadline).min(),
            expires: jobs.iter().filter_map(|job| job.timing.expires).min(),
        }
    }
}

pub(super) struct Job {
    pub(super) command: Command,
    pub(super) size: usize,
    pub(super) durability: Option<Durability>,
    pub(super) timing: Timing,
    pub(super) reply: oneshot::Sender<CommandResult>,
}

/// The commands of one queue that have not been sent to Redis yet.
#[derive(Default)]
pub(super) struct Backlog(Lanes<Job>);

impl Backlog {
    /// Adds a command, or replies with an error if the backlog is full.
    pub(super) fn add(&mut self, queue: &Name, job: Job) {
        let priority = job.command.spec().priority;
        if self.0.len_of(priority) < BACKLOG {
            self.0.push(priority, job.command.order_key(), job);
        } else {
            drop(job.reply.send(Err(backlog_full_fault(queue))));
        }
    }

    /// Returns whether any waiting command is at least as urgent as `least`.
    pub(super) fn has_pending(&self, least: Priority) -> bool {
        self.0.front(least).is_some()
    }

    /// Removes a batch of commands for one script call, with pushes sorted before pops. All have
    /// the same durability and are at least as urgent as `least`. `job_size` is the estimated size
    /// of one delivered job.
    pub(super) fn take_batch(&mut self, least: Priority, job_size: usize) -> Vec<Job> {
        let durability = self.0.front(least).and_then(|job| job.durability);
        let mut jobs = Vec::new();
        let mut bytes = 0;
        let mut items = 0;
        while jobs.len() < CALL_COMMANDS
            && bytes < CALL_BYTES
            && items < BATCH_MAX
            && self.0.front(least).is_some_and(|job| job.durability == durability)
            && let Some(job) = self.0.pop(least)
        {
            let touches = job.command.touches();
            let is_pop = Kind::of(&job.command) == Kind::Pop;
            bytes += job.size + if is_pop { touches.saturating_mul(job_size) } else { 0 };
            items = touches.saturating_add(items);
            jobs.push(job);
        }
        jobs.sort_by_key(|job| (Kind::of(&job.command), job.command.is_push_from_running_job()));
        jobs
    }
}

/// Limits the bytes of low-priority commands in flight across all queues of a node. The queues
/// share one connection, on which a lease renewal cannot overtake earlier calls.
pub(super) struct Window {
    bytes: Arc<Semaphore>,
    /// Set for Redis Cluster, where calls to one hung master would otherwise fill the window and
    /// block the queues on other masters.
    is_unlimited: bool,
}

impl Window {
    /// The window's capacity: two full calls, which is what one busy queue has in flight.
    const BYTES: usize = 2 * CALL_BYTES;

    pub(super) fn new(is_unlimited: bool) -> Self {
        Self { bytes: Arc::new(Semaphore::new(Self::BYTES)), is_unlimited }
    }

    fn permits_for(&self, jobs: &[Job]) -> u32 {
        let work = jobs.iter().filter(|job| job.needs_window_permit()).map(|job| job.size);
        let bytes = work.reduce(usize::saturating_add).filter(|_| !self.is_unlimited);
        u32::try_from(bytes.map_or(0, |bytes| bytes.clamp(CALL_COST_MIN, CALL_BYTES))).unwrap_or(0)
    }

    /// Tries to reserve window capacity for `jobs`. Hold the permit until Redis has replied.
    pub(super) fn try_admit(&self, jobs: &[Job]) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.bytes).try_acquire_many_owned(self.permits_for(jobs)).ok()
    }

    /// Waits until the window has capacity for `jobs`, and returns the permit.
    pub(super) fn admit(
        &self,
        jobs: &[Job],
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        Arc::clone(&self.bytes).acquire_many_owned(self.permits_for(jobs)).map(Result::ok)
    }
}

impl Job {
    /// Fails a command that has expired, so that it does not make Redis refuse the rest of its call.
    /// Returns any other command unchanged.
    pub(super) fn reject_if_expired(self, now: Instant) -> Option<Self> {
        if self.timing.expires.is_some_and(|expires| expires <= now) {
            drop(self.reply.send(Err(Expiry::fault())));
            return None;
        }
        Some(self)
    }

    /// Returns whether the command may need hundreds of script calls. Such a command must not delay
    /// others.
    pub(super) fn may_need_many_calls(&self) -> bool {
        dsync_core::queue::redis::is_long(&self.command)
    }

    /// Returns whether the command counts toward the [`Window`].
    pub(super) fn needs_window_permit(&self) -> bool {
        self.command.spec().priority >= Priority::LargeRelease
    }
}

pub(super) fn backlog_full_fault(queue: &Name) -> CausedFault {
    let text = format!(
        "{BACKLOG} commands for queue {queue} are already waiting for Redis; this one was refused"
    );
    CausedFault::unavailable(text)
}
