//! Finds the program that setsid(1) has forked. This runs in the guardian, so it must not allocate
//! memory.

use rustix::event::{Timespec, poll};
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, waitid};

use crate::child::process_tree::{self, Process};

/// How often to check whether the forked process has its own session, and at which interval.
const SESSION_CHECKS: usize = 1_000;
const SESSION_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 1_000_000 };

/// Returns the child that `command` has left behind, if `command` is `setsid`, has exited with
/// success, and has not been reaped yet.
pub(super) fn find_successor(command: Pid) -> Option<Pid> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let ended = waitid(WaitId::Pid(command), options).ok()??;
    let command = command.as_raw_pid();
    if ended.exit_status() != Some(0) || !process_tree::is_named(command, b"setsid") {
        return None;
    }
    // Earlier steps of a script may have left children, and so may the program if it has already
    // exited. Of those, only daemons lead a session too, and they are still running.
    let guardian = getpid().as_raw_pid();
    let (mut oldest_exited, mut youngest) = (None, None);
    process_tree::for_each(|one| {
        let is_forked = || one.session == one.id || process_tree::is_named(one.id, b"setsid");
        // The process may call setsid(2) and exec between these two reads.
        let leads_now = || Process::read(one.id).is_some_and(|now| now.session == now.id);
        if one.parent == guardian && one.id != command && (is_forked() || leads_now()) {
            let age = (one.started, one.id);
            youngest = youngest.max(Some(age));
            if one.is_zombie {
                oldest_exited = Some(age.min(oldest_exited.unwrap_or(age)));
            }
        }
    });
    let (_, id) = oldest_exited.or(youngest)?;
    // Until the process has called setsid(2), no signal to its process group would reach it.
    for _ in 0..SESSION_CHECKS {
        if Process::read(id).is_none_or(|one| one.session == id || one.is_zombie) {
            break;
        }
        poll(&mut [], Some(&SESSION_CHECK_INTERVAL)).unwrap_or_default();
    }
    Pid::from_raw(id)
}
