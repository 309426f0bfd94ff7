//! Compares PEER_ADDRESSES with the running nodes.

use dsync_core::config::normalize_member_address;
use dsync_core::node::Role;
use dsync_core::problem::{CheckId, DialClass, Fix};

use super::super::config::agreement::{Difference, Members, differences};
use super::super::dial::Dial;
use super::super::observations::{NodeObservation, Observations};
use super::super::{Check, format_list};
use super::{absent_node_finding, exit_reason, node_id_at, node_id_or_address};

fn port(address: &str) -> &str {
    address.rsplit_once(':').map_or("", |(_, port)| port)
}

/// True if the node finds others of its type through Redis, regardless of the lists.
fn is_found_by_redis(node: &NodeObservation) -> bool {
    node.settings.get("STORE").is_some_and(|store| store == "redis")
}

/// Returns whether an address in the peer list of `from` refers to the node `to`.
pub(super) fn is_in_peer_list(from: &NodeObservation, to: &NodeObservation) -> bool {
    let leads = |peer: &String| {
        *peer == to.address
            || from.dials.get(peer).and_then(|dial| dial.node.as_ref()) == Some(&to.node)
    };
    from.peers().iter().any(leads)
}

/// Reports a node that runs at another address than in the list of `node`: either its port or the
/// list is wrong.
pub(super) fn check_address_mismatch(
    observed: &Observations,
    node: &NodeObservation,
    peer: &str,
    dial: &Dial,
) -> Option<Check> {
    // A member that uses JOIN takes its peers from the Raft log, so it has no list to correct.
    let has_no_list = node.has_join_setting()
        && node.latest_raft_state().is_some_and(|raft| !raft.voters.is_empty());
    let key = if node.has_join_setting() { "JOIN" } else { "PEER_ADDRESSES" };
    if has_no_list
        || !dial.class.is_nobody()
        || exit_reason::find_exit_report(observed, peer, peer).is_some()
    {
        return None;
    }
    if let Some(moved) = find_moved_node(observed, node, peer) {
        if let Some(check) = check_outdated_lists(observed, moved, peer) {
            return Some(check);
        }
        let text = format!("{} answers on {}, not on {peer}", moved.node, port(&moved.listen));
        let source = moved.sources.get("NODE_PORT");
        let source = source.map_or(String::new(), |source| format!(" (it is set in: {source})"));
        let fix = format!(
            "NODE_PORT={} for {}{source}, or {} in {key} of the others",
            port(peer),
            moved.node,
            moved.address
        );
        if port(&moved.listen) == port(peer) {
            let text = format!("{} listens at {}, not at {peer}", moved.node, moved.listen);
            let fix = format!("set NODE_HOST of {} so that it listens at {peer}", moved.node);
            return Some(
                Check::fail(CheckId::ListenAddress, text)
                    .at(&moved.node)
                    .with_fix(Fix::restart(fix)),
            );
        }
        return Some(
            Check::fail(CheckId::ListenAddress, text).at(&moved.node).with_fix(Fix::restart(fix)),
        );
    }
    let (_, meant) =
        find_wrong_addresses(observed, node).into_iter().find(|(address, _)| address == peer)?;
    let text =
        format!("{} looks for {} at {peer} instead of {}", node.node, meant.node, meant.address);
    let fix = format!("replace {peer} with {} in {key} of {}", meant.address, node.node);
    Some(Check::fail(CheckId::ListenAddress, text).at(&node.node).with_fix(Fix::restart(fix)))
}

/// Reports outdated peer lists if the Raft log already has the new address of the node that moved.
fn check_outdated_lists(
    observed: &Observations,
    moved: &NodeObservation,
    old: &str,
) -> Option<Check> {
    let name = &moved.node;
    let new = &moved.address;
    moved.latest_raft_state()?.voters.iter().find(|(voter, at)| voter == name && at == new)?;
    let outdated = observed.nodes.iter().filter(|node| node.peers().iter().any(|peer| peer == old));
    let outdated = format_list(&outdated.map(|node| node.node.clone()).collect::<Vec<_>>());
    let text = format!("{name} has moved to {new}, but PEER_ADDRESSES of {outdated} has {old}");
    let fix = format!(
        "{}, and restart each of these in turn; or, if the move was a mistake, start {name} at {old} again",
        replace_address_fix(old, new, &outdated)
    );
    Some(Check::fail(CheckId::ListenAddress, text).at(name).with_fix(fix))
}

/// True if some node lists that address, but the intended node runs elsewhere.
pub(super) fn has_node_moved_from(observed: &Observations, address: &str) -> bool {
    observed.nodes.iter().filter(|node| node.peers().iter().any(|peer| peer == address)).any(
        |node| {
            node.dials
                .get(address)
                .is_some_and(|dial| check_address_mismatch(observed, node, address, dial).is_some())
        },
    )
}

