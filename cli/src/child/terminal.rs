//! Lends the terminal to a command in a process group of its own, as shells do.

use std::fs::File;
use std::io::{IsTerminal as _, stdin, stdout};

use rustix::process::{Pid, Signal, getpgrp, getpid, test_kill_process_group};
use rustix::termios::tcgetpgrp;

use super::key_relay::KeyRelay;
use super::process_tree::Process;
use super::system::give_terminal;

/// The terminal while a command has it. It comes back when this is dropped.
#[derive(Debug)]
pub(super) struct TerminalGuard {
    tty: File,
    /// The process group of the command, once that has started.
    to: Option<Pid>,
    relay: Option<KeyRelay>,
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
pub(super) fn request_from_outer_dsctl() -> bool {
    let command = Process::read(getpid().as_raw_pid()).and_then(|me| Process::read(me.group));
    let parent = command.and_then(|command| Process::read(command.parent));
    parent.is_some_and(|parent| parent.is_guardian() && parent.send(Signal::TTIN))
}

impl TerminalGuard {
    /// Returns a guard if the terminal belongs to the process group of `dsctl`.
    pub(super) fn if_in_foreground() -> Option<Self> {
        let tty = open()?;
        tcgetpgrp(&tty).is_ok_and(|now| now == getpgrp()).then(|| Self {
            tty,
            to: None,
            relay: None,
        })
    }

    /// Returns a guard if a command may have the terminal from its start. In a pipeline it may not,
    /// because another member, such as `less`, may be reading the terminal.
    pub(super) fn if_interactive() -> Option<Self> {
        (stdin().is_terminal() && stdout().is_terminal()).then(Self::if_in_foreground)?
    }

    /// Lends the terminal to a process group, unless `dsctl` is in the background. Returns whether
    /// that group has it now.
    pub(super) fn lend(&mut self, to: Pid) -> bool {
        if self.to.replace(to).is_none() {
            self.relay = KeyRelay::start(to).ok();
        }
        match tcgetpgrp(&self.tty) {
            Ok(now) if now == getpgrp() => give_terminal(&self.tty, to).is_ok(),
            now => now == Ok(to),
        }
    }

    /// Takes the terminal back. Returns the last signal that a key has sent to the command.
    pub(super) fn take_back(mut self) -> Option<Signal> {
        self.relay.take()?.finish()
    }
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        if let Some(relay) = self.relay.take() {
            relay.finish();
        }
        // A shell may have taken it meanwhile.
        let now = tcgetpgrp(&self.tty);
        if now.is_ok_and(|now| Some(now) == self.to || test_kill_process_group(now).is_err()) {
            give_terminal(&self.tty, getpgrp()).unwrap_or_default();
        }
    }
}
