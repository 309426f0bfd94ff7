//! Routes a request to the leader of a replicated role: this node or another one, with retries
//! while there is none.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::NodeAnswer;
use dsync_core::node::{RaftId, Role};
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::protocol::unknown_outcome::UnknownOutcome;
use dsync_core::{Code, Effect};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::isolation::{Isolation, add_cut_off_cause};
use super::leader_route::{POLL_INTERVAL, monitor_route};
use crate::cluster::forward::Forwarder;
use crate::raft::{Core, Engine, Leadership, Machine, ProposeError, RaftNode};
use crate::task::spawn;

/// Time between two checks for a leader that was elected without a notification.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// A request is answered at least this long before its caller's deadline: a timely error is better
/// than a late answer. This is more than the rounding of a deadline.
const MARGIN: Duration = Duration::from_millis(200);

/// A request that only the leader can serve.
pub trait LeaderCall: Sync {
    /// The type of the reply.
    type Reply: Send;

    /// Returns whether the request only waits for an event. A stopping node aborts such requests.
    fn is_long_poll(&self) -> bool;

    /// Returns whether another node forwarded the request. If this node knows no leader, such a
    /// request fails at once, because the forwarding node looks for the leader itself.
    fn was_forwarded(&self) -> bool;

    /// Returns how long after its execution the request can be retried without a second effect.
    fn known_for(&self) -> Duration {
        Duration::MAX
    }

    /// Returns whether the request has expired, so that further attempts would be refused.
    fn has_expired(&self) -> bool {
        false
    }

    /// Serves the request at this node, which is the leader.
    fn serve_locally(
        &self,
        until: Instant,
    ) -> impl Future<Output = Result<Self::Reply, CausedFault>> + Send;

    /// Forwards the request to the leader at this address.
    fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> impl Future<Output = Result<NodeAnswer<Self::Reply>, CausedFault>> + Send;
}

/// Sends requests to the leader. Cheap to clone.
pub struct LeaderClient<M: Machine> {
    engine: Engine<M>,
    leadership: watch::Receiver<Leadership>,
    forwarder: Arc<Forwarder>,
    role: Role,
    stopping: CancellationToken,
    isolation: Isolation,
}

impl<M: Machine> Clone for LeaderClient<M> {
    fn clone(&self) -> Self {
        Self {
            engine: self.engine.clone(),
            leadership: self.leadership.clone(),
            forwarder: Arc::clone(&self.forwarder),
            role: self.role,
            stopping: self.stopping.clone(),
            isolation: self.isolation.clone(),
        }
    }
}

impl<M: Machine> fmt::Debug for LeaderClient<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderClient").field("role", &self.role).finish_non_exhaustive()
    }
}

/// The route by which a request reaches the leader.
enum Route {
    Here,
    To(RaftId, RaftNode),
    /// This node has no contact with a leader, so it relays requests through the member at this
    /// address, which does.
    Through(String),
    /// This node is the leader, but no quorum has acknowledged it for this time.
    Alone(Duration),
    Nowhere,
}

impl<M: Machine> LeaderClient<M> {
    /// Creates a client for the Raft group of `role`. The connection to the leader is monitored
    /// until `stopping` is cancelled, which also ends long polls.
    pub fn new(
        engine: Engine<M>,
        leadership: watch::Receiver<Leadership>,
        forwarder: Arc<Forwarder>,
        role: Role,
        stopping: CancellationToken,
    ) -> Self {
        let way = monitor_route(Core::clone(&engine), Arc::clone(&forwarder), stopping.clone());
        spawn(way);
        let isolation = Isolation::default();
        let monitor = isolation.clone().monitor(Core::clone(&engine), Arc::clone(&forwarder));
        spawn(stopping.clone().run_until_cancelled_owned(monitor));
        Self { engine, leadership, forwarder, role, stopping, isolation }
    }

    /// Returns the Raft engine.
    pub fn engine(&self) -> &Engine<M> {
        &self.engine
    }

    /// Returns a receiver for the current leader and its changes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Returns the token that is cancelled when the node stops.
    pub fn shutdown_token(&self) -> &CancellationToken {
        &self.stopping
    }

    /// Returns the forwarder that sends requests to other nodes.
    pub fn forwarder(&self) -> &Arc<Forwarder> {
        &self.forwarder
    }

    /// Serves a request here or at the leader, and retries until shortly before `until`.
    ///
    /// # Cancel safety
    /// A request that was proposed may still be executed.
    pub async fn call<C: LeaderCall>(&self, call: &C, until: Instant) -> NodeAnswer<C::Reply> {
        let until = reply_deadline(until);
        if !call.is_long_poll() {
            return self.serve(call, until).await;
        }
        tokio::select! {
            answer = self.serve(call, until) => answer,
            // The log no longer advances on this node, so let the client retry at another node.
            () = self.stopping.cancelled() => self.forwarder.wrap_local_result(Err(node_stopping_fault())),
        }
    }

