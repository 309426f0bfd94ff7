//! Identifies the script that ran `lock acquire`. The script is recorded in the session's
//! description, so that another script of the same user cannot release the lock just because it has
//! the same owner label.
//!
//! The script is the nearest ancestor of `dsctl` that is not a wrapper such as `timeout`. If that
//! ancestor is a subshell, the shells that it was forked from belong to the script too. Only a shell
//! counts, because any other parent, such as cron or a CI runner, may start unrelated jobs.

use dsync_core::protocol::name::Name;
use xxhash_rust::xxh3::xxh3_64;

use super::ancestors::{Process, pid_namespace_id, self_and_ancestors};
use super::asking_subshells::AskingSubshells;

/// Maximum number of processes recorded for a script. The nearest ancestors suffice to identify it.
const RECORDED_PROCESSES_MAX: usize = 16;
/// Takes the place of the owner id of a command without `--id`.
const NO_ID: &str = "-";

/// The script that runs this `dsctl` for one lock.
#[derive(Debug)]
pub(super) struct Caller {
    /// A hash of the lock's name, because a session that has entered a lock does not show which.
    lock: String,
    id: Option<String>,
    namespace: String,
    /// `dsctl` and its wrappers. A shell may replace itself with its last command, so one of them
    /// may have been the script.
    command: Vec<String>,
    /// The script's processes, nearest ancestor first.
    shells: Vec<String>,
    /// Whether the nearest shell reads its commands from a user instead of a script.
    pub(super) is_interactive: bool,
}

impl Caller {
    /// Identifies the caller. `id` is the owner id from `--id`.
    pub(super) fn identify(lock: &Name, id: Option<u128>) -> Self {
        let mut all = self_and_ancestors().peekable();
        let mut command: Vec<Process> = Vec::new();
        while let Some(one) =
            all.next_if(|one| command.first().is_none_or(|own| one.is_wrapper_of(own)))
        {
            command.push(one);
        }
        let nearest = all.next().filter(Process::is_shell);
        let is_interactive = nearest.as_ref().is_some_and(Process::is_interactive_shell);
        let shells = std::iter::successors(nearest, |shell| {
            all.next().filter(|parent| shell.is_subshell_of(parent))
        });
        Self {
            lock: format!("{:016x}", xxh3_64(lock.as_str().as_bytes())),
            id: id.map(|id| format!("{id:x}")),
            namespace: pid_namespace_id(),
            command: command.into_iter().map(|one| one.key).collect(),
            shells: shells.take(RECORDED_PROCESSES_MAX).map(|one| one.key).collect(),
            is_interactive,
        }
    }

    /// Notes that the caller asks for the lock itself, whether or not it will get it.
    pub(super) fn record_request(&self) {
        if let [subshells @ .., _] = self.shells.as_slice() {
            self.asking_subshells().record(subshells);
        }
    }

    fn asking_subshells(&self) -> AskingSubshells<'_> {
        AskingSubshells { namespace: &self.namespace, lock: &self.lock }
    }

    /// Builds the session description for `lock acquire`.
    pub(super) fn session_description(&self) -> String {
        let Self { lock, id, namespace, shells, .. } = self;
        let id = id.as_deref().unwrap_or(NO_ID);
        format!("dsctl lock {lock} id {id} for {namespace} {}", shells.join(" "))
    }

    /// Returns how many processes lie between the caller and the owner of the session with this
    /// description, or `None` if the session is not the caller's. A caller with an id is identified
    /// by that alone, at distance 0.
    pub(super) fn distance_to_owner(&self, description: &str) -> Option<usize> {
        let words: Vec<_> = description.split_whitespace().collect();
        let ["dsctl", "lock", lock, "id", id, "for", namespace, recorded @ ..] = words.as_slice()
        else {
            return None;
        };
        match &self.id {
            _ if *lock != self.lock => None,
            Some(own) => (own == id).then_some(0),
            None if *namespace == self.namespace => self.distance_to_shell(recorded),
            None => None,
        }
    }

    /// A lock belongs to the subshell that acquired it, and passes to its parent when the subshell
    /// exits. The owner's own subshells may release it, because `$(…)` and pipelines run in them,
    /// unless they have asked for the lock themselves. Its parent and its siblings may not, because
    /// they run in parallel with it.
    fn distance_to_shell(&self, recorded: &[&str]) -> Option<usize> {
        let owner = recorded.iter().find(|key| Process::is_running(key))?;
        let lineage = || self.command.iter().chain(&self.shells);
        let distance = lineage().position(|key| key == owner)?;
        let asking = self.asking_subshells();
        (!lineage().take(distance).any(|key| asking.contains(key))).then_some(distance)
    }
}
