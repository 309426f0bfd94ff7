//! The lock role: turns requests into log entries, and returns the answers, at any node.

mod blocked_requests;
mod proposer;
mod reads;
mod state;
#[cfg(test)]
mod state_tests;
mod watchers;

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{LockReply, LockRequest, NodeAnswer, RequestHeader};
use dsync_core::config::NodeConfig;
use dsync_core::lock::{Batch, Command, Outcome, Request, RequestKey, Settings, check};
use dsync_core::logs::NodeEvent;
use dsync_core::protocol::error::CausedFault;
use dsync_core::work::SkippedLocks;
use dsync_core::{Code, Effect};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::proposer::Change;
pub use self::state::LockState;
use super::leader::{LeaderCall, LeaderClient};
use super::proposer::Proposer;
use crate::raft::Engine;
use crate::telemetry::Metrics;

/// Maximum time that a request waits at this node for a leader, or for its log entry to be applied.
const BUDGET: Duration = Duration::from_secs(10);

/// The lock service of one node.
#[derive(Debug, Clone)]
pub struct LockRole {
    to_leader: LeaderClient<LockState>,
    proposer: Proposer<LockState>,
    skipped: Arc<Mutex<SkippedLocks>>,
}

/// Returns the time settings that the leader writes into every entry.
pub fn settings(config: &NodeConfig) -> Settings {
    Settings {
        new_term_grace_ms: 2 * config.timers.election_max_ms,
        lock_delay_ms: config.lock_delay_ms,
        wound_grace_ms: config.lock_wound_grace_ms,
        min_ttl_ms: dsync_core::lock::MIN_TTL_MS.max(config.timers.election_max_ms * 3 / 2),
    }
}

/// Returns a log entry without requests.
pub fn empty_batch(config: &NodeConfig) -> Batch {
    Batch { settings: settings(config), ..Batch::default() }
}

impl LockRole {
    /// Starts the role on a running engine.
    pub fn start(
        to_leader: LeaderClient<LockState>,
        config: &NodeConfig,
        metrics: Arc<Metrics>,
    ) -> Self {
        let engine = to_leader.engine().clone();
        let leadership = to_leader.leadership();
        let proposer = Proposer::start(engine, leadership, settings(config), metrics);
        Self { to_leader, proposer, skipped: Arc::default() }
    }

    /// Returns the Raft engine.
    pub fn engine(&self) -> &Engine<LockState> {
        self.to_leader.engine()
    }

    /// Handles a lock request, forwarding it to the leader if necessary.
    ///
    /// # Errors
    /// See [`CausedFault`]: after effect `Unknown`, repeat the request only with the same request key.
    ///
    /// # Cancel safety
    /// A request that was proposed may still be executed. A retry with the same key returns its
    /// outcome.
    pub async fn call(
        &self,
        head: &RequestHeader,
        request: LockRequest,
        within: Duration,
    ) -> NodeAnswer<LockReply> {
        if let LockRequest::Do(request) = &request
            && let Err(fault) = check(request)
        {
            return self.to_leader.forwarder().wrap_local_result(Err(fault.into()));
        }
        let until = Instant::now() + within.min(BUDGET);
        self.to_leader.call(&LockCall { role: self, head, request }, until).await
    }

    async fn serve_locally(
        &self,
        request: &LockRequest,
        until: Instant,
    ) -> Result<LockReply, CausedFault> {
        match request {
            LockRequest::Do(request) => self.execute_command(request, until).await,
            LockRequest::KeepAlive { session } => {
                let kept = self.propose(Change::KeepAlive(*session), until).await?;
                if kept == LockReply::Outcome(Outcome::SessionExpired) {
                    let text =
                        format!("session {} has expired: its locks were released", session.0);
                    return Err(CausedFault::new(Code::SessionExpired, text).hint(
                        "open a new session; the lease of the old one was not renewed in time",
                    ));
                }
                Ok(kept)
            }
            LockRequest::Await { .. }
            | LockRequest::Get { .. }
            | LockRequest::List { .. }
            | LockRequest::Validate { .. }
            | LockRequest::Holders { .. }
            | LockRequest::Skipped { .. }
            | LockRequest::WaitGraph
            | LockRequest::Sessions { .. }
            | LockRequest::Events { .. }
            | LockRequest::Holding { .. } => Box::pin(self.read(request, until)).await,
        }
    }

    async fn execute_command(
        &self,
        request: &Request,
        until: Instant,
    ) -> Result<LockReply, CausedFault> {
        let spec = request.command.spec();
        if spec.since > self.engine().format() {
            let text =
                "this request needs the latest format: finish the upgrade of the lock nodes first";
            return Err(
                CausedFault::new(Code::Incompatible, text).hint("see `dsctl cluster upgrade`")
            );
        }
        if spec.needs_disk_space {
            self.engine().check_room()?;
        }
        let mut reply = self.propose(Change::Do(request.clone()), until).await.map_err(|f| {
            if f.effect == Effect::Unknown { add_retry_hint(f, &request.key) } else { f }
        })?;
        self.count_if_blocked(&request.command, &reply);
        // A client that renews by token is not told when an older request preempts its grant
        // (wound-wait), so limit the lease in the reply to the grace period of a preemption. This
        // is done outside the state machine, because the outcomes that it saves are replicated
        // state.
        if let Command::Renew { lock, token, .. } | Command::RenewLevel { lock, token, .. } =
            &request.command
            && let LockReply::Outcome(Outcome::Renewed { expires_in_ms: left, .. }) = &mut reply
        {
            *left = self
                .engine()
                .peek(|state| state.machine.cap_lease_to_wound_grace(lock.as_str(), *token, *left));
        }
        if let Command::ForceRelease { lock, token, actor, reason } = &request.command
            && let LockReply::Outcome(Outcome::Released { .. }) = reply
        {
            let event = NodeEvent::LockForced;
            let token = token.0;
            tracing::warn!(
                %event,
                %lock,
                token,
                %actor,
                reason,
                "a lock was taken away from its holder (force-release)"
            );
        }
        Ok(reply)
    }

    async fn propose(&self, change: Change, until: Instant) -> Result<LockReply, CausedFault> {
        match tokio::time::timeout_at(until, self.proposer.submit(change)).await {
            Ok(done) => Ok(done?),
            Err(_) => Err(CausedFault::unknown("no quorum confirmed the request in time")),
        }
    }
}

/// A lock request that is being routed to the leader.
struct LockCall<'a> {
    role: &'a LockRole,
    head: &'a RequestHeader,
    request: LockRequest,
}

impl LeaderCall for LockCall<'_> {
    type Reply = LockReply;

    fn is_long_poll(&self) -> bool {
        matches!(
            self.request,
            LockRequest::Await { .. } | LockRequest::Events { .. } | LockRequest::Holding { .. }
        )
    }

    fn was_forwarded(&self) -> bool {
        self.head.hops > 0
    }

    async fn serve_locally(&self, until: Instant) -> Result<LockReply, CausedFault> {
        self.role.serve_locally(&self.request, until).await
    }

    async fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> Result<NodeAnswer<LockReply>, CausedFault> {
        let forwarder = self.role.to_leader.forwarder();
        forwarder.forward_request(address, self.head, self.request.clone(), until).await
    }
}

fn add_retry_hint(fault: CausedFault, key: &RequestKey) -> CausedFault {
    let name = match key {
        RequestKey::Detached(id) => format!("--request-id {id:032x}"),
        RequestKey::Session { session, seq } => format!("session {} seq {seq}", session.0),
    };
    fault.hint(format!(
        "the outcome is unknown; repeat the request with {name}: it takes effect only once"
    ))
}
