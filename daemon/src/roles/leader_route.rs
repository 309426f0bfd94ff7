//! Monitors the connections to the leader: a follower that receives its heartbeats must also be able
//! to send it requests.
//!
//! Connections can fail in one direction only. A leader that reaches all nodes, but that nobody can
//! reach, would make its role unavailable as long as it lives. So each follower keeps the
//! connections open on which it forwards requests, and sends pings on them while they are idle:
//! dropped packets are noticed, and requests do not depend on new connections. If they fail, it
//! sends a ping through each of the other followers. Requests then go through one that reaches the
//! leader. If none does, the followers stop following this leader, and another one is elected.

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{AdminRequest, Head};
use dsync_core::node::RaftId;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::forward::Forwarder;
use crate::raft::{Core, RaftNode};
use crate::task::join_few;

/// Minimum time between the starts of two checks.
const LOOK: Duration = Duration::from_millis(250);
/// Time for the answer to a ping, or the election timeout if that is longer.
const PING: Duration = Duration::from_millis(500);

/// Monitors the connections to the leader until `stop`.
pub(super) async fn watch_way(engine: Core, forwarder: Arc<Forwarder>, stop: CancellationToken) {
    let patience = PING.max(Duration::from_millis(engine.timers().election_min_ms));
    let mut way = LeaderRoute { engine, forwarder, patience, answered_at: None, failing: None };
    stop.run_until_cancelled(async {
        loop {
            let next = Instant::now() + LOOK;
            way.look().await;
            tokio::time::sleep_until(next).await;
        }
    })
    .await;
}

struct LeaderRoute {
    engine: Core,
    forwarder: Arc<Forwarder>,
    /// Time for the answer to a ping.
    patience: Duration,
    /// The address at which a leader answered the last check.
    answered_at: Option<(RaftId, String)>,
    /// The leader that does not answer, and since when.
    failing: Option<(RaftId, Instant)>,
}

impl LeaderRoute {
    async fn look(&mut self) {
        let transport = Arc::clone(self.engine.transport());
        let leader = self.engine.leader().filter(|(id, _)| *id != transport.raft_id());
        // A leader without heartbeats is replaced anyway.
        let Some((id, leader)) = leader.filter(|_| self.engine.hears_leader()) else {
            self.failing = None;
            return;
        };
        // One failure may be that of an old connection: the others are asked from the second on.
        let since = self.failing.filter(|(of, _)| *of == id).map(|(_, since)| since);
        let others = async {
            match since {
                Some(_) => self.ask_others(id, &leader).await,
                None => FollowerAnswers::Silent,
            }
        };
        let (address, others) = tokio::join!(biased; self.reach(id, &leader), others);
        self.answered_at = address.map(|address| (id, address));
        if self.answered_at.is_some() {
            self.failing = None;
            transport.goes_around(None);
            return;
        }
        let since = since.unwrap_or_else(Instant::now);
        self.failing = Some((id, since));
        // The last heartbeats of a leader that has died may arrive just after the first failure.
        let lives = transport.leader_heard().is_some_and(|(of, at)| of == id && at > since + LOOK);
        match others {
            FollowerAnswers::Reach(address) => transport.goes_around(Some((id, address))),
            FollowerAnswers::Fail if lives => transport.unfollow(id),
            FollowerAnswers::Fail | FollowerAnswers::Silent => {}
        }
    }

    /// The address at which the leader answers. That in the log is outdated if it has moved, and
    /// that in the directory may be the one of another process.
    async fn reach(&self, id: RaftId, leader: &RaftNode) -> Option<String> {
        let known = self.answered_at.as_ref().filter(|(of, _)| *of == id);
        let both = || vec![leader.address.clone(), self.forwarder.address_of(leader)];
        let mut addresses = known.map_or_else(both, |(_, address)| vec![address.clone()]);
        addresses.dedup();
        let tried = join_few(addresses.into_iter().map(|address| async move {
            self.forwarder.keep_open(&address, &leader.node, self.patience).await.then_some(address)
        }));
        tried.await.into_iter().flatten().next()
    }

    /// Sends a ping to the leader through each of the other followers.
    async fn ask_others(&self, id: RaftId, leader: &RaftNode) -> FollowerAnswers {
        let metrics = self.engine.metrics();
        let membership = metrics.membership_config.membership();
        let me = self.engine.transport().raft_id();
        let others = membership.nodes().filter(|(other, _)| **other != me && **other != id);
        let head = &Head { target: Some(leader.node.clone()), ..Head::default() };
        // It has two hops.
        let until = Instant::now() + self.patience * 3 / 2;
        let tried = join_few(others.map(|(_, other)| async move {
            let address = self.forwarder.address_of(other);
            // A follower whose packets to the leader are dropped says nothing in this time, like
            // one that is down. Its own ping tells them apart.
            let (is_up, answer) = tokio::join!(
                biased;
                self.forwarder.is_up(&address, &other.node, self.patience),
                self.forwarder.hand_on(&address, head, AdminRequest::Ping, until),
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

/// The answers of the other followers.
enum FollowerAnswers {
    /// The follower at this address reaches the leader.
    Reach(String),
    /// None of those that answered reaches it.
    Fail,
    /// None of them answered.
    Silent,
}
