//! Finds the processes that a command has started, through `/proc`.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

/// A process, as `/proc` shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// The process id.
    pub pid: u32,
    /// The id of the parent process.
    pub parent: u32,
    /// The state, such as `S` for sleeping, `T` for stopped or `Z` for a zombie.
    pub state: char,
    /// The name of the executable.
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

/// Returns all processes that are visible to this test.
pub fn all() -> Vec<Process> {
    let entries = fs::read_dir("/proc").expect("/proc is there");
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter_map(read).collect()
}

/// Returns the process `first`, followed by all its descendants.
pub fn with_descendants(first: u32) -> Vec<Process> {
    let all = all();
    let mut family: Vec<Process> = all.iter().filter(|one| one.pid == first).cloned().collect();
    let mut at = 0;
    while let Some(parent) = family.get(at).map(|one| one.pid) {
        family.extend(all.iter().filter(|one| one.parent == parent).cloned());
        at += 1;
    }
    family
}

/// Returns the live processes, including stopped ones, whose environment contains the entry
/// `variable`.
pub fn with_environment_entry(variable: &str) -> Vec<Process> {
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
