//! One node: how it answers the requests on its connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use dsync::api::{
    CacheReply, CacheRequest, KeyRequest, LockReply, LockRequest, NodeAnswer, QueueReply,
    QueueRequest, RequestHeader, ServiceRequest, Setting,
};
use dsync::net::Net;
use dsync_core::config::NodeConfig;
use dsync_core::error::Fault;
use dsync_core::name::Name;
use dsync_core::node::{DirectoryEntry, Hello, Role};
use dsync_core::raft::formation::{self, PeerAnswer};
use dsync_core::{Code, Effect};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::environment::RedisProbeCache;
use crate::cluster::directory::Nodes;
use crate::cluster::forward::Forwarder;
use crate::cluster::greeting::Greeter;
use crate::raft::fs::Fs;
use crate::roles::cache::CacheRole;
use crate::roles::lock::LockRole;
use crate::roles::queue::QueueRole;
use crate::security::Security;
use crate::server::Counters;
use crate::store::redis::RedisLink;
use crate::telemetry::Telemetry;

mod admin;
mod discovered_nodes;
pub mod environment;
pub mod gauges;
mod handlers;
mod hidden;
mod info;
mod logs;
mod members;
mod probes;
mod refused;
pub mod self_report;
mod stop;
mod storage;
mod upgrade;

pub use self::info::CATCHING_UP;
pub use self::storage::Storage;

/// Maximum number of nodes of another role that are tried for one request.
const ELSEWHERE_MAX: usize = 5;

/// The data of this process about itself.
#[derive(Debug)]
pub struct LocalNode {
    /// Its configuration.
    pub config: NodeConfig,
    /// Its validated NODE_ID.
    pub name: Name,
    /// All settings with their sources.
    pub settings: Vec<Setting>,
    /// Number of this start.
    pub incarnation: u64,
    /// Raft id.
    pub raft_id: u64,
    /// When it started.
    pub started: Instant,
}

/// The role of a running node.
#[derive(Debug)]
pub enum RunningRole {
    /// Locks.
    Lock(LockRole),
    /// Job queues.
    Queue(QueueRole),
    /// The coherent cache.
    Cache(CacheRole),
}

impl RunningRole {
    /// Why it does not serve requests yet, although its store is available.
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        match self {
            Self::Lock(_) | Self::Queue(_) => None,
            Self::Cache(role) => role.not_ready_reason(),
        }
    }

    /// The cache, if this is a cache node.
    fn cache(&self) -> Option<&CacheRole> {
        if let Self::Cache(role) = self { Some(role) } else { None }
    }

    /// The lock service, if this is a lock node.
    pub fn lock(&self) -> Option<&LockRole> {
        match self {
            Self::Lock(role) => Some(role),
            Self::Queue(_) | Self::Cache(_) => None,
        }
    }
}

/// The components of a node.
#[derive(Debug)]
pub struct Parts {
    /// Its own data.
    pub me: LocalNode,
    /// Its network.
    pub net: Net,
    /// Its disk.
    pub fs: Arc<dyn Fs>,
    /// The nodes that it knows.
    pub nodes: Arc<Nodes>,
    /// Greets other nodes.
    pub greeter: Greeter,
    /// Forwards requests.
    pub forwarder: Arc<Forwarder>,
    /// Its Raft group, or its Redis.
    pub storage: Storage,
    /// Its role.
    pub role: RunningRole,
    /// Logs and metrics.
    pub telemetry: Telemetry,
    /// Its connections.
    pub counters: Arc<Counters>,
    /// The last checks of its Redis.
    pub redis_probes: RedisProbeCache,
    /// How many clients it accepts.
    pub clients_max: usize,
    /// Since when it has its problems.
    pub problem_ages: self_report::ProblemAges,
    /// Who may connect; `None`: everybody.
    pub security: Option<Arc<Security>>,
    /// Cancelled when the node stops accepting requests. Long polls end then.
    pub stop: CancellationToken,
}

