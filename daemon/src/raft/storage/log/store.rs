//! The log store as used by openraft and the daemon.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync::peer;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::backpressure::Pressure;
use super::end::{EndWriter, LogEndFile};
use super::error::{LogError, LogFailure};
use super::memory::{Memory, weight};
use super::reader::{LogReader, Unreadable};
use super::record::{self, RECORD_MAX};
use super::recover::recover;
use super::spans::Place;
use super::stats::Latencies;
use super::watch::LogWatch;
use super::writer::{Change, Command, Completion, ExitGuard, Writer};
use crate::raft::storage::fs::Fs;
use crate::raft::types::{
    Entry, LogId, TypeConfig, Vote, entry_to_peer, log_id_to_peer, vote_from_peer, vote_to_peer,
};

/// Maximum number of calls that wait for the writer.
pub const QUEUE_MAX: usize = 4_096;
/// Approximate size of the records into which the entries of an append are split.
const RECORD_AIM: usize = 1 << 20;

/// How the writer runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterKind {
    /// The writer runs on its own thread, because I/O on real files blocks.
    Thread,
    /// The writer runs as a task of the current runtime, so that a simulation is deterministic.
    Task {
        /// Simulated duration of each sync.
        sync_takes: Duration,
    },
}

/// Options of a log store.
#[derive(Debug, Clone, Copy)]
pub struct LogOptions {
    /// How the writer runs.
    pub writer: WriterKind,
    /// Size in bytes at which a segment is sealed and a new one is started.
    pub segment_bytes: usize,
    /// Space is allocated in steps of this size.
    pub step_bytes: usize,
    /// How many bytes of the latest entries to keep in memory. Newly appended entries are kept even
    /// beyond this limit until they are on disk and have been passed to the state machine.
    pub tail_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            writer: WriterKind::Thread,
            segment_bytes: 16 << 20,
            step_bytes: 1 << 20,
            tail_bytes: 4 << 20,
        }
    }
}

/// State shared by all handles.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) fs: Arc<dyn Fs>,
    pub(super) dir: PathBuf,
    /// In a simulation, files are read on the calling task instead of a blocking thread.
    pub(super) is_simulated: bool,
    pub(super) memory: RwLock<Memory>,
    tail_bytes: usize,
    /// Index of the first entry that has not yet been passed to the state machine.
    pub(super) needed: AtomicU64,
    pub(super) unreadable: watch::Sender<Option<Unreadable>>,
    pub(super) disk: Mutex<Disk>,
    pub(super) pressure: Pressure,
    pub(super) failed: watch::Sender<Option<LogFailure>>,
    pub(super) ended: watch::Sender<bool>,
    pub(super) observer: OnceLock<Observer>,
    /// The committed position that is not written yet.
    committed: Mutex<Option<peer::LogId>>,
}

/// A callback with the duration of each sync.
pub(super) struct Observer(pub(super) Box<dyn Fn(Duration) + Send + Sync>);

impl Debug for Observer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Observer")
    }
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) latencies: Latencies,
    /// When the current write or sync started.
    pub(super) syncing: Option<Instant>,
    /// When the last vote was synced.
    pub(super) voted_at: Option<Instant>,
    pub(super) flushed: Option<peer::LogId>,
    pub(super) segments: usize,
}

impl Shared {
    pub(super) fn failure(&self) -> Option<LogFailure> {
        self.failed.borrow().clone()
    }

    /// Records a failure, unless an earlier one is already recorded.
    pub(super) fn fail(&self, failure: LogFailure) {
        self.failed.send_if_modified(|current| {
            let first = current.is_none();
            if first {
                *current = Some(failure);
            }
            first
        });
    }

    /// Takes the unwritten committed position, unless it is beyond `last`.
    pub(super) fn take_committed(&self, last: Option<peer::LogId>) -> Option<peer::LogId> {
        self.committed.lock().take_if(|place| Some(*place) <= last)
    }

    /// Returns whether [`take_committed`](Self::take_committed) has something to write.
    pub(super) fn has_unwritten_commit_position(&self, last: Option<peer::LogId>) -> bool {
        self.committed.lock().is_some_and(|place| Some(place) <= last)
    }

    pub(super) fn mark_writer_ended(&self) {
        self.ended.send_replace(true);
    }

    pub(super) fn mark_io_started(&self) {
        self.disk.lock().syncing = Some(Instant::now());
    }

    pub(super) fn record_sync(&self, took: Duration, last: Option<peer::LogId>) {
        if let Some(Observer(observe)) = self.observer.get() {
            observe(took);
        }
        let mut disk = self.disk.lock();
        disk.latencies.record(Instant::now(), took);
        disk.flushed = last;
    }

    /// Ends a batch, and records the number of segments.
    pub(super) fn finish_batch(&self, segments: usize) {
        let mut disk = self.disk.lock();
        disk.syncing = None;
        disk.segments = segments;
    }

