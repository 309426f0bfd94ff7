//! `dsd dev`: a whole cluster in one process, for development and tests.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use dsync_core::config::{self, EnvFile, EnvLine, Inputs, Key, NodeConfig};
use dsync_core::logs::NodeEvent;
use dsync_core::node::Role;

use crate::app::args::DevArgs;
use crate::app::bootstrap::{CannotStart, RunningNode};
use crate::app::config::{Loaded, check_inputs};
use crate::app::free_ports::{TRIES, free_ports};
use crate::app::run::{self, Signals};
use crate::app::{exit, report, sample};
use crate::task::{join_few, run_blocking};
use crate::telemetry::Recent;

/// Ports of the example lock nodes, which are also the defaults of `dsctl`.
const LOCK_PORTS: [u16; 3] = [8001, 8002, 8003];
/// Ports of the example queue nodes.
const QUEUE_PORTS: [u16; 3] = [9001, 9002, 9003];
/// Ports of the example cache nodes.
const CACHE_PORTS: [u16; 3] = [7001, 7002, 7003];

/// Time for the nodes to form their clusters before the start message is printed anyway.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Ports of all nodes in one process, by role.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Ports {
    /// Ports of the lock nodes.
    pub lock: Vec<u16>,
    /// Ports of the queue nodes.
    pub queue: Vec<u16>,
    /// Ports of the cache nodes.
    pub cache: Vec<u16>,
}

impl Ports {
    fn for_role(&self, role: Role) -> &[u16] {
        match role {
            Role::Lock => &self.lock,
            Role::Queue => &self.queue,
            Role::Cache => &self.cache,
        }
    }

    fn all(&self) -> impl Iterator<Item = u16> {
        self.lock.iter().chain(&self.queue).chain(&self.cache).copied()
    }
}

/// Builds an in-memory `.env` file for the `number`-th node of `role` in a local cluster.
fn config_inputs(role: Role, number: usize, ports: &Ports) -> Inputs {
    let own = ports.for_role(role);
    let port = own.get(number).copied().unwrap_or_default();
    let peers: Vec<u16> = own.iter().copied().filter(|other| *other != port).collect();
    let others: Vec<u16> = ports.all().filter(|other| !own.contains(other)).collect();
    let values = [
        (Key::NodeId, format!("node-{role}-{}", number + 1)),
        (Key::NodeType, role.to_string()),
        (Key::NodePort, port.to_string()),
        (Key::NodeAdvertise, format!("127.0.0.1:{port}")),
        (Key::PeerAddresses, loopback_addresses(&peers).join(",")),
        (Key::ClusterAddresses, loopback_addresses(&others).join(",")),
        // Start counting at 1, because short numbers are easier to read and to type.
        (Key::CountFrom, "1".to_owned()),
    ];
    let line = |((key, value), number): ((Key, String), usize)| EnvLine {
        number,
        key: key.name().to_owned(),
        value,
    };
    let lines = values.into_iter().zip(1..).map(line).collect();
    Inputs { files: vec![EnvFile { name: "dsd dev".to_owned(), lines }], ..Inputs::default() }
}

/// Returns the configuration of the `number`-th node of `role`. The data directory is set
/// separately, because a `.env` file cannot represent every path.
pub fn node(role: Role, number: usize, ports: &Ports, data_dir: &Path) -> NodeConfig {
    let config = config::resolve_partial_config(&config_inputs(role, number, ports));
    NodeConfig { data_dir: data_dir.join(&config.node_id).display().to_string(), ..config }
}

/// Returns the configuration of the `number`-th node in a local cluster that has only lock nodes.
pub fn lock_node_config(number: usize, ports: &[u16], data_dir: &Path) -> NodeConfig {
    let ports = Ports { lock: ports.to_vec(), ..Ports::default() };
    node(Role::Lock, number, &ports, data_dir)
}

/// Like [`node`], but also validates the configuration and lists its settings, as for a standalone
/// node.
///
/// # Errors
/// Fails if the ports result in an invalid configuration.
pub fn load(role: Role, number: usize, ports: &Ports, dir: &Path) -> Result<Loaded, CannotStart> {
    let mut loaded =
        check_inputs(config_inputs(role, number, ports)).map_err(CannotStart::invalid_config)?;
    loaded.config = node(role, number, ports, dir);
    for setting in loaded.settings.iter_mut().filter(|one| one.key == Key::DataDir.name()) {
        setting.value.clone_from(&loaded.config.data_dir);
    }
    Ok(loaded)
}

