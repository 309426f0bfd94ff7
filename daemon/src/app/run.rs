//! Runs a node until it is asked to stop.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::{Arc, Once};
use std::time::Duration;

use dsync::net::TcpNetwork;
use dsync_core::config::{Key, LimitsConfig};
use dsync_core::logs::NodeEvent;
use dsync_core::problem::{Condition, Explanation, Fix};
use dsync_ops::human::millis;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::app::bootstrap::{CannotStart, Host, RunningNode};
use crate::app::config::Loaded;
use crate::app::{data_dir, exit, exit_reason, fd_limit, memory_limit};
use crate::inbound::OWN_DESCRIPTORS;
use crate::raft::EngineOptions;
use crate::raft::storage::fs::RealFs;
use crate::raft::storage::log::LogOptions;
use crate::security::Security;
use crate::server::Limits;
use crate::telemetry::{HttpServer, Recent, Telemetry};

/// Timeout of a stop, after which the process exits anyway.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// Runs one node until it is asked to stop, and returns the exit code.
///
/// # Errors
/// Returns why the node could not start, or cannot continue.
///
/// # Cancel safety
/// Not cancel safe: run it to its end.
pub async fn run(loaded: Loaded, recent: &Recent) -> Result<ExitCode, CannotStart> {
    let mut signals = ignore_sighup()
        .and_then(|()| Signals::new())
        .map_err(|error| CannotStart::internal(format!("cannot listen for signals: {error}")))?;
    let config = loaded.config.clone();
    let (node, http) = start(loaded, recent, 1).await?;
    // These writes do not yield, so that a node that is killed right away has recorded its start.
    exit_reason::remove_exit_reason(config.port);
    data_dir::record_data_dir(&config);
    super::stored_name::record_address(&config);
    recent.starts.get_or_init(|| super::start_history::record_start(&config));
    let code = run_until_stopped(node, &mut signals).await?;
    if let Some(http) = http {
        http.stop().await;
    }
    Ok(code)
}

/// Starts a node and its metrics server, if configured. `nodes` is the number of nodes that share
/// the memory and file descriptors of this process.
pub(super) async fn start(
    Loaded { mut config, settings, .. }: Loaded,
    recent: &Recent,
    nodes: usize,
) -> Result<(RunningNode, Option<HttpServer>), CannotStart> {
    if let Some(why) = data_dir::explain_node_type_mismatch(&config) {
        return Err(CannotStart::config(why));
    }
    let security = Security::open(&config).map_err(CannotStart::config)?;
    if let Some(security) = &security {
        security.load_tokens(Path::new(&config.data_dir)).map_err(CannotStart::internal)?;
    }
    let telemetry = if config.has_all_roles {
        Telemetry::for_all_roles(recent)
    } else {
        Telemetry::new(recent.clone())
    };
    let http = match &config.metrics_addr {
        None => None,
        Some(address) => {
            let names = config.security.names.iter().chain([&config.advertise]);
            let names = names.cloned().collect();
            let server =
                HttpServer::start(address, telemetry.clone(), security.clone(), names).await;
            Some(server.map_err(|error| CannotStart::unavailable(error.explanation()))?)
        }
    };
    let budget = memory_limit::memory_budget(config.limits.memory_bytes);
    config.limits.memory_bytes = Some(budget / u64::try_from(nodes.max(1)).unwrap_or(1));
    let mut host = Host { security, ..real_host(nodes, &config.limits) };
    if config.has_all_roles {
        host.limits = host
            .limits
            .fit_to_descriptor_limit(fd_limit::raise().saturating_sub(2 * OWN_DESCRIPTORS));
    }
    Ok((RunningNode::start(config, settings, telemetry, host).await?, http))
}

/// Returns the real network, disk and limits for one of `nodes` nodes in this process. Lowers the
/// requested limits if the system allows too few open files.
pub fn real_host(nodes: usize, asked: &LimitsConfig) -> Host {
    const FEW_CLIENTS: usize = 256;
    // With fewer descriptors, a node would refuse connections from its peers. Nodes that share a
    // process rarely use their slots for peers, so these can be overcommitted.
    const SHARE_MIN: usize = 256;
    static WARNED: Once = Once::new();
    let all = fd_limit::raise();
    let share = all / nodes.max(1);
    let descriptors = share.max(SHARE_MIN.min(all));
    let full = Limits::configured(asked);
    let mut limits = full.fit_to_descriptor_limit(descriptors);
    if share < descriptors {
        // Clients can use all of their slots, which would leave no descriptor for the Raft log.
        limits.clients = (limits.clients * share / descriptors).max(1);
        limits.ungreeted_borrowed = limits.ungreeted_borrowed.min(limits.clients);
    }
    // A cluster in one process is meant for few clients, so warn only if the limit is below
    // `FEW_CLIENTS`, and only once.
    let (clients, peers) = if nodes > 1 { (FEW_CLIENTS, 0) } else { (full.clients, full.nodes) };
    if limits.clients < clients || limits.nodes < peers {
        WARNED.call_once(|| {
            tracing::warn!(
                descriptors,
                clients = limits.clients,
                "the limit of open files allows fewer clients than {clients}: raise it (ulimit -Hn)"
            );
        });
    }
    Host {
        net: Arc::new(TcpNetwork),
        fs: Arc::new(RealFs),
        log: LogOptions::default(),
        limits,
        engine: EngineOptions::for_production(),
        security: None,
        seed: rand::random(),
        started_ms: std::time::UNIX_EPOCH.elapsed().map_or(0, millis),
    }
}

