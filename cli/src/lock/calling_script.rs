//! Identifies the script that ran `lock acquire`. The script is recorded in the session's
//! description, so that another script of the same user cannot release the lock just because it has
//! the same owner name.
//!
//! The script is the nearest ancestor of `dsctl` that is not a wrapper such as `timeout`. If that
//! ancestor is a subshell, the shells that it was forked from belong to the script too. An
//! interactive shell does not count as a script.

use std::fs;

use rustix::process::getpid;

/// The prefix of the session descriptions built here. It is the whole description if the
/// script cannot be identified.
const DESCRIPTION_PREFIX: &str = "dsctl";
/// Maximum number of processes recorded for a script. The nearest ancestors suffice to identify it.
const RECORDED_PROCESSES_MAX: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    id: i32,
    parent: i32,
    /// Whether the process leads the terminal's foreground process group, which means that a user
    /// started it from a shell with job control.
    is_foreground_leader: bool,
    /// The start time in clock ticks since boot, which distinguishes processes that reuse an id.
    started: u64,
}

impl Process {
    /// Reads `/proc/PID/stat`. Returns `None` if the process has exited.
    fn read(id: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // Skip the program name, which is in parentheses and may contain any character.
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let [state, parent, _, _, _, foreground, ..] = fields.as_slice() else { return None };
        let parent = parent.parse().ok()?;
        let started = fields.get(19)?.parse().ok()?;
        (*state != "Z").then_some(Self {
            id,
            parent,
            is_foreground_leader: foreground.parse() == Ok(id),
            started,
        })
    }

    /// Returns the command line of the process, excluding the program name.
    fn arguments(self) -> Vec<u8> {
        let line = fs::read(format!("/proc/{}/cmdline", self.id)).unwrap_or_default();
        line.into_iter().skip_while(|byte| *byte != 0).collect()
    }

    fn is_guardian(self) -> bool {
        let name = fs::read(format!("/proc/{}/comm", self.id)).unwrap_or_default();
        name.trim_ascii_end() == crate::child::GUARDIAN_NAME.to_bytes()
    }

    /// Returns the process that was recorded as `PID@START_TIME`, if it is still running.
    fn find_by_pid_and_start_time(text: &str) -> Option<Self> {
        let (id, started) = text.split_once('@')?;
        Self::read(id.parse().ok()?).filter(|process| started.parse() == Ok(process.started))
    }
}

/// Returns this process and its ancestors, excluding the guardians of `lock run` and `queue work`.
fn self_and_ancestors() -> impl Iterator<Item = Process> {
    std::iter::successors(Process::read(getpid().as_raw_pid()), |one| Process::read(one.parent))
        .filter(|one| !one.is_guardian())
}

/// Returns a hash of the boot id and the PID namespace. Process ids are only comparable within one
/// boot of one machine, and one container.
fn pid_namespace_id() -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let both = format!("{boot}{}", fs::read_link("/proc/self/ns/pid").ok()?.display());
    Some(format!("{:016x}", xxhash_rust::xxh3::xxh3_64(both.as_bytes())))
}

/// Returns the processes of the script that started `dsctl`, nearest ancestor first. The list is
/// empty if `dsctl` was started interactively.
fn parent_script_processes() -> Vec<Process> {
    let all: Vec<_> = self_and_ancestors().collect();
    let own = all.first().map(|own| own.arguments()).unwrap_or_default();
    let wrappers = all.iter().take_while(|one| one.arguments().ends_with(&own)).count();
    let (below, above) = all.split_at(wrappers);
    let Some(nearest) = above.first().filter(|_| !below.iter().any(|one| one.is_foreground_leader))
    else {
        return Vec::new();
    };
    let arguments = nearest.arguments();
    let copies = above
        .iter()
        .skip(1)
        .take_while(|one| !arguments.is_empty() && one.arguments() == arguments);
    std::iter::once(nearest).chain(copies).copied().take(RECORDED_PROCESSES_MAX).collect()
}

/// Builds the session description for `lock acquire`. If `may_have_remote_consumers` is set, several commands form
/// one owner and any of them may release the lock, so no script is recorded.
pub(super) fn session_description(is_shared: bool) -> String {
    let script = if is_shared { Vec::new() } else { parent_script_processes() };
    let script: Vec<_> = script.iter().map(|one| format!("{}@{}", one.id, one.started)).collect();
    match pid_namespace_id().filter(|_| !script.is_empty()) {
        Some(namespace) => format!("{DESCRIPTION_PREFIX} for {namespace} {}", script.join(" ")),
        None => DESCRIPTION_PREFIX.to_owned(),
    }
}

/// The holder of a grant that the calling script did not acquire itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherHolder {
    /// The process id of another script that is still running on this machine.
    Script(i32),
    /// A program that releases its locks itself.
    Program,
}

/// Returns the holder that a session description identifies, if it is not the calling script.
///
/// Returns `None` if the recorded script is an ancestor of this process, has exited or is not
/// visible from here, or if `dsctl` was started interactively.
pub(super) fn find_holder_outside_own_script(description: &str) -> Option<OtherHolder> {
    let words: Vec<_> = description.split(' ').collect();
    match words.as_slice() {
        _ if parent_script_processes().is_empty() => None,
        [DESCRIPTION_PREFIX, "for", namespace, recorded @ ..]
            if pid_namespace_id().as_deref() == Some(*namespace) =>
        {
            // A shell and its subshells count as one script. Exited processes are ignored.
            let script: Vec<_> = recorded
                .iter()
                .filter_map(|one| Process::find_by_pid_and_start_time(one))
                .collect();
            let is_own =
                self_and_ancestors().any(|one| script.iter().any(|part| part.id == one.id));
            script.first().filter(|_| !is_own).map(|nearest| OtherHolder::Script(nearest.id))
        }
        [DESCRIPTION_PREFIX, ..] => None,
        _ => Some(OtherHolder::Program),
    }
}
