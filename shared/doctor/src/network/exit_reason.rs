//! Finds out why a node exited, from the report that it sent to its peers or saved on this machine,
//! or from its container's log.

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::config::normalize_member_address;
use dsync_core::problem::{CheckId, Condition, ExitReport, Fix, UNNAMED};

use super::super::observations::{NodeObservation, Observations};
use super::super::{Check, format_list, replicas};
use super::{duplicate_ids, node_id_at};
use crate::exit_message::parse_exit_reason_from_log;

/// Tolerance for comparing ages that a node reported in answers to two separate requests.
const SKEW_MS: u64 = 3_000;

/// Returns the exit report of the node that is expected at `address`.
pub(super) fn find_exit_report<'a>(
    observed: &'a Observations,
    name: &str,
    address: &str,
) -> Option<&'a ExitReport> {
    let latest = |is_it: &dyn Fn(&ExitReport) -> bool| {
        observed.exits.iter().filter(|one| is_it(one)).min_by_key(|one| one.ms_ago)
    };
    let is_running = |one: &ExitReport| observed.nodes.iter().any(|node| node.node == one.node);
    let missing =
        observed.nodes.iter().find(|node| node.peers().iter().any(|peer| peer == address));
    // Ignore a different node that failed to take this port: its report says nothing about the
    // owner.
    let is_intruder = |one: &ExitReport| {
        let has_other_role = missing.is_some_and(|node| node.role != one.role);
        (one.reason.condition.is_address_or_data_dir_unavailable() || has_other_role)
            && !is_running(one)
            && ![address, &one.node].contains(&name)
    };
    // Another node may have reused the address of a removed member.
    let is_former =
        |one: &ExitReport| is_from_removed_member(one) && ![address, &one.node].contains(&name);
    latest(&|one| {
        normalize_member_address(&one.address) == normalize_member_address(address)
            && !is_intruder(one)
            && !is_former(one)
    })
    .or_else(|| latest(&|one| one.node == name))
    .or_else(|| find_report_with_wrong_address(observed, missing?, name, address))
}

/// Finds the exit report of a node that reported another address because its port was wrong.
///
/// Such reports are matched to the missing peers of `node` only if their numbers are equal, and the
/// peer has not answered since the exit.
fn find_report_with_wrong_address<'a>(
    observed: &'a Observations,
    node: &NodeObservation,
    name: &str,
    address: &str,
) -> Option<&'a ExitReport> {
    let is_stray = |one: &&ExitReport| {
        let is_listed = observed.nodes.iter().any(|node| node.dials.contains_key(&one.address));
        let is_taken = node_id_at(observed, &one.address).is_some_and(|there| there != one.node);
        let was_heard =
            node.heard_ms_ago.get(address).is_some_and(|ago| ago + SKEW_MS < one.ms_ago);
        observed.nodes.iter().all(|node| node.node != one.node)
            && (is_taken || !is_listed)
            && !is_from_removed_member(one)
            && (one.role == node.role && !was_heard)
            && (name == address || one.node == UNNAMED)
    };
    let strays: BTreeMap<&str, &ExitReport> =
        observed.exits.iter().filter(is_stray).map(|one| (one.node.as_str(), one)).collect();
    let is_down = |peer: &String| node.dials.get(peer).is_some_and(|dial| dial.class.is_nobody());
    let missed: BTreeSet<String> = node.peers().into_iter().filter(is_down).collect();
    // Pair the sorted addresses with the reports in order, because node names and addresses are
    // usually numbered in the same order.
    let mut pairs = missed.iter().zip(strays.values()).filter(|_| missed.len() == strays.len());
    pairs.find(|(missed, _)| *missed == address).map(|(_, words)| *words)
}

/// Returns the finding for the missing node at `address`, if its exit reason is known.
pub(super) fn exit_reason_finding(
    observed: &Observations,
    name: &str,
    address: &str,
) -> Option<Check> {
    let container = observed.containers.iter().find(|one| one.is_at(address));
    let logged = container.and_then(|one| parse_exit_reason_from_log(&one.log));
    let words = find_exit_report(observed, name, address);
    if let Some(words) = words.filter(|words| is_from_removed_member(words)) {
        return Some(removed_member_finding(observed, &words.node, address));
    }
    let reason = words.map(|words| &words.reason).or(logged.as_ref())?;
    let told = words.map(|words| words.node.as_str()).filter(|told| *told != UNNAMED);
    let ago = words.map_or(String::new(), |words| format!(" {} s ago", words.ms_ago / 1_000));
    let said = format!("the node at {address} ended{ago}: {reason}");
    let is_twin = |told: &&str| observed.nodes.iter().any(|node| node.node == *told);
    if let Some(told) =
        told.filter(is_twin).filter(|_| reason.condition.is_address_or_data_dir_unavailable())
    {
        return Some(duplicate_ids::duplicate_id_finding(told, address).with_evidence(said));
    }
    let name = told.filter(|told| name == address && !is_twin(told)).unwrap_or(name);

    let at = |words: &ExitReport| observed.nodes.iter().find(|node| node.address == words.address);
    let fix = match (&reason.condition, words.and_then(at), reason.fix.clone()) {
        (Condition::Diverged, ..) => replicas::resync_fix(name).into(),
        // The node's own advice is to adopt the name stored in the directory, but a running node
        // has it.
        (Condition::DataDirOfNode { node }, ..) if is_twin(&node.as_str()) => Fix::from(format!(
            "give {name} a DATA_DIR of its own; if this one is a copy of the other node's, move \
             it away, and start {name} with an empty one: it gets its data from the leader"
        )),
        (condition, Some(other), _) if condition.is_address_or_data_dir_unavailable() => {
            let port = address.rsplit(':').next().unwrap_or_default();
            Fix::from(format!(
                "{name} has the port of {}: start it with NODE_PORT={port} (a variable overrides its file)",
                other.node
            ))
        }
        (.., Some(fix)) => fix.at(name),
        (.., None) => format!("fix that error, then start {name}").into(),
    };
    let where_ = if name == address { String::new() } else { format!(" ({address})") };
    let check =
        Check::fail(CheckId::NodeExited, format!("{name}{where_} is down: {}", reason.summary));
    Some(check.at(name).with_evidence(said).with_fix(fix))
}

fn is_from_removed_member(words: &ExitReport) -> bool {
    words.reason.condition == Condition::Removed
}

/// Returns the finding for a removed member whose address is still listed. The fix is to remove the
/// address, because starting the member again cannot work.
fn removed_member_finding(observed: &Observations, name: &str, address: &str) -> Check {
    let lists =
        |key: &str, node: &NodeObservation| node.addresses(key).iter().any(|one| one == address);
    let files = ["PEER_ADDRESSES", "CLUSTER_ADDRESSES"].into_iter().filter_map(|key| {
        // Members take their peers from the Raft log. An outdated entry in their PEER_ADDRESSES can
        // stay, because it keeps the removed machine from founding a cluster.
        let counts = |node: &&NodeObservation| {
            key != "PEER_ADDRESSES" || node.peers().iter().any(|it| it == address)
        };
        let nodes = observed.nodes.iter().filter(|node| lists(key, node)).filter(counts);
        let names: Vec<String> = nodes.map(|node| node.node.clone()).collect();
        (!names.is_empty()).then(|| format!("{key} of {}, and from ", format_list(&names)))
    });
    let fix = format!(
        "remove {address} from {}the endpoints and node files of dsctl",
        files.collect::<String>()
    );
    Check::warn(CheckId::NodeExited, format!("{name} ({address}) was removed from its cluster"))
        .at(name)
        .with_fix(fix)
}
