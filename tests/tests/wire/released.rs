//! Logs that releases recorded come to the same states, with the same answers.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use dsync_core::Fault;
use dsync_core::cache::machine::BackingMachine;
use dsync_core::compat::format::Format;
use dsync_core::lock::{Applied, Batch, LockMachine, Settings};
use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::queue::QueueMachine;
use dsync_core::raft::LogPosition;
use dsync_tests::released::recording::Input;
use dsync_tests::released::{Machine, Recording, recorded, releases, replay};

/// Every log of that machine, in one go and restored from snapshots on the way.
fn same<M: Machine>() {
    for release in recorded() {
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
fn the_lock_machine_does_what_it_did() {
    same::<LockMachine>();
}

#[test]
fn the_queue_machine_does_what_it_did() {
    same::<QueueMachine>();
}

#[test]
fn the_memory_machine_does_what_it_did() {
    same::<BackingMachine>();
}

/// A log of the first release, to be altered.
fn first<M: Machine>() -> Recording {
    Recording::read(releases().first().unwrap(), M::NAME)
}

/// Changes a byte in the middle of each entry of the first part, one at a time. Gives how often it was seen:
/// that of a request which is refused, or undone by a later one, need not matter.
fn changed_bytes_seen<M: Machine>() -> usize {
    let log = first::<M>();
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
fn a_changed_byte_of_the_log_is_seen() {
    let seen = [
        changed_bytes_seen::<LockMachine>(),
        changed_bytes_seen::<QueueMachine>(),
        changed_bytes_seen::<BackingMachine>(),
    ];
    println!("{seen:?} of a hundred each");
    assert!(seen.iter().all(|count| *count > 0), "{seen:?} of a hundred each");
}

/// The lock machine with one rule changed: a lock whose lease was lost is free a millisecond earlier.
#[derive(Debug, Default, PartialEq)]
struct Hasty(LockMachine);

impl Machine for Hasty {
    const NAME: &'static str = LockMachine::NAME;
    type Batch = Batch;
    type Applied = Applied;

    fn set_format(&mut self, format: Format) {
        self.0.set_format(format);
    }

    fn begin(&mut self, origin: Origin) {
        self.0.begin(origin);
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
fn a_changed_rule_is_seen() {
    let difference = replay::<Hasty>(&first::<LockMachine>(), false).unwrap_err();
    let told = difference.to_string();
    let (from, to) = difference.entries;
    assert!(told.contains(&format!("the lock machine, log entries {from} to {to}: ")), "{told}");
    assert!(from < to && told.contains("put it behind the version gate"), "{told}");
}
