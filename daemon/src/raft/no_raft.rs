//! Nodes without Raft, whose state is in another store.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{AdminReply, Probe, RaftStatus};
use dsync::peer::{Destination, RaftCall, RaftReply};
use dsync_core::Code;
use dsync_core::doctor::NodeProblem;
use dsync_core::error::Fault;
use dsync_core::format::{Format, Upgrade};
use dsync_core::node::{ClusterId, Hello, RaftId, Role};
use dsync_core::raft::change::MemberList;
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::redis::errors::KnownError;
use dsync_core::redis::formats::first_format;
use dsync_core::vec_map::VecMap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::backup::Upload;
use super::group::Group;
use super::membership::Wanted;
use super::metrics::{EngineStats, RedisStats};
use super::monitor::Leadership;
use super::types::RaftNode;
use crate::cluster::greeting::Greeter;
use crate::store::redis::RedisLink;
use crate::telemetry::RaftState;

/// How long nodes may be at different servers before that is reported: they follow a failover one by one.
const SETTLE: Duration = Duration::from_millis(1_500);

/// Returns the reasons why a node does not serve; empty if it does.
pub type Problems = Box<dyn Fn() -> Vec<String> + Send + Sync>;

/// Replaces the Raft group in a node without Raft.
pub struct NoGroup {
    cluster: watch::Receiver<Option<ClusterId>>,
    /// Kept so that watchers wait instead of failing.
    leadership: watch::Sender<Leadership>,
    problems: Problems,
    /// Description of the store.
    store: String,
    link: RedisLink,
    role: Role,
    /// Peers with different stores; they do not prevent this node from serving.
    others: Mutex<Vec<String>>,
    /// Since when there are such peers.
    differs_since: Mutex<Option<Instant>>,
    /// Set while more peers have a different store than the same one.
    store_mismatch: Arc<AtomicBool>,
    /// Nodes of this store that answer, but do not support its format: they have no heartbeat.
    behind: Mutex<Vec<String>>,
}

impl NoGroup {
    /// `cluster` is the number of the store behind `link`, which `store` describes.
    pub fn new(
        cluster: watch::Receiver<Option<ClusterId>>,
        problems: Problems,
        (link, store): (RedisLink, String),
        role: Role,
    ) -> Self {
        let (leadership, others) = (watch::Sender::default(), Mutex::default());
        let (differs_since, store_mismatch, behind) =
            (Mutex::default(), Arc::default(), Mutex::default());
        Self {
            cluster,
            leadership,
            problems,
            store,
            link,
            role,
            others,
            differs_since,
            store_mismatch,
            behind,
        }
    }

    /// Uses this flag to report that more peers have a different store than the same one.
    #[must_use]
    pub fn with_mismatch_flag(self, store_mismatch: Arc<AtomicBool>) -> Self {
        Self { store_mismatch, ..self }
    }

    fn refusal() -> Fault {
        Fault::new(Code::WrongRole, "this node keeps its state in Redis and has no Raft group")
            .hint("ask a lock node, or a node with STORE=raft")
    }
}

impl fmt::Debug for NoGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NoGroup").finish_non_exhaustive()
    }
}

#[async_trait]
impl Group for NoGroup {
    fn leads(&self) -> bool {
        false
    }

    fn leader(&self) -> Option<(RaftId, RaftNode)> {
        None
    }

    fn has_leader(&self) -> bool {
        (self.problems)().is_empty()
    }

