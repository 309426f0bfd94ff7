//! Broken connections between nodes: firewalls, routes, cables.

use super::super::Check;
use super::super::observations::{DialClass, NodeObservation, Observations};
use crate::raft::stall::LARGE_PACKETS_LOST;

/// A running node that `node` cannot reach at that address.
pub(super) fn closed(
    observed: &Observations,
    node: &NodeObservation,
    (peer, name): (&str, &str),
) -> Option<Check> {
    let others =
        || observed.nodes.iter().filter(|other| other.node != node.node && other.node != name);
    let dialed = |other: &NodeObservation| Some(other.dials.get(peer)?.class);
    let by = others().find(|other| dialed(other) == Some(DialClass::Ok));
    let itself = observed.nodes.iter().find(|other| other.address == peer);
    if by.is_none() && itself.is_none() {
        return None;
    }
    if let (None, Some(itself), true) = (by, itself, others().any(|other| dialed(other).is_some()))
    {
        // If several nodes cannot reach it, it is at fault, not the others.
        let check =
            Check::fail("DS-NET-009", format!("no other node can reach {name}, which is running"));
        let port = peer.rsplit_once(':').map_or(peer, |(_, port)| port);
        let fix = format!(
            "allow connections to {peer}: check the firewall of {name} (port {port}), its \
             NODE_HOST, and the host name in {peer}"
        );
        return Some(
            check.at(name).because(format!("{name} answers at {}", itself.reached)).fix(fix),
        );
    }
    let text = format!("{} cannot reach {name}, which is running", node.node);
    let by = by.map_or_else(
        || format!("{name} answers dsctl"),
        |by| format!("{} reaches {peer}", by.node),
    );
    let fix = format!("check firewalls, routes and host names between {} and {peer}", node.node);
    Some(Check::fail("DS-NET-009", text).at(&node.node).because(by).fix(fix))
}

/// A node that could not commit as the leader, because its large packets are lost.
pub(super) fn narrow(node: &NodeObservation) -> Option<Check> {
    let said = node.raft_now()?.problems.iter().find(|why| why.contains(LARGE_PACKETS_LOST))?;
    let name = &node.node;
    let text = format!("large packets from {name} are lost: as the leader, it cannot commit");
    let fix = format!(
        "check the MTU of {name} and of its routes to the other nodes (ip link, tracepath), and \
         that no firewall drops ICMP"
    );
    Some(Check::fail("DS-NET-009", text).at(name).because(format!("{name}: {said}")).fix(fix))
}

/// Packets are lost: for a hanging process, the operating system would still accept connections.
pub(super) fn lost(name: &str, where_: &str, address: &str) -> Check {
    let text = format!("no reply from {name}{where_}: packets are dropped, or its machine is off");
    Check::fail("DS-NET-012", text).fix(format!(
        "check that the machine of {name} is running, and that its firewall allows {address} \
         (iptables -L -n, nft list ruleset)"
    ))
}

/// There is no route.
pub(super) fn none(name: &str, where_: &str, address: &str) -> Check {
    Check::fail("DS-NET-009", format!("there is no route to {name}{where_}")).fix(format!(
        "check the network of the machines: cables, interfaces, and the route to {address} (ip \
         route get)"
    ))
}
