//! The guardian: a process between `dsctl` and a command, which kills the command and all its
//! descendants if `dsctl` dies, or if the lease ends.
//!
//! The guardian has its own process group, so signals to the group of `dsctl` do not reach it. It
//! is a subreaper, so orphaned descendants are reparented to it. It reports the command's status
//! over a socket, and treats EOF on that socket as the death of `dsctl`. To leave the descendants
//! running, `dsctl` kills the guardian.
//!
//! The two share a timer on the boot clock. `dsctl` moves it after each renewal, so it expires if
//! `dsctl` is suspended or gets no CPU time.
//!
//! The guardian starts the command itself. If the command leaves no process behind, the guardian
//! can start [another one](super::idle_guardians).
//!
//! A command leads its process group, so setsid(1) forks and exits at once, where it would otherwise
//! replace itself with its program. The guardian then makes that program the command's *successor*.
//!
//! This module is the side of `dsctl`. The guardian's own process exists only on Linux, and is in
//! [`platform`](super::platform).

use std::ffi::CStr;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::io::retry_on_intr;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, kill_process, kill_process_group, waitid,
    waitpid,
};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinHandle;

use super::platform::{Launcher, LeaseTimer, fork_guardian};
use super::system::boot_time;
use super::{Launch, orphans};
use crate::signals::raise_signal_unless_received;

/// The guardian's process name and command line. They must not contain "dsctl". Otherwise `pkill
/// dsctl` would kill the guardian too.
pub(crate) const GUARDIAN_NAME: &CStr = c"dsync-guardian";
/// Flag that is set in a reported wait status if the guardian still has children. The status itself
/// uses only the low 16 bits.
pub(super) const HAS_CHILDREN: i32 = 1 << 30;
/// Flag that marks a report as a signal number instead of a wait status. The guardian reports the
/// signals that it receives from outside the command's process tree.
pub(super) const SIGNALLED: i32 = 1 << 29;
/// The report that the lease has ended, and that the guardian is killing all processes.
pub(super) const TIMER_FIRED: i32 = 1 << 28;
/// Flag that marks a report as the process id of the command's successor.
pub(super) const SUCCESSOR: i32 = 1 << 27;
/// A time on the boot clock that no machine reaches.
const NO_DEADLINE: Duration = Duration::from_secs(1 << 32);

/// What has happened to a command.
#[derive(Debug)]
pub(super) enum Change {
    /// It has stopped or ended.
    Status(ExitStatus),
    /// Another process has taken its place, and is now [`Guardian::command`].
    Successor,
}

/// The handle through which `dsctl` receives reports from a guardian process.
#[derive(Debug)]
pub(super) struct Guardian {
    pub(super) pid: Pid,
    pub(super) command: Pid,
    /// False once the command is known to have exited without leaving any process running.
    pub(super) has_children: bool,
    /// Whether the command was still running when the timer expired.
    pub(super) has_expired: bool,
    /// Whether the guardian has received TERM from outside since the command exited.
    pub(super) has_received_term: bool,
    pub(super) timer: LeaseTimer,
    launcher: Launcher,
    reports: tokio::net::UnixStream,
    /// When the guardian was forked, on the boot clock.
    forked_at: Duration,
    /// How long after that it was asked to start the command.
    age_at_start: Duration,
    /// The task that raises a signal in `dsctl` after the guardian has reported it.
    raise_task: Option<JoinHandle<()>>,
}

impl Guardian {
    /// Forks a guardian, and makes it start a command.
    pub(super) fn fork_and_start(launch: &Launch<'_>) -> io::Result<Self> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let reports = ours.try_into()?;
        let (pid, launcher, timer) = fork_guardian(theirs, launch)?;
        orphans::register_child(pid);
        let guardian = Self {
            pid,
            command: pid,
            has_children: false,
            has_expired: false,
            has_received_term: false,
            timer,
            launcher,
            reports,
            forked_at: boot_time(),
            age_at_start: Duration::ZERO,
            raise_task: None,
        };
        guardian.start(launch)
    }

