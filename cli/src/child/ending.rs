//! The end of all that a command has started, once a signal or a loss has ended the command itself. Only after that may
//! its lock or its job go to another.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Signal, kill_process};
use tokio::time::{Instant, sleep};

use super::process_tree::ignores;
use super::{Child, orphans};
use crate::output::human;

/// Time between two looks at processes that are about to end.
const SOON: Duration = Duration::from_millis(20);
/// A longer wait gets a line on stderr.
const A_WHILE: Duration = Duration::from_secs(1);
/// A killed process may be stuck in the kernel, or belong to another user.
const TO_DIE: Duration = Duration::from_secs(2);

/// The signal of which a command has died, or says so as shells do: by 128 and its number.
pub(super) fn signal_of(status: ExitStatus) -> Option<Signal> {
    let ending = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::KILL, Signal::PIPE, Signal::TERM];
    let crashes = [Signal::ILL, Signal::ABORT, Signal::BUS, Signal::FPE, Signal::SEGV];
    let limits = [Signal::ALARM, Signal::XCPU, Signal::XFSZ, Signal::SYS];
    let others = [Signal::TRAP, Signal::USR1, Signal::USR2];
    let is_told = |signal: &Signal| status.code() == Some(128 + signal.as_raw());
    let told = || ending.into_iter().chain(crashes).chain(limits).chain(others).find(is_told);
    status.signal().and_then(Signal::from_named_raw).or_else(told)
}

impl Child {
    /// Whether the command has not ended by itself. If it has, what it leaves in the background runs on.
    pub(crate) fn was_stopped(&self, status: ExitStatus) -> bool {
        // Many programs take HUP as the order to read their settings again.
        let was_asked =
            self.stop_signal.is_some_and(|signal| signal != Signal::HUP || !status.success());
        // Real-time signals have no name.
        was_asked || status.signal().is_some() || signal_of(status).is_some()
    }

    /// Whether processes are left in its group.
    pub(crate) fn has_rest(&self) -> bool {
        self.test().is_ok()
    }

    /// Asks the remaining processes to end, and kills them after `grace`, or when `is_lost` says so.
    pub(crate) async fn end_rest(&self, grace: Duration, is_lost: impl Fn() -> bool) {
        let (begun, mut asked) = (Instant::now(), BTreeSet::new());
        let mut note = Some(format!(
            "waiting for what the command has started, at most {}",
            human::ms(human::millis(grace))
        ));
        while let Some(orphans) = self.rest().filter(|_| begun.elapsed() < grace && !is_lost()) {
            // Once, and not beside a parent that passes it on: for many programs a second TERM means "at once".
            for (orphan, is_in_group) in orphans {
                let is_due = match self.stop_signal.filter(|_| is_in_group) {
                    None => true,
                    Some(Signal::TERM) => false,
                    // It may be cleaning up.
                    Some(other) => ignores(orphan, other) || begun.elapsed() >= grace / 4 * 3,
                };
                if is_due && asked.insert(orphan.as_raw_pid()) {
                    for signal in [Signal::TERM, Signal::CONT] {
                        kill_process(orphan, signal).unwrap_or_default();
                    }
                }
            }
            if let Some(note) = note.take_if(|_| begun.elapsed() >= A_WHILE) {
                self.out.note_aside(note);
            }
            sleep(SOON).await;
        }
        if self.rest().is_none() {
            return;
        }
        self.kill_rest();
        let killed = Instant::now();
        while self.rest().is_some() && killed.elapsed() < TO_DIE {
            sleep(SOON).await;
        }
    }

    /// As [`ProcessTree::orphans`](super::ProcessTree::orphans). Without `/proc` only the group can be seen.
    fn rest(&self) -> Option<Vec<(rustix::process::Pid, bool)>> {
        orphans::fetch();
        let mut tree = self.group.then(|| self.tree.borrow_mut())?;
        let found = tree.orphans(self.pid, orphans::is_alone(self.pid));
        found.or_else(|| self.test().is_ok().then(Vec::new))
    }
}
