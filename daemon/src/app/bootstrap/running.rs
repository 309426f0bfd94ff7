//! Runs the roles of a node behind one server, and stops them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::Setting;
use dsync::dial::{of_role, with_absolute_names};
use dsync::net::{Listener, Net};
use dsync_core::config::{Key, NodeConfig};
use dsync_core::logs::NodeEvent;
use dsync_core::node::is_loopback;
use dsync_core::problem::phrases::CANNOT_LISTEN;
use dsync_core::problem::{Condition, Explanation, Fix};
use futures::FutureExt as _;
use futures::future::{BoxFuture, select_all};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{CannotStart, Host, build_role_service, discovery};
use crate::app::shutdown_notice::ShutdownNotice;
use crate::app::threads::DedicatedRuntime;
use crate::node::{RoleDispatcher, RoleService, RunningRole, gauges};
use crate::raft::storage::log::WriterKind;
use crate::raft::{Leadership, RaftGroup};
use crate::server::{Counters, Handlers, Identity, RoleThread, Server};
use crate::task::{join_few, spawn};
use crate::telemetry::{ADMIN, Recent, Telemetry};

/// Timeout for transferring leadership during a stop.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for finishing the cache writes whose callers have gone.
const LATE_WRITES_TIMEOUT: Duration = Duration::from_secs(3);

/// A running node.
#[derive(Debug)]
pub struct RunningNode {
    config: NodeConfig,
    first: StartedRole,
    others: Vec<StartedRole>,
    /// The runtime for [`Server::overflow`], if the process has dedicated threads.
    overflow: Option<DedicatedRuntime>,
    /// The runtime for [`Server::mixed`], if the process has dedicated threads.
    mixed: Option<DedicatedRuntime>,
    shared: Shared,
    server: TaskTracker,
    span: tracing::Span,
}

/// State shared by all roles of a process.
#[derive(Debug, Clone, Default)]
struct Shared {
    counters: Arc<Counters>,
    /// Cancelled to stop the server.
    stop: CancellationToken,
    /// Cancelled to stop the background tasks, after the server has stopped.
    background: CancellationToken,
}

/// One role of a running node.
#[derive(Debug)]
struct StartedRole {
    service: RoleService,
    leadership: watch::Receiver<Leadership>,
    /// The role's dedicated runtime. `None` if the process has only one role, which then runs on
    /// the runtime that started the node.
    runtime: Option<DedicatedRuntime>,
}

/// Wraps `net` so that it uses the configured absolute host names and, in a process with all roles,
/// identifies the role in outgoing connections.
pub(in crate::app) fn network_for_role(config: &NodeConfig, net: &Net) -> Net {
    let net = with_absolute_names(Arc::clone(net), &config.absolute_names);
    if config.has_all_roles { of_role(net, config.role) } else { net }
}

