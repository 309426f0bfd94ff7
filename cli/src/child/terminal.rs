//! Lends the terminal to a command in a process group of its own, as shells do.

use std::fs::File;
use std::io::{IsTerminal as _, stdin, stdout};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpgrp, getpid, test_kill_process_group};
use rustix::termios::tcgetpgrp;

use super::Child;
use super::platform::Relay;
use super::process_tree::Process;
use super::system::give_terminal;

/// Lends the terminal to a command, and takes it back on drop.
#[derive(Debug)]
pub(super) struct TerminalGuard {
    tty: File,
    /// The process group of the command, or `None` until the command has started.
    to: Option<Pid>,
}

/// Opens the controlling terminal, if there is one.
fn open_controlling_terminal() -> Option<File> {
    File::open("/dev/tty").ok()
}

/// Returns whether this process has a controlling terminal.
pub(crate) fn has_terminal() -> bool {
    open_controlling_terminal().is_some()
}

/// Returns whether `dsctl` is in the terminal's foreground process group, and so receives its
/// signals.
pub(super) fn is_in_foreground() -> bool {
    TerminalGuard::new_if_in_foreground().is_some()
}

/// Requests the terminal from the outer `dsctl` that supervises this process. Returns false if
/// there is none.
fn request_from_outer_dsctl() -> bool {
    let command = Process::read(getpid().as_raw_pid()).and_then(|me| Process::read(me.group));
    let parent = command.and_then(|command| Process::read(command.parent));
    parent.is_some_and(|parent| parent.is_guardian() && parent.send(Signal::TTIN))
}

impl TerminalGuard {
    /// Returns a guard if the terminal belongs to the process group of `dsctl`.
    pub(super) fn new_if_in_foreground() -> Option<Self> {
        let tty = open_controlling_terminal()?;
        tcgetpgrp(&tty).is_ok_and(|now| now == getpgrp()).then(|| Self { tty, to: None })
    }

    /// Returns a guard if a command may have the terminal from its start, because `dsctl` is a job
    /// of its own. Otherwise a calling script or a pager may need the terminal.
    pub(super) fn new_if_terminal_unshared() -> Option<Self> {
        let guard =
            (stdin().is_terminal() && stdout().is_terminal()).then(Self::new_if_in_foreground)?;
        guard.filter(|_| getpgrp() == getpid())
    }

    /// Lends the terminal to a process group, unless `dsctl` is in the background. Returns whether
    /// that group has it now.
    pub(super) fn lend(&mut self, to: Pid) -> bool {
        self.to = Some(to);
        match tcgetpgrp(&self.tty) {
            Ok(now) if now == getpgrp() => give_terminal(&self.tty, to).is_ok(),
            now => now == Ok(to),
        }
    }
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        // Take the terminal back only if a shell has not taken it in the meantime.
        let now = tcgetpgrp(&self.tty);
        if now.is_ok_and(|now| Some(now) == self.to || test_kill_process_group(now).is_err()) {
            give_terminal(&self.tty, getpgrp()).unwrap_or_default();
        }
    }
}

impl Child {
    /// Resumes a command that the kernel stopped because of the terminal. The shell will not do so,
    /// because it sees only dsctl, which keeps running and renewing the lease.
    pub(super) fn continue_if_stopped(&mut self) {
        if !self.has_group {
            return;
        }
        if self.check_signalable() == Err(Errno::PERM) {
            self.warn_cannot_signal();
        }
        let goes_on = match self.stopped {
            Some(Signal::TTIN | Signal::TTOU) => self.lend_terminal(),
            // Resume the command after Ctrl-Z, because a suspended command would lose its lease.
            Some(Signal::TSTP) => self.terminal.is_some(),
            _ => false,
        };
        if goes_on {
            self.stopped = None;
            self.send(Signal::CONT).unwrap_or_default();
        }
    }

    /// Starts the relay unless it is already running. Errors are ignored, because the command also
    /// works without a relay.
    pub(super) fn start_relay(&mut self) {
        if let (None, Some(guardian)) = (&self.relay, &self.guardian) {
            self.relay = Relay::start(self.pid, guardian.pid).ok();
        }
    }

    /// Tries to lend the terminal to the command, and returns whether the command has it now.
    pub(super) fn lend_terminal(&mut self) -> bool {
        self.start_relay();
        if self.terminal.is_none() {
            self.terminal = TerminalGuard::new_if_in_foreground();
        }
        let is_lent = self.terminal.as_mut().is_some_and(|terminal| terminal.lend(self.pid));
        let has_asked = std::mem::replace(&mut self.warned.wants_terminal, !is_lent);
        if !is_lent && !has_asked && !request_from_outer_dsctl() {
            let text = "the command waits for the terminal: bring dsctl to the foreground (fg)";
            self.out.note_in_background(text.to_owned());
        }
        is_lent
    }
}
