//! Reaps the orphans that `dsctl` inherits from its guardians, or as PID 1 of a container.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::platform::become_subreaper;
use super::process_tree::{Process, descendants, descendants_in, kill_all};
use super::system::{clock_ticks, peek_child};

/// The number of daemons that are remembered. Older ones are told apart by their start times.
const DAEMONS_KEPT: usize = 256;

// Thread-local state is sufficient, because all commands are supervised on one thread.
thread_local! {
    /// The children that `dsctl` has started. Their handles reap these.
    static SPAWNED_CHILDREN: RefCell<BTreeSet<i32>> = RefCell::default();
    /// The ids and start times of the latest daemons that finished commands have left running.
    static DAEMONS: RefCell<VecDeque<(i32, u64)>> = RefCell::default();
    static INHERITS_ORPHANS: Cell<bool> = const { Cell::new(false) };
    static IS_REAPING: Cell<bool> = const { Cell::new(false) };
}

/// Makes this process inherit the children of a guardian that is killed.
pub(crate) fn inherit_orphans() {
    INHERITS_ORPHANS.set(become_subreaper() || getpid() == Pid::INIT);
}

/// Protects the daemons of a finished command from [`kill_orphans_of`]. Start times count in ticks of
/// 10 ms, so they cannot tell these from the processes of a command that starts at once.
pub(super) fn spare_daemons(daemons: &[Process]) {
    DAEMONS.with_borrow_mut(|known| {
        known.extend(daemons.iter().map(|one| (one.id, one.started)));
        known.drain(..known.len().saturating_sub(DAEMONS_KEPT));
    });
}

/// Kills the former descendants of a guardian that has been killed but not yet reaped. Orphans that
/// started before its last command, which it started at the age `age`, cannot be its descendants,
/// and are spared.
pub(super) fn kill_orphans_of(guardian: Pid, age: Duration) {
    let [Some(me), Some(guardian)] =
        [getpid(), guardian].map(|pid| Process::read(pid.as_raw_pid()))
    else {
        return;
    };
    let is_other_command =
        |id| id != guardian.id && SPAWNED_CHILDREN.with_borrow(|own| own.contains(&id));
    let since = guardian.started + clock_ticks(age);
    kill_all(|| {
        let all = descendants(getpid());
        let mut roots = all.clone();
        roots.retain(|one| one.parent == me.id && one.started >= since);
        roots.retain(|one| one.group != me.group && !is_other_command(one.id));
        DAEMONS.with_borrow(|known| roots.retain(|one| !known.contains(&(one.id, one.started))));
        let rest = descendants_in(&all, roots.iter().map(|one| one.id).collect());
        [roots, rest].concat()
    });
}

/// Registers a child that its handle will reap, and starts the task that reaps orphans if needed.
pub(super) fn register_child(child: Pid) {
    SPAWNED_CHILDREN.with_borrow_mut(|own| own.insert(child.as_raw_pid()));
    if INHERITS_ORPHANS.get() && !IS_REAPING.replace(true) {
        tokio::spawn(reap_on_sigchld());
    }
}

/// Forgets a child that has ended.
pub(super) fn forget(child: Pid) {
    SPAWNED_CHILDREN.with_borrow_mut(|own| own.remove(&child.as_raw_pid()));
    reap_orphans();
}

async fn reap_on_sigchld() {
    let Ok(mut changes) = signal(SignalKind::child()) else { return };
    reap_orphans();
    while changes.recv().await.is_some() {
        reap_orphans();
    }
}

fn reap_orphans() {
    while IS_REAPING.get()
        && let Ok(Some(ended)) = peek_child(libc::WEXITED)
    {
        // Stop at a child that its handle must reap. `forget` resumes reaping afterwards.
        if SPAWNED_CHILDREN.with_borrow(|own| own.contains(&ended.as_raw_pid()))
            || waitpid(Some(ended), WaitOptions::NOHANG).is_err()
        {
            return;
        }
    }
}
