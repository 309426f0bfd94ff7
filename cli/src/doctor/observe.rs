//! Collects observations of a cluster: connects to every address from this machine, and asks every
//! node about its own view, all in parallel.
//!
//! This takes at most five seconds, even if nodes hang: a node that does not answer within a second
//! is not asked again.

use std::time::Duration;

use dsync::api::NodeInfo;
use dsync::preamble::{ClientHello, Plane};
use dsync_core::config::installed::NODE_FILE;
use dsync_core::node::Role;
use dsync_core::problem::{About, DialClass, ExitReport};
use dsync_doctor::{
    self as doctor, AddressSource, Check, Dial, DialResult, NodeObservation, Observations, Scope,
    Unanswered,
};
use dsync_ops::doctor::collect::{self, NodeSamples};
use dsync_ops::doctor::{notes, observations as seen, work};
use futures::future::join_all;
use tokio::time::Instant;

use super::node_client::{ReachedNode, RemoteNode, Route};
use super::{containers, node_files, writes};
use crate::ctx::Ctx;
use crate::settings::{Installed, local_endpoints, node_file};

/// Timeout of each request that the doctor sends to a node.
pub(super) const EACH: Duration = collect::REQUEST_TIMEOUT;
/// The time budget for an observation, up to the last test write.
const OBSERVATION_TIMEOUT: Duration = Duration::from_millis(4_500);

/// Which checks the doctor runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    pub(super) scope: Scope,
    /// Whether to include the checks that write temporary data.
    pub(super) writes: bool,
    /// Whether to inspect the nodes' containers even if no problem points to them.
    pub(super) containers: bool,
}

/// Collects the observations that the checks in `plan` need.
pub(super) async fn observe(ctx: &Ctx, plan: Plan) -> Observations {
    let until = Instant::now() + OBSERVATION_TIMEOUT;
    let covers = |scope| plan.scope == Scope::Cluster || plan.scope == scope;
    let (mut reach, mut met) = contact_endpoints(ctx).await;
    contact_discovered_nodes(ctx, &mut reach, &mut met).await;
    let met = split_multi_role_nodes(ctx, met).await;
    let examinees: Vec<_> = met.iter().map(|one| RemoteNode(ctx, one)).collect();
    let writes_redis = plan.writes && covers(Scope::Redis);
    let mut samples = NodeSamples::observe_nodes(&examinees, writes_redis).await;
    let probes = writes_redis || plan.writes && covers(Scope::Write);
    let infos = met.iter().map(|one| &one.info).collect::<Vec<_>>();
    let nodes = &samples.nodes;
    let lacks_redis =
        |node: &NodeObservation| node.problems.iter().any(|it| it.about == About::Store);
    let is_missed = doctor::is_any_node_unreachable(&reach, nodes) || nodes.iter().any(lacks_redis);
    let (work, write, probes, cache, queues, upgrades, containers, again, usage) = tokio::join!(
        run_if(plan.scope == Scope::Cluster, work::find_stuck_work(ctx, &infos)),
        run_if(
            plan.writes && covers(Scope::Write),
            writes::measure_test_writes(ctx, &met, nodes, until)
        ),
        run_if(probes, writes::probe_roles(ctx, &met, until)),
        run_if(covers(Scope::Write), writes::cache_usage(ctx, &met)),
        run_if(covers(Scope::Redis), collect::audit_queues(&examinees)),
        run_if(covers(Scope::Network), collect::fetch_upgrades(&examinees)),
        run_if(is_missed || plan.containers, containers::find_cluster_containers(&reach, until)),
        samples.take_second_sample(&examinees),
        collect::fetch_usage(&examinees),
    );
    samples.add_second_sample(again);
    let NodeSamples { nodes, exits, .. } = samples;
    let exits = reach.iter().filter_map(local_exit_report).chain(exits).collect();
    let of_containers =
        if plan.containers { containers::run_container_checks(&containers) } else { Vec::new() };
    let containers = containers.into_iter().map(|one| one.seen).collect();
    let is_whole = plan.scope == Scope::Cluster;
    let of_installed_file = is_whole.then(|| check_installed_file(ctx, &reach, &nodes));
    Observations {
        of_installed_file: of_installed_file.flatten().unwrap_or_default(),
        startable: node_files::find_startable_nodes(&reach, &nodes),
        reach,
        nodes,
        write,
        queues,
        work,
        cache,
        upgrades,
        containers,
        of_containers,
        probes,
        exits,
        usage,
    }
}

/// Checks the installed node's file, if `dsctl` has taken the cluster from it.
fn check_installed_file(
    ctx: &Ctx,
    reach: &[DialResult],
    nodes: &[NodeObservation],
) -> Option<Vec<Check>> {
    // Other users cannot read the secret that the file names.
    let is_used = ctx.settings.has_default_endpoints && rustix::process::geteuid().is_root();
    let installed = is_used.then(Installed::find)??;
    let own = installed.endpoints().into_iter().next()?;
    let join = installed.join_addresses();
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    Some(doctor::check_installed_file(
        node_file::read(NODE_FILE),
        &host,
        (&own, &join),
        reach,
        nodes,
    ))
}

