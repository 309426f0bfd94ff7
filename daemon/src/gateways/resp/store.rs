//! A client's handle to the cache: sends its requests, and reserves memory for its replies.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, KeyRequest, RequestHeader, ViewMember};
use dsync_core::cache::places::Places;
use dsync_core::cache::statistics::{KeyCounts, Statistics};
use dsync_core::cache::stream::PipelineId;
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::{Failure, Reply};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::common::Common;
use crate::gateways::node::{ANSWER_TIMEOUT, ScopedClient};
use crate::inbound::memory::{PATIENCE, REPLIES_MAX, Share};
use crate::roles::cache::CacheState;

/// Timeout for queries about the cache's state. It is short because clients send them while they
/// connect.
pub(super) const QUICK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a cache node waits for the other members when only their addresses are needed. Clients
/// give a Sentinel little time, so a frozen member must not delay the reply.
const ADDRESSES_TIMEOUT: Duration = Duration::from_millis(40);
/// Replies of at most this many bytes skip the memory reservation.
const UNTRACKED_BYTES_MAX: usize = 128;

/// Whether a client is waiting for the results of an operation.
#[derive(Clone, Copy)]
pub(super) enum Caller<'a> {
    /// The client waits for the results until the cancellation token fires.
    Waits(&'a CancellationToken),
    /// No client is waiting. Writes are passed to the cache, which finishes them as late writes.
    Gone,
    /// The operation runs to completion even if the client disconnects.
    Ignored,
}

impl Caller<'_> {
    pub(super) fn is_gone(self) -> bool {
        match self {
            Self::Waits(gone) => gone.is_cancelled(),
            Self::Gone => true,
            Self::Ignored => false,
        }
    }

    /// Awaits `work`, but fails as soon as the caller is gone. Otherwise the deletes queued behind
    /// `work` would run late and remove newer values.
    pub(super) async fn wait_for<T>(self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let done = match self {
            Self::Waits(gone) => tokio::select! {
                biased;
                () = gone.cancelled() => None,
                done = work => Some(done),
            },
            Self::Gone => None,
            Self::Ignored => Some(work.await),
        };
        done.ok_or_else(abandoned_failure)
    }
}

/// A handle to the cache with the rights of one client.
#[derive(Clone, Copy)]
pub(super) struct Store<'a> {
    pub(super) node: &'a ScopedClient,
    pub(super) common: &'a Common,
    /// The memory reserved for the replies produced so far.
    pub(super) reply_memory: &'a Share,
    pub(super) caller: Caller<'a>,
    pub(super) pipeline: PipelineId,
    pub(super) is_worker: &'a AtomicBool,
    /// A cache version that was observed while the client was still connected.
    pub(super) known_version: u64,
}

pub(super) fn abandoned_failure() -> Failure {
    Failure::Unknown("the command was abandoned".to_owned())
}

pub(super) fn unexpected_reply_failure() -> Failure {
    Failure::Unknown("the cache sent an unexpected reply".to_owned())
}

/// Tries to reserve `bytes` for replies without waiting. Returns whether it succeeded.
pub(super) fn try_grow(share: &Share, bytes: usize) -> bool {
    bytes <= UNTRACKED_BYTES_MAX
        || (share.account().reserved_bytes() + bytes <= REPLIES_MAX && share.try_grow(bytes))
}

