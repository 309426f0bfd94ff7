//! The commands that wait for Redis, and how they become calls of the script.

use std::sync::Arc;
use std::time::Duration;

use dsync::api::Durability;
use dsync_core::error::Fault;
use dsync_core::lanes::{Lanes, Priority};
use dsync_core::name::Name;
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
/// Maximum number of commands of one priority that wait for a call of one queue.
pub(super) const BACKLOG: usize = 4_096;
/// The least size that a call counts for in the [`Window`]: Redis may sync its disk for each.
const COUNTED_MIN: usize = 8 * 1024;
/// Longest wait of a command that must take effect only once: half the time for which Redis knows a repetition.
const ONCE_WAIT_MAX: Duration = Duration::from_secs(4);

pub(super) type CommandResult = Result<(Outcome, Durability), Fault>;

pub(super) struct Job {
    pub(super) command: Command,
    pub(super) size: usize,
    pub(super) durability: Option<Durability>,
    pub(super) submitted: Instant,
    /// Of a pop.
    pub(super) deadline: Option<Instant>,
    pub(super) reply: oneshot::Sender<CommandResult>,
}

/// The commands of one queue that wait.
#[derive(Default)]
pub(super) struct Backlog(Lanes<Job>);

impl Backlog {
    /// Adds a command, or refuses it if too many wait.
    pub(super) fn add(&mut self, queue: &Name, job: Job) {
        let priority = job.command.spec().priority;
        if self.0.len_of(priority) < BACKLOG {
            self.0.push(priority, job.command.order_key(), job);
        } else {
            drop(job.reply.send(Err(too_many(queue))));
        }
    }

    /// Whether a command waits that is no less urgent than `least`.
    pub(super) fn has(&self, least: Priority) -> bool {
        self.0.front(least).is_some()
    }

    /// As many commands as fit into one call, none less urgent than `least`, and all with one durability: pushes
    /// before pops. `each`: the size of a delivered job.
    pub(super) fn take_call(&mut self, least: Priority, each: usize) -> Vec<Job> {
        let durability = self.0.front(least).and_then(|job| job.durability);
        let (mut jobs, mut bytes, mut items) = (Vec::new(), 0, 0);
        while jobs.len() < CALL_COMMANDS
            && bytes < CALL_BYTES
            && items < BATCH_MAX
            && self.0.front(least).is_some_and(|job| job.durability == durability)
            && let Some(job) = self.0.pop(least)
        {
            let touches = job.command.touches();
            let gives = Kind::of(&job.command) == Kind::Pop;
            bytes += job.size + if gives { touches.saturating_mul(each) } else { 0 };
            items = touches.saturating_add(items);
            jobs.push(job);
        }
        jobs.sort_by_key(|job| (Kind::of(&job.command), job.command.is_follow_up()));
        jobs
    }
}

/// Limits the new work that all queues of a node have under way. They share a connection, on which a renewal
/// can overtake nothing.
pub(super) struct Window {
    bytes: Arc<Semaphore>,
    /// In a Redis Cluster, calls to a master that hangs would hold up the queues of the others.
    is_unlimited: bool,
}

impl Window {
    /// Two full calls, which one busy queue has.
    const BYTES: usize = 2 * CALL_BYTES;

    pub(super) fn new(is_unlimited: bool) -> Self {
        Self { bytes: Arc::new(Semaphore::new(Self::BYTES)), is_unlimited }
    }

    fn share_of(&self, jobs: &[Job]) -> u32 {
        let work = jobs.iter().filter(|job| job.is_work()).map(|job| job.size);
        let bytes = work.reduce(usize::saturating_add).filter(|_| !self.is_unlimited);
        u32::try_from(bytes.map_or(0, |bytes| bytes.clamp(COUNTED_MIN, CALL_BYTES))).unwrap_or(0)
    }

    /// The permit to send these commands now, which must be kept until they are answered.
    pub(super) fn try_admit(&self, jobs: &[Job]) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.bytes).try_acquire_many_owned(self.share_of(jobs)).ok()
    }

    /// Waits for that permit.
    pub(super) fn admit(
        &self,
        jobs: &[Job],
    ) -> impl Future<Output = Option<OwnedSemaphorePermit>> + use<> {
        Arc::clone(&self.bytes).acquire_many_owned(self.share_of(jobs)).map(Result::ok)
    }
}

impl Job {
    /// Refuses it if it has waited so long, as in a node that was paused, that another node may have carried it out
    /// and Redis may have forgotten that. It would then undo what was done since.
    pub(super) fn unless_overdue(self, now: Instant) -> Option<Self> {
        let waited = now.saturating_duration_since(self.submitted);
        if waited > ONCE_WAIT_MAX && matches!(self.command, Command::Once { .. }) {
            let fault = Fault::unavailable("the command has waited too long for Redis");
            drop(self.reply.send(Err(fault)));
            return None;
        }
        Some(self)
    }

    /// Whether it may take hundreds of calls, which other commands shall not wait for.
    pub(super) fn is_long(&self) -> bool {
        dsync_core::queue::redis::is_long(&self.command)
    }

    /// Whether it must wait for the [`Window`].
    pub(super) fn is_work(&self) -> bool {
        self.command.spec().priority >= Priority::LargeRelease
    }
}

pub(super) fn too_many(queue: &Name) -> Fault {
    let text = format!(
        "{BACKLOG} commands for queue {queue} are already waiting for Redis; this one was refused"
    );
    Fault::unavailable(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_not_sent_when_redis_may_have_forgotten_its_repetition() {
        let (queue, submitted) = (Name::parse("queue", "q").unwrap(), Instant::now());
        let refusal = |command: Command, waited: Duration| {
            let (command, (reply, mut answer)) = (command.once(&queue, 1), oneshot::channel());
            let job = Job { command, size: 0, durability: None, submitted, deadline: None, reply };
            let is_refused = job.unless_overdue(submitted + waited).is_none();
            is_refused.then(|| answer.try_recv().unwrap().unwrap_err())
        };
        let known_for = Command::Purge.known_for();
        assert!(refusal(Command::Purge, known_for / 2).unwrap().retryable);
        assert_eq!(refusal(Command::Purge, Duration::from_secs(1)), None);
        assert_eq!(refusal(Command::ack(Vec::new()), known_for), None);
    }
}
