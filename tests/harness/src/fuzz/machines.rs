//! Fuzz targets for the input of the state machines: client commands and restored backups.

use std::fmt::Debug;

use dsync_core::cache::machine::{BackingMachine, Batch as CacheBatch};
use dsync_core::lock::{Batch as LockBatch, LockMachine, Request as LockRequest};
use dsync_core::queue::{Batch as QueueBatch, Query, QueryResult, QueueMachine};
use dsync_core::raft::LogPosition;
use dsync_core::{Fault, cache, queue};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The interface through which the fuzz targets drive a role's state machine.
trait Machine: Default + PartialEq + Debug {
    type Command: DeserializeOwned;
    type Snapshot: DeserializeOwned;
    fn apply(&mut self, at: LogPosition, commands: Vec<Self::Command>);
    /// Checks the invariants of a state that was reached by applying commands.
    fn assert_invariants(&self) {}
    fn snapshot_bytes(&self) -> Vec<u8>;
    fn restore(snapshot: Self::Snapshot) -> Result<Self, Fault>;
    /// Returns the machine that results from restoring `backup` over this one.
    fn restore_backup(&self, backup: Self::Snapshot) -> Result<Self, Fault>;
}

fn encoded<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).expect("a state can be written")
}

impl Machine for LockMachine {
    type Command = LockRequest;
    type Snapshot = dsync_core::lock::Snapshot;

    fn apply(&mut self, at: LogPosition, requests: Vec<LockRequest>) {
        let count = requests.len();
        let applied = self.apply(at, &LockBatch { requests, ..LockBatch::default() });
        assert_eq!(applied.outcomes.len(), count);
    }

    fn snapshot_bytes(&self) -> Vec<u8> {
        encoded(&self.frozen())
    }

    fn restore(snapshot: Self::Snapshot) -> Result<Self, Fault> {
        Self::restore(snapshot)
    }

    fn restore_backup(&self, backup: Self::Snapshot) -> Result<Self, Fault> {
        Self::restore(backup.restored_from_backup(self, 0)?)
    }
}

impl Machine for QueueMachine {
    type Command = queue::Request;
    type Snapshot = queue::Snapshot;

    fn apply(&mut self, at: LogPosition, requests: Vec<queue::Request>) {
        let count = requests.len();
        assert_eq!(self.apply(at, &QueueBatch { requests }).outcomes.len(), count);
    }

    fn assert_invariants(&self) {
        let all = Query::Queues { prefix: String::new(), after: None, limit: 100 };
        let QueryResult::Queues { items, .. } = self.query(0, &all) else { panic!("no list") };
        for stats in items {
            let result = self.query(0, &Query::Audit { queue: stats.queue });
            assert_eq!(result, QueryResult::Audit(Vec::new()));
        }
    }

    fn snapshot_bytes(&self) -> Vec<u8> {
        encoded(&self.frozen())
    }

    fn restore(snapshot: Self::Snapshot) -> Result<Self, Fault> {
        Self::restore(snapshot)
    }

    fn restore_backup(&self, backup: Self::Snapshot) -> Result<Self, Fault> {
        self.restore_backup(backup, 0)
    }
}

impl Machine for BackingMachine {
    type Command = cache::command::Command;
    type Snapshot = cache::snapshot::Snapshot;

    fn apply(&mut self, at: LogPosition, commands: Vec<Self::Command>) {
        let count = commands.len();
        assert_eq!(self.apply(at, &CacheBatch { commands, limit: 1 << 16 }).len(), count);
    }

    fn snapshot_bytes(&self) -> Vec<u8> {
        encoded(&self.take_snapshot())
    }

    fn restore(snapshot: Self::Snapshot) -> Result<Self, Fault> {
        Self::restore(snapshot)
    }

    fn restore_backup(&self, backup: Self::Snapshot) -> Result<Self, Fault> {
        self.restore_backup(backup, 0)
    }
}

/// Fuzzes log entries. The resulting state must survive a round trip through a snapshot.
///
/// The first byte selects the role. Each entry is preceded by the milliseconds since the previous
/// one.
pub fn commands(bytes: &[u8]) {
    match bytes.split_first() {
        Some((0, entries)) => check_entries::<LockMachine>(entries),
        Some((1, entries)) => check_entries::<QueueMachine>(entries),
        Some((2, entries)) => check_entries::<BackingMachine>(entries),
        _ => {}
    }
}

fn check_entries<M: Machine>(entries: &[u8]) {
    let machine = apply_entries(M::default(), entries);
    machine.assert_invariants();
    let snapshot = postcard::from_bytes(&machine.snapshot_bytes()).expect("a snapshot can be read");
    assert_eq!(M::restore(snapshot), Ok(machine));
}

fn apply_entries<M: Machine>(mut machine: M, mut entries: &[u8]) -> M {
    let mut at = LogPosition { index: 0, term: 1, t_ms: 0 };
    while let Ok(((after_ms, commands), rest)) =
        postcard::take_from_bytes::<(u32, Vec<M::Command>)>(entries)
    {
        at = LogPosition { index: at.index + 1, t_ms: at.t_ms + u64::from(after_ms), ..at };
        machine.apply(at, commands);
        entries = rest;
    }
    machine
}

/// Applies log entries in the input format of `commands`, and returns the resulting snapshot.
pub fn state_after(bytes: &[u8]) -> Vec<u8> {
    match bytes {
        [0, entries @ ..] => apply_entries(LockMachine::default(), entries).snapshot_bytes(),
        [1, entries @ ..] => apply_entries(QueueMachine::default(), entries).snapshot_bytes(),
        [_, entries @ ..] => apply_entries(BackingMachine::default(), entries).snapshot_bytes(),
        [] => Vec::new(),
    }
}

/// Fuzzes restoring a backup over an empty machine. The backup must either be refused, or give a
/// state that accepts more entries and whose snapshot can be restored.
///
/// The first byte selects the role. The backup is followed by log entries, as in [`commands`].
pub fn backups(bytes: &[u8]) {
    match bytes.split_first() {
        Some((0, backup)) => restore::<LockMachine>(backup),
        Some((1, backup)) => restore::<QueueMachine>(backup),
        Some((2, backup)) => restore::<BackingMachine>(backup),
        _ => drop(dsync::backup::Header::read(bytes)),
    }
}

fn restore<M: Machine>(bytes: &[u8]) {
    let Ok((backup, entries)) = postcard::take_from_bytes(bytes) else { return };
    let Ok(machine) = M::default().restore_backup(backup) else { return };
    let mut machine = apply_entries(machine, entries);
    for (index, t_ms) in [(1 << 20, 1 << 40), (1 << 21, 1 << 48)] {
        machine.apply(LogPosition { index, term: 1, t_ms }, Vec::new());
    }
    let snapshot = postcard::from_bytes(&machine.snapshot_bytes()).expect("a snapshot can be read");
    assert!(M::restore(snapshot).is_ok(), "a state that came out of a backup is refused");
}