    pub(super) fn record_saved_vote(&self, vote: &peer::Vote) {
        self.disk.lock().voted_at = Some(Instant::now());
        // The vote came from openraft, so it has a candidate.
        if let Ok(vote) = vote_from_peer(vote) {
            self.memory.write().vote = Some(vote);
        }
    }

    /// Records the disk locations of written entries, and evicts the oldest entries from memory.
    pub(super) fn record_locations(&self, records: &[(u64, Place)]) {
        let mut memory = self.memory.write();
        for (last, place) in records {
            memory.record_location(*last, *place);
        }
        memory.evict_oldest(self.tail_bytes, self.needed.load(Ordering::Relaxed));
    }

    pub(super) fn check_not_failed(&self) -> io::Result<()> {
        self.failed.borrow().as_ref().map_or(Ok(()), |failure| Err(failure.to_io()))
    }
}

/// The Raft log of one node. See the module documentation for its guarantees.
#[derive(Debug)]
pub struct LogStore {
    shared: Arc<Shared>,
    queue: mpsc::Sender<Command>,
}

impl LogStore {
    /// Opens or creates the log in a folder.
    ///
    /// With [`WriterKind::Thread`] this blocks; with [`WriterKind::Task`] it must be called inside
    /// a runtime.
    ///
    /// # Errors
    /// [`LogError`]: the folder is in use, cannot be read, or contains damaged data.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path, options: LogOptions) -> Result<Self, LogError> {
        Self::open_with_end_file(fs, dir, options, None)
    }

    /// Opens a log whose end position is also stored in `keeper`, and refuses a log that ends
    /// before that position.
    ///
    /// # Errors
    /// See [`open`](Self::open), and [`LogError::Shorter`].
    pub fn open_with_end_file(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: LogOptions,
        keeper: Option<Arc<dyn LogEndFile>>,
    ) -> Result<Self, LogError> {
        fs.create_dir_all(dir).map_err(|e| LogError::io("create", dir, e))?;
        if let Some(parent) = dir.parent() {
            fs.sync_dir(parent).map_err(|e| LogError::io("sync", parent, e))?;
        }
        let path = dir.join("lock");
        let lock = fs.lock(&path).map_err(|e| {
            if e.kind() == io::ErrorKind::WouldBlock {
                LogError::InUse { path: path.clone() }
            } else {
                LogError::io("lock", &path, e)
            }
        })?;
        let known = keeper.as_ref().and_then(|keeper| keeper.known());
        let found = recover(fs.as_ref(), dir, known, options.tail_bytes)?;
        let state = found.memory.build_segment_header(found.active.sequence);
        let disk =
            Disk { flushed: state.last, segments: found.complete.len() + 1, ..Disk::default() };
        let shared = Arc::new(Shared {
            fs: Arc::clone(&fs),
            dir: dir.to_path_buf(),
            is_simulated: options.writer != WriterKind::Thread,
            memory: RwLock::new(found.memory),
            tail_bytes: options.tail_bytes,
            needed: AtomicU64::new(0),
            unreadable: watch::Sender::new(None),
            disk: Mutex::new(disk),
            pressure: Pressure::default(),
            failed: watch::Sender::new(None),
            ended: watch::Sender::new(false),
            observer: OnceLock::new(),
            committed: Mutex::new(None),
        });
        let writer = Writer {
            fs,
            dir: dir.to_path_buf(),
            shared: Arc::clone(&shared),
            active: found.active,
            highest: found.highest,
            complete: found.complete,
            state,
            segment_bytes: options.segment_bytes,
            step: options.step_bytes,
            end_file: EndWriter::new(keeper, shared.is_simulated),
            lock,
            ended: ExitGuard(Arc::clone(&shared)),
        };
        let queue = start(writer, options.writer, dir)?;
        Ok(Self { shared, queue })
    }

    /// Returns whether the writer is a task, as in a simulation.
    pub fn is_simulated(&self) -> bool {
        self.shared.is_simulated
    }

    /// Returns a handle for status and metrics.
    pub fn watch(&self) -> LogWatch {
        LogWatch(Arc::clone(&self.shared))
    }

    /// Reserves a slot in the writer's queue. Callers do this before changing anything, so that
    /// cancellation has no effect.
    async fn reserve_queue_slot(&self) -> io::Result<mpsc::Permit<'_, Command>> {
        self.shared.check_not_failed()?;
        self.queue.reserve().await.map_err(|_| self.writer_stopped_error())
    }

    fn writer_stopped_error(&self) -> io::Error {
        self.shared.failure().unwrap_or_else(LogFailure::writer_stopped).to_io()
    }

    /// Applies `remember` to the in-memory log, writes `change` to disk, and waits for the sync.
    async fn write_and_sync(
        &self,
        change: Change,
        remember: impl FnOnce(&mut Memory),
    ) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        let permit = self.reserve_queue_slot().await?;
        remember(&mut self.shared.memory.write());
        permit.send(Command { change, done: Completion::Reply(sender) });
        receiver.await.map_err(|_| self.writer_stopped_error())?
    }
}

