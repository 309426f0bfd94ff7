//! Tests of the identity file.

use super::*;
use std::sync::atomic::{AtomicBool, Ordering};

use dsync_core::compat::format::Format;
use xxhash_rust::xxh3::xxh3_64;

use crate::raft::storage::fs::{Crash, FsFile, RealFs, SimFs};

const DIR: &str = "/data";

fn open(fs: &SimFs, node: &str, role: Role) -> Result<Identity, IdentityError> {
    Identity::open(Arc::new(fs.clone()), Path::new(DIR), node, role, 0x1_0000_0007, 0)
}

fn refusal(result: Result<Identity, IdentityError>) -> String {
    result.unwrap_err().to_string()
}

#[test]
fn identity_survives_restarts_and_counts_starts() {
    let fs = SimFs::new();
    let mut first = open(&fs, "node-lock-1", Role::Lock).unwrap();
    assert_eq!((first.starts(), first.cluster()), (1, None));
    assert_eq!(first.raft_id() & 0xffff_ffff, 7);
    assert_eq!(first.raft_id() >> 32, xxh3_64(b"node-lock-1") & 0xffff_ffff);
    first.save_cluster_id(ClusterId(5)).unwrap();
    let id = first.raft_id();
    fs.crash(Crash::Power);
    let second =
        Identity::open(Arc::new(fs), Path::new(DIR), "node-lock-1", Role::Lock, 99, 0).unwrap();
    assert_eq!((second.starts(), second.cluster()), (2, Some(ClusterId(5))));
    assert_eq!(second.raft_id(), id);
}

#[test]
fn directory_refuses_another_node_role_cluster_or_process() {
    let fs = SimFs::new();
    let mut owner = open(&fs, "a", Role::Lock).unwrap();
    let in_use = refusal(open(&fs, "a", Role::Lock));
    assert!(in_use.contains("/data is in use by another process"), "{in_use}");
    owner.save_cluster_id(ClusterId(5)).unwrap();
    owner.save_cluster_id(ClusterId(5)).unwrap();
    let other = owner.save_cluster_id(ClusterId(6)).unwrap_err().to_string();
    assert!(other.contains("cluster 0000000000000005, not to 0000000000000006"), "{other}");
    drop(owner);
    let other = refusal(open(&fs, "b", Role::Lock));
    assert!(other.contains("belongs to node \"a\", this is node \"b\""), "{other}");
    assert!(other.contains("or NODE_ID to \"a\""), "{other}");
    let other = refusal(open(&fs, "a", Role::Queue));
    assert!(other.contains("belongs to a lock node, this is a queue node"), "{other}");
    assert_eq!(open(&fs, "a", Role::Lock).unwrap().starts(), 2);
}

#[test]
fn cluster_member_without_a_log_is_refused() {
    let fs = SimFs::new();
    let mut identity = open(&fs, "a", Role::Lock).unwrap();
    assert!(identity.check_log().is_ok(), "a first start has none");
    identity.save_cluster_id(ClusterId(5)).unwrap();
    fs.overwrite_file(Path::new("/data/log/lock"), b"");
    let lost = identity.check_log().unwrap_err();
    assert_eq!(lost.kind(), io::ErrorKind::InvalidData);
    let lost = lost.to_string();
    assert!(lost.starts_with("/data/log contains no log, but DATA_DIR /data belongs to"), "{lost}");
    fs.overwrite_file(Path::new("/data/log/log-0000000000000001.seg"), b"x");
    assert!(identity.check_log().is_ok());
}

#[test]
fn corrupted_or_truncated_identity_file_is_refused() {
    let fs = SimFs::new();
    drop(open(&fs, "a", Role::Lock).unwrap());
    let path = Path::new(DIR).join(FILE);
    let good = read_all(&fs, &path).unwrap();
    for offset in 0..good.len() {
        fs.overwrite_file(&path, &good);
        fs.flip_bit(&path, offset, 0).unwrap();
        let why = refusal(open(&fs, "a", Role::Lock));
        assert!(why.contains("/data/identity is damaged"), "{offset}: {why}");
    }
    for length in 0..good.len() {
        fs.overwrite_file(&path, &good[..length]);
        assert!(open(&fs, "a", Role::Lock).is_err(), "{length} bytes");
    }
}

