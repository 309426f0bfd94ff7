//! Processes that a command has started, found by what the kernel tells of them.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

/// A process, as `/proc` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// Its id.
    pub pid: u32,
    /// Its parent's id.
    pub parent: u32,
    /// `S`, `T` for a stopped one, `Z` for one that has ended.
    pub state: char,
    /// Its program.
    pub name: String,
}

fn read(pid: u32) -> Option<Process> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (begin, rest) = stat.rsplit_once(')')?;
    let (_, name) = begin.split_once('(')?;
    let mut words = rest.split_whitespace();
    let state = words.next()?.chars().next()?;
    let parent = words.next()?.parse().ok()?;
    Some(Process { pid, parent, state, name: name.to_owned() })
}

/// All processes of this machine that this test may look at.
pub fn all() -> Vec<Process> {
    let entries = fs::read_dir("/proc").expect("/proc is there");
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter_map(read).collect()
}

/// A process and all that it has started, the first one first.
pub fn of(first: u32) -> Vec<Process> {
    let all = all();
    let mut family: Vec<Process> = all.iter().filter(|one| one.pid == first).cloned().collect();
    let mut at = 0;
    while let Some(parent) = family.get(at).map(|one| one.pid) {
        family.extend(all.iter().filter(|one| one.parent == parent).cloned());
        at += 1;
    }
    family
}

/// Processes that run, stopped or not, with that variable in their environment.
pub fn with(variable: &str) -> Vec<Process> {
    let has = |one: &Process| {
        let environment = fs::read(format!("/proc/{}/environ", one.pid)).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|line| line == variable.as_bytes())
    };
    all().into_iter().filter(|one| one.state != 'Z' && has(one)).collect()
}

/// Sends a signal to processes that may have ended.
pub fn signal(family: &[Process], signal: Signal) {
    for one in family {
        let pid = i32::try_from(one.pid).ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(pid, signal).unwrap_or_default();
    }
}