/// Why a node stops.
enum StopReason {
    /// The process received this signal.
    Asked(&'static str),
    /// The node has failed.
    Failed(Explanation),
    /// The node is no longer a member of its Raft group.
    Removed,
    /// The other nodes reach this node at the given address, which differs from the advertised one.
    AddressChanged(String),
}

async fn wait_for_stop_reason(node: &RunningNode, signals: &mut Signals) -> StopReason {
    tokio::select! {
        signal = signals.next() => StopReason::Asked(signal),
        why = node.wait_for_failure() => StopReason::Failed(why),
        () = node.wait_until_removed() => StopReason::Removed,
        address = node.wait_for_address_change() => StopReason::AddressChanged(address),
    }
}

/// Builds the exit reason of a removed node, including how to add the node again.
fn removal_explanation(node: &RunningNode) -> Explanation {
    let config = node.config();
    let mut again =
        format!("move DATA_DIR {} away, start it, and run `dsctl cluster add`", config.data_dir);
    if !config.has_join_addresses() {
        let members = node.service().effective_peers().filter(|all| !all.is_empty());
        let members = members.map_or_else(|| "…".to_owned(), |all| all.join(","));
        let set = if config.has_all_roles { "set" } else { "replace PEER_ADDRESSES by" };
        again =
            format!("{set} JOIN={members} so that it cannot create a second cluster. Then {again}");
    }
    let what = Explanation::new("this node was removed from its cluster")
        .with_condition(Condition::Removed);
    what.detail(&format!("To add it again, {again}"))
}

/// Runs a node until a signal or a failure, then stops it.
async fn run_until_stopped(
    node: RunningNode,
    signals: &mut Signals,
) -> Result<ExitCode, CannotStart> {
    match wait_for_stop_reason(&node, signals).await {
        StopReason::Asked(signal) => {
            tracing::info!(
                event = %NodeEvent::NodeStopping,
                signal,
                "stopping; signal again to stop immediately"
            );
            super::start_history::clear(node.config());
            Ok(stop(node, signals).await)
        }
        StopReason::Failed(why) => {
            Err(CannotStart::internal(why.with_consequence("this node has failed")))
        }
        StopReason::Removed => {
            let what = removal_explanation(&node);
            tracing::info!(event = %NodeEvent::NodeStopping, "stopping: this node was removed");
            let _code = stop(node, signals).await;
            Err(CannotStart::new(exit::REMOVED, what))
        }
        StopReason::AddressChanged(address) => {
            Err(restart_with_address(node, signals, &address).await)
        }
    }
}

/// Replaces this process by a new one, so that nothing uses the old address any more.
async fn restart_with_address(
    node: RunningNode,
    signals: &mut Signals,
    address: &str,
) -> CannotStart {
    tracing::info!(
        "the other nodes know this node as {address}: restarting with that address (set \
         NODE_ADVERTISE={address} to avoid this)"
    );
    // The result of the stop does not matter, because `exec` ends all remaining tasks.
    let _code = stop(node, signals).await;
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| "dsd".into());
    let mut command = Command::new(crate::platform::own_executable());
    command.arg0(name).args(arguments).env(Key::NodeAdvertise.name(), address);
    crate::telemetry::flush_log();
    let error = command.exec();
    let fix = Fix::start(format!("set NODE_ADVERTISE={address}"));
    CannotStart::unavailable(
        Explanation::new(format!("cannot restart: {error}")).with_fix_in_message(fix),
    )
}

async fn stop(node: RunningNode, signals: &mut Signals) -> ExitCode {
    tokio::select! {
        () = node.stop() => ExitCode::SUCCESS,
        signal = signals.next() => {
            tracing::warn!(signal, "stopped immediately");
            ExitCode::from(130)
        }
        () = tokio::time::sleep(STOP_LIMIT) => {
            tracing::warn!("stopped; some tasks did not end within {} s", STOP_LIMIT.as_secs());
            ExitCode::SUCCESS
        }
    }
}

/// Ignores SIGHUP from now on, like Redis: it is sent when a terminal is closed or logs are
/// rotated. There is no file to reopen, and systemd would not restart a node that it ended, because
/// this counts as a clean exit.
fn ignore_sighup() -> std::io::Result<()> {
    // The handler remains installed even if nobody listens.
    signal(SignalKind::hangup()).map(drop)
}

/// Listeners for SIGINT and SIGTERM.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Starts to handle the signals, which no longer end the process by themselves.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for the next signal and returns its name.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}
