//! Tests of the connection to openraft.

use std::path::Path;
use std::sync::Weak;
use std::thread::{self, ThreadId};

use bytes::Bytes;

use super::*;
use crate::raft::state::replica::{Kind, Piece, encode};
use crate::raft::storage::fs::{Fs, FsFile, FsLock, SimFs};
use crate::raft::{Encode, Source};

/// A machine without state. It tells whether it could go on while a snapshot was encoded, or read.
#[derive(Default)]
struct Nothing {
    shared: Arc<OnceLock<Weak<Shared<Self>>>>,
    /// Whether it could be used while its state was read.
    was_free: bool,
}

impl Nothing {
    /// A look whether the machine can be used.
    fn is_free(&self) -> impl Fn() -> Option<bool> + use<> {
        let shared = self.shared.get().and_then(Weak::upgrade);
        move || shared.as_ref().map(|shared| shared.machine.try_lock().is_some())
    }
}

impl Machine for Nothing {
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
struct Watched {
    fs: SimFs,
    on: Mutex<Vec<ThreadId>>,
}

impl Watched {
    fn used(&self) -> &SimFs {
        self.on.lock().push(thread::current().id());
        &self.fs
    }
}

impl Fs for Watched {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.used().create_dir_all(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.used().create(path)
    }
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.used().open(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.used().rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.used().remove(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.used().list(dir)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.used().sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        self.used().lock(path)
    }
}

#[tokio::test]
async fn snapshots_are_written_and_read_beside_the_runtime() {
    let fs = Arc::new(Watched::default());
    let disk: Arc<dyn Fs> = fs.clone();
    let snapshots = SnapshotStore::open(disk, Path::new("/data/snapshots")).unwrap();
    let shared = Shared::new(Nothing::default(), snapshots, none(), false);
    let mut machine = StateMachine(Arc::new(shared));
    machine.0.load().unwrap();
    let received = received(&machine.0);
    fs.on.lock().clear();
    machine.build_snapshot().await.unwrap();
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    machine.install_snapshot(&current.meta, received).await.unwrap();
    let here = thread::current().id();
    let used = fs.on.lock();
    assert!(!used.is_empty() && !used.contains(&here), "{used:?}, the runtime is on {here:?}");
}

/// Its own state, as if the leader had sent it.
fn received(shared: &Shared) -> SnapshotData {
    let written = shared.snapshots.write(&shared.freeze().unwrap()).unwrap().unwrap();
    SnapshotData::Received(Box::new(written.open().unwrap()), written)
}

#[tokio::test]
async fn a_state_that_was_given_up_for_an_unreadable_snapshot_is_never_stored() {
    let fs = SimFs::new();
    let mut machine = StateMachine(over(&fs));
    let received = received(&machine.0);
    fs.flip_bit(&fs.files()[0], usize::try_from(fs.written()).unwrap() - 9, 1).unwrap();
    machine.install_snapshot(&SnapshotMeta::default(), received).await.unwrap_err();
    assert!(machine.build_snapshot().await.is_err() && fs.files().is_empty());
}

fn over(fs: &SimFs) -> Arc<Shared<Nothing>> {
    let snapshots =
        SnapshotStore::open(Arc::new(fs.clone()), Path::new("/data/snapshots")).unwrap();
    let shared = Arc::new(Shared::new(Nothing::default(), snapshots, none(), true));
    any(&shared).load().unwrap();
    shared
}

fn none() -> watch::Receiver<Option<ClusterId>> {
    watch::Sender::new(None).subscribe()
}

fn any(shared: &Shared<Nothing>) -> &Shared {
    shared
}

#[test]
fn the_machine_goes_on_while_a_snapshot_of_it_is_encoded() {
    let shared = over(&SimFs::new());
    let itself = Arc::clone(&shared.machine.lock().machine.shared);
    itself.set(Arc::downgrade(&shared)).unwrap();
    any(&shared).take_snapshot(|| {}).unwrap();
    assert_eq!(shared.snapshots.store.current().unwrap().unwrap().data.last(), Some(&1));
}

#[test]
fn the_machine_goes_on_while_a_backup_of_it_is_read() {
    let shared = over(&SimFs::new());
    let itself = Arc::clone(&shared.machine.lock().machine.shared);
    itself.set(Arc::downgrade(&shared)).unwrap();
    let done = Some(xxhash_rust::xxh3::xxh3_64(b"state"));
    let piece = Piece { id: 1, offset: 0, data: Bytes::from_static(b"state"), done };
    let data = encode(Kind::Restore, &piece).unwrap().into();
    let payload = EntryPayload::Normal(Proposal { t_ms: 1, nonce: 1, data });
    any(&shared).apply(Entry { log_id: LogId::new_term_index(1, 1), payload }).unwrap();
    assert!(shared.machine.lock().machine.was_free);
    assert_eq!(shared.applied.borrow().last.map(|id| id.index()), Some(1));
}

#[tokio::test]
async fn a_damaged_snapshot_is_made_anew_from_memory() {
    let fs = SimFs::new();
    let shared = over(&fs);
    let mut machine = StateMachine(shared.clone());
    let built = machine.build_snapshot().await.unwrap();
    let [file] = &fs.files()[..] else { panic!("{:?}", fs.files()) };
    fs.flip_bit(file, 20, 1).unwrap();
    assert!(shared.snapshots.store.current().is_err());
    let current = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta, built.meta);
    assert!(shared.snapshots.store.current().unwrap().is_some());
    assert_eq!(shared.snapshots.active_problems.list(), [], "it is mended");
}

#[tokio::test]
async fn a_follower_gets_the_state_though_the_file_is_damaged_and_the_disk_full() {
    let fs = SimFs::new();
    let shared = over(&fs);
    let mut machine = StateMachine(shared.clone());
    machine.build_snapshot().await.unwrap();
    let whole = shared.snapshots.store.current().unwrap().unwrap().data;
    fs.flip_bit(&fs.files()[0], 20, 1).unwrap();
    fs.limit(40);
    let source = machine.get_current_snapshot().await.unwrap().unwrap().snapshot;
    let (source, first) = source.read_piece(0, 1).await.unwrap();
    let (_, rest) = source.read_piece(1, 1_000).await.unwrap();
    assert_eq!([first, rest].concat(), whole);
}

#[tokio::test]
async fn a_snapshot_without_room_is_put_off_and_told() {
    let fs = SimFs::new();
    let shared = over(&fs);
    let mut machine = StateMachine(shared.clone());
    machine.build_snapshot().await.unwrap();
    fs.limit(40);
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
fn no_earlier_state_is_kept_while_a_start_applies_the_log() {
    let hashes = Hashes::default();
    let machine = Nothing::default();
    let in_another_period = |index| {
        hashes.applied(index, u64::MAX, &machine);
        hashes.hash(true);
        hashes.compared.lock().own().count()
    };
    assert_eq!(in_another_period(1), 0);
    hashes.look(1, &machine);
    assert_eq!(in_another_period(2), 1);
}
