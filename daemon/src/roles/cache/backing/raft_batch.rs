//! Batched requests to the Raft backing store. The writes of a batch share one call to the leader,
//! and the reads share one leadership check.

use std::time::Duration;

use dsync::api::NodeAnswer;
use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::command::{
    BatchReply, CommandResult, Query, QueryResult, StoreReply, StoreRequest,
};
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use tokio::time::Instant;

use super::raft::{RaftBacking, adds_data, run_query};
use super::state::BackingState;
use crate::roles::leader::{LeaderCall, no_leader_fault, read_fault};

/// Once a reply holds this many bytes of values, the remaining reads must be sent individually.
const REPLY_BYTES: usize = 1024 * 1024;

fn has_writes(requests: &[StoreRequest]) -> bool {
    matches!(requests.first(), Some(StoreRequest::Do(_)))
}

impl RaftBacking {
    /// See [`BackingStore::send_request_batch`](super::BackingStore::send_request_batch).
    pub(super) async fn send_request_batch(
        &self,
        requests: &[StoreRequest],
        until: Instant,
    ) -> Vec<BatchReply> {
        let answer = self.to_leader.call(&BatchCall { backing: self, requests }, until).await;
        answer.result.unwrap_or_else(|fault| vec![Err(fault.effect); requests.len()])
    }

    /// Answers a batch, if this node is the leader.
    ///
    /// # Errors
    /// `Unavailable`: nothing was done.
    pub(crate) async fn serve_batch(
        &self,
        requests: &[StoreRequest],
        until: Instant,
    ) -> Result<Vec<BatchReply>, CausedFault> {
        self.sync_clock(requests, until).await?;
        let (_, now) = self.engine().leader_time().ok_or_else(|| no_leader_fault(Role::Cache))?;
        // Only the directory sends these batches. Readers of the replica must have learned of the
        // switch to the directory before a result is returned.
        let switch = || self.engine().peek(|state| state.changes().dependency_of_all_keys());
        if has_writes(requests) {
            let replies = self.write_all(requests, until).await;
            let stable = self.wait_until_stable(switch(), until).await;
            return Ok(
                stable.map_or_else(|_| vec![Err(Effect::Unknown); requests.len()], |()| replies)
            );
        }
        let within = until.saturating_duration_since(Instant::now());
        let replies = self.engine().read(within, |state| read_all(state, now, requests)).await;
        let replies = replies.map_err(read_fault)?;
        self.wait_until_stable(switch(), until).await.map(|()| replies)
    }

    async fn write_all(&self, requests: &[StoreRequest], until: Instant) -> Vec<BatchReply> {
        let full = self.refusal_if_full();
        let mut proposed = Vec::new();
        let mut replies = vec![Err(Effect::None); requests.len()];
        for (request, reply) in requests.iter().zip(&mut replies) {
            let StoreRequest::Do(command) = request else { continue };
            if let Some(full) = full.as_ref().filter(|_| adds_data(command)) {
                *reply = Ok(StoreReply::Done(full.clone()));
            } else if let Ok(outcome) = self.proposer.enqueue(command.clone(), None) {
                *reply = Err(Effect::Unknown);
                proposed.push((outcome, reply));
            }
        }
        let all = async {
            for (outcome, reply) in proposed {
                let mut outcome = outcome.await.map_err(|error| CausedFault::from(error).effect);
                if let Ok(CommandResult::Written { item, .. }) = &mut outcome {
                    item.value = None;
                }
                *reply = outcome.map(StoreReply::Done);
            }
        };
        drop(tokio::time::timeout_at(until, all).await);
        replies
    }
}

/// Answers a batch of reads. Skips values whose expiry is not in the log yet, because they need a
/// new log entry, which only an individual read proposes.
fn read_all(state: &BackingState, now: u64, requests: &[StoreRequest]) -> Vec<BatchReply> {
    let mut bytes = 0;
    let read = |request: &StoreRequest| {
        let (StoreRequest::Look(query @ Query::Get(_)), ..REPLY_BYTES) = (request, bytes) else {
            return Err(Effect::None);
        };
        if state.machine.is_ordered() {
            // The sender has an outdated view. An individual read waits for the key's own index.
            return Err(Effect::None);
        }
        let Ok((found, false)) = run_query(state, now, query) else { return Err(Effect::None) };
        if let QueryResult::Item { item, .. } = &found {
            bytes += item.value.as_ref().map_or(0, |value| value.bytes.as_slice().len());
        }
        Ok(StoreReply::Found(found))
    };
    requests.iter().map(read).collect()
}

/// A batch of store requests that is being routed to the leader.
struct BatchCall<'a> {
    backing: &'a RaftBacking,
    requests: &'a [StoreRequest],
}

impl LeaderCall for BatchCall<'_> {
    type Reply = Vec<BatchReply>;

    fn is_long_poll(&self) -> bool {
        false
    }

    fn was_forwarded(&self) -> bool {
        false
    }

    /// Disables automatic resending of writes whose outcome is unknown, because their callers must
    /// know that an earlier copy may still arrive.
    fn known_for(&self) -> Duration {
        if has_writes(self.requests) { Duration::ZERO } else { Duration::MAX }
    }

    async fn serve_locally(&self, until: Instant) -> Result<Self::Reply, CausedFault> {
        self.backing.serve_batch(self.requests, until).await
    }

    async fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> Result<NodeAnswer<Self::Reply>, CausedFault> {
        if self.backing.is_relay_address(address) {
            return Err(CausedFault::new(
                Code::Incompatible,
                "a batch cannot be relayed to the leader through another node",
            ));
        }
        let call = CacheCall::MemoryBatch(self.requests.to_vec());
        let answer = self.backing.peers.call(address, 0, call, until).await?;
        let CacheAnswer::MemoryBatch(replies) = answer else {
            return Err(CausedFault::unknown(format!("{address} sent an unexpected reply")));
        };
        Ok(self.backing.to_leader.forwarder().wrap_local_result(Ok(replies)))
    }
}
