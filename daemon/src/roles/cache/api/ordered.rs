//! Answers the requests of clients in the ordered mode, through the node's [`Replica`].
//!
//! The cache can switch to the directory while a request waits. The functions here then return
//! `None` or only the first results, and their callers give the rest to the directory.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync::api::{Changed, GetResult, Source};
use dsync_core::cache::command::{Query, QueryResult};
use dsync_core::cache::op::{Action, Condition, Key, Op, Outcome, Value};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::store::hash_of;
use dsync_core::cache::stream::{REPLY_BYTES, Transaction, Write, WriteResult};
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::resp::plan::Held;
use dsync_core::resp::step::{End, Step, When};
use dsync_core::resp::step_result::StepResult;
use dsync_core::{Code, Effect};
use tokio::time::{Instant, sleep, timeout_at};

use super::loads::check_ticket;
use super::requests::reply_size;
use crate::roles::cache::FRESH_READ_TIMEOUT;
use crate::roles::cache::eviction::{no_room_error, pinned_limit_error};
use crate::roles::cache::replica::{Replica, Unfinished};
use crate::roles::cache::shared::{Cache, PAUSE, PAUSE_MAX, increment_counter, unexpected_reply};
use crate::roles::leader::node_stopping_fault;

/// Time limit of one query for the progress of an invalidation.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

impl Cache {
    /// Returns the replica if the node's view is ordered.
    pub(crate) fn replica_if_ordered(&self) -> Option<&Replica> {
        self.shared.replica.as_ref().filter(|replica| replica.is_active())
    }

