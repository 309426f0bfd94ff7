//! Names the cause when a cluster works but is slow: a lossy link, or a lack of CPU time.

use dsync_core::collections::vec_map::VecMap;
use dsync_core::problem::{CheckId, Condition};

use super::observations::Observations;
use super::{Check, Status, format_list};

/// The checks whose warnings say only that something is slow.
const OF_SPEED: [CheckId; 8] = [
    CheckId::PacketLoss,
    CheckId::DiskSpeed,
    CheckId::RedisSpeed,
    CheckId::LeaderDisk,
    CheckId::FollowerAcks,
    CheckId::ClientTimeout,
    CheckId::ClientRequests,
    CheckId::Stalls,
];

/// The longest flush that waiting for a CPU explains: a few periods of a container's CPU quota.
const CPU_DELAY_MAX_US: u64 = 500_000;

/// Reports lost packets at the node that most lossy links have in common.
pub(super) fn check_packet_loss(machines: &Observations) -> Option<Check> {
    let mut links: VecMap<&str, Vec<String>> = VecMap::new();
    let mut evidence: VecMap<(&str, &str), String> = VecMap::new();
    for node in &machines.nodes {
        for problem in &node.problems {
            let Condition::LosesPackets { member } = &problem.what.condition else { continue };
            evidence.insert((&node.node, member), format!("{}: {}", node.node, problem.what));
            for (one, other) in [(&node.node, member), (member, &node.node)] {
                let others = links.get_or_default(one);
                if !others.contains(other) {
                    others.push(other.clone());
                }
            }
        }
    }
    let (node, others) = links.into_iter().max_by_key(|(_, others)| others.len())?;
    let each = if others.len() > 1 { "each of " } else { "" };
    let others = format!("{each}{}", format_list(&others));
    let fix = format!(
        "check the interfaces (ip -s link), the cables and the firewalls between {node} and \
         {others}; mtr shows where the packets are lost"
    );
    let text = format!("packets are lost between {node} and {others}");
    let check = Check::warn(CheckId::PacketLoss, text).at(node).with_fix(fix);
    Some(check.with_evidence_lines(evidence.into_values()))
}

/// Turns the warnings about speed into evidence if a node lacks CPU time. They would send the
/// operator to disks and networks that are in order.
pub(super) fn attribute_to_cpu(machines: &Observations, checks: &mut Vec<Check>) {
    let starved = checks.iter().filter(|check| check.id == CheckId::Cpu);
    let starved: Vec<_> = starved.map(|check| check.node.clone()).collect();
    for node in starved {
        let has_slow_disk = machines.nodes.iter().any(|one| {
            node.as_ref() == Some(&one.node)
                && one.latest_raft_state().is_some_and(|raft| raft.fsync_p99_us > CPU_DELAY_MAX_US)
        });
        let is_slowness = |check: &mut Check| {
            // Each node times its own flushes, which another node's CPU cannot delay.
            let is_unrelated =
                check.id == CheckId::DiskSpeed && (check.node != node || has_slow_disk);
            check.status == Status::Warn && OF_SPEED.contains(&check.id) && !is_unrelated
        };
        let effects = checks.extract_if(.., is_slowness).map(|check| check.summary).collect();
        let is_cause = |check: &&mut Check| check.id == CheckId::Cpu && check.node == node;
        if let Some(cause) = checks.iter_mut().find(is_cause) {
            cause.add_new_evidence(effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::healthy_cluster;

    #[test]
    fn a_lack_of_cpu_time_explains_only_a_slightly_slow_disk_of_the_same_node() {
        let mut machines = healthy_cluster();
        for raft in &mut machines.nodes[2].raft {
            raft.fsync_p99_us = 700_000;
        }
        let warning = |id, node: &str| Check::warn(id, format!("at {node}")).at(node);
        let mut checks = vec![
            warning(CheckId::Cpu, "lock-3"),
            warning(CheckId::Cpu, "lock-2"),
            warning(CheckId::DiskSpeed, "lock-1"),
            warning(CheckId::DiskSpeed, "lock-2"),
            warning(CheckId::DiskSpeed, "lock-3"),
            warning(CheckId::FollowerAcks, "lock-1"),
        ];
        attribute_to_cpu(&machines, &mut checks);
        let left: Vec<_> = checks.iter().map(|it| (it.id, it.node.as_deref().unwrap())).collect();
        let disks = [(CheckId::DiskSpeed, "lock-1"), (CheckId::DiskSpeed, "lock-3")];
        assert_eq!(left, [[(CheckId::Cpu, "lock-3"), (CheckId::Cpu, "lock-2")], disks].concat());
        assert_eq!(checks[1].evidence, ["at lock-2"]);
    }
}
