//! The writer of the Raft log. It takes all waiting commands, writes them at once, syncs once, and
//! then answers in order (group commit).

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use dsync::peer;
use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::end::EndWriter;
use super::error::{LogError, LogFailure};
use super::record::{self, Kind, SMALL, SegmentHeader};
use super::recover::SealedSegment;
use super::segment::{self, Segment};
use super::spans::Place;
use super::store::Shared;
use crate::raft::storage::fs::{Fs, FsLock};
use crate::raft::types::TypeConfig;

/// Maximum number of bytes per sync. A single larger command is still written whole.
const BATCH_MAX: usize = 4 << 20;
/// Interval at which a busy writer saves the position of the log's end in a separate file, by which
/// a later start detects a truncated log.
const STORE_END_INTERVAL: Duration = Duration::from_secs(30);
/// The writer counts as idle after this long without a command. It then saves the committed
/// position and the position of the log's end.
const IDLE_AFTER: Duration = Duration::from_millis(500);
/// Minimum interval at which an idle writer saves the position of the log's end.
const STORE_END_IDLE_INTERVAL: Duration = Duration::from_secs(3);

/// A change to write.
#[derive(Debug)]
pub(super) enum Change {
    /// Entries, encoded as one record, and the position of the last one.
    Entries(Vec<u8>, peer::LogId),
    Vote(peer::Vote),
    /// Rewrites the saved vote after its candidate has won. This record does not trigger a sync.
    Elected(peer::Vote),
    Truncate(Option<peer::LogId>),
    Purge(peer::LogId),
}

impl Change {
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Entries(record, _) => record.len(),
            Self::Vote(_) | Self::Elected(_) | Self::Truncate(_) | Self::Purge(_) => 0,
        }
    }
}

/// How the writer tells a caller that its change is on disk.
pub(super) enum Completion {
    Nobody,
    Flushed(IOFlushed<TypeConfig>),
    Reply(oneshot::Sender<io::Result<()>>),
}

impl Completion {
    fn notify(self, result: Result<(), &LogFailure>) {
        let result = result.map_err(LogFailure::to_io);
        match self {
            Self::Nobody => {}
            Self::Flushed(callback) => callback.io_completed(result),
            // The caller may have stopped waiting.
            Self::Reply(sender) => drop(sender.send(result)),
        }
    }
}

/// A change, and how to report that it is on disk.
pub(super) struct Command {
    pub(super) change: Change,
    pub(super) done: Completion,
}

/// The log's single writer, which owns the segment files.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) fs: Arc<dyn Fs>,
    pub(super) dir: PathBuf,
    pub(super) shared: Arc<Shared>,
    pub(super) active: Segment,
    /// The highest index in the active segment.
    pub(super) highest: Option<u64>,
    pub(super) complete: VecDeque<SealedSegment>,
    /// The vote and the log positions after all written records. The next segment starts with this
    /// header.
    pub(super) state: SegmentHeader,
    pub(super) segment_bytes: usize,
    pub(super) step: usize,
    pub(super) end_file: EndWriter,
    /// The lock on the log directory. It is declared before `ended`, so that it is released before
    /// the writer's exit is reported.
    #[expect(dead_code, reason = "held until the writer has ended")]
    pub(super) lock: Box<dyn FsLock>,
    #[expect(dead_code, reason = "tells by being dropped")]
    pub(super) ended: ExitGuard,
}

/// Reports the end of the writer when it is dropped.
#[derive(Debug)]
pub(super) struct ExitGuard(pub(super) Arc<Shared>);

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.0.mark_writer_ended();
    }
}

/// Commands that were written together.
struct Batch {
    done: Vec<Completion>,
    /// Total size of the batch's entries in bytes.
    bytes: usize,
    /// The last index and the disk location of each record that contains entries.
    placed: Vec<(u64, Place)>,
    vote: Option<peer::Vote>,
    purge: bool,
    sync: bool,
    /// Whether to save the position of the log's end after this batch.
    keep: bool,
    written: Instant,
}

impl Writer {
    /// Runs on its own thread until all senders are dropped.
    pub(super) fn run_on_thread(mut self, mut queue: mpsc::Receiver<Command>) {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        loop {
            let batch = match receive(&mut queue, &waker) {
                Poll::Ready(Some(first)) => self.write(collect_batch(first, &mut queue)),
                Poll::Ready(None) => break,
                Poll::Pending => self.write_while_idle(),
            };
            if let Some(batch) = batch {
                self.simulate_disk_hang();
                self.complete(batch);
            }
        }
        self.finish();
    }

    /// Simulates a hanging disk.
    #[expect(clippy::disallowed_methods, reason = "this thread is the disk's own")]
    fn simulate_disk_hang(&self) {
        let hangs = self.fs.hangs();
        if !hangs.is_zero() {
            self.shared.mark_io_started();
            std::thread::sleep(hangs);
        }
    }

