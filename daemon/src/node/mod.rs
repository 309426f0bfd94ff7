//! One node: how it answers the requests on its connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{
    AdminReply, AdminRequest, Answer, CacheReply, CacheRequest, LockReply, LockRequest, QueueReply,
    QueueRequest, RequestHeader, ServiceRequest, Setting,
};
use dsync::net::Net;
use dsync_core::config::NodeConfig;
use dsync_core::format::Format;
use dsync_core::name::Name;
use dsync_core::node::{DirectoryEntry, Hello, Role};
use dsync_core::raft::formation::{self, PeerAnswer};
use dsync_core::{Code, Effect, Fault};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::environment::RedisProbeCache;
use crate::cluster::directory::Nodes;
use crate::cluster::forward::Forwarder;
use crate::cluster::greeting::Greeter;
use crate::raft::{Group, RaftNode, backup};
use crate::roles::cache::CacheRole;
use crate::roles::leader::no_leader;
use crate::roles::lock::LockRole;
use crate::roles::queue::QueueRole;
use crate::security::Security;
use crate::server::{Call, Counters};
use crate::store::redis::RedisLink;
use crate::telemetry::{LogFilter, Telemetry};

mod discovered_nodes;
pub mod environment;
pub mod gauges;
mod handlers;
mod info;
mod logs;
mod refused;
mod stop;
mod upgrade;