/// Returns the running node that the unanswered address `peer` probably refers to: the node known
/// by that address, or else a node of the same role that no peer lists.
fn find_moved_node<'a>(
    observed: &'a Observations,
    node: &NodeObservation,
    peer: &str,
) -> Option<&'a NodeObservation> {
    let known = node_id_at(observed, peer);
    let is_unlisted = |other: &NodeObservation| {
        let has =
            |one: &NodeObservation| one.node != other.node && one.peers().contains(&other.address);
        !is_found_by_redis(other) && !observed.nodes.iter().any(has)
    };
    let is_it = |other: &NodeObservation| match &known {
        Some(name) => other.node == *name,
        None => other.node != node.node && is_unlisted(other),
    };
    let mut all = observed.nodes.iter();
    all.find(|other| other.role == node.role && other.address != peer && is_it(other))
}

/// Wrong addresses in a node's list, each with the node that is probably meant: one that others
/// list and this node does not.
fn find_wrong_addresses<'a>(
    observed: &'a Observations,
    node: &NodeObservation,
) -> Vec<(String, &'a NodeObservation)> {
    let is_other = |other: &&NodeObservation| other.role == node.role && other.node != node.node;
    let others: Vec<&NodeObservation> = observed.nodes.iter().filter(is_other).collect();
    let is_stray = |peer: &String| {
        node.dials.get(peer).is_some_and(|dial| dial.class.is_nobody())
            && node_id_at(observed, peer).is_none()
            && !others.iter().any(|other| other.peers().contains(peer))
    };
    let is_lacking = |other: &&NodeObservation| {
        let has =
            |third: &&NodeObservation| third.node != other.node && is_in_peer_list(third, other);
        !is_in_peer_list(node, other) && others.iter().any(has)
    };
    let lacking = others.iter().copied().filter(is_lacking);
    node.peers().into_iter().filter(is_stray).zip(lacking).collect()
}

fn replace_address_fix(wrong: &str, right: &str, node: &str) -> String {
    format!("replace {wrong} with {right} in PEER_ADDRESSES of {node}")
}

/// Returns the member that `peer` refers to, by NODE_ID if it is known. Returns `None` if something
/// else answers there, which another check reports.
fn resolve_member(observed: &Observations, node: &NodeObservation, peer: &str) -> Option<String> {
    let dial = node.dials.get(peer);
    let name = dial.and_then(|dial| dial.node.as_ref());
    let leads = |other: &&NodeObservation| other.address == *peer || name == Some(&other.node);
    if let Some(other) = observed.nodes.iter().find(leads) {
        return (other.role == node.role).then(|| other.node.clone());
    }
    let may_be =
        |dial: &Dial| dial.class == DialClass::Ok || dial.class.is_nobody() || dial.class.is_mute();
    dial.is_none_or(may_be).then(|| {
        name.cloned()
            .unwrap_or_else(|| node_id_or_address(observed, &normalize_member_address(peer)))
    })
}

/// Checks that the nodes of one type list each other: all of them, and no others.
pub(super) fn check_lists_agree(observed: &Observations) -> Vec<Check> {
    let mut found = Vec::new();
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let nodes = observed.nodes.iter().filter(|node| node.role == role);
        let nodes: Vec<&NodeObservation> =
            nodes.filter(|node| !is_found_by_redis(node) && !node.has_join_setting()).collect();
        let members = |node: &&NodeObservation| Members {
            own: vec![node.node.clone()],
            peers: node
                .peers()
                .iter()
                .filter_map(|peer| resolve_member(observed, node, peer))
                .collect(),
        };
        let lists: Vec<Members> = nodes.iter().map(members).collect();
        let different = differences(&lists).into_iter();
        found.extend(
            different.filter_map(|one| difference_finding(&nodes, nodes.get(one.at)?, one)),
        );
    }
    found
}

