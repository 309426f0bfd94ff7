//! Assembles a node, runs it and stops it, for the daemon, `dsd dev` and the simulation.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::Setting;
use dsync::net::Net;
use dsync_core::config::{NodeConfig, Store};
use dsync_core::doctor::{Condition, Explanation, Fix};
use dsync_core::logs::NodeEvent;
use dsync_core::name::Name;
use dsync_core::node::Role;
use dsync_core::released_texts::doctor::CANNOT_LISTEN;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;

use crate::app::exit::{self, Exit};
use crate::app::shutdown_notice::ShutdownNotice;
use crate::cluster::directory::{Nodes, OwnGreeting};
use crate::cluster::forward::Forwarder;
use crate::cluster::greeting::Greeter;
use crate::node::environment::RedisProbeCache;
use crate::node::self_report::ProblemAges;
use crate::node::{LocalNode, NodeService, Parts, RunningRole, ServedFile, Storage};
use crate::raft::fs::Fs;
use crate::raft::identity::Identity;
use crate::raft::log::{LogEndFile, LogOptions, LogStore};
use crate::raft::snapshot::SnapshotStore;
use crate::raft::{
    COMMAND_MAX, Core, Engine, EngineOptions, Leadership, Machine, RaftGroup, Transport, follow,
    keep_short, scrub,
};
use crate::roles::leader::LeaderClient;
use crate::roles::lock::{self, LockRole, LockState};
use crate::roles::queue::{self, QueueRole, QueueState, RaftQueues};
use crate::security::Security;
use crate::server::{Counters, Handlers, Identity as ServerIdentity, Limits, Server};
use crate::store::redis::RedisStore;
use crate::task::spawn;
use crate::telemetry::{ADMIN, Telemetry};

mod cache;
mod greet;
mod on_redis;
mod other_store;

/// Timeout for transferring leadership during a stop.
const HAND_OVER: Duration = Duration::from_secs(1);
/// Timeout for writing the cache's dirty keys during a stop. All steps of a stop together have 10 s.
const WRITE_BACK: Duration = Duration::from_secs(3);

/// The environment of a node.
#[derive(Debug, Clone)]
pub struct Host {
    /// Its network and clock.
    pub net: Net,
    /// Its disk.
    pub fs: Arc<dyn Fs>,
    /// Options of its log.
    pub log: LogOptions,
    /// Limits of its server.
    pub limits: Limits,
    /// Options of its Raft engine.
    pub engine: EngineOptions,
    /// Access control; `None`: everybody has access.
    pub security: Option<Arc<Security>>,
    /// Random bits for unique names.
    pub seed: u64,
    /// When this process started, in milliseconds since 1970, so that its greeting replaces an
    /// earlier one even after it lost its data. Safety does not depend on it.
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

    /// An error of the configuration that has no fix of its own.
    pub(super) fn invalid(error: impl fmt::Display) -> Self {
        Self::config(error.to_string())
    }

    /// The data directory cannot be used.
    fn data(error: impl Into<io::Error>) -> Self {
        let error = error.into();
        Self::new(exit::of_data(error.kind()), crate::raft::explain(&error))
    }
}

/// A running node.
#[derive(Debug)]
pub struct RunningNode {
    service: NodeService,
    leadership: watch::Receiver<Leadership>,
    telemetry: Telemetry,
    stop: CancellationToken,
    server: TaskTracker,
    background: CancellationToken,
    span: tracing::Span,
    notice: Option<ShutdownNotice>,
}

