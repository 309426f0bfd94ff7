//! The trait that each role's replicated state machine implements.

use std::any::Any;
use std::io;

use dsync_core::compat::format::Format;
use dsync_core::limits::memory::{LargestUse, Reclaim};
use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::raft::LogPosition;
use dsync_core::raft::downtime::{ClockRecord, WallOffset};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::raft::state::decode::Source;
use crate::raft::state::encode::Encode;
use crate::raft::state::replica::{Kind, encode};

/// A function that decodes the state in a snapshot or backup without access to the machine. It
/// takes seconds for a large state.
pub type Read<S> = Box<dyn FnOnce(&mut Source) -> io::Result<S> + Send>;

/// A function that counts the locks, jobs or keys that were restored into a state.
pub type Count<S> = Box<dyn FnOnce(&S) -> u64 + Send>;

/// A deterministic state machine that Raft replicates.
///
/// Machines that have applied the same entries are equal, and so are their snapshots, byte by byte.
pub trait Machine: Send + 'static {
    /// The command in a log entry.
    type Command: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The result of applying a command, which is returned on the node that proposed it.
    type Response: Send + 'static;
    /// The replicated state, as it is read from a snapshot or a backup.
    type State: Default + Send + 'static;

    /// True if the machine has times that also run during an outage. It then implements
    /// [`wall_offset`](Self::wall_offset) and [`record_clocks`](Self::record_clocks).
    const COUNTS_DOWNTIME: bool = false;

    /// Applies an entry. Must not read a clock: the time is `at.t_ms`.
    fn apply(&mut self, at: LogPosition, command: Self::Command) -> Self::Response;
    /// Freezes the whole state, to be encoded while the machine continues. No entries are applied
    /// until this returns, so it must be fast even for a large state.
    fn frozen(&self) -> Encode;
    /// Encodes the state for a backup at cluster time `now_ms`. The last entry may be old, and a
    /// restore must not extend leases by that time.
    fn backup(&self, _now_ms: u64) -> Encode {
        self.frozen()
    }
    /// Returns the approximate size of the encoded state in bytes.
    fn weight(&self) -> u64;
    /// Returns the memory used by the state, in bytes.
    fn memory(&self) -> u64 {
        self.weight()
    }
    /// Returns how many bytes of the state can be freed before new work has to be refused.
    fn trimmable_memory(&self) -> u64 {
        0
    }
    /// Returns a command that frees some of the [trimmable memory](Self::trimmable_memory).
    fn free_memory(&self, _reclaim: Reclaim) -> Option<Self::Command> {
        None
    }
    /// Describes the largest consumer of the memory that cannot be trimmed.
    fn largest_memory_use(&self) -> Option<LargestUse> {
        None
    }
    /// Reads a snapshot.
    ///
    /// # Errors
    /// The data is not a snapshot of this machine, or has an unsupported version.
    fn read(from: &mut Source) -> io::Result<Self::State>;
    /// Returns a function that decodes a backup.
    ///
    /// The current state may be newer than the backup, so any part of it that must be kept is
    /// copied now. That must be fast, because the machine is in use. No entries are applied until
    /// the state is replaced.
    ///
    /// Clients may have seen a later state than the backup's. So numbers that must never be reused
    /// continue above `floor`, which is derived from the clock as in
    /// [`dsync_core::protocol::unique_numbers`]. `at` is the log position of the restore.
    fn read_backup(&self, at: LogPosition, floor: u64) -> Read<Self::State>;
    /// Returns a function that counts the restored items in the result of
    /// [`read_backup`](Self::read_backup). Like that method, this one must return quickly.
    fn count_restored(&self) -> Count<Self::State> {
        Box::new(|_| 0)
    }
    /// Replaces the state with `state`, which is the state as of log entry `index`. Returns the old
    /// state, which may be slow to drop.
    fn replace(&mut self, index: u64, state: Self::State) -> Self::State;
    /// Returns the cluster time of the last applied entry.
    fn now_ms(&self) -> u64;
    /// Activates the rules of that format, and allows [`frozen`](Self::frozen) to write its
    /// records. Called before the first entry, after each restore, and when the format is raised.
    fn set_format(&mut self, format: Format);
    /// Makes all numbers that must never be reused continue above the origin's base.
    ///
    /// Called before the first command in a format that has an origin, and again after loading a
    /// snapshot, whose state must not change.
    fn begin(&mut self, _origin: Origin) {}
    /// Raises the counters that must never repeat, such as fencing tokens, to the starting value in
    /// a new leader's `origin`. Implementations may only change state that is included in
    /// snapshots.
    fn advance_monotonic_counters(&mut self, origin: Origin) {
        Machine::begin(self, origin);
    }
    /// Returns the offset from the last [`ClockRecord`].
    fn wall_offset(&self) -> Option<WallOffset> {
        None
    }
    /// Stores the offset of the wall clocks, and skips the time that has passed in an outage.
    fn record_clocks(&mut self, _at: LogPosition, _record: ClockRecord) {}
}

