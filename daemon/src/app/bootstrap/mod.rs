//! Assembles the roles of a node, for the daemon, `dsd dev` and the simulation.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use dsync::api::Setting;
use dsync::net::Net;
use dsync_core::config::{NodeConfig, Store};
use dsync_core::limits::memory::state_limit;
use dsync_core::node::Role;
use dsync_core::problem::Explanation;
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::app::exit::{self, Exit};
use crate::cluster::directory::{Nodes, OwnHello};
use crate::cluster::discovery::Discovery;
use crate::cluster::forward::Forwarder;
use crate::node::environment::{RedisProbeCache, is_container};
use crate::node::self_report::ProblemAges;
use crate::node::{LocalNode, Parts, RoleService, RunningRole, ServedFile, Storage};
use crate::raft::scrub;
use crate::raft::storage::fs::Fs;
use crate::raft::storage::identity::Identity;
use crate::raft::storage::log::{LogEndFile, LogOptions, LogStore};
use crate::raft::storage::snapshot::SnapshotStore;
use crate::raft::{
    COMMAND_MAX, Core, Engine, EngineOptions, Leadership, Machine, RaftGroup, RaftNode, Transport,
    run_log_compaction, spawn_leadership_monitor,
};
use crate::roles::leader::LeaderClient;
use crate::roles::lock::{self, LockRole, LockState};
use crate::roles::queue::{self, QueueRole, QueueState, RaftQueues};
use crate::security::Security;
use crate::server::{Counters, Limits};
use crate::store::redis::RedisStore;
use crate::task::spawn;
use crate::telemetry::Telemetry;

mod cache;
mod discovery;
mod old_cache_files;
mod on_redis;
mod other_store;
mod running;

pub use self::running::RunningNode;
pub(super) use self::running::network_for_role;

/// The environment in which a node runs, which the simulation can replace.
#[derive(Debug, Clone)]
pub struct Host {
    /// The network and clock.
    pub net: Net,
    /// The file system.
    pub fs: Arc<dyn Fs>,
    /// Options of the Raft log.
    pub log: LogOptions,
    /// Connection and request limits of the server.
    pub limits: Limits,
    /// Options of the Raft engine.
    pub engine: EngineOptions,
    /// Access control, or `None` if everybody has access.
    pub security: Option<Arc<Security>>,
    /// Random bits for unique names.
    pub seed: u64,
    /// When this process started, in milliseconds since 1970. This lets its hello supersede an
    /// earlier one even after the node has lost its data. Safety does not depend on it.
    pub started_ms: u64,
}

/// Why a node could not start, or cannot go on.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct CannotStart {
    /// The problem and how to fix it.
    pub what: Box<Explanation>,
    /// The process's exit code.
    pub exit: Exit,
}

impl CannotStart {
    pub(super) fn new(exit: Exit, what: impl Into<Explanation>) -> Self {
        Self { what: Box::new(what.into()), exit }
    }

    pub(super) fn unavailable(what: Explanation) -> Self {
        Self::new(exit::UNAVAILABLE, what)
    }

    pub(super) fn internal(what: impl Into<Explanation>) -> Self {
        Self::new(exit::INTERNAL, what)
    }

    pub(super) fn config(what: impl Into<Explanation>) -> Self {
        Self::new(exit::CONFIG, what)
    }

    /// Creates a configuration error that has no suggested fix.
    pub(super) fn invalid_config(error: impl fmt::Display) -> Self {
        Self::config(error.to_string())
    }

    /// Creates the error for a data directory that cannot be used.
    fn from_data_dir_error(error: impl Into<io::Error>) -> Self {
        let error = error.into();
        Self::new(exit::for_data_dir_error(error.kind()), crate::raft::explain(&error))
    }
}

/// The storage, transport and cluster components that every role with a Raft log needs.
struct RaftBase {
    config: NodeConfig,
    nodes: Arc<Nodes>,
    own_hello: OwnHello,
    forwarder: Arc<Forwarder>,
    identity: Arc<Mutex<Identity>>,
    transport: Arc<Transport>,
    log: LogStore,
    snapshots: SnapshotStore,
}

