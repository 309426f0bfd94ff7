//! Nodes that are not in the cluster of their peers: left out when it formed, renamed, or with a
//! different advertised address.

use dsync_core::problem::{CheckId, DialClass, Fix};

use super::observations::{NodeObservation, Observations};
use super::raft::Group;
use super::{Check, format_list};

/// Checks that the nodes of `group` are members of its cluster.
pub(super) fn checks(observed: &Observations, group: &Group<'_>, led: bool) -> Vec<Check> {
    if group.is_forming() {
        return check_advertised_addresses(group);
    }
    let outside = group.nodes.iter().filter(|(node, raft)| {
        raft.voters.is_empty() && !group.voters.contains(&node.node) && !group.voters.is_empty()
    });
    let outside: Vec<&NodeObservation> = outside.map(|(node, _)| *node).collect();
    let mut found: Vec<Check> = check_incomplete_formation(group, &outside).into_iter().collect();
    if found.is_empty() {
        found.extend(outside.into_iter().map(|node| non_member_finding(group, node)));
    }
    let mute = check_missing_raft_status(observed, group);
    found.extend(
        mute.into_iter().map(|check| if led { check.downgrade_to_warning() } else { check }),
    );
    found
}

/// Reports nodes that formed a cluster without the others because their lists were incomplete.
/// Completing the lists later does not change the cluster's members.
fn check_incomplete_formation(group: &Group<'_>, outside: &[&NodeObservation]) -> Option<Check> {
    let has = |one: &NodeObservation, other: &NodeObservation| one.peers().contains(&other.address);
    let lacks = |node: &NodeObservation| !outside.iter().any(|other| has(node, other));
    // If a member is missing, one of the others may be this member under a new name.
    let is_whole = group.missing_voters().is_empty();
    let is_founder = |node: &NodeObservation| {
        let is_small = is_whole && group.voters.len() <= node.peers().len();
        group.voters.contains(&node.node)
            && outside.iter().any(|other| !other.has_join_setting() && has(other, node))
            && (lacks(node) || is_small)
    };
    let founders = group.nodes.iter().map(|(node, _)| *node);
    let founders = founders.filter(|node| !node.has_join_setting() && is_founder(node));
    let founders: Vec<&NodeObservation> = founders.collect();
    // A node outside a cluster of three or more voters is a later addition, not a forgotten
    // founder.
    let is_complete = group.voters.len() >= 3 && outside.len() < group.voters.len();
    let first = founders.first().filter(|_| !is_complete)?;
    let names = |nodes: &[&NodeObservation]| {
        format_list(&nodes.iter().map(|node| node.node.clone()).collect::<Vec<_>>())
    };
    let addresses: Vec<String> = outside.iter().map(|node| node.address.clone()).collect();
    let inside = names(&founders);
    let others = names(outside);
    let add = format!("dsctl cluster add {}", addresses.join(" "));
    let fix = if founders.iter().any(|node| lacks(node)) {
        format!("{add}; then add {} to PEER_ADDRESSES of {inside}", addresses.join(","))
    } else {
        add
    };
    let said = founders
        .iter()
        .map(|node| format!("PEER_ADDRESSES of {}: {}", node.node, list_or_none(&node.peers())));
    let text = format!("{inside} formed a cluster without {others}");
    let check = Check::fail(CheckId::Membership, text)
        .at(&first.node)
        .with_evidence_lines(said)
        .with_fix(fix);
    let members: Vec<String> = group.voters.iter().cloned().collect();
    Some(
        check
            .with_evidence(format!("members of its cluster: {}", format_list(&members)))
            .with_evidence(format!("PEER_ADDRESSES of {others} name {inside}")),
    )
}

fn list_or_none(all: &[String]) -> String {
    if all.is_empty() { "none".to_owned() } else { format_list(all) }
}

/// Creates the finding for a node that the cluster does not know, probably a renamed member.
fn non_member_finding(group: &Group<'_>, node: &NodeObservation) -> Check {
    let name = &node.node;
    let voters: Vec<String> = group.voters.iter().cloned().collect();
    let missing = group.missing_voters();
    let text = format!("{name} is not a member of the cluster of {}", format_list(&voters));
    let fix = match missing.as_slice() {
        [former] => {
            Fix::restart(format!("NODE_ID={former} for {name}: the cluster knows it by that name"))
        }
        [] => format!("dsctl cluster add {}; or stop {name}", node.address).into(),
        several => format!("give {name} its old NODE_ID, one of {}", several.join(", ")).into(),
    };
    let mut check = Check::fail(CheckId::Membership, text).at(name).with_fix(fix);
    if !missing.is_empty() {
        check = check.with_evidence(format!("no node answers as {}", format_list(&missing)));
    }
    check.with_evidence(format!("{name} has no data of that cluster"))
}

/// Reports nodes that advertise an address that the others do not use. Their member lists then
/// differ, although `PEER_ADDRESSES` is correct.
fn check_advertised_addresses(group: &Group<'_>) -> Vec<Check> {
    let mut found = Vec::new();
    for (node, raft) in &group.nodes {
        let others = || group.nodes.iter().filter(|(other, _)| other.node != node.node);
        let leads_here = |other: &NodeObservation| {
            let mut dials = other.dials.iter();
            let it = dials.find(|(_, dial)| {
                dial.class == DialClass::Ok && dial.node.as_deref() == Some(&*node.node)
            });
            it.map(|(address, _)| address.clone())
        };
        let called = others().find_map(|(other, _)| Some((other, leads_here(other)?)));
        let differs = others().any(|(_, other)| other.fingerprint != raft.fingerprint);
        let Some((by, name)) = called.filter(|(_, name)| *name != node.address && differs) else {
            continue;
        };
        let text = format!("{} advertises {}, but the others use {name}", node.node, node.address);
        found.push(
            Check::fail(CheckId::AdvertisedAddress, text)
                .at(&node.node)
                .with_evidence(format!(
                    "PEER_ADDRESSES of {} has {name}, which leads to {}",
                    by.node, node.node
                ))
                .with_fix(Fix::restart(format!("NODE_ADVERTISE={name} for {}", node.node))),
        );
    }
    found
}

/// Reports voters that answer, but do not report their Raft state in time.
fn check_missing_raft_status(observed: &Observations, group: &Group<'_>) -> Vec<Check> {
    let missing = group.missing_voters();
    let mute = observed.nodes.iter().filter(|node| {
        node.role == group.role && node.raft.is_empty() && missing.contains(&node.node)
    });
    mute.map(|node| {
        let name = &node.node;
        let check = Check::fail(
            CheckId::DiskHangs,
            format!("{name} is reachable, but does not report its Raft status"),
        );
        Check { is_vague: true, ..check }
            .at(name)
            .with_evidence(format!(
                "{name} answered the greeting, but did not report the state of its log within a \
                 second"
            ))
            .with_fix(format!(
                "check the disk and CPU load of the machine of {name} (iostat -x, top)"
            ))
    })
    .collect()
}
