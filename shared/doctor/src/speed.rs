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
pub(super) fn attribute_to_cpu(checks: &mut Vec<Check>) {
    let starved = checks.iter().filter(|check| check.id == CheckId::Cpu);
    let starved: Vec<_> = starved.map(|check| check.node.clone()).collect();
    if starved.is_empty() {
        return;
    }
    let is_slowness = |check: &mut Check| {
        // Each node times its own flushes, which another node's CPU cannot delay.
        let is_unrelated = check.id == CheckId::DiskSpeed && !starved.contains(&check.node);
        check.status == Status::Warn && OF_SPEED.contains(&check.id) && !is_unrelated
    };
    let effects = checks.extract_if(.., is_slowness).map(|check| check.summary).collect();
    if let Some(cause) = checks.iter_mut().find(|check| check.id == CheckId::Cpu) {
        cause.add_new_evidence(effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_cpu_time_explains_only_the_slow_disk_of_the_same_node() {
        let warning = |id, node: &str| Check::warn(id, format!("at {node}")).at(node);
        let mut checks = vec![
            warning(CheckId::Cpu, "m2"),
            warning(CheckId::DiskSpeed, "m1"),
            warning(CheckId::DiskSpeed, "m2"),
            warning(CheckId::FollowerAcks, "m3"),
        ];
        attribute_to_cpu(&mut checks);
        let left: Vec<_> = checks.iter().map(|check| (check.id, check.node.as_deref())).collect();
        assert_eq!(left, [(CheckId::Cpu, Some("m2")), (CheckId::DiskSpeed, Some("m1"))]);
    }
}