impl RaftBase {
    fn open(config: NodeConfig, telemetry: &Telemetry, host: &Host) -> Result<Self, CannotStart> {
        let dir = Path::new(&config.data_dir);
        let fs = Arc::clone(&host.fs);
        let node = &config.node_id;

        let identity = Identity::open(fs, dir, node, config.role, host.seed, host.started_ms)
            .map_err(CannotStart::from_data_dir_error)?;
        // This must happen before the log is opened, because that would create a new one.
        identity.check_log().map_err(CannotStart::from_data_dir_error)?;
        let raft_id = identity.raft_id();
        let cluster = identity.cluster();
        if cluster.is_none() {
            tracing::info!(
                "DATA_DIR {} is new: this node joins the cluster of its peers, or starts a new one \
                 with them{}",
                config.data_dir,
                if config.has_join_addresses() { " on request" } else { "" }
            );
        }
        let identity = Arc::new(Mutex::new(identity));
        let keeper: Arc<dyn LogEndFile> = Arc::<Mutex<Identity>>::clone(&identity);
        let fs = Arc::clone(&host.fs);
        let folder = dir.join("log");
        let log = LogStore::open_with_end_file(fs, &folder, host.log, Some(keeper))
            .map_err(CannotStart::from_data_dir_error)?;
        let metrics = Arc::clone(&telemetry.metrics);
        log.watch().set_sync_observer(move |took| metrics.record_fsync(took));
        let snapshots = SnapshotStore::open(Arc::clone(&host.fs), &dir.join("snapshots"))
            .map_err(CannotStart::from_data_dir_error)?;
        let nodes = Nodes::new();
        let own_hello = OwnHello::new(&config.node_id);
        let transport = Transport::new(
            Arc::clone(&host.net),
            own_hello.clone(),
            raft_id,
            config.timers,
            Arc::clone(&nodes),
            Arc::clone(&telemetry.metrics),
        );
        if let Some(cluster) = cluster {
            transport.set_cluster(cluster);
        }
        let net = Arc::clone(&host.net);
        let known = Arc::clone(&nodes);
        let forwarder = Arc::new(Forwarder::new(net, own_hello.clone(), &config, known));
        Ok(Self { config, nodes, own_hello, forwarder, identity, transport, log, snapshots })
    }
}

/// A state machine and the parameters for replicating it.
struct Replicated<M: Machine> {
    machine: M,
    /// Maximum size of a command.
    command_max: usize,
    /// A no-op command, which does not change the state machine.
    noop: M::Command,
}

/// A started role and its store.
struct Started {
    role: RunningRole,
    storage: Storage,
    leadership: watch::Receiver<Leadership>,
}

impl Started {
    /// Wraps a role that stores its state in Redis. It has no Raft group, and so never a leader.
    fn on_redis(role: RunningRole, store: RedisStore) -> Self {
        let (_, leadership) = watch::channel(Leadership::default());
        Self { role, storage: Storage::Redis(Box::new(store)), leadership }
    }
}

impl RaftBase {
    /// Refuses to start with the data of a member that is still running at its last address.
    async fn refuse_copy_of_running_member(&self) -> Result<(), CannotStart> {
        let NodeConfig { node_id, advertise, .. } = &self.config;
        let last = self.identity.lock().last_address().map(str::to_owned);
        if let Some(address) = last.filter(|last| last != advertise) {
            let original = RaftNode { node: node_id.clone(), address };
            if self.transport.is_original_running(&original).await {
                let RaftNode { node, address } = original;
                let what = Explanation::new(format!(
                    "DATA_DIR is a copy of the data of {node}, which is running at {address}"
                ));
                return Err(CannotStart::config(what.with_fix_in_message(
                    "Give this node its own NODE_ID and an empty DATA_DIR. To move the member \
                     instead, stop it first, and then copy its data again",
                )));
            }
        }
        self.identity.lock().save_address(advertise).map_err(CannotStart::from_data_dir_error)
    }

    /// Starts a Raft group for the state machine in `replicated`, and the role on top of it.
    async fn start<M: Machine>(
        self,
        replicated: Replicated<M>,
        host: &Host,
        stop: &CancellationToken,
        role: impl FnOnce(LeaderClient<M>, &NodeConfig) -> RunningRole,
    ) -> Result<(Common, Started), CannotStart> {
        // This comes before the engine, which may campaign or lead as soon as it starts.
        Box::pin(self.refuse_copy_of_running_member()).await?;
        let Self { config, nodes, own_hello, forwarder, identity, transport, log, snapshots } =
            self;
        let Replicated { machine, command_max, noop } = replicated;
        let count_from = config.count_from;
        let memory_bytes = state_limit(&config);
        let mut options = EngineOptions { command_max, memory_bytes, count_from, ..host.engine };
        options.awaits_followers = config.role == Role::Cache;
        let raft_id = transport.raft_id();
        let engine = Engine::open(machine, log, snapshots, transport, (config.timers, options))
            .await
            .map_err(CannotStart::from_data_dir_error)?;
        let leadership = spawn_engine_tasks(&engine, &config, host, stop);
        let raft =
            RaftGroup::new(&engine, &identity, leadership.clone(), config.role, host.seed, &noop);
        let to_leader = LeaderClient::new(
            engine,
            leadership.clone(),
            Arc::clone(&forwarder),
            config.role,
            stop.clone(),
        );
        let role = role(to_leader, &config);
        let incarnation = identity.lock().incarnation();
        let common = Common { config, nodes, own_hello, forwarder, incarnation, raft_id };
        Ok((common, Started { role, storage: Storage::Raft(Box::new(raft)), leadership }))
    }
}

