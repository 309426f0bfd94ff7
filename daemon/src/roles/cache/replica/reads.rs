//! Reads keys at the leader. Concurrent reads share one call and one check of the leadership.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::cache::command::{Query, QueryResult, StoreReply, StoreRequest};
use dsync_core::cache::op::Key;
use dsync_core::resp::plan::Held;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep};

use super::{RETRY_PAUSE, Replica};
use crate::task::spawn;

/// A call takes no further request once it has this many keys.
const KEYS_PER_CALL: usize = 1_024;
/// Maximum number of calls in progress. There are several because the read of a key that has just
/// expired waits for a commit, which should not delay other reads.
const CALLS_MAX: usize = 3;
/// How long the leader has to answer a call before it is repeated.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The reads that wait for a call, and how current the node's own replica is.
#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Mutex<VecDeque<Read>>,
    submitted: Notify,
    freshness: Mutex<Freshness>,
}

#[derive(Debug)]
struct Read {
    keys: Vec<Key>,
    caller: oneshot::Sender<Option<Vec<Held>>>,
}

#[derive(Debug, Default)]
struct Freshness {
    /// The replica has all changes that were acknowledged before this local time.
    current_at: Option<u64>,
    /// When the last answered heartbeat was sent, and the store's version in its reply.
    heartbeat: Option<(u64, u64)>,
}

impl Freshness {
    fn update(&mut self, applied: u64) -> Option<u64> {
        let reached = self.heartbeat.take_if(|(_, version)| *version <= applied);
        self.current_at = reached.map(|(sent, _)| sent).or(self.current_at);
        self.current_at
    }
}

/// The leader did not answer a read in time.
#[derive(Debug)]
pub(crate) struct TimedOut;

impl Replica {
    /// Reads keys from one state of the cache. Returns as many of the first keys as fit into a
    /// reply, but at least one; or `None` if the cache uses the directory.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn read(
        &self,
        keys: Vec<Key>,
        until: Instant,
    ) -> Result<Option<Vec<Held>>, TimedOut> {
        let (caller, mut result) = oneshot::channel();
        self.0.reads.waiting.lock().push_back(Read { keys, caller });
        self.0.reads.submitted.notify_one();
        self.wait_for(&mut result, until).await.ok_or(TimedOut)
    }

    /// Records that the store had at most this version at local time `sent_ms`.
    pub(crate) fn record_heartbeat(&self, sent_ms: u64, version: u64) {
        let mut freshness = self.0.reads.freshness.lock();
        freshness.update(self.0.backing.applied_version());
        freshness.heartbeat = Some((sent_ms, version));
    }

    /// Reads a key from the node's own replica, if that was current at most `max_age_ms` ago. Also
    /// returns that age.
    pub(crate) fn read_stale(&self, key: &Key, max_age_ms: u64) -> Option<(Held, u64)> {
        let (backing, engine) = (&self.0.backing, self.0.backing.engine());
        let current_at = self.0.reads.freshness.lock().update(backing.applied_version())?;
        let age_ms =
            Some(backing.now_ms().saturating_sub(current_at)).filter(|it| *it <= max_age_ms)?;
        // The cluster's time may have advanced since, so no key outlives its time to live here.
        let (now_ms, query) = (engine.own_numbers().t_ms + age_ms, Query::Items(vec![key.clone()]));
        let found = engine.read_state_unless_loading(|state| state.machine().look(now_ms, &query));
        let Ok(QueryResult::Items(Some(mut items))) = found else { return None };
        Some((items.pop()?, age_ms))
    }

    pub(super) async fn send_reads(self) {
        let calls = Arc::new(Semaphore::new(CALLS_MAX));
        while let Ok(permit) = Arc::clone(&calls).acquire_owned().await {
            while self.0.reads.waiting.lock().is_empty() {
                self.0.reads.submitted.notified().await;
            }
            // Other connections may have commands that are not read yet.
            tokio::task::yield_now().await;
            let (replica, reads) = (self.clone(), self.take_reads());
            spawn(async move {
                let unanswered = replica.call_leader(reads).await;
                let mut waiting = replica.0.reads.waiting.lock();
                unanswered.into_iter().rev().for_each(|read| waiting.push_front(read));
                replica.0.reads.submitted.notify_one();
                drop(permit);
            });
        }
    }

    fn take_reads(&self) -> Vec<Read> {
        let (mut waiting, mut reads, mut keys) = (self.0.reads.waiting.lock(), Vec::new(), 0);
        while keys < KEYS_PER_CALL
            && let Some(read) = waiting.pop_front()
        {
            if !read.caller.is_closed() {
                keys += read.keys.len();
                reads.push(read);
            }
        }
        reads
    }

    /// Answers reads with one call, and returns those that need another one.
    async fn call_leader(&self, reads: Vec<Read>) -> Vec<Read> {
        if reads.is_empty() {
            return reads;
        }
        let keys = reads.iter().flat_map(|read| &read.keys).cloned().collect();
        let (backing, request) = (&self.0.backing, StoreRequest::Look(Query::Items(keys)));
        let until = Instant::now() + CALL_TIMEOUT + backing.engine().extra_commit_timeout();
        match backing.ask(&request, until).await {
            Ok(StoreReply::Found(QueryResult::Items(Some(items)))) => {
                *self.0.last_failure.lock() = None;
                return distribute(reads, items);
            }
            Ok(_) => self.note_switch(),
            Err(fault) => *self.0.last_failure.lock() = Some(fault),
        }
        if !self.is_active() {
            for read in reads {
                drop(read.caller.send(None));
            }
            return Vec::new();
        }
        sleep(RETRY_PAUSE).await;
        reads
    }
}

/// Gives each read its items, and returns the reads that did not fit into the reply. Only the first
/// read can get a part of its keys, because another call would not return more of them.
fn distribute(reads: Vec<Read>, items: Vec<Held>) -> Vec<Read> {
    let (mut reads, mut items) = (reads.into_iter().enumerate().peekable(), items.into_iter());
    while let Some((_, read)) = reads.next_if(|(at, it)| *at == 0 || it.keys.len() <= items.len()) {
        drop(read.caller.send(Some(items.by_ref().take(read.keys.len()).collect())));
    }
    reads.map(|(_, read)| read).collect()
}
