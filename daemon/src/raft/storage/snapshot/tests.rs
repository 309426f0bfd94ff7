//! Tests of the snapshots.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::raft::storage::fs::{Crash, SimFs, read_all};
use crate::raft::types::{Membership, RaftNode};

const DIR: &str = "/data/snapshots";

fn snapshot(index: u64, data: &[u8]) -> Snapshot {
    let node = RaftNode { node: "n1".to_owned(), address: "h:1".to_owned() };
    let membership =
        Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node)])).unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(LogId::new_term_index(2, index)),
        last_membership: StoredMembership::new(Some(LogId::new_term_index(1, 0)), membership),
    };
    Snapshot { meta, data: data.to_vec() }
}

fn open(fs: &SimFs) -> SnapshotStore {
    SnapshotStore::open(Arc::new(fs.clone()), Path::new(DIR)).unwrap()
}

fn files(fs: &SimFs) -> Vec<PathBuf> {
    let dir = Path::new(DIR);
    fs.list(dir).unwrap().into_iter().map(|name| dir.join(name)).collect()
}

#[test]
fn only_the_newest_snapshot_is_kept() {
    let fs = SimFs::new();
    let store = open(&fs);
    assert_eq!(store.current().unwrap(), None);
    let empty = Snapshot { meta: SnapshotMeta::default(), data: Vec::new() };
    store.save(&empty).unwrap();
    assert_eq!(store.current().unwrap(), Some(empty));
    for (index, data) in [(9, &b"nine"[..]), (300, b"threehundred"), (300, b"again")] {
        store.save(&snapshot(index, data)).unwrap();
        assert_eq!(store.current().unwrap(), Some(snapshot(index, data)));
        assert_eq!(files(&fs).len(), 1);
    }
    store.save(&snapshot(200, b"late")).unwrap();
    assert_eq!(store.current().unwrap(), Some(snapshot(300, b"again")));
    assert_eq!(files(&fs).len(), 1);
}

#[test]
fn drafts_accept_pieces_only_in_order_and_are_removed_if_abandoned() {
    let fs = SimFs::new();
    let store = open(&fs);
    let whole = snapshot(4, b"abcdef");
    let mut draft = store.create_draft(&whole.meta).unwrap();
    draft.write(0, b"abc").unwrap();
    let error = draft.write(4, b"x").unwrap_err();
    assert!(matches!(error, SnapshotError::OutOfOrder { offset: 4, expected: 3 }), "{error}");
    draft.write(3, b"def").unwrap();
    let other = store.create_draft(&snapshot(9, b"").meta).unwrap();
    store.publish(draft.close().unwrap()).unwrap();
    assert_eq!(store.current().unwrap(), Some(whole.clone()));
    assert_eq!(files(&fs).len(), 2);
    drop(other);
    assert_eq!(files(&fs).len(), 1, "an abandoned draft is removed");
    let other = store.create_draft(&snapshot(9, b"").meta).unwrap();
    std::mem::forget(other);
    fs.crash(Crash::Process);
    assert_eq!(files(&fs).len(), 2, "a crash leaves it");
    assert_eq!(open(&fs).current().unwrap(), Some(whole));
    assert_eq!(files(&fs).len(), 1, "and the next start removes it");
}

#[test]
fn damaged_newest_snapshot_is_refused_even_if_an_older_one_exists() {
    let fs = SimFs::new();
    open(&fs).save(&snapshot(5, b"five")).unwrap();
    let older = files(&fs).remove(0);
    let bytes = read_all(&fs, &older).unwrap();
    open(&fs).save(&snapshot(6, b"six")).unwrap();
    fs.overwrite_file(&older, &bytes);
    let newest = files(&fs).pop().unwrap();
    let good = read_all(&fs, &newest).unwrap();
    for offset in 0..good.len() {
        fs.overwrite_file(&newest, &good);
        fs.flip_bit(&newest, offset, 3).unwrap();
        let error = open(&fs).current().unwrap_err();
        assert!(
            matches!(&error, SnapshotError::Damaged { path, .. } if *path == newest),
            "{error}"
        );
    }
    for length in 0..good.len() {
        fs.overwrite_file(&newest, &good[..length]);
        assert!(open(&fs).current().is_err(), "{length} bytes");
    }
    fs.overwrite_file(&newest, &bytes);
    let error = open(&fs).current().unwrap_err().to_string();
    assert!(error.contains("the header is for snap-0000000000000006"), "{error}");
}

