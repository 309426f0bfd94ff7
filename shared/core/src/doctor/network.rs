//! Connections between nodes.

mod dns;
mod links;
mod other_roles;
mod passed;
mod peer_lists;
mod unanswered;

use super::disks::{ENDED, ShutdownReason};
use super::docker::ContainerObservation;
use super::observations::{
    AddressSource, Dial, DialClass, DialResult, NodeObservation, Observations,
};
use super::security::{self, shut};
use super::{Check, clusters, list};
use crate::vec_map::VecMap;

pub use dns::LookUp;

/// All checks of the network.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let mut found = Vec::new();
    found.extend(anybody(observed));
    for node in &observed.nodes {
        found.extend(in_a_container(node));
        found.extend(of_its_peers(observed, node));
    }
    found.extend(observed.nodes.iter().filter_map(links::narrow));
    found.extend(names(observed));
    found.extend(clusters::checks(observed));
    found.extend(other_roles::checks(observed));
    found.extend(unanswered::checks(observed));
    found.extend(peer_lists::beside(observed));
    found.extend(from_here(observed));
    found.extend(peer_lists::agreement(observed));
    found.extend(versions(observed));
    found.extend(dns::checks(observed, &found));
    once(&mut found);
    found.extend(passed::checks(observed, &found));
    found
}

/// If several nodes report the same problem, merges it into one finding with all evidence.
fn once(found: &mut Vec<Check>) {
    let mut kept: Vec<Check> = Vec::new();
    for mut check in std::mem::take(found) {
        let same = |old: &&mut Check| old.id == check.id && old.node == check.node;
        match kept.iter_mut().find(same).filter(|_| check.is_finding()) {
            Some(old) => {
                if check.status > old.status {
                    std::mem::swap(old, &mut check);
                }
                for line in check.evidence {
                    if !old.evidence.contains(&line) {
                        old.evidence.push(line);
                    }
                }
            }
            None => kept.push(check),
        }
    }
    *found = kept;
}

/// Checks that a node answers. `None`: none does, but other checks report why.
fn anybody(observed: &Observations) -> Option<Check> {
    if !observed.nodes.is_empty() {
        let count = observed.nodes.len();
        let text =
            if count == 1 { "1 node answers".to_owned() } else { format!("{count} nodes answer") };
        return Some(Check::pass("DS-NET-001", text));
    }
    if is_any_mute(observed) {
        return None;
    }
    let knocked = observed.reach.iter().find_map(|one| Some((one, shut(&one.address, &one.dial)?)));
    if let Some((one, mut check)) = knocked {
        if one.dial.class == DialClass::Secret {
            // No node accepts this caller, so the nodes are probably not at fault.
            let text = "no node accepts the secret or context used here";
            check = Check::fail("DS-SEC-001", text)
                .fix("import what `dsctl context export` prints on a node: dsctl context import -");
        }
        if one.dial.class == DialClass::Plain {
            // Nodes without TLS are no error by themselves: this caller has the wrong credentials.
            let text = "the nodes do not use TLS, but dsctl uses the context of a cluster with TLS";
            check = Check::fail("DS-SEC-003", text)
                .fix("run dsctl --context -, or set CLUSTER_SECRET_FILE on every node");
        }
        return Some(check.because(format!("from here: {}: {}", one.address, one.dial.detail)));
    }
    let tried = observed.reach.iter().map(|one| format!("{}: {}", one.address, one.dial.detail));
    let behind = |one: &&ContainerObservation| {
        observed.reach.iter().any(|dialed| one.is_at(&dialed.address))
    };
    let behind: Vec<_> = observed.containers.iter().filter(behind).collect();
    // After a failed init, Compose 1 does not even create the containers of nodes.
    let is_local = observed.reach.iter().any(|one| is_loopback(&one.address));
    let is_meant = |init: &&ContainerObservation| {
        behind.iter().all(|one| one.project == init.project && one.state == "created")
    };
    let mut inits = observed.containers.iter().filter(|one| is_local && one.is_failed_init());
    let ended: Vec<_> = match inits.find(is_meant) {
        Some(init) => vec![init.init_trouble()],
        None => behind.iter().filter_map(|one| one.trouble(&observed.containers)).collect(),
    };
    let down: Vec<&str> =
        behind.iter().filter(|one| one.state == "exited").map(|one| one.name.as_str()).collect();
    let all = |class| {
        !observed.reach.is_empty() && observed.reach.iter().all(|one| one.dial.class == class)
    };
    let fix = match (ended.first(), down.as_slice()) {
        (None, _) if all(DialClass::Dns) => {
            "check the host names of the endpoints, and DNS on this machine (getent hosts)"
                .to_owned()
        }
        (None, _) if all(DialClass::Unreachable) => {
            "check the network of this machine: it has no route to the nodes (ip route get)"
                .to_owned()
        }
        (None, _) => "start the nodes, or give the address of a running one: \
                      dsctl -e HOST:PORT doctor cluster health"
            .to_owned(),
        (Some((_, fix)), [] | [_]) => fix.clone(),
        // Include other containers too: Redis was stopped together with the nodes.
        (Some(_), [..]) => {
            let project = behind.first().map_or("", |one| one.project.as_str());
            let of = format!("label=com.docker.compose.project={project}");
            format!("docker start $(docker ps -aq --filter {of})")
        }
    };
    let check = Check::fail("DS-NET-001", "no node answers")
        .evidence(tried.chain(ended.into_iter().map(|(said, _)| said)))
        .fix(fix);
    Some(check)
}

