//! Keeps the lease of a command that has exited by itself, until its leftovers have exited too.
//!
//! The leftovers of a command that has succeeded may finish their work. Those of a failed one are
//! stopped. A daemon, which is a process that has left the session by setsid(2), is meant to outlive
//! the command, and keeps running. Without a guardian, the leftovers are the command's process group.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::daemon_helpers::daemon_helpers;
use super::orphans::spare_daemons;
use super::process_tree::{Process, descendants};
use super::stop::{EXIT_POLL_INTERVAL, WAIT_NOTICE_DELAY, describe_processes};
use super::system::boot_time;
use super::{Child, POLL_INTERVAL};

/// How long helper processes, such as the `tee` in `> >(tee log)`, get to finish before
/// `--stop-leftovers` stops them.
const SETTLE_TIME: Duration = Duration::from_millis(200);
/// The same without that flag. It is longer, because nobody has asked to cut off the log that
/// explains why the command has ended.
const DEFAULT_SETTLE_TIME: Duration = Duration::from_secs(1);

/// What happens to the leftovers of a command that has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeftoverPolicy {
    Await,
    /// They are stopped, but daemons keep running.
    Stop,
    /// They are stopped, and so are daemons, also after a failure.
    StopWithDaemons,
}

/// The progress of waiting for leftovers. Times are readings of the boot clock.
#[derive(Debug)]
pub(super) struct Leftovers {
    since: Duration,
    /// When to stop them, or `None` to wait for as long as they run.
    stop_at: Option<Duration>,
    grace: Duration,
    /// Whether daemons keep running. A stop for any other reason than the command's exit code ends
    /// them too.
    pub(super) spares_daemons: bool,
    next_check: Duration,
    has_reported_wait: bool,
}

impl Child {
    /// Makes [`Self::wait`] wait for the leftovers of a command that has exited by itself. Returns
    /// false if there are none.
    pub(crate) fn await_leftovers(
        &mut self,
        status: ExitStatus,
        policy: LeftoverPolicy,
        grace: Duration,
    ) -> bool {
        let has_leftovers = match &self.guardian {
            Some(guardian) => guardian.has_children,
            None => self.has_group && self.check_signalable() != Err(Errno::SRCH),
        };
        if !has_leftovers {
            return false;
        }
        let since = boot_time();
        let stop_at = match policy {
            LeftoverPolicy::Await if status.success() => None,
            LeftoverPolicy::Await | LeftoverPolicy::Stop => Some(since + DEFAULT_SETTLE_TIME),
            LeftoverPolicy::StopWithDaemons => Some(since + SETTLE_TIME),
        };
        self.leftovers = Some(Leftovers {
            since,
            stop_at,
            grace,
            spares_daemons: policy != LeftoverPolicy::StopWithDaemons,
            next_check: since,
            has_reported_wait: false,
        });
        true
    }

    /// Returns whether the command has exited, and [`Self::wait`] waits for its leftovers.
    pub(crate) fn is_awaiting_leftovers(&self) -> bool {
        self.leftovers.is_some()
    }

    /// Names the leftovers that are still awaited, if the command itself has succeeded.
    pub(crate) fn describe_unfinished_leftovers(&self) -> Option<String> {
        let is_waiting = self.is_awaiting_leftovers() && !self.is_stopping();
        self.status.filter(|status| is_waiting && status.success())?;
        Some(describe_processes(&self.running_processes()?))
    }

    pub(super) fn spares_daemons(&self) -> bool {
        self.leftovers.as_ref().is_some_and(|leftovers| leftovers.spares_daemons)
    }

    /// Waits until the leftovers have exited, or begins to stop them when that is due.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn wait_for_leftovers(&mut self) {
        if self.leftovers.is_none() {
            return;
        }
        while let Some(leftovers) = &self.leftovers
            && !self.is_stopping()
        {
            let pause = leftovers.next_check.saturating_sub(boot_time());
            match &mut self.guardian {
                Some(guardian) => drop(timeout(pause, guardian.wait_for_exit()).await),
                None => sleep(pause).await,
            }
            let Some(processes) = self.running_processes() else { break };
            self.advance_wait(&processes, boot_time());
        }
        // The leftovers may be gone because they were killed, which is no success.
        if let Some(guardian) = &mut self.guardian {
            guardian.read_pending_reports();
            if guardian.was_killed() {
                guardian.kill_former_descendants();
                self.status = Some(ExitStatus::from_raw(Signal::KILL.as_raw()));
            } else if guardian.has_received_term && self.status.is_some_and(|it| it.success()) {
                // A service manager signals all processes, so the leftovers have received it too.
                self.status = Some(ExitStatus::from_raw(Signal::TERM.as_raw()));
            }
        }
    }

    fn advance_wait(&mut self, processes: &[Process], now: Duration) {
        let Some(leftovers) = &mut self.leftovers else { return };
        let elapsed = now.saturating_sub(leftovers.since);
        // Back off, because each check reads all of `/proc`.
        leftovers.next_check = now + (elapsed / 8).clamp(EXIT_POLL_INTERVAL, POLL_INTERVAL);
        if leftovers.stop_at.take_if(|stop_at| now >= *stop_at).is_some() {
            self.stop.begin(leftovers.grace);
        } else if leftovers.stop_at.is_none()
            && elapsed >= WAIT_NOTICE_DELAY
            && !std::mem::replace(&mut leftovers.has_reported_wait, true)
        {
            self.out.note_in_background(format!(
                "{} has ended; keeping its lease and waiting for {} to exit (start a daemon with \
                 setsid, or pass --stop-leftovers)",
                self.label,
                describe_processes(processes)
            ));
        }
    }

    /// Removes the daemons from the descendants of the guardian. Returns `None` if only daemons are
    /// left.
    pub(super) fn without_daemons(&self, mut all: Vec<Process>) -> Option<Vec<Process>> {
        let guardian = self.guardian.as_ref()?.pid;
        // The guardian is alive, so an empty list has missed a process.
        let known = Process::read(guardian.as_raw_pid()).filter(|_| !all.is_empty());
        let Some(Process { id, session, .. }) = known else { return Some(all) };
        // A command that leads a session has taken its background processes along.
        let sessions = [session, self.pid.as_raw_pid()];
        let helpers = daemon_helpers(&all, sessions);
        // A daemon may never reap a child that it has forked before it left the session.
        let is_awaited = |one: &Process| {
            sessions.contains(&one.session)
                && (!one.is_zombie || one.parent == id)
                && !helpers.contains(&one.id)
        };
        if !all.iter().any(is_awaited) {
            // A scan can miss a process that forks and exits meanwhile. So confirm the result by a
            // second scan, and by asking the kernel for the command's group.
            all = descendants(guardian);
            let has_missed_member = !all.iter().any(|one| one.group == self.pid.as_raw_pid())
                && self.check_signalable() != Err(Errno::SRCH);
            if !has_missed_member && !all.iter().any(is_awaited) {
                spare_daemons(&all);
                return None;
            }
        }
        all.retain(is_awaited);
        Some(all)
    }
}