/// Starts one node of a cluster in this process.
///
/// # Errors
/// See [`RunningNode::start`].
pub async fn start_node(loaded: Loaded, recent: &Recent) -> Result<RunningNode, CannotStart> {
    let nodes = loaded.config.peers.len() + loaded.config.cluster.len() + 1;
    let recent = recent.register_node(loaded.config.node_id.as_str());
    Ok(run::start(loaded, &recent, nodes).await?.0)
}

/// A folder that is removed at the end, unless the user chose it.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    temporary: bool,
}

impl DataDir {
    /// Uses the `named` directory, or chooses a temporary one.
    pub fn new(named: Option<&Path>) -> Self {
        let process = format!("dsd-{}-{:08x}", std::process::id(), rand::random::<u32>());
        match named {
            Some(path) => Self { path: path.to_owned(), temporary: false },
            None => Self { path: std::env::temp_dir().join(process), temporary: true },
        }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.temporary {
            // If this fails, the folder remains in the system's temporary directory.
            drop(std::fs::remove_dir_all(&self.path));
        }
    }
}

/// Runs the cluster until it is asked to stop.
pub async fn run(args: &DevArgs, recent: Recent) -> ExitCode {
    let ports = Ports {
        lock: args.ports.clone(),
        queue: args.queue_ports.clone(),
        cache: args.cache_ports.clone(),
    };
    if let Some(port) = find_duplicate_port(&ports) {
        report::print_failure(format_args!("port {port} is given twice: each node needs its own"));
        return exit::USAGE.into();
    }
    let mut signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => {
            report::print_failure(format_args!("cannot listen for signals: {error}"));
            return exit::INTERNAL.into();
        }
    };
    let (ports, data, mut nodes) = match start(args, ports, &recent).await {
        Ok(started) => started,
        Err(exit) => return exit,
    };
    let settling = wait_until_serving(&nodes);
    let greeting = async {
        settling.await;
        let text = if args.json { addresses_as_json(&ports) } else { start_message(&ports, &data) };
        // Print on a blocking thread, because stdout may be a pipe that the log has filled.
        run_blocking(move || report::print_line(text)).await;
        if args.sample {
            Box::pin(sample::run(
                &loopback_addresses(&ports.lock),
                &loopback_addresses(&ports.cache),
            ))
            .await;
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        signal = signals.next() => tracing::info!(
            event = %NodeEvent::NodeStopping,
            signal,
            "stopping; signal again to stop immediately"
        ),
        why = wait_for_failure(&mut nodes) => {
            report::print_failure(why);
            return exit::INTERNAL.into();
        }
        () = greeting => {}
        () = wait_for_stdin_eof(), if args.until_eof => {}
    }
    let stopping = join_few(nodes.into_iter().map(RunningNode::stop));
    tokio::select! {
        _ = stopping => ExitCode::SUCCESS,
        _ = signals.next() => ExitCode::from(130),
    }
}

/// Waits until a node fails or no node is left, and returns the reason. Meanwhile, stops each node
/// that is removed from its group, just as a standalone node would exit.
async fn wait_for_failure(nodes: &mut Vec<RunningNode>) -> String {
    let end = async |node: &RunningNode| {
        tokio::select! {
            why = node.wait_for_failure() => Some(format!("{} has failed: {why}", node.config().node_id)),
            () = node.wait_until_removed() => None,
        }
    };
    while !nodes.is_empty() {
        let (failure, at, others) =
            futures::future::select_all(nodes.iter().map(|node| Box::pin(end(node)))).await;
        drop(others);
        if let Some(why) = failure {
            return why;
        }
        let node = nodes.remove(at);
        report::print_failure(format_args!(
            "{} was removed from its group and is stopping",
            node.config().node_id
        ));
        node.stop().await;
    }
    "all nodes were removed".to_owned()
}

/// Starts the nodes on `ports`, or on free ports with `--free-ports`.
async fn start(
    args: &DevArgs,
    mut ports: Ports,
    recent: &Recent,
) -> Result<(Ports, DataDir, Vec<RunningNode>), ExitCode> {
    let mut tries = if args.free_ports { TRIES } else { 1 };
    loop {
        if args.free_ports {
            ports = free_ports(LOCK_PORTS.len()).await.map_err(|why| {
                report::print_failure(why);
                ExitCode::from(exit::UNAVAILABLE)
            })?;
        }
        let data = DataDir::new(args.data_dir.as_deref());
        match start_all(&ports, &data, recent).await {
            Ok(nodes) => return Ok((ports, data, nodes)),
            Err(error) if error.exit == exit::UNAVAILABLE && tries > 1 => tries -= 1,
            Err(error) => return Err(report_start_failure(&error)),
        }
    }
}

