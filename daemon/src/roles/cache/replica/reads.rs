//! Reads keys at the leader, when the node cannot use its replica. Concurrent reads share one call
//! and one check of the leadership.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::cache::command::{Query, QueryResult, StoreReply, StoreRequest};
use dsync_core::cache::executor;
use dsync_core::cache::item::Held;
use dsync_core::cache::op::Key;
use dsync_core::cache::stream::Transaction;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::{RETRY_PAUSE, Replica};
use crate::roles::cache::backing::unexpected_reply;
use crate::task::spawn;

/// Number of keys at which a batched read call to the leader is full.
const KEYS_PER_CALL: usize = 1_024;
/// Maximum number of calls in progress. There are several because the read of a key that has just
/// expired waits for a commit, which should not delay other reads.
const CALLS_MAX: usize = 3;
/// How long the leader has to answer a call before it is repeated.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The reads that are queued for the next call to the leader.
#[derive(Debug, Default)]
pub(super) struct Reads {
    waiting: Mutex<VecDeque<Read>>,
    submitted: Notify,
}

#[derive(Debug)]
struct Read {
    keys: Vec<Key>,
    caller: oneshot::Sender<Vec<Held>>,
}

/// A read was not answered in time.
#[derive(Debug)]
pub(crate) struct TimedOut;

impl Replica {
    /// Reads keys from one state of the cache. Returns as many of the first keys as fit into a
    /// reply, but at least one.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn read_at_leader(
        &self,
        keys: Vec<Key>,
        until: Instant,
    ) -> Result<Vec<Held>, TimedOut> {
        let (caller, mut result) = oneshot::channel();
        self.0.reads.waiting.lock().push_back(Read { keys, caller });
        self.0.reads.submitted.notify_one();
        self.wait_for(&mut result, until).await.ok_or(TimedOut)
    }

    /// Runs Redis commands that only read at the leader.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn run_at_leader(
        &self,
        transactions: Vec<Transaction>,
        until: Instant,
    ) -> Result<executor::Read, TimedOut> {
        let backing = &self.0.backing;
        let request = StoreRequest::Read(transactions);
        let asking = async {
            let mut timeout = CALL_TIMEOUT;
            loop {
                let by = Instant::now() + timeout + backing.engine().extra_commit_timeout();
                let failure = match backing.ask(&request, by).await {
                    Ok(StoreReply::Read(read)) => return read,
                    Ok(_) => unexpected_reply(),
                    Err(fault) => fault,
                };
                *self.0.last_failure.lock() = Some(failure);
                // A command may take as long as the first call waits.
                timeout = 2 * CALL_TIMEOUT;
                sleep(RETRY_PAUSE).await;
            }
        };
        let read = self.0.stop.run_until_cancelled(timeout_at(until, asking)).await;
        let read = read.and_then(Result::ok).ok_or(TimedOut)?;
        *self.0.last_failure.lock() = None;
        Ok(read)
    }

    pub(super) async fn send_reads(self) {
        let calls = Arc::new(Semaphore::new(CALLS_MAX));
        while let Ok(permit) = Arc::clone(&calls).acquire_owned().await {
            while self.0.reads.waiting.lock().is_empty() {
                self.0.reads.submitted.notified().await;
            }
            // Other connections may have unread commands, so yield to let them join this call.
            tokio::task::yield_now().await;
            let replica = self.clone();
            let reads = self.take_reads();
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
        let mut waiting = self.0.reads.waiting.lock();
        let mut reads = Vec::new();
        let mut keys = 0;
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
        let backing = &self.0.backing;
        let request = StoreRequest::Look(Query::Items(keys));
        let until = Instant::now() + CALL_TIMEOUT + backing.engine().extra_commit_timeout();
        match backing.ask(&request, until).await {
            Ok(StoreReply::Found(QueryResult::Items(items))) => {
                *self.0.last_failure.lock() = None;
                return distribute_items_to_reads(reads, items);
            }
            Ok(_) => *self.0.last_failure.lock() = Some(unexpected_reply()),
            Err(fault) => *self.0.last_failure.lock() = Some(fault),
        }
        sleep(RETRY_PAUSE).await;
        reads
    }
}

/// Gives each read its items, and returns the reads that did not fit into the reply. Only the first
/// read can get a part of its keys, because another call would not return more of them.
fn distribute_items_to_reads(reads: Vec<Read>, items: Vec<Held>) -> Vec<Read> {
    let mut reads = reads.into_iter().enumerate().peekable();
    let mut items = items.into_iter();
    while let Some((_, read)) = reads.next_if(|(at, it)| *at == 0 || it.keys.len() <= items.len()) {
        drop(read.caller.send(items.by_ref().take(read.keys.len()).collect()));
    }
    reads.map(|(_, read)| read).collect()
}
