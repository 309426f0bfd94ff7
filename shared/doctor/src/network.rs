//! Connections between nodes.

mod absence;
mod dns;
mod duplicate_ids;
mod exit_reason;
mod links;
mod other_roles;
mod passed;
mod peer_lists;
mod unanswered;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::{Role, is_loopback};
use dsync_core::problem::{CheckId, DialClass, Fix};

use self::absence::{absent_node_finding, check_any_node_answers, is_any_unresponsive};
use super::dial::{AddressSource, Dial, DialResult};
use super::observations::{NodeObservation, Observations};
use super::{Check, add_or_merge_check, format_list, security};

pub(super) use self::absence::add_container_state;
pub(super) use self::passed::checks as passed_checks;

/// Runs all network checks.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let mut found = Vec::new();
    found.extend(check_any_node_answers(observed));
    for node in &observed.nodes {
        found.extend(check_container_addresses(node));
        found.extend(links::check_advertised_address(observed, node));
        found.extend(check_peer_connections(observed, node));
    }
    found.extend(duplicate_ids::checks(observed));
    found.extend(other_roles::checks(observed));
    found.extend(unanswered::checks(observed));
    found.extend(peer_lists::check_unlisted_nodes(observed));
    found.extend(check_connections_from_dsctl(observed));
    found.extend(peer_lists::check_lists_agree(observed));
    found.extend(dns::checks(observed, &found));
    // Merge duplicates, because several nodes may have observed the same problem.
    for check in std::mem::take(&mut found) {
        add_or_merge_check(&mut found, check);
    }
    found
}

/// The NODE_ID for an address, as other nodes know it.
fn node_id_at(observed: &Observations, address: &str) -> Option<String> {
    let by_address = observed.nodes.iter().find(|node| node.address == address);
    let voters = || {
        let rafts = observed.nodes.iter().filter_map(NodeObservation::latest_raft_state);
        rafts
            .flat_map(|raft| &raft.voters)
            .find(|(_, at)| at == address)
            .map(|(node, _)| node.clone())
    };
    let known = || observed.reach.iter().find(|one| one.address == address)?.node.clone();
    by_address.map(|node| node.node.clone()).or_else(voters).or_else(known)
}

/// Returns the NODE_ID of the node at `address`, or the address itself if the id is unknown.
pub(super) fn node_id_or_address(observed: &Observations, address: &str) -> String {
    node_id_at(observed, address).unwrap_or_else(|| address.to_owned())
}

/// True if the node runs in a container and advertises an address outside of it. If the whole
/// cluster is in one container, localhost is a valid name.
pub(super) fn is_isolated_in_container(node: &NodeObservation) -> bool {
    node.container == Some(true) && !is_loopback(&node.address)
}

fn check_container_addresses(node: &NodeObservation) -> Vec<Check> {
    if !is_isolated_in_container(node) {
        return Vec::new();
    }
    let mut found = Vec::new();
    let inward: Vec<String> = node.peers().into_iter().filter(|peer| is_loopback(peer)).collect();
    if !inward.is_empty() {
        let text = format!("{} runs in a container and looks for its peers inside it", node.node);
        found.push(
            Check::fail(CheckId::ContainerAddress, text)
                .at(&node.node)
                .with_evidence(format!(
                    "PEER_ADDRESSES of {} has {}",
                    node.node,
                    format_list(&inward)
                ))
                .with_fix(Fix::restart(
                    "use service names in PEER_ADDRESSES: node_lock_2:8002,node_lock_3:8003",
                )),
        );
    }
    let bound = node.settings.get("NODE_HOST").map_or("", String::as_str);
    if is_loopback(bound) {
        let text = format!("{} runs in a container and listens only inside it", node.node);
        found.push(
            Check::fail(CheckId::ContainerAddress, text)
                .at(&node.node)
                .with_evidence(format!("NODE_HOST of {} is {bound}", node.node))
                .with_fix(Fix::restart("NODE_HOST=0.0.0.0")),
        );
    }
    found
}

