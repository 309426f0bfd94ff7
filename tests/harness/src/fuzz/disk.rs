//! Fuzz targets for the files that a node reads from its own disk, which may be corrupt.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsd::raft::storage::fs::SimFs;
use dsd::raft::storage::log::{LogError, LogOptions, LogStatus, LogStore, WriterKind};
use dsd::raft::storage::snapshot::SnapshotStore;
use dsync::peer::{LogId, Membership};
use tokio::runtime::{Builder, Runtime};

const DIR: &str = "/data/log";

/// Fuzzes the segments of the Raft log, which `build_segment_files` builds from the input. A log that opens
/// must have the same contents when it is reopened.
pub fn log_segments(bytes: &[u8]) {
    let fs = SimFs::new();
    for (sequence, segment) in (1..).zip(build_segment_files(bytes)) {
        let name = format!("{DIR}/log-{sequence:016x}.seg");
        fs.overwrite_file(Path::new(&name), &segment);
    }
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime");
    if let Ok(found) = open_and_close_log(&fs, &runtime) {
        let again = open_and_close_log(&fs, &runtime).expect("what opened once opens again");
        let held = |log: &LogStatus| (log.vote, log.purged, log.last, log.entries);
        assert_eq!(held(&again), held(&found));
    }
}

/// Opens the log and closes it.
fn open_and_close_log(fs: &SimFs, runtime: &Runtime) -> Result<LogStatus, LogError> {
    let inside = runtime.enter();
    let writer = WriterKind::Task { sync_takes: Duration::ZERO };
    let options = LogOptions { writer, segment_bytes: 4_096, step_bytes: 64, tail_bytes: 256 };
    let store = LogStore::open(Arc::new(fs.clone()), Path::new(DIR), options)?;
    drop(inside);
    let watch = store.watch();
    let status = watch.status();
    drop(store);
    runtime.block_on(watch.closed());
    assert_eq!(watch.failure(), None);
    Ok(status)
}

/// Builds log files from steps, each of which is an opcode byte, a length byte and a payload.
///
/// Opcode 0 starts the next file, 1 to 6 append a record of that kind with a valid checksum, and
/// any other opcode appends the raw payload. Adding 8 to a record's kind marks everything before it
/// as synced.
fn build_segment_files(mut steps: &[u8]) -> Vec<Vec<u8>> {
    let mut files = vec![b"DSYNCLOG".to_vec()];
    while let [what, length, rest @ ..] = steps {
        let (bytes, after) = rest.split_at(rest.len().min(usize::from(*length)));
        let sequence = u64::try_from(files.len()).expect("few files");
        let Some(file) = files.last_mut() else { break };
        match what & 0xf7 {
            0 => files.push(b"DSYNCLOG".to_vec()),
            kind @ 1..=6 => append_record(file, sequence, kind, what & 8 != 0, bytes),
            _ => file.extend_from_slice(bytes),
        }
        steps = after;
    }
    files
}

/// Appends a record in the format documented in `dsd::raft::storage::log`.
fn append_record(file: &mut Vec<u8>, sequence: u64, kind: u8, synced: bool, payload: &[u8]) {
    let offset = u32::try_from(file.len()).expect("a small file");
    let synced = if synced { offset } else { 0 };
    let length = u32::try_from(payload.len()).expect("a small record").to_le_bytes();
    let rest = [&[kind, 1][..], &synced.to_le_bytes(), payload].concat();
    let place = [sequence.to_le_bytes(), u64::from(offset).to_le_bytes()].concat();
    let checksum = crc32c::crc32c(&[&place[..], &length, &rest].concat());
    file.extend([&length[..], &checksum.to_le_bytes(), &rest].concat());
}

/// Fuzzes the snapshot file. A snapshot that can be read must survive being saved and read again.
///
/// If the first byte is 0, the rest is a header and data, which get a valid prefix and checksum.
/// Otherwise the rest is the raw file.
pub fn snapshots(bytes: &[u8]) {
    let (name, file) = match bytes.split_first() {
        Some((0, content)) => build_snapshot_file(content),
        Some((_, file)) => (snapshot_file_name(None), file.to_vec()),
        None => return,
    };
    let read = |name: &str, file: &[u8]| {
        let fs = SimFs::new();
        fs.overwrite_file(Path::new(DIR).join(name).as_path(), file);
        let store = SnapshotStore::open(Arc::new(fs), Path::new(DIR)).expect("it opens");
        let current = store.current();
        (store, current)
    };
    if let (store, Ok(Some(snapshot))) = read(&name, &file) {
        store.save(&snapshot).expect("it is kept");
        assert_eq!(store.current().expect("it is read again"), Some(snapshot));
    }
}

fn snapshot_file_name(last: Option<LogId>) -> String {
    let (next, term) = last.map_or((0, 0), |last| (last.index.saturating_add(1), last.term));
    format!("snap-{next:016x}-{term:016x}.snap")
}

fn build_snapshot_file(content: &[u8]) -> (String, Vec<u8>) {
    type Header = (Option<LogId>, Option<LogId>, Membership);
    let (last, data) = match postcard::take_from_bytes::<Header>(content) {
        Ok(((last, ..), data)) => (last, data.len()),
        Err(_) => (None, 0),
    };
    let length = u32::try_from(content.len() - data).expect("a small header").to_le_bytes();
    let mut file = [b"DSYNCSNP\x01", &length[..], content].concat();
    file.extend(xxhash_rust::xxh3::xxh3_64(&file).to_le_bytes());
    (snapshot_file_name(last), file)
}