    /// Runs the writer as a task instead of a thread, for a simulated file system that never
    /// blocks. Each sync takes `sync_takes`.
    pub(super) async fn run_as_task(
        mut self,
        mut queue: mpsc::Receiver<Command>,
        sync_takes: Duration,
    ) {
        loop {
            let batch = match tokio::time::timeout(IDLE_AFTER, queue.recv()).await {
                Ok(Some(first)) => self.write(collect_batch(first, &mut queue)),
                Ok(None) => break,
                Err(_) => self.write_while_idle(),
            };
            if let Some(batch) = batch {
                let sync_takes = sync_takes + self.fs.hangs();
                if batch.sync && !sync_takes.is_zero() {
                    self.shared.mark_io_started();
                    tokio::time::sleep(sync_takes).await;
                }
                self.complete(batch);
            }
        }
        self.finish();
    }

    /// Stores the committed position and the end of the log while the writer is idle, because the
    /// next write may never come. After a crash, they prove that the node had these entries.
    fn write_while_idle(&mut self) -> Option<Batch> {
        let is_due = self.end_file.is_update_due(STORE_END_IDLE_INTERVAL);
        let is_new = self.end_file.stored != Some(self.active.synced_log_end())
            || self.shared.has_unwritten_commit_position(self.state.last);
        if !(is_due && is_new) {
            return None;
        }
        let batch = self.write(Vec::new())?;
        Some(Batch { sync: self.active.has_unsynced_data(), keep: true, ..batch })
    }

    /// Writes commands to the active segment; if the store has failed, answers all with the error.
    fn write(&mut self, commands: Vec<Command>) -> Option<Batch> {
        let (changes, done): (Vec<_>, Vec<_>) =
            commands.into_iter().map(|command| (command.change, command.done)).unzip();
        let written = Instant::now();
        let mut batch = Batch {
            done,
            bytes: changes.iter().map(Change::size).sum(),
            placed: Vec::new(),
            vote: None,
            purge: false,
            sync: false,
            keep: false,
            written,
        };
        let failure = self.shared.failure().or_else(|| {
            self.shared.mark_io_started();
            let error = self.write_changes(changes, &mut batch).err()?;
            Some(self.fail(&error))
        });
        if let Some(failure) = failure {
            batch.done.into_iter().for_each(|done| done.notify(Err(&failure)));
            return None;
        }
        batch.written = Instant::now();
        Some(batch)
    }

    fn write_changes(&mut self, changes: Vec<Change>, batch: &mut Batch) -> Result<(), LogError> {
        let mut payloads = Vec::with_capacity(changes.len());
        let mut after = self.state;
        let mut lasts = Vec::new();
        for change in changes {
            batch.sync |= !matches!(change, Change::Elected(_));
            match change {
                Change::Entries(record, last) => {
                    payloads.push((Kind::Entries, record));
                    lasts.push(last.index);
                    after.last = Some(last);
                }
                Change::Vote(vote) => {
                    payloads.push((Kind::Vote, record::encode(&vote, SMALL)?));
                    batch.vote = Some(vote);
                    after.vote = Some(vote);
                }
                Change::Elected(vote) => {
                    payloads.push((Kind::Vote, record::encode(&vote, SMALL)?));
                    after.vote = Some(vote);
                }
                Change::Truncate(place) => {
                    payloads.push((Kind::Truncate, record::encode(&place, SMALL)?));
                    after.truncate_after(place);
                }
                Change::Purge(place) => {
                    payloads.push((Kind::Purge, record::encode(&place, SMALL)?));
                    batch.purge = true;
                    after.purge(place);
                }
            }
        }
        if let Some(place) = self.shared.take_committed(after.last) {
            payloads.push((Kind::Committed, record::encode(&Some(place), SMALL)?));
            after.committed = Some(place);
        }
        if !payloads.is_empty() {
            batch.placed = lasts.iter().copied().zip(self.put_records(&payloads)?).collect();
        }
        self.highest = self.highest.max(lasts.into_iter().max());
        self.state = after;
        Ok(())
    }

    /// Writes the records, and returns the disk locations of those that contain entries.
    fn put_records(&mut self, payloads: &[(Kind, Vec<u8>)]) -> Result<Vec<Place>, LogError> {
        let size: usize = payloads.iter().map(|(_, payload)| record::HEADER + payload.len()).sum();
        let used = self.active.end > self.active.body;
        // Start a new segment if the active one is damaged, because only a completed segment can be
        // removed.
        let is_damaged = self
            .shared
            .unreadable
            .borrow()
            .as_ref()
            .is_some_and(|it| it.sequence == self.active.sequence);
        if used && (is_damaged || self.active.end + size > self.segment_bytes) {
            self.rotate()?;
        }
        let mut bytes = Vec::with_capacity(size);
        let mut places = Vec::new();
        for (kind, payload) in payloads {
            let sequence = self.active.sequence;
            let start = self.active.end + bytes.len();
            record::append_record(
                &mut bytes,
                (sequence, start),
                self.active.synced,
                *kind,
                payload,
            )?;
            if *kind == Kind::Entries {
                places.push(Place { sequence, start, end: self.active.end + bytes.len() });
            }
        }
        self.active.write(&bytes, self.step).map(|()| places)
    }