async fn start_all(
    ports: &Ports,
    data: &DataDir,
    recent: &Recent,
) -> Result<Vec<RunningNode>, CannotStart> {
    let mut nodes = Vec::new();
    for role in Role::ALL {
        for number in 0..ports.for_role(role).len() {
            match async { start_node(load(role, number, ports, data.path())?, recent).await }.await
            {
                Ok(node) => nodes.push(node),
                Err(error) => {
                    join_few(nodes.into_iter().map(RunningNode::stop)).await;
                    return Err(error);
                }
            }
        }
    }
    Ok(nodes)
}

async fn wait_for_stdin_eof() {
    let (ended, end) = tokio::sync::oneshot::channel::<()>();
    // Use a plain thread, because the runtime would wait for this read at shutdown if it ran in the
    // blocking pool.
    std::thread::spawn(move || {
        drop(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
        drop(ended);
    });
    end.await.unwrap_or_default();
}

/// Waits until all nodes serve requests, so that their startup logs do not bury the start message.
fn wait_until_serving(nodes: &[RunningNode]) -> impl Future<Output = ()> + use<> {
    let serves = |node: &RunningNode| {
        let mut reason = node.service().parts().telemetry.readiness.subscribe();
        async move { drop(reason.wait_for(Option::is_none).await) }
    };
    let all: Vec<_> = nodes.iter().map(serves).collect();
    async { drop(tokio::time::timeout(SETTLE_TIMEOUT, join_few(all)).await) }
}

/// Returns the first port that is listed twice.
fn find_duplicate_port(ports: &Ports) -> Option<u16> {
    let mut seen = std::collections::BTreeSet::new();
    ports.all().find(|port| !seen.insert(*port))
}

fn report_start_failure(error: &CannotStart) -> ExitCode {
    if error.exit == exit::UNAVAILABLE {
        // Replace the error's suggested fix, which is meant for a single configured node.
        let what = &error.what.summary;
        report::print_failure(format_args!(
            "{what}; perhaps another dsync is running: stop it, or choose free ports with `dsd \
             dev --ports PORT,PORT,PORT --queue-ports PORT,PORT,PORT --cache-ports PORT,PORT,PORT`"
        ));
    } else {
        report::print_failure(error);
    }
    error.exit.into()
}

fn loopback_addresses(ports: &[u16]) -> Vec<String> {
    ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

fn addresses_as_json(ports: &Ports) -> String {
    let [lock, queue, cache] = Role::ALL.map(|role| loopback_addresses(ports.for_role(role)));
    serde_json::json!({ "lock": lock, "queue": queue, "cache": cache }).to_string()
}

fn start_message(ports: &Ports, data: &DataDir) -> String {
    let list = |ports: &[u16]| ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let kept = if data.temporary { "removed at the end" } else { "kept" };
    let nodes = format!(
        "{} lock nodes (ports {}), {} queue nodes (ports {}) and {} cache nodes (ports {}) run on \
         127.0.0.1; files in {}, {kept}.",
        ports.lock.len(),
        list(&ports.lock),
        ports.queue.len(),
        list(&ports.queue),
        ports.cache.len(),
        list(&ports.cache),
        data.path().display()
    );
    let shipped =
        ports.lock == LOCK_PORTS && ports.queue == QUEUE_PORTS && ports.cache == CACHE_PORTS;
    let first = ports.all().next().unwrap_or_default();
    let endpoints = if shipped { String::new() } else { format!("-e 127.0.0.1:{first} ") };
    format!(
        "{nodes}\n\
         Try in another terminal:\n  \
           dsctl {endpoints}lock acquire my-lock --ttl 60s\n  \
           dsctl {endpoints}queue push my-queue hello\n  \
           dsctl {endpoints}cache set my-key hello\n\
         See them in a browser: http://127.0.0.1:{first}/\n\
         Ctrl-C stops them."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_port_is_detected() {
        let ports = |lock: &[u16], queue: &[u16]| Ports {
            lock: lock.into(),
            queue: queue.into(),
            cache: vec![8],
        };
        assert_eq!(find_duplicate_port(&ports(&[1, 2, 3], &[4, 2])), Some(2));
        assert_eq!(find_duplicate_port(&ports(&[1, 2, 3], &[4])), None);
    }
}
