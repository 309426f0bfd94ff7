//! Checks of the machine.

use dsync_core::access::any_token_hint;
use dsync_core::problem::CheckId;

use super::observations::{NodeObservation, Observations};
use super::{Check, Report, format_clock_offset};

/// Open files and sockets that a busy node needs.
const MIN_OPEN_FILES: u64 = 4_096;
/// Minimum free disk space.
const MIN_FREE_DISK_BYTES: u64 = 1024 * 1024 * 1024;
/// Minimum free inodes.
const MIN_FREE_INODES: u64 = 10_000;
/// Minimum free memory.
const MIN_FREE_MEMORY_BYTES: u64 = 256 * 1024 * 1024;

/// Clock differences above this are reported.
const SKEW_MS: u64 = 1_000;

/// Observations about a machine.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostObservation {
    /// Ports of node files on this machine: the address, the node, and what uses the port.
    pub ports: Vec<(String, Option<String>, Occupied)>,
    /// Limit of open files and sockets of a process.
    pub open_files: Option<u64>,
    /// Free bytes on the disk of the working directory.
    pub disk_free: Option<u64>,
    /// Free inodes on that disk, or `None` if unknown or unlimited.
    pub inodes_free: Option<u64>,
    /// Available memory in bytes.
    pub memory_free: Option<u64>,
}

/// Whether a port is in use, and by which program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Occupied {
    /// The port is not in use.
    Free,
    /// The node with this NODE_ID listens on the port.
    Node(String),
    /// A dsd that rejects the caller listens on the port. Holds its error message.
    Closed(String),
    /// Another program, with a description.
    Other(String),
}

/// Derives a report from the observations about a machine.
pub fn check_host(observed: &HostObservation) -> Report {
    let mut checks = check_ports(observed);
    if let Some(most) = observed.open_files {
        let text = format!("a process can open {most} files");
        checks.push(if most < MIN_OPEN_FILES {
            Check::warn(CheckId::OpenFiles, text)
                .with_evidence(format!("ulimit -Hn: {most}; each connection is an open file"))
                .with_fix("raise the hard limit: LimitNOFILE=65536 in the unit, or /etc/security/limits.conf")
        } else {
            Check::pass(CheckId::OpenFiles, text)
        });
    }
    let mib = |bytes: u64| bytes / 1024 / 1024;
    if let Some(free) = observed.disk_free {
        let text = format!("{} MiB are free on the disk here", mib(free));
        checks.push(if free < MIN_FREE_DISK_BYTES {
            Check::warn(CheckId::HostDiskSpace, text)
                .with_evidence("statvfs of the working directory")
                .with_fix("free space, or move DATA_DIR to another disk")
        } else {
            Check::pass(CheckId::HostDiskSpace, text)
        });
    }
    if let Some(left) = observed.inodes_free.filter(|left| *left < MIN_FREE_INODES) {
        checks.push(
            Check::warn(
                CheckId::HostDiskSpace,
                format!("only {left} more files can be created on this disk"),
            )
            .with_evidence("statvfs of the working directory; df -i shows it")
            .with_fix("remove folders with many small files, or move DATA_DIR to another disk"),
        );
    }
    if let Some(free) = observed.memory_free {
        let text = format!("{} MiB of memory are available", mib(free));
        checks.push(if free < MIN_FREE_MEMORY_BYTES {
            Check::warn(CheckId::HostMemory, text)
                .with_evidence("MemAvailable of /proc/meminfo")
                .with_fix("stop unneeded processes, or lower CACHE_MEMORY_BYTES")
        } else {
            Check::pass(CheckId::HostMemory, text)
        });
    }
    Report::from_checks(checks)
}

/// Reports nodes whose clock differs from that of this machine.
pub(super) fn check_clocks(observed: &Observations) -> Vec<Check> {
    let ahead =
        |node: &NodeObservation| node.clock_ahead_ms.filter(|ms| ms.unsigned_abs() > SKEW_MS);
    let skewed = observed.nodes.iter().filter_map(|node| Some((node, ahead(node)?)));
    let found: Vec<Check> = skewed
        .map(|(node, ahead)| {
            let text = format!("the clock of {} does not agree with this machine", node.node);
            Check::warn(CheckId::Clocks, text)
                .at(&node.node)
                .with_evidence(format!(
                    "{} is {} this machine",
                    node.node,
                    format_clock_offset(ahead)
                ))
                .with_fix("synchronise the clocks of all machines (for example with chrony)")
        })
        .collect();
    if found.is_empty() && observed.nodes.iter().any(|node| node.clock_ahead_ms.is_some()) {
        return vec![Check::pass(
            CheckId::Clocks,
            "the clocks of the nodes agree with this machine",
        )];
    }
    found
}

fn check_ports(observed: &HostObservation) -> Vec<Check> {
    let mut found = Vec::new();
    for (address, node, occupied) in &observed.ports {
        let name = node.clone().unwrap_or_else(|| address.clone());
        found.extend(match occupied {
            Occupied::Free => None,
            Occupied::Node(there) if node.as_ref().is_none_or(|node| node == there) => None,
            Occupied::Node(there) => Some(
                Check::fail(CheckId::HostPorts, format!("{there} uses the port of {name}"))
                    .at(&name)
                    .with_evidence(format!("{address} answers as {there}"))
                    .with_fix(format!("give one of them another NODE_PORT, or stop {there}")),
            ),
            Occupied::Closed(why) => Some(
                Check::skip(
                    CheckId::HostPorts,
                    format!("a dsd uses the port of {name}, and does not identify itself"),
                )
                .at(&name)
                .with_evidence(format!("{address}: {why}"))
                .with_fix(any_token_hint()),
            ),
            Occupied::Other(what) => Some(
                Check::fail(CheckId::HostPorts, format!("another program uses the port of {name}"))
                    .at(&name)
                    .with_evidence(format!("{address}: {what}"))
                    .with_fix(format!("ss -ltnp shows which one; give {name} another NODE_PORT")),
            ),
        });
    }
    if found.is_empty() {
        found.push(match observed.ports.len() {
            0 => Check::skip(
                CheckId::HostPorts,
                "no node file has a port of this machine: use --env-file FILE",
            ),
            count => Check::pass(
                CheckId::HostPorts,
                format!("{count} ports are free or used by their own nodes"),
            ),
        });
    }
    found
}