impl RunningNode {
    /// Starts a node. It answers immediately, and serves requests once the cluster has a leader.
    ///
    /// # Errors
    /// Fails if, for example, the port is in use or the data directory cannot be used.
    pub fn start(
        config: NodeConfig,
        settings: Vec<Setting>,
        telemetry: Telemetry,
        host: Host,
    ) -> BoxFuture<'static, Result<Self, CannotStart>> {
        // The span has level ERROR so that no log filter disables it: it attributes log lines to
        // nodes, including the lines that are always logged.
        let span = tracing::error_span!(target: ADMIN, "node", id = %config.node_id);
        // Box the future so that the node's code is compiled once here, instead of again wherever
        // it is awaited.
        Self::start_inner(config, settings, telemetry, host).instrument(span).boxed()
    }

    async fn start_inner(
        config: NodeConfig,
        settings: Vec<Setting>,
        telemetry: Telemetry,
        host: Host,
    ) -> Result<Self, CannotStart> {
        let net = host
            .security
            .as_ref()
            .map(|security| security.wrap_network_in_tls(Arc::clone(&host.net)));
        let host = Host { net: net.unwrap_or(host.net), ..host };
        let listening_since = Instant::now();
        let listener = listen(&config, &host.net, &telemetry.recent).await?;
        // Check before any role starts, because a role on Raft creates its log at once.
        for role in config.roles() {
            super::other_store::refuse_to_hide_jobs(&role, &*host.fs)?;
        }
        let shared = Shared::default();
        let starting = config.roles().into_iter().map(|role| {
            let telemetry = telemetry.for_role(role.role).clone();
            StartedRole::start(role, settings.clone(), telemetry, host.clone(), shared.clone())
        });
        let mut others = join_few(starting).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let first = others.remove(0);
        let span = tracing::Span::current();
        let server = TaskTracker::new();
        let has_threads = config.has_all_roles && host.log.writer == WriterKind::Thread;
        let for_clients = async |name| {
            if !has_threads {
                return Ok(None);
            }
            let cannot = |error| CannotStart::internal(format!("cannot start a thread: {error}"));
            DedicatedRuntime::for_clients(name, span.clone()).await.map(Some).map_err(cannot)
        };
        let overflow = for_clients("overflow").await?;
        let mixed = for_clients("mixed").await?;
        let node = Self { config, first, others, overflow, mixed, shared, server, span };
        node.serve(listener, listening_since, host);
        let listen = node.config.listen_address();
        let NodeConfig { advertise, data_dir, .. } = &node.config;
        tracing::info!(event = %NodeEvent::NodeStarted, %listen, %advertise, %data_dir, "listening");
        Ok(node)
    }

    fn serve(
        &self,
        listener: Box<dyn Listener>,
        listening_since: Instant,
        Host { limits, security, .. }: Host,
    ) {
        let thread = |role: &StartedRole| {
            let runtime = role.runtime.as_ref()?.handle.clone();
            Some(RoleThread::new(role.identity(), runtime))
        };
        let server = Server {
            listener,
            listening_since,
            identity: self.first.identity(),
            limits,
            counters: Arc::clone(&self.shared.counters),
            security: security.clone(),
            roles: self.roles().filter_map(thread).collect(),
            overflow: self.overflow.as_ref().map(|runtime| runtime.handle.clone()),
            mixed: self.mixed.as_ref().map(|runtime| runtime.handle.clone()),
        };
        let others = self.others.iter().map(|role| role.service.clone()).collect();
        let roles = RoleDispatcher::new(self.first.service.clone(), others);
        let handlers = Handlers { node: roles.clone(), peer: roles };
        self.server.spawn(server.run(handlers, self.shared.stop.clone()).in_current_span());
        self.server.close();
        for role in self.roles() {
            role.spawn_background_tasks(&self.shared.background);
        }
        if let Some(security) = security {
            spawn(security.run(self.shared.background.clone()));
        }
    }

    fn roles(&self) -> impl Iterator<Item = &StartedRole> {
        std::iter::once(&self.first).chain(&self.others)
    }

    /// Returns the configuration of the process.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Returns the service of the node's role, or of the lock role if the node runs all roles.
    pub fn service(&self) -> &RoleService {
        &self.first.service
    }

    /// Returns the Raft engine of each role that has one.
    #[cfg(feature = "testing")]
    pub fn engines(&self) -> Vec<crate::raft::Core> {
        self.roles().filter_map(|role| Some(role.raft()?.engine().clone())).collect()
    }

    /// Returns a receiver for the current leader of the node's role, or of the lock role if the
    /// node runs all roles.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.first.leadership.clone()
    }

    /// Waits until the Raft engine of any role fails, and returns the reason.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_failure(&self) -> Explanation {
        select_all(self.roles().map(|role| role.wait_for_engine_failure().boxed())).await.0
    }

    /// Waits until the node learns that it was removed from its Raft groups. The caller should then
    /// stop the node.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_until_removed(&self) {
        let groups: Vec<&RaftGroup> = self.roles().filter_map(StartedRole::raft).collect();
        if groups.is_empty() {
            return std::future::pending().await;
        }
        select_all(groups.iter().map(|raft| raft.removal().cancelled_owned().boxed())).await;
        // Wait for removal from every group that this node has joined, because the remaining groups
        // may need its vote to remove it.
        for raft in groups {
            if raft.is_initialized().await {
                raft.removal().cancelled().await;
            }
        }
    }

    /// Waits until the peers turn out to know this node by a different address than the one it
    /// guessed, and returns that address.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_address_change(&self) -> String {
        self.service().parts().discovery.wait_for_observed_address().await
    }

    /// Transfers leadership, finishes requests in flight, and stops.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        let span = self.span.clone();
        self.stop_inner().instrument(span).boxed()
    }

    async fn stop_inner(self) {
        join_few(self.roles().map(|role| role.prepare_shutdown().instrument(role.span()))).await;
        self.shared.stop.cancel();
        self.server.wait().await;
        self.shared.background.cancel();
        join_few(self.roles().map(|role| role.finish_shutdown().instrument(role.span()))).await;
        tracing::info!("stopped");
    }
}

