//! Finds processes in `/proc`. The [guardian](super::guardian) uses [`Process::read`] and [`for_each`], so these
//! must not allocate memory.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::mem::MaybeUninit;

use rustix::fs::{CWD, Mode, OFlags, RawDir, open, readlinkat_raw};
use rustix::process::{Pid, Signal, getpid, kill_process};

use crate::signals::is_ignored;

/// Maximum number of searches for one kill: processes of another user may go on starting others.
const ROUNDS_MAX: usize = 100;

/// A process, as `/proc` shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    /// In clock ticks since the boot.
    pub(super) started: u64,
}

impl Process {
    /// Returns `None` if there is no such process.
    pub(super) fn read(id: i32) -> Option<Self> {
        let (mut path, mut stat) = ([0; 32], [0; 512]);
        write!(path.as_mut_slice(), "/proc/{id}/stat").ok()?;
        let path = std::ffi::CStr::from_bytes_until_nul(&path).ok()?;
        let file = open(path, OFlags::CLOEXEC, Mode::empty()).ok()?;
        let length = rustix::io::read(file, &mut stat).ok()?;
        Self::parse(id, stat.get(..length)?)
    }

    fn parse(id: i32, stat: &[u8]) -> Option<Self> {
        let mut fields = fields(stat).skip(1);
        let (parent, group) = (number(fields.next()?)?, number(fields.next()?)?);
        // Field 22 of proc_pid_stat(5).
        Some(Self { id, parent, group, started: number(fields.nth(22 - 6)?)? })
    }

    /// Returns false if the process has ended, or belongs to another user.
    pub(super) fn send(self, signal: Signal) -> bool {
        Pid::from_raw(self.id).is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    /// Whether it ignores a signal, as processes in the background of a script ignore INT.
    pub(super) fn ignores(self, signal: Signal) -> bool {
        is_ignored(&self.file("status"), signal)
    }

    /// Its name and id, for a message.
    pub(super) fn label(self) -> String {
        format!("{} (pid {})", self.file("comm").trim_end(), self.id)
    }

    fn file(self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(format!("/proc/{}/{name}", self.id)).unwrap_or_default())
            .into()
    }
}

fn number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// The fields of `/proc/PID/stat` from the third one on. The second is a name in brackets, which may contain anything.
fn fields(stat: &[u8]) -> impl Iterator<Item = &[u8]> {
    let rest = stat.rsplit(|byte| *byte == b')').next().unwrap_or_default();
    rest.split(|byte| *byte == b' ').skip(1)
}

/// The address and length of this process's command line.
pub(super) fn own_command_line() -> Option<(usize, usize)> {
    let stat = fs::read("/proc/self/stat").ok()?;
    // The fields 48 and 49 of proc_pid_stat(5).
    let mut range = fields(&stat).skip(48 - 3).map(number::<usize>);
    let (start, end) = (range.next()??, range.next()??);
    let length: usize = std::env::args_os().map(|argument| argument.len() + 1).sum();
    // An emulator may report its own command line.
    (end.checked_sub(start) == Some(length)).then_some((start, length))
}

/// Visits all processes. There are none if `/proc` belongs to another namespace, whose ids mean others here.
pub(super) fn for_each(mut visit: impl FnMut(Process)) {
    let mut link = [0; 16];
    let length = readlinkat_raw(CWD, c"/proc/self", &mut link).unwrap_or(0);
    if link.get(..length).and_then(number) != Some(getpid().as_raw_pid()) {
        return;
    }
    let Ok(folder) = open(c"/proc", OFlags::CLOEXEC, Mode::empty()) else { return };
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut entries = RawDir::new(folder, &mut buffer);
    while let Some(Ok(entry)) = entries.next() {
        if let Some(process) = number(entry.file_name().to_bytes()).and_then(Process::read) {
            visit(process);
        }
    }
}

/// All processes below `root`, parents first.
pub(super) fn descendants(root: Pid) -> Vec<Process> {
    let mut all = Vec::new();
    for_each(|one| all.push(one));
    below(&all, BTreeSet::from([root.as_raw_pid()]))
}

/// Kills the processes that `find` returns. A killed process starts no more, so this is done when a search finds no new one.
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

/// The descendants of these processes, without themselves.
pub(super) fn below(all: &[Process], mut seen: BTreeSet<i32>) -> Vec<Process> {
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
        let stat = b"71 (a) (b 1 2) S 70 71 9 0 -1 4194304 105 0 0 0 0 0 0 0 20 0 1 0 777 5";
        assert_eq!(
            Process::parse(71, stat),
            Some(Process { id: 71, parent: 70, group: 71, started: 777 })
        );
        assert_eq!(Process::parse(71, b"71 (a"), None);
    }

    #[test]
    fn descendants_are_found_in_any_order_and_any_group() {
        let all = [(3, 12), (10, 1), (11, 10), (12, 11), (17, 1), (18, 17)];
        let all = all.map(|(id, parent)| Process { id, parent, group: id, started: 0 });
        let found = below(&all, BTreeSet::from([10]));
        assert_eq!(found.iter().map(|one| one.id).collect::<Vec<_>>(), [11, 12, 3]);
    }
}
