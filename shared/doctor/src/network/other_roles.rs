//! Nodes of other types, which are in CLUSTER_ADDRESSES.

use dsync_core::collections::vec_map::VecMap;
use dsync_core::problem::{CheckId, DialClass};

use super::super::dial::AddressSource;
use super::super::observations::{NodeObservation, Observations};
use super::super::{Check, format_list};
use super::{absent_node_finding, add_container_state, exit_reason, node_id_at};

/// Checks the nodes in CLUSTER_ADDRESSES. A missing node that was reachable before is a failure.
/// One that has never answered may not exist yet.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let mut found = Vec::new();
    let mut unheard: VecMap<String, Vec<String>> = VecMap::new();
    for node in &observed.nodes {
        for address in node.addresses("CLUSTER_ADDRESSES") {
            let Some(dial) = node.dials.get(&address) else { continue };
            let name = node_id_at(observed, &address);
            let reaches = |other: &NodeObservation| {
                let dial = other.dials.get(&address);
                name.as_ref() == Some(&other.node)
                    || dial.is_some_and(|dial| dial.class == DialClass::Ok)
            };
            if observed.nodes.iter().any(reaches) {
                continue;
            }
            let said = format!("{} connected to {address}: {}", node.node, dial.detail);
            let Some(name) = name else {
                if let Some(ended) = exit_reason::exit_reason_finding(observed, &address, &address)
                {
                    found.push(ended.with_evidence(said));
                    continue;
                }
                if dial.class.is_nobody() || dial.class == DialClass::Timeout {
                    unheard.get_or_default(address).push(said);
                    continue;
                }
                let check =
                    absent_node_finding(observed, &address, &address, dial).with_evidence(said);
                found.push(if dial.class.is_shut() { check } else { check.downgrade_to_warning() });
                continue;
            };
            found.push(absent_node_finding(observed, &name, &address, dial).with_evidence(said));
        }
    }
    // Addresses that the user asked for explicitly are reported individually by another check.
    let is_asked_for = |address: &str| {
        let mut reach = observed.reach.iter().filter(|one| one.address == address);
        reach.any(|one| matches!(one.listed, AddressSource::Endpoint | AddressSource::File))
    };
    unheard.retain(|address, _| !is_asked_for(address));
    found.extend(never_answered_finding(observed, unheard));
    found
}

/// Creates one warning for all addresses that have never answered. It is not a failure, because
/// after all other nodes restart, a stopped node looks like one that never existed.
fn never_answered_finding(
    observed: &Observations,
    unheard: VecMap<String, Vec<String>>,
) -> Option<Check> {
    let addresses: Vec<String> = unheard.keys().cloned().collect();
    let first = addresses.first()?;
    let lists = |node: &&NodeObservation| {
        node.addresses("CLUSTER_ADDRESSES").iter().any(|address| addresses.contains(address))
    };
    let listing: Vec<String> =
        observed.nodes.iter().filter(lists).map(|node| node.node.clone()).collect();
    let text = format!(
        "nothing has answered at {} since the other nodes started",
        format_list(&addresses)
    );
    let check = Check::warn(CheckId::NodesRun, text)
        .at(first)
        .with_evidence_lines(unheard.into_values().flatten())
        .with_fix(format!(
            "start the nodes there; if there are none, correct or delete the addresses in \
                 CLUSTER_ADDRESSES of {}",
            format_list(&listing)
        ));
    Some(add_container_state(observed, first, check))
}