/// True if some address accepts connections but does not answer.
fn is_any_mute(observed: &Observations) -> bool {
    observed.reach.iter().any(|one| one.dial.class.is_mute() || unanswered::is_greeted(one))
}

/// The NODE_ID for an address, as other nodes know it.
fn who(observed: &Observations, address: &str) -> Option<String> {
    let by_address = observed.nodes.iter().find(|node| node.address == address);
    let voters = || {
        let rafts = observed.nodes.iter().filter_map(NodeObservation::raft_now);
        rafts
            .flat_map(|raft| &raft.voters)
            .find(|(_, at)| at == address)
            .map(|(node, _)| node.clone())
    };
    let known = || observed.reach.iter().find(|one| one.address == address)?.node.clone();
    by_address.map(|node| node.node.clone()).or_else(voters).or_else(known)
}

/// The NODE_ID, or the address if it is unknown.
pub(super) fn label(observed: &Observations, address: &str) -> String {
    who(observed, address).unwrap_or_else(|| address.to_owned())
}

pub(super) fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.eq_ignore_ascii_case("localhost")
        || host.starts_with("127.")
        || host == "[::1]"
        || host == "::1"
}

/// True if the node runs in a container and advertises an address outside of it. If the whole
/// cluster is in one container, localhost is a valid name.
pub(super) fn is_contained(node: &NodeObservation) -> bool {
    node.container == Some(true) && !is_loopback(&node.address)
}

fn in_a_container(node: &NodeObservation) -> Vec<Check> {
    if !is_contained(node) {
        return Vec::new();
    }
    let mut found = Vec::new();
    let inward: Vec<String> = node.peers().into_iter().filter(|peer| is_loopback(peer)).collect();
    if !inward.is_empty() {
        let text = format!("{} runs in a container and looks for its peers inside it", node.node);
        found.push(
            Check::fail("DS-NET-010", text)
                .at(&node.node)
                .because(format!("PEER_ADDRESSES of {} has {}", node.node, list(&inward)))
                .fix("use service names in PEER_ADDRESSES: node_lock_2:8002,node_lock_3:8003"),
        );
    }
    let bound = node.settings.get("NODE_HOST").map_or("", String::as_str);
    if is_loopback(bound) {
        let text = format!("{} runs in a container and listens only inside it", node.node);
        found.push(
            Check::fail("DS-NET-010", text)
                .at(&node.node)
                .because(format!("NODE_HOST of {} is {bound}", node.node))
                .fix("NODE_HOST=0.0.0.0"),
        );
    }
    found
}