/// Checks the connections of a node to its peers.
fn check_peer_connections(observed: &Observations, node: &NodeObservation) -> Vec<Check> {
    let mut found = Vec::new();
    let mut at: VecMap<&str, &str> = VecMap::new();
    for peer in node.peers() {
        let Some((peer, dial)) = node.dials.get_key_value(&peer) else { continue };
        if dial.class == DialClass::Ok {
            found.extend(check_reachable_peer(observed, node, peer, dial));
            if let Some(name) = dial.node.as_deref()
                && let Some(other) = at.insert(name, peer)
                && !is_duplicate_node_id(observed, name)
                && !node.has_join_setting()
            {
                let text = format!("{} lists {name} twice", node.node);
                found.push(
                    Check::warn(CheckId::PeerListedTwice, text)
                        .at(&node.node)
                        .with_evidence(format!("{other} and {peer} both lead to {name}"))
                        .with_fix(Fix::restart(format!(
                            "keep only one of them in PEER_ADDRESSES of {}",
                            node.node
                        ))),
                );
            }
        } else {
            found.extend(check_unreachable_peer(observed, node, peer, dial));
        }
    }
    found
}

/// True if several processes have that name, which another check reports.
fn is_duplicate_node_id(observed: &Observations, name: &str) -> bool {
    observed.nodes.iter().filter(|node| node.node == name).count() > 1
}

fn check_reachable_peer(
    observed: &Observations,
    node: &NodeObservation,
    peer: &str,
    dial: &Dial,
) -> Option<Check> {
    let name = dial.node.as_deref()?;
    if name == node.node {
        return (!is_duplicate_node_id(observed, name) && !node.has_join_setting()).then(|| {
            Check::fail(CheckId::SelfAsPeer, format!("{name} has itself in PEER_ADDRESSES"))
                .at(name)
                .with_evidence(format!("{peer} in PEER_ADDRESSES of {name} leads back to {name}"))
                .with_fix(Fix::restart(format!("remove {peer} from PEER_ADDRESSES of {name}")))
        });
    }
    // The peer may share its name with a node of another type.
    let mut others = observed.nodes.iter().filter(|other| other.node == name);
    let other = others.clone().find(|other| other.address == peer).or_else(|| others.next())?;
    if other.role == node.role || other.has_all_roles() || node.has_all_roles() {
        return None;
    }
    check_wrong_role(observed, other).or_else(|| check_wrong_role(observed, node)).or_else(|| {
        let text = format!("{} has {name}, a {} node, in PEER_ADDRESSES", node.node, other.role);
        Some(Check::fail(CheckId::PeerRoleAndCluster, text)
            .at(&node.node)
            .with_evidence(format!("{peer}: {}", dial.detail))
            .with_evidence(format!("{} is a {} node", node.node, node.role))
            .with_fix(Fix::restart(format!(
                "PEER_ADDRESSES of {} must list only {} nodes: move {peer} to CLUSTER_ADDRESSES",
                node.node, node.role
            ))))
    })
}

/// Reports a node that runs with the wrong role: all its peers list it, and they all have the same
/// other role.
fn check_wrong_role(observed: &Observations, node: &NodeObservation) -> Option<Check> {
    let leads =
        |from: &NodeObservation, to: &NodeObservation| peer_lists::is_in_peer_list(from, to);
    let peers: Vec<&NodeObservation> =
        observed.nodes.iter().filter(|one| leads(node, one)).collect();
    let role: Role = peers.first()?.role;
    // With only two nodes, blame the one whose name contains the other node's role.
    let is_odd = peers.len() > 1 || node.node.contains(role.as_str());
    if role == node.role || !is_odd || !peers.iter().all(|one| one.role == role && leads(one, node))
    {
        return None;
    }
    let name = &node.node;
    let source = node.sources.get("NODE_TYPE").map_or("NODE_TYPE", String::as_str);
    let text = format!("{name} runs as a {} node, but its peers are {role} nodes", node.role);
    let check = Check::fail(CheckId::PeerRoleAndCluster, text).at(name);
    Some(check.with_evidence(format!("{name}: NODE_TYPE={} ({source})", node.role)).with_fix(
        format!("start {name} as a {role} node: NODE_TYPE={role}, or --node-type {role}"),
    ))
}

