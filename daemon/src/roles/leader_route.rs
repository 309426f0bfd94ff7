//! Monitors the connections to the leader: a follower that receives its heartbeats must also be able
//! to send it requests.
//!
//! Connections can fail in one direction only. A leader that reaches all nodes, but that nobody can
//! reach, would make its role unavailable as long as it lives. So each follower keeps the
//! connections open on which it forwards requests, and sends pings on them while they are idle:
//! dropped packets are noticed, and requests do not depend on new connections. If they fail, it
//! sends a ping through each of the other followers. Requests then go through one that reaches the
//! leader. If none does, the followers stop following this leader, and another one is elected.
//!
//! A node that hears no leader at all sends its requests through a member that has one.
//! Connections to all members are kept open: any may lead next, and new connections may fail by then.

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, RequestHeader};
use dsync_core::node::RaftId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::forward::Forwarder;
use crate::raft::{Core, RaftNode};
use crate::task::join_few;

/// Minimum time between the starts of two checks of the route to the leader.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum timeout of a ping. The election timeout is used if that is longer.
const PING_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Pause between two checks of the connections to the members that do not lead.
const KEEP_OPEN_INTERVAL: Duration = Duration::from_secs(2);

/// Monitors the connections to the leader until `stop`.
pub(super) async fn monitor_route(
    engine: Core,
    forwarder: Arc<Forwarder>,
    stop: CancellationToken,
) {
    let ping_timeout = ping_timeout(&engine);
    let keeping = keep_connections_open(engine.clone(), Arc::clone(&forwarder));
    let started = Instant::now();
    let mut way =
        LeaderRoute { engine, forwarder, ping_timeout, started, answered_at: None, failing: None };
    let looking = async {
        loop {
            let next = Instant::now() + POLL_INTERVAL;
            way.check_route().await;
            tokio::time::sleep_until(next).await;
        }
    };
    stop.run_until_cancelled(async { tokio::join!(biased; looking, keeping) }).await;
}

/// Returns the timeout of a ping.
pub(super) fn ping_timeout(engine: &Core) -> Duration {
    PING_TIMEOUT_MIN.max(Duration::from_millis(engine.timers().election_min_ms))
}

/// Keeps connections open to all members other than the leader.
async fn keep_connections_open(engine: Core, forwarder: Arc<Forwarder>) {
    loop {
        tokio::time::sleep(KEEP_OPEN_INTERVAL).await;
        let leader = engine.leader().map(|(id, _)| id);
        let forwarder = &forwarder;
        let others = other_members(&engine).into_iter().filter(|(id, _)| Some(*id) != leader);
        join_few(others.map(|(_, other)| async move {
            forwarder
                .check_connections_alive(
                    &forwarder.address_of(&other),
                    &other.node,
                    KEEP_OPEN_INTERVAL,
                )
                .await
        }))
        .await;
    }
}

/// Returns all members except this node.
pub(super) fn other_members(engine: &Core) -> Vec<(RaftId, RaftNode)> {
    let metrics = engine.metrics();
    let me = engine.transport().raft_id();
    let others = metrics.membership_config.membership().nodes().filter(|(id, _)| **id != me);
    others.map(|(id, node)| (*id, node.clone())).collect()
}

struct LeaderRoute {
    engine: Core,
    forwarder: Arc<Forwarder>,
    /// The timeout of a ping.
    ping_timeout: Duration,
    started: Instant,
    /// The address at which a leader answered the last check.
    answered_at: Option<(RaftId, String)>,
    /// The leader that does not answer, and since when.
    failing: Option<(RaftId, Instant)>,
}

impl LeaderRoute {
    async fn check_route(&mut self) {
        let transport = Arc::clone(self.engine.transport());
        let leader = self.engine.leader().filter(|(id, _)| *id != transport.raft_id());
        let Some((id, leader)) = leader.filter(|_| self.engine.hears_leader()) else {
            self.failing = None;
            let relay = self.find_relay().await;
            transport.set_relay(relay.map(|by| (None, by)));
            return;
        };
        if transport.relay_for_unknown_leader().is_some() {
            transport.set_relay(None);
        }
        // A single failure may be due to an old connection, so ask the other followers only from
        // the second failure on.
        let since = self.failing.filter(|(of, _)| *of == id).map(|(_, since)| since);
        let others = async {
            match since {
                Some(_) => self.ping_through_followers(id, &leader).await,
                None => FollowerAnswers::Silent,
            }
        };
        let (address, others) = tokio::join!(biased; self.find_leader_address(id, &leader), others);
        self.answered_at = address.map(|address| (id, address));
        if self.answered_at.is_some() {
            self.failing = None;
            transport.set_relay(None);
            return;
        }
        let since = since.unwrap_or_else(Instant::now);
        self.failing = Some((id, since));
        // The last heartbeats of a leader that has died may arrive just after the first failure.
        let lives = transport
            .last_leader_contact()
            .is_some_and(|(of, at)| of == id && at > since + POLL_INTERVAL);
        match others {
            FollowerAnswers::Reach(address) => transport.set_relay(Some((Some(id), address))),
            FollowerAnswers::Fail if lives => transport.unfollow(id),
            FollowerAnswers::Fail | FollowerAnswers::Silent => {}
        }
    }

