//! Lends the terminal to a command in a process group of its own, as shells do.

use std::fs::File;

use rustix::process::{Pid, getpgrp, test_kill_process_group};
use rustix::termios::tcgetpgrp;

use super::system::give_terminal;

/// The terminal while a command has it. It comes back when this is dropped.
#[derive(Debug)]
pub(super) struct TerminalGuard {
    tty: File,
    to: Pid,
}

/// The controlling terminal, if it sends its signals to this process group.
fn own() -> Option<File> {
    let tty = File::open("/dev/tty").ok()?;
    (tcgetpgrp(&tty).ok() == Some(getpgrp())).then_some(tty)
}

/// Whether the terminal sends its signals to this process group.
pub(super) fn is_own() -> bool {
    own().is_some()
}

/// Lends the terminal to a process group, if it belongs to the one of dsctl.
pub(super) fn lend(to: Pid) -> Option<TerminalGuard> {
    let tty = own()?;
    give_terminal(&tty, to).ok()?;
    Some(TerminalGuard { tty, to })
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        // A shell may have taken it meanwhile.
        let now = tcgetpgrp(&self.tty);
        let is_lent = now.is_ok_and(|now| now == self.to || test_kill_process_group(now).is_err());
        if is_lent {
            give_terminal(&self.tty, getpgrp()).unwrap_or_default();
        }
    }
}