/// Spawns the tasks that track leadership, compact the log and scrub the disk. Returns a receiver
/// for the leadership.
fn spawn_engine_tasks(
    engine: &Core,
    config: &NodeConfig,
    host: &Host,
    stop: &CancellationToken,
) -> watch::Receiver<Leadership> {
    let leadership = spawn_leadership_monitor(engine.clone());
    let watch = run_log_compaction(engine.clone(), host.engine, stop.child_token());
    spawn(watch);
    let fs = Arc::clone(&host.fs);
    let log_dir = Path::new(&config.data_dir).join("log");
    let reading = scrub(engine.clone(), fs, log_dir, host.engine.scrub_every, stop.child_token());
    spawn(reading);
    leadership
}

/// The configuration, identity and cluster components that every role needs, on Raft or on Redis.
struct Common {
    config: NodeConfig,
    nodes: Arc<Nodes>,
    own_hello: OwnHello,
    forwarder: Arc<Forwarder>,
    incarnation: u64,
    raft_id: u64,
}

async fn build_role_service(
    config: NodeConfig,
    settings: Vec<Setting>,
    telemetry: &Telemetry,
    host: &Host,
    stop: &CancellationToken,
    counters: Arc<Counters>,
) -> Result<(RoleService, watch::Receiver<Leadership>), CannotStart> {
    let name = Name::parse("NODE_ID", &config.node_id).map_err(CannotStart::invalid_config)?;
    other_store::warn_if_store_changed(&config, &*host.fs, &telemetry.recent);
    let (common, started) = Box::pin(start_role(config, telemetry, host, stop)).await?;
    let Common { config, nodes, own_hello, forwarder, incarnation, raft_id } = common;
    let parts = Parts {
        served: ServedFile::load(&*host.fs, &config, &nodes),
        net: Arc::clone(&host.net),
        fs: Arc::clone(&host.fs),
        discovery: Discovery::new(Arc::clone(&host.net), own_hello, &config, Arc::clone(&nodes)),
        storage: started.storage,
        me: LocalNode {
            name,
            settings,
            incarnation,
            raft_id,
            started: Instant::now(),
            is_container: is_container(),
            config,
        },
        nodes,
        forwarder,
        role: started.role,
        telemetry: telemetry.clone(),
        counters,
        clients_max: host.limits.clients,
        pace: crate::node::Pace::default(),
        problem_ages: ProblemAges::default(),
        redis_probes: RedisProbeCache::default(),
        security: host.security.clone(),
        stop: stop.clone(),
    };
    Ok((RoleService::new(parts), started.leadership))
}

async fn start_role(
    config: NodeConfig,
    telemetry: &Telemetry,
    host: &Host,
    stop: &CancellationToken,
) -> Result<(Common, Started), CannotStart> {
    match (config.role, config.store) {
        (Role::Lock, _) => {
            let ground = RaftBase::open(config, telemetry, host)?;
            let replicated = Replicated {
                machine: LockState::new(Arc::clone(&telemetry.metrics)),
                command_max: COMMAND_MAX,
                noop: lock::empty_batch(&ground.config),
            };
            let metrics = Arc::clone(&telemetry.metrics);
            let role = |to_leader, config: &NodeConfig| {
                RunningRole::Lock(LockRole::start(to_leader, config, metrics))
            };
            ground.start(replicated, host, stop, role).await
        }
        (Role::Queue, Store::Raft) => {
            let replicated = Replicated {
                machine: QueueState::new(),
                command_max: queue::COMMAND_MAX,
                noop: queue::empty_batch(),
            };
            let metrics = Arc::clone(&telemetry.metrics);
            let role = |to_leader, _: &NodeConfig| {
                RunningRole::Queue(QueueRole::Raft(RaftQueues::start(to_leader, metrics)))
            };
            RaftBase::open(config, telemetry, host)?.start(replicated, host, stop, role).await
        }
        (Role::Queue, Store::Redis) => {
            on_redis::start_queue_role(config, telemetry, host, stop).await
        }
        (Role::Cache, _) => {
            old_cache_files::prepare(&config, &*host.fs, &telemetry.recent)?;
            Box::pin(cache::start(config, telemetry, host, stop)).await
        }
    }
}
