//! Detects nodes that use the same NODE_ID.

use dsync_core::problem::{CheckId, Fix};

use super::super::Check;
use super::super::dial::{AddressSource, DialResult};
use super::super::observations::Observations;

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let mut found = Vec::new();
    for (at, node) in observed.nodes.iter().enumerate() {
        let mut earlier = observed.nodes.iter().take(at);
        if let Some(twin) = earlier.find(|other| other.node == node.node && other.run != node.run) {
            // Blame the node that started later, because the other one had the name first.
            let later = if twin.uptime_ms < node.uptime_ms { twin } else { node };
            let said = [twin, node].map(|one| {
                let source = one.sources.get("NODE_ID").map_or("NODE_ID", String::as_str);
                format!("{} answers as {} ({source}), process {}", one.reached, one.node, one.run.1)
            });
            found.push(duplicate_id_finding(&node.node, &later.address).with_evidence_lines(said));
        }
    }
    let files = observed.reach.iter().filter(|one| one.listed == AddressSource::File);
    let files: Vec<&DialResult> = files.collect();
    for one in &files {
        // Detect two node files with the same NODE_ID when only one of their nodes is running.
        let has_name = |other: &&&DialResult| other.node == one.node && other.dial.node == one.node;
        let first = files.iter().find(has_name).filter(|_| one.dial.class.is_nobody());
        if let Some((name, first)) = one.node.as_ref().zip(first) {
            let said = format!(
                "the node files for {} and {} have the same NODE_ID",
                first.address, one.address
            );
            found.push(duplicate_id_finding(name, &one.address).with_evidence(said));
        }
    }
    found
}

/// Creates the finding for a node at `address` that uses the NODE_ID of another node.
pub(super) fn duplicate_id_finding(name: &str, address: &str) -> Check {
    Check::fail(CheckId::UniqueNodeId, format!("two nodes have the NODE_ID {name}"))
        .at(name)
        .with_fix(Fix::start(format!(
            "give the node at {address} its own NODE_ID, and a new, empty DATA_DIR if that is set"
        )))
}
