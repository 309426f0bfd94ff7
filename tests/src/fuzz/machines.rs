//! What the state machines are told: commands of clients, and backups of administrators.

use std::fmt::Debug;

use dsync_core::cache::machine::{BackingMachine, Batch as CacheBatch};
use dsync_core::lock::{Batch as LockBatch, LockMachine, Request as LockRequest};
use dsync_core::queue::{Batch as QueueBatch, Query, QueryResult, QueueMachine};
use dsync_core::raft::LogPosition;
use dsync_core::{Fault, cache, queue};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A machine as its role drives it.
trait Machine: Default + PartialEq + Debug {
    type Command: DeserializeOwned;
    type Snapshot: DeserializeOwned;
    fn apply(&mut self, at: LogPosition, commands: Vec<Self::Command>);
    /// Checks what can be checked of a state that commands led to.
    fn assert_sound(&self) {}
    fn bytes(&self) -> Vec<u8>;
    fn restore(snapshot: Self::Snapshot) -> Result<Self, Fault>;
    /// The state of a backup in place of this one.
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

    fn bytes(&self) -> Vec<u8> {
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

    fn assert_sound(&self) {
        let all = Query::Queues { prefix: String::new(), after: None, limit: 100 };
        let QueryResult::Queues { items, .. } = self.query(0, &all) else { panic!("no list") };
        for stats in items {
            let result = self.query(0, &Query::Audit { queue: stats.queue });
            assert_eq!(result, QueryResult::Audit(Vec::new()));
        }
    }

    fn bytes(&self) -> Vec<u8> {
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

    fn bytes(&self) -> Vec<u8> {
        encoded(&self.frozen())
    }

    fn restore(snapshot: Self::Snapshot) -> Result<Self, Fault> {
        Self::restore(snapshot)
    }

    fn restore_backup(&self, backup: Self::Snapshot) -> Result<Self, Fault> {
        self.restore_backup(backup, 0)
    }
}

/// Log entries, each after the milliseconds since the one before; the first byte names the role. Whatever
/// was asked, the state is one that can be written and read.
pub fn commands(bytes: &[u8]) {
    match bytes.split_first() {
        Some((0, entries)) => execute_command::<LockMachine>(entries),
        Some((1, entries)) => execute_command::<QueueMachine>(entries),
        Some((2, entries)) => execute_command::<BackingMachine>(entries),
        _ => {}
    }
}

fn execute_command<M: Machine>(entries: &[u8]) {
    let machine = go_on(M::default(), entries);
    machine.assert_sound();
    let snapshot = postcard::from_bytes(&machine.bytes()).expect("a snapshot can be read");
    assert_eq!(M::restore(snapshot), Ok(machine));
}

fn go_on<M: Machine>(mut machine: M, mut entries: &[u8]) -> M {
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

/// The state that such entries lead to, as a snapshot has it.
pub fn state_after(bytes: &[u8]) -> Vec<u8> {
    match bytes {
        [0, entries @ ..] => go_on(LockMachine::default(), entries).bytes(),
        [1, entries @ ..] => go_on(QueueMachine::default(), entries).bytes(),
        [_, entries @ ..] => go_on(BackingMachine::default(), entries).bytes(),
        [] => Vec::new(),
    }
}

/// The state in a backup, restored over an empty one, and log entries after it as [`commands`] has them; the
/// first byte names the role. It is refused, or a state that goes on and that can be written and read.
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
    let mut machine = go_on(machine, entries);
    for (index, t_ms) in [(1 << 20, 1 << 40), (1 << 21, 1 << 48)] {
        machine.apply(LogPosition { index, term: 1, t_ms }, Vec::new());
    }
    let snapshot = postcard::from_bytes(&machine.bytes()).expect("a snapshot can be read");
    assert!(M::restore(snapshot).is_ok(), "a state that came out of a backup is refused");
}
