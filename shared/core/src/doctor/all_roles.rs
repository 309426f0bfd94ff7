//! Diagnoses nodes that run all roles.
//!
//! The rules identify nodes by name and address, which the roles of such a node share. The rules
//! therefore run once per role, and duplicate findings are merged.

use super::dial::DialResult;
use super::observations::Observations;
use super::{Check, Status, Subject, format_list};
use crate::node::Role;

/// Returns the observations that concern `role`.
fn observations_for_role(all: &Observations, role: Role) -> Observations {
    let mut one = all.clone();
    one.nodes.retain(|node| node.role == role);
    one.probes.retain(|probe| probe.role == role);
    one.upgrades.retain(|upgrade| upgrade.role == role);
    one.exits.iter_mut().for_each(|exit| exit.role = role);
    one.reach.clear();
    let (own, others): (Vec<_>, Vec<_>) = all.reach.iter().partition(|it| it.role == Some(role));
    for dialed in own.into_iter().chain(others) {
        if one.reach.iter().all(|known| known.address != dialed.address) {
            one.reach.push(DialResult { role: dialed.role.map(|_| role), ..dialed.clone() });
        }
    }
    // The test writes cover all Raft groups, so keep them for one role only.
    one.write.take_if(|_| role != Role::Lock);
    one.queues.take_if(|_| role != Role::Queue);
    one.cache.take_if(|_| role != Role::Cache);
    one
}

fn dedup_key(check: &Check) -> (&str, Status, Option<&str>) {
    (check.id, check.status, check.node.as_deref())
}

/// Returns whether two texts are equal after removing the words that are numbers or role names.
pub fn eq_ignoring_roles_and_numbers(one: &str, other: &str) -> bool {
    let is_fixed = |word: &&str| Role::parse(word).is_none() && word.parse::<f64>().is_err();
    one.split(' ').filter(is_fixed).eq(other.split(' ').filter(is_fixed))
}

/// Merges a finding that all three Raft groups share, such as a missing majority, into one.
pub(super) fn merge_findings_across_roles(checks: &mut Vec<Check>) {
    let of_locks =
        checks.iter().filter(|it| it.is_finding() && it.subject == Subject::Group(Role::Lock));
    for first in of_locks.cloned().collect::<Vec<_>>() {
        // DS-WRITE-007 is matched without its summary, which lists different probe steps for each
        // role.
        let is_twin = |it: &Check| {
            matches!(it.subject, Subject::Group(Role::Queue | Role::Cache))
                && dedup_key(it) == dedup_key(&first)
                && (it.id == "DS-WRITE-007"
                    || eq_ignoring_roles_and_numbers(&it.summary, &first.summary))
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

/// Runs `rules` once for each role, and merges duplicate results.
pub(super) fn checks(
    observed: &Observations,
    rules: fn(&Observations) -> Vec<Check>,
) -> Vec<Check> {
    let mut found: Vec<(Check, Vec<String>)> = Vec::new();
    for role in Role::ALL {
        for mut check in rules(&observations_for_role(observed, role)) {
            let is_same = |(old, roles): &&mut (Check, Vec<String>)| {
                // Each role measures the node's disk and connections separately, so the same
                // finding can appear with different numbers.
                let is_measured_again = matches!(check.subject, Subject::Node(_))
                    && check.is_finding()
                    && !roles.contains(&role.to_string())
                    && eq_ignoring_roles_and_numbers(&old.summary, &check.summary);
                dedup_key(old) == dedup_key(&check)
                    && (old.summary == check.summary || is_measured_again)
            };
            let Some((old, roles)) = found.iter_mut().find(is_same) else {
                found.push((check, vec![role.to_string()]));
                continue;
            };
            check.evidence.retain(|line| !old.evidence.contains(line));
            if check.summary != old.summary {
                old.evidence.push(format!("{role}: {}", check.summary));
            }
            old.evidence.extend(check.evidence);
            roles.push(role.to_string());
        }
    }
    let with_roles = |(mut check, roles): (Check, Vec<String>)| {
        let is_of_a_node = matches!(check.subject, Subject::Node(_));
        if check.is_finding() && is_of_a_node && roles.len() < Role::ALL.len() {
            check.summary = format!("{} (role: {})", check.summary, format_list(&roles));
        }
        check
    };
    let found: Vec<Check> = found.into_iter().map(with_roles).collect();
    let is_superseded = |check: &Check| {
        let mut alike = found.iter().filter(|other| other.id == check.id);
        match check.status {
            Status::Skip => alike.any(|other| other.status != Status::Skip),
            Status::Pass if check.subject == Subject::Whole => alike.any(Check::is_finding),
            Status::Pass | Status::Unknown | Status::Warn | Status::Fail => false,
        }
    };
    found.iter().filter(|check| !is_superseded(check)).cloned().collect()
}
