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
//! This module is the side of `dsctl`. The guardian's own process exists only on Linux, and is in
//! [`platform`](super::platform).

use std::ffi::CStr;
use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinHandle;

use super::platform::LeaseTimer;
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
    reports: tokio::net::UnixStream,
    /// The task that raises a signal in `dsctl` after the guardian has reported it.
    raise_task: Option<JoinHandle<()>>,
}

impl Guardian {
    /// Connects to the guardian that was spawned as `pid`, and reads the command's process id,
    /// which the guardian has already sent.
    pub(super) fn connect(pid: Pid, mut socket: UnixStream, timer: LeaseTimer) -> io::Result<Self> {
        let mut id = [0; 4];
        socket.set_nonblocking(true)?;
        socket.read_exact(&mut id)?;
        let command = Pid::from_raw(i32::from_ne_bytes(id)).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self {
            pid,
            command,
            has_children: true,
            has_expired: false,
            has_received_term: false,
            timer,
            reports: socket.try_into()?,
            raise_task: None,
        })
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

    /// Waits until the command stops or ends.
    ///
    /// # Cancel safety
    /// Cancel safe, because each report is written and read in one piece.
    pub(super) async fn next_status(&mut self) -> ExitStatus {
        while let Some(report) = self.read_guardian_report().await {
            if let Some(status) = self.handle_report(report) {
                return status;
            }
        }
        // The socket is closed, so the guardian was killed.
        self.kill_former_descendants();
        ExitStatus::from_raw(Signal::KILL.as_raw())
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
        rustix::io::retry_on_intr(|| waitid(WaitId::Pid(self.pid), options)).unwrap_or_default();
    }

    /// Handles the reports that have arrived, even if tokio has not noticed them yet.
    pub(super) fn read_pending_reports(&mut self) {
        let mut bytes = [0; 4];
        while rustix::io::read(&self.reports, &mut bytes) == Ok(4) {
            self.handle_report(i32::from_ne_bytes(bytes));
        }
    }

    /// Acts on a report, and returns the command's status if it contains one.
    fn handle_report(&mut self, report: i32) -> Option<ExitStatus> {
        if report == TIMER_FIRED {
            self.has_expired = true;
        } else if report & SIGNALLED == 0 {
            self.has_children = report & HAS_CHILDREN != 0;
            self.has_received_term = false;
            return Some(ExitStatus::from_raw(report & !HAS_CHILDREN));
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
        super::orphans::kill_orphans_of(self.pid);
    }
}
