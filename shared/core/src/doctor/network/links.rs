//! Broken connections between nodes: firewalls, routes, cables.

use super::super::Check;
use super::super::dial::{Dial, DialClass};
use super::super::observations::{NodeObservation, Observations};
use super::is_loopback;
use crate::problem::Fix;

/// A running node that `node` cannot reach at that address.
pub(super) fn closed(
    observed: &Observations,
    node: &NodeObservation,
    peer: &str,
    name: &str,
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

/// A node that its peers reach by their lists, but that tells the others an address at which they do not find it.
pub(super) fn misadvertised(observed: &Observations, node: &NodeObservation) -> Option<Check> {
    let name = &node.node;
    let told = &node.address;
    let leads = |dial: &Dial| dial.class == DialClass::Ok && dial.node.as_ref() == Some(name);
    let others = || observed.nodes.iter().filter(|other| other.node != *name);
    let is_listed = |other: &NodeObservation, address: &String| other.peers().contains(address);
    let (by, listed) = others().find_map(|other| {
        let mut dials = other.dials.iter();
        Some((
            other,
            dials.find(|(at, dial)| leads(dial) && *at != told && is_listed(other, at))?.0,
        ))
    })?;
    let is_inside = node.container == Some(true) && is_loopback(told) && !is_loopback(listed);
    let is_lost =
        others().any(|other| other.dials.get(told).is_some_and(|dial| dial.class.is_nobody()));
    // While no cluster has formed, the lists of members tell the same.
    let has_formed = node.raft_now().is_none_or(|raft| !raft.voters.is_empty());
    ((is_inside || is_lost) && has_formed).then(|| {
        let text = format!("{name} advertises {told}, where the other nodes do not find it");
        let check = Check::fail("DS-NET-018", text).at(name);
        let check = check.because(format!("{} reaches it at {listed}", by.node));
        check.fix(Fix::restart(format!("NODE_ADVERTISE={listed} for {name}")))
    })
}
