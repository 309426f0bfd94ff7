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

/// The terminal while a command has it. It comes back when this is dropped.
#[derive(Debug)]
pub(super) struct TerminalGuard {
    tty: File,
    /// The process group of the command, once that has started.
    to: Option<Pid>,
}

/// Opens the controlling terminal, if there is one.
fn open() -> Option<File> {
    File::open("/dev/tty").ok()
}

/// Returns whether this process has a controlling terminal.
pub(crate) fn has_terminal() -> bool {
    open().is_some()
}

/// Whether the terminal sends its signals to this process group.
pub(super) fn is_own() -> bool {
    TerminalGuard::if_in_foreground().is_some()
}

/// Asks the `dsctl` whose command this process belongs to for the terminal. Returns false if there
/// is none.
fn request_from_outer_dsctl() -> bool {
    let command = Process::read(getpid().as_raw_pid()).and_then(|me| Process::read(me.group));
    let parent = command.and_then(|command| Process::read(command.parent));
    parent.is_some_and(|parent| parent.is_guardian() && parent.send(Signal::TTIN))
}

impl TerminalGuard {
    /// Returns a guard if the terminal belongs to the process group of `dsctl`.
    pub(super) fn if_in_foreground() -> Option<Self> {
        let tty = open()?;
        tcgetpgrp(&tty).is_ok_and(|now| now == getpgrp()).then(|| Self { tty, to: None })
    }

    /// Returns a guard if a command may have the terminal from its start, because `dsctl` is a job
    /// of its own. Otherwise a calling script or a pager may need the terminal.
    pub(super) fn if_unshared() -> Option<Self> {
        let guard =
            (stdin().is_terminal() && stdout().is_terminal()).then(Self::if_in_foreground)?;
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
        // A shell may have taken it meanwhile.
        let now = tcgetpgrp(&self.tty);
        if now.is_ok_and(|now| Some(now) == self.to || test_kill_process_group(now).is_err()) {
            give_terminal(&self.tty, getpgrp()).unwrap_or_default();
        }
    }
}

impl Child {
    /// Continues a command that the kernel stopped because of the terminal. Nobody else would: a
    /// shell sees only dsctl, which runs on and renews the lease.
    pub(super) fn continue_if_stopped(&mut self) {
        if !self.has_group {
            return;
        }
        if self.test() == Err(Errno::PERM) {
            self.tell_out_of_reach();
        }
        let goes_on = match self.stopped {
            Some(Signal::TTIN | Signal::TTOU) => self.lend_terminal(),
            // Ctrl-Z. A suspended command would lose its lease.
            Some(Signal::TSTP) => self.terminal.is_some(),
            _ => false,
        };
        if goes_on {
            self.stopped = None;
            self.send(Signal::CONT).unwrap_or_default();
        }
    }

    /// Starts the relay, unless it is running. The command works without one, if that fails.
    pub(super) fn start_relay(&mut self) {
        if let (None, Some(guardian)) = (&self.relay, &self.guardian) {
            self.relay = Relay::start(self.pid, guardian.pid).ok();
        }
    }

    /// Returns whether the command has the terminal now.
    pub(super) fn lend_terminal(&mut self) -> bool {
        self.start_relay();
        if self.terminal.is_none() {
            self.terminal = TerminalGuard::if_in_foreground();
        }
        let is_lent = self.terminal.as_mut().is_some_and(|terminal| terminal.lend(self.pid));
        let has_asked = std::mem::replace(&mut self.warned.wants_terminal, !is_lent);
        if !is_lent && !has_asked && !request_from_outer_dsctl() {
            let text = "the command waits for the terminal: bring dsctl to the foreground (fg)";
            self.out.note_aside(text.to_owned());
        }
        is_lent
    }
}