    /// Completes the active segment and starts the next one.
    fn rotate(&mut self) -> Result<(), LogError> {
        if self.active.has_unsynced_data() {
            self.active.sync()?;
        }
        let sequence = self.active.sequence + 1;
        self.state.sequence = sequence;
        let next = Segment::create(self.fs.as_ref(), &self.dir, &self.state)?;
        let old = std::mem::replace(&mut self.active, next);
        self.complete
            .push_back(SealedSegment { sequence: old.sequence, highest: self.highest.take() });
        self.store_log_end();
        Ok(())
    }

    /// Saves the position of the log's end in a separate file, by which a later start detects a
    /// truncated log.
    fn store_log_end(&mut self) {
        self.end_file.store(self.active.synced_log_end());
    }

    /// Syncs a batch and answers its commands.
    fn complete(&mut self, batch: Batch) {
        match self.sync_batch(&batch) {
            Ok(()) => {
                batch.done.into_iter().for_each(|done| done.notify(Ok(())));
                // Save the position of the log's end after replying, so that no caller waits for
                // it.
                if batch.keep || batch.sync && self.end_file.is_update_due(STORE_END_INTERVAL) {
                    self.store_log_end();
                }
            }
            Err(error) => {
                let failure = self.fail(&error);
                batch.done.into_iter().for_each(|done| done.notify(Err(&failure)));
            }
        }
    }

    fn sync_batch(&mut self, batch: &Batch) -> Result<(), LogError> {
        if batch.sync {
            self.shared.mark_io_started();
            self.active.sync()?;
            self.shared.record_sync(batch.written.elapsed(), self.state.last);
        }
        if !batch.placed.is_empty() {
            self.shared.record_locations(&batch.placed);
            self.shared.pressure.load.send_modify(|load| load.queued_bytes -= batch.bytes);
        }
        if let Some(vote) = &batch.vote {
            self.shared.record_saved_vote(vote);
        }
        if batch.purge {
            self.remove_purged()?;
        }
        self.shared.finish_batch(self.complete.len() + 1);
        Ok(())
    }

    /// Removes segments whose entries are all purged, oldest first.
    fn remove_purged(&mut self) -> Result<(), LogError> {
        let Some(purged) = self.state.purged else { return Ok(()) };
        let mut removed = false;
        while let Some(oldest) = self.complete.front() {
            if oldest.highest.is_some_and(|highest| highest > purged.index) {
                break;
            }
            let path = self.dir.join(segment::name(oldest.sequence));
            match self.fs.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(LogError::io("remove", &path, error));
                }
                Ok(()) | Err(_) => {}
            }
            self.complete.pop_front();
            removed = true;
        }
        if removed {
            self.fs.sync_dir(&self.dir).map_err(|e| LogError::io("sync", &self.dir, e))?;
        }
        Ok(())
    }

    fn fail(&self, error: &LogError) -> LogFailure {
        tracing::error!(%error, "the Raft log has failed and accepts no more writes");
        let failure = LogFailure::new(error);
        self.shared.fail(failure.clone());
        failure
    }

    /// Writes a last record after everything else is synced, so that damage to the last batch can
    /// be distinguished from an interrupted write.
    fn finish(mut self) {
        if self.shared.failure().is_some() {
            return;
        }
        if self.active.end > self.active.body
            && let Err(error) = self.close()
        {
            self.fail(&error);
            return;
        }
        self.end_file.wait();
        self.store_log_end();
    }

    fn close(&mut self) -> Result<(), LogError> {
        if self.active.has_unsynced_data() {
            self.active.sync()?;
        }
        let newer = self.shared.take_committed(self.state.last);
        let committed = newer.or(self.state.committed);
        self.put_records(&[(Kind::Committed, record::encode(&committed, SMALL)?)])?;
        self.state.committed = committed;
        self.active.sync()
    }
}

/// Collects a batch from `first` and the commands already queued behind it, up to the size limit.
fn collect_batch(first: Command, queue: &mut mpsc::Receiver<Command>) -> Vec<Command> {
    let mut size = first.change.size();
    let mut commands = Vec::with_capacity(queue.len() + 1);
    commands.push(first);
    while size < BATCH_MAX
        && let Ok(next) = queue.try_recv()
    {
        size += next.change.size();
        commands.push(next);
    }
    commands
}

/// Wakes the writer's thread.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Like `blocking_recv`, but times out after [`IDLE_AFTER`]. It parks the thread, because tokio's timers
/// need a runtime.
fn receive(queue: &mut mpsc::Receiver<Command>, waker: &Waker) -> Poll<Option<Command>> {
    let until = Instant::now() + IDLE_AFTER;
    loop {
        let polled = queue.poll_recv(&mut Context::from_waker(waker));
        let left = until.saturating_duration_since(Instant::now());
        if polled.is_ready() || left.is_zero() {
            return polled;
        }
        std::thread::park_timeout(left);
    }
}
