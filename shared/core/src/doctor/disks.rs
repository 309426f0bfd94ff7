//! Disks that are slow, hanging, full or damaged, and nodes that lost their data.

use super::observations::{NodeObservation, RaftObservation};
use super::raft::{Group, ms};
use super::{Check, list, replicas};
use crate::raft::replicas::CONTRADICTED;

/// Flushes that take longer than this are slow.
const SLOW_FLUSH_US: u64 = 100_000;
/// With less free space than this, a disk counts as full.
const LEAST_DISK: u64 = 64 * 1024 * 1024;
/// How nodes report problems with their disks; those of an earlier version use the last wording.
const HANGS: &str = "its disk hangs";
const DAMAGED: [&str; 2] = ["its disk returned corrupted data", "its disk gives back other bytes"];
const FULL: [&str; 4] =
    ["No space left", "disk is full", "its disk has little room", "its disk is nearly full"];
/// Precedes the reported reason of a node that has stopped, in what other nodes say about its
/// address.
pub const ENDED: &str = "it ended";
/// Start of the advice in the errors of a node with damaged data.
const ADVICE: &str = "If the other nodes have a leader";

/// The reason that a stopped node reported.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ShutdownReason {
    pub(super) cause: String,
    pub(super) fix: String,
}

impl ShutdownReason {
    /// Extracts it from what another node says about the address.
    pub(super) fn of(name: &str, detail: &str) -> Option<Self> {
        let (_, words) = detail.split_once(ENDED)?;
        let (_, why) = words.split_once(": ")?;
        let (cause, fix) = if let Some(found) = taken(name, why) {
            found
        } else if why.contains(CONTRADICTED) {
            (why, replicas::renew(name))
        } else if let Some((cause, _)) = why.split_once(ADVICE) {
            let fix = format!(
                "restore the file from an up-to-date copy; if there is none, and the others have \
                 a leader, move the DATA_DIR of {name} away and start it: docs/operations.md, \
                 \"Damaged disks\""
            );
            (cause, fix)
        } else if let Some((cause, fix)) =
            why.strip_suffix(')').and_then(|why| why.rsplit_once(" ("))
        {
            (cause, format!("{name}: {fix}"))
        } else if let Some((cause, fix)) = why.split_once(": set ") {
            (cause, format!("{name}: set {fix}; then start it"))
        } else {
            (why, format!("fix that, then start {name}"))
        };
        let cause = cause.split(". ").next().unwrap_or(cause).trim_end_matches('.');
        Some(Self { cause: cause.to_owned(), fix })
    }
}

/// The node cannot start because its port or data directory is in use, usually by an old process or
/// container of the same node.
fn taken<'a>(name: &str, why: &'a str) -> Option<(&'a str, String)> {
    let (cause, what) = if why.starts_with("cannot listen on") {
        (why.split("; ").next()?, "that port (ss -ltnp)")
    } else if why.contains("is in use by another process") {
        (why.split(": stop").next()?, "that DATA_DIR (fuser -v)")
    } else {
        return None;
    };
    let fix = format!(
        "on the machine of {name}, stop the process that uses {what}, such as an old process or \
         container; then start {name}"
    );
    Some((cause, fix))
}

/// Disk problems that a node reports.
fn troubles(node: &NodeObservation, raft: &RaftObservation) -> Vec<Check> {
    let dir = node.settings.get("DATA_DIR").map_or("DATA_DIR", String::as_str);
    let name = &node.node;
    let said = |words: &str| raft.problems.iter().find(|why| why.contains(words)).cloned();
    let hangs = said(HANGS).map(|why| {
        Check::fail("DS-RAFT-011", format!("the disk of {name} hangs")).at(name).because(why).fix(
            format!(
                "check the disk of {dir} of {name} (dmesg, its mount); if it does not recover, \
                 stop {name}"
            ),
        )
    });
    let damaged = DAMAGED.into_iter().find_map(said).map(|why| {
        Check::warn("DS-RAFT-012", format!("the disk of {name} returned corrupted data"))
            .at(name)
            .because(why)
            .fix(format!(
                "replace the disk of {dir} of {name}: docs/operations.md, \"Damaged disks\""
            ))
    });
    hangs.into_iter().chain(damaged).collect()
}