    /// Returns the address of a member that can relay requests to the leader, if this node needs a
    /// relay.
    ///
    /// A member that needs a relay itself does not report that it is serving, so requests cannot
    /// loop.
    async fn find_relay(&self) -> Option<String> {
        let is_needed = || self.engine.leader_time().is_none() && !self.engine.hears_leader();
        // After a start, the leader needs a moment to connect.
        let is_new = self.started.elapsed() < self.ping_timeout * 2;
        if !is_needed() || is_new {
            return None;
        }
        let serves = |address: String| async move {
            let head = RequestHeader::default();
            let until = Instant::now() + self.ping_timeout;
            let asked =
                self.forwarder.forward_request(&address, &head, AdminRequest::NodeInfo, until);
            let Ok(AdminReply::Node(info)) = asked.await.ok()?.result else { return None };
            let is_ours = info.cluster == self.engine.transport().cluster();
            (is_ours && info.state == "serving").then_some(address)
        };
        let mut found = None;
        if let Some(known) = self.engine.transport().relay_for_unknown_leader() {
            found = serves(known).await;
        }
        if found.is_none() {
            let others = other_members(&self.engine).into_iter();
            let asked = others.map(|(_, other)| serves(self.forwarder.address_of(&other)));
            found = join_few(asked).await.into_iter().flatten().next();
        }
        found.filter(|_| is_needed())
    }

    /// Returns the address at which the leader answers. The address in the log is outdated if the
    /// leader has moved, and the address in the directory may belong to another process.
    async fn find_leader_address(&self, id: RaftId, leader: &RaftNode) -> Option<String> {
        let known = self.answered_at.as_ref().filter(|(of, _)| *of == id);
        let both = || vec![leader.address.clone(), self.forwarder.address_of(leader)];
        let mut addresses = known.map_or_else(both, |(_, address)| vec![address.clone()]);
        addresses.dedup();
        let tried = join_few(addresses.into_iter().map(|address| async move {
            self.forwarder
                .check_connections_alive(&address, &leader.node, self.ping_timeout)
                .await
                .then_some(address)
        }));
        tried.await.into_iter().flatten().next()
    }

    /// Sends a ping to the leader through each of the other followers.
    async fn ping_through_followers(&self, id: RaftId, leader: &RaftNode) -> FollowerAnswers {
        let others = other_members(&self.engine).into_iter().filter(|(other, _)| *other != id);
        let head = &RequestHeader { target: Some(leader.node.clone()), ..RequestHeader::default() };
        // Allow extra time, because this ping takes two hops.
        let until = Instant::now() + self.ping_timeout * 3 / 2;
        let tried = join_few(others.map(|(_, other)| async move {
            let address = self.forwarder.address_of(&other);
            // A follower whose packets to the leader are dropped does not answer in time, just like
            // one that is down. A direct ping distinguishes the two.
            let (is_up, answer) = tokio::join!(
                biased;
                self.forwarder.is_up(&address, &other.node, self.ping_timeout),
                self.forwarder.forward_request(&address, head, AdminRequest::Ping, until),
            );
            let reaches = answer.is_ok_and(|answer| answer.result.is_ok());
            (is_up || reaches).then_some((reaches, address))
        }))
        .await;
        let mut tried = tried.into_iter().flatten().peekable();
        if tried.peek().is_none() {
            return FollowerAnswers::Silent;
        }
        tried
            .find(|(reaches, _)| *reaches)
            .map_or(FollowerAnswers::Fail, |(_, by)| FollowerAnswers::Reach(by))
    }
}

/// The result of pinging the leader through the other followers.
enum FollowerAnswers {
    /// The follower at this address reaches the leader.
    Reach(String),
    /// None of the followers that replied can reach the leader.
    Fail,
    /// None of the other followers replied.
    Silent,
}
