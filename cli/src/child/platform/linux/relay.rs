//! The relay: a process in the command's process group that receives the terminal's signals.
//!
//! A terminal signals whole process groups, so `dsctl` cannot see these signals itself. The relay
//! repeats Ctrl-C to the script that has called `dsctl`, undoes Ctrl-Z, and reports that a process
//! wants the terminal. Like the [guardian](super::guardian), it is forked without an exec, and must
//! not allocate memory or take a lock.
#![expect(unsafe_code, reason = "forks a process that runs beside the command")]

use std::{io, mem, ptr};

use rustix::process::{
    Pid, Signal, WaitOptions, getpgrp, getpid, kill_current_process_group, kill_process,
    kill_process_group, setpgid, waitpid,
};

use super::die_with_parent;
use super::guardian::{close_all_except, fork_with_signals_blocked};
use crate::child::{orphans, process_tree};

/// How many times the command's process group is resumed after Ctrl-Z, and at which interval.
/// Programs that restore the terminal first, such as editors, stop themselves later than the
/// others.
const CONTINUE_COUNT: u32 = 8;
const CONTINUE_INTERVAL: libc::timespec = libc::timespec { tv_sec: 0, tv_nsec: 250_000_000 };

/// A handle to a running relay process. Dropping the handle ends the process.
#[derive(Debug)]
pub(in crate::child) struct Relay(Option<Pid>);

impl Relay {
    /// Starts a relay in the process group `command`.
    pub(in crate::child) fn start(command: Pid, guardian: Pid) -> io::Result<Self> {
        let dsctl = getpid();
        let callers = getpgrp().as_raw_pid();
        let pid = fork_with_signals_blocked(|all, _| {
            close_all_except(&mut []);
            let is_ready = die_with_parent(dsctl).is_ok() && setpgid(None, Some(command)).is_ok();
            let process = RelayProcess { dsctl, guardian, callers, blocked: *all };
            if is_ready { process.run() } else { 0 }
        })?;
        orphans::register_child(pid);
        let relay = Self(Some(pid));
        // Both the parent and the relay set the process group, so that neither continues before it
        // is set.
        setpgid(Some(pid), Some(command))?;
        // A process that has already been stopped for the terminal must try again.
        kill_process_group(command, Signal::CONT).unwrap_or_default();
        Ok(relay)
    }

    /// Ends the relay once it has passed on all pending signals. Returns the last one that asked the
    /// command to end.
    pub(in crate::child) fn finish(&mut self) -> Option<Signal> {
        let pid = self.0.take()?;
        kill_process(pid, Signal::CONT).unwrap_or_default();
        // SAFETY: kill takes plain numbers.
        unsafe { libc::kill(pid.as_raw_pid(), libc::SIGRTMIN()) };
        let ended = rustix::io::retry_on_intr(|| waitpid(Some(pid), WaitOptions::empty()));
        orphans::forget(pid);
        Signal::from_named_raw(ended.ok()??.1.exit_status()?)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.finish();
    }
}

/// The state of the forked relay process.
struct RelayProcess {
    dsctl: Pid,
    guardian: Pid,
    /// The process group of `dsctl`.
    callers: libc::pid_t,
    blocked: libc::sigset_t,
}

impl RelayProcess {
    /// Handles signals until SIGRTMIN arrives, which the kernel delivers after all ordinary ones.
    /// Returns the number of the last signal that asked the command to end, or 0.
    fn run(&self) -> libc::c_int {
        let (mut last, mut continues_left) = (0, 0_u32);
        loop {
            let info = self.next_signal((continues_left > 0).then_some(&CONTINUE_INTERVAL));
            // `SI_USER` means kill(2), not the terminal. The relay itself uses sigqueue(3), so that
            // the relay of an outer `dsctl` repeats the signal again.
            let is_from_terminal = info.si_code != libc::SI_USER;
            match info.si_signo {
                libc::SIGINT | libc::SIGQUIT | libc::SIGHUP if is_from_terminal => {
                    last = info.si_signo;
                    self.forward_signal_to_caller_group(last);
                }
                libc::SIGWINCH if is_from_terminal => {
                    self.forward_signal_to_caller_group(libc::SIGWINCH);
                }
                libc::SIGTTIN | libc::SIGTTOU => {
                    kill_process(self.guardian, Signal::TTIN).unwrap_or_default();
                }
                libc::SIGTSTP => continues_left = CONTINUE_COUNT,
                0 if continues_left > 0 => {
                    continues_left -= 1;
                    kill_current_process_group(Signal::CONT).unwrap_or_default();
                }
                signal if signal == libc::SIGRTMIN() => return last,
                _ => {}
            }
        }
    }

    /// Waits for a signal. If the timeout expires first, the returned signal number is 0.
    fn next_signal(&self, timeout: Option<&libc::timespec>) -> libc::siginfo_t {
        // SAFETY: the struct consists of plain numbers, and all arguments outlive the call.
        unsafe {
            let mut info: libc::siginfo_t = mem::zeroed();
            let timeout = timeout.map_or(ptr::null(), ptr::from_ref);
            libc::sigtimedwait(&raw const self.blocked, &raw mut info, timeout);
            info
        }
    }

    fn forward_signal_to_caller_group(&self, signal: libc::c_int) {
        process_tree::for_each(|one| {
            // `dsctl` would forward the signal to the command, which has received it already.
            if one.group == self.callers && one.id != self.dsctl.as_raw_pid() {
                let no_value = libc::sigval { sival_ptr: ptr::null_mut() };
                // SAFETY: sigqueue takes plain numbers.
                unsafe { libc::sigqueue(one.id, signal, no_value) };
            }
        });
    }
}