async fn listen(
    config: &NodeConfig,
    net: &Net,
    recent: &Recent,
) -> Result<Box<dyn Listener>, CannotStart> {
    let listen = config.listen_address();
    let listener = network_for_role(config, net).listen(&listen).await.map_err(|error| {
        let is_in_use = error.kind() == io::ErrorKind::AddrInUse;
        let what = Explanation::new(format!("{CANNOT_LISTEN} {listen}: {error}"));
        CannotStart::unavailable(what.with_condition(Condition::CannotListen { is_in_use }).with_fix_in_message(Fix::start(
            "set NODE_HOST and NODE_PORT to a free address of this host, or stop the program \
             that listens there (ss -ltnp)",
        )))
    })?;
    // On Debian, /etc/hosts maps the machine's own host name to a loopback address.
    let local = listener.local_addr().ok().filter(|local| local.ip().is_loopback());
    if let Some(local) = local.filter(|_| config.has_all_roles && !is_loopback(&listen))
        && config.seed_addresses().next().is_some()
    {
        let what = format!("NODE_HOST={} is the loopback address {local} here", config.host);
        let why = Explanation::new(format!("{what}, which other machines cannot reach"))
            .with_fix_in_message(Fix::restart("remove NODE_HOST"));
        tracing::warn!("{why}");
        recent.add_config_warning(why);
    }
    Ok(listener)
}

/// Returns the tracing span for a role. It includes the role's name if the process has all roles.
fn role_span(config: &NodeConfig) -> tracing::Span {
    if !config.has_all_roles {
        return tracing::Span::current();
    }
    tracing::error_span!(target: ADMIN, parent: None, "node", id = %config.node_id, role = %config.role)
}

impl StartedRole {
    async fn start(
        config: NodeConfig,
        mut settings: Vec<Setting>,
        telemetry: Telemetry,
        host: Host,
        shared: Shared,
    ) -> Result<Self, CannotStart> {
        let role = config.role;
        let has_all_roles = config.has_all_roles;
        let span = role_span(&config);
        for setting in settings.iter_mut().filter(|one| one.key == Key::Store.name()) {
            config.store.as_str().clone_into(&mut setting.value);
        }
        // Member ids and cluster ids are derived from the seed, so each role needs its own.
        let seed = if has_all_roles {
            xxh3_64_with_seed(role.as_str().as_bytes(), host.seed)
        } else {
            host.seed
        };
        let is_simulated = host.log.writer != WriterKind::Thread;
        let host = Host { net: network_for_role(&config, &host.net), seed, ..host };
        let building = async move {
            Box::pin(build_role_service(
                config,
                settings,
                &telemetry,
                &host,
                &shared.stop,
                shared.counters,
            ))
            .await
        };
        let building = building.instrument(span.clone()).boxed();
        if !has_all_roles {
            let (service, leadership) = building.await?;
            return Ok(Self { service, leadership, runtime: None });
        }
        let cannot =
            |error| CannotStart::internal(format!("cannot start the {role} role: {error}"));
        let runtime = if is_simulated {
            DedicatedRuntime::current()
        } else {
            DedicatedRuntime::for_role(role, span).await.map_err(cannot)?
        };
        let built = runtime.handle.spawn(building).await;
        let (service, leadership) = built.map_err(|error| cannot(error.into()))??;
        Ok(Self { service, leadership, runtime: Some(runtime) })
    }

