//! Tests of the adapter between openraft and the state machine.

use std::path::Path;
use std::sync::Weak;
use std::thread::{self, ThreadId};

use bytes::Bytes;

use super::*;
use crate::raft::state::replica::{Kind, Piece, encode};
use crate::raft::storage::fs::{Fs, FsFile, FsLock, SimFs};
use crate::raft::{Encode, Source};

/// An empty machine that records whether it was unlocked while a snapshot was encoded or a backup
/// was decoded.
#[derive(Default)]
struct EmptyMachine {
    shared: Arc<OnceLock<Weak<Shared<Self>>>>,
    /// Whether the machine was unlocked while the backup was decoded.
    was_free: bool,
}

impl EmptyMachine {
    /// Returns a function that checks whether the machine is currently unlocked.
    fn is_free(&self) -> impl Fn() -> Option<bool> + use<> {
        let shared = self.shared.get().and_then(Weak::upgrade);
        move || shared.as_ref().map(|shared| shared.machine.try_lock().is_some())
    }
}

impl Machine for EmptyMachine {
    type Command = ();
    type Response = ();
    type State = bool;

    fn apply(&mut self, _: LogPosition, (): ()) {}
    fn frozen(&self) -> Encode {
        let is_free = self.is_free();
        Box::new(move |to| to.write_all(is_free().map(u8::from).as_slice()))
    }
    fn weight(&self) -> u64 {
        0
    }

    fn read(_: &mut Source) -> io::Result<bool> {
        Ok(false)
    }
    fn read_backup(&self, _: LogPosition, _: u64) -> Read<bool> {
        let is_free = self.is_free();
        Box::new(move |_| Ok(is_free().unwrap_or_default()))
    }
    fn replace(&mut self, _: u64, state: bool) -> bool {
        std::mem::replace(&mut self.was_free, state)
    }
    fn now_ms(&self) -> u64 {
        0
    }
    fn set_format(&mut self, _: Format) {}
}

/// A file system that remembers which threads it was used on.
#[derive(Debug, Default)]
struct ThreadRecordingFs {
    fs: SimFs,
    on: Mutex<Vec<ThreadId>>,
}

impl ThreadRecordingFs {
    fn record_calling_thread(&self) -> &SimFs {
        self.on.lock().push(thread::current().id());
        &self.fs
    }
}

