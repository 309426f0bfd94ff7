//! Reaps orphans when `dsctl` is the first process of a container.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::system::ended_child;

// All commands run on one thread.
thread_local! {
    /// The children that `dsctl` has started. tokio reaps these.
    static OWN: RefCell<BTreeSet<i32>> = RefCell::default();
    static IS_WATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Leaves this child to tokio.
pub(super) fn adopt(child: Pid) {
    OWN.with_borrow_mut(|own| own.insert(child.as_raw_pid()));
    if getpid() == Pid::INIT && !IS_WATCHING.replace(true) {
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
