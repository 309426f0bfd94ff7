//! Determines how much memory the system allows this process to use.

use std::path::{Path, PathBuf};

use dsync_core::limits::memory::default_budget;

/// Returns and logs the memory budget of the process: `MAX_MEMORY_BYTES` if set, otherwise a
/// fraction of the system's limit.
pub(super) fn memory_budget(configured: Option<u64>) -> u64 {
    let machine =
        (crate::platform::physical_memory().unwrap_or(u64::MAX), "the machine".to_owned());
    let lowest = lowest_memory_limit(|file| std::fs::read_to_string(file).ok());
    let (allowed, source) = lowest.filter(|(limit, _)| *limit < machine.0).unwrap_or(machine);
    let budget = configured.unwrap_or_else(|| default_budget(allowed));
    let budget_mib = budget >> 20;
    let allowed_mib = allowed >> 20;
    let origin = match configured {
        Some(_) => "set by MAX_MEMORY_BYTES".to_owned(),
        None => format!("90 % of the {allowed_mib} MiB of {source}"),
    };
    tracing::info!("the memory budget is {budget_mib} MiB, {origin}");
    if budget > allowed {
        tracing::warn!(
            "MAX_MEMORY_BYTES is more than the {allowed_mib} MiB that the system allows ({source}), so a backlog can make this node run out of memory: lower the setting"
        );
    }
    budget
}

/// Returns the lowest memory limit in this process's cgroup files and `/proc/meminfo`, and the file
/// it was read from.
fn lowest_memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<(u64, String)> {
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // In a container with lxcfs, only /proc/meminfo shows the limit.
    let files = cgroup_limit_files(&cgroups).into_iter().chain([PathBuf::from("/proc/meminfo")]);
    files.filter_map(|file| Some((parse_limit(&read(&file)?)?, file.display().to_string()))).min()
}

/// Parses the limit in bytes from a cgroup file or `/proc/meminfo`. A cgroup without a limit
/// reports "max" or a huge number.
fn parse_limit(text: &str) -> Option<u64> {
    text.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [bytes] | ["hierarchical_memory_limit", bytes] => bytes.parse().ok(),
        ["MemTotal:", kib, "kB"] => kib.parse::<u64>().ok()?.checked_mul(1_024),
        _ => None,
    })
}

/// Returns the files that may hold a memory limit, given the contents of `/proc/self/cgroup`.
/// Includes all ancestors up to the root, because a container may see its own cgroup as the root.
fn cgroup_limit_files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let (root, names) = match controllers {
            "" => ("/sys/fs/cgroup", ["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|one| one == "memory") => {
                ("/sys/fs/cgroup/memory", ["memory.limit_in_bytes", "memory.stat"])
            }
            _ => continue,
        };
        let above = Path::new(path.trim_start_matches('/')).ancestors();
        files.extend(
            above.flat_map(|cgroup| names.map(|name| Path::new(root).join(cgroup).join(name))),
        );
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_is_found_in_any_file_up_to_the_root() {
        for (file, text) in [
            ("/sys/fs/cgroup/system.slice/dsd.service/memory.max", "1048576\n"),
            ("/sys/fs/cgroup/system.slice/memory.high", "1048576\n"),
            ("/sys/fs/cgroup/memory/a:b/memory.limit_in_bytes", "1048576\n"),
            ("/sys/fs/cgroup/memory/memory.stat", "rss 7\nhierarchical_memory_limit 1048576\n"),
            ("/proc/meminfo", "MemTotal:   1024 kB\nMemFree:   7 kB\n"),
        ] {
            let read = |path: &Path| {
                Some(String::from(match path.to_str()? {
                    "/proc/self/cgroup" => {
                        "5:pids:/x\n4:cpu,memory:/a:b\n0::/system.slice/dsd.service\n"
                    }
                    "/sys/fs/cgroup/memory.max" => "2000000\n",
                    other if other == file => text,
                    _ => "max\n",
                }))
            };
            assert_eq!(lowest_memory_limit(read), Some((1 << 20, file.to_owned())));
        }
    }
}