/// Splits each node that runs all roles into one entry per role, so that each role is examined like
/// a separate node.
async fn split_multi_role_nodes(ctx: &Ctx, met: Vec<ReachedNode>) -> Vec<ReachedNode> {
    let (with_all, mut nodes): (Vec<_>, Vec<_>) =
        met.into_iter().partition(|one| one.info.has_all_roles());
    let roles = with_all.iter().flat_map(|one| Role::ALL.map(|role| (one, role)));
    let asked = roles.map(async |(one, role)| {
        let route = Route { role: Some(role), ..one.route.clone() };
        let info = route.info(ctx).await.ok()?;
        Some(ReachedNode { route, reached: one.reached.clone(), info })
    });
    nodes.extend(join_all(asked).await.into_iter().flatten());
    nodes
}

/// Awaits `work` if `is_wanted` is set, and otherwise returns the default value.
async fn run_if<T: Default>(is_wanted: bool, work: impl Future<Output = T>) -> T {
    if is_wanted { work.await } else { T::default() }
}

/// Returns the exit report that a node left on this machine, if nothing listens at its address.
fn local_exit_report(dialed: &DialResult) -> Option<ExitReport> {
    let (host, port) = dialed.address.rsplit_once(':')?;
    let words = notes::read_exit_report(port.parse().ok()?)
        .filter(|_| dialed.dial.class == DialClass::Refused)?;
    let is_its = matches!(host, "127.0.0.1" | "localhost") || words.address == dialed.address;
    is_its.then(|| ExitReport { address: dialed.address.clone(), ..words })
}

pub(crate) fn client_hello() -> ClientHello {
    ClientHello {
        plane: Plane::Client,
        id: "dsctl".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        auth: None,
    }
}

/// Connects to the endpoints of the command, and asks every node there for its information.
async fn contact_endpoints(ctx: &Ctx) -> (Vec<DialResult>, Vec<ReachedNode>) {
    let endpoints = &ctx.settings.endpoints;
    let expected = &ctx.settings.expected;
    let listed = if ctx.settings.has_default_endpoints {
        AddressSource::Default
    } else {
        AddressSource::Endpoint
    };
    let mut all: Vec<(String, AddressSource, Option<String>, Option<Role>)> = expected
        .iter()
        .map(|one| {
            // A node file gives only the addresses of its peers, not their names.
            let listed = one.node.as_ref().map_or(AddressSource::Endpoint, |_| AddressSource::File);
            (one.address.clone(), listed, one.node.clone(), one.role)
        })
        .collect();
    for endpoint in endpoints {
        if all.iter().all(|(address, ..)| address != endpoint) {
            all.push((endpoint.clone(), listed, None, None));
        }
    }
    let asked = all.into_iter().map(|(address, listed, node, role)| async move {
        let dial = dial_from_here(ctx, &address).await;
        let mut dialed = DialResult { address, listed, node, role, dial, silence: None };
        if dialed.dial.class != DialClass::Ok {
            return (dialed, None);
        }
        let route = Route::direct(ctx, &dialed.address);
        match route.info(ctx).await {
            Ok(info) => {
                let reached = dialed.address.clone();
                (dialed, Some(ReachedNode { route, reached, info }))
            }
            Err(fault) => {
                dialed.silence = Some(Unanswered { through: None, why: fault.message });
                (dialed, None)
            }
        }
    });
    let (mut reach, mut met) = (Vec::new(), Vec::new());
    let answers = join_all(asked).await;
    // If no node answers, the addresses in /etc/dsync are the best available member list.
    let is_installed = *endpoints != local_endpoints();
    let expects_all = answers.iter().all(|(_, one)| one.is_none());
    for (mut dialed, one) in answers {
        if is_installed && dialed.listed == AddressSource::Default {
            if expects_all {
                dialed.listed = AddressSource::Endpoint;
            } else if dialed.dial.class.is_mute() {
                // Skip this address: JOIN may still list a machine that was removed. The nodes
                // report missing members themselves.
                continue;
            }
        }
        reach.push(dialed);
        if let Some(one) = one {
            add_unless_known(&mut met, one);
        }
    }
    (reach, met)
}

async fn dial_from_here(ctx: &Ctx, address: &str) -> Dial {
    let report = dsync::dial::check(ctx.net(), address, &client_hello(), EACH).await;
    let other = || Dial { class: DialClass::Foreign, detail: "unknown".to_owned(), node: None };
    seen::convert_dial_report(report).unwrap_or_else(other)
}

/// Adds a node, unless it was already reached at another address.
fn add_unless_known(met: &mut Vec<ReachedNode>, one: ReachedNode) {
    let run = |met: &ReachedNode| {
        (met.info.node.clone(), met.info.incarnation, met.info.pid, met.info.address.clone())
    };
    if met.iter().all(|old| run(old) != run(&one)) {
        met.push(one);
    }
}

/// A node that other nodes know.
struct DiscoveredNode {
    address: String,
    node: Option<String>,
    role: Option<Role>,
    /// Whether this node answered the last hello from the node that reported it.
    answered_hello: bool,
    /// The name of the node that reported this one, and the route to it.
    by: (String, Route),
}

