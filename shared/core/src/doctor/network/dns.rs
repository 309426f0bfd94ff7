//! Lookups of host names: slow or failing name servers.

use std::fmt;

use super::super::Check;
use super::super::dial::{Dial, DialClass};
use super::super::observations::{NodeObservation, Observations};

/// A lookup that takes this long is slow: a healthy name server needs a few milliseconds.
const SLOW_MS: u64 = 300;

const TOOK: &str = "the look-up of the name took ";
const RUNNING: &str = "the look-up of the name has no answer after ";
const FAILED: &str = "the look-up of the name failed after ";

/// The result of a DNS lookup, with its duration in milliseconds.
///
/// It is encoded in the detail text of a dial report, whose wire format cannot get another field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookUp {
    /// It has found addresses.
    Took(u64),
    /// It has not ended yet.
    Running(u64),
    /// It has failed, for this reason.
    Failed(u64, String),
}

impl fmt::Display for LookUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Took(ms) => write!(f, "{TOOK}{ms} ms"),
            Self::Running(ms) => write!(f, "{RUNNING}{ms} ms"),
            Self::Failed(ms, why) => write!(f, "{FAILED}{ms} ms ({why})"),
        }
    }
}

/// The milliseconds after these words in the details.
fn ms_after(words: &str, dial: &Dial) -> Option<u64> {
    dial.detail.split_once(words)?.1.split_once(" ms")?.0.parse().ok()
}

fn fix(node: &NodeObservation, address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    format!(
        "check DNS on the machine of {}: the name servers in /etc/resolv.conf, and `time getent \
         hosts {host}`",
        node.node
    )
}

/// A running node whose name `node` cannot resolve.
pub(super) fn unresolved(node: &NodeObservation, (peer, name): (&str, &str)) -> Check {
    let text = format!("{} cannot resolve the host name of {name}, which is running", node.node);
    Check::fail("DS-NET-013", text).at(&node.node).fix(fix(node, peer))
}

/// Checks the lookups of nodes that answer. The name of a node that is down may have been removed.
pub(super) fn checks(observed: &Observations, found: &[Check]) -> Vec<Check> {
    let mut checks = Vec::new();
    let mut slowest = None;
    for node in &observed.nodes {
        for (address, dial) in node.dials.iter().filter(|(_, dial)| dial.class == DialClass::Ok) {
            let ms = ms_after(TOOK, dial).or_else(|| ms_after(RUNNING, dial));
            slowest = slowest.max(ms);
            let how = if ms_after(FAILED, dial).is_some() {
                "fails"
            } else if ms >= Some(SLOW_MS) {
                "is slow"
            } else {
                continue;
            };
            let text = format!("DNS {how} at {}, which uses the last known addresses", node.node);
            let said = format!("{} connected to {address}: {}", node.node, dial.detail);
            let check = Check::warn("DS-NET-013", text).at(&node.node);
            checks.push(check.because(said).fix(fix(node, address)));
        }
    }
    let is_clean = checks.is_empty() && found.iter().all(|check| check.id != "DS-NET-013");
    if let Some(ms) = slowest.filter(|_| is_clean) {
        let text = format!("host names resolve: the slowest look-up took {ms} ms");
        checks.push(Check::pass("DS-NET-013", text));
    }
    checks
}
