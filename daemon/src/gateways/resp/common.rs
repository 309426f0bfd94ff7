//! State shared by all Redis connections of a node. It is bounded in size, and may be lost.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync_core::cache::op::Key;
use dsync_core::cache::statistics::Statistics;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Memory shared by all connections for read-ahead pipelines and queued transactions.
const BACKLOG_BYTES: usize = 128 * 1024 * 1024;
/// Maximum backlog memory of one connection, separately for its pipeline and its transaction.
pub(super) const BACKLOG_PER_CONNECTION: usize = 32 * 1024 * 1024;
/// Number of large input buffers. A writer needs one for a long command, so this also limits how
/// many long commands are in progress.
const LARGE_BUFFERS: usize = 256;
/// Memory shared by all connections for encoded replies that have not been sent yet.
const OUTPUT_BYTES: usize = 16 * 1024 * 1024;
/// Maximum number of cursors that are kept.
const KEPT_MAX: usize = 4_096;
/// How long a cursor of `SCAN` is valid.
const CURSOR_LIFE: Duration = Duration::from_secs(600);

/// Two counters for `INFO`.
#[derive(Debug, Default)]
pub(super) struct CounterPair([AtomicU64; 2]);

impl CounterPair {
    pub(super) fn add(&self, counts: [impl TryInto<u64>; 2]) {
        for (counter, count) in self.0.iter().zip(counts) {
            if let Ok(count @ 1..) = count.try_into() {
                counter.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    pub(super) fn get(&self) -> [u64; 2] {
        self.0.each_ref().map(|counter| counter.load(Ordering::Relaxed))
    }
}

/// The state shared by all Redis connections of a node.
#[derive(Debug)]
pub(crate) struct Common {
    pub(super) started: Instant,
    /// The number of reads that found a value, and the number that did not.
    pub(super) lookups: CounterPair,
    /// The number of bytes received from clients, and the number sent to them.
    pub(super) traffic: CounterPair,
    /// The number of commands that clients have sent.
    pub(super) commands: AtomicU64,
    /// Each connection holds a clone, so that the clones count the connections.
    pub(super) presence: Arc<()>,
    /// Identifies this run of the node in `INFO`.
    pub(super) run_id: u128,
    /// The latest statistics of the cache, for `INFO` while no newer ones are available.
    pub(super) statistics: Mutex<Option<Statistics>>,
    /// The large input buffers that are not in use, one permit each.
    pub(super) large_buffers: Arc<Semaphore>,
    output: Arc<Semaphore>,
    backlog: Arc<Semaphore>,
    /// The `SCAN` cursors, oldest first, each with its creation time and the last key that it
    /// passed.
    cursors: Mutex<VecDeque<(u64, Instant, Key)>>,
}

impl Default for Common {
    fn default() -> Self {
        Self {
            backlog: Arc::new(Semaphore::new(BACKLOG_BYTES)),
            large_buffers: Arc::new(Semaphore::new(LARGE_BUFFERS)),
            output: Arc::new(Semaphore::new(OUTPUT_BYTES)),
            statistics: Mutex::default(),
            presence: Arc::default(),
            run_id: rand::random(),
            started: Instant::now(),
            lookups: CounterPair::default(),
            traffic: CounterPair::default(),
            commands: AtomicU64::new(0),
            cursors: Mutex::default(),
        }
    }
}

/// Bytes taken from a pool, which are returned on drop.
#[derive(Debug, Default)]
struct Reservation(Option<OwnedSemaphorePermit>);

impl Reservation {
    fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Grows to `bytes`, or returns false if the pool has no room. It never waits, so that
    /// connections cannot deadlock.
    fn grow_to(&mut self, bytes: usize, pool: &Arc<Semaphore>) -> bool {
        if bytes <= self.bytes() {
            return true;
        }
        let Ok(more) = u32::try_from(bytes - self.bytes()) else { return false };
        let Ok(more) = Arc::clone(pool).try_acquire_many_owned(more) else { return false };
        match &mut self.0 {
            Some(held) => held.merge(more),
            None => self.0 = Some(more),
        }
        true
    }
}

/// A connection's share of the backlog. It is free again when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Backlog(Reservation);

impl Backlog {
    pub(super) fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// Grows the share to `bytes` without waiting, or returns false if there is no room.
    pub(super) fn grow_to(&mut self, bytes: usize, common: &Common) -> bool {
        bytes <= BACKLOG_PER_CONNECTION && self.0.grow_to(bytes, &common.backlog)
    }
}

/// A connection's share of the memory for unsent replies. It is free again when this is dropped.
#[derive(Debug, Default)]
pub(super) struct OutputShare(Reservation);

impl OutputShare {
    /// Grows the share to `bytes` without waiting, or returns false if there is no room.
    pub(super) fn grow_to(&mut self, bytes: usize, common: &Common) -> bool {
        self.0.grow_to(bytes, &common.output)
    }
}

impl Common {
    pub(super) fn connection_count(&self) -> u64 {
        u64::try_from(Arc::strong_count(&self.presence) - 1).unwrap_or(u64::MAX)
    }

    /// Creates a cursor for a `SCAN` that continues after this key.
    pub(super) fn new_cursor(&self, after: Key) -> u64 {
        // Stay below 2^53, the limit of exact integers in JavaScript.
        let cursor = rand::random_range(1_u64 << 32..1 << 53);
        let mut cursors = self.cursors.lock();
        if cursors.len() >= KEPT_MAX {
            cursors.pop_front();
        }
        cursors.push_back((cursor, Instant::now(), after));
        cursor
    }

    /// Returns the key after which a cursor continues, unless the cursor is unknown or has expired.
    pub(crate) fn key_for_cursor(&self, cursor: u64) -> Option<Key> {
        let cursors = self.cursors.lock();
        let (_, since, after) = cursors.iter().rfind(|(number, ..)| *number == cursor)?;
        (since.elapsed() < CURSOR_LIFE).then(|| after.clone())
    }
}
