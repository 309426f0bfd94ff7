//! All that a command has started, however deep: also processes with a group or session of their
//! own, and those whose parents have ended.
//!
//! dsctl inherits the orphans (see [`orphans`](super::orphans)), so all of them stay below it. If it
//! runs one command at a time, they are all but those that were there before. With several jobs at
//! once, an orphan is known by a mark in its environment, or by a process group in which the command
//! had a process.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::settings::process_vars;
use crate::signals::is_ignored;

/// The marks of the commands around a process, separated by commas.
pub(super) const MARKS: &str = "DSYNC_RUN_MARKS";
/// Maximum number of searches for one kill: processes of another user may go on starting others.
const ROUNDS_MAX: usize = 100;

/// A process, as `/proc` shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    id: i32,
    parent: i32,
    group: i32,
}

/// How the processes of one command are recognized.
#[derive(Debug)]
pub(super) struct ProcessTree {
    mark: String,
    groups: BTreeSet<i32>,
    /// What was below dsctl before the command, such as the `tee` of `> >(tee log)`.
    before: BTreeSet<i32>,
}

impl ProcessTree {
    /// For a command that is about to start. `has_others`: dsctl has children that are no commands.
    pub(super) fn new(has_others: bool) -> Self {
        let all = if has_others { processes() } else { Vec::new() };
        let before = below(&all, BTreeSet::from([getpid().as_raw_pid()]));
        let before = before.iter().map(|one| one.id).collect();
        Self { mark: format!("{:016x}", rand::random::<u64>()), groups: BTreeSet::new(), before }
    }

    /// The value of [`MARKS`] for the command. Those of outer commands stay, because an outer
    /// `dsctl` inherits what this one leaves behind.
    pub(super) fn marks(&self) -> String {
        let outer = process_vars(MARKS).map(|outer| format!("{outer},"));
        outer.unwrap_or_default() + &self.mark
    }

    /// Finds the processes of the command with that group, and remembers their groups for the time
    /// when their parents have ended. `is_alone`: dsctl has run no other command beside it.
    pub(super) fn find(&mut self, group: Pid, is_alone: bool) -> BTreeSet<i32> {
        self.groups.insert(group.as_raw_pid());
        let (all, me) = (processes(), getpid().as_raw_pid());
        let ours = below(&all, BTreeSet::from([me]));
        let own = all.iter().find(|one| one.id == me).map(|one| one.group);
        let mut others = self.before.clone();
        others.extend(below(&ours, self.before.clone()).iter().map(|one| one.id));
        // What those others start stays in the group of dsctl, also as an orphan.
        let is_new = |one: &Process| !others.contains(&one.id) && Some(one.group) != own;
        let is_known = |one: &&Process| {
            is_alone && is_new(one) || self.groups.contains(&one.group) || self.has_mark(one.id)
        };
        let known: Vec<Process> = ours.iter().filter(is_known).copied().collect();
        let found = [below(&ours, known.iter().map(|one| one.id).collect()), known].concat();
        self.groups.extend(found.iter().map(|one| one.group).filter(|group| Some(*group) != own));
        found.iter().map(|one| one.id).collect()
    }

    /// Those of them whose parents have ended, each with whether it is in the group of the command. `None`: no process is left.
    pub(super) fn orphans(&mut self, group: Pid, is_alone: bool) -> Option<Vec<(Pid, bool)>> {
        let (found, me) = (self.find(group, is_alone), getpid().as_raw_pid());
        let orphans =
            processes().into_iter().filter(|one| one.parent == me && found.contains(&one.id));
        let orphans = orphans
            .filter_map(|one| Some((Pid::from_raw(one.id)?, one.group == group.as_raw_pid())));
        (!found.is_empty()).then(|| orphans.collect())
    }

    /// Kills them. A killed process starts no more, so this is done when a search finds no new one.
    pub(super) fn kill(&mut self, group: Pid, is_alone: bool) {
        let mut killed = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            let found = self.find(group, is_alone);
            if found.is_subset(&killed) {
                return;
            }
            for one in found.difference(&killed).copied().filter_map(Pid::from_raw) {
                // It may have ended by now.
                kill_process(one, Signal::KILL).unwrap_or_default();
            }
            killed.extend(found);
        }
    }

    fn has_mark(&self, process: i32) -> bool {
        let environment = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
        let lines = environment.split(|byte| *byte == 0);
        let values =
            lines.filter_map(|line| line.strip_prefix(MARKS.as_bytes())?.strip_prefix(b"="));
        let mut marks = values.flat_map(|value| value.split(|byte| *byte == b','));
        marks.any(|mark| mark == self.mark.as_bytes())
    }
}

/// All processes; none if `/proc` is that of another namespace, whose numbers mean others here.
fn processes() -> Vec<Process> {
    let me = getpid().as_raw_pid().to_string();
    if !fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == me.as_str()) {
        return Vec::new();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let stats = entries.filter_map(|entry| fs::read(entry.path().join("stat")).ok());
    stats.filter_map(|stat| read(&String::from_utf8_lossy(&stat))).collect()
}

/// Whether a process ignores a signal, as those in the background of a script do INT.
pub(super) fn ignores(process: Pid, signal: Signal) -> bool {
    let status = fs::read(format!("/proc/{}/status", process.as_raw_pid())).unwrap_or_default();
    is_ignored(&String::from_utf8_lossy(&status), signal)
}

/// Reads `/proc/PID/stat`. The name of the program is in brackets, and may contain anything.
fn read(stat: &str) -> Option<Process> {
    let (id, rest) = stat.split_once(' ')?;
    let (_, rest) = rest.rsplit_once(')')?;
    let mut numbers = rest.split_whitespace().skip(1).map(|word| word.parse().ok());
    let mut next = || numbers.next().flatten();
    Some(Process { id: id.parse().ok()?, parent: next()?, group: next()? })
}

/// The descendants of these processes, without themselves.
fn below(all: &[Process], mut seen: BTreeSet<i32>) -> Vec<Process> {
    let mut found = Vec::new();
    loop {
        let before = found.len();
        found.extend(all.iter().filter(|one| seen.contains(&one.parent) && seen.insert(one.id)));
        if found.len() == before {
            return found;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read_whatever_its_name() {
        let stat = "71 (a) (b 1 2) S 70 71 9 0 -1 4194304 105";
        assert_eq!(read(stat), Some(Process { id: 71, parent: 70, group: 71 }));
        assert_eq!(read("71 (a"), None);
    }

    #[test]
    fn descendants_are_found_in_any_order_and_any_group() {
        let all = [(3, 12), (10, 1), (11, 10), (12, 11), (17, 1), (18, 17)];
        let all = all.map(|(id, parent)| Process { id, parent, group: id });
        let found = below(&all, BTreeSet::from([10]));
        assert_eq!(found.iter().map(|one| one.id).collect::<Vec<_>>(), [11, 12, 3]);
    }
}