/// Checks the connections of a node to its peers.
fn of_its_peers(observed: &Observations, node: &NodeObservation) -> Vec<Check> {
    let mut found = Vec::new();
    let mut at: VecMap<&str, &str> = VecMap::new();
    for peer in node.peers() {
        let Some((peer, dial)) = node.dials.get_key_value(&peer) else { continue };
        let dial = heard(observed, peer, dial);
        if dial.class == DialClass::Ok {
            found.extend(of_a_peer_that_answers(observed, node, peer, dial));
            if let Some(name) = dial.node.as_deref()
                && let Some(other) = at.insert(name, peer)
                && !is_twin(observed, name)
            {
                let text = format!("{} lists {name} twice", node.node);
                found.push(
                    Check::warn("DS-NET-007", text)
                        .at(&node.node)
                        .because(format!("{other} and {peer} both lead to {name}"))
                        .fix(format!("keep only one of them in PEER_ADDRESSES of {}", node.node)),
                );
            }
        } else {
            found.extend(of_a_peer_that_does_not(observed, node, peer, dial));
        }
    }
    found
}

/// True if several processes have that name, which another check reports.
fn is_twin(observed: &Observations, name: &str) -> bool {
    observed.nodes.iter().filter(|node| node.node == name).count() > 1
}

fn of_a_peer_that_answers(
    observed: &Observations,
    node: &NodeObservation,
    peer: &str,
    dial: &Dial,
) -> Option<Check> {
    let name = dial.node.as_deref()?;
    if name == node.node {
        return (!is_twin(observed, name)).then(|| {
            Check::fail("DS-NET-005", format!("{name} has itself in PEER_ADDRESSES"))
                .at(name)
                .because(format!("{peer} in PEER_ADDRESSES of {name} leads back to {name}"))
                .fix(format!("remove {peer} from PEER_ADDRESSES of {name}"))
        });
    }
    // The peer may share its name with a node of another type.
    let mut others = observed.nodes.iter().filter(|other| other.node == name);
    let other = others.clone().find(|other| other.address == peer).or_else(|| others.next())?;
    (other.role != node.role).then(|| {
        let text = format!("{} has {name}, a {} node, in PEER_ADDRESSES", node.node, other.role);
        Check::fail("DS-NET-008", text)
            .at(&node.node)
            .because(format!("{peer}: {}", dial.detail))
            .because(format!("{} is a {} node", node.node, node.role))
            .fix(format!(
                "PEER_ADDRESSES of {} must list only {} nodes: move {peer} to CLUSTER_ADDRESSES",
                node.node, node.role
            ))
    })
}

fn of_a_peer_that_does_not(
    observed: &Observations,
    node: &NodeObservation,
    peer: &str,
    dial: &Dial,
) -> Option<Check> {
    // Another check has reported the wrong address.
    if is_contained(node) && is_loopback(peer) {
        return None;
    }
    let said = format!("{} connected to {peer}: {}", node.node, dial.detail);
    let name = label(observed, peer);
    if dial.class == DialClass::WrongCluster {
        let text = format!("{name} belongs to another cluster than {}", node.node);
        let fix = format!(
            "correct PEER_ADDRESSES of {}, or start {name} with an empty DATA_DIR",
            node.node
        );
        return Some(Check::fail("DS-NET-008", text).at(&node.node).because(said).fix(fix));
    }
    if dial.class.is_other() {
        return Some(absent(&name, peer, dial).at(name).because(said));
    }
    if dial.class.is_shut() {
        let odd = security::odd(observed, (&node.node, &name), dial.class);
        return Some(absent(odd, peer, dial).at(odd).because(said));
    }
    if let Some(check) = peer_lists::elsewhere(observed, node, peer, dial) {
        return Some(check.because(said));
    }
    let way = links::closed(observed, node, (peer, &name));
    let check = match way {
        Some(_) if dial.class == DialClass::Dns => dns::unresolved(node, (peer, &name)),
        Some(check) => check,
        None => absent(&name, peer, dial).at(name),
    };
    Some(explained(observed, peer, check.because(said)))
}

