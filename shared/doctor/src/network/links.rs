//! Broken connections between nodes: firewalls, routes, cables.

use dsync_core::node::is_loopback;
use dsync_core::problem::{CheckId, DialClass, Fix};

use super::super::Check;
use super::super::dial::Dial;
use super::super::observations::{NodeObservation, Observations};

/// Reports a peer that is running, but that `node` cannot reach at the address `peer`.
pub(super) fn check_blocked_link(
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
        // If several nodes cannot reach the peer, blame the peer instead of them.
        let check = Check::fail(
            CheckId::NodesReachEachOther,
            format!("no other node can reach {name}, which is running"),
        );
        let port = peer.rsplit_once(':').map_or(peer, |(_, port)| port);
        let fix = format!(
            "allow connections to {peer}: check the firewall of {name} (port {port}), its \
             NODE_HOST, and the host name in {peer}"
        );
        return Some(
            check
                .at(name)
                .with_evidence(format!("{name} answers at {}", itself.reached))
                .with_fix(fix),
        );
    }
    let text = format!("{} cannot reach {name}, which is running", node.node);
    let by = by.map_or_else(
        || format!("{name} answers dsctl"),
        |by| format!("{} reaches {peer}", by.node),
    );
    let fix = format!("check firewalls, routes and host names between {} and {peer}", node.node);
    Some(
        Check::fail(CheckId::NodesReachEachOther, text)
            .at(&node.node)
            .with_evidence(by)
            .with_fix(fix),
    )
}

/// Creates the finding for a connection timeout. Packets must be getting lost, because the
/// operating system would still accept connections for a hung process.
pub(super) fn dropped_packets_finding(name: &str, where_: &str, address: &str) -> Check {
    let text = format!("no reply from {name}{where_}: packets are dropped, or its machine is off");
    Check::fail(CheckId::NodesAnswer, text).with_fix(format!(
        "check that the machine of {name} is running, and that its firewall allows {address} \
         (iptables -L -n, nft list ruleset)"
    ))
}

/// Creates the finding for an address to which there is no route.
pub(super) fn no_route_finding(name: &str, where_: &str, address: &str) -> Check {
    Check::fail(CheckId::NodesReachEachOther, format!("there is no route to {name}{where_}"))
        .with_fix(format!(
            "check the network of the machines: cables, interfaces, and the route to {address} (ip \
         route get)"
        ))
}

/// Reports a node that its peers reach at the address in their lists, but not at the address that
/// it advertises.
pub(super) fn check_advertised_address(
    observed: &Observations,
    node: &NodeObservation,
) -> Option<Check> {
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
    // Before the cluster has formed, the comparison of member lists reports this problem.
    let has_formed = node.latest_raft_state().is_none_or(|raft| !raft.voters.is_empty());
    ((is_inside || is_lost) && has_formed).then(|| {
        let text = format!("{name} advertises {told}, where the other nodes do not find it");
        let check = Check::fail(CheckId::AdvertisedAddress, text).at(name);
        let check = check.with_evidence(format!("{} reaches it at {listed}", by.node));
        check.with_fix(Fix::restart(format!("NODE_ADVERTISE={listed} for {name}")))
    })
}
