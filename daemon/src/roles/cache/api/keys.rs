//! Reads and changes keys through the node's replica.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync::api::{Changed, GetResult, Source};
use dsync_core::cache::command::{Query, QueryResult};
use dsync_core::cache::eviction::is_unpinned_lock_write;
use dsync_core::cache::op::{Action, Condition, Key, Op, Outcome, Value};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::stream::{REPLY_BYTES, Transaction, Write, WriteResult};
use dsync_core::cache::uses::hash_of;
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::resp::plan::Held;
use dsync_core::resp::step::{End, Step, When};
use dsync_core::resp::step_result::StepResult;
use dsync_core::{Code, Effect};
use tokio::time::{Instant, sleep};

use super::loads::check_ticket;
use super::{Cache, increment_counter};
use crate::roles::cache::backing::unexpected_reply;
use crate::roles::cache::eviction::{no_room_error, pinned_limit_error};
use crate::roles::cache::replica::Unfinished;
use crate::roles::leader::node_stopping_fault;

/// How long a read that accepts stale data tries to get the current value first.
const FRESH_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit of one query for the progress of an invalidation.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// The initial and the maximum pause between those queries.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Bytes allowed for the metadata of each value in a reply.
const VALUE_OVERHEAD: usize = 64;

impl Cache {
    /// Reads keys. Returns as many of the first keys as fit into a reply.
    pub(super) async fn read(
        &self,
        keys: &[Key],
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<Vec<GetResult>, CausedFault> {
        if let Some(most) = max_stale_ms {
            let soon = until.min(Instant::now() + FRESH_READ_TIMEOUT);
            if let Ok(read) = self.read_current(keys, soon).await {
                return Ok(to_get_results(read));
            }
            if let Some(stale) = keys.first().and_then(|key| self.read_stale_copy(key, most)) {
                return Ok(self.extend_with_stale_values(stale, keys, most));
            }
        }
        self.read_current(keys, until).await.map(to_get_results)
    }

    fn read_stale_copy(&self, key: &Key, max_age_ms: u64) -> Option<GetResult> {
        let (held, age_ms) = self.replica.read_stale(key, max_age_ms)?;
        self.count_read(key.as_str(), &held, &self.counters.stale);
        Some(to_get_result(held, Source::Stale(age_ms)))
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
    pub(in crate::roles::cache) fn read_at_once(&self, key: &str) -> Option<Held> {
        let held = self.replica.try_read_immediately(key)?;
        self.count_read(key, &held, &self.counters.local);
        Some(held)
    }

    /// Reads keys from the replica or else at the leader, and also returns which of them answered.
    async fn read_current(
        &self,
        keys: &[Key],
        until: Instant,
    ) -> Result<(Vec<Held>, Source), CausedFault> {
        let replica = &self.replica;
        let counters = &self.counters;
        let late = |_| self.no_answer_fault();
        let (items, source, counter) =
            if let Some(items) = replica.read_locally(keys, until).await.map_err(late)? {
                (items, Source::Shared, &counters.local)
            } else {
                let items = replica.read_at_leader(keys.to_vec(), until).await.map_err(late)?;
                (items, Source::Memory, &counters.forwarded)
            };
        keys.iter()
            .zip(&items)
            .for_each(|(key, held)| self.count_read(key.as_str(), held, counter));
        Ok((items, source))
    }

    /// Executes changes in order, and returns their results.
    pub(super) async fn change(
        &self,
        changes: &[(Key, Op)],
        until: Instant,
    ) -> Vec<Result<Changed, CausedFault>> {
        let write = |(key, op): &(Key, Op)| {
            let bytes = op.action.value().map_or(0, |value| value.bytes.as_slice().len());
            self.count_write(key, bytes, !op.action.edit().deletes());
            Write::Change(key.clone(), op.clone())
        };
        let results = match self.write_at_leader(changes.iter().map(write).collect(), until).await {
            Ok(results) => results,
            Err(fault) => return changes.iter().map(|_| Err(fault.clone())).collect(),
        };
        let result = |((key, op), result): (&(Key, Op), WriteResult)| match check_ticket(op)
            .and(Ok(result))?
        {
            WriteResult::Changed(Outcome::PinsFull, _) => Err(pinned_limit_error()),
            WriteResult::Changed(Outcome::NoRoom(bytes), _) => {
                Err(no_room_error(&self.replica.usage(), bytes))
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
    pub(super) async fn run_transactions(
        &self,
        transactions: Vec<Transaction>,
        late: Option<u64>,
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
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
            self.replica.queue_abandoned_writes(writes, known);
            return Ok(results);
        }
        let results = self.write_at_leader(writes, until).await?;
        for (at, key, action) in locks {
            if matches!(results.get(at), Some(WriteResult::Steps(all)) if all.contains(&StepResult::Ok))
            {
                self.count_unpinned_lock_write(&key, &action, Outcome::Set);
            }
        }
        Ok(results)
    }

    async fn read_transactions(
        &self,
        transactions: &[Transaction],
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        let keys: Vec<Key> = transactions.iter().flat_map(Transaction::keys).cloned().collect();
        let (held, _) = self.read_current(&keys, until).await?;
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
    pub(super) async fn remove(
        &self,
        request: u128,
        scope: &Scope,
        is_async: bool,
        until: Instant,
    ) -> Result<u64, CausedFault> {
        let id = hash_of(0, &(request, scope));
        let by = self.node.clone();
        let removal = vec![Write::Remove { id, by, scope: scope.clone(), is_counted: !is_async }];
        match self.write_at_leader(removal, until).await?.pop() {
            _ if is_async => Ok(0),
            Some(WriteResult::Removed(Some(deleted))) => Ok(deleted),
            Some(_) | None => self.wait_for_removal(id, until).await,
        }
    }

    async fn wait_for_removal(&self, id: u64, until: Instant) -> Result<u64, CausedFault> {
        let mut deleted = 0;
        let mut pause = PAUSE;
        while Instant::now() < until && !self.stop.is_cancelled() {
            let by = until.min(Instant::now() + PROGRESS_TIMEOUT);
            match self.backing.query(Query::Removal(id), by).await {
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
        writes: Vec<Write>,
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        let _permit = self.writes.try_acquire().map_err(|_| node_stopping_fault())?;
        // A node that cannot serve may just have been paused, and the request may be very old.
        let is_serving = self.unavailable_reason().is_none();
        self.replica.write(writes, is_serving, until).await.map_err(|unfinished| {
            if unfinished == Unfinished::Withdrawn {
                return self.no_answer_fault();
            }
            let text = format!(
                "{}; the change may have taken effect, and the node continues it in the background",
                self.replica.delay_fault().message
            );
            CausedFault { code: Code::Unavailable, retryable: false, ..CausedFault::unknown(text) }.hint(
                "read the key to check whether it changed; if nobody else changes it, you can also \
                 repeat the request with the same request id",
            )
        })
    }

    /// Counts a write that stored a lock-like key (a small value set with NX and a TTL) without
    /// protection from eviction. The store does not report that, so it is inferred from the last
    /// known usage.
    fn count_unpinned_lock_write(&self, key: &Key, action: &Action, outcome: Outcome) {
        let is_unpinned = |usage| is_unpinned_lock_write(&usage, key, action);
        if outcome == Outcome::Set && self.evictor.last_usage().is_some_and(is_unpinned) {
            increment_counter(&self.counters.unpinned);
        }
    }

    fn count_read(&self, key: &str, held: &Held, source: &AtomicU64) {
        let counters = &self.counters;
        increment_counter(source);
        increment_counter(if held.value.is_some() { &counters.found } else { &counters.missing });
        self.evictor.uses.record(key);
    }

    fn count_write(&self, key: &Key, bytes: usize, is_use: bool) {
        increment_counter(&self.counters.writes);
        self.evictor.record_write_size(key, bytes);
        if is_use {
            self.evictor.uses.record(key.as_str());
        }
    }
}

/// Returns the approximate size of a value in a reply, in bytes.
fn reply_size(got: &GetResult) -> usize {
    let value = got.value.as_ref().map_or(0, |value| {
        let tags: usize = value.tags.iter().map(|tag| tag.as_str().len() + 4).sum();
        value.bytes.as_slice().len() + tags
    });
    value + VALUE_OVERHEAD
}

fn to_get_results((items, from): (Vec<Held>, Source)) -> Vec<GetResult> {
    items.into_iter().map(|held| to_get_result(held, from)).collect()
}

/// Converts a key that the replica has read into the reply to a client.
pub(in crate::roles::cache) fn to_get_result(
    Held { value, version, ttl_ms, .. }: Held,
    from: Source,
) -> GetResult {
    GetResult { value, version, from, ttl_ms }
}

/// Returns the change that a step stands for, if it looks like the acquisition of a lock.
fn as_lock_write(step: &Step) -> Option<Action> {
    let Step::Set(bytes, When::Absent, End::In(ms), _) = step else { return None };
    let value = Value { bytes: bytes.clone(), ..Value::default() };
    Some(Action::Set { value, condition: Condition::Absent, ttl_ms: u64::try_from(*ms).ok() })
}
