//! Stops the processes that a command has left running (its leftovers), before another client gets
//! the command's lock or job.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Signal, WaitId, WaitIdOptions, waitid};
use tokio::time::{Instant, sleep};

use super::Child;
use super::process_tree::{Process, descendants};
use crate::output::human;

/// How often to check whether leftover processes have exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long helper processes, such as the `tee` in `> >(tee log)`, get to finish before they count
/// as leftovers.
const SETTLE_TIME: Duration = Duration::from_millis(200);
/// Maximum number of processes listed by name in a message.
const LISTED_PROCESSES_MAX: usize = 3;
/// How long to wait for leftover processes before printing a notice on stderr.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for killed processes to exit. The wait is bounded because a process may be
/// stuck in the kernel, or belong to another user.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the signal that terminated a command. Also recognises the shell convention of exiting
/// with 128 plus the signal number.
pub(super) fn termination_signal(status: ExitStatus) -> Option<Signal> {
    let ending = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::KILL, Signal::PIPE, Signal::TERM];
    let crashes = [Signal::ILL, Signal::ABORT, Signal::BUS, Signal::FPE, Signal::SEGV];
    let limits = [Signal::ALARM, Signal::XCPU, Signal::XFSZ, Signal::SYS];
    let others = [Signal::TRAP, Signal::USR1, Signal::USR2];
    let matches_exit_code = |signal: &Signal| status.code() == Some(128 + signal.as_raw());
    let from_exit_code =
        || ending.into_iter().chain(crashes).chain(limits).chain(others).find(matches_exit_code);
    status.signal().and_then(Signal::from_named_raw).or_else(from_exit_code)
}

impl Child {
    /// Returns whether the command was told to stop or died of a signal. If it exited on its own,
    /// its background processes keep running by default.
    pub(crate) fn was_signaled_to_stop(&self, status: ExitStatus) -> bool {
        // Many programs reload their configuration on HUP instead of exiting.
        let was_asked =
            self.stop_signal.is_some_and(|signal| signal != Signal::HUP || !status.success());
        // `termination_signal` misses real-time signals, because they have no name.
        was_asked || status.signal().is_some() || termination_signal(status).is_some()
    }

    /// Returns whether any process is left in the command's process group.
    pub(crate) fn has_group_members(&self) -> bool {
        self.test().is_ok()
    }

    /// Waits briefly for helper processes that exit together with the command.
    async fn wait_briefly_for_leftovers_to_exit(&self) {
        let begun = Instant::now();
        while self.leftover_processes().is_some() && begun.elapsed() < SETTLE_TIME {
            sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// Sends TERM to the process group of a command that has exited on its own, if processes are
    /// still running after [`SETTLE_TIME`]. The caller must then call [`Self::stop_leftover_processes`].
    pub(crate) async fn send_term_to_leftover_processes(&mut self) {
        self.wait_briefly_for_leftovers_to_exit().await;
        if let Some(leftovers) = self.leftover_processes() {
            self.report_leftover_processes("stopping", &leftovers);
            self.warned.stopping_leftovers = true;
            self.signal(Signal::TERM);
        }
    }

    /// Warns if a failed command has left processes running. `lease` is the message's word for the
    /// resource that they no longer hold, such as "lock".
    pub(crate) async fn warn_about_leftover_processes(&self, status: ExitStatus, lease: &str) {
        if status.success() {
            return;
        }
        self.wait_briefly_for_leftovers_to_exit().await;
        if let Some(leftovers) = self.leftover_processes() {
            self.out.note_aside(format!(
                "{} failed and left {} running without the {lease}; use --stop-leftovers to stop them",
                self.label,
                describe_processes(&leftovers)
            ));
        }
    }

    fn report_leftover_processes(&self, verb: &str, leftovers: &[Process]) {
        let code = self.status.and_then(|status| termination_signal(status).and(status.code()));
        let why = code.map(|code| format!(" with exit code {code}, which usually means a signal"));
        let (label, why, leftovers) =
            (&self.label, why.unwrap_or_default(), describe_processes(leftovers));
        self.out.note_aside(format!(
            "{label} has ended{why}; {verb} its remaining processes: {leftovers}"
        ));
    }

    /// Asks the leftover processes to exit, and kills them after `grace`, or as soon as `is_lost`
    /// returns true.
    pub(crate) async fn stop_leftover_processes(
        &self,
        grace: Duration,
        is_lost: impl Fn() -> bool,
    ) {
        let (begun, mut asked) = (Instant::now(), BTreeSet::new());
        let guardian = self.guardian.as_ref().map(|guardian| guardian.pid.as_raw_pid());
        let mut note = Some(format!(
            "waiting up to {} for the command's remaining processes to exit",
            human::ms(human::millis(grace))
        ));
        while let Some(leftovers) =
            self.leftover_processes().filter(|_| begun.elapsed() < grace && !is_lost())
        {
            // Send TERM only once, and only to orphans, because a live parent may forward it. Many
            // programs treat a second TERM as "exit immediately".
            for orphan in leftovers.iter().filter(|one| Some(one.parent) == guardian) {
                let is_in_group = orphan.group == self.pid.as_raw_pid();
                let is_due = match self.stop_signal.filter(|_| is_in_group) {
                    None => true,
                    Some(Signal::TERM) => false,
                    // The process may still be cleaning up after the earlier signal.
                    Some(other) => orphan.ignores(other) || begun.elapsed() >= grace / 4 * 3,
                };
                if is_due && asked.insert(orphan.id) {
                    if asked.len() == 1 && !self.warned.stopping_leftovers {
                        self.report_leftover_processes("stopping", &leftovers);
                    }
                    orphan.send(Signal::TERM);
                    orphan.send(Signal::CONT);
                }
            }
            if let Some(note) = note.take_if(|_| begun.elapsed() >= WAIT_NOTICE_DELAY) {
                self.out.note_aside(note);
            }
            sleep(EXIT_POLL_INTERVAL).await;
        }
        let Some(leftovers) = self.leftover_processes() else { return };
        self.report_leftover_processes("killing", &leftovers);
        self.kill_leftover_processes();
        let killed = Instant::now();
        while self.leftover_processes().is_some() && killed.elapsed() < KILL_TIMEOUT {
            sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// Returns the command's leftover processes, or `None` if there are none. The list is empty if
    /// `/proc` is unavailable.
    fn leftover_processes(&self) -> Option<Vec<Process>> {
        let guardian = self.guardian.as_ref().filter(|guardian| guardian.has_children)?;
        // A scan of `/proc` can miss a process that forks and exits during the scan. Check the
        // guardian instead, which stays alive as long as any descendant does.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(guardian.pid), options), Ok(None))
            .then(|| descendants(guardian.pid))
    }
}

fn describe_processes(processes: &[Process]) -> String {
    let named: Vec<_> =
        processes.iter().take(LISTED_PROCESSES_MAX).map(|one| one.label()).collect();
    match processes.len() - named.len() {
        0 if named.is_empty() => "processes".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