impl Store<'_> {
    /// Reserves `bytes` of additional memory for this client's replies, and waits for it if
    /// necessary.
    pub(super) async fn reserve_reply_memory(self, bytes: usize) -> Result<(), Failure> {
        let share = self.reply_memory;
        if try_grow(share, bytes)
            || self.caller.wait_for(share.grow(bytes, REPLIES_MAX, PATIENCE)).await?
        {
            return Ok(());
        }
        let is_too_long = share.account().reserved_bytes() + bytes > REPLIES_MAX;
        Err(if is_too_long { Failure::TooLong(REPLIES_MAX) } else { Failure::OutOfMemory })
    }

    pub(super) async fn send_cache_request(
        self,
        request: impl Into<CacheRequest>,
        within: Duration,
    ) -> Result<CacheReply, Failure> {
        // The request would be retried until its deadline, which an import outlasts.
        if self.node.access.local_cache().state().is_some_and(|state| state.is_importing) {
            self.local_cache_state()?;
        }
        let request = request.into();
        // Commands are never retried, so their id is free to name their connection.
        let runs_commands = matches!(request, CacheRequest::Key(KeyRequest::Run { .. }));
        let request_id = if runs_commands { self.pipeline } else { rand::random() };
        let head = RequestHeader { request_id, ..RequestHeader::default() };
        let asking = std::pin::pin!(self.node.ask(request, &head, Instant::now() + within));
        Ok(self.caller.wait_for(asking).await??.reply)
    }

    /// Returns the statistics of the cache if they are `wanted`. Falls back to the previous ones,
    /// because monitoring tools take a missing field for zero.
    pub(super) async fn statistics_if_wanted(self, wanted: bool) -> Option<Statistics> {
        if !wanted {
            return None;
        }
        let current = match self.node.access.local_cache().statistics() {
            Some(local) => Some(local),
            None => self.fetch_statistics().await,
        };
        let mut latest = self.common.statistics.lock();
        *latest = current.or_else(|| latest.take());
        latest.clone()
    }

    /// Returns the number of keys with these prefixes in each database, or nothing if that fails.
    pub(super) async fn count_keys(self, prefixes: &[String]) -> Vec<KeyCounts> {
        let places = Places { prefixes: prefixes.iter().cloned().collect(), ..Places::default() };
        let reply = self.send_cache_request(CacheRequest::Census(places), ANSWER_TIMEOUT).await;
        if let Ok(CacheReply::Census(census)) = reply {
            census.databases.to_vec()
        } else {
            Vec::new()
        }
    }

    async fn fetch_statistics(self) -> Option<Statistics> {
        let reply = self.send_cache_request(CacheRequest::Statistics, QUICK_TIMEOUT).await;
        if let Ok(CacheReply::Statistics(statistics)) = reply { Some(*statistics) } else { None }
    }

    /// Returns the addresses of all cache nodes. Fails if this node cannot serve.
    pub(super) async fn member_addresses(self) -> Result<Vec<String>, Failure> {
        let is_cache = self.local_cache_state()?.is_some();
        let members =
            self.members(if is_cache { ADDRESSES_TIMEOUT } else { QUICK_TIMEOUT }).await?;
        Ok(members.into_iter().map(|member| member.address).collect())
    }

    /// Returns the addresses of the cache nodes that answer. Fails if this node cannot serve.
    pub(super) async fn live_member_addresses(self) -> Result<Vec<String>, Failure> {
        let members = self.members(2 * QUICK_TIMEOUT).await?;
        Ok(members.into_iter().filter(|member| member.live).map(|member| member.address).collect())
    }

    async fn members(self, within: Duration) -> Result<Vec<ViewMember>, Failure> {
        let reply = self
            .send_cache_request(CacheRequest::View, within)
            .await
            .map_err(Failure::for_read_command)?;
        let CacheReply::View(view) = reply else { return Err(unexpected_reply_failure()) };
        if self.local_cache_state()?.is_none() && !view.serving {
            // The cache node that answered may only be stopping. Check with a request that needs
            // the leader, as a command does.
            self.send_cache_request(CacheRequest::Usage, 2 * QUICK_TIMEOUT)
                .await
                .map_err(Failure::for_read_command)?;
        }
        Ok(view.members)
    }

    pub(super) fn local_cache_state(self) -> Result<Option<CacheState>, Failure> {
        let state = self.node.access.local_cache().state();
        let why = state.and_then(|state| state.cannot_serve);
        why.map_or(Ok(state), |why| Err(Failure::Unavailable(why.to_owned())))
    }

    /// Fails if this node cannot serve cache requests. Used for health checks, so a cluster that
    /// has no cache passes.
    pub(super) async fn check_serving(self) -> Result<(), Failure> {
        if self.local_cache_state()?.is_none()
            && let Err(failure @ Failure::Unavailable(_)) = self.members(QUICK_TIMEOUT).await
        {
            return Err(failure);
        }
        Ok(())
    }

    /// Counts the hits and misses in a reply for `INFO`.
    pub(super) fn count_reply(self, call: &Call, reply: &Reply) {
        let values = match (call.command().name, reply) {
            (_, Reply::Error(_)) => return,
            ("get" | "getex" | "getdel", value) => std::slice::from_ref(value),
            ("mget", Reply::Array(values)) => values,
            _ => return,
        };
        let misses = values.iter().filter(|value| **value == Reply::Nil).count();
        self.common.lookups.add([values.len() - misses, misses]);
    }
}