    /// Reads keys. Returns as many of the first keys as fit into a reply.
    pub(crate) async fn read_ordered(
        &self,
        keys: &[Key],
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<Option<Vec<GetResult>>, CausedFault> {
        if let Some(most) = max_stale_ms {
            let soon = until.min(Instant::now() + FRESH_READ_TIMEOUT);
            if let Ok(read) = self.read_current(keys, soon).await {
                return Ok(read.map(to_get_results));
            }
            if let Some(stale) = keys.first().and_then(|key| self.read_stale_copy(key, most)) {
                return Ok(Some(self.extend_with_stale_values(stale, keys, most)));
            }
        }
        Ok(self.read_current(keys, until).await?.map(to_get_results))
    }

    fn extend_with_stale_values(
        &self,
        first: GetResult,
        keys: &[Key],
        most: u64,
    ) -> Vec<GetResult> {
        let mut bytes = reply_size(&first);
        let further =
            keys.iter().skip(1).map_while(|key| self.read_stale_copy(key, most)).take_while(
                |got| {
                    bytes += reply_size(got);
                    bytes <= REPLY_BYTES
                },
            );
        let further: Vec<_> = further.collect();
        std::iter::once(first).chain(further).collect()
    }

    /// Reads a key from the replica, if the node can do so at once.
    pub(crate) fn read_ordered_at_once(&self, replica: &Replica, key: &str) -> Option<Held> {
        let held = replica.try_read_immediately(key)?;
        self.count_read(key, &held, &self.shared.counters.local);
        Some(held)
    }

    /// Reads keys from the replica or else at the leader, and also returns which of them answered.
    async fn read_current(
        &self,
        keys: &[Key],
        until: Instant,
    ) -> Result<Option<(Vec<Held>, Source)>, CausedFault> {
        let Some(replica) = self.replica_if_ordered() else { return Ok(None) };
        let counters = &self.shared.counters;
        let late = |_| self.no_answer_fault(replica);
        let (items, source, counter) =
            if let Some(items) = replica.read_locally(keys, until).await.map_err(late)? {
                (items, Source::Shared, &counters.local)
            } else {
                let read = replica.read_at_leader(keys.to_vec(), until).await.map_err(late)?;
                let Some(items) = read else { return Ok(None) };
                (items, Source::Memory, &counters.forwarded)
            };
        keys.iter()
            .zip(&items)
            .for_each(|(key, held)| self.count_read(key.as_str(), held, counter));
        Ok(Some((items, source)))
    }

    /// Executes changes in order, and returns the results of those that were executed or failed.
    pub(crate) async fn change_ordered(
        &self,
        changes: &[(Key, Op)],
        until: Instant,
    ) -> Vec<Result<Changed, CausedFault>> {
        let Some(replica) = self.replica_if_ordered() else { return Vec::new() };
        let write = |(key, op): &(Key, Op)| {
            let bytes = op.action.value().map_or(0, |value| value.bytes.as_slice().len());
            self.count_write(key, bytes, !op.action.edit().deletes());
            Write::Change(key.clone(), op.clone())
        };
        let results =
            match self.write_at_leader(replica, changes.iter().map(write).collect(), until).await {
                Ok(results) => results,
                Err(fault) => return changes.iter().map(|_| Err(fault.clone())).collect(),
            };
        let result = |((key, op), result): (&(Key, Op), WriteResult)| match check_ticket(op)
            .and(Ok(result))?
        {
            WriteResult::Changed(Outcome::PinsFull, _) => Err(pinned_limit_error()),
            WriteResult::Changed(Outcome::NoRoom(bytes), _) => {
                Err(no_room_error(&replica.usage(), bytes))
            }
            WriteResult::Changed(outcome, version) => {
                self.count_unpinned_lock_write(key, &op.action, outcome);
                Ok(Changed { outcome, version })
            }
            WriteResult::Steps(_)
            | WriteResult::WatchFailed
            | WriteResult::TooLarge
            | WriteResult::Removed(_)
            | WriteResult::Late => {
                Err(CausedFault { effect: Effect::Unknown, ..unexpected_reply() })
            }
        };
        changes.iter().zip(results).map(result).collect()
    }

    /// Executes the commands of a Redis client in order, and returns the results of the first ones.
    pub(crate) async fn run_transactions(
        &self,
        transactions: Vec<Transaction>,
        late: Option<u64>,
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        self.wait_for_first_view(until).await?;
        let Some(replica) = self.replica_if_ordered() else { return Ok(Vec::new()) };
        if transactions.iter().all(Transaction::is_read_only) {
            return self.read_transactions(&transactions, until).await;
        }
        let mut locks = Vec::new();
        for (at, transaction) in transactions.iter().enumerate() {
            for (key, step) in transaction.steps.iter().filter(|(_, step)| !step.is_read()) {
                self.count_write(key, step.argument_bytes(), !step.is_removal());
                locks.extend(as_lock_write(step).map(|action| (at, key.clone(), action)));
            }
        }
        let writes: Vec<Write> = transactions.into_iter().map(Write::Transaction).collect();
        if let Some(known) = late {
            let results = vec![WriteResult::Late; writes.len()];
            replica.queue_abandoned_writes(writes, known);
            return Ok(results);
        }
        let results = self.write_at_leader(replica, writes, until).await?;
        for (at, key, action) in locks {
            if matches!(results.get(at), Some(WriteResult::Steps(all)) if all.contains(&StepResult::Ok))
            {
                self.count_unpinned_lock_write(&key, &action, Outcome::Set);
            }
        }
        Ok(results)
    }

    /// Waits until the node knows the cache mode. A newly started node could otherwise report that
    /// the cache uses the directory, and a transaction would then not be atomic.
    async fn wait_for_first_view(&self, until: Instant) -> Result<(), CausedFault> {
        if self.shared.replica.is_none() || *self.shared.adopted.borrow() > 0 {
            return Ok(());
        }
        let adopted = timeout_at(until, Box::pin(self.wait_for_later_epoch(0)));
        let adopted =
            self.shared.stop.run_until_cancelled(adopted).await.ok_or_else(node_stopping_fault)?;
        adopted.map_err(|_| self.unavailable("this node does not know the other cache nodes yet"))
    }

    async fn read_transactions(
        &self,
        transactions: &[Transaction],
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        let keys: Vec<Key> = transactions.iter().flat_map(Transaction::keys).cloned().collect();
        let Some((held, _)) = self.read_current(&keys, until).await? else { return Ok(Vec::new()) };
        let now_ms = i64::try_from(crate::telemetry::wall_ms()).unwrap_or(i64::MAX);
        let mut rest = held.as_slice();
        let mut results = Vec::with_capacity(transactions.len());
        for transaction in transactions {
            let Some((own, later)) = rest.split_at_checked(transaction.keys().count()) else {
                results.push(WriteResult::TooLarge);
                break;
            };
            results.push(transaction.evaluate_reads(own, now_ms));
            rest = later;
        }
        Ok(results)
    }

    /// Hides the keys in `scope`. Unless `is_async`, also waits until they are deleted, and returns
    /// their number. A repetition of `request` gets the same number at any node.
    pub(crate) async fn remove_ordered(
        &self,
        request: u128,
        scope: &Scope,
        is_async: bool,
        until: Instant,
    ) -> Result<Option<u64>, CausedFault> {
        let Some(replica) = self.replica_if_ordered() else { return Ok(None) };
        let id = hash_of(0, &(request, scope));
        let by = self.shared.me.node.clone();
        let removal = vec![Write::Remove { id, by, scope: scope.clone(), is_counted: !is_async }];
        match self.write_at_leader(replica, removal, until).await?.pop() {
            None => Ok(None),
            Some(_) if is_async => Ok(Some(0)),
            Some(WriteResult::Removed(Some(deleted))) => Ok(Some(deleted)),
            Some(_) => self.wait_for_removal(id, until).await.map(Some),
        }
    }

    async fn wait_for_removal(&self, id: u64, until: Instant) -> Result<u64, CausedFault> {
        let mut deleted = 0;
        let mut pause = PAUSE;
        while Instant::now() < until && !self.shared.stop.is_cancelled() {
            let by = until.min(Instant::now() + PROGRESS_TIMEOUT);
            match self.query_store(Query::Removal(id), by).await {
                Ok(QueryResult::Removal(all, true)) => return Ok(all),
                Ok(QueryResult::Removal(so_far, false)) => deleted = so_far,
                Ok(_) | Err(_) => {}
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        let cause = Cause::PartlyInvalidated { deleted };
        let text = format!("{cause}: the request timed out; the other keys are hidden already");
        Err(CausedFault::unknown(text).because(cause))
    }

    async fn write_at_leader(
        &self,
        replica: &Replica,
        writes: Vec<Write>,
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        // A node that cannot serve may just have been paused, and the request may be very old.
        let is_serving = self.shared.active.read().unavailable_reason(self.now()).is_none();
        replica.write(writes, is_serving, until).await.map_err(|unfinished| {
            if unfinished == Unfinished::Withdrawn {
                return self.no_answer_fault(replica);
            }
            let text = format!(
                "{}; the change may have taken effect, and the node continues it in the background",
                replica.delay_reason()
            );
            CausedFault { code: Code::Unavailable, retryable: false, ..CausedFault::unknown(text) }.hint(
                "read the key to check whether it changed; if nobody else changes it, you can also \
                 repeat the request with the same request id",
            )
        })
    }

    fn no_answer_fault(&self, replica: &Replica) -> CausedFault {
        if self.is_leaving() {
            node_stopping_fault()
        } else {
            self.unavailable(&replica.delay_reason())
        }
    }

    fn count_read(&self, key: &str, held: &Held, source: &AtomicU64) {
        let counters = &self.shared.counters;
        increment_counter(source);
        increment_counter(if held.value.is_some() { &counters.found } else { &counters.missing });
        self.shared.table.record_key_access(key);
    }

    fn count_write(&self, key: &Key, bytes: usize, is_use: bool) {
        increment_counter(&self.shared.counters.writes);
        self.record_write_size(key, bytes);
        if is_use {
            self.shared.table.record_key_access(key.as_str());
        }
    }
}

fn to_get_results((items, from): (Vec<Held>, Source)) -> Vec<GetResult> {
    items.into_iter().map(|held| to_get_result(held, from)).collect()
}

/// Converts a key that the replica has read into the reply to a client.
pub(crate) fn to_get_result(Held { value, version, ttl_ms, .. }: Held, from: Source) -> GetResult {
    GetResult { value, version, from, ttl_ms }
}

/// Returns the change that a step stands for, if it looks like the acquisition of a lock.
fn as_lock_write(step: &Step) -> Option<Action> {
    let Step::Set(bytes, When::Absent, End::In(ms), _) = step else { return None };
    let value = Value { bytes: bytes.clone(), ..Value::default() };
    Some(Action::Set { value, condition: Condition::Absent, ttl_ms: u64::try_from(*ms).ok() })
}
