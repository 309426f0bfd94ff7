//! Processes whose parents have ended. dsctl inherits those of its commands, so that it can find
//! them, and as the first process of a container all others too. It has to fetch them when they end.

use std::cell::RefCell;
use std::collections::BTreeSet;

use rustix::io::Errno;
use rustix::process::{
    Pid, WaitId, WaitIdOptions, WaitOptions, getpid, set_child_subreaper, waitid, waitpid,
};
use tokio::signal::unix::{SignalKind, signal};

use super::system::ended_child;

/// The children of this process.
#[derive(Debug, Default)]
struct Children {
    /// Orphans come to this process.
    inherits: bool,
    /// A task fetches them.
    is_watched: bool,
    /// Commands that dsctl started: tokio fetches them.
    own: BTreeSet<i32>,
    /// The command that has run alone since its start, if there is one.
    only: Option<Pid>,
}

thread_local! {
    /// All commands run on one thread.
    static CHILDREN: RefCell<Children> = RefCell::default();
}

/// Makes this process inherit the orphans of all that it starts.
pub(crate) fn inherit_orphans() {
    let inherits = set_child_subreaper(Some(getpid())).is_ok() || getpid() == Pid::INIT;
    CHILDREN.with_borrow_mut(|children| children.inherits = inherits);
}

/// True if no other command runs. Not in the first process of a container, which also inherits what
/// `docker exec` leaves behind.
pub(super) fn is_idle() -> bool {
    CHILDREN.with_borrow(|children| children.inherits && children.own.is_empty())
        && getpid() != Pid::INIT
}

/// True if dsctl has children: a shell may have left it some, or an earlier command.
pub(super) fn has_children() -> bool {
    fetch();
    let any = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, any), Err(Errno::CHILD))
}

/// Leaves this child to tokio. `is_first`: no other command runs.
pub(super) fn adopt(child: Pid, is_first: bool) {
    CHILDREN.with_borrow_mut(|children| {
        children.own.insert(child.as_raw_pid());
        children.only = is_first.then_some(child);
        if children.inherits && !std::mem::replace(&mut children.is_watched, true) {
            tokio::spawn(keep_fetching());
        }
    });
}

/// True if no other command has run beside this one.
pub(super) fn is_alone(child: Pid) -> bool {
    CHILDREN.with_borrow(|children| children.only == Some(child))
}

/// Forgets a child that has ended.
pub(super) fn forget(child: Pid) {
    CHILDREN.with_borrow_mut(|children| children.own.remove(&child.as_raw_pid()));
    fetch();
}

/// Orphans also end while no command runs.
async fn keep_fetching() {
    let Ok(mut changes) = signal(SignalKind::child()) else { return };
    loop {
        fetch();
        if changes.recv().await.is_none() {
            return;
        }
    }
}

/// Fetches the orphans that have ended.
pub(super) fn fetch() {
    if !CHILDREN.with_borrow(|children| children.inherits) {
        return;
    }
    while let Some(ended) = ended_child() {
        // Tokio fetches an own one soon, and then this goes on.
        if CHILDREN.with_borrow(|children| children.own.contains(&ended.as_raw_pid())) {
            return;
        }
        if waitpid(Some(ended), WaitOptions::NOHANG).is_err() {
            return;
        }
    }
}