    fn span(&self) -> tracing::Span {
        role_span(&self.service.parts().me.config)
    }

    fn raft(&self) -> Option<&RaftGroup> {
        self.service.parts().storage.raft()
    }

    fn identity(&self) -> Identity {
        let config = &self.service.parts().me.config;
        Identity {
            node: config.node_id.clone(),
            role: config.role,
            address: config.advertise.clone(),
            names: config.security.names.clone(),
            public_address: config.resp_public_address.clone(),
            version: crate::version::get().to_owned(),
            cluster: self.service.parts().storage.cluster(),
        }
    }

    /// Spawns the tasks that run discovery and update metrics until `until` is cancelled.
    fn spawn_background_tasks(&self, until: &CancellationToken) {
        let _runtime = self.runtime.as_ref().map(|runtime| runtime.handle.enter());
        let _span = self.span().entered();
        spawn(discovery::run_discovery(self.service.clone(), until.clone()));
        spawn(until.clone().run_until_cancelled_owned(self.service.clone().measure_pace()));
        spawn(until.clone().run_until_cancelled_owned(gauges::update_metrics_on_each_scrape(
            self.service.clone(),
        )));
        spawn(gauges::run_metrics_updater(
            self.service.clone(),
            self.leadership.clone(),
            until.clone(),
        ));
    }

    async fn wait_for_engine_failure(&self) -> Explanation {
        if self.raft().is_none() {
            return std::future::pending().await;
        }
        let mut leadership = self.leadership.clone();
        let stopped = leadership.wait_for(|now| now.stopped.is_some()).await;
        stopped.ok().and_then(|now| now.stopped.clone()).unwrap_or_else(|| "raft ended".into())
    }

    /// Runs the shutdown steps that need the server to be running, such as transferring
    /// leadership.
    async fn prepare_shutdown(&self) {
        self.service.parts().telemetry.readiness.set_stopping();
        // Record the shutdown time in the Raft log first, while there is still a majority: the
        // other nodes may be stopping too.
        self.service.record_cluster_time().await;
        // If leaving times out, the other nodes detect the departure on their own.
        match &self.service.parts().role {
            RunningRole::Lock(_) => {}
            RunningRole::Queue(role) => {
                drop(tokio::time::timeout(HANDOVER_TIMEOUT, role.leave()).await);
            }
            RunningRole::Cache(role) => {
                drop(tokio::time::timeout(LATE_WRITES_TIMEOUT, role.finish_late_writes()).await);
                role.leave().await;
            }
        }
        if let Some(raft) = self.raft() {
            raft.hand_over(HANDOVER_TIMEOUT).await;
        }
        if let RunningRole::Cache(role) = &self.service.parts().role {
            role.give_up_lease().await;
            drop(tokio::time::timeout(HANDOVER_TIMEOUT, role.drain_writes()).await);
        }
    }

    async fn finish_shutdown(&self) {
        let parts = self.service.parts();
        let raft = self.raft();
        // A Raft member sends no leave notice, because it must count as down until it returns.
        let is_missed = raft.is_some_and(|raft| !raft.removal().is_cancelled());
        if let Some(notice) =
            ShutdownNotice::for_node(&parts.me.config, &parts.net).filter(|_| !is_missed)
        {
            notice.announce_clean_shutdown(parts.nodes.list()).await;
        }
        if let Some(raft) = raft {
            raft.shutdown().await;
        }
    }
}
