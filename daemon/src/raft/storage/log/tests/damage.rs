//! Tests that damaged or missing files are refused, with an error that names the file and offset.

use std::path::{Path, PathBuf};

use super::super::error::LogError;
use super::super::segment;
use super::rig::{DIR, Op, Rig, State};
use crate::raft::storage::fs::{Crash, Fs, read_all};

const SCRIPT: &[Op] = &[
    Op::Vote(1),
    Op::Append(3, 60),
    Op::Settle,
    Op::Append(3, 60),
    Op::Settle,
    Op::Append(2, 60),
    Op::Settle,
    Op::Append(1, 60),
    Op::Settle,
];

fn path(sequence: u64) -> PathBuf {
    Path::new(DIR).join(segment::name(sequence))
}

/// Writes a log of three segments, the last of which contains more than one batch.
fn three_segment_log() -> Rig {
    let rig = Rig::new();
    assert!(!rig.run(&State::default(), SCRIPT).failed);
    assert_eq!(rig.fs.list(Path::new(DIR)).unwrap().len(), 3);
    rig
}

#[test]
fn a_flipped_bit_in_an_older_segment_is_refused() {
    let rig = three_segment_log();
    let mut undetected = 0;
    let mut misplaced = Vec::new();
    for sequence in [1, 2] {
        let good = read_all(&rig.fs, &path(sequence)).unwrap();
        for offset in 0..good.len() {
            rig.fs.flip_bit(&path(sequence), offset, 5).unwrap();
            match rig.open() {
                Ok(store) => {
                    undetected += 1;
                    rig.crash(Crash::Power);
                    rig.close(store);
                }
                Err(LogError::Damaged { path: named, offset: place, .. })
                    if named == path(sequence) && place <= u64::try_from(offset).unwrap() => {}
                Err(other) => misplaced.push(format!("segment {sequence}, byte {offset}: {other}")),
            }
            rig.fs.overwrite_file(&path(sequence), &good);
        }
    }
    assert_eq!(undetected, 0, "the log opens with a flipped bit");
    assert!(misplaced.is_empty(), "{misplaced:#?}");
}

#[test]
fn a_flipped_bit_before_the_last_batch_is_refused() {
    let rig = three_segment_log();
    let last = path(3);
    let good = read_all(&rig.fs, &last).unwrap();
    let used = good.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    // The record that closes the log is the last batch: `length crc kind format synced` and 1 byte.
    let closing = used.max(good.len().min(used + 1)) - 15;
    let mut refused = 0;
    for offset in 0..closing {
        rig.fs.flip_bit(&last, offset, 1).unwrap();
        let error = rig.open().unwrap_err();
        assert!(matches!(&error, LogError::Damaged { path, .. } if *path == last), "{error}");
        assert_eq!(read_all(&rig.fs, &last).unwrap()[..offset], good[..offset], "it was changed");
        rig.fs.overwrite_file(&last, &good);
        refused += 1;
    }
    assert!(refused > 100);
}

#[test]
fn damage_error_names_the_file_the_offset_and_the_fix() {
    let rig = three_segment_log();
    rig.fs.flip_bit(&path(2), 100, 0).unwrap();
    let error = rig.open().unwrap_err().to_string();
    assert!(error.contains("/data/log/log-0000000000000002.seg is damaged at byte "), "{error}");
    assert!(error.contains("move this node's data directory away"), "{error}");
}

#[test]
fn zeroed_records_are_refused() {
    let rig = three_segment_log();
    let good = read_all(&rig.fs, &path(1)).unwrap();
    let blank = [&good[..100], &vec![0; good.len() - 100]].concat();
    rig.fs.overwrite_file(&path(1), &blank);
    let error = rig.open().unwrap_err().to_string();
    assert!(error.contains("log-000000000000000"), "{error}");
}

#[test]
fn missing_files_are_refused() {
    for gone in [1, 2] {
        let rig = three_segment_log();
        rig.fs.remove(&path(gone)).unwrap();
        let error = rig.open().unwrap_err();
        let LogError::Missing { path: oldest, first, last } = &error else { panic!("{error}") };
        assert_eq!(*oldest, path(3).with_file_name(segment::name(gone + 1)));
        assert_eq!(*first, 0);
        assert!(*last > 0);
    }
}

#[test]
fn file_without_the_segment_magic_is_refused() {
    let rig = three_segment_log();
    rig.fs.overwrite_file(&path(2), b"hello, world");
    let error = rig.open().unwrap_err().to_string();
    assert!(error.contains("does not begin like a log segment"), "{error}");
}

#[test]
fn purged_segments_that_reappear_are_removed() {
    let rig = Rig::new();
    let first = rig.run(&State::default(), SCRIPT);
    let old = read_all(&rig.fs, &path(1)).unwrap();
    let purge = [Op::Purge(1), Op::Settle, Op::Append(1, 1), Op::Settle];
    let run = rig.run(first.states.last().unwrap(), &purge);
    assert!(rig.fs.open(&path(1)).is_err() && rig.fs.open(&path(2)).is_err());
    rig.fs.overwrite_file(&path(1), &old);
    rig.check(&run).unwrap();
    assert!(rig.fs.open(&path(1)).is_err());
}
