//! Replicas whose states differ, as the nodes have found by comparing hashes.

use std::collections::BTreeSet;

use dsync_core::problem::{CheckId, Condition};

use super::raft::Group;
use super::{Check, format_list};

const MANUAL: &str = "docs/operate/recovery.md, \"Replicas that differ\"";

/// Returns instructions for replacing a node's state with that of the others. They start with a
/// backup, because the node may have the only copy of some writes.
pub(super) fn resync_fix(name: &str) -> String {
    format!(
        "save what {name} has (dsctl raft snapshot save --from DATA_DIR FILE); then, while the \
         others have a leader, move its DATA_DIR away and start it: {MANUAL}"
    )
}

/// Names the nodes that differ from a majority, or all that differ if no majority agrees.
pub(super) fn checks(group: &Group<'_>) -> Vec<Check> {
    // A single report covers both nodes, because the other one may be down.
    let mut pairs = BTreeSet::new();
    let mut evidence = Vec::new();
    for (node, _) in &group.nodes {
        for problem in &node.problems {
            let Condition::StateDiffers { member } = &problem.what.condition else { continue };
            let one = node.node.as_str();
            let other = member.as_str();
            pairs.extend([(one, other), (other, one)]);
            evidence.push(format!("{one}: {}", problem.what));
        }
    }
    if pairs.is_empty() {
        return Vec::new();
    }
    let all: BTreeSet<&str> = pairs.iter().map(|(node, _)| *node).collect();
    let is_odd = |node: &str| {
        let others = pairs.iter().filter(|(one, _)| *one == node);
        others.filter(|(_, other)| group.voters.contains(*other)).count() >= group.majority()
    };
    let sound = group.voters.iter().filter(|voter| !is_odd(voter)).count();
    let role = group.role;
    if sound >= group.majority() && pairs.iter().all(|(one, other)| is_odd(one) || is_odd(other)) {
        let finding = |node: &str| {
            let text =
                format!("{node} has a different state than the majority of the {role} nodes");
            Check::fail(CheckId::ReplicasAgree, text)
                .at(node)
                .with_evidence_lines(evidence.clone())
                .with_fix(format!("stop {node}, and {}", resync_fix(node)))
        };
        return all.into_iter().filter(|node| is_odd(node)).map(finding).collect();
    }
    let names: Vec<String> = all.into_iter().map(str::to_owned).collect();
    let text = format!(
        "the states of {} differ, and no state is shared by a majority of the nodes",
        format_list(&names)
    );
    let fix = format!(
        "start the {role} nodes that are down, and run the doctor again; if all are running, \
         choose the state to keep: {MANUAL}"
    );
    vec![Check::fail(CheckId::ReplicasAgree, text).with_evidence_lines(evidence).with_fix(fix)]
}
