//! Monitors the connection to the leader: a follower that receives its heartbeats must also be able
//! to send it requests.
//!
//! Connections can fail in one direction only. A leader that reaches all nodes, but to which nobody
//! can connect, would make its role unavailable as long as it lives. So each follower keeps a
//! connection to its leader. If it cannot open one, it asks the other followers to try. Requests
//! then go through one that can connect. If nobody can, the followers stop following this leader,
//! and another one is elected.

use std::sync::Arc;
use std::time::Duration;

use dsync::PeerConnection;
use dsync::api::{AdminReply, AdminRequest, Head};
use dsync_core::node::RaftId;
use dsync_core::promised::Class;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::forward::Forwarder;
use crate::raft::{Core, RaftNode};
use crate::task::join_few;

/// Time between two checks.
const LOOK: Duration = Duration::from_millis(200);
/// Maximum time for one attempt.
const DIAL: Duration = Duration::from_millis(500);
/// Number of consecutive failures before the other followers are asked.
const ATTEMPTS: u32 = 2;
/// How long the other followers have to try.
const ASK: Duration = Duration::from_secs(1);

/// Monitors the connection to the leader until `stop`.
pub(super) async fn watch_way(engine: Core, forwarder: Arc<Forwarder>, stop: CancellationToken) {
    let mut way = LeaderRoute { engine, forwarder, open: None, failed: 0 };
    stop.run_until_cancelled(async {
        loop {
            way.look().await;
            tokio::time::sleep(LOOK).await;
        }
    })
    .await;
}

struct LeaderRoute {
    engine: Core,
    forwarder: Arc<Forwarder>,
    /// The connection to the leader.
    open: Option<(RaftId, PeerConnection)>,
    /// Number of consecutive failed attempts to open one.
    failed: u32,
}

impl LeaderRoute {
    async fn look(&mut self) {
        let transport = Arc::clone(self.engine.transport());
        let leader = self.engine.leader().filter(|(id, _)| *id != transport.raft_id());
        // A leader without heartbeats is replaced anyway.
        let Some((id, leader)) = leader.filter(|_| self.engine.hears_leader()) else {
            (self.open, self.failed) = (None, 0);
            return;
        };
        if self.open.as_ref().is_some_and(|(of, open)| *of == id && !open.is_closed()) {
            return;
        }
        self.open = None;
        if let Ok(open) = transport.dial(id, &leader, false, DIAL).await {
            (self.open, self.failed) = (Some((id, open)), 0);
            transport.goes_around(None);
            return;
        }
        self.failed += 1;
        if self.failed < ATTEMPTS {
            return;
        }
        match self.ask_others(id, &leader).await {
            FollowerAnswers::Reach(address) => transport.goes_around(Some((id, address))),
            FollowerAnswers::Fail => transport.unfollow(id),
            FollowerAnswers::Silent => {}
        }
    }

    /// Asks the other followers to connect to the leader.
    async fn ask_others(&self, leader: RaftId, at: &RaftNode) -> FollowerAnswers {
        let metrics = self.engine.metrics();
        let membership = metrics.membership_config.membership();
        let me = self.engine.transport().raft_id();
        let others = membership.nodes().filter(|(id, _)| **id != me && **id != leader);
        let addresses: Vec<String> =
            others.map(|(_, node)| self.forwarder.address_of(node)).collect();
        let (to, until) = (self.forwarder.address_of(at), Instant::now() + ASK);
        let tried = join_few(addresses.into_iter().map(|address| {
            let request = AdminRequest::DialCheck { address: to.clone() };
            async move {
                let head = Head::default();
                let answer = self.forwarder.hand_on(&address, &head, request, until).await.ok()?;
                let AdminReply::Dial(report) = answer.result.ok()? else { return None };
                Some((report.class == Class::Ok.as_str(), address))
            }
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
    /// The follower at this address can connect to the leader.
    Reach(String),
    /// None of those that answered can connect.
    Fail,
    /// None of them answered.
    Silent,
}