pub use self::info::CATCHING_UP;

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
    /// The nodes that it knows.
    pub nodes: Arc<Nodes>,
    /// Greets other nodes.
    pub greeter: Greeter,
    /// Forwards requests.
    pub forwarder: Arc<Forwarder>,
    /// Its Raft group.
    pub raft: Arc<dyn Group>,
    /// Its role.
    pub role: RunningRole,
    /// Logs and metrics.
    pub telemetry: Telemetry,
    /// Its connections.
    pub counters: Arc<Counters>,
    /// The last checks of its Redis.
    pub redis_probes: RedisProbeCache,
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
        let voters = parts.raft.voters();
        Hello {
            node: me.name.clone(),
            role: me.config.role,
            address: me.config.advertise.clone(),
            incarnation: me.incarnation,
            version: crate::version::get().to_owned(),
            raft_id: parts.raft.redis().map_or(me.raft_id, RedisLink::data_id),
            fingerprint: formation::fingerprint(&members),
            members,
            initialized: parts.raft.initialized().await,
            cluster: *parts.raft.cluster().borrow(),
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
        let (me, answers) = self.greet().await;
        if info::guesses_address(&self.parts.me.settings) {
            self.parts.greeter.learn_address(&me, &answers).await;
        }
        self.parts.nodes.merge([self.entry_of_mine()]);
        self.parts.nodes.keep(self.belonging());
        self.parts.raft.step(&me, &answers).await;
        self.parts.raft.settle(&self.parts.greeter).await;
    }

    async fn greet(&self) -> (Hello, Vec<PeerAnswer>) {
        let me = self.hello_of_mine().await;
        let members = self.parts.raft.names().into_iter().collect();
        let answers = self.parts.greeter.round(&me, &members, self.beside()).await;
        (me, answers)
    }

    /// Nodes that are never forgotten: members by name, configured nodes by address.
    fn belonging(&self) -> BTreeSet<String> {
        let config = &self.parts.me.config;
        let members = self.parts.raft.names().into_iter();
        members.chain(config.peers.iter().chain(&config.cluster).cloned()).collect()
    }

    async fn serve_admin(
        &self,
        head: &RequestHeader,
        request: AdminRequest,
        until: Instant,
    ) -> Answer<AdminReply> {
        let forwarder = &self.parts.forwarder;
        if let Some(target) = head.target.as_deref().filter(|t| !self.is_me(t)) {
            return match self.address_of_target(target) {
                // A request about one node must fail fast if that node does not answer.
                Ok(address) => {
                    let mut answer = self.forward_request(&address, head, request, until).await;
                    if let Err(fault) = answer.result.as_mut() {
                        fault.retryable = false;
                    }
                    answer
                }
                Err(fault) => forwarder.answer(Err(fault)),
            };
        }
        if needs_leader(&request) {
            if let Some(leader) = self.leader_elsewhere(&request) {
                // With the target set, the leader would send the request back.
                let head = RequestHeader { target: None, ..head.clone() };
                let known = forwarder.address_of(&leader);
                let answer = self.forward_request(&known, &head, request.clone(), until).await;
                let unsent = |fault: &Fault| fault.retryable && fault.effect == Effect::None;
                let reached = answer.served_by != forwarder.node();
                if reached || leader.address == known || !answer.result.as_ref().is_err_and(unsent)
                {
                    return answer;
                }
                // The directory may still have the address of an earlier process.
                return self.forward_request(&leader.address, &head, request, until).await;
            }
            // This request also works without a leader.
            if !self.parts.raft.has_leader() && request != AdminRequest::Formats {
                return forwarder.answer(Err(no_leader(self.parts.me.config.role)));
            }
        }
        forwarder.answer(self.admin_here(request, until).await)
    }

    async fn forward_request(
        &self,
        address: &str,
        head: &RequestHeader,
        request: AdminRequest,
        until: Instant,
    ) -> Answer<AdminReply> {
        let forwarder = &self.parts.forwarder;
        let sent = forwarder.forward_request(address, head, request, until).await;
        sent.unwrap_or_else(|fault| forwarder.answer(Err(fault)))
    }

    fn is_me(&self, target: &str) -> bool {
        let config = &self.parts.me.config;
        target == config.node_id || target == config.advertise
    }

    /// Only nodes that this one knows: a request must not make it connect to other addresses.
    fn address_of_target(&self, target: &str) -> Result<String, Fault> {
        if let Some(entry) = self.parts.nodes.find(target) {
            return Ok(entry.address);
        }
        let config = &self.parts.me.config;
        let configured = config.peers.iter().chain(&config.cluster).find(|a| *a == target);
        configured.cloned().ok_or_else(|| {
            let known = self.parts.nodes.list();
            let names: Vec<&str> = known.iter().map(|entry| entry.node.as_str()).collect();
            Fault::new(
                Code::NotFound,
                format!(
                    "{} does not know a node {target:?}; it knows {}",
                    config.node_id,
                    names.join(", ")
                ),
            )
        })
    }

    /// The leader, if it is another node that can read the request.
    fn leader_elsewhere(&self, request: &AdminRequest) -> Option<RaftNode> {
        let parts = &*self.parts;
        if parts.raft.leads() {
            return None;
        }
        let (id, node) = parts.raft.leader()?;
        // A leader of an earlier version would take its own format for the end of the upgrade.
        let is_upgrade = matches!(request, AdminRequest::Formats | AdminRequest::FinishUpgrade);
        let needed = if is_upgrade { Format::LATEST } else { request.spec().since };
        if needed > Format::FIRST && !self.has_announced(&node, needed) || id == parts.me.raft_id {
            return None;
        }
        Some(node)
    }

    async fn admin_here(&self, request: AdminRequest, until: Instant) -> Result<AdminReply, Fault> {
        let parts = &*self.parts;
        let within = until.saturating_duration_since(Instant::now());
        match request {
            AdminRequest::Ping => Ok(AdminReply::Pong),
            AdminRequest::NodeInfo => Ok(AdminReply::Node(Box::new(self.info().await))),
            AdminRequest::Directory => Ok(AdminReply::Directory(parts.nodes.list())),
            AdminRequest::RaftStatus => {
                let me = self.hello_of_mine().await;
                parts.raft.status(&me).map(|status| AdminReply::Raft(Box::new(status)))
            }
            AdminRequest::RaftProbe => parts.raft.probe(within).await.map(AdminReply::Probe),
            AdminRequest::RaftTransfer { to } => {
                parts.raft.transfer(&to, within).await.map(AdminReply::Done)
            }
            AdminRequest::RaftReplace { node } => {
                // Its last greeting may be from before its data was lost.
                let (me, answers) = self.greet().await;
                parts.raft.replace(&node, &me, &answers).await.map(AdminReply::Done)
            }
            AdminRequest::SnapshotRead { id, offset } => {
                parts.raft.read_backup(id, offset, within).await
            }
            AdminRequest::SnapshotWrite { id, offset, data, done } => {
                let piece = backup::Upload { id, offset, data, done };
                let written = parts.raft.write_backup(piece, within).await?;
                if done && matches!(parts.role, RunningRole::Cache(_)) {
                    // Until the nodes learn of the restore, they answer from their cache lines, for
                    // at most one lease.
                    let lease = Duration::from_millis(parts.me.config.cache.lease_ms);
                    tokio::time::sleep(lease).await;
                }
                Ok(AdminReply::Done(written))
            }
            AdminRequest::DialCheck { address } => {
                let address = self.address_of_target(&address)?;
                Ok(AdminReply::Dial(self.dial_check(&address).await))
            }
            AdminRequest::Surroundings { writes } => {
                let servers = parts.raft.redis().map(RedisLink::servers).unwrap_or_default();
                let seen =
                    environment::look(&parts.me.config, &servers, writes, &parts.redis_probes)
                        .await;
                Ok(AdminReply::Surroundings(Box::new(seen)))
            }
            AdminRequest::Logs { after, level, events_only, limit, wait_ms } => {
                let filter = LogFilter { after, level, events_only, limit };
                Ok(AdminReply::Logs(self.logs(filter, wait_ms, until).await))
            }
            AdminRequest::Formats => self.upgrade().await,
            AdminRequest::FinishUpgrade => self.finish_upgrade(within).await,
        }
    }

    async fn serve_lock(
        &self,
        head: &RequestHeader,
        request: LockRequest,
        call: &Call,
    ) -> Answer<LockReply> {
        if head.target.is_some() {
            return self.parts.forwarder.answer(Err(Fault::new(
                Code::InvalidArgument,
                "lock requests always go to the leader: leave the target out",
            )));
        }
        if let RunningRole::Lock(role) = &self.parts.role {
            return role.call(head, request, call.time_left()).await;
        }
        self.elsewhere(Role::Lock, head, request, call).await
    }

    async fn serve_queue(
        &self,
        head: &RequestHeader,
        request: QueueRequest,
        call: &Call,
    ) -> Answer<QueueReply> {
        if head.target.is_some() {
            return self.parts.forwarder.answer(Err(Fault::new(
                Code::InvalidArgument,
                "queue requests always go to the node in charge: leave the target out",
            )));
        }
        // The first node names such a request itself, for the repetitions of the nodes.
        let named = (head.hops == 0 && request.may_share_its_id())
            .then(|| RequestHeader { request_id: rand::random(), ..RequestHeader::default() });
        let head = named.as_ref().unwrap_or(head);
        if let RunningRole::Queue(role) = &self.parts.role {
            return role.call(head, request, call.time_left()).await;
        }
        self.elsewhere(Role::Queue, head, request, call).await
    }

    async fn serve_cache(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        call: &Call,
    ) -> Answer<CacheReply> {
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
                        forwarder.forward_request(&address, head, request, call.deadline).await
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
            return role.call(head, request, call.time_left()).await;
        }
        if head.target.is_some() {
            let text = format!("{} is not a cache node", self.parts.me.name);
            return self.parts.forwarder.answer(Err(Fault::new(Code::WrongRole, text)));
        }
        self.elsewhere(Role::Cache, head, request, call).await
    }

    /// Forwards a request to a node of another role: the first one that can be reached.
    async fn elsewhere<R: ServiceRequest>(
        &self,
        role: Role,
        head: &RequestHeader,
        request: R,
        call: &Call,
    ) -> Answer<R::Reply> {
        let parts = &*self.parts;
        let until = call.deadline;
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
            | CacheRequest::Line { .. }
    )
}

fn needs_leader(request: &AdminRequest) -> bool {
    matches!(
        request,
        AdminRequest::RaftProbe
            | AdminRequest::RaftTransfer { .. }
            | AdminRequest::RaftReplace { .. }
            // The rest of a backup is where its beginning was.
            | AdminRequest::SnapshotRead { id: 0, .. }
            | AdminRequest::SnapshotWrite { .. }
            | AdminRequest::Formats
            | AdminRequest::FinishUpgrade
    )
}
