//! Tests of logs whose end position is stored separately.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use parking_lot::Mutex;

use super::super::end::{LogEnd, LogEndFile};
use super::super::error::LogError;
use super::super::segment;
use super::rig::{DIR, Op, Rig, Run, State};
use crate::raft::storage::fs::{Crash, Fs, read_all};
use crate::raft::types::{Entry, EntryPayload, LogId};

/// Stores the log's end position in memory.
#[derive(Debug, Default)]
struct Kept(Mutex<Option<LogEnd>>);

impl LogEndFile for Kept {
    fn known(&self) -> Option<LogEnd> {
        *self.0.lock()
    }

    fn keep(&self, end: LogEnd) {
        *self.0.lock() = Some(end);
    }
}

const SCRIPT: &[Op] = &[
    Op::Vote(1),
    Op::Append(3, 60),
    Op::Settle,
    Op::Append(3, 60),
    Op::Settle,
    Op::Append(2, 10),
    Op::Settle,
];

fn newest(rig: &Rig) -> PathBuf {
    let sequences = segment::sequences(&rig.fs, Path::new(DIR)).unwrap();
    Path::new(DIR).join(segment::name(*sequences.last().unwrap()))
}

/// Writes a log and closes it cleanly.
fn cleanly_closed_log() -> (Rig, Arc<Kept>, Run) {
    let mut rig = Rig::new();
    let kept = Arc::<Kept>::default();
    rig.keeper = Some(Arc::<Kept>::clone(&kept));
    let run = rig.run(&State::default(), SCRIPT);
    assert!(!run.failed);
    (rig, kept, run)
}

/// After a clean stop, the newest file is truncated, zero-filled from some offset, or removed. Each
/// case loses entries, which the log alone cannot reveal.
#[test]
fn truncated_or_missing_newest_segment_is_refused() {
    let (rig, kept, run) = cleanly_closed_log();
    let path = newest(&rig);
    let known = kept.known().unwrap();
    let good = read_all(&rig.fs, &path).unwrap();
    assert!(known.bytes <= good.len() && known.sequence > 1, "{known:?}");
    for length in 0..known.bytes {
        let cut = &good[..length];
        for bytes in [cut.to_vec(), [cut, &[0; 4_096]].concat()] {
            if bytes.starts_with(&good[..known.bytes]) {
                continue;
            }
            rig.fs.overwrite_file(&path, &bytes);
            let error = rig.open().unwrap_err();
            let (LogError::Shorter { path: named, .. } | LogError::Damaged { path: named, .. }) =
                &error
            else {
                panic!("{length}: {error}")
            };
            assert_eq!(*named, path, "{length}: {error}");
            assert_eq!(read_all(&rig.fs, &path).unwrap(), bytes, "it was changed");
        }
    }
    rig.fs.remove(&path).unwrap();
    let error = rig.open().unwrap_err().to_string();
    assert!(error.contains(" is missing"), "{error}");
    assert!(error.contains("If the other nodes have a leader"), "{error}");
    rig.fs.overwrite_file(&path, &good);
    rig.check(&run).unwrap();
}

/// The older copy is valid in itself, so only the stored end position reveals the loss.
#[test]
fn an_older_copy_of_the_newest_file_is_refused() {
    let (rig, kept, run) = cleanly_closed_log();
    let path = newest(&rig);
    let older = kept.known();
    let copy = read_all(&rig.fs, &path).unwrap();
    let again = rig.run(run.states.last().unwrap(), &[Op::Vote(1), Op::Settle]);
    assert!(!again.failed && kept.known() != older && newest(&rig) == path);
    rig.fs.overwrite_file(&path, &copy);
    let error = rig.open().unwrap_err();
    assert!(matches!(error, LogError::Shorter { .. }), "{error}");
}

/// Data written after the stored end position may be lost in a power failure without counting as
/// damage.
#[test]
fn losing_writes_after_the_stored_end_is_not_damage() {
    let (rig, kept, run) = cleanly_closed_log();
    let known = kept.known();
    rig.fs.cut_power_after(40);
    let cut = rig.run(run.states.last().unwrap(), &[Op::Append(2, 60), Op::Settle]);
    rig.fs.crash(Crash::Power);
    assert!(cut.failed && kept.known() == known, "a log that failed keeps nothing");
    rig.check(&cut).unwrap();
}

/// Both positions must be stored even if no further write or clean stop follows.
#[test]
fn idle_writer_stores_the_log_end_and_the_committed_position() {
    let mut rig = Rig::new();
    let kept = Arc::<Kept>::default();
    rig.keeper = Some(Arc::<Kept>::clone(&kept));
    let pause = || rig.block_on(async { tokio::time::sleep(Duration::from_secs(5)).await });
    let mut store = rig.open().unwrap();
    let log_id = LogId::new_term_index(1, 0);
    pause();
    let empty = kept.known();
    let short = read_all(&rig.fs, &newest(&rig)).unwrap();
    rig.block_on(store.blocking_append([Entry { log_id, payload: EntryPayload::Blank }])).unwrap();
    pause();
    assert_ne!(kept.known(), empty);
    // A follower may learn of the commit long after the append.
    rig.block_on(store.save_committed(Some(log_id))).unwrap();
    pause();
    let end = kept.0.lock().take();
    pause();
    assert_eq!(kept.known(), None, "an idle log stores nothing");
    kept.keep(end.unwrap());
    rig.fs.cut_power_after(0);
    rig.close(store);
    rig.fs.crash(Crash::Power);
    assert_eq!(rig.read().unwrap().1, Some(log_id));
    rig.fs.overwrite_file(&newest(&rig), &short);
    assert!(matches!(rig.open(), Err(LogError::Shorter { .. })));
}

#[test]
fn verify_detects_a_damaged_sealed_segment() {
    let (rig, _, _) = cleanly_closed_log();
    let verify = || super::super::verify(&rig.fs, Path::new(DIR));
    verify().unwrap();
    let first = Path::new(DIR).join(segment::name(1));
    rig.fs.flip_bit(&first, 60, 3).unwrap();
    assert!(matches!(verify(), Err(LogError::Damaged { path, .. }) if path == first));
}