/// A [`Machine::State`] of any machine.
pub(crate) type AnyState = Box<dyn Any + Send>;

/// A type-erased [`Machine`], so that the engine is compiled once for all roles. Its responses are
/// boxed [`Machine::Response`] values.
pub(crate) trait AnyMachine: Send + 'static {
    /// Decodes a command and applies it.
    fn apply_bytes(
        &mut self,
        at: LogPosition,
        command: &[u8],
    ) -> postcard::Result<Box<dyn Any + Send>>;
    fn frozen(&self) -> Encode;
    fn backup(&self, now_ms: u64) -> Encode;
    fn weight(&self) -> u64;
    fn memory(&self) -> u64;
    fn trimmable_memory(&self) -> u64;
    /// Returns the command from [`Machine::free_memory`], encoded as a log entry.
    fn free_memory(&self, reclaim: Reclaim) -> Option<Vec<u8>>;
    fn largest_memory_use(&self) -> Option<LargestUse>;
    /// Replaces the state with an empty one, and returns the old state.
    fn take_state(&mut self, index: u64) -> AnyState;
    /// Returns a type-erased [`Machine::read`].
    fn reader(&self) -> Read<AnyState>;
    /// Combines [`Machine::read_backup`] and [`Machine::count_restored`] into one function.
    fn backup_reader(&self, at: LogPosition, floor: u64) -> Read<(AnyState, u64)>;
    /// Calls [`Machine::replace`]. Fails if `state` belongs to another type of machine.
    fn replace_by(&mut self, index: u64, state: AnyState) -> io::Result<AnyState>;
    fn now_ms(&self) -> u64;
    fn set_format(&mut self, format: Format);
    fn begin(&mut self, origin: Origin);
    fn advance_monotonic_counters(&mut self, origin: Origin);
    fn counts_downtime(&self) -> bool;
    fn wall_offset(&self) -> Option<WallOffset>;
    fn record_clocks(&mut self, at: LogPosition, record: ClockRecord);
}

impl<M: Machine> AnyMachine for M {
    fn apply_bytes(
        &mut self,
        at: LogPosition,
        command: &[u8],
    ) -> postcard::Result<Box<dyn Any + Send>> {
        Ok(Box::new(self.apply(at, postcard::from_bytes(command)?)))
    }

    fn frozen(&self) -> Encode {
        Machine::frozen(self)
    }

    fn backup(&self, now_ms: u64) -> Encode {
        Machine::backup(self, now_ms)
    }

    fn weight(&self) -> u64 {
        Machine::weight(self)
    }

    fn memory(&self) -> u64 {
        Machine::memory(self)
    }

    fn trimmable_memory(&self) -> u64 {
        Machine::trimmable_memory(self)
    }

    fn free_memory(&self, reclaim: Reclaim) -> Option<Vec<u8>> {
        encode(Kind::Command, &Machine::free_memory(self, reclaim)?).ok()
    }

    fn largest_memory_use(&self) -> Option<LargestUse> {
        Machine::largest_memory_use(self)
    }

    fn take_state(&mut self, index: u64) -> AnyState {
        Box::new(self.replace(index, M::State::default()))
    }

    fn reader(&self) -> Read<AnyState> {
        Box::new(|from| Ok(Box::new(M::read(from)?)))
    }

    fn backup_reader(&self, at: LogPosition, floor: u64) -> Read<(AnyState, u64)> {
        let read = self.read_backup(at, floor);
        let count = self.count_restored();
        Box::new(|from| {
            let state = read(from)?;
            let count = count(&state);
            Ok((Box::new(state), count))
        })
    }

    fn replace_by(&mut self, index: u64, state: AnyState) -> io::Result<AnyState> {
        let state = state.downcast().map_err(|_| {
            io::Error::other("the state belongs to a different type of state machine")
        })?;
        Ok(Box::new(self.replace(index, *state)))
    }

    fn now_ms(&self) -> u64 {
        Machine::now_ms(self)
    }

    fn set_format(&mut self, format: Format) {
        Machine::set_format(self, format);
    }

    fn begin(&mut self, origin: Origin) {
        Machine::begin(self, origin);
    }

    fn advance_monotonic_counters(&mut self, origin: Origin) {
        Machine::advance_monotonic_counters(self, origin);
    }

    fn counts_downtime(&self) -> bool {
        M::COUNTS_DOWNTIME
    }

    fn wall_offset(&self) -> Option<WallOffset> {
        Machine::wall_offset(self)
    }

    fn record_clocks(&mut self, at: LogPosition, record: ClockRecord) {
        Machine::record_clocks(self, at, record);
    }
}