fn check_unreachable_peer(
    observed: &Observations,
    node: &NodeObservation,
    peer: &str,
    dial: &Dial,
) -> Option<Check> {
    // Another check has reported the wrong address.
    if is_isolated_in_container(node) && is_loopback(peer) {
        return None;
    }
    let said = format!("{} connected to {peer}: {}", node.node, dial.detail);
    let name = node_id_or_address(observed, peer);
    if dial.class == DialClass::WrongCluster {
        let text = format!("{name} belongs to another cluster than {}", node.node);
        let fix = format!(
            "correct PEER_ADDRESSES of {}, or start {name} with an empty DATA_DIR",
            node.node
        );
        return Some(
            Check::fail(CheckId::PeerRoleAndCluster, text)
                .at(&node.node)
                .with_evidence(said)
                .with_fix(fix),
        );
    }
    // The check connects as a client. Nodes have their own slots, and a full node reports itself.
    if dial.class == DialClass::Busy && observed.nodes.iter().any(|one| one.node == name) {
        return None;
    }
    if dial.class.is_other() || dial.class == DialClass::Busy {
        return Some(absent_node_finding(observed, &name, peer, dial).with_evidence(said));
    }
    if dial.class.is_shut() {
        let odd = security::node_at_fault(observed, &node.node, &name, dial.class);
        return Some(absent_node_finding(observed, odd, peer, dial).with_evidence(said));
    }
    if let Some(check) = peer_lists::check_address_mismatch(observed, node, peer, dial) {
        return Some(check.with_evidence(said));
    }
    let way = links::check_blocked_link(observed, node, peer, &name);
    let check = match way {
        Some(_) if dial.class == DialClass::Dns => dns::unresolved_host_finding(node, peer, &name),
        Some(check) => check,
        None => return Some(absent_node_finding(observed, &name, peer, dial).with_evidence(said)),
    };
    Some(add_container_state(observed, peer, check.with_evidence(said)))
}

/// Checks the connections from `dsctl`. Addresses that other nodes can reach are not reported,
/// because container names do not resolve on the host.
fn check_connections_from_dsctl(observed: &Observations) -> Vec<Check> {
    // If no node answers at all, report this once instead of once per address.
    if observed.nodes.is_empty() && !is_any_unresponsive(observed) {
        let ended = |one: &DialResult| {
            exit_reason::exit_reason_finding(
                observed,
                &node_id_or_address(observed, &one.address),
                &one.address,
            )
        };
        return observed
            .reach
            .iter()
            .filter(|one| one.dial.class.is_nobody())
            .filter_map(ended)
            .collect();
    }
    let mut found = Vec::new();
    for one in observed.reach.iter().filter(|one| one.listed != AddressSource::Told) {
        let DialResult { address, listed, dial, .. } = one;
        let name = node_id_or_address(observed, address);
        let answers = |node: &NodeObservation| {
            node.reached == *address || node.address == *address || node.node == name
        };
        let class = dial.class;
        // A node is only missing if it is configured somewhere or was requested.
        let missed = *listed != AddressSource::Default
            || class.is_other()
            || class.is_mute()
            || class.is_shut();
        let told = observed.nodes.iter().any(answers)
            || peer_lists::has_node_moved_from(observed, address);
        // `dsctl` shares the secret of the nodes that answer, and one of those may be the node with
        // the wrong secret.
        let is_blameless = class == DialClass::Secret
            && observed.nodes.iter().any(|node| {
                node.dials.get(address).is_some_and(|dial| dial.class == class)
                    && security::node_at_fault(observed, &node.node, &name, class) != name
            });
        if class == DialClass::Ok || !missed || told || is_blameless {
            continue;
        }
        let said = format!("from here: {address}: {}", dial.detail);
        let check = absent_node_finding(observed, &name, address, dial).with_evidence(said);
        // Only warn about a default address if other nodes answer and none of them knows a node at
        // it, because there probably is no node there.
        let guess =
            *listed == AddressSource::Default && !observed.nodes.is_empty() && name == *address;
        found.push(if guess { check.downgrade_to_warning() } else { check });
    }
    found
}