fn difference_finding(
    nodes: &[&NodeObservation],
    node: &NodeObservation,
    mut difference: Difference,
) -> Option<Check> {
    let known = |member: &str| nodes.iter().find(|other| other.node == member);
    let is_forming =
        |one: &NodeObservation| one.latest_raft_state().is_some_and(|raft| raft.voters.is_empty());
    // A new node only needs to list one existing member, and is then added with `cluster add`.
    let is_member = |other: &&NodeObservation| {
        other.latest_raft_state().is_some_and(|raft| !raft.voters.is_empty())
    };
    if is_forming(node)
        && nodes.iter().any(|other| is_member(other) && is_in_peer_list(node, other))
    {
        return None;
    }
    // A formed cluster keeps its own member list, so unreachable nodes only matter during
    // formation.
    if !is_forming(node) {
        let voters = node.latest_raft_state().map_or(&[][..], |raft| &raft.voters);
        let is_latecomer =
            |member: &String| voters.len() >= 3 && voters.iter().all(|(it, _)| it != member);
        difference.lacks.retain(|member| known(member).is_some() && !is_latecomer(member));
        if difference.lacks.is_empty() {
            return None;
        }
    }
    let text = if difference.lacks.is_empty() {
        let extra = format_list(&difference.extra);
        format!("{} has {extra} in PEER_ADDRESSES, and the other nodes do not", node.node)
    } else {
        format!("{} does not have {} in PEER_ADDRESSES", node.node, format_list(&difference.lacks))
    };
    // If no cluster has formed yet, an incomplete list is why there is no leader, so it is a
    // failure.
    let new = |member: &String| known(member).is_none_or(|other| is_forming(other));
    let check: fn(CheckId, String) -> Check =
        if is_forming(node) && difference.lacks.iter().all(new) {
            Check::fail
        } else {
            Check::warn
        };
    let mut check = check(CheckId::PeerListsAgree, text).at(&node.node);
    for member in &difference.lacks {
        if let Some(by) =
            nodes.iter().find(|other| known(member).is_some_and(|it| is_in_peer_list(other, it)))
        {
            check = check.with_evidence(format!("{} lists {member}", by.node));
        }
    }
    let address = |member: &str| known(member).map_or(member, |other| &other.address).to_owned();
    Some(
        check
            .with_evidence(format!(
                "PEER_ADDRESSES of {}: {}",
                node.node,
                format_list(&node.peers())
            ))
            .with_fix(Fix::restart(difference.fix(&format!("of {}", node.node), address))),
    )
}

/// Reports hung nodes that are in no list, such as those with generated names. Stopped ones are
/// ignored, because they were scaled down.
pub(super) fn check_unlisted_nodes(observed: &Observations) -> Vec<Check> {
    let mut found = Vec::new();
    for node in &observed.nodes {
        let lists = [node.peers(), node.addresses("CLUSTER_ADDRESSES")].concat();
        let others = node.dials.iter().filter(|(address, _)| !lists.contains(address));
        for (address, dial) in others.filter(|(_, dial)| dial.class.is_mute()) {
            let reaches = |one: &NodeObservation| {
                one.address == *address
                    || one.dials.get(address).is_some_and(|dial| dial.class == DialClass::Ok)
            };
            if !observed.nodes.iter().any(reaches) {
                let name = node_id_or_address(observed, address);
                let said = format!("{} connected to {address}: {}", node.node, dial.detail);
                found.push(absent_node_finding(observed, &name, address, dial).with_evidence(said));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Status;
    use crate::tests::healthy_cluster;

    /// Returns the findings for three lock nodes with these peer lists. If `led` is set, they have
    /// formed a cluster.
    fn findings_for(lists: [&str; 3], led: bool) -> Vec<(Status, String, String)> {
        let mut observed = healthy_cluster();
        let known: Vec<(String, String)> =
            observed.nodes.iter().map(|node| (node.address.clone(), node.node.clone())).collect();
        for (node, list) in observed.nodes.iter_mut().zip(lists) {
            node.settings.insert("PEER_ADDRESSES".to_owned(), list.to_owned());
            let dial = |peer: String| {
                let there = known.iter().find(|(address, _)| *address == peer);
                let node = there.map(|(_, node)| node.clone());
                let class = if node.is_some() { DialClass::Ok } else { DialClass::Refused };
                (peer, Dial { class, detail: String::new(), node })
            };
            node.dials = node.peers().into_iter().map(dial).collect();
            node.raft.iter_mut().filter(|_| !led).for_each(|raft| raft.voters.clear());
        }
        let found = check_lists_agree(&observed).into_iter();
        found.map(|check| (check.status, check.summary, check.fix.unwrap().action)).collect()
    }

    fn missing_peer_finding(status: Status, one: u8, other: u8) -> (Status, String, String) {
        let text = format!("lock-{one} does not have lock-{other} in PEER_ADDRESSES");
        (status, text, format!("add h:800{other} to PEER_ADDRESSES of lock-{one}"))
    }

    #[test]
    fn incomplete_lists_fail_before_formation_and_warn_afterwards() {
        let lists = ["h:8002,h:8003", "h:8001", "h:8001"];
        for (led, status) in [(false, Status::Fail), (true, Status::Warn)] {
            assert_eq!(
                findings_for(lists, led),
                [missing_peer_finding(status, 2, 3), missing_peer_finding(status, 3, 2)]
            );
        }
    }

    /// A formed cluster does not need the stopped node, but a new cluster waits for it.
    #[test]
    fn partly_listed_stopped_node_is_reported_only_before_formation() {
        let lists = ["h:8002,h:8003,h:8004", "h:8001,h:8003,h:8004", "h:8001,h:8002"];
        let text = "lock-3 does not have h:8004 in PEER_ADDRESSES".to_owned();
        let fix = "add h:8004 to PEER_ADDRESSES of lock-3".to_owned();
        assert_eq!(findings_for(lists, false), [(Status::Fail, text, fix)]);
        assert_eq!(findings_for(lists, true), []);
    }
}
