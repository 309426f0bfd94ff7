//! Finds processes in `/proc`. The [guardian](super::guardian) uses [`Process::read`], [`is_named`] and
//! [`for_each`], so these must not allocate memory. On a system without `/proc`, no process is found.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::GUARDIAN_NAME;
use super::platform::for_each_process_id;
use crate::signals::is_ignored;

/// The maximum number of scans for processes to kill. It is bounded because processes of another
/// user cannot be killed, and may keep forking.
const ROUNDS_MAX: usize = 100;

/// Programs that do not forward TERM to the commands that they run, unless a script tells them to.
const SHELLS: [&str; 8] = ["sh", "ash", "bash", "busybox", "dash", "fish", "ksh", "zsh"];

/// A process, as `/proc` shows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    pub(super) is_zombie: bool,
    /// The start time of the process, in clock ticks since boot.
    pub(super) started: u64,
}

impl Process {
    /// Reads `/proc/PID/stat`. Returns `None` if there is no such process.
    pub(super) fn read(id: i32) -> Option<Self> {
        Self::parse(id, read_proc_file_into(id, "stat", &mut [0; 512])?)
    }

    fn parse(id: i32, stat: &[u8]) -> Option<Self> {
        let mut fields = stat_fields(stat);
        let is_zombie = fields.next()? == b"Z";
        let (parent, group) = (parse_number(fields.next()?)?, parse_number(fields.next()?)?);
        let session = parse_number(fields.next()?)?;
        // The start time is field 22 in proc_pid_stat(5).
        let started = parse_number(fields.nth(22 - 7)?)?;
        Some(Self { id, parent, group, session, is_zombie, started })
    }

    /// Sends `signal` to the process. Returns false if the process no longer exists, or if
    /// permission is denied.
    pub(super) fn send(self, signal: Signal) -> bool {
        Pid::from_raw(self.id).is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    /// Returns whether the process is running, and this user may not signal it.
    pub(super) fn is_out_of_reach(self) -> bool {
        let is_denied = |pid| test_kill_process(pid) == Err(Errno::PERM);
        !self.is_zombie && Pid::from_raw(self.id).is_some_and(is_denied)
    }

    /// Returns whether the process ignores `signal`. For example, the background processes of a
    /// script ignore INT.
    pub(super) fn is_ignoring_signal(self, signal: Signal) -> bool {
        is_ignored(&self.read_proc_file("status"), signal)
    }

    /// Returns whether the process is a shell. Checks the executable, because a script's process is
    /// named after the script.
    pub(super) fn is_shell(self) -> bool {
        let program = fs::read_link(format!("/proc/{}/exe", self.id)).unwrap_or_default();
        program.file_name().is_some_and(|name| SHELLS.iter().any(|shell| name == *shell))
    }

    pub(super) fn is_guardian(self) -> bool {
        is_named(self.id, GUARDIAN_NAME.to_bytes())
    }

    /// Returns the name and id of the process, for use in messages.
    pub(super) fn label(self) -> String {
        match self.read_proc_file("comm").trim_end() {
            // The process has exited since it was listed.
            "" => format!("pid {}", self.id),
            name => format!("{name} (pid {})", self.id),
        }
    }

    fn read_proc_file(self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(format!("/proc/{}/{name}", self.id)).unwrap_or_default())
            .into()
    }
}

fn read_proc_file_into<'a>(id: i32, name: &str, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut path = [0; 32];
    write!(path.as_mut_slice(), "/proc/{id}/{name}").ok()?;
    let path = std::ffi::CStr::from_bytes_until_nul(&path).ok()?;
    let file = open(path, OFlags::CLOEXEC, Mode::empty()).ok()?;
    let length = rustix::io::read(file, &mut *buffer).ok()?;
    buffer.get(..length)
}

/// Returns whether a process has this name, which it keeps until it is reaped.
pub(super) fn is_named(id: i32, name: &[u8]) -> bool {
    read_proc_file_into(id, "comm", &mut [0; 32]).is_some_and(|it| it.trim_ascii_end() == name)
}

