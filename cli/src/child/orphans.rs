//! Reaps the orphans that `dsctl` inherits from its guardians, or as the first process of a container.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::process_tree::{Process, below, descendants, kill_all};
use super::system::ended_child;

// All commands run on one thread.
thread_local! {
    /// The children that `dsctl` has started. tokio reaps these.
    static OWN: RefCell<BTreeSet<i32>> = RefCell::default();
    static INHERITS: Cell<bool> = const { Cell::new(false) };
    static IS_WATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Makes this process inherit the children of a guardian that is killed.
pub(crate) fn inherit_orphans() {
    INHERITS.set(set_child_subreaper(Some(getpid())).is_ok() || getpid() == Pid::INIT);
}

/// Kills what was below a guardian that has been killed but not reaped. Older orphans cannot have been its own.
pub(super) fn kill_orphans_of(guardian: Pid) {
    let [Some(me), Some(guardian)] =
        [getpid(), guardian].map(|pid| Process::read(pid.as_raw_pid()))
    else {
        return;
    };
    let is_other_command = |id| id != guardian.id && OWN.with_borrow(|own| own.contains(&id));
    kill_all(|| {
        let all = descendants(getpid());
        let mut roots = all.clone();
        roots.retain(|one| one.parent == me.id && one.started >= guardian.started);
        roots.retain(|one| one.group != me.group && !is_other_command(one.id));
        let rest = below(&all, roots.iter().map(|one| one.id).collect());
        [roots, rest].concat()
    });
}

/// Leaves this child to tokio.
pub(super) fn adopt(child: Pid) {
    OWN.with_borrow_mut(|own| own.insert(child.as_raw_pid()));
    if INHERITS.get() && !IS_WATCHING.replace(true) {
        tokio::spawn(keep_reaping());
    }
}

/// Forgets a child that has ended.
pub(super) fn forget(child: Pid) {
    OWN.with_borrow_mut(|own| own.remove(&child.as_raw_pid()));
    reap();
}

async fn keep_reaping() {
    let Ok(mut changes) = signal(SignalKind::child()) else { return };
    reap();
    while changes.recv().await.is_some() {
        reap();
    }
}

fn reap() {
    while IS_WATCHING.get()
        && let Some(ended) = ended_child()
    {
        // `forget` continues after tokio has reaped its own child.
        if OWN.with_borrow(|own| own.contains(&ended.as_raw_pid()))
            || waitpid(Some(ended), WaitOptions::NOHANG).is_err()
        {
            return;
        }
    }
}
