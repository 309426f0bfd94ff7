//! Redis as the store of a role: whether it serves, whether the peers use the same one, and its format.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::doctor::{Explanation, Problem};
use dsync_core::error::Fault;
use dsync_core::format::{Format, Upgrade};
use dsync_core::node::{ClusterId, Hello, Role};
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::redis::agreement::Agreement;
use dsync_core::redis::errors::KnownError;
use dsync_core::redis::formats::first_format;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::RedisLink;
use crate::cluster::greeting::Greeter;

/// How long nodes may be at different servers before that is reported: they follow a failover one by one.
const SETTLE: Duration = Duration::from_millis(1_500);

/// Returns the reasons why a node does not serve; empty if it does.
pub type Problems = Box<dyn Fn() -> Vec<Problem> + Send + Sync>;

/// The store of a node with `STORE=redis`.
pub struct RedisStore {
    cluster: watch::Receiver<Option<ClusterId>>,
    problems: Problems,
    /// Description of the store.
    store: String,
    link: RedisLink,
    role: Role,
    /// Peers with different stores; they do not prevent this node from serving.
    others: Mutex<Vec<Explanation>>,
    /// Since when there are such peers.
    differs_since: Mutex<Option<Instant>>,
    agreement: Mutex<Agreement>,
    /// Set while the role must not serve because of `agreement`.
    store_mismatch: Arc<AtomicBool>,
    /// Nodes of this store that answer, but do not support its format: they have no heartbeat.
    behind: Mutex<Vec<String>>,
}

impl RedisStore {
    /// `cluster` is the number of the store behind `link`, which `store` describes.
    pub fn new(
        cluster: watch::Receiver<Option<ClusterId>>,
        problems: Problems,
        (link, store): (RedisLink, String),
        role: Role,
    ) -> Self {
        let others = Mutex::default();
        let (differs_since, store_mismatch, behind) =
            (Mutex::default(), Arc::default(), Mutex::default());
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

    /// Uses this flag to tell the role that the other nodes may use another store.
    #[must_use]
    pub fn with_mismatch_flag(self, store_mismatch: Arc<AtomicBool>, agreement: Agreement) -> Self {
        store_mismatch.fetch_or(agreement.refuses(), Ordering::Relaxed);
        Self { store_mismatch, agreement: Mutex::new(agreement), ..self }
    }

    /// True if nothing keeps the role from serving.
    pub fn is_available(&self) -> bool {
        (self.problems)().is_empty()
    }

    /// The connection to Redis.
    pub fn link(&self) -> &RedisLink {
        &self.link
    }

    /// The number of the store.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        self.cluster.clone()
    }

    /// Why the role does not serve; empty if it does.
    pub fn waiting_for(&self) -> String {
        let messages: Vec<String> =
            (self.problems)().into_iter().map(|one| one.what.message).collect();
        messages.join("; ")
    }

    /// Compares the stores of the peers with this one, after a round of greetings.
    pub fn compare_peers(&self, me: &Hello, answers: &[PeerAnswer]) {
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
        let all = peers
            .clone()
            .filter(|peer| {
                peer.role == me.role
                    && peer.node != me.node
                    && peer.cluster.and(me.cluster).is_some()
            })
            .count();
        let found: Vec<Explanation> =
            peers.filter_map(|peer| me.other_store(peer, &self.store)).collect();
        let same = all.saturating_sub(found.len());
        let agreement = self.agreement.lock().after_round(self.role, same, found.len());
        *self.agreement.lock() = agreement;
        self.store_mismatch.store(agreement.refuses(), Ordering::Relaxed);
        if found.len() > same {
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

    /// Current problems.
    pub fn problems(&self) -> Vec<Problem> {
        let mut all = (self.problems)();
        all.extend(self.others.lock().iter().cloned().map(Problem::other_store));
        let of_redis = self.link.emptied().into_iter().chain(self.link.outages());
        all.extend(of_redis.map(|fault| Problem::of_fault(&fault)));
        all
    }

    /// Passes the formats of other nodes to the store, after a round of greetings.
    pub async fn settle(&self, heard: &Greeter) {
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

    /// The progress of an upgrade, as known here.
    ///
    /// # Errors
    /// `Unavailable`: Redis does not answer.
    pub async fn upgrade(&self, heard: &Greeter) -> Result<Upgrade, Fault> {
        let users = self.link.users().await?;
        let mut mine = users.waits_for(&heard.peers());
        mine.push(heard.node().to_owned());
        mine.extend(self.behind.lock().iter().cloned());
        let announced = |role, node: &str, address: &str| heard.announced(role, node, address);
        let members = users.members((self.role, &mine), announced);
        let (in_force, by_itself) = (self.link.format(), self.link.auto_upgrades());
        Ok(Upgrade { role: self.role, in_force, latest: Format::LATEST, by_itself, members })
    }

    /// Activates a format on all nodes.
    ///
    /// # Errors
    /// `Unavailable`: it may still be activated.
    pub async fn set_format(&self, format: Format, within: Duration) -> Result<(), Fault> {
        let raised = tokio::time::timeout(within, self.link.set_format(format)).await;
        let late = || Fault::unavailable("Redis did not accept the format in time");
        raised.map_err(|_| self.link.blame(KnownError::Silent, late()))?
    }
}

impl fmt::Debug for RedisStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisStore").finish_non_exhaustive()
    }
}