#[test]
fn identity_survives_a_power_cut_at_every_byte() {
    let total = {
        let fs = SimFs::new();
        open(&fs, "a", Role::Lock).unwrap().save_cluster_id(ClusterId(5)).unwrap();
        fs.written()
    };
    for cut in 0..=total {
        for crash in [Crash::Process, Crash::Power, Crash::Scattered(cut)] {
            let fs = SimFs::new();
            fs.cut_power_after(cut);
            let before = open(&fs, "a", Role::Lock).map(|mut identity| {
                (identity.raft_id(), identity.save_cluster_id(ClusterId(5)).is_ok())
            });
            fs.crash(crash);
            let after = open(&fs, "a", Role::Lock).unwrap();
            if let Ok((raft_id, joined)) = before {
                assert_eq!(after.raft_id(), raft_id, "cut at {cut}, {crash:?}");
                assert!(after.starts() == 2 && (!joined || after.cluster().is_some()));
            }
        }
    }
}

#[test]
fn directory_with_foreign_files_or_a_log_without_identity_is_refused() {
    let fs = SimFs::new();
    fs.overwrite_file(Path::new("/data/dump.rdb"), b"x");
    fs.overwrite_file(Path::new("/data/.keep"), b"x");
    let foreign = refusal(open(&fs, "a", Role::Lock));
    assert!(foreign.contains("it contains dump.rdb; fix: set DATA_DIR to an empty"), "{foreign}");
    let fs = SimFs::new();
    fs.overwrite_file(Path::new("/data/node_id"), b"x");
    assert!(open(&fs, "a", Role::Lock).is_ok());
    let fs = SimFs::new();
    fs.overwrite_file(Path::new("/data/log/log-0000000000000001.seg"), b"x");
    let lost = refusal(open(&fs, "a", Role::Lock));
    assert!(lost.contains("contains a log but no file `identity`"), "{lost}");
}

#[test]
fn io_errors_name_the_path_and_the_fix() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    std::fs::write(&file, b"").unwrap();
    let under = Identity::open(Arc::new(RealFs), &file.join("data"), "a", Role::Lock, 1, 0);
    let text = under.unwrap_err().to_string();
    assert!(text.starts_with("cannot create ") && text.contains("file/data"), "{text}");

    let fs = SimFs::new();
    fs.limit_free_space(Some(10));
    let full = refusal(open(&fs, "a", Role::Lock));
    assert!(full.contains("cannot write /data/identity"), "{full}");
    assert!(full.contains("free space on that disk"), "{full}");
    assert!(fs.list(Path::new(DIR)).unwrap().iter().all(|name| !name.contains(".tmp")));
    fs.limit_free_space(None);
    assert!(open(&fs, "a", Role::Lock).is_ok(), "what a full disk left is no obstacle");
}

#[test]
fn identity_file_format_is_stable() {
    let cluster = Some(ClusterId(11));
    let raft_id = 0x0123_4567_0000_0001;
    let node = "node-lock-1".to_owned();
    let role = Role::Lock;
    let incarnation = 1_700_000_000_000;
    let log = None;
    let seen = VecMap::new();
    let stored = Stored {
        node,
        role,
        raft_id,
        cluster,
        starts: 3,
        incarnation,
        address: None,
        log,
        seen,
        terms: Terms::default(),
        halted: None,
    };
    let first = "dsync identity 1\nnode=node-lock-1\nrole=lock\nraft_id=0123456700000001\n\
                 cluster=000000000000000b\nstarts=3\n";
    let text = encode(&stored);
    let body = format!("{first}incarnation=1700000000000\n");
    assert_eq!(text, format!("{body}checksum={:016x}\n", xxh3_64(body.as_bytes())));
    assert_eq!(decode(text.as_bytes()), Ok(stored.clone()));
    let before = format!("{first}checksum=70b66cff5357e9b8\n");
    assert_eq!(decode(before.as_bytes()), Ok(Stored { incarnation: 0, ..stored }));
}

/// Versions that only support format 1 accept only the header `dsync identity 1`.
#[test]
fn the_first_version_refuses_the_data_of_a_cluster_of_a_later_format() {
    let fs = SimFs::new();
    let mut identity = open(&fs, "a", Role::Lock).unwrap();
    let head = || {
        let file = read_all(&fs, &Path::new(DIR).join(FILE)).unwrap();
        String::from_utf8(file).unwrap().lines().next().unwrap().to_owned()
    };
    assert_eq!(head(), "dsync identity 1");
    let cluster = ClusterId::formed_at(Format(2), 7);
    identity.save_cluster_id(cluster).unwrap();
    assert_eq!(head(), "dsync identity 2");
    drop(identity);
    assert_eq!(open(&fs, "a", Role::Lock).unwrap().cluster(), Some(cluster));
}