impl RunningNode {
    /// Starts a node. It answers immediately, and serves requests once the cluster has a leader.
    ///
    /// # Errors
    /// The port is in use, or the data directory cannot be used; the text has the fix.
    pub fn start(
        config: NodeConfig,
        settings: Vec<Setting>,
        telemetry: Telemetry,
        host: Host,
    ) -> BoxFuture<'static, Result<Self, CannotStart>> {
        // Active at every level, because it assigns lines to nodes, including those that are always
        // logged.
        let span = tracing::error_span!(target: ADMIN, "node", id = %config.node_id);
        // Boxed here, the whole node is compiled here alone, and not again where it is awaited.
        Self::start_here(config, settings, telemetry, host).instrument(span).boxed()
    }

    async fn start_here(
        config: NodeConfig,
        settings: Vec<Setting>,
        telemetry: Telemetry,
        host: Host,
    ) -> Result<Self, CannotStart> {
        let net = host.security.as_ref().map(|security| security.dialing(Arc::clone(&host.net)));
        let net = dsync::dial::with_absolute_names(net.unwrap_or(host.net), &config.absolute_names);
        let host = Host { net, ..host };
        let listen = config.listen();
        let notice = ShutdownNotice::of(&config, &host.net);
        let listener = host.net.listen(&listen).await.map_err(|error| {
            let is_in_use = error.kind() == io::ErrorKind::AddrInUse;
            let what = Explanation::new(format!("{CANNOT_LISTEN} {listen}: {error}"));
            CannotStart::unavailable(what.of(Condition::CannotListen { is_in_use }).advise(Fix::start(
                "set NODE_HOST and NODE_PORT to a free address of this host, or stop the program \
                 that listens there (ss -ltnp)",
            )))
        })?;
        let stop = CancellationToken::new();
        let (service, leadership) = build(config, settings, &telemetry, &host, &stop).await?;
        let counters = Arc::clone(&service.parts().counters);
        let identity = server_identity(&service);
        let (limits, security) = (host.limits, host.security.clone());
        let server = Server { listener, identity, limits, counters, security };
        let handlers = Handlers { node: service.clone(), peer: service.clone() };
        let tracker = TaskTracker::new();
        tracker.spawn(server.run(handlers, stop.clone()).in_current_span());
        tracker.close();
        let background = CancellationToken::new();
        spawn(greet::keep_greeting(service.clone(), background.clone()));
        if let Some(security) = host.security {
            spawn(security.run(background.clone()));
        }
        let gauges =
            crate::node::gauges::watch(service.clone(), leadership.clone(), background.clone());
        spawn(gauges);
        let advertise = &service.parts().me.config.advertise;
        tracing::info!(event = %NodeEvent::NodeStarted, %listen, %advertise, "listening");
        let span = tracing::Span::current();
        let server = tracker;
        Ok(Self { service, leadership, telemetry, stop, server, background, span, notice })
    }

    /// The service that answers requests.
    pub fn service(&self) -> &NodeService {
        &self.service
    }

    /// The current leader, as the node knows it.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Returns when the node has failed, with the reason.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn failed(&self) -> Explanation {
        if self.service.parts().storage.raft().is_none() {
            return std::future::pending().await;
        }
        let mut leadership = self.leadership.clone();
        let stopped = leadership.wait_for(|now| now.stopped.is_some()).await;
        stopped.ok().and_then(|now| now.stopped.clone()).unwrap_or_else(|| "raft ended".into())
    }

    /// Returns when the node learns that it was removed from its Raft group. It should then be stopped.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn removed(&self) {
        match self.service.parts().storage.raft() {
            Some(raft) => raft.removal().cancelled().await,
            None => std::future::pending().await,
        }
    }

    /// Transfers leadership, finishes requests in flight, and stops.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        let span = self.span.clone();
        self.stop_here().instrument(span).boxed()
    }

    async fn stop_here(self) {
        self.telemetry.readiness.set_stopping();
        // First, because the other nodes may be stopping too.
        self.service.note_time().await;
        // If there is not enough time, the other nodes find out by themselves.
        match &self.service.parts().role {
            RunningRole::Lock(_) => {}
            RunningRole::Queue(role) => {
                drop(tokio::time::timeout(HAND_OVER, role.leave()).await);
            }
            RunningRole::Cache(role) => {
                drop(tokio::time::timeout(WRITE_BACK, role.write_back()).await);
                drop(tokio::time::timeout(HAND_OVER, role.leave()).await);
            }
        }
        let raft = self.service.parts().storage.raft();
        if let Some(raft) = raft {
            raft.hand_over(HAND_OVER).await;
        }
        self.stop.cancel();
        self.server.wait().await;
        self.background.cancel();
        let parts = self.service.parts();
        // A member of a Raft group is missed until it is back.
        let is_missed = raft.is_some_and(|raft| !raft.removal().is_cancelled());
        if let (Some(notice), false) = (&self.notice, is_missed) {
            notice.leave(parts.nodes.list()).await;
        }
        if let Some(raft) = raft {
            raft.shutdown().await;
        }
        tracing::info!("stopped");
    }
}

