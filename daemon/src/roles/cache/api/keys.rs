//! Reads and changes keys through the node's replica.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync::api::{Changed, Expiry, GetResult, RequestHeader, Source};
use dsync_core::cache::command::{Query, QueryResult};
use dsync_core::cache::item::Held;
use dsync_core::cache::op::{Key, Op, Outcome};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::stream::{PipelineId, REPLY_BYTES, Refusal, Write, WriteResult};
use dsync_core::cache::uses::hash_of;
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::time::ExponentialBackoff;
use dsync_core::{Code, Effect};
use tokio::time::{Instant, sleep};

use super::loads::check_ticket;
use super::{Cache, increment_counter};
use crate::roles::cache::backing::unexpected_reply;
use crate::roles::cache::eviction::no_room_error;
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
        let (held, age_ms) =
            self.replica.read_stale(key, max_age_ms).filter(|(held, _)| held.kind.is_none())?;
        self.count_read(key.as_str(), held.value.is_some(), &self.counters.stale);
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
        let held = self.replica.try_read_immediately(key).filter(|held| held.kind.is_none())?;
        self.count_read(key, held.value.is_some(), &self.counters.local);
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
            .for_each(|(key, held)| self.count_read(key.as_str(), held.value.is_some(), counter));
        let mut kinds = keys.iter().zip(&items).filter_map(|(key, held)| Some((key, held.kind?)));
        if let Some((key, kind)) = kinds.next() {
            let text = format!("the key {key} holds a Redis {}, not a value", kind.as_str());
            let hint =
                "`dsctl cache inspect` shows its elements, and a Redis client can change them";
            return Err(CausedFault::new(Code::InvalidArgument, text).hint(hint));
        }
        Ok((items, source))
    }

    /// Executes changes in order, and returns their results.
    ///
    /// # Errors
    /// The request has expired, or the node cannot take it now. No change had an effect.
    pub(super) async fn change(
        &self,
        changes: &[(Key, Op)],
        head: &RequestHeader,
        until: Instant,
    ) -> Result<Vec<Result<Changed, CausedFault>>, CausedFault> {
        let writes = self.backing.engine().peek(|state| {
            let write = |(key, op): &(Key, Op)| {
                Write::Change(
                    key.clone(),
                    op.clone(),
                    state.machine().state_before_change(key, op.request),
                )
            };
            changes.iter().map(write).collect()
        });
        // Checked after the replica was read, so that it had not forgotten any earlier copy.
        if head.expiry.has_passed() {
            return Err(Expiry::fault());
        }
        for (key, op) in changes {
            let bytes = op.action.value().map_or(0, |value| value.bytes.as_slice().len());
            self.count_write(key, bytes, !op.action.edit().deletes());
        }
        let results = match self.write_at_leader(head.request_id, writes, until).await {
            Ok(results) => results,
            Err(fault) => return Ok(changes.iter().map(|_| Err(fault.clone())).collect()),
        };
        let is_held_back = |result: &WriteResult| {
            matches!(result, WriteResult::Refused(Refusal::Expired | Refusal::TooManyRequests))
        };
        let retries = results.iter().any(is_held_back);
        let result = |((_, op), result): (&(Key, Op), WriteResult)| {
            check_ticket(op).and_then(|()| self.to_changed(result))
        };
        let results: Vec<_> = changes.iter().zip(results).map(result).collect();
        match results.first() {
            Some(Err(fault)) if retries && results.iter().all(Result::is_err) => Err(fault.clone()),
            Some(_) | None => Ok(results),
        }
    }

    fn to_changed(&self, result: WriteResult) -> Result<Changed, CausedFault> {
        let unexpected = || CausedFault { effect: Effect::Unknown, ..unexpected_reply() };
        if let WriteResult::Changed(outcome, version) = result {
            return Ok(Changed { outcome, version });
        }
        let WriteResult::Refused(refusal) = result else { return Err(unexpected()) };
        let full = |used, limit| Ok(Changed { outcome: Outcome::Full { used, limit }, version: 0 });
        match refusal {
            Refusal::Full { used, limit } => full(used, limit),
            // Equal numbers tell the client that the cache's own limit is not the cause.
            Refusal::NodesFull => {
                let used = self.replica.usage().size.bytes;
                full(used, used)
            }
            Refusal::NoRoom(_) | Refusal::PinsFull | Refusal::LastingFull | Refusal::ExemptFull(_) => {
                Err(no_room_error(&self.replica.usage()))
            }
            Refusal::Expired => Err(Expiry::fault()),
            Refusal::TooManyRequests => Err(CausedFault::unavailable(
                "the cache has no memory for the ids of more changes at this rate",
            )
            .hint("raise CACHE_MEMORY_BYTES, or write through a Redis client, whose commands have no id")),
            Refusal::Aborted(why) => Err(CausedFault::new(Code::Internal, why)),
            Refusal::RepliesTooLong | Refusal::Denied(_) | Refusal::ScriptFlushes => Err(unexpected()),
        }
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
        self.write_at_leader(request, removal, until).await?;
        if is_async { Ok(0) } else { self.wait_for_removal(id, until).await }
    }

    async fn wait_for_removal(&self, id: u64, until: Instant) -> Result<u64, CausedFault> {
        let mut deleted = 0;
        let mut backoff = ExponentialBackoff::new(PAUSE, PAUSE_MAX);
        while Instant::now() < until && !self.stop.is_cancelled() {
            let by = until.min(Instant::now() + PROGRESS_TIMEOUT);
            match self.backing.query(Query::Removal(id), by).await {
                Ok(QueryResult::Removal(all, true)) => return Ok(all),
                Ok(QueryResult::Removal(so_far, false)) => deleted = so_far,
                Ok(_) | Err(_) => {}
            }
            sleep(backoff.advance()).await;
        }
        let cause = Cause::PartlyInvalidated { deleted };
        let text = format!("{cause}: the request timed out; the other keys are hidden already");
        Err(CausedFault::unknown(text).because(cause))
    }

    pub(super) async fn write_at_leader(
        &self,
        pipeline: PipelineId,
        writes: Vec<Write>,
        until: Instant,
    ) -> Result<Vec<WriteResult>, CausedFault> {
        let _permit = self.writes.try_acquire().map_err(|_| node_stopping_fault())?;
        // A node that cannot serve may just have been paused, and the request may be very old.
        let is_serving = self.unavailable_reason().is_none();
        self.replica.write(pipeline, writes, is_serving, until).await.map_err(|unfinished| {
            if unfinished == Unfinished::Withdrawn {
                return self.no_answer_fault();
            }
            let text = format!(
                "{}; the change may have taken effect, and the node continues it in the background",
                self.replica.delay_fault().message
            );
            CausedFault { code: Code::Unavailable, retryable: false, ..CausedFault::unknown(text) }.hint(
                "repeat the request with the same request id, or read the key to check whether it changed",
            )
        })
    }

    pub(super) fn count_read(&self, key: &str, is_found: bool, source: &AtomicU64) {
        let counters = &self.counters;
        increment_counter(source);
        increment_counter(if is_found { &counters.found } else { &counters.missing });
        self.evictor.uses.record(key);
    }

    pub(super) fn count_write(&self, key: &Key, bytes: usize, is_use: bool) {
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