/// Voters that lost their data: a single one is admitted again, but a majority cannot be.
pub(super) fn wiped(group: &Group<'_>, led: bool) -> Option<Check> {
    let first = group.wiped.first()?;
    let names = list(&group.wiped);
    let lacks = |(node, _): &(&NodeObservation, &RaftObservation)| {
        let dir = node.settings.get("DATA_DIR").map_or(String::new(), |dir| format!(" {dir}"));
        let said =
            format!("{}: DATA_DIR{dir} is new, without the data of its old raft id", node.node);
        group.wiped.contains(&node.node).then_some(said)
    };
    let said = group.nodes.iter().filter_map(lacks).collect::<Vec<_>>().join("; ");
    let text =
        format!("{names} lost {} data", if group.wiped.len() == 1 { "its" } else { "their" });
    let check = if led {
        Check::warn("DS-RAFT-013", format!("{text} and is copying it from the leader"))
            .fix("wait until it votes again: dsctl raft peers")
    } else {
        Check::fail("DS-RAFT-013", format!("{text}, and there is no leader to copy it from")).fix(
            "if DATA_DIR is relative, start them in the folder in which they ran before; else \
             restore the data that was moved away, or start the voters that are down; if neither \
             is possible, save the data of the other nodes (dsctl raft snapshot save --from \
             DATA_DIR FILE) and restore it into a new cluster: docs/operations.md, \"A \
             majority is gone\"",
        )
    };
    Some(check.at(first).because(said))
}

/// All checks of disks.
pub(super) fn checks(group: &Group<'_>) -> Vec<Check> {
    let mut found = Vec::new();
    for (node, raft) in &group.nodes {
        found.extend(troubles(node, raft));
        let hangs = raft.problems.iter().any(|why| why.contains(HANGS));
        if raft.fsync_p99_us > SLOW_FLUSH_US && !hangs {
            let text = format!(
                "the disk of {} is slow: a flush takes {:.0} ms",
                node.node,
                ms(raft.fsync_p99_us)
            );
            found.push(
                Check::warn("DS-RAFT-008", text)
                    .at(&node.node)
                    .because(format!(
                        "p99 of the flushes in the last 10 minutes; the others: {}",
                        others(group, node)
                    ))
                    .fix(format!("move the DATA_DIR of {} to its own disk", node.node)),
            );
        }
        let is_full = |why: &&String| FULL.iter().any(|words| why.contains(words));
        let full = raft.problems.iter().find(is_full);
        let little = node.disk_free.filter(|free| *free < LEAST_DISK);
        if full.is_some() || little.is_some() {
            let said =
                full.cloned().unwrap_or_else(|| format!("{} bytes are free", little.unwrap_or(0)));
            let text = format!("{} has no free space on the disk of its DATA_DIR", node.node);
            let dir = node.settings.get("DATA_DIR").map_or("DATA_DIR", String::as_str);
            found.push(
                Check::fail("DS-RAFT-009", text)
                    .at(&node.node)
                    .because(said)
                    .fix(format!("free space in {dir} of {}", node.node)),
            );
        }
    }
    if found.iter().all(|check| check.id != "DS-RAFT-008") {
        let slowest = group.nodes.iter().map(|(_, raft)| raft.fsync_p99_us).max().unwrap_or(0);
        let text = if slowest == 0 {
            format!("no {} node has flushed its log in the last 10 minutes", group.role)
        } else {
            format!("a flush takes {:.1} ms at most (p99) at {} nodes", ms(slowest), group.role)
        };
        found.push(Check::pass("DS-RAFT-008", text));
    }
    found
}

fn others(group: &Group<'_>, node: &NodeObservation) -> String {
    let rest = group.nodes.iter().filter(|(other, _)| other.node != node.node);
    let rest: Vec<String> = rest
        .map(|(other, raft)| format!("{} {:.0} ms", other.node, ms(raft.fsync_p99_us)))
        .collect();
    if rest.is_empty() { "none".to_owned() } else { list(&rest) }
}
