//! The cache as a state machine on the Raft log. [`dsync_core::cache::stream`] specifies its writes,
//! and [`dsync_core::cache::readers`] its reads.
//!
//! This module sends one node's writes to the leader, and answers its reads from the node's replica
//! or at the leader.

mod lease;
mod local;
mod reads;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use dsync_core::cache::eviction::Usage;
use dsync_core::cache::stream::{PipelineId, SenderId};
use dsync_core::protocol::error::CausedFault;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use self::lease::Lease;
use self::reads::Reads;
pub(crate) use self::writes::Unfinished;
use self::writes::Writes;
use super::backing::{NOT_STABLE, RaftBacking};
use super::eviction::Evictor;
use crate::task::spawn;

/// The pause before a failed or refused call to the leader is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// The timeout of a request that its caller cancels by other means.
pub(crate) const NO_DEADLINE: Duration = Duration::from_hours(365 * 24);

/// The pipeline of the writes that the node sends by itself.
pub(crate) const NO_PIPELINE: PipelineId = 0;

/// One node's access to the replicated cache. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Replica(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    backing: RaftBacking,
    evictor: Arc<Evictor>,
    writes: Writes,
    reads: Reads,
    lease: Lease,
    stop: CancellationToken,
    /// Why the last call to the leader failed, unless a later one has succeeded.
    last_failure: Mutex<Option<CausedFault>>,
}

impl Replica {
    /// Starts the tasks that send writes, reads and reports. They run until `stop` is cancelled.
    pub(crate) fn start(
        backing: RaftBacking,
        evictor: Arc<Evictor>,
        incarnation: u64,
        lease_ms: u64,
        stop: &CancellationToken,
    ) -> Self {
        let sender = SenderId { node: backing.engine().transport().raft_id(), incarnation };
        let replica = Self(Arc::new(Inner {
            backing,
            evictor,
            writes: Writes::new(sender),
            reads: Reads::default(),
            lease: Lease::new(sender, lease_ms, stop),
            stop: stop.clone(),
            last_failure: Mutex::default(),
        }));
        spawn(stop.clone().run_until_cancelled_owned(Box::pin(replica.clone().send_writes())));
        spawn(stop.clone().run_until_cancelled_owned(Box::pin(replica.clone().send_reads())));
        spawn(stop.clone().run_until_cancelled_owned(Box::pin(replica.clone().send_reports())));
        let renewals = replica.0.lease.renewals.clone();
        spawn(renewals.run_until_cancelled_owned(Box::pin(replica.clone().renew_lease())));
        replica
    }

    /// Returns how full the node's own replica is.
    pub(crate) fn usage(&self) -> Usage {
        self.0.backing.engine().peek(|state| state.machine().usage(0))
    }

    /// Returns why a request has not been answered so far, as an error without effect.
    pub(crate) fn delay_fault(&self) -> CausedFault {
        if let Some(failure) = self.0.last_failure.lock().clone() {
            let fault = CausedFault::unavailable(failure.message);
            return CausedFault { hint: failure.hint, cause: failure.cause, ..fault };
        }
        let stable = &self.0.backing.stable;
        let is_held = stable.awaited() > stable.known() && self.lease_left_ms().is_some();
        CausedFault::unavailable(if is_held {
            NOT_STABLE
        } else {
            "the leader of the cache nodes did not answer in time"
        })
    }

    /// Waits for the result of a read or a write. No result can arrive once the node has stopped.
    async fn wait_for<T>(&self, result: &mut oneshot::Receiver<T>, until: Instant) -> Option<T> {
        self.0.stop.run_until_cancelled(timeout_at(until, result)).await?.ok()?.ok()
    }

    /// Waits until every node with a lease has applied all that this node has applied. Returns
    /// whether that happened before `until`.
    pub(crate) async fn wait_until_all_is_stable(&self, until: Instant) -> bool {
        self.wait_until_stable(self.0.backing.engine().applied_index(), until).await
    }

    /// Returns whether an index became stable before `until`, and before the node stopped.
    async fn wait_until_stable(&self, index: u64, until: Instant) -> bool {
        let stable = self.0.backing.wait_until_stable(index, until);
        index <= self.0.backing.stable.known()
            || matches!(self.0.stop.run_until_cancelled(stable).await, Some(Ok(())))
    }
}
