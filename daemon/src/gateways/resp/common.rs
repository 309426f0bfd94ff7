//! State shared by all Redis connections of a node. It is bounded in size, and may be lost.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync_core::cache::op::Key;
use dsync_core::cache::view::partition_of;
use dsync_core::resp::request::LoadedScripts;
use dsync_core::resp::script::Script;
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::write_coalescing::Overwrites;

/// Memory shared by all connections for read-ahead pipelines and queued transactions.
const BACKLOG_BYTES: usize = 128 * 1024 * 1024;
/// Maximum backlog memory of one connection, separately for its pipeline and its transaction.
pub(super) const BACKLOG_PER_CONNECTION: usize = 32 * 1024 * 1024;
/// Maximum number of scripts, of cursors, and of absolute expiry times that are kept.
const KEPT_MAX: usize = 4_096;
/// How long a cursor of `SCAN` is valid.
const CURSOR_LIFE: Duration = Duration::from_secs(600);
/// How long a node without the cache role assumes that the cache still uses the directory.
const DIRECTORY_ASSUMED: Duration = Duration::from_secs(2);
/// Number of locks that contended keys share.
const TURNS: usize = 256;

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
    pub(super) overwrites: Overwrites,
    pub(super) started: Instant,
    /// The number of reads that found a value, and the number that did not.
    pub(super) lookups: CounterPair,
    /// The number of bytes received from clients, and the number sent to them.
    pub(super) traffic: CounterPair,
    backlog: Arc<Semaphore>,
    scripts: Mutex<BTreeMap<String, Script>>,
    /// The `SCAN` cursors, oldest first, each with its creation time and the last key that it
    /// passed.
    cursors: Mutex<VecDeque<(u64, Instant, Key)>>,
    /// Absolute expiry times set by clients, indexed by key version. A read returns only the
    /// remaining TTL, and an expiry time computed from that would be off by a few milliseconds.
    moments: Mutex<BTreeMap<u64, (Key, i64)>>,
    turns: [tokio::sync::Mutex<()>; TURNS],
    /// When a cache node last answered that it uses the directory.
    met_directory: Mutex<Option<Instant>>,
}

impl Default for Common {
    fn default() -> Self {
        Self {
            backlog: Arc::new(Semaphore::new(BACKLOG_BYTES)),
            overwrites: Overwrites::default(),
            started: Instant::now(),
            lookups: CounterPair::default(),
            traffic: CounterPair::default(),
            scripts: Mutex::default(),
            cursors: Mutex::default(),
            moments: Mutex::default(),
            turns: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            met_directory: Mutex::default(),
        }
    }
}

/// A connection's share of the backlog. It is free again when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Backlog(Option<OwnedSemaphorePermit>);

impl Backlog {
    pub(super) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Grows the share to `bytes`, or returns false if there is no room. It never waits, so that
    /// connections cannot deadlock.
    pub(super) fn grow_to(&mut self, bytes: usize, common: &Common) -> bool {
        let Ok(more @ 1..) = u32::try_from(bytes.saturating_sub(self.bytes())) else {
            return bytes <= BACKLOG_PER_CONNECTION;
        };
        let taken = (bytes <= BACKLOG_PER_CONNECTION).then(|| Arc::clone(&common.backlog));
        let Some(Ok(more)) = taken.map(|all| all.try_acquire_many_owned(more)) else {
            return false;
        };
        match &mut self.0 {
            Some(held) => held.merge(more),
            None => self.0 = Some(more),
        }
        true
    }
}

impl Common {
    /// Records that a cache node has answered that it uses the directory.
    pub(super) fn record_directory_mode(&self) {
        *self.met_directory.lock() = Some(Instant::now());
    }

    /// Returns whether a cache node has recently answered that it uses the directory.
    pub(super) fn has_recently_seen_directory_mode(&self) -> bool {
        self.met_directory.lock().is_some_and(|at| at.elapsed() < DIRECTORY_ASSUMED)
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

    /// Remembers when this version of a key expires.
    pub(super) fn record_expiry_time(&self, key: &Key, version: u64, moment: i64) {
        let mut moments = self.moments.lock();
        if moments.len() >= KEPT_MAX {
            moments.pop_first();
        }
        moments.insert(version, (key.clone(), moment));
    }

    /// Returns when this version of a key expires, if that was recorded.
    pub(super) fn recorded_expiry_time(&self, key: &Key, version: u64) -> Option<i64> {
        self.moments.lock().get(&version).filter(|(of, _)| of == key).map(|(_, moment)| *moment)
    }

    /// Takes the lock that serializes contended changes to this key. Without it, all but one
    /// connection would lose the race repeatedly.
    pub(super) async fn lock_contended_key(
        &self,
        key: &Key,
    ) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        Some(self.turns.get(usize::from(partition_of(key)) % TURNS)?.lock().await)
    }
}

impl LoadedScripts for Common {
    fn load(&self, text: &[u8], script: &Script) -> String {
        let mut name = String::new();
        for byte in digest(&SHA1_FOR_LEGACY_USE_ONLY, text).as_ref() {
            write!(name, "{byte:02x}").unwrap_or_default();
        }
        let mut scripts = self.scripts.lock();
        if scripts.len() >= KEPT_MAX {
            // A client that uses the evicted script gets NOSCRIPT, and sends the script again.
            scripts.pop_first();
        }
        scripts.insert(name.clone(), script.clone());
        name
    }

    fn find(&self, digest: &str) -> Option<Script> {
        self.scripts.lock().get(digest).cloned()
    }

    fn flush(&self) {
        self.scripts.lock().clear();
    }
}