/// Common parts of all roles with a Raft log.
struct RaftBase {
    config: NodeConfig,
    nodes: Arc<Nodes>,
    own_greeting: OwnGreeting,
    forwarder: Arc<Forwarder>,
    identity: Arc<Mutex<Identity>>,
    transport: Arc<Transport>,
    log: LogStore,
    snapshots: SnapshotStore,
}

impl RaftBase {
    fn open(config: NodeConfig, telemetry: &Telemetry, host: &Host) -> Result<Self, CannotStart> {
        let dir = Path::new(&config.data_dir);
        let (fs, node) = (Arc::clone(&host.fs), &config.node_id);

        let identity = Identity::open(fs, dir, node, config.role, host.seed, host.started_ms)
            .map_err(CannotStart::data)?;
        // This must happen before the log is opened, because that would create a new one.
        identity.check_log().map_err(CannotStart::data)?;
        let raft_id = identity.raft_id();
        let cluster = identity.cluster();
        if cluster.is_none() {
            tracing::info!(
                "DATA_DIR {} is new: this node joins the cluster of its peers, or starts a new one \
                 with them{}",
                config.data_dir,
                if config.joins() { " on request" } else { "" }
            );
        }
        let identity = Arc::new(Mutex::new(identity));
        let keeper: Arc<dyn LogEndFile> = Arc::<Mutex<Identity>>::clone(&identity);
        let (fs, folder) = (Arc::clone(&host.fs), dir.join("log"));
        let log =
            LogStore::open_kept(fs, &folder, host.log, Some(keeper)).map_err(CannotStart::data)?;
        let metrics = Arc::clone(&telemetry.metrics);
        log.watch().observe(move |took| metrics.fsync(took));
        let snapshots = SnapshotStore::open(Arc::clone(&host.fs), &dir.join("snapshots"))
            .map_err(CannotStart::data)?;
        let nodes = Nodes::new();
        let own_greeting = OwnGreeting::new(&config.node_id);
        let transport = Transport::new(
            Arc::clone(&host.net),
            own_greeting.clone(),
            raft_id,
            config.timers,
            Arc::clone(&nodes),
            Arc::clone(&telemetry.metrics),
        );
        if let Some(cluster) = cluster {
            transport.set_cluster(cluster);
        }
        let (net, known) = (Arc::clone(&host.net), Arc::clone(&nodes));
        let forwarder = Arc::new(Forwarder::new(net, own_greeting.clone(), &config, known));
        Ok(Self { config, nodes, own_greeting, forwarder, identity, transport, log, snapshots })
    }
}

/// Parameters of a replicated machine.
struct Replicated<M: Machine> {
    machine: M,
    /// Maximum size of a command.
    command_max: usize,
    /// A command without effect.
    noop: M::Command,
}

/// A started role and its store.
struct Started {
    role: RunningRole,
    storage: Storage,
    leadership: watch::Receiver<Leadership>,
}

impl Started {
    /// Such a node never has a leader.
    fn on_redis(role: RunningRole, store: RedisStore) -> Self {
        let (_, leadership) = watch::channel(Leadership::default());
        Self { role, storage: Storage::Redis(Box::new(store)), leadership }
    }
}