/// The service that all connections use. Cheap to clone.
#[derive(Debug, Clone)]
pub struct NodeService {
    parts: Arc<Parts>,
}

impl NodeService {
    /// Creates a node from its components.
    pub fn new(parts: Parts) -> Self {
        Self { parts: Arc::new(parts) }
    }

    /// The components.
    pub fn parts(&self) -> &Parts {
        &self.parts
    }

    /// The greeting for another node.
    pub async fn hello_of_mine(&self) -> Hello {
        let parts = &*self.parts;
        let me = &parts.me;
        let members = me.config.members();
        let voters = parts.storage.voters();
        Hello {
            node: me.name.clone(),
            role: me.config.role,
            address: me.config.advertise.clone(),
            incarnation: me.incarnation,
            version: crate::version::get().to_owned(),
            raft_id: parts.storage.redis().map_or(me.raft_id, RedisLink::data_id),
            fingerprint: formation::fingerprint(&members),
            members,
            initialized: parts.storage.initialized().await,
            cluster: *parts.storage.cluster().borrow(),
            voters: voters.into_iter().map(|(id, node)| (node.node, id)).collect(),
            directory: parts.nodes.list(),
        }
    }

    /// This node's entry in the directory.
    pub fn entry_of_mine(&self) -> DirectoryEntry {
        let me = &self.parts.me;
        DirectoryEntry {
            node: me.name.clone(),
            role: me.config.role,
            address: me.config.advertise.clone(),
            incarnation: me.incarnation,
            version: crate::version::get().to_owned(),
            heard_ms_ago: 0,
        }
    }

    /// Greets all nodes, and then acts on their answers.
    pub async fn greet_round(&self) {
        let (me, mut answers) = self.greet().await;
        if info::guesses_address(&self.parts.me.settings) {
            self.parts.greeter.learn_address(&me, &answers).await;
        }
        self.parts.nodes.merge([self.entry_of_mine()]);
        self.parts.nodes.keep(self.belonging());
        answers.extend(Box::pin(self.further_answers(&me, &answers)).await);
        self.parts.storage.step(&me, &answers).await;
        self.parts.storage.settle(&self.parts.greeter).await;
    }

    async fn greet(&self) -> (Hello, Vec<PeerAnswer>) {
        let me = self.hello_of_mine().await;
        let members: BTreeSet<String> = self.parts.storage.names().into_iter().collect();
        if let Some((peers, raft)) = self.peers_in_force().zip(self.parts.storage.raft()) {
            let (mut gone, roster) = (self.parts.greeter.follow(peers), raft.roster());
            // Others have moved, or wait to be added; and one that has never joined does not ask about its removal.
            gone.retain(|hello| hello.cluster.is_some() && roster.has_removed_id(hello.raft_id));
            self.parts.nodes.keep(self.belonging());
            self.parts.nodes.forget(&gone);
            self.parts.nodes.hide(roster, members.clone());
        }
        let answers = self.parts.greeter.round(&me, &members, self.beside()).await;
        (me, answers)
    }

    /// Nodes that are never forgotten: members by name, configured nodes by address.
    fn belonging(&self) -> BTreeSet<String> {
        let config = &self.parts.me.config;
        let members = self.parts.storage.names().into_iter();
        let peers = self.peers_in_force().unwrap_or_else(|| config.peers.clone());
        members.chain(peers).chain(config.cluster.iter().cloned()).collect()
    }

    async fn serve_lock(
        &self,
        head: &RequestHeader,
        request: LockRequest,
        until: Instant,
    ) -> NodeAnswer<LockReply> {
        if head.target.is_some() {
            return self.parts.forwarder.answer(Err(Fault::new(
                Code::InvalidArgument,
                "lock requests always go to the leader: leave the target out",
            )));
        }
        let request = request.into_current();
        if let RunningRole::Lock(role) = &self.parts.role {
            return role.call(head, request, until.saturating_duration_since(Instant::now())).await;
        }
        Box::pin(self.elsewhere(Role::Lock, head, request, until)).await
    }