/// The connection attempt of a node that knows why the target stopped, otherwise the given one.
fn heard<'a>(observed: &'a Observations, address: &str, dial: &'a Dial) -> &'a Dial {
    let dials = observed.nodes.iter().filter_map(|node| node.dials.get(address));
    let mut heard = dials.filter(|other| other.detail.contains(ENDED));
    let is_there = dial.class == DialClass::Ok;
    heard.next().filter(|_| !is_there).unwrap_or(dial)
}

/// Adds the state of the container at that address, which is closer to the cause.
fn explained(observed: &Observations, address: &str, mut check: Check) -> Check {
    let behind = observed.containers.iter().filter(|one| one.is_at(address));
    for (said, fix) in behind.filter_map(|one| one.trouble(&observed.containers)) {
        check = check.because(said).fix(fix);
    }
    check
}

/// Nodes that report that they do not serve.
pub(super) fn idle(observed: &Observations) -> Vec<Check> {
    let idle =
        observed.nodes.iter().filter(|node| node.state != "serving" && !node.problems.is_empty());
    idle.map(|node| {
        Check::fail("DS-NET-014", format!("{} answers but does not serve requests", node.node))
            .at(&node.node)
            .evidence(node.problems.iter().map(|why| format!("{}: {why}", node.node)))
            .fix(format!("check the log of {}, and dsctl node info {}", node.node, node.reached))
    })
    .collect()
}

/// A finding for an address at which no node answers.
fn absent(name: &str, address: &str, dial: &Dial) -> Check {
    if let Some(check) = shut(name, dial) {
        return check;
    }
    if dial.class.is_other() {
        return other_program(address, dial);
    }
    let where_ = if name == address { String::new() } else { format!(" ({address})") };
    if let Some(ShutdownReason { cause, fix }) = ShutdownReason::of(name, &dial.detail) {
        return Check::fail("DS-NET-017", format!("{name}{where_} is down: {cause}")).fix(fix);
    }
    match dial.class {
        DialClass::Parse => Check::fail("DS-NET-013", format!("{address} is not an address"))
            .fix(format!("write host:port instead of {address}")),
        DialClass::Timeout => links::lost(name, &where_, address),
        DialClass::Unreachable => links::none(name, &where_, address),
        class if class.is_mute() => {
            Check::fail("DS-NET-012", format!("{name}{where_} is running but does not answer")).fix(
                format!(
                    "check the process of {name}: it is suspended (kill -CONT), has no CPU time, \
                     or its disk hangs; otherwise restart it"
                ),
            )
        }
        DialClass::Dns => Check::fail(
            "DS-NET-002",
            format!("{name}{where_} cannot be found: its host name does not resolve"),
        )
        .fix(format!("start {name}; if it is running, check DNS, and the host in {address}")),
        DialClass::Busy => {
            Check::warn("DS-NET-012", format!("{name}{where_} accepts no more connections")).fix(
                format!("check the log of {name}: it is stopping, or has too many connections"),
            )
        }
        _ => {
            // If no node ever heard of it, it is unknown whether it uses another port.
            let port =
                if name == address { ", or correct its NODE_PORT if it is running" } else { "" };
            Check::fail("DS-NET-002", format!("{name}{where_} is down")).fix(format!(
                "start {name}{port}; if it stops again, the last lines of its log say why"
            ))
        }
    }
}