impl Fs for ThreadRecordingFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.record_calling_thread().create_dir_all(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.record_calling_thread().create(path)
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.record_calling_thread().open(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.record_calling_thread().rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.record_calling_thread().remove(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.record_calling_thread().list(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.record_calling_thread().sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        self.record_calling_thread().lock(path)
    }
}

#[tokio::test]
async fn snapshot_io_does_not_run_on_the_runtime_thread() {
    let fs = Arc::new(ThreadRecordingFs::default());
    let disk: Arc<dyn Fs> = fs.clone();
    let snapshots = SnapshotStore::open(disk, Path::new("/data/snapshots")).unwrap();
    let shared =
        Shared::new(EmptyMachine::default(), snapshots, no_cluster(), Format::FIRST, false);
    let mut machine = StateMachine(Arc::new(shared));
    machine.0.load().unwrap();
    let received = received_snapshot(&machine.0);
    fs.on.lock().clear();
    machine.build_snapshot().await.unwrap();
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    machine.install_snapshot(&current.meta, received).await.unwrap();
    let here = thread::current().id();
    let used = fs.on.lock();
    assert!(!used.is_empty() && !used.contains(&here), "{used:?}, the runtime is on {here:?}");
}

/// Returns a snapshot of the machine's own state, as if the leader had sent it.
fn received_snapshot(shared: &Shared) -> SnapshotData {
    let written = shared.snapshots.write(&shared.freeze().unwrap()).unwrap().unwrap();
    SnapshotData::Received(Box::new(written.open().unwrap()), written)
}

#[tokio::test]
async fn no_snapshot_is_stored_after_a_failed_install() {
    let fs = SimFs::new();
    let mut machine = StateMachine(shared_on(&fs));
    let received = received_snapshot(&machine.0);
    fs.flip_bit(&fs.files()[0], usize::try_from(fs.written()).unwrap() - 9, 1).unwrap();
    machine.install_snapshot(&SnapshotMeta::default(), received).await.unwrap_err();
    assert!(machine.build_snapshot().await.is_err() && fs.files().is_empty());
}

fn shared_on(fs: &SimFs) -> Arc<Shared<EmptyMachine>> {
    let snapshots =
        SnapshotStore::open(Arc::new(fs.clone()), Path::new("/data/snapshots")).unwrap();
    let shared = Arc::new(Shared::new(
        EmptyMachine::default(),
        snapshots,
        no_cluster(),
        Format::FIRST,
        true,
    ));
    erase_type(&shared).load().unwrap();
    shared
}

fn no_cluster() -> watch::Receiver<Option<ClusterId>> {
    watch::Sender::new(None).subscribe()
}

fn erase_type(shared: &Shared<EmptyMachine>) -> &Shared {
    shared
}

#[test]
fn machine_is_unlocked_while_a_snapshot_is_encoded() {
    let shared = shared_on(&SimFs::new());
    let itself = Arc::clone(&shared.machine.lock().machine.shared);
    itself.set(Arc::downgrade(&shared)).unwrap();
    erase_type(&shared).take_snapshot(|| {}).unwrap();
    assert_eq!(shared.snapshots.store.current().unwrap().unwrap().data.last(), Some(&1));
}

#[test]
fn machine_is_unlocked_while_a_backup_is_decoded() {
    let shared = shared_on(&SimFs::new());
    let itself = Arc::clone(&shared.machine.lock().machine.shared);
    itself.set(Arc::downgrade(&shared)).unwrap();
    let done = Some(xxhash_rust::xxh3::xxh3_64(b"state"));
    let piece = Piece { id: 1, offset: 0, data: Bytes::from_static(b"state"), done };
    let data = encode(Kind::Restore, &piece).unwrap().into();
    let payload = EntryPayload::Normal(Proposal { t_ms: 1, nonce: 1, data });
    erase_type(&shared).apply(Entry { log_id: LogId::new_term_index(1, 1), payload }).unwrap();
    assert!(shared.machine.lock().machine.was_free);
    assert_eq!(shared.applied.borrow().last.map(|id| id.index()), Some(1));
}

#[tokio::test]
async fn damaged_snapshot_is_rebuilt_from_memory() {
    let fs = SimFs::new();
    let shared = shared_on(&fs);
    let mut machine = StateMachine(shared.clone());
    let built = machine.build_snapshot().await.unwrap();
    let [file] = &fs.files()[..] else { panic!("{:?}", fs.files()) };
    fs.flip_bit(file, 20, 1).unwrap();
    assert!(shared.snapshots.store.current().is_err());
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta, built.meta);
    assert!(shared.snapshots.store.current().unwrap().is_some());
    assert_eq!(shared.snapshots.active_problems.list(), [], "it is repaired");
}

#[tokio::test]
async fn snapshot_is_sent_from_memory_if_the_file_is_damaged_and_the_disk_is_full() {
    let fs = SimFs::new();
    let shared = shared_on(&fs);
    let mut machine = StateMachine(shared.clone());
    machine.build_snapshot().await.unwrap();
    let whole = shared.snapshots.store.current().unwrap().unwrap().data;
    fs.flip_bit(&fs.files()[0], 20, 1).unwrap();
    fs.set_capacity(40);
    let source = machine.get_current_snapshot().await.unwrap().unwrap().snapshot;
    let (source, first) = source.read_piece(0, 1).await.unwrap();
    let (_, rest) = source.read_piece(1, 1_000).await.unwrap();
    assert_eq!([first, rest].concat(), whole);
}

#[tokio::test]
async fn snapshot_that_does_not_fit_is_postponed_and_reported() {
    let fs = SimFs::new();
    let shared = shared_on(&fs);
    let mut machine = StateMachine(shared.clone());
    machine.build_snapshot().await.unwrap();
    fs.set_capacity(40);
    let none = machine.build_snapshot().await.unwrap();
    assert_eq!(none.meta, SnapshotMeta::default(), "openraft keeps the log");
    let active_problems = shared.snapshots.active_problems.list();
    assert!(
        active_problems[0].what.message.starts_with("its disk is nearly full: a snapshot"),
        "{active_problems:?}"
    );
    assert!(machine.try_create_snapshot_builder(false).await.is_none());
    assert!(machine.try_create_snapshot_builder(true).await.is_some());
    assert!(shared.snapshots.store.current().unwrap().is_some(), "the one before is there");
}

#[test]
fn state_is_not_frozen_for_hashing_during_startup_replay() {
    let hashes = Hashes::default();
    let machine = EmptyMachine::default();
    let in_another_period = |index| {
        hashes.queue_if_period_started(index, u64::MAX, &machine);
        hashes.start_hashing_queued_state(true);
        hashes.compared.lock().own().count()
    };
    assert_eq!(in_another_period(1), 0);
    hashes.queue_if_idle(1, &machine);
    assert_eq!(in_another_period(2), 1);
}