    async fn serve<C: LeaderCall>(&self, call: &C, mut until: Instant) -> NodeAnswer<C::Reply> {
        let mut last = None;
        let or_no_leader =
            |last: Option<CausedFault>| last.unwrap_or_else(|| self.missing_leader_fault());
        let mut leadership = self.leadership.clone();
        // The directory of known nodes may have an outdated address for the leader. While `astray`
        // is set, the address from the Raft membership is used instead.
        let mut astray = false;
        let begun = Instant::now();
        let mut unknown = UnknownOutcome::new(call.known_for());
        loop {
            let sent = begun.elapsed();
            let outcome = match self.choose_route() {
                Route::Here => call.serve_locally(until).await.map_err(Some),
                Route::To(leader, node) => {
                    let known = (!astray).then(|| self.forwarder.address_of(&node));
                    let to = known.unwrap_or(node.address);
                    // Forwarding is rare, because clients contact the leader directly. Boxing keeps
                    // the common future small.
                    let told =
                        Box::pin(self.forward(call, leader, to, &mut leadership, until)).await;
                    match told {
                        Ok(answer) if !should_retry_elsewhere(&answer) => return answer,
                        Ok(answer) => {
                            astray = !astray;
                            Err(answer.result.err())
                        }
                        Err(fault) => {
                            // If the request had no effect, nothing may be listening at this
                            // address. Either the directory or the Raft membership may be outdated,
                            // so try the other one's address next.
                            astray ^= fault.effect == Effect::None;
                            Err(Some(fault))
                        }
                    }
                }
                Route::Alone(age) => Err(Some(self.no_quorum_fault(age))),
                Route::Through(_) | Route::Nowhere if call.was_forwarded() => {
                    return self.forwarder.wrap_local_result(Err(
                        unknown.most_informative_error(or_no_leader(last))
                    ));
                }
                Route::Through(by) => match self.relay(call, &by, until).await {
                    Ok(answer) if !should_retry_elsewhere(&answer) => return answer,
                    told => Err(told.and_then(|answer| answer.result).err()),
                },
                Route::Nowhere => Err(None),
            };
            match outcome {
                Ok(reply) => return self.forwarder.wrap_local_result(Ok(reply)),
                Err(Some(fault)) if !fault.retryable => {
                    return self.forwarder.wrap_local_result(Err(fault));
                }
                Err(Some(fault)) => {
                    unknown.record_failed_attempt(sent, &fault);
                    last = Some(fault);
                }
                Err(None) => {}
            }
            until = begun + unknown.deadline(until.saturating_duration_since(begun));
            if self.should_stop_waiting(begun) {
                let fault = unknown.most_informative_error(or_no_leader(last));
                return self
                    .forwarder
                    .wrap_local_result(Err(add_cut_off_cause(self.forwarder.node(), fault)));
            }
            if Instant::now() + RETRY_INTERVAL >= until || call.has_expired() {
                return self
                    .forwarder
                    .wrap_local_result(Err(unknown.most_informative_error(or_no_leader(last))));
            }
            // A new leader ends the pause immediately. Temporary errors are retried soon.
            let pause = tokio::time::sleep(RETRY_INTERVAL);
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() {
                    return self.forwarder.wrap_local_result(Err(node_stopping_fault()));
                },
                () = pause => {}
            }
        }
    }

    /// Returns whether this node is cut off from the majority, so that the caller should try
    /// another node. Requests still wait briefly, because some callers retry without a pause.
    fn should_stop_waiting(&self, begun: Instant) -> bool {
        self.isolation.is_cut_off()
            && begun.elapsed() >= POLL_INTERVAL
            && matches!(self.choose_route(), Route::Alone(_) | Route::Nowhere)
    }

    /// Sends a request to the leader, at this address or through another follower.
    async fn forward<C: LeaderCall>(
        &self,
        call: &C,
        leader: RaftId,
        address: String,
        leadership: &mut watch::Receiver<Leadership>,
        until: Instant,
    ) -> Result<NodeAnswer<C::Reply>, CausedFault> {
        let transport = self.engine.transport();
        let around = transport.relay_route_address(leader).filter(|_| !call.was_forwarded());
        let may_go_around = around.is_none() && !call.was_forwarded();
        let address = around.unwrap_or(address);
        let deposed = async {
            self.wait_until_deposed(leader, leadership).await;
            // After a handover of the leadership, the old leader's answer may still be in flight.
            // Wait for it if the request cannot be retried safely, because its outcome would
            // otherwise be unknown.
            if call.known_for().is_zero() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let told = tokio::select! {
            biased;
            told = call.forward_to(&address, until) => told,
            // A leader that was deposed may never answer. Its log may contain the request
            // nevertheless, and the next leader recognises it by its key.
            () = deposed => {
                self.forwarder.forget(&address);
                Err(propose_error_to_fault(ProposeError::NotLeader))
            }
            () = transport.await_relay(leader), if may_go_around => Err(unanswered_fault()),
        };
        // The cache sends its requests on separate connections. If it cannot open one, reconnect
        // the forwarder too, so that its old connections, which still answer pings, do not hide the
        // failure.
        let is_unsent = |fault: &CausedFault| fault.retryable && fault.effect == Effect::None;
        if self.role == Role::Cache && told.as_ref().is_err_and(is_unsent) {
            self.forwarder.reconnect(&address);
        }
        told
    }

    /// Sends a request through a member that has a leader, and waits while there is no direct
    /// route.
    async fn relay<C: LeaderCall>(
        &self,
        call: &C,
        by: &str,
        until: Instant,
    ) -> Result<NodeAnswer<C::Reply>, CausedFault> {
        let lost = async {
            while matches!(self.choose_route(), Route::Through(now) if now == by) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            // The direct route may have recovered without a change of leader, so wait briefly for a
            // relayed reply that is still in flight.
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        // Relaying is rare, so box it to keep the future of every request small.
        tokio::select! {
            biased;
            told = Box::pin(call.forward_to(by, until)) => told,
            () = lost => Err(unanswered_fault()),
        }
    }

    /// Waits until a node other than `leader` is the leader, possibly this node. Keeps waiting
    /// while there is no leader.
    async fn wait_until_deposed(
        &self,
        leader: RaftId,
        leadership: &mut watch::Receiver<Leadership>,
    ) {
        loop {
            match self.choose_route() {
                Route::To(now, _) if now == leader => {}
                Route::Through(_) | Route::Nowhere => {}
                Route::Here | Route::To(..) | Route::Alone(_) => return,
            }
            if leadership.changed().await.is_err() {
                // The node is stopping. A forwarded request may still be answered.
                return std::future::pending().await;
            }
        }
    }

    fn choose_route(&self) -> Route {
        if self.engine.leader_time().is_some() {
            return match self.engine.quorum_lost_for() {
                Some(age) => Route::Alone(age),
                None => Route::Here,
            };
        }
        match self.engine.leader() {
            // A leader that has been silent for this long is dead, paused or cut off.
            Some((id, node))
                if id != self.engine.transport().raft_id() && self.engine.hears_leader() =>
            {
                Route::To(id, node)
            }
            _ => self
                .engine
                .transport()
                .relay_for_unknown_leader()
                .map_or(Route::Nowhere, Route::Through),
        }
    }

    fn missing_leader_fault(&self) -> CausedFault {
        let fault = no_leader_fault(self.role);
        match self.engine.old_format_reason() {
            Some(why) => fault.hint(why),
            None => fault,
        }
    }

    fn no_quorum_fault(&self, age: Duration) -> CausedFault {
        let me = self.forwarder.node();
        let role = self.role;
        CausedFault::unavailable(format!(
            "{me} leads, but its last quorum acknowledgement is {} ms old",
            age.as_millis()
        ))
        .hint(format!("a majority of the {role} nodes must run and reach each other"))
    }
}

/// Returns the time by which to answer a request whose caller waits until `until`, so that the
/// reply arrives in time.
pub fn reply_deadline(until: Instant) -> Instant {
    let left = until.saturating_duration_since(Instant::now());
    until - MARGIN.min(left / 2)
}

/// Returns the fault for a proposal that was not executed, or may not have been.
pub fn propose_error_to_fault(error: ProposeError) -> CausedFault {
    match error {
        // The entry may be in a deposed leader's log. The request key deduplicates a retry.
        ProposeError::NotLeader => CausedFault {
            code: Code::Unavailable,
            ..CausedFault::unknown("the leader changed while the request was being processed")
        },
        ProposeError::NotAppended => CausedFault::unavailable("the leader is changing"),
        ProposeError::NoQuorum(why) => CausedFault::unavailable(format!("no quorum: {why}")),
        ProposeError::Stopped(why) => CausedFault {
            code: Code::Unavailable,
            ..CausedFault::unknown(format!("this node has stopped: {why}"))
        },
        ProposeError::Refused(why) => CausedFault::new(Code::InvalidArgument, why),
    }
}

/// Converts the error of a read into a fault. A read never has an effect.
pub fn read_fault(error: ProposeError) -> CausedFault {
    CausedFault { effect: Effect::None, ..propose_error_to_fault(error) }
}

/// Returns the fault for requests that are refused because the node is stopping.
pub fn node_stopping_fault() -> CausedFault {
    CausedFault::outage(Cause::Stopping)
}

/// Returns the fault for requests that fail because there is no leader.
pub fn no_leader_fault(role: Role) -> CausedFault {
    CausedFault::outage(Cause::NoLeader { role }).hint(format!(
        "see `dsctl raft leader`: a majority of the {role} nodes must run and reach each other, \
         and new nodes with JOIN need `dsctl cluster init`"
    ))
}

/// Returns the fault for a request that is abandoned on one route to the leader, to try another.
fn unanswered_fault() -> CausedFault {
    CausedFault {
        code: Code::Unavailable,
        ..CausedFault::unknown("the leader does not answer this node")
    }
}

/// Returns whether the answer is a retryable `Unavailable`, as from a node that is not the leader.
fn should_retry_elsewhere<T>(answer: &NodeAnswer<T>) -> bool {
    answer.result.as_ref().is_err_and(|f| f.retryable && f.code == Code::Unavailable)
}
