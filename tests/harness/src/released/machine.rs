//! A common interface to the state machines, for recording and replaying logs.

use std::fmt::Debug;

use dsync_core::cache::command::CommandResult;
use dsync_core::cache::machine::{BackingMachine, Batch as CacheBatch};
use dsync_core::compat::format::Format;
use dsync_core::lock::{self, LockMachine};
use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::queue::{self, Pushed, QueueMachine};
use dsync_core::raft::LogPosition;
use dsync_core::{Fault, cache};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A state machine whose log is recorded and replayed.
pub trait Machine: Default + PartialEq + Debug {
    /// The name of the machine, which is also used for its files.
    const NAME: &'static str;
    /// The commands of one log entry.
    type Batch: Serialize + DeserializeOwned;
    /// The result of applying a batch.
    type Applied;

    /// Activates the rules of `format`.
    fn set_format(&mut self, format: Format);
    /// Advances the counters to the origin of a new leader.
    fn begin(&mut self, origin: Origin);
    /// Applies a log entry.
    fn apply(&mut self, at: LogPosition, batch: &Self::Batch) -> Self::Applied;
    /// Encodes the answers to clients, without human-readable messages. Those may change between
    /// releases, and any that are stored are compared as part of the state.
    fn answers(applied: &Self::Applied) -> Vec<u8>;
    /// Cluster time at which an empty batch would next do something.
    fn next_deadline(&self) -> Option<u64>;
    /// The whole state, canonically encoded.
    fn snapshot(&self) -> Vec<u8>;
    /// Restores a machine from a snapshot.
    ///
    /// # Errors
    /// If the snapshot is rejected.
    fn restore(snapshot: &[u8]) -> Result<Self, Fault>;
    /// Restores a backup over this machine. The new machine issues no number below `floor`.
    ///
    /// # Errors
    /// If the backup is rejected.
    fn restore_backup(&self, floor: u64, backup: &[u8]) -> Result<Self, Fault>;
}

fn encoded<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).expect("it can be encoded")
}

fn decoded<T: DeserializeOwned>(snapshot: &[u8]) -> T {
    postcard::from_bytes(snapshot).expect("a snapshot can be read")
}

impl Machine for LockMachine {
    const NAME: &'static str = "lock";
    type Batch = lock::Batch;
    type Applied = lock::Applied;

    fn set_format(&mut self, format: Format) {
        self.set_format(format);
    }

    fn begin(&mut self, origin: Origin) {
        self.initialize_from_origin(origin);
    }

    fn apply(&mut self, at: LogPosition, batch: &lock::Batch) -> lock::Applied {
        self.apply(at, batch)
    }

    fn answers(applied: &lock::Applied) -> Vec<u8> {
        let mut outcomes = applied.outcomes.clone();
        let mut settled = applied.settled.clone();
        for outcome in outcomes.iter_mut().chain(settled.iter_mut().map(|(_, outcome)| outcome)) {
            if let lock::Outcome::Invalid(text) | lock::Outcome::LimitReached(text) = outcome {
                text.clear();
            }
        }
        encoded(&(&applied.keep_alives, outcomes, settled))
    }

    fn next_deadline(&self) -> Option<u64> {
        self.next_deadline()
    }

    fn snapshot(&self) -> Vec<u8> {
        encoded(&self.frozen())
    }

    fn restore(snapshot: &[u8]) -> Result<Self, Fault> {
        Self::restore(decoded(snapshot))
    }

    fn restore_backup(&self, floor: u64, backup: &[u8]) -> Result<Self, Fault> {
        Self::restore(decoded::<lock::Snapshot>(backup).restored_from_backup(self, floor)?)
    }
}

impl Machine for QueueMachine {
    const NAME: &'static str = "queue";
    type Batch = queue::Batch;
    type Applied = queue::Applied;

    fn set_format(&mut self, format: Format) {
        self.set_format(format);
    }

    fn begin(&mut self, origin: Origin) {
        self.raise_token_to_origin(origin);
    }

    fn apply(&mut self, at: LogPosition, batch: &queue::Batch) -> queue::Applied {
        self.apply(at, batch)
    }

    fn answers(applied: &queue::Applied) -> Vec<u8> {
        let mut outcomes = applied.outcomes.clone();
        for outcome in &mut outcomes {
            match outcome {
                queue::Outcome::Invalid(text) | queue::Outcome::LimitReached(text) => text.clear(),
                queue::Outcome::Pushed(jobs) => {
                    for job in jobs {
                        if let Pushed::Refused(text) = job {
                            text.clear();
                        }
                    }
                }
                _ => {}
            }
        }
        encoded(&outcomes)
    }

    fn next_deadline(&self) -> Option<u64> {
        self.next_deadline()
    }

    fn snapshot(&self) -> Vec<u8> {
        encoded(&self.frozen())
    }

    fn restore(snapshot: &[u8]) -> Result<Self, Fault> {
        Self::restore(decoded(snapshot))
    }

    fn restore_backup(&self, floor: u64, backup: &[u8]) -> Result<Self, Fault> {
        self.restore_backup(decoded(backup), floor)
    }
}

impl Machine for BackingMachine {
    const NAME: &'static str = "cache";
    type Batch = CacheBatch;
    type Applied = Vec<CommandResult>;

    fn set_format(&mut self, format: Format) {
        self.set_format(format);
    }

    fn begin(&mut self, origin: Origin) {
        self.apply_origin(origin);
    }

    fn apply(&mut self, at: LogPosition, batch: &CacheBatch) -> Vec<CommandResult> {
        self.apply(at, batch)
    }

    fn answers(done: &Vec<CommandResult>) -> Vec<u8> {
        encoded(done)
    }

    fn next_deadline(&self) -> Option<u64> {
        self.next_deadline()
    }

    fn snapshot(&self) -> Vec<u8> {
        encoded(&self.take_snapshot())
    }

    fn restore(snapshot: &[u8]) -> Result<Self, Fault> {
        Self::restore(decoded::<cache::snapshot::Snapshot>(snapshot))
    }

    fn restore_backup(&self, floor: u64, backup: &[u8]) -> Result<Self, Fault> {
        self.restore_backup(decoded(backup), floor)
    }
}