#[test]
fn incarnation_increases_even_if_the_clock_goes_back() {
    let fs = SimFs::new();
    let start = |now_ms| {
        let fs = Arc::new(fs.clone());
        let opened = Identity::open(fs, Path::new(DIR), "a", Role::Lock, 7, now_ms);
        opened.unwrap().incarnation()
    };
    assert_eq!([5_000, 9_000, 8_000, 0, 9_001].map(start), [5_000, 9_000, 9_001, 9_002, 9_003]);
    assert_eq!([u64::MAX, 1].map(start), [u64::MAX; 2]);
}

/// A file system that lets a competing startup finish just before the first attempt to lock the
/// directory.
#[derive(Debug)]
struct Overtaken {
    fs: SimFs,
    done: AtomicBool,
}

impl Fs for Overtaken {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.fs.create_dir_all(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.fs.create(path)
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.fs.open(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.fs.remove(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.fs.list(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        if !self.done.swap(true, Ordering::Relaxed) {
            open(&self.fs, "a", Role::Lock).unwrap().save_cluster_id(ClusterId(5)).unwrap();
        }
        self.fs.lock(path)
    }
}

#[test]
fn two_starts_that_race_on_an_empty_directory_have_one_raft_id() {
    let fs = Overtaken { fs: SimFs::new(), done: AtomicBool::new(false) };
    let second = Identity::open(Arc::new(fs), Path::new(DIR), "a", Role::Lock, 0x2_0000_0008, 0);
    let second = second.unwrap();
    assert_eq!(second.raft_id() & 0xffff_ffff, 7, "the id of the first start stands");
    assert_eq!((second.starts(), second.cluster()), (2, Some(ClusterId(5))));
}

#[test]
fn a_refused_directory_is_left_as_it_was() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("dump.rdb"), b"x").unwrap();
    let refused = Identity::open(Arc::new(RealFs), folder.path(), "a", Role::Lock, 1, 0);
    assert!(matches!(refused, Err(IdentityError::Foreign { .. })));
    assert_eq!(RealFs.list(folder.path()).unwrap(), ["dump.rdb"]);
}

/// These files remain on a node that is reset after the majority was lost, and on a node that moves
/// from Redis to Raft.
#[test]
fn a_directory_with_only_files_unrelated_to_raft_is_a_new_one() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["stored-tokens", "stored-tokens.tmp", "starts", "store", "redis-servers"] {
        std::fs::write(folder.path().join(name), b"x").unwrap();
    }
    let opened = Identity::open(Arc::new(RealFs), folder.path(), "a", Role::Lock, 1, 0).unwrap();
    assert_eq!((opened.starts(), opened.cluster()), (1, None));
}

/// The folders above a new data directory may have been made a moment before.
#[test]
fn new_parent_directories_survive_a_power_cut() {
    let fs = SimFs::new();
    let dir = Path::new("/disk/of/a/node");
    let start = || Identity::open(Arc::new(fs.clone()), dir, "a", Role::Lock, 7, 0).unwrap();
    let mut first = start();
    first.save_cluster_id(ClusterId(5)).unwrap();
    fs.crash(Crash::Power);
    assert_eq!(start().cluster(), Some(ClusterId(5)));
}

#[test]
fn startup_on_a_full_disk_removes_temporary_files_first() {
    let fs = SimFs::new();
    drop(open(&fs, "a", Role::Lock).unwrap());
    for draft in ["snapshots/draft-0.tmp", "log/log-0000000000000002.seg.tmp"] {
        fs.overwrite_file(&Path::new(DIR).join(draft), &[1; 5_000]);
    }
    fs.set_capacity(10_200);
    drop(open(&fs, "a", Role::Lock).unwrap());
    assert_eq!(fs.files(), [Path::new(DIR).join(FILE)]);
}

/// A cache node may journal its unwritten changes in the directory before it has a Raft log.
#[test]
fn cache_journal_files_are_not_treated_as_foreign() {
    let fs = SimFs::new();
    for name in ["cache-dirty.log", "cache-dirty.log.new", "lock"] {
        fs.overwrite_file(&Path::new(DIR).join(name), b"x");
    }
    drop(open(&fs, "a", Role::Cache).unwrap());
}