impl RaftBase {
    /// Starts a Raft group for that machine, and the role on top of it.
    async fn start<M: Machine>(
        self,
        replicated: Replicated<M>,
        host: &Host,
        stop: &CancellationToken,
        role: impl FnOnce(LeaderClient<M>, &NodeConfig) -> RunningRole,
    ) -> Result<(Common, Started), CannotStart> {
        let Self { config, nodes, own_greeting, forwarder, identity, transport, log, snapshots } =
            self;
        let Replicated { machine, command_max, noop } = replicated;
        let options = EngineOptions { command_max, count_from: config.count_from, ..host.engine };
        let raft_id = transport.raft_id();
        let engine = Engine::open(machine, log, snapshots, transport, (config.timers, options))
            .await
            .map_err(CannotStart::data)?;
        let leadership = look_after(&engine, &config, host, stop);
        let group = (leadership.clone(), config.role);
        let raft = RaftGroup::new(&engine, &identity, group, host.seed, &noop);
        let to_leader = LeaderClient::new(
            engine,
            leadership.clone(),
            Arc::clone(&forwarder),
            config.role,
            stop.clone(),
        );
        let role = role(to_leader, &config);
        let incarnation = identity.lock().incarnation();
        let common = Common { config, nodes, own_greeting, forwarder, incarnation, raft_id };
        Ok((common, Started { role, storage: Storage::Raft(Box::new(raft)), leadership }))
    }
}

/// Starts what watches an engine, its log and its disk.
fn look_after(
    engine: &Core,
    config: &NodeConfig,
    host: &Host,
    stop: &CancellationToken,
) -> watch::Receiver<Leadership> {
    let leadership = follow(engine.clone());
    let watch = keep_short(engine.clone(), host.engine, stop.child_token());
    spawn(watch);
    let files = (Arc::clone(&host.fs), Path::new(&config.data_dir).join("log"));
    let reading = scrub(engine.clone(), files, host.engine.scrub_every, stop.child_token());
    spawn(reading);
    leadership
}

/// Common parts of all nodes.
struct Common {
    config: NodeConfig,
    nodes: Arc<Nodes>,
    own_greeting: OwnGreeting,
    forwarder: Arc<Forwarder>,
    incarnation: u64,
    raft_id: u64,
}

async fn build(
    config: NodeConfig,
    settings: Vec<Setting>,
    telemetry: &Telemetry,
    host: &Host,
    stop: &CancellationToken,
) -> Result<(NodeService, watch::Receiver<Leadership>), CannotStart> {
    let name = Name::parse("NODE_ID", &config.node_id).map_err(CannotStart::invalid)?;
    other_store::warn(&config, &*host.fs, &telemetry.recent);
    let (common, started) = start_role(config, telemetry, host, stop).await?;
    let Common { config, nodes, own_greeting, forwarder, incarnation, raft_id } = common;
    let parts = Parts {
        served: ServedFile::load(&*host.fs, &config, &nodes),
        net: Arc::clone(&host.net),
        fs: Arc::clone(&host.fs),
        greeter: Greeter::new(Arc::clone(&host.net), own_greeting, &config, Arc::clone(&nodes)),
        storage: started.storage,
        me: LocalNode { name, settings, incarnation, raft_id, started: Instant::now(), config },
        nodes,
        forwarder,
        role: started.role,
        telemetry: telemetry.clone(),
        counters: Arc::new(Counters::default()),
        clients_max: host.limits.clients,
        problem_ages: ProblemAges::default(),
        redis_probes: RedisProbeCache::default(),
        security: host.security.clone(),
        stop: stop.clone(),
    };
    Ok((NodeService::new(parts), started.leadership))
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
                noop: lock::noop(&ground.config),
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
                noop: queue::noop(),
            };
            let metrics = Arc::clone(&telemetry.metrics);
            let role = |to_leader, _: &NodeConfig| {
                RunningRole::Queue(QueueRole::Raft(RaftQueues::start(to_leader, metrics)))
            };
            RaftBase::open(config, telemetry, host)?.start(replicated, host, stop, role).await
        }
        (Role::Queue, Store::Redis) => on_redis::queues(config, telemetry, host, stop).await,
        (Role::Cache, Store::Raft) => cache::on_raft(config, telemetry, host, stop).await,
        (Role::Cache, Store::Redis) => cache::on_redis(config, host, stop).await,
    }
}

fn server_identity(service: &NodeService) -> ServerIdentity {
    let me = &service.parts().me;
    ServerIdentity {
        node: me.config.node_id.clone(),
        role: me.config.role,
        address: me.config.advertise.clone(),
        names: me.config.security.names.clone(),
        public_address: me.config.resp_public_address.clone(),
        version: crate::version::get().to_owned(),
        cluster: service.parts().storage.cluster(),
    }
}
