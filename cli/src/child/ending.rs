//! Stops the processes that a command has left running, before its lock or its job goes to somebody else.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Signal, WaitId, WaitIdOptions, waitid};
use tokio::time::{Instant, sleep};

use super::Child;
use super::process_tree::{Process, descendants};
use crate::output::human;

/// Time between two looks at processes that are about to end.
const SOON: Duration = Duration::from_millis(20);
/// How long processes such as the `tee` of `> >(tee log)` get to finish before they count as leftovers.
const SETTLE_TIME: Duration = Duration::from_millis(200);
/// How many processes a message names.
const NAMED_MAX: usize = 3;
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

    /// Waits briefly for processes that end with the command.
    async fn let_rest_finish(&self) {
        let begun = Instant::now();
        while self.rest().is_some() && begun.elapsed() < SETTLE_TIME {
            sleep(SOON).await;
        }
    }

    /// Sends TERM to the process group of a command that has exited by itself. [`Self::end_rest`] must follow.
    pub(crate) async fn ask_leftovers_to_stop(&mut self) {
        self.let_rest_finish().await;
        if let Some(rest) = self.rest() {
            self.note_stop("stopping", &rest);
            self.warned.stopping_rest = true;
            self.signal(Signal::TERM);
        }
    }

    /// Warns if a failed command has left processes running. `lease` names what they no longer hold.
    pub(crate) async fn warn_of_leftovers(&self, status: ExitStatus, lease: &str) {
        if status.success() {
            return;
        }
        self.let_rest_finish().await;
        if let Some(rest) = self.rest() {
            self.out.note_aside(format!(
                "{} failed and left {} running without the {lease}; use --stop-leftovers to stop them",
                self.label,
                describe(&rest)
            ));
        }
    }

    fn note_stop(&self, verb: &str, rest: &[Process]) {
        let code = self.status.and_then(|status| signal_of(status).and(status.code()));
        let why = code.map(|code| format!(" with exit code {code}, which usually means a signal"));
        let (label, why, rest) = (&self.label, why.unwrap_or_default(), describe(rest));
        self.out
            .note_aside(format!("{label} has ended{why}; {verb} its remaining processes: {rest}"));
    }

    /// Asks the remaining processes to end, and kills them after `grace`, or when `is_lost` says so.
    pub(crate) async fn end_rest(&self, grace: Duration, is_lost: impl Fn() -> bool) {
        let (begun, mut asked) = (Instant::now(), BTreeSet::new());
        let guardian = self.guardian.as_ref().map(|guardian| guardian.pid.as_raw_pid());
        let mut note = Some(format!(
            "waiting for what the command has started, at most {}",
            human::ms(human::millis(grace))
        ));
        while let Some(rest) = self.rest().filter(|_| begun.elapsed() < grace && !is_lost()) {
            // Once, and not beside a parent that passes it on: for many programs a second TERM means "at once".
            for orphan in rest.iter().filter(|one| Some(one.parent) == guardian) {
                let is_in_group = orphan.group == self.pid.as_raw_pid();
                let is_due = match self.stop_signal.filter(|_| is_in_group) {
                    None => true,
                    Some(Signal::TERM) => false,
                    // It may be cleaning up.
                    Some(other) => orphan.ignores(other) || begun.elapsed() >= grace / 4 * 3,
                };
                if is_due && asked.insert(orphan.id) {
                    if asked.len() == 1 && !self.warned.stopping_rest {
                        self.note_stop("stopping", &rest);
                    }
                    orphan.send(Signal::TERM);
                    orphan.send(Signal::CONT);
                }
            }
            if let Some(note) = note.take_if(|_| begun.elapsed() >= A_WHILE) {
                self.out.note_aside(note);
            }
            sleep(SOON).await;
        }
        let Some(rest) = self.rest() else { return };
        self.note_stop("killing", &rest);
        self.kill_rest();
        let killed = Instant::now();
        while self.rest().is_some() && killed.elapsed() < TO_DIE {
            sleep(SOON).await;
        }
    }

    /// The processes that are left, or `None` if there are none. Without `/proc`, the list is empty.
    fn rest(&self) -> Option<Vec<Process>> {
        let guardian = self.guardian.as_ref().filter(|guardian| guardian.has_children)?;
        // A search misses a process that forks and exits meanwhile, but the guardian lives as long as any is left.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(guardian.pid), options), Ok(None))
            .then(|| descendants(guardian.pid))
    }
}

fn describe(processes: &[Process]) -> String {
    let named: Vec<_> = processes.iter().take(NAMED_MAX).map(|one| one.label()).collect();
    match processes.len() - named.len() {
        0 if named.is_empty() => "processes".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
