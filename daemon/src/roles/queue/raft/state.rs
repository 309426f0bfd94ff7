//! Adapts the queue state machine to the Raft engine.

use std::io;

use dsync_core::collections::priority_queue::{OrderKey, Priority};
use dsync_core::compat::format::Format;
use dsync_core::limits::memory::{LargestUse, Reclaim};
use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::queue::{
    Applied, Batch, Budget, Command, Dropped, Outcome, QueueMachine, Request, Snapshot,
};
use dsync_core::raft::LogPosition;
use dsync_core::raft::downtime::{ClockRecord, WallOffset};
use tokio::sync::watch;

use crate::raft::{Count, Encode, Engine, Machine, ProposeError, Read, Source, encode_later};
use crate::roles::proposer::Batched;
use crate::roles::queue::waiting::Waiting;
use crate::telemetry::Metrics;

/// The bytes that each job that a command takes or moves adds to the size of its batch. Applying an
/// entry blocks other requests, and a thousand pops of a thousand jobs each are few bytes but much
/// work.
const MOVED_JOB_WEIGHT: usize = 32;
/// Maximum number of discarded jobs and answers that are freed inline. More are freed on a separate
/// thread, because that would block commands for too long.
const INLINE_DROP_MAX: usize = 10_000;
/// How many queues one log entry trims to make room for a restore.
const TRIMS_PER_ENTRY: usize = 8;

/// The replicated queues, and data that only this process needs.
#[derive(Debug)]
pub struct QueueState {
    pub(super) machine: QueueMachine,
    pub(super) waiting: Waiting,
    /// The next cluster time at which something is due, so that the leader must propose an entry
    /// even without requests.
    deadline: watch::Sender<Option<u64>>,
}

impl Default for QueueState {
    fn default() -> Self {
        Self::new()
    }
}

impl QueueState {
    /// Creates a state without queues.
    pub fn new() -> Self {
        Self {
            machine: QueueMachine::new(),
            waiting: Waiting::default(),
            deadline: watch::Sender::new(None),
        }
    }

    fn publish_deadline(&self) {
        let deadline = self.machine.next_deadline();
        self.deadline.send_if_modified(|known| {
            let changed = *known != deadline;
            *known = deadline;
            changed
        });
    }
}

fn read_snapshot(from: &mut Source) -> io::Result<Snapshot> {
    from.decode("queue snapshot")
}

impl Machine for QueueState {
    type Command = Batch;
    type Response = Applied;
    type State = QueueMachine;

    const COUNTS_DOWNTIME: bool = true;

    fn apply(&mut self, at: LogPosition, batch: Batch) -> Applied {
        let mut applied = self.machine.apply(at, &batch);
        let dropped = std::mem::take(&mut applied.dropped);
        if dropped.iter().map(Dropped::records).sum::<usize>() > INLINE_DROP_MAX {
            std::thread::spawn(move || drop(dropped));
        }
        for queue in &applied.woken {
            self.waiting.wake(queue, self.machine.ready(queue));
        }
        self.publish_deadline();
        applied
    }

    fn frozen(&self) -> Encode {
        encode_later(self.machine.frozen())
    }

    fn backup(&self, now_ms: u64) -> Encode {
        encode_later(self.machine.backup(now_ms))
    }

    fn weight(&self) -> u64 {
        self.machine.estimated_snapshot_bytes()
    }

    fn memory(&self) -> u64 {
        self.machine.memory_outside_reserve()
    }

    fn trimmable_memory(&self) -> u64 {
        self.machine.trimmable_memory()
    }

    fn largest_memory_use(&self) -> Option<LargestUse> {
        self.machine.largest_memory_use()
    }

    fn free_memory(&self, reclaim: Reclaim) -> Option<Batch> {
        let plan = Budget::plan_reclaim(&self.machine, reclaim).into_iter().take(TRIMS_PER_ENTRY);
        let requests: Vec<_> =
            plan.map(|(queue, trim)| Request { queue, command: Command::Trim(trim) }).collect();
        (!requests.is_empty()).then_some(Batch { requests })
    }

    fn read(from: &mut Source) -> io::Result<QueueMachine> {
        QueueMachine::restore(read_snapshot(from)?).map_err(io::Error::other)
    }

    fn read_backup(&self, at: LogPosition, floor: u64) -> Read<QueueMachine> {
        let mut running = self.machine.clone_without_queues();
        running.advance_to_restore(at);
        Box::new(move |from| {
            running.restore_backup(read_snapshot(from)?, floor).map_err(io::Error::other)
        })
    }

    fn count_restored(&self) -> Count<QueueMachine> {
        Box::new(|restored| u64::try_from(restored.jobs()).unwrap_or(u64::MAX))
    }

    fn replace(&mut self, _: u64, machine: QueueMachine) -> QueueMachine {
        let former = std::mem::replace(&mut self.machine, machine);
        self.publish_deadline();
        self.waiting.wake_all();
        former
    }

    fn now_ms(&self) -> u64 {
        self.machine.now_ms()
    }

    fn set_format(&mut self, format: Format) {
        self.machine.set_format(format);
    }

    fn begin(&mut self, origin: Origin) {
        self.machine.raise_token_to_origin(origin);
    }

    fn wall_offset(&self) -> Option<WallOffset> {
        self.machine.wall_offset()
    }

    fn record_clocks(&mut self, _: LogPosition, record: ClockRecord) {
        self.machine.record_clocks(record);
        self.publish_deadline();
    }
}

impl Batched for QueueState {
    type Item = Request;
    type Outcome = Outcome;
    type Settings = ();

    fn size(request: &Request) -> usize {
        let command = &request.command;
        let moved = command.touches().saturating_sub(command.items());
        command.size() + request.queue.as_str().len() + moved * MOVED_JOB_WEIGHT
    }

    fn queue_position(request: &Request) -> (Priority, OrderKey) {
        (request.command.spec().priority, request.command.order_key())
    }

    fn is_new_work(request: &Request) -> bool {
        matches!(request.command.plain(), Command::Push(_))
    }

    async fn propose(
        engine: &Engine<Self>,
        requests: Vec<Request>,
        (): &(),
        deadline: Option<tokio::time::Instant>,
        metrics: &Metrics,
    ) -> Result<Vec<Outcome>, ProposeError> {
        let applied = engine.propose_before(&Batch { requests }, deadline).await?;
        metrics.record_store_job_events(&applied.happened);
        Ok(applied.outcomes)
    }

    fn deadlines(&self) -> watch::Receiver<Option<u64>> {
        self.deadline.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::protocol::name::Name;
    use dsync_core::queue::BATCH_MAX;

    use super::*;

    /// The size in bytes at which a log entry is full.
    const ENTRY: usize = 256 * 1024;

    #[test]
    fn jobs_per_log_entry_are_bounded_even_if_commands_are_small() {
        let size = |max| {
            let queue = Name::parse("queue", "q").unwrap();
            let consumer = Name::parse("consumer", "w").unwrap();
            let pop = Command::Pop { request: 1, max, lease_ms: 1_000, ack: false, consumer };
            QueueState::size(&Request { queue, command: pop })
        };
        let most = u32::try_from(BATCH_MAX).unwrap();
        assert!(ENTRY / size(most) * BATCH_MAX < 10_000);
        assert!(ENTRY / size(1) > 1_024, "single jobs fill an entry as before");
    }
}