pub(super) fn parse_number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns the fields of `/proc/PID/stat`, starting with the third. The second field is the program
/// name in parentheses, which may contain any character.
pub(super) fn stat_fields(stat: &[u8]) -> impl Iterator<Item = &[u8]> {
    let rest = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    rest.split(|byte| *byte == b' ').skip(1)
}

/// Calls `visit` for every process that the platform can list.
pub(super) fn for_each(mut visit: impl FnMut(Process)) {
    for_each_process_id(|id| Process::read(id).into_iter().for_each(&mut visit));
}

/// Returns all descendants of `root`, parents before their children.
pub(super) fn descendants(root: Pid) -> Vec<Process> {
    let mut all = Vec::new();
    for_each(|one| all.push(one));
    descendants_in(&all, BTreeSet::from([root.as_raw_pid()]))
}

/// Kills the processes that `find` returns. Repeats until `find` returns no new ones, at most
/// [`ROUNDS_MAX`] times, because a process may fork before it is killed.
pub(super) fn kill_all(find: impl Fn() -> Vec<Process>) {
    let mut killed = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        let before = killed.len();
        for one in find().into_iter().filter(|one| killed.insert(one.id)) {
            one.send(Signal::KILL);
        }
        if killed.len() == before {
            return;
        }
    }
}

/// Returns the descendants in `all` of the processes in `seen`, excluding those processes
/// themselves.
pub(super) fn descendants_in(all: &[Process], mut seen: BTreeSet<i32>) -> Vec<Process> {
    let mut found = Vec::new();
    loop {
        let before = found.len();
        found.extend(all.iter().filter(|one| seen.contains(&one.parent) && seen.insert(one.id)));
        if found.len() == before {
            return found;
        }
    }
}

/// Returns the process groups that a request to stop must reach. `all` are the descendants of
/// `root`, parents first.
///
/// A program that starts a child in a new group, such as sudo or a nested `dsctl`, forwards signals
/// to it, and many programs treat a second TERM as "exit immediately". Such a group is therefore
/// omitted while its parent is alive, unless `is_passive` says that it will not forward anything.
pub(super) fn groups_to_signal(
    root: i32,
    all: &[Process],
    is_passive: impl Fn(Process) -> bool,
) -> BTreeSet<i32> {
    let mut reached = BTreeMap::<i32, Process>::new();
    for one in all {
        let is_reached = reached
            .get(&one.parent)
            .is_some_and(|parent| parent.group == one.group || is_passive(*parent));
        if is_reached || one.parent == root {
            reached.insert(one.id, *one);
        }
    }
    reached.values().map(|one| one.group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_started_by_a_signal_forwarding_parent_are_not_signalled() {
        // The shell 2 runs 3 in a new group, and 4 in its own. 4 supervises 5, another shell.
        let all = [(2, 1, 2), (3, 2, 3), (4, 2, 2), (5, 4, 5), (6, 5, 6), (7, 1, 7)];
        let all =
            all.map(|(id, parent, group)| Process { id, parent, group, ..Process::default() });
        let groups = groups_to_signal(1, &all, |one| [2, 5].contains(&one.id));
        assert_eq!(groups, BTreeSet::from([2, 3, 7]));
    }

    #[test]
    fn stat_parsing_handles_parentheses_and_spaces_in_the_process_name() {
        let stat = b"71 (a) (b 1 2) S 70 71 9 0 -1 4194304 105 0 0 0 0 0 0 0 20 0 1 0 777 5";
        assert_eq!(
            Process::parse(71, stat),
            Some(Process {
                id: 71,
                parent: 70,
                group: 71,
                session: 9,
                is_zombie: false,
                started: 777
            })
        );
        assert_eq!(Process::parse(71, b"71 (a"), None);
    }

    #[test]
    fn descendants_are_found_in_any_order_and_any_group() {
        let all = [(3, 12), (10, 1), (11, 10), (12, 11), (17, 1), (18, 17)];
        let all = all.map(|(id, parent)| Process { id, parent, group: id, ..Process::default() });
        let found = descendants_in(&all, BTreeSet::from([10]));
        assert_eq!(found.iter().map(|one| one.id).collect::<Vec<_>>(), [11, 12, 3]);
    }
}
