//! How much memory the system allows this process.

use std::path::{Path, PathBuf};

use dsync_core::memory::default_budget;

/// The budget of the process: `MAX_MEMORY_BYTES`, or its share of what the system allows.
pub(super) fn budget(configured: Option<u64>) -> u64 {
    let allowed = allowed();
    if configured.is_some_and(|budget| budget > allowed) {
        tracing::warn!(
            "MAX_MEMORY_BYTES is more than the {} MiB that the system allows, so a backlog can kill this node: lower it",
            allowed >> 20
        );
    }
    configured.unwrap_or_else(|| default_budget(allowed))
}

/// The lowest limit of its cgroup and those above it, or the memory of the machine.
fn allowed() -> u64 {
    let system = rustix::system::sysinfo();
    let machine = u128::from(system.totalram) * u128::from(system.mem_unit);
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    // Without a limit, a file has "max" or a huge number.
    let limit = |file| std::fs::read_to_string(file).ok()?.trim().parse().ok();
    let limits = files(&cgroups).into_iter().filter_map(limit);
    limits.fold(u64::try_from(machine).unwrap_or(u64::MAX), u64::min)
}

/// The files with limits, for the text of `/proc/self/cgroup`. A container may see its own cgroup as the root.
fn files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let (root, name) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|one| one == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let above = Path::new(path.trim_start_matches('/')).ancestors();
        files.extend(above.map(|cgroup| Path::new(root).join(cgroup).join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_cgroups_are_read_up_to_the_root() {
        let of_systemd = ["system.slice/dsd.service/", "system.slice/", ""];
        let wanted = of_systemd.map(|at| PathBuf::from(format!("/sys/fs/cgroup/{at}memory.max")));
        assert_eq!(files("0::/system.slice/dsd.service\n"), wanted);
        let wanted =
            ["a:b/", ""].map(|at| format!("/sys/fs/cgroup/memory/{at}memory.limit_in_bytes"));
        assert_eq!(files("5:pids:/x\n4:cpu,memory:/a:b\n"), wanted.map(PathBuf::from));
    }
}
