//! One node: how it answers the requests on its connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use dsync::api::{
    CacheReply, CacheRequest, KeyRequest, LockReply, LockRequest, NodeAnswer, QueueReply,
    QueueRequest, RequestHeader, Setting,
};
use dsync::net::Net;
use dsync_core::Code;
use dsync_core::config::NodeConfig;
use dsync_core::node::{DirectoryEntry, Hello, Role};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::raft::formation;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::environment::RedisProbeCache;
use crate::cluster::directory::Nodes;
use crate::cluster::discovery::Discovery;
use crate::cluster::forward::Forwarder;
use crate::raft::storage::fs::Fs;
use crate::roles::cache::CacheRole;
use crate::roles::lock::LockRole;
use crate::roles::queue::QueueRole;
use crate::security::Security;
use crate::server::Counters;
use crate::store::redis::RedisLink;
use crate::telemetry::Telemetry;

mod admin;
mod discovered_nodes;
mod discovery_rounds;
mod disk;
pub mod environment;
mod follow_ups;
pub mod gauges;
mod handlers;
mod hidden;
mod info;
mod init;
mod interrupted_changes;
mod logs;
mod members;
mod other_roles;
mod pace;
mod probes;
mod refused;
mod roles;
mod scan_cursors;
pub mod self_report;
mod stop;
mod storage;
mod upgrade;

pub use self::info::CATCHING_UP;
pub use self::other_roles::ServedFile;
pub use self::pace::Pace;
pub use self::roles::RoleDispatcher;
pub use self::storage::Storage;

/// The configuration and identity of this node.
#[derive(Debug)]
pub struct LocalNode {
    /// The node's configuration.
    pub config: NodeConfig,
    /// The validated NODE_ID.
    pub name: Name,
    /// All settings with their sources.
    pub settings: Vec<Setting>,
    /// The number that distinguishes this run of the node from earlier ones.
    pub incarnation: u64,
    /// The node's id in its Raft group.
    pub raft_id: u64,
    /// When the node started.
    pub started: Instant,
    /// Whether the node runs in a container.
    pub is_container: bool,
}

/// The role of a running node.
#[derive(Debug)]
pub enum RunningRole {
    /// The node serves locks.
    Lock(LockRole),
    /// The node serves job queues.
    Queue(QueueRole),
    /// The node serves the coherent cache.
    Cache(CacheRole),
}

impl RunningRole {
    /// Returns why the role does not serve requests yet, although its store is available.
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        match self {
            Self::Lock(_) | Self::Queue(_) => None,
            Self::Cache(role) => role.state().cannot_serve,
        }
    }

    /// Returns the cache role, if this is a cache node.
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
    /// The node's configuration and identity.
    pub me: LocalNode,
    /// The network, which the simulation replaces.
    pub net: Net,
    /// The file system, which the simulation replaces.
    pub fs: Arc<dyn Fs>,
    /// The directory of known nodes.
    pub nodes: Arc<Nodes>,
    /// The file that records which clusters of the other roles this node forwards to.
    pub served: ServedFile,
    /// Exchanges hellos with other nodes.
    pub discovery: Discovery,
    /// Forwards requests.
    pub forwarder: Arc<Forwarder>,
    /// The store that holds the role's state: a Raft group or Redis.
    pub storage: Storage,
    /// The running role.
    pub role: RunningRole,
    /// Logs and metrics.
    pub telemetry: Telemetry,
    /// The counters of the node's connections.
    pub counters: Arc<Counters>,
    /// The cached result of the last Redis check.
    pub redis_probes: RedisProbeCache,
    /// Maximum number of client connections.
    pub clients_max: usize,
    /// When each of the node's current problems began.
    pub problem_ages: self_report::ProblemAges,
    /// How punctually the node runs.
    pub pace: Pace,
    /// Authentication of callers. With `None`, anyone may connect.
    pub security: Option<Arc<Security>>,
    /// Cancelled when the node stops accepting requests. Long polls end then.
    pub stop: CancellationToken,
}

impl Parts {
    /// Returns the addresses of the other known nodes, of all roles.
    fn other_addresses(&self) -> BTreeSet<String> {
        let others = self.nodes.list().into_iter().filter(|entry| entry.node != self.me.name);
        others.map(|entry| entry.address).collect()
    }
}