fn other_program(address: &str, dial: &Dial) -> Check {
    let what = match dial.class {
        DialClass::Redis => "a Redis",
        DialClass::Http => "an HTTP server",
        DialClass::Tls => "a TLS server",
        DialClass::Version => "a dsd of another version",
        _ => "another program",
    };
    let fix = match dial.class {
        DialClass::Version => format!("run the same version at {address} as on the other nodes"),
        _ => format!("correct the port in {address}, or stop the program that listens there"),
    };
    Check::fail("DS-NET-011", format!("{what} answers at {address} instead of a node")).fix(fix)
}

/// Names that two processes use as their NODE_ID.
fn names(observed: &Observations) -> Vec<Check> {
    let mut found: Vec<Check> = Vec::new();
    for (at, node) in observed.nodes.iter().enumerate() {
        let earlier = observed.nodes.iter().take(at);
        let mut twins = earlier.filter(|other| other.node == node.node && other.run != node.run);
        if let Some(twin) = twins.next() {
            let text = format!("two nodes have the NODE_ID {}", node.node);
            found.push(
                Check::fail("DS-NET-006", text)
                    .at(&node.node)
                    .because(format!(
                        "{} answers as {}, process {}",
                        twin.reached, twin.node, twin.run.1
                    ))
                    .because(format!(
                        "{} answers as {}, process {}",
                        node.reached, node.node, node.run.1
                    ))
                    .fix("give one of them another NODE_ID and its own DATA_DIR"),
            );
        }
    }
    // A node whose NODE_ID also answers at another address.
    for node in &observed.nodes {
        for (address, dial) in &node.dials {
            let Some(name) = dial.node.as_deref().filter(|_| dial.class == DialClass::Ok) else {
                continue;
            };
            let told = observed.nodes.iter().find(|other| other.node == name);
            let twin = told.is_some_and(|other| other.address != *address && name == node.node)
                && observed.nodes.iter().filter(|other| other.node == name).count() > 1;
            if twin && !found.iter().any(|check| check.node.as_deref() == Some(name)) {
                found.push(
                    Check::fail("DS-NET-006", format!("two nodes have the NODE_ID {name}"))
                        .at(name)
                        .because(format!("{address} also answers as {name}"))
                        .fix("give one of them another NODE_ID and its own DATA_DIR"),
                );
            }
        }
    }
    found
}

/// Checks the connections from `dsctl`. Addresses that other nodes can reach are not reported,
/// because container names do not resolve on the host.
fn from_here(observed: &Observations) -> Vec<Check> {
    // If no node answers at all, report this once instead of once per address.
    if observed.nodes.is_empty() && !is_any_mute(observed) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for one in observed.reach.iter().filter(|one| one.listed != AddressSource::Told) {
        let DialResult { address, listed, dial, .. } = one;
        let name = label(observed, address);
        let answers = |node: &NodeObservation| {
            node.reached == *address || node.address == *address || node.node == name
        };
        let class = dial.class;
        // A node is only missing if it is configured somewhere or was requested.
        let missed = *listed != AddressSource::Default
            || class.is_other()
            || class.is_mute()
            || class.is_shut();
        let told =
            observed.nodes.iter().any(answers) || peer_lists::is_elsewhere(observed, address);
        if class == DialClass::Ok || !missed || told {
            continue;
        }
        let said = format!("from here: {address}: {}", dial.detail);
        let check = absent(&name, address, heard(observed, address, dial)).because(said);
        // If other nodes answer, and none of them knows a node there, there is probably none.
        let guess =
            *listed == AddressSource::Default && !observed.nodes.is_empty() && name == *address;
        let check = if guess { check.only_warns() } else { check }.at(name);
        found.push(explained(observed, address, check));
    }
    found
}

fn versions(observed: &Observations) -> Option<Check> {
    let mut of: VecMap<&str, Vec<String>> = VecMap::new();
    for node in &observed.nodes {
        of.get_or_default(&node.version).push(node.node.clone());
    }
    (of.len() > 1).then(|| {
        Check::warn("DS-NET-015", "nodes run different versions")
            .evidence(of.iter().map(|(version, nodes)| format!("{version}: {}", list(nodes))))
            .fix("finish the upgrade: docs/operations.md")
    })
}
