//! Adapts the state machine of the backing store to the Raft engine.

use std::io;
use std::sync::Arc;

use dsync_core::cache::command::CommandResult;
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::places::Places;
use dsync_core::cache::readers::Changes;
use dsync_core::cache::snapshot::Snapshot;
use dsync_core::compat::format::Format;
use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::raft::LogPosition;
use dsync_core::raft::downtime::{ClockRecord, WallOffset};
use tokio::sync::watch;

use super::published::Published;
use super::reads::ReadingScripts;
use super::stable::StableIndex;
use super::waiters::Registry;
use crate::raft::{Count, Encode, Machine, Read, Source, encode_later};
use crate::roles::cache::feed::Feed;

/// More elements than this are freed on another thread, where that blocks no request.
const INLINE_DROP_MAX: usize = 10_000;

/// The replicated state, and data that only this process needs.
#[derive(Debug)]
pub struct BackingState {
    pub(super) machine: BackingMachine,
    /// The value of `CACHE_EVICT`.
    places: Places,
    /// Cluster time at which an empty entry would have an effect.
    pub(super) deadline: watch::Sender<Option<u64>>,
    pub(super) published: Arc<Published>,
    changes: Changes,
    pub(super) blocked: Registry,
    pub(super) stable: Arc<StableIndex>,
    pub(super) scripts: Arc<ReadingScripts>,
    pub(in crate::roles::cache) feed: Arc<Feed>,
}

impl Default for BackingState {
    fn default() -> Self {
        Self::new()
    }
}

impl BackingState {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::with_places(Places::default())
    }

    /// Creates an empty store, in which `places` apply until a command has declared any.
    pub fn with_places(places: Places) -> Self {
        let mut machine = BackingMachine::new();
        machine.configure_places(places.clone());
        Self {
            machine,
            places,
            deadline: watch::Sender::new(None),
            published: Arc::default(),
            changes: Changes::default(),
            blocked: Registry::default(),
            stable: Arc::default(),
            scripts: Arc::default(),
            feed: Arc::default(),
        }
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &BackingMachine {
        &self.machine
    }

    /// Returns the changes that may not be stable yet.
    pub(crate) fn changes(&self) -> &Changes {
        &self.changes
    }

    fn publish(&self) {
        self.published.update(&self.machine);
        let deadline = self.machine.next_deadline();
        self.deadline.send_if_modified(|known| std::mem::replace(known, deadline) != deadline);
    }
}

fn read_snapshot(from: &mut Source) -> io::Result<Snapshot> {
    from.decode("cache snapshot")
}

impl Machine for BackingState {
    type Command = Batch;
    type Response = Vec<CommandResult>;
    type State = BackingMachine;

    const COUNTS_DOWNTIME: bool = true;

    fn apply(&mut self, at: LogPosition, batch: Batch) -> Vec<CommandResult> {
        let done = self.machine.apply(at, &batch);
        self.changes.record_entry(&self.machine, self.stable.known());
        self.blocked.record_entry(&self.machine);
        self.feed.record_entry(at.index, self.machine.take_messages());
        let dropped = self.machine.take_dropped();
        if dropped.iter().map(|collection| collection.len()).sum::<usize>() > INLINE_DROP_MAX {
            // If no thread can be started, the collections are dropped here.
            drop(std::thread::Builder::new().spawn(move || drop(dropped)));
        }
        self.publish();
        done
    }

    fn frozen(&self) -> Encode {
        encode_later(self.machine.take_snapshot())
    }

    fn backup(&self, now_ms: u64) -> Encode {
        encode_later(self.machine.backup(now_ms))
    }

    fn weight(&self) -> u64 {
        self.machine.estimated_snapshot_size()
    }

    fn memory(&self) -> u64 {
        self.machine.memory_bytes() + self.machine.request_id_bytes() + self.machine.script_bytes()
    }

    fn read(from: &mut Source) -> io::Result<BackingMachine> {
        BackingMachine::restore(read_snapshot(from)?).map_err(io::Error::other)
    }

    fn read_backup(&self, at: LogPosition, floor: u64) -> Read<BackingMachine> {
        let mut running = self.machine.clone_without_keys();
        running.prepare_restore(at);
        Box::new(move |from| {
            running.restore_backup(read_snapshot(from)?, floor).map_err(io::Error::other)
        })
    }

    fn count_restored(&self) -> Count<BackingMachine> {
        Box::new(BackingMachine::keys)
    }

    fn replace(&mut self, _: u64, machine: BackingMachine) -> BackingMachine {
        let former = std::mem::replace(&mut self.machine, machine);
        self.machine.configure_places(self.places.clone());
        self.changes.record_replacement(&self.machine);
        self.feed.record_replacement(self.machine.index());
        self.blocked.record_replacement(&self.machine);
        self.publish();
        former
    }

    fn now_ms(&self) -> u64 {
        self.machine.now_ms()
    }

    fn set_format(&mut self, format: Format) {
        self.machine.set_format(format);
    }

    fn begin(&mut self, origin: Origin) {
        self.machine.apply_origin(origin);
    }

    fn wall_offset(&self) -> Option<WallOffset> {
        self.machine.wall_offset()
    }

    fn record_clocks(&mut self, at: LogPosition, record: ClockRecord) {
        if self.machine.record_clocks(at, record) {
            self.changes.record_entry(&self.machine, self.stable.known());
            self.publish();
        }
    }
}

/// Returns a log entry without commands, as used for probes.
pub fn noop(limit: u64) -> Batch {
    Batch { commands: Vec::new(), limit }
}