#[test]
fn error_for_a_later_snapshot_format_names_both_formats() {
    let fs = SimFs::new();
    open(&fs).save(&snapshot(5, b"five")).unwrap();
    let path = files(&fs).remove(0);
    let mut bytes = read_all(&fs, &path).unwrap();
    let body = bytes.len() - CHECKSUM;
    bytes[8] = 2;
    let checksum = xxhash_rust::xxh3::xxh3_64(&bytes[..body]).to_le_bytes();
    bytes[body..].copy_from_slice(&checksum);
    fs.overwrite_file(&path, &bytes);
    let error = open(&fs).current().unwrap_err().to_string();
    assert!(error.contains("has format 2, this version reads format 1"), "{error}");
}

#[test]
fn power_cut_at_any_byte_leaves_the_old_or_the_new_snapshot() {
    let total = {
        let fs = SimFs::new();
        open(&fs).save(&snapshot(5, b"five")).unwrap();
        let before = fs.written();
        open(&fs).save(&snapshot(6, b"sixsixsix")).unwrap();
        fs.written() - before
    };
    for cut in 0..=total {
        for crash in [Crash::Process, Crash::Power, Crash::Scattered(cut)] {
            let fs = SimFs::new();
            open(&fs).save(&snapshot(5, b"five")).unwrap();
            let store = open(&fs);
            fs.cut_power_after(cut);
            let saved = store.save(&snapshot(6, b"sixsixsix")).is_ok();
            drop(store);
            fs.crash(crash);
            let found = open(&fs).current().unwrap();
            let new = found == Some(snapshot(6, b"sixsixsix"));
            let old = found == Some(snapshot(5, b"five"));
            assert!(new || (old && !saved), "cut at {cut}, {crash:?}: {found:?}");
        }
    }
}

#[test]
fn a_full_disk_or_a_failed_sync_keeps_the_old_snapshot() {
    let fs = SimFs::new();
    let store = open(&fs);
    store.save(&snapshot(5, b"five")).unwrap();
    fs.limit_free_space(Some(30));
    let error = store.save(&snapshot(6, b"six")).unwrap_err().to_string();
    assert!(error.contains("free space on that disk"), "{error}");
    fs.limit_free_space(None);
    fs.fail_sync(1);
    assert!(store.save(&snapshot(6, b"six")).is_err());
    assert_eq!(store.current().unwrap(), Some(snapshot(5, b"five")));
    store.save(&snapshot(6, b"six")).unwrap();
    assert_eq!(store.current().unwrap(), Some(snapshot(6, b"six")));
}

#[test]
fn snapshot_file_format_is_stable() {
    let fs = SimFs::new();
    open(&fs).save(&snapshot(5, b"data")).unwrap();
    let bytes = read_all(&fs, &files(&fs).remove(0)).unwrap();
    let hex = bytes.iter().fold(String::new(), |hex, byte| hex + &format!("{byte:02x}"));
    assert_eq!(
        hex,
        "4453594e43534e5001120000000102050101000101010101026e3103683a31646174610e7dd54471523f21"
    );
}

#[test]
fn open_snapshot_stays_readable_after_it_is_replaced() {
    let store = open(&SimFs::new());
    store.save(&snapshot(5, b"the fifth")).unwrap();
    let mut fifth = store.open_current().unwrap().unwrap();
    assert_eq!(fifth.next(4).unwrap(), b"the ");
    store.save(&snapshot(6, b"six")).unwrap();
    assert_eq!((fifth.remaining_bytes(), fifth.next(100).unwrap()), (5, b"fifth".to_vec()));
}

#[test]
fn damage_after_opening_fails_the_read_of_the_last_piece() {
    let fs = SimFs::new();
    let store = open(&fs);
    store.save(&snapshot(5, b"the fifth")).unwrap();
    let mut fifth = store.open_current().unwrap().unwrap();
    let first = usize::try_from(store.size()).unwrap() - CHECKSUM - fifth.remaining_bytes();
    fs.flip_bit(&fs.files()[0], first, 1).unwrap();
    assert_ne!(fifth.next(4).unwrap(), b"the ");
    assert!(matches!(fifth.next(100), Err(SnapshotError::Damaged { .. })));
}

#[test]
fn writing_a_snapshot_leaves_disk_space_for_the_log() {
    let fs = SimFs::new();
    let store = open(&fs);
    fs.set_capacity(100_000);
    let state: Encode = Box::new(|to| (0..99).try_for_each(|_| to.write_all(&[7; 1_000])));
    let error = store.write_state(&SnapshotMeta::default(), &state).unwrap_err();
    assert_eq!((error.kind(), files(&fs).len()), (io::ErrorKind::StorageFull, 0));
}

#[test]
fn a_stopped_store_does_not_remove_the_draft_of_its_successor() {
    let fs = SimFs::default();
    let unfinished = open(&fs).write(&snapshot(1, b"old")).unwrap();
    let store = open(&fs);
    let written = store.write(&snapshot(2, b"new")).unwrap();
    drop(unfinished);
    store.publish(written).unwrap();
    assert_eq!(store.current().unwrap(), Some(snapshot(2, b"new")));
}
