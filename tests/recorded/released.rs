//! Replaying the logs that releases recorded must produce the same states and replies.

use dsync_core::Fault;
use dsync_core::cache::machine::BackingMachine;
use dsync_core::compat::format::Format;
use dsync_core::lock::{Applied, Batch, LockMachine, Settings};
use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::queue::QueueMachine;
use dsync_core::raft::LogPosition;
use dsync_harness::released::recording::Input;
use dsync_harness::released::{Machine, Recording, folders_with_logs, releases, replay};

/// Replays every recorded log of this machine, both straight through and with restores from
/// snapshots along the way.
fn assert_replays_match<M: Machine>() {
    for release in folders_with_logs() {
        let log = Recording::read(&release, M::NAME);
        for restored in [false, true] {
            if let Err(difference) = replay::<M>(&log, restored) {
                let how = if restored { "restored from snapshots" } else { "in one go" };
                panic!("{}, {how}: {difference}", release.display());
            }
        }
    }
}

#[test]
fn the_lock_machine_reproduces_the_results_of_released_logs() {
    assert_replays_match::<LockMachine>();
}

#[test]
fn the_queue_machine_reproduces_the_results_of_released_logs() {
    assert_replays_match::<QueueMachine>();
}

#[test]
fn the_cache_machine_reproduces_the_results_of_released_logs() {
    assert_replays_match::<BackingMachine>();
}

/// Returns the first release's log for this machine.
fn first_release_log<M: Machine>() -> Recording {
    Recording::read(releases().first().unwrap(), M::NAME)
}

/// Flips a bit in each entry of the log's first part, one entry at a time, and returns how many
/// flips the replay detects.
///
/// A flip can go undetected if its request is refused, or undone by a later one.
fn count_detected_bit_flips<M: Machine>() -> usize {
    let log = first_release_log::<M>();
    let part = &log.parts[0];
    let range = (part.entries[0].index, part.entries[part.entries.len() - 1].index);
    let seen = |at: &usize| {
        let mut changed = Recording { parts: vec![part.clone()], ..log.clone() };
        let Input::Batch(bytes) = &mut changed.parts[0].entries[*at].asked else { return false };
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        let Err(difference) = replay::<M>(&changed, false) else { return false };
        assert_eq!((difference.machine, difference.entries), (M::NAME, range));
        true
    };
    (0..part.entries.len()).filter(seen).count()
}

#[test]
fn replay_detects_a_changed_byte_in_the_log() {
    let seen = [
        count_detected_bit_flips::<LockMachine>(),
        count_detected_bit_flips::<QueueMachine>(),
        count_detected_bit_flips::<BackingMachine>(),
    ];
    println!("{seen:?} of a hundred each");
    assert!(seen.iter().all(|count| *count > 0), "{seen:?} of a hundred each");
}

/// The lock machine with one rule changed: a lock whose lease was lost is free a millisecond earlier.
#[derive(Debug, Default, PartialEq)]
struct ShorterLockDelay(LockMachine);

impl Machine for ShorterLockDelay {
    const NAME: &'static str = LockMachine::NAME;
    type Batch = Batch;
    type Applied = Applied;

    fn set_format(&mut self, format: Format) {
        self.0.set_format(format);
    }

    fn begin(&mut self, origin: Origin) {
        self.0.initialize_from_origin(origin);
    }

    fn apply(&mut self, at: LogPosition, batch: &Batch) -> Applied {
        let lock_delay_ms = batch.settings.lock_delay_ms.saturating_sub(1);
        let settings = Settings { lock_delay_ms, ..batch.settings };
        self.0.apply(at, &Batch { settings, ..batch.clone() })
    }

    fn answers(applied: &Applied) -> Vec<u8> {
        LockMachine::answers(applied)
    }

    fn next_deadline(&self) -> Option<u64> {
        self.0.next_deadline()
    }

    fn snapshot(&self) -> Vec<u8> {
        Machine::snapshot(&self.0)
    }

    fn restore(snapshot: &[u8]) -> Result<Self, Fault> {
        <LockMachine as Machine>::restore(snapshot).map(Self)
    }

    fn restore_backup(&self, floor: u64, backup: &[u8]) -> Result<Self, Fault> {
        self.0.restore_backup(floor, backup).map(Self)
    }
}

#[test]
fn replay_detects_a_changed_state_machine_rule() {
    let difference =
        replay::<ShorterLockDelay>(&first_release_log::<LockMachine>(), false).unwrap_err();
    let told = difference.to_string();
    let (from, to) = difference.entries;
    assert!(told.contains(&format!("the lock machine, log entries {from} to {to}: ")), "{told}");
    assert!(from < to && told.contains("put it behind the version gate"), "{told}");
}
