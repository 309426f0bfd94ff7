//! Redis as the store of a role. Tracks its availability, its format, and whether the peers use the
//! same store.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::compat::format::{Format, Upgrade};
use dsync_core::node::{ClusterId, Hello, Role};
use dsync_core::problem::{Explanation, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::redis::agreement::Agreement;
use dsync_core::redis::errors::KnownError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::RedisLink;
use crate::cluster::discovery::Discovery;

/// How long nodes may use different Redis servers before that is reported, because they follow a
/// failover one by one.
const MISMATCH_GRACE: Duration = Duration::from_millis(1_500);

/// Returns the reasons why a node does not serve; empty if it does.
pub type Problems = Box<dyn Fn() -> Vec<Problem> + Send + Sync>;

/// The store of a node with `STORE=redis`.
pub struct RedisStore {
    cluster: watch::Receiver<Option<ClusterId>>,
    problems: Problems,
    /// A description of the Redis store, for messages.
    store: String,
    link: RedisLink,
    role: Role,
    /// Reports about peers that use a different store. They do not by themselves stop this node
    /// from serving.
    others: Mutex<Vec<Explanation>>,
    /// When a peer with a different store was first seen, if there still is one.
    differs_since: Mutex<Option<Instant>>,
    agreement: Mutex<Agreement>,
    /// Set while the role must refuse requests because its peers may use a different store.
    store_mismatch: Arc<AtomicBool>,
    /// Reachable nodes of this store that do not support its format, and so have no heartbeat in
    /// it.
    behind: Mutex<Vec<String>>,
}

impl RedisStore {
    /// Creates the store of `role`. `cluster` is the id of the store behind `link`, and `store`
    /// describes it for messages.
    pub fn new(
        cluster: watch::Receiver<Option<ClusterId>>,
        problems: Problems,
        link: RedisLink,
        store: String,
        role: Role,
    ) -> Self {
        let others = Mutex::default();
        let differs_since = Mutex::default();
        let store_mismatch = Arc::default();
        let behind = Mutex::default();
        let agreement = Mutex::new(Agreement::Unknown);
        Self {
            cluster,
            problems,
            store,
            link,
            role,
            others,
            differs_since,
            agreement,
            store_mismatch,
            behind,
        }
    }

    /// Sets what is initially known about whether the peers use the same store, and the flag that
    /// tells the role to refuse requests when they may not.
    #[must_use]
    pub fn with_mismatch_flag(self, store_mismatch: Arc<AtomicBool>, agreement: Agreement) -> Self {
        store_mismatch.fetch_or(agreement.must_refuse_requests(), Ordering::Relaxed);
        Self { store_mismatch, agreement: Mutex::new(agreement), ..self }
    }

    /// Returns whether the role reports no problems that prevent it from serving requests.
    pub fn is_available(&self) -> bool {
        (self.problems)().is_empty()
    }

    /// Returns the connection to Redis.
    pub fn link(&self) -> &RedisLink {
        &self.link
    }

    /// Returns a receiver for the id of the store, which serves as the cluster id.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        self.cluster.clone()
    }

    /// Returns the reasons why the role cannot serve requests, or an empty string if it can.
    pub fn unavailable_reason(&self) -> String {
        let messages: Vec<String> =
            (self.problems)().into_iter().map(|one| one.what.message).collect();
        messages.join("; ")
    }

    /// Checks whether the peers use the same store as this node, after a discovery round.
    pub fn check_peers_use_same_store(&self, me: &Hello, answers: &[PeerAnswer]) {
        let earlier = answers.iter().filter(|answer| answer.format < self.link.format());
        let earlier = earlier.filter_map(|answer| answer.hello.as_ref().ok());
        let behind = earlier.filter(|peer| {
            peer.role == me.role && me.detect_store_mismatch(peer, &self.store).is_none()
        });
        *self.behind.lock() = behind.map(|peer| peer.node.to_string()).collect();
        // Some nodes get a hello only so that their format is known. Their store does not matter
        // here.
        let counts = |answer: &&PeerAnswer| {
            let is_alike = |peer: &Hello| peer.version == me.version || peer.cluster == me.cluster;
            me.members.contains(&answer.address) || answer.hello.as_ref().is_ok_and(is_alike)
        };
        let peers = answers.iter().filter(counts).filter_map(|answer| answer.hello.as_ref().ok());
        let all = peers
            .clone()
            .filter(|peer| {
                peer.role == me.role
                    && peer.node != me.node
                    && peer.cluster.and(me.cluster).is_some()
            })
            .count();
        let found: Vec<Explanation> =
            peers.filter_map(|peer| me.detect_store_mismatch(peer, &self.store)).collect();
        let same = all.saturating_sub(found.len());
        let agreement = self.agreement.lock().after_greeting_round(self.role, same, found.len());
        *self.agreement.lock() = agreement;
        self.store_mismatch.store(agreement.must_refuse_requests(), Ordering::Relaxed);
        if found.len() > same {
            self.link.reconnect_if_server_emptied();
        }
        let mut since = self.differs_since.lock();
        *since = (!found.is_empty()).then(|| since.unwrap_or_else(Instant::now));
        if since.is_some_and(|since| since.elapsed() < MISMATCH_GRACE) {
            return;
        }
        let mut known = self.others.lock();
        for new in found.iter().filter(|one| !known.contains(one)) {
            tracing::error!("{new}");
        }
        *known = found;
    }

    /// Returns the current problems of the role, including store mismatches and Redis failures.
    pub fn problems(&self) -> Vec<Problem> {
        let mut all = (self.problems)();
        all.extend(self.others.lock().iter().cloned().map(Problem::other_store));
        let of_redis = self.link.data_loss_faults().into_iter().chain(self.link.outages());
        all.extend(of_redis.map(|fault| Problem::from_store_fault(&fault)));
        all
    }

    /// Updates the store's upgrade state after a discovery round.
    pub async fn advance_upgrade(&self, discovery: &Discovery) {
        if self.link.format() >= Format::LATEST {
            return;
        }
        let Ok(users) = self.link.read_store_users().await else { return };
        self.link.delete_outdated_announcements(&users).await;
        let peers = discovery.peer_formats();
        self.link.announce_awaited_nodes(users.peers_without_latest_format(&peers)).await;
    }

    /// Returns the progress of the upgrade, as seen by this node.
    ///
    /// # Errors
    /// `Unavailable`: Redis does not answer.
    pub async fn upgrade_progress(&self, discovery: &Discovery) -> Result<Upgrade, CausedFault> {
        let users = self.link.read_store_users().await?;
        let mut mine = users.peers_without_latest_format(&discovery.peer_formats());
        mine.push(discovery.node().to_owned());
        mine.extend(self.behind.lock().iter().cloned());
        let announced =
            |role, node: &str, address: &str| discovery.announced_version(role, node, address);
        let members = users.members((self.role, &mine), announced);
        let in_force = self.link.format();
        Ok(Upgrade { role: self.role, in_force, latest: Format::LATEST, by_itself: false, members })
    }

    /// Raises the format recorded in Redis, which all nodes of the store then adopt.
    ///
    /// # Errors
    /// Returns `Unavailable` if Redis did not confirm the change. The format may still become
    /// active.
    pub async fn set_format(&self, format: Format, within: Duration) -> Result<(), CausedFault> {
        let raised = tokio::time::timeout(within, self.link.set_format(format)).await;
        let late = || CausedFault::unavailable("Redis did not accept the format in time");
        raised.map_err(|_| self.link.attach_cause(KnownError::Silent, late()))?
    }
}

impl fmt::Debug for RedisStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisStore").finish_non_exhaustive()
    }
}