    async fn serve_queue(
        &self,
        head: &RequestHeader,
        request: QueueRequest,
        until: Instant,
    ) -> NodeAnswer<QueueReply> {
        if head.target.is_some() {
            return self.parts.forwarder.answer(Err(Fault::new(
                Code::InvalidArgument,
                "queue requests always go to the node in charge: leave the target out",
            )));
        }
        let request = request.into_current();
        // The first node names such a request itself, for the repetitions of the nodes.
        let named = (head.hops == 0 && request.may_share_its_id())
            .then(|| RequestHeader { request_id: rand::random(), ..RequestHeader::default() });
        let head = named.as_ref().unwrap_or(head);
        if let RunningRole::Queue(role) = &self.parts.role {
            return role.call(head, request, until.saturating_duration_since(Instant::now())).await;
        }
        Box::pin(self.elsewhere(Role::Queue, head, request, until)).await
    }

    async fn serve_cache(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        until: Instant,
    ) -> NodeAnswer<CacheReply> {
        if let Some(target) = head.target.as_deref() {
            if !is_about_one_node(&request) {
                return self.parts.forwarder.answer(Err(Fault::new(
                    Code::InvalidArgument,
                    "any cache node serves any key: leave the target out",
                )));
            }
            if !self.is_me(target) {
                let sent = match self.address_of_target(target) {
                    Ok(address) => {
                        let forwarder = &self.parts.forwarder;
                        forwarder.forward_request(&address, head, request, until).await
                    }
                    Err(fault) => Err(fault),
                };
                // A request about one node must fail fast if that node does not answer.
                return sent.unwrap_or_else(|fault| {
                    self.parts.forwarder.answer(Err(Fault { retryable: false, ..fault }))
                });
            }
        }
        if let RunningRole::Cache(role) = &self.parts.role {
            return role.call(head, request, until.saturating_duration_since(Instant::now())).await;
        }
        if head.target.is_some() {
            let text = format!("{} is not a cache node", self.parts.me.name);
            return self.parts.forwarder.answer(Err(Fault::new(Code::WrongRole, text)));
        }
        Box::pin(self.elsewhere(Role::Cache, head, request, until)).await
    }

    /// Forwards a request to a node of another role: the first one that can be reached.
    async fn elsewhere<R: ServiceRequest>(
        &self,
        role: Role,
        head: &RequestHeader,
        request: R,
        until: Instant,
    ) -> NodeAnswer<R::Reply> {
        let parts = &*self.parts;
        let known = parts.nodes.of_role(role);
        let others = &parts.me.config.cluster;
        let mut last = Fault::unavailable(format!(
            "{} has not connected to any {role} node yet; it tries {}",
            parts.me.name,
            others.join(", ")
        ));
        if others.is_empty() {
            let (me, mine) = (&parts.me.name, parts.me.config.role);
            let text = format!("{me} is a {mine} node and has no address of a {role} node");
            last = Fault::new(Code::WrongRole, text).hint(format!(
                "add a {role} node to its CLUSTER_ADDRESSES, or use a {role} node as the \
                     endpoint"
            ));
        }
        for node in known.iter().take(ELSEWHERE_MAX) {
            let left = until.saturating_duration_since(Instant::now());
            // A dead node that does not answer must leave time to try another one.
            let sent = parts.forwarder.forward_request(
                &node.address,
                head,
                request.clone(),
                until - left / 10,
            );
            match sent.await {
                Ok(answer) => return answer,
                Err(fault) if fault.retryable && fault.effect == Effect::None => last = fault,
                Err(fault) => return parts.forwarder.answer(Err(fault)),
            }
        }
        parts.forwarder.answer(Err(last))
    }
}

fn is_about_one_node(request: &CacheRequest) -> bool {
    matches!(
        request,
        CacheRequest::Stats
            | CacheRequest::Lost { .. }
            | CacheRequest::View
            | CacheRequest::Key(KeyRequest::Line { .. })
    )
}
