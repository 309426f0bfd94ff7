//! The script that has run `lock acquire`. Its session describes it, so that another script of the same user does not release
//! its lock by the owner alone.
//!
//! A script is the nearest process above `dsctl` that is more than a wrapper such as `timeout`; if that is a subshell, also those
//! of which it is a copy. An interactive shell is no script.

use std::fs;

use rustix::process::getpid;

/// How every description of `lock acquire` begins; earlier versions say no more.
const ACQUIRE: &str = "dsctl";
/// The nearest ones say enough.
const NOTED_MAX: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    id: i32,
    parent: i32,
    /// It leads the group that has the terminal: a shell with job control has started it for its user.
    is_typed: bool,
    /// In ticks since the boot: with it, an id that was used again is another process.
    started: u64,
}

impl Process {
    /// `None` if it has ended.
    fn read(id: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The name of the program is in brackets, and may contain anything.
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let [state, parent, _, _, _, foreground, ..] = fields.as_slice() else { return None };
        let (parent, started) = (parent.parse().ok()?, fields.get(19)?.parse().ok()?);
        (*state != "Z").then_some(Self {
            id,
            parent,
            is_typed: foreground.parse() == Ok(id),
            started,
        })
    }

    /// Its arguments, without the name of the program.
    fn arguments(self) -> Vec<u8> {
        let line = fs::read(format!("/proc/{}/cmdline", self.id)).unwrap_or_default();
        line.into_iter().skip_while(|byte| *byte != 0).collect()
    }

    fn is_guardian(self) -> bool {
        let name = fs::read(format!("/proc/{}/comm", self.id)).unwrap_or_default();
        name.trim_ascii_end() == crate::child::GUARDIAN_NAME.to_bytes()
    }

    fn noted(text: &str) -> Option<Self> {
        let (id, started) = text.split_once('@')?;
        Self::read(id.parse().ok()?).filter(|process| started.parse() == Ok(process.started))
    }
}

/// This process and all above it, without the guardians of `lock run` and `queue work`.
fn lineage() -> impl Iterator<Item = Process> {
    std::iter::successors(Process::read(getpid().as_raw_pid()), |one| Process::read(one.parent))
        .filter(|one| !one.is_guardian())
}

/// Where these ids of processes hold: one boot of one machine, and one container.
fn place() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let both = format!("{boot}{}", fs::read_link("/proc/self/ns/pid").ok()?.display());
    Some(format!("{:016x}", xxhash_rust::xxh3::xxh3_64(both.as_bytes())))
}

/// The script that has started this process, nearest first; none if a person has.
fn script() -> Vec<Process> {
    let all: Vec<_> = lineage().collect();
    let own = all.first().map(|own| own.arguments()).unwrap_or_default();
    let wrappers = all.iter().take_while(|one| one.arguments().ends_with(&own)).count();
    let (below, above) = all.split_at(wrappers);
    let Some(nearest) = above.first().filter(|_| !below.iter().any(|one| one.is_typed)) else {
        return Vec::new();
    };
    let arguments = nearest.arguments();
    let copies = above
        .iter()
        .skip(1)
        .take_while(|one| !arguments.is_empty() && one.arguments() == arguments);
    std::iter::once(nearest).chain(copies).copied().take(NOTED_MAX).collect()
}

/// The description for the session of a `lock acquire`. `is_shared`: several commands are one owner, and any may release.
pub(super) fn description(is_shared: bool) -> String {
    let script = if is_shared { Vec::new() } else { script() };
    let script: Vec<_> = script.iter().map(|one| format!("{}@{}", one.id, one.started)).collect();
    match place().filter(|_| !script.is_empty()) {
        Some(place) => format!("{ACQUIRE} for {place} {}", script.join(" ")),
        None => ACQUIRE.to_owned(),
    }
}

/// Who has asked for a grant, if that is not this caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Other {
    /// A script that still runs on this machine, with the id of its process.
    Script(i32),
    /// A program that releases its locks itself.
    Program,
}

/// `None`: the script of this description is above this process, has ended, or cannot be seen from here; or a person asks.
pub(super) fn other(description: &str) -> Option<Other> {
    let words: Vec<_> = description.split(' ').collect();
    match words.as_slice() {
        _ if script().is_empty() => None,
        [ACQUIRE, "for", there, noted @ ..] if place().as_deref() == Some(*there) => {
            // Its subshells are one script, and those that have ended say nothing.
            let script: Vec<_> = noted.iter().filter_map(|one| Process::noted(one)).collect();
            let is_own = lineage().any(|one| script.iter().any(|part| part.id == one.id));
            script.first().filter(|_| !is_own).map(|nearest| Other::Script(nearest.id))
        }
        [ACQUIRE, ..] => None,
        _ => Some(Other::Program),
    }
}
