//! Checks for slow or full disks, and for nodes that lost their data. Nodes report other disk
//! problems themselves.

use dsync_core::problem::{CheckId, Fix};

use super::clusters::Members;
use super::observations::{NodeObservation, Observations, RaftObservation};
use super::raft::{Group, micros_to_ms};
use super::{Check, format_list};

/// Flushes that take longer than this are slow.
pub(super) const SLOW_FLUSH_US: u64 = 100_000;
/// With less free space than this, a disk counts as full.
const MIN_FREE_DISK_BYTES: u64 = 64 * 1024 * 1024;

/// Reports voters that lost their data. This is a warning if a leader can copy the data back, and a
/// failure otherwise.
pub(super) fn check_lost_data(group: &Group<'_>, led: bool) -> Option<Check> {
    let first = group.wiped.first()?;
    let names = format_list(&group.wiped);
    let lacks = |(node, _): &(&NodeObservation, &RaftObservation)| {
        let dir = node.settings.get("DATA_DIR").map_or(String::new(), |dir| format!(" {dir}"));
        let said = format!(
            "{}: DATA_DIR{dir} is new, and lacks the data that this member had before",
            node.node
        );
        group.wiped.contains(&node.node).then_some(said)
    };
    let said = group.nodes.iter().filter_map(lacks).collect::<Vec<_>>().join("; ");
    let text =
        format!("{names} lost {} data", if group.wiped.len() == 1 { "its" } else { "their" });
    let check = if led {
        Check::warn(CheckId::LostData, format!("{text} and is copying it from the leader"))
            .with_fix("wait until the node is a voter again: dsctl raft peers; if that does not happen, dsctl cluster add ADDRESS adds the node or reports why it cannot")
    } else {
        Check::fail(CheckId::LostData, format!("{text}, and there is no leader to copy it from"))
            .with_fix(
                "if DATA_DIR is relative, start them in the folder in which they ran before; else \
             restore the data that was moved away, or start the voters that are down; if neither \
             is possible, save the data of the other nodes (dsctl raft snapshot save --from \
             DATA_DIR FILE) and restore it into a new cluster: docs/operate/recovery.md, \"A \
             majority is gone\"",
            )
    };
    Some(check.at(first).with_evidence(said))
}

/// Reports nodes whose disk is slow or full.
pub(super) fn checks(machines: &Observations) -> Vec<Check> {
    let all: Members<'_> =
        machines.nodes.iter().filter_map(|node| Some((node, node.latest_raft_state()?))).collect();
    let mut found = Vec::new();
    for (node, raft) in &all {
        let hangs = node.problems.iter().any(|problem| problem.check_id() == CheckId::DiskHangs);
        if raft.fsync_p99_us > SLOW_FLUSH_US && !hangs {
            let text = format!(
                "the disk of {} is slow: a flush takes {:.0} ms",
                node.node,
                micros_to_ms(raft.fsync_p99_us)
            );
            found.push(
                Check::warn(CheckId::DiskSpeed, text)
                    .at(&node.node)
                    .with_evidence(format!(
                        "p99 of the recent flushes; the others: {}",
                        format_other_flush_times(&all, node)
                    ))
                    .with_fix(Fix::restart(format!(
                        "while the other nodes are up, stop {} and move its DATA_DIR to its own disk",
                        node.node
                    ))),
            );
        }
        if let Some(free) = node.disk_free.filter(|free| *free < MIN_FREE_DISK_BYTES) {
            let said = format!("{free} bytes are free");
            let text = format!("{} has no free space on the disk of its DATA_DIR", node.node);
            let dir = node.settings.get("DATA_DIR").map_or("DATA_DIR", String::as_str);
            found
                .push(Check::fail(CheckId::DiskSpace, text).at(&node.node).with_evidence(said).with_fix(
                format!(
                    "on the machine of {}, free space on the disk that has {dir} (df -h {dir}); \
                         delete nothing in that folder",
                    node.node
                ),
            ));
        }
    }
    let slowest = all.iter().map(|(_, raft)| raft.fsync_p99_us).max();
    if let Some(slowest) = slowest.filter(|_| found.iter().all(|it| it.id != CheckId::DiskSpeed)) {
        let text = if slowest == 0 {
            "no node has flushed its log in the last 10 minutes".to_owned()
        } else {
            format!("a flush takes {:.1} ms at most (p99)", micros_to_ms(slowest))
        };
        found.push(Check::pass(CheckId::DiskSpeed, text));
    }
    found
}

fn format_other_flush_times(all: &Members<'_>, node: &NodeObservation) -> String {
    let rest = all.iter().filter(|(other, _)| other.node != node.node);
    let rest: Vec<String> = rest
        .map(|(other, raft)| format!("{} {:.0} ms", other.node, micros_to_ms(raft.fsync_p99_us)))
        .collect();
    if rest.is_empty() { "none".to_owned() } else { format_list(&rest) }
}
