//! Creates the results for the network checks that produced no finding.

use std::collections::BTreeSet;

use dsync_core::problem::{CheckId, DialClass};

use super::super::observations::{NodeObservation, Observations};
use super::super::{Check, format_list};

/// Returns a result for each network check without a finding: passed, or unknown if it could not be
/// performed.
pub(in super::super) fn checks(observed: &Observations, found: &[Check]) -> Vec<Check> {
    if observed.nodes.is_empty() {
        return Vec::new();
    }
    let clean = |id: CheckId| found.iter().all(|check| check.id != id);
    let unseen = unchecked_addresses(observed);
    let passes = [
        (CheckId::NodesRun, "every expected node is running"),
        (CheckId::ListenAddress, "nodes listen at the addresses that the others use"),
        (CheckId::PeerListsAgree, "PEER_ADDRESSES agree"),
        (CheckId::UniqueNodeId, "every node has its own name"),
        (CheckId::PeerRoleAndCluster, "peers have the same type and cluster"),
        (CheckId::OtherProgram, "only nodes answer at the addresses of nodes"),
        (CheckId::NodesAnswer, "running nodes answer"),
    ];
    let passes = passes.into_iter().map(|(id, text)| match (id, unseen.as_slice()) {
        (CheckId::NodesRun | CheckId::NodesAnswer, [_, ..]) => Check::unknown(
            id,
            format!("it is not known whether a node runs at {}", format_list(&unseen)),
        ),
        _ => Check::pass(id, text),
    });
    passes.chain([summarize_connections(observed)]).filter(|check| clean(check.id)).collect()
}

/// The addresses in the lists of a node.
fn listed_addresses(node: &NodeObservation) -> BTreeSet<String> {
    node.peers().into_iter().chain(node.addresses("CLUSTER_ADDRESSES")).collect()
}

/// Listed addresses that no node has connected to, and at which no node was found.
fn unchecked_addresses(observed: &Observations) -> Vec<String> {
    let all: BTreeSet<String> = observed.nodes.iter().flat_map(listed_addresses).collect();
    let is_seen = |address: &String| {
        observed
            .nodes
            .iter()
            .any(|node| node.address == *address || node.dials.contains_key(address))
    };
    all.into_iter().filter(|address| !is_seen(address)).collect()
}

fn summarize_connections(observed: &Observations) -> Check {
    let checked = observed.nodes.iter().flat_map(|node| node.dials.values());
    let good = checked.clone().filter(|dial| dial.class == DialClass::Ok).count();
    let checked = checked.count();
    let left = |node: &NodeObservation| {
        listed_addresses(node)
            .into_iter()
            .filter(|address| !node.dials.contains_key(address))
            .count()
    };
    let left: usize = observed.nodes.iter().map(left).sum();
    let id = CheckId::NodesReachEachOther;
    match (checked, left) {
        (0, 0) => Check::skip(id, "no node has others to connect to"),
        (_, 0) => Check::pass(id, format!("nodes reach their peers: {good} connections checked")),
        _ => Check::unknown(id, format!("{left} connections between nodes could not be checked")),
    }
}
