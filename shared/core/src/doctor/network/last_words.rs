//! Nodes that have said why they ended: to other nodes, on this machine, or in the log of their container.

use std::collections::{BTreeMap, BTreeSet};

use super::super::observations::{NodeObservation, Observations};
use super::super::problem::{Departure, cause_and_advice};
use super::super::{Check, replicas};
use super::{twins, who};
use crate::config::spelt;
use crate::raft::replicas::CONTRADICTED;

/// The time between two questions to a node, by which the ages in its answers may differ.
const SKEW_MS: u64 = 3_000;

/// The last words of the node that is missed at an address.
pub(super) fn of<'a>(
    observed: &'a Observations,
    name: &str,
    address: &str,
) -> Option<&'a Departure> {
    let latest = |is_it: &dyn Fn(&Departure) -> bool| {
        observed.departures.iter().filter(|one| is_it(one)).min_by_key(|one| one.ms_ago)
    };
    let is_running = |one: &Departure| observed.nodes.iter().any(|node| node.node == one.node);
    let missing =
        observed.nodes.iter().find(|node| node.peers().iter().any(|peer| peer == address));
    // Another node has tried to take this port, which says nothing of its owner.
    let is_intruder = |one: &Departure| {
        let has_other_role = missing.is_some_and(|node| node.role != one.role);
        (Departure::is_displaced(&one.why) || has_other_role)
            && !is_running(one)
            && ![address, &one.node].contains(&name)
    };
    latest(&|one| spelt(&one.address) == spelt(address) && !is_intruder(one))
        .or_else(|| latest(&|one| one.node == name))
        .or_else(|| stray(observed, missing?, (name, address)))
}

/// With a wrong port, a node has told of another address. Then it is one that `node` misses, if as many have
/// ended as are missed, and none of them was heard since.
fn stray<'a>(
    observed: &'a Observations,
    node: &NodeObservation,
    (name, address): (&str, &str),
) -> Option<&'a Departure> {
    let is_stray = |one: &&Departure| {
        let is_listed = observed.nodes.iter().any(|node| node.dials.contains_key(&one.address));
        let is_taken = who(observed, &one.address).is_some_and(|there| there != one.node);
        let was_heard =
            node.heard_ms_ago.get(address).is_some_and(|ago| ago + SKEW_MS < one.ms_ago);
        observed.nodes.iter().all(|node| node.node != one.node)
            && (is_taken || !is_listed)
            && (one.role == node.role && !was_heard)
            && (name == address || one.node == Departure::UNNAMED)
    };
    let strays: BTreeMap<&str, &Departure> =
        observed.departures.iter().filter(is_stray).map(|one| (one.node.as_str(), one)).collect();
    let is_down = |peer: &String| node.dials.get(peer).is_some_and(|dial| dial.class.is_nobody());
    let missed: BTreeSet<String> = node.peers().into_iter().filter(is_down).collect();
    // Names and addresses are usually numbered alike.
    let mut pairs = missed.iter().zip(strays.values()).filter(|_| missed.len() == strays.len());
    pairs.find(|(missed, _)| *missed == address).map(|(_, words)| *words)
}

/// The finding for the node that is missed at an address, if it has said why.
pub(super) fn finding(observed: &Observations, name: &str, address: &str) -> Option<Check> {
    let container = observed.containers.iter().find(|one| one.is_at(address));
    let logged = container.and_then(super::super::ContainerObservation::last_words);
    let words = of(observed, name, address);
    let why = words.map(|words| words.why.as_str()).or(logged.as_deref())?;
    let told = words.map(|words| words.node.as_str()).filter(|told| *told != Departure::UNNAMED);
    let ago = words.map_or(String::new(), |words| format!(" {} s ago", words.ms_ago / 1_000));
    let said = format!("the node at {address} ended{ago}: {why}");
    let is_twin = |told: &&str| observed.nodes.iter().any(|node| node.node == *told);
    if let Some(told) = told.filter(is_twin).filter(|_| Departure::is_displaced(why)) {
        return Some(twins::finding(told, address).because(said));
    }
    let name = told.filter(|told| name == address && !is_twin(told)).unwrap_or(name);
    let (cause, advice) = cause_and_advice(why);
    let at = |words: &Departure| observed.nodes.iter().find(|node| node.address == words.address);
    let fix = match (words.and_then(at), advice) {
        _ if why.contains(CONTRADICTED) => replicas::renew(name),
        // Its own advice is to take the name in the folder, which is taken.
        _ if observed
            .nodes
            .iter()
            .any(|node| why.contains(&format!("belongs to node {:?}", node.node))) =>
        {
            format!(
                "give {name} a DATA_DIR of its own; if this one is a copy of the other node's, move it \
             away, and start {name} without: it gets its data from the leader"
            )
        }
        (Some(other), _) if Departure::is_displaced(why) => {
            let port = address.rsplit(':').next().unwrap_or_default();
            format!(
                "{name} has the port of {}: start it with NODE_PORT={port} (a variable overrides its file)",
                other.node
            )
        }
        (_, Some(advice)) if advice.contains("start ") => format!("{name}: {advice}"),
        (_, Some(advice)) => format!("{name}: {}; then start it", advice.trim_end_matches('.')),
        (_, None) => format!("correct that, then start {name}"),
    };
    let where_ = if name == address { String::new() } else { format!(" ({address})") };
    let check = Check::fail("DS-NET-017", format!("{name}{where_} is down: {cause}"));
    Some(check.at(name).because(said).fix(fix))
}