    fn idle_state(&self) -> &'static str {
        "no-store"
    }

    fn redis(&self) -> Option<&RedisLink> {
        Some(&self.link)
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        self.cluster.clone()
    }

    fn names(&self) -> Vec<String> {
        Vec::new()
    }

    fn voters(&self) -> VecMap<RaftId, RaftNode> {
        VecMap::new()
    }

    async fn initialized(&self) -> bool {
        true
    }

    fn waiting_for(&self) -> String {
        (self.problems)().join("; ")
    }

    async fn step(&self, me: &Hello, answers: &[PeerAnswer]) {
        let earlier = answers.iter().filter(|answer| answer.format < self.link.format());
        let earlier = earlier.filter_map(|answer| answer.hello.as_ref().ok());
        let behind = earlier
            .filter(|peer| peer.role == me.role && me.other_store(peer, &self.store).is_none());
        *self.behind.lock() = behind.map(|peer| peer.node.to_string()).collect();
        // Others are only greeted to learn their format: their store is not this node's concern.
        let counts = |answer: &&PeerAnswer| {
            let is_alike = |peer: &Hello| peer.version == me.version || peer.cluster == me.cluster;
            me.members.contains(&answer.address) || answer.hello.as_ref().is_ok_and(is_alike)
        };
        let peers = answers.iter().filter(counts).filter_map(|answer| answer.hello.as_ref().ok());
        let all = peers.clone().filter(|peer| peer.role == me.role && peer.node != me.node).count();
        let found: Vec<String> =
            peers.filter_map(|peer| me.other_store(peer, &self.store)).collect();
        let is_apart = found.len() > all.saturating_sub(found.len());
        self.store_mismatch.store(is_apart, Ordering::Relaxed);
        if is_apart {
            self.link.leave_if_emptied();
        }
        let mut since = self.differs_since.lock();
        *since = (!found.is_empty()).then(|| since.unwrap_or_else(Instant::now));
        if since.is_some_and(|since| since.elapsed() < SETTLE) {
            return;
        }
        let mut known = self.others.lock();
        for new in found.iter().filter(|one| !known.contains(one)) {
            tracing::error!("{new}");
        }
        *known = found;
    }

    fn status(&self, _: &Hello) -> Result<RaftStatus, Fault> {
        Err(Self::refusal())
    }

    fn problems(&self) -> Vec<NodeProblem> {
        let mut all = (self.problems)();
        all.extend(self.others.lock().iter().cloned());
        let of_redis = self.link.emptied().into_iter().chain(self.link.outages());
        all.extend(of_redis.map(|fault| fault.message));
        all.iter().map(|message| NodeProblem::of_message(message)).collect()
    }

    fn figures(&self, _: bool) -> EngineStats {
        let up = self.link.problem().is_none();
        let redis = Some(RedisStats { up, has_room: !self.link.is_full() });
        EngineStats {
            term: 0,
            committed: 0,
            applied: 0,
            compared: 0,
            differing: 0,
            voters: 0,
            is_changing: false,
            state: RaftState::None,
            redis,
        }
    }

    async fn probe(&self, _: Duration) -> Result<Probe, Fault> {
        Err(Self::refusal())
    }

    async fn transfer(&self, _: &str, _: Duration) -> Result<String, Fault> {
        Err(Self::refusal())
    }

    async fn replace(&self, _: &str, _: &Hello, _: &[PeerAnswer]) -> Result<String, Fault> {
        Err(Self::refusal())
    }

    async fn change(
        &self,
        _: Wanted<'_>,
        _: &Hello,
        _: &[PeerAnswer],
    ) -> Result<MemberList, Fault> {
        Err(Self::refusal())
    }

    async fn read_backup(&self, _: u64, _: u64, _: Duration) -> Result<AdminReply, Fault> {
        Err(Self::refusal())
    }

    async fn write_backup(&self, _: Upload, _: Duration) -> Result<String, Fault> {
        Err(Self::refusal())
    }

    async fn settle(&self, heard: &Greeter) {
        if self.link.format() >= Format::LATEST {
            return;
        }
        let Ok(users) = self.link.users().await else { return };
        self.link.forget_outdated(&users).await;
        let peers = heard.peers();
        self.link.announce_waits(users.waits_for(&peers)).await;
        if !self.link.auto_upgrades() {
            return;
        }
        let Ok(upgrade) = self.upgrade(heard).await else { return };
        match first_format(&upgrade.members, &peers) {
            None => {}
            Some(Format::FIRST) => self.link.stop_auto_upgrade().await,
            Some(format) => {
                if let Err(fault) = self.link.set_format(format).await {
                    tracing::debug!(%fault, "cannot raise the format of the store yet");
                }
            }
        }
    }

    async fn upgrade(&self, heard: &Greeter) -> Result<Upgrade, Fault> {
        let users = self.link.users().await?;
        let mut mine = users.waits_for(&heard.peers());
        mine.push(heard.node().to_owned());
        mine.extend(self.behind.lock().iter().cloned());
        let announced = |role, node: &str, address: &str| heard.announced(role, node, address);
        let members = users.members((self.role, &mine), announced);
        let (in_force, by_itself) = (self.link.format(), self.link.auto_upgrades());
        Ok(Upgrade { role: self.role, in_force, latest: Format::LATEST, by_itself, members })
    }

    async fn set_format(&self, format: Format, within: Duration) -> Result<(), Fault> {
        let raised = tokio::time::timeout(within, self.link.set_format(format)).await;
        let late = || Fault::unavailable("Redis did not accept the format in time");
        raised.map_err(|_| self.link.blame(KnownError::Silent, late()))?
    }

    async fn call(&self, _: Option<&str>, _: Destination, _: RaftCall) -> Result<RaftReply, Fault> {
        Err(Self::refusal())
    }

    async fn hand_over(&self, _: Duration) {}

    async fn shutdown(&self) {}
}
