//! Lookups of host names: slow or failing name servers.

use dsync_core::problem::{CheckId, DialClass, LookUp};

use super::super::Check;
use super::super::observations::{NodeObservation, Observations};

/// A lookup that takes this long is slow: a healthy name server needs a few milliseconds.
const SLOW_MS: u64 = 300;

fn dns_fix(node: &NodeObservation, address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    format!(
        "check DNS on the machine of {}: the name servers in /etc/resolv.conf, and `time getent \
         hosts {host}`",
        node.node
    )
}

/// Creates the finding for a running peer whose host name `node` cannot resolve.
pub(super) fn unresolved_host_finding(node: &NodeObservation, peer: &str, name: &str) -> Check {
    let text = format!("{} cannot resolve the host name of {name}, which is running", node.node);
    Check::fail(CheckId::Dns, text).at(&node.node).with_fix(dns_fix(node, peer))
}

/// Checks the lookups of nodes that answer. The name of a node that is down may have been removed.
pub(super) fn checks(observed: &Observations, found: &[Check]) -> Vec<Check> {
    let mut checks = Vec::new();
    let mut slowest = None;
    for node in &observed.nodes {
        let answers =
            |address| node.dials.get(address).is_some_and(|dial| dial.class == DialClass::Ok);
        for (address, look_up) in node.look_ups.iter().filter(|(address, _)| answers(*address)) {
            let how = match look_up {
                LookUp::Failed(..) => "fails",
                LookUp::Took(ms) | LookUp::Running(ms) if *ms >= SLOW_MS => "is slow",
                LookUp::Took(ms) | LookUp::Running(ms) => {
                    slowest = slowest.max(Some(*ms));
                    continue;
                }
            };
            let text = format!("DNS {how} at {}, which uses the last known addresses", node.node);
            let said = format!("{} connected to {address}: {look_up}", node.node);
            let check = Check::warn(CheckId::Dns, text).at(&node.node);
            checks.push(check.with_evidence(said).with_fix(dns_fix(node, address)));
        }
    }
    let is_clean = checks.is_empty() && found.iter().all(|check| check.id != CheckId::Dns);
    if let Some(ms) = slowest.filter(|_| is_clean) {
        let text = format!("host names resolve: the slowest look-up took {ms} ms");
        checks.push(Check::pass(CheckId::Dns, text));
    }
    checks
}