/// The service that all connections use. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RoleService {
    parts: Arc<Parts>,
}

impl RoleService {
    /// Creates a node from its components.
    pub fn new(parts: Parts) -> Self {
        Self { parts: Arc::new(parts) }
    }

    /// Returns the components of the node.
    pub fn parts(&self) -> &Parts {
        &self.parts
    }

    /// Builds the hello that this node sends to other nodes.
    pub async fn own_hello(&self) -> Hello {
        let parts = &*self.parts;
        let me = &parts.me;
        let members = me.config.member_addresses();
        let fingerprint = formation::fingerprint(&members);
        let voters = parts.storage.voters();
        Hello {
            node: me.name.clone(),
            role: me.config.role,
            address: me.config.advertise.clone(),
            incarnation: me.incarnation,
            version: crate::version::get().to_owned(),
            raft_id: parts.storage.redis().map_or(me.raft_id, RedisLink::data_id),
            fingerprint: if me.config.has_join_addresses() { !fingerprint } else { fingerprint },
            members,
            initialized: parts.storage.is_initialized().await,
            cluster: *parts.storage.cluster().borrow(),
            voters: voters.into_iter().map(|(id, node)| (node.node, id)).collect(),
            directory: parts.nodes.list(),
        }
    }

    /// This node's entry in the directory.
    pub fn own_directory_entry(&self) -> DirectoryEntry {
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

    async fn serve_lock(
        &self,
        head: &RequestHeader,
        request: LockRequest,
        until: Instant,
    ) -> NodeAnswer<LockReply> {
        if head.target.is_some() {
            return self.parts.forwarder.wrap_local_result(Err(CausedFault::new(
                Code::InvalidArgument,
                "lock requests always go to the leader: omit the target node",
            )));
        }
        if let RunningRole::Lock(role) = &self.parts.role {
            return role.call(head, request, until.saturating_duration_since(Instant::now())).await;
        }
        Box::pin(self.forward_to_role(Role::Lock, head, request, until)).await
    }

    async fn serve_queue(
        &self,
        head: &RequestHeader,
        request: QueueRequest,
        until: Instant,
    ) -> NodeAnswer<QueueReply> {
        if head.target.is_some() {
            return self.parts.forwarder.wrap_local_result(Err(CausedFault::new(
                Code::InvalidArgument,
                "queue requests always go to the node in charge: omit the target node",
            )));
        }
        if let RunningRole::Queue(role) = &self.parts.role {
            return role.call(head, request, until.saturating_duration_since(Instant::now())).await;
        }
        Box::pin(self.forward_to_role(Role::Queue, head, request, until)).await
    }

    async fn serve_cache(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        until: Instant,
    ) -> NodeAnswer<CacheReply> {
        if let Some(target) = head.target.as_deref() {
            if !is_about_one_node(&request) {
                return self.parts.forwarder.wrap_local_result(Err(CausedFault::new(
                    Code::InvalidArgument,
                    "any cache node serves any key: omit the target node",
                )));
            }
            if !self.is_local_target(target) {
                let sent = match self.address_of_target(target) {
                    Ok(address) => {
                        let forwarder = &self.parts.forwarder;
                        forwarder.ask_node(&address, head, request, until).await
                    }
                    Err(fault) => Err(fault),
                };
                // A request about one node must fail fast if that node does not answer.
                return sent.unwrap_or_else(|fault| {
                    self.parts
                        .forwarder
                        .wrap_local_result(Err(CausedFault { retryable: false, ..fault }))
                });
            }
        }
        if let RunningRole::Cache(role) = &self.parts.role {
            let within = until.saturating_duration_since(Instant::now());
            let mut answer = role.call(head, request, within).await;
            answer.result = answer.result.and_then(interrupted_changes::fail_if_interrupted);
            return answer;
        }
        if head.target.is_some() {
            let text = format!("{} is not a cache node", self.parts.me.name);
            return self
                .parts
                .forwarder
                .wrap_local_result(Err(CausedFault::new(Code::WrongRole, text)));
        }
        Box::pin(self.forward_to_role(Role::Cache, head, request, until)).await
    }
}

fn is_about_one_node(request: &CacheRequest) -> bool {
    matches!(
        request,
        CacheRequest::Stats
            | CacheRequest::View
            | CacheRequest::Key(KeyRequest::Line { .. } | KeyRequest::Lookups)
    )
}