fn start(writer: Writer, kind: WriterKind, dir: &Path) -> Result<mpsc::Sender<Command>, LogError> {
    let (sender, receiver) = mpsc::channel(QUEUE_MAX);
    match kind {
        WriterKind::Thread => {
            std::thread::Builder::new()
                .name("raft-log".to_owned())
                .spawn(move || writer.run_on_thread(receiver))
                .map_err(|e| LogError::io("start a writer for", dir, e))?;
        }
        WriterKind::Task { sync_takes } => {
            tokio::spawn(writer.run_as_task(receiver, sync_takes));
        }
    }
    Ok(sender)
}

/// Encodes entries as records of about [`RECORD_AIM`] bytes.
fn encode(entries: &[Entry]) -> Result<Vec<Change>, LogError> {
    let mut changes = Vec::with_capacity(1);
    let mut group = Vec::with_capacity(entries.len());
    let mut size = 0;
    for entry in entries {
        let weight = weight(entry);
        if weight > RECORD_MAX {
            let index = entry.log_id.index();
            return Err(LogError::TooLarge { index, size: weight, max: RECORD_MAX });
        }
        if size + weight > RECORD_AIM {
            flush_entry_group(&mut changes, &mut group, size)?;
            size = 0;
        }
        size += weight;
        group.push(entry_to_peer(entry));
    }
    flush_entry_group(&mut changes, &mut group, size)?;
    Ok(changes)
}

fn flush_entry_group(
    changes: &mut Vec<Change>,
    group: &mut Vec<peer::Entry>,
    size: usize,
) -> Result<(), LogError> {
    if let Some(last) = group.last().map(|entry| entry.id) {
        changes.push(Change::Entries(record::encode(group, size)?, last));
        group.clear();
    }
    Ok(())
}

fn send(room: &mut mpsc::PermitIterator<'_, Command>, change: Change, done: Completion) {
    // There is one reserved slot per change.
    if let Some(permit) = room.next() {
        permit.send(Command { change, done });
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        LogReader(Arc::clone(&self.shared)).try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        LogReader(Arc::clone(&self.shared)).read_vote().await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        self.shared.check_not_failed()?;
        let memory = self.shared.memory.read();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader(Arc::clone(&self.shared))
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let saved = self.shared.memory.read().vote;
        if saved.is_some_and(|saved| saved.leader_id() == vote.leader_id()) && vote.is_committed() {
            // Raft needs only the term and the candidate on disk. openraft also records that the
            // candidate has won, for lease reads and for resuming leadership after a restart, and
            // we use neither. Waiting for that sync would silence a new leader until it is deposed.
            let permit = self.reserve_queue_slot().await?;
            self.shared.memory.write().vote = Some(*vote);
            permit.send(Command {
                change: Change::Elected(vote_to_peer(vote)),
                done: Completion::Nobody,
            });
            return Ok(());
        }
        self.shared.pressure.vote_term.send_replace(vote.leader_id().term);
        // The writer updates the in-memory vote after the sync, so that readers never see an
        // unsaved vote.
        self.write_and_sync(Change::Vote(vote_to_peer(vote)), |_| ()).await
    }

    /// Saves the committed position with the next record, or when the writer is idle.
    ///
    /// A committed entry is already on the disks of a quorum, and a separate write for each commit
    /// would cost as much as the entry.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.shared.check_not_failed()?;
        self.shared.memory.write().committed = committed;
        *self.shared.committed.lock() = committed.as_ref().map(log_id_to_peer);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.shared.check_not_failed()?;
        Ok(self.shared.memory.read().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let mut changes = encode(&entries)?;
        let bytes: usize = changes.iter().map(Change::size).sum();
        let Some(last) = changes.pop() else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        self.shared.check_not_failed()?;
        let room = self.queue.reserve_many(changes.len() + 1).await;
        let mut room = room.map_err(|_| self.writer_stopped_error())?;
        self.shared.memory.write().append_all(entries)?;
        self.shared.pressure.load.send_modify(|load| load.queued_bytes += bytes);
        for change in changes {
            send(&mut room, change, Completion::Nobody);
        }
        send(&mut room, last, Completion::Flushed(callback));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let change = Change::Truncate(last_log_id.as_ref().map(log_id_to_peer));
        self.write_and_sync(change, |memory| memory.truncate_after(last_log_id)).await
    }

    /// Returns before the purge is on disk: if it is lost in a crash, some entries covered by a
    /// snapshot remain, and are purged again.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let permit = self.reserve_queue_slot().await?;
        self.shared.memory.write().purge(log_id);
        let change = Change::Purge(log_id_to_peer(&log_id));
        permit.send(Command { change, done: Completion::Nobody });
        Ok(())
    }
}
