//! Executes the requests that cache lines and homes make to other nodes and to the backing store.

use std::time::Duration;

use dsync::peer::CacheAnswer;
use dsync_core::cache::command::{Command, CommandResult, WritePayload as Put, Writer};
use dsync_core::cache::item::{Item, Session};
use dsync_core::cache::line_events::{Change, Revocation, WritePolicy, WriteResult};
use dsync_core::cache::merge::{Merged, overwrites};
use dsync_core::cache::op::{Key, Outcome, Value};
use dsync_core::cache::store::hash_of;
use dsync_core::cache::view::{Member, partition_of};
use tokio::time::Instant;

use super::home::{Executed, HomeWork};
use super::home_batches::VIEW_CHANGED;
use super::local::table::{Ctx, Revoked, Work};
use super::store_batches::StoreOp;
use crate::roles::cache::shared::{Cache, PAUSE_MAX, increment_counter};
use crate::roles::cache::transport::store_calls::{Answered, AttemptHistory};
use crate::task::spawn;

/// How long a home node tries to read a key before the request fails.
const HOME_READ_TIMEOUT: Duration = Duration::from_secs(2);

impl Cache {
    /// Calls `step` with the current time, view and write policy, and starts the work that it
    /// returns.
    pub(crate) fn with_context<R>(
        &self,
        gives_up: bool,
        step: impl FnOnce(Ctx<'_>) -> (R, Vec<Work>),
    ) -> R {
        let (result, work) = {
            let active = self.shared.active.read();
            let policy = if active.flushing_sessions > 0 {
                WritePolicy::Through
            } else {
                self.shared.config.write
            };
            step(Ctx { now: self.now(), active: &active, policy, gives_up })
        };
        self.start_cache_line_work(work);
        result
    }

    /// Starts the requests and writes that cache lines have produced, and reports lost changes.
    pub(crate) fn start_cache_line_work(&self, work: Vec<Work>) {
        for work in work {
            match work {
                Work::Ask { key, request, right, session } => {
                    self.request_key_access_from_home(key, request, right, session);
                }
                Work::Write { key, id, change: Change::Apply(change), session }
                    // A batch reply omits the value, so the write id must identify it.
                    if overwrites(&change.op.action) =>
                {
                    self.send_to_store(key, StoreOp::Overwrite { id, change, session });
                }
                Work::Write { key, id, change, session } => {
                    let cache = self.clone();
                    let history = AttemptHistory::first_attempt();
                    spawn(async move { cache.write_cache_line_change(key, id, session, change, history).await });
                }
                Work::Lost { key, version, certain } => self.report_lost_change(&key, version, certain),
            }
        }
    }

    /// Waits until the node has adopted an epoch later than `epoch`.
    pub(crate) async fn wait_for_later_epoch(&self, epoch: u64) {
        let mut adopted = self.shared.adopted.subscribe();
        if adopted.wait_for(|now| *now > epoch).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until `member` is no longer in the view.
    pub(crate) async fn wait_for_departure(&self, member: &Member) {
        let mut adopted = self.shared.adopted.subscribe();
        while self.shared.active.read().view.has(&member.node, member.incarnation) {
            if adopted.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Applies the newer view or the end of the session that a home reports instead of a grant.
    pub(crate) fn apply_hints(&self, key: &Key, session: Session, answer: CacheAnswer) {
        if let CacheAnswer::View(view) = answer {
            self.shared.notifier.report_view(view);
        } else if answer == CacheAnswer::Over {
            let mut active = self.shared.active.write();
            if let Some(number) = active.home(key).map(|(number, _)| number) {
                active.record_session_end(number, session, self.now());
            }
        }
    }

    /// Returns the home node of `key` and the epoch of the current view.
    pub(crate) fn home_of(&self, key: &Key) -> Option<(Member, u64)> {
        let active = self.shared.active.read();
        active.home(key).map(|(_, member)| (member.clone(), active.view.epoch))
    }

    /// Returns the current epoch if this node is serving as a home.
    pub(crate) fn serving_epoch(&self) -> Option<u64> {
        let active = self.shared.active.read();
        let may = active.serving
            && !active.view.is_ordered()
            && !active.closing
            && self.now() < active.until;
        may.then_some(active.view.epoch)
    }

    /// Writes a cache line's change to the backing store with retries, and reports the result to
    /// the cache line.
    pub(crate) async fn write_cache_line_change(
        &self,
        key: Key,
        id: u64,
        session: Session,
        change: Change<Value, Merged>,
        history: AttemptHistory,
    ) {
        let shared = &*self.shared;
        let by = Writer::Holder(shared.me.node.clone(), session);
        let flush = matches!(change, Change::Put(_));
        let (write_id, write) = match change {
            Change::Apply(change) => (change.op.request, change.into()),
            Change::Put(Item { version, value }) => {
                let value = value.unwrap_or_default();
                // Write ids must differ between nodes, but two nodes may have started in the same
                // millisecond, and both count from 1.
                let run = hash_of(shared.me.incarnation, &shared.me.node);
                let write_id = (u128::from(run) << 64) | u128::from(id);
                (write_id, Put::Put { value, version })
            }
        };
        let command = Command::Write { key: key.clone(), by, id: write_id, write };
        let wanted = || shared.table.awaits_write(&key, id);
        let (sent, written, repeated) = self.retry_command(history, command, wanted).await;
        if repeated {
            // An earlier copy may still be in transit, and would take effect after later changes.
            // Ending the session makes the home node fence it off before anybody else gets the key.
            Box::pin(self.end_session(&key, session, flush)).await;
        }
        let written = match written {
            Answered::Done(CommandResult::Written { item, outcome, ttl_ms }) => {
                let until = ttl_ms.map(|ttl| sent + ttl);
                WriteResult::Done { item, outcome, until }
            }
            Answered::Done(CommandResult::Full { used, limit }) => {
                if flush {
                    // Pause, because the flush is retried immediately if a request is waiting for
                    // the key.
                    tokio::time::sleep(PAUSE_MAX).await;
                }
                WriteResult::Not(Outcome::Full { used, limit })
            }
            Answered::Done(CommandResult::NoRoom(bytes)) => {
                if flush {
                    drop(self.wait_for_room(bytes, Instant::now() + PAUSE_MAX).await);
                }
                WriteResult::Not(Outcome::NoRoom(bytes))
            }
            // After a failed flush the cache line stays dirty, so the flush is retried while the
            // session lasts.
            Answered::NotDone(_) if flush => {
                tokio::time::sleep(PAUSE_MAX).await;
                WriteResult::Not(Outcome::Unmet(None))
            }
            Answered::Done(_) | Answered::NotDone(_) => WriteResult::Fenced,
            Answered::Unknown => WriteResult::Unknown,
        };
        self.complete_cache_line_write(&key, id, written);
    }

    /// Reports the result of write `id` to the key's cache line.
    pub(crate) fn complete_cache_line_write(
        &self,
        key: &Key,
        id: u64,
        written: WriteResult<Value, Outcome>,
    ) {
        let version = if let WriteResult::Done { item, .. } = &written { item.version } else { 0 };
        self.with_context(false, |ctx| {
            let step =
                self.shared.table.update_line(key, ctx, |line, env| line.written(env, id, written));
            ((), step)
        });
        self.shared.abandoned.notify_write_finished(id, version);
    }

    /// Handles a home's revocation of a cache line, waiting for any write in progress.
    pub(crate) async fn handle_revocation(&self, key: &Key, revocation: Revocation) -> CacheAnswer {
        let table = &self.shared.table;
        increment_counter(&self.shared.counters.revoked);
        match self.with_context(true, |ctx| table.revoke(key, revocation, ctx)) {
            Revoked::Now(kept) => CacheAnswer::Acknowledged { kept },
            Revoked::Over => CacheAnswer::Over,
            Revoked::Later(answer, attempt) => {
                let lease = Duration::from_millis(self.shared.config.lease_ms);
                if let Ok(Ok(kept)) = tokio::time::timeout(lease, answer).await {
                    return CacheAnswer::Acknowledged { kept };
                }
                table.forget_ack(key, revocation.id, attempt);
                CacheAnswer::NotNow("a write to the backing store is in progress".to_owned())
            }
        }
    }

    pub(crate) async fn read_for_home(
        &self,
        epoch: u64,
        key: Key,
        history: AttemptHistory,
    ) -> Vec<HomeWork> {
        // Allow extra time, because reading a key that has just expired requires a commit.
        let until = history.begun + HOME_READ_TIMEOUT + self.shared.backing.extra_commit_timeout();
        let found = self.read_store(&key, until).await.ok();
        self.shared.home.complete_read(epoch, &key, found)
    }

    pub(crate) async fn execute_change_for_home(
        &self,
        epoch: u64,
        key: Key,
        request: u64,
        change: Merged,
        mut history: AttemptHistory,
    ) -> Vec<HomeWork> {
        let shared = &*self.shared;
        let node = shared.home.executor();
        let executed = loop {
            let session = shared.home.executor_session(epoch);
            let by = Writer::Holder(node.clone(), session);
            let id = change.op.request;
            let command = Command::Write { key: key.clone(), by, id, write: change.clone().into() };
            let is_home = || self.is_running_in_epoch(epoch);
            let (_, done, repeated) = self.retry_command(history, command, is_home).await;
            if repeated {
                // An earlier copy of the write may still be in transit. Make the store reject
                // writes of this and earlier sessions before the key is used again.
                shared.home.advance_generation(session);
                self.fence_off(partition_of(&key), &node, session, 0).await;
            }
            break match done {
                // The write had no effect: its session was fenced off because of another key in the
                // partition. Retry with the new session.
                Answered::Done(CommandResult::Fenced)
                    if shared.home.executor_session(epoch) != session =>
                {
                    history = AttemptHistory::first_attempt();
                    continue;
                }
                Answered::Done(done) => Executed::from_result(&done)
                    .unwrap_or_else(|| Executed::Not(VIEW_CHANGED.to_owned())),
                Answered::NotDone(why) => Executed::Not(why.message),
                Answered::Unknown => Executed::Unknown,
            };
        };
        shared.home.complete_change(epoch, &key, request, executed)
    }
}
