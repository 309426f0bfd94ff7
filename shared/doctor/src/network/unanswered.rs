//! Detects nodes that complete the handshake but answer no request, because the process hangs or
//! the connection is too slow.

use dsync_core::problem::{CheckId, DialClass};

use super::super::Check;
use super::super::dial::{Dial, DialResult};
use super::super::observations::{NodeObservation, Observations};
use super::node_id_or_address;

/// Returns whether `dsctl` completed the handshake at this address, but got no answer to its
/// request.
pub(super) fn is_silent_after_handshake(one: &DialResult) -> bool {
    let direct = one.silence.as_ref().is_some_and(|silence| silence.through.is_none());
    direct && one.dial.class == DialClass::Ok
}

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    observed.reach.iter().filter_map(|one| check_unanswered_request(observed, one)).collect()
}

fn check_unanswered_request(observed: &Observations, one: &DialResult) -> Option<Check> {
    let address = &one.address;
    let silence = one.silence.as_ref()?;
    // If the handshake failed on the same route, another check reports why.
    let dial: &Dial = match &silence.through {
        None => &one.dial,
        Some(by) => observed.nodes.iter().find(|node| node.node == *by)?.dials.get(address)?,
    };
    if dial.class != DialClass::Ok {
        return None;
    }
    let name = dial.node.clone().unwrap_or_else(|| node_id_or_address(observed, address));
    let answers = |node: &NodeObservation| node.address == *address || node.node == name;
    if observed.nodes.iter().any(answers) {
        return None;
    }
    let text = format!("{name} ({address}) accepts connections, but answers no requests");
    let fix = format!(
        "check the process of {name}: it is suspended, has no CPU time, or its disk \
         hangs; restarting it is safer than kill -CONT; if it works, the network to it is too slow"
    );
    let by = silence.through.as_deref().unwrap_or("dsctl");
    let check = Check::fail(CheckId::NodesAnswer, text).at(&name);
    Some(
        check
            .with_evidence(format!("{by} connected to {address}: {}", dial.detail))
            .with_evidence(format!("{by} asked for its state: {}", silence.why))
            .with_fix(fix),
    )
}
