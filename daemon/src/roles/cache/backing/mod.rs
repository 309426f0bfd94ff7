//! The backing store: the values of all keys, and the members of the cache. It is the nodes' own
//! Raft log, or Redis.
//!
//! # Consistency
//! Both are linearizable: a write takes effect at one moment between request and answer, and a read
//! sees every write that was answered before it. Redis may be restarted and lose data. It then gets
//! no requests of the old epoch, until the nodes have formed a view for the new server process (its
//! *run*).

mod gather;
mod heartbeats;
mod leases;
mod raft;
mod raft_batch;
mod redis;
mod stable;
mod state;

use dsync_core::cache::command::{BatchReply, StoreReply, StoreRequest};
use dsync_core::compat::format::Format;
use dsync_core::config::Store as StoreKind;
use dsync_core::problem::Problem;
use dsync_core::protocol::error::{Cause, CausedFault};
use tokio::time::Instant;

pub(crate) use self::leases::NOT_STABLE;
pub use self::raft::RaftBacking;
pub use self::redis::RedisBacking;
pub use self::state::{BackingState, noop};

/// The backing store. Cheap to clone.
#[derive(Debug, Clone)]
pub enum BackingStore {
    /// The data is in the nodes' own Raft log.
    Raft(RaftBacking),
    /// The data is in Redis.
    Redis(RedisBacking),
}

impl BackingStore {
    /// Sends a request, and retries it until shortly before `until` if the error is retryable.
    ///
    /// # Errors
    /// Effect `None`: nothing was done. Effect `Unknown`, only for `Do`: it may have been done, or
    /// may still be. A `Write` can then be repeated with the same id, and takes effect once.
    /// `Fence` and `TakeOver` can be repeated without a further effect. A repeated `Replace`
    /// returns `false` if the first one succeeded; the next `Live` shows the view. After
    /// `Unavailable`, try again shortly.
    ///
    /// # Cancel safety
    /// If the future is dropped, a `Do` may or may not take effect.
    pub async fn ask(
        &self,
        request: &StoreRequest,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        // Boxed, because these futures are large and the callers' futures contain them.
        match self {
            Self::Raft(backing) => Box::pin(backing.ask(request, until)).await,
            Self::Redis(backing) => Box::pin(backing.ask(request, until)).await,
        }
    }

    /// Sends a batch of writes, or a batch of `Get`s, once. Replies to writes may omit the value.
    ///
    /// # Cancel safety
    /// Like [`ask`](Self::ask).
    pub async fn send_request_batch(
        &self,
        requests: &[StoreRequest],
        until: Instant,
    ) -> Vec<BatchReply> {
        match self {
            Self::Raft(backing) => Box::pin(backing.send_request_batch(requests, until)).await,
            Self::Redis(backing) => Box::pin(backing.send_request_batch(requests, until)).await,
        }
    }

    /// Answers a request of another node, if this node is the leader.
    ///
    /// # Errors
    /// Same as [`ask`](Self::ask); `Unavailable` with effect `None` if this node is not the
    /// leader.
    ///
    /// # Cancel safety
    /// Like [`ask`](Self::ask).
    pub async fn serve(
        &self,
        request: StoreRequest,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        match self {
            Self::Raft(backing) => Box::pin(backing.serve(request, until)).await,
            Self::Redis(_) => Err(CausedFault::unavailable(
                "cannot serve a Raft store request: this cache uses Redis",
            )),
        }
    }

    /// Returns the extra time to add to a timeout that covers a Raft commit. It grows with the
    /// duration of the last commit, and is zero with Redis.
    pub fn extra_commit_timeout(&self) -> std::time::Duration {
        match self {
            Self::Raft(backing) => backing.engine().extra_commit_timeout(),
            Self::Redis(_) => std::time::Duration::ZERO,
        }
    }

    /// Returns whether the store is Raft or Redis.
    pub fn store_kind(&self) -> StoreKind {
        match self {
            Self::Raft(_) => StoreKind::Raft,
            Self::Redis(_) => StoreKind::Redis,
        }
    }

    /// Returns the active format of the store's data.
    pub fn format(&self) -> Format {
        match self {
            Self::Raft(backing) => backing.engine().format(),
            Self::Redis(backing) => backing.format(),
        }
    }

    /// Returns the store's name for error messages.
    pub fn name(&self) -> String {
        match self {
            Self::Raft(_) => "the quorum of the cache nodes".to_owned(),
            Self::Redis(backing) => backing.name(),
        }
    }

    /// Returns the current problems with Redis. A Raft store reports problems in its Raft status.
    pub fn problems(&self) -> Vec<Problem> {
        match self {
            Self::Raft(_) => Vec::new(),
            Self::Redis(backing) => {
                backing.problems().iter().map(Problem::from_store_fault).collect()
            }
        }
    }

    /// Returns why Redis is unusable or why the last command failed. Always `None` with Raft.
    pub fn failure(&self) -> Option<Box<Cause>> {
        let Self::Redis(backing) = self else { return None };
        backing.failure()
    }
}