    /// Makes an idle guardian start a command, and blocks until the exec. After an error, the
    /// command has not run, and the guardian is gone.
    pub(super) fn start(mut self, launch: &Launch<'_>) -> io::Result<Self> {
        self.age_at_start = self.age();
        self.timer.set(launch.setup.deadline.unwrap_or(NO_DEADLINE));
        let started = self.launcher.start(self.pid, launch).and_then(|()| {
            // The command's process has reported its own id before its exec, so the id is known
            // even if the command has killed the guardian at once.
            let id = self.read_pending_report().and_then(Pid::from_raw);
            id.ok_or_else(|| io::Error::other("its guardian has ended"))
        });
        match started {
            Ok(command) => Ok(Self { command, has_children: true, ..self }),
            Err(error) => {
                self.dismiss();
                Err(error)
            }
        }
    }

    pub(super) fn age(&self) -> Duration {
        boot_time().saturating_sub(self.forked_at)
    }

    /// Returns whether the guardian is waiting for another command.
    pub(super) const fn is_idle(&self) -> bool {
        !self.has_children && !self.has_expired
    }

    /// Kills the guardian, but not its descendants.
    pub(super) fn dismiss(self) {
        if kill_process(self.pid, Signal::KILL).is_ok() {
            // Reap the guardian here, because PID 1 of a container may never do so.
            retry_on_intr(|| waitpid(Some(self.pid), WaitOptions::empty())).unwrap_or_default();
        }
        orphans::forget(self.pid);
    }

    async fn read_guardian_report(&mut self) -> Option<i32> {
        // Deliver a pending signal before reporting the command's exit. Otherwise a worker that was
        // told to stop would take its next job.
        if let Some(raise_task) = &mut self.raise_task {
            raise_task.await.unwrap_or_default();
            self.raise_task = None;
        }
        let mut bytes = [0; 4];
        self.reports.read_exact(&mut bytes).await.ok()?;
        Some(i32::from_ne_bytes(bytes))
    }

    /// Waits until the command stops, ends or gets a successor.
    ///
    /// # Cancel safety
    /// Cancel safe, because each report is written and read in one piece.
    pub(super) async fn next_change(&mut self) -> Change {
        while let Some(report) = self.read_guardian_report().await {
            if let Some(change) = self.handle_report(report) {
                return change;
            }
        }
        // The socket is closed, so the guardian was killed.
        self.kill_former_descendants();
        Change::Status(ExitStatus::from_raw(Signal::KILL.as_raw()))
    }

    /// Waits until the guardian exits, which it does after its last descendant.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn wait_for_exit(&mut self) {
        while let Some(report) = self.read_guardian_report().await {
            self.handle_report(report);
        }
        // The socket closes a moment before the exit status is available.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        retry_on_intr(|| waitid(WaitId::Pid(self.pid), options)).unwrap_or_default();
    }

    /// Handles the reports that have arrived, even if tokio has not noticed them yet.
    pub(super) fn read_pending_reports(&mut self) {
        while let Some(report) = self.read_pending_report() {
            self.handle_report(report);
        }
    }

    fn read_pending_report(&self) -> Option<i32> {
        let mut bytes = [0; 4];
        (rustix::io::read(&self.reports, &mut bytes) == Ok(4)).then(|| i32::from_ne_bytes(bytes))
    }

    /// Acts on a report, and returns the change of the command if it contains one.
    fn handle_report(&mut self, report: i32) -> Option<Change> {
        if report == TIMER_FIRED {
            self.has_expired = true;
        } else if report & SUCCESSOR != 0 {
            self.command = Pid::from_raw(report & !SUCCESSOR)?;
            return Some(Change::Successor);
        } else if report & SIGNALLED == 0 {
            self.has_children = report & HAS_CHILDREN != 0;
            self.has_received_term = false;
            return Some(Change::Status(ExitStatus::from_raw(report & !HAS_CHILDREN)));
        } else if let Some(signal) = Signal::from_named_raw(report & !SIGNALLED) {
            self.has_received_term |= signal == Signal::TERM;
            self.raise_task = Some(tokio::spawn(raise_signal_unless_received(signal)));
        }
        None
    }

    pub(super) fn was_killed(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::Pid(self.pid), options), Ok(Some(status)) if !status.exited())
    }

    /// Kills the processes of a guardian that was killed, because nothing enforces their deadline.
    pub(super) fn kill_former_descendants(&self) {
        kill_process_group(self.command, Signal::KILL).unwrap_or_default();
        orphans::kill_orphans_of(self.pid, self.age_at_start);
    }
}