/// Returns the nodes that the reached nodes know, from their configuration and from their
/// directory, which also has nodes of other roles.
async fn discover_nodes(ctx: &Ctx, met: &[ReachedNode]) -> Vec<DiscoveredNode> {
    let directories = join_all(met.iter().map(|one| one.route.directory(ctx))).await;
    let mut all: Vec<DiscoveredNode> = Vec::new();
    for (one, directory) in met.iter().zip(directories) {
        let peers = one.info.peers.iter().cloned().map(|peer| (peer.address, peer.node, None));
        let heard = directory.into_iter();
        let heard =
            heard.map(|entry| (entry.address, Some(String::from(entry.node)), Some(entry.role)));
        for (address, node, role) in peers.chain(heard) {
            if let Some(old) = all.iter_mut().find(|old| old.address == address) {
                old.node = old.node.take().or(node);
                old.role = old.role.or(role);
            } else {
                let by = (one.info.node.clone(), one.route.clone());
                let answered_hello = one.info.peers.iter().any(|peer| {
                    peer.address == address && peer.node.is_some() && peer.last_error.is_none()
                });
                all.push(DiscoveredNode { address, node, role, answered_hello, by });
            }
        }
    }
    all
}

/// Contacts the discovered nodes, directly if possible, or else through the node that reported
/// them. A second round covers the nodes that these report in turn.
async fn contact_discovered_nodes(
    ctx: &Ctx,
    reach: &mut Vec<DialResult>,
    met: &mut Vec<ReachedNode>,
) {
    for round in 0..2 {
        let (mut unmet, mut shut_off) = (Vec::new(), Vec::new());
        for discovered in discover_nodes(ctx, met).await {
            // Compare addresses, because two nodes may have the same name.
            let is_it = |one: &ReachedNode| one.info.address == discovered.address;
            if let Some(dialed) =
                reach.iter_mut().find(|dialed| dialed.address == discovered.address)
            {
                // Fill in the name and role of an address that was already dialled.
                dialed.node = dialed.node.take().or_else(|| discovered.node.clone());
                dialed.role = dialed.role.or(discovered.role);
                // The node may be up even though it accepts no new connections, or none from this
                // machine.
                let class = dialed.dial.class;
                let is_closed = class.is_nobody() || class == DialClass::Timeout;
                if round == 0 && is_closed && discovered.answered_hello && !met.iter().any(is_it) {
                    shut_off.push(discovered);
                }
            } else if !met.iter().any(is_it) {
                unmet.push(discovered);
            }
        }
        if unmet.is_empty() && shut_off.is_empty() {
            return;
        }
        let (asked, inside) = tokio::join!(
            join_all(unmet.into_iter().map(|discovered| contact_discovered_node(ctx, discovered))),
            join_all(shut_off.into_iter().map(|discovered| contact_via_peer(ctx, discovered))),
        );
        for one in inside.into_iter().flatten() {
            add_unless_known(met, one);
        }
        for (dialed, found) in asked {
            reach.push(dialed);
            let infos: Vec<&NodeInfo> = met.iter().map(|one| &one.info).collect();
            if let Some(one) = found.filter(|one| !seen::is_foreign_node(&infos, &one.info)) {
                add_unless_known(met, one);
            }
        }
    }
}

/// Contacts a discovered node through the node that reported it.
async fn contact_via_peer(ctx: &Ctx, discovered: DiscoveredNode) -> Option<ReachedNode> {
    let route = discovered.by.1.forwarding_to(&discovered.address);
    let info = route.info(ctx).await.ok()?;
    Some(ReachedNode { route, reached: discovered.address, info })
}

async fn contact_discovered_node(
    ctx: &Ctx,
    discovered: DiscoveredNode,
) -> (DialResult, Option<ReachedNode>) {
    let DiscoveredNode { address, node, role, by: (by, route), .. } = discovered;
    let through = route.forwarding_to(&address);
    // Try both routes concurrently, because each may take a second.
    let (dial, inside) = tokio::join!(dial_from_here(ctx, &address), through.info(ctx));
    let node = inside.as_ref().ok().map(|info| info.node.clone()).or(node);
    // The name may resolve to another machine here, so only the expected node is accepted.
    let direct = dial.class == DialClass::Ok && (node.is_none() || dial.node == node);
    let (route, info, through) = match inside {
        inside if !direct => (through, inside, Some(by)),
        Ok(info) => (Route::direct(ctx, &address), Ok(info), None),
        Err(_) => {
            let route = Route::direct(ctx, &address);
            let info = route.info(ctx).await;
            (route, info, None)
        }
    };
    let mut dialed = DialResult {
        address: address.clone(),
        listed: AddressSource::Told,
        node,
        role,
        dial,
        silence: None,
    };
    match info {
        Ok(info) => (dialed, Some(ReachedNode { route, reached: address, info })),
        Err(fault) => {
            dialed.silence = Some(Unanswered { through, why: fault.message });
            (dialed, None)
        }
    }
}
