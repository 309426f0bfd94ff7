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
        let shells = std::iter::successors(nearest, |shell| {
            all.next().filter(|parent| shell.is_subshell_of(parent))
        });
        Self {
            lock: format!("{:016x}", xxh3_64(lock.as_str().as_bytes())),
            id: id.map(|id| format!("{id:x}")),
            namespace: pid_namespace_id(),
            command: command.into_iter().map(|one| one.key).collect(),
            shells: shells.take(RECORDED_PROCESSES_MAX).map(|one| one.key).collect(),
        }
    }

    /// Builds the session description for `lock acquire`.
    pub(super) fn session_description(&self) -> String {
        let Self { lock, id, namespace, shells, .. } = self;
        let id = id.as_deref().unwrap_or(NO_ID);
        format!("dsctl lock {lock} id {id} for {namespace} {}", shells.join(" "))
    }

    /// Returns whether the caller has opened the session with this description: by its id if it has
    /// one, and otherwise by its shell.
    pub(super) fn has_opened(&self, description: &str) -> bool {
        let words: Vec<_> = description.split_whitespace().collect();
        let ["dsctl", "lock", lock, "id", id, "for", namespace, recorded @ ..] = words.as_slice()
        else {
            return false;
        };
        *lock == self.lock
            && match &self.id {
                Some(own) => own == id,
                None => *namespace == self.namespace && self.is_same_script(recorded),
            }
    }

    /// A lock belongs to the subshell that acquired it, and passes to its parent when the subshell
    /// exits. The shells above and below the owner may release it. A sibling may not, because it is
    /// a parallel job.
    fn is_same_script(&self, recorded: &[&str]) -> bool {
        let nearest = self.command.iter().chain(self.shells.first());
        let is_above = nearest.map(String::as_str).any(|key| recorded.contains(&key));
        is_above || {
            let owner = recorded.iter().find(|key| Process::is_running(key));
            owner.is_some_and(|owner| self.shells.iter().any(|key| key == owner))
        }
    }
}
