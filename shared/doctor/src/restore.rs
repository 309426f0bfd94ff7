//! Chooses the fix that restores service soonest when nodes are missing.

use dsync_core::node::same_node;
use dsync_core::problem::{CheckId, Fix};
use dsync_core::text::shell_word;

use super::network::node_id_or_address;
use super::observations::{NodeObservation, Observations, StartableNode};
use super::{Check, Status, Subject, format_list};

/// A voter that was last heard this much earlier than another missing one has a separate outage.
const SEPARATE_MS: u64 = 10_000;

/// Returns the voters of the group of `name` that do not answer, each with the time since any node
/// heard from it, and the size of that group.
fn missing_voters<'a>(observed: &'a Observations, name: &str) -> (Vec<(&'a str, u64)>, usize) {
    let rafts = observed.nodes.iter().filter_map(NodeObservation::latest_raft_state);
    let groups = rafts.filter(|raft| raft.voters.iter().any(|(voter, _)| same_node(voter, name)));
    let all = groups.max_by_key(|raft| raft.committed).map_or(&[][..], |raft| &raft.voters);
    let missing = all.iter().filter(|(voter, _)| observed.nodes.iter().all(|it| it.node != *voter));
    let silence = |address: &String| {
        let heard = observed.nodes.iter().filter_map(|node| node.heard_ms_ago.get(address));
        heard.min().copied().unwrap_or(u64::MAX)
    };
    (missing.map(|(voter, address)| (voter.as_str(), silence(address))).collect(), all.len())
}

/// Returns whether a finding is about a voter that was lost long before the others that are
/// missing, and that is not needed for a majority. Its machine may be gone, while the latest
/// failure is usually easy to undo.
pub(super) fn is_about_earlier_loss(observed: &Observations, check: &Check) -> bool {
    let Subject::Node(name) = &check.subject else { return false };
    let (missing, count) = missing_voters(observed, name);
    let Some(latest) = missing.iter().map(|(_, silence)| *silence).min() else { return false };
    let earlier = missing.iter().filter(|(_, silence)| silence - latest >= SEPARATE_MS);
    2 * (count - earlier.clone().count()) > count
        && earlier.clone().any(|(it, _)| same_node(it, name))
}

/// Returns the advice to remove the voters that `lost` are about, if enough voters would remain.
pub(super) fn removal_advice<'a>(
    observed: &Observations,
    lost: impl Iterator<Item = &'a Check>,
) -> Option<String> {
    let mut names = Vec::new();
    for check in lost {
        let Subject::Node(name) = &check.subject else { continue };
        let (missing, count) = missing_voters(observed, name);
        let voter = missing.iter().find(|(voter, _)| same_node(voter, name));
        let voter = voter.map(|(voter, _)| (*voter).to_owned());
        names.extend(voter.filter(|voter| !names.contains(voter) && count > names.len() + 3));
    }
    let words: Vec<String> = names.iter().map(|name| shell_word(name)).collect();
    (!names.is_empty()).then(|| {
        let (names, verb) = (format_list(&names), if names.len() == 1 { "is" } else { "are" });
        format!("if {names} {verb} gone for good: dsctl cluster remove {}", words.join(" "))
    })
}

/// Returns one fix for all nodes that are down, if they are started by hand.
pub(super) fn start_advice(observed: &Observations, checks: &[Check]) -> Option<Fix> {
    let is_supervised = observed.nodes.iter().any(|node| node.supervisor.is_some());
    if is_supervised || !observed.containers.is_empty() {
        return None;
    }
    let down = checks.iter().filter(|it| it.id == CheckId::NodesRun && it.status == Status::Fail);
    let names: Vec<String> = down.filter_map(|check| check.node.clone()).collect();
    let has_file = |name: &String| {
        let is_it = |it: &StartableNode| node_id_or_address(observed, &it.address) == *name;
        observed.startable.iter().any(is_it)
    };
    let commands = observed.startable.iter().map(|StartableNode { file, role, .. }| {
        let role = role.map_or_default(|role| format!(" --node-type {role}"));
        format!("dsd --env-file {}{role} &", shell_word(file))
    });
    let commands = commands.collect::<Vec<_>>().join(" ");
    let start = match names.as_slice() {
        [] => return None,
        [name] if has_file(name) && observed.startable.len() == 1 => {
            return Some(format!("start {name}: {commands}").into());
        }
        _ if names.iter().all(has_file) => {
            return Some(format!("start the missing nodes: {commands}").into());
        }
        [_] => return None,
        _ => format_list(&names),
    };
    Some(Fix::from(format!(
        "start {start}; if one stops again, the last lines of its log say why; if they are running, \
         correct their NODE_HOST and NODE_PORT"
    )))
}
