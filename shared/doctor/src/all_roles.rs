//! Diagnoses nodes that run all roles.
//!
//! Such a node is observed once for each role. The rules about machines see it once, through
//! [`machines`]. The rules about Raft groups see each role.

use dsync_core::node::Role;
use dsync_core::problem::{CheckId, DialClass, PEERS_IN_FORCE};

use super::observations::{NodeObservation, Observations};
use super::{Check, Status, Subject, format_list};

/// Returns the observations with one entry for each process.
pub(super) fn machines(all: &Observations) -> Observations {
    let mut machines = Observations { nodes: Vec::new(), reach: Vec::new(), ..all.clone() };
    for node in &all.nodes {
        match machines.nodes.iter_mut().find(|known| known.is_same_process(node)) {
            Some(known) => add_role(known, node),
            None => machines.nodes.push(node.clone()),
        }
    }
    if !all.has_all_roles() {
        return Observations { reach: all.reach.clone(), ..machines };
    }
    // The rules compare the roles of peers, so all processes with every role get the same one.
    for node in machines.nodes.iter_mut().filter(|node| node.has_all_roles()) {
        node.role = Role::Lock;
    }
    machines.exits.iter_mut().for_each(|exit| exit.role = Role::Lock);
    for dialed in &all.reach {
        if machines.reach.iter().all(|known| known.address != dialed.address) {
            machines.reach.push(dialed.clone());
        }
    }
    machines.reach.iter_mut().for_each(|one| one.role = one.role.and(Some(Role::Lock)));
    machines
}

/// Adds what another role of the same process has observed. Of two results, the worse one is kept.
fn add_role(machine: &mut NodeObservation, role: &NodeObservation) {
    let mut peers = machine.peers();
    let further: Vec<String> = role.peers().into_iter().filter(|it| !peers.contains(it)).collect();
    if !further.is_empty() {
        peers.extend(further);
        machine.settings.insert(PEERS_IN_FORCE.to_owned(), peers.join(","));
    }
    for (key, value) in &role.settings {
        machine.settings.entry(key.clone()).or_insert_with(|| value.clone());
    }
    for (address, dial) in &role.dials {
        if machine.dials.get(address).is_none_or(|known| known.class == DialClass::Ok) {
            machine.dials.insert(address.clone(), dial.clone());
        }
    }
    for (address, look_up) in &role.look_ups {
        machine.look_ups.entry(address.clone()).or_insert_with(|| look_up.clone());
    }
    match (machine.raft.last_mut(), role.latest_raft_state()) {
        (Some(known), Some(raft)) => known.fsync_p99_us = known.fsync_p99_us.max(raft.fsync_p99_us),
        (None, _) => machine.raft.clone_from(&role.raft),
        (Some(_), None) => {}
    }
    machine.problems.extend(role.problems.iter().cloned());
    machine.redis = machine.redis.take().or_else(|| role.redis.clone());
    machine.container = machine.container.or(role.container);
    machine.disk_free = machine.disk_free.or(role.disk_free);
    machine.clock_ahead_ms = machine.clock_ahead_ms.or(role.clock_ahead_ms);
}

fn key(check: &Check) -> (CheckId, Status, Option<&str>) {
    (check.id, check.status, check.node.as_deref())
}

/// Reports once what several roles have found about the same node, and names the roles unless all
/// have found it.
pub(super) fn merge_node_findings(observed: &Observations, all: Vec<(Role, Check)>) -> Vec<Check> {
    let is_shared = |check: &Check| {
        check.is_finding()
            && matches!(check.subject, Subject::Node(_))
            && observed
                .nodes
                .iter()
                .any(|node| node.has_all_roles() && check.node.as_ref() == Some(&node.node))
    };
    let mut found: Vec<(Check, Vec<Role>)> = Vec::new();
    for (role, check) in all {
        let same = found.iter_mut().find(|(old, _)| is_shared(old) && key(old) == key(&check));
        let Some((old, roles)) = same.filter(|_| is_shared(&check)) else {
            found.push((check, vec![role]));
            continue;
        };
        if check.summary != old.summary {
            old.add_new_evidence(vec![format!("{role}: {}", check.summary)]);
        }
        old.add_new_evidence(check.evidence);
        if !roles.contains(&role) {
            roles.push(role);
        }
    }
    let with_roles = |(mut check, roles): (Check, Vec<Role>)| {
        if is_shared(&check) && roles.len() < Role::ALL.len() {
            let roles: Vec<String> = roles.iter().map(Role::to_string).collect();
            check.summary = format!("{} (role: {})", check.summary, format_list(&roles));
        }
        check
    };
    found.into_iter().map(with_roles).collect()
}

/// Merges a finding that all three Raft groups share, such as a missing majority, into one.
pub(super) fn merge_group_findings(checks: &mut Vec<Check>) {
    let of_locks =
        checks.iter().filter(|it| it.is_finding() && it.subject == Subject::Group(Role::Lock));
    for first in of_locks.cloned().collect::<Vec<_>>() {
        let is_twin = |it: &Check| {
            matches!(it.subject, Subject::Group(Role::Queue | Role::Cache))
                && key(it) == key(&first)
        };
        if checks.iter().filter(|it| is_twin(it)).count() == 2 {
            let twins: Vec<String> =
                checks.extract_if(.., |it| is_twin(it)).map(|it| it.summary).collect();
            if let Some(kept) = checks.iter_mut().find(|it| **it == first) {
                kept.summary.push_str(" (likewise for jobs and the cache)");
                kept.evidence.extend(twins);
            }
        }
    }
}
