//! Passes Ctrl-C and Ctrl-\ on to the caller of `dsctl` while a command has the terminal.
//!
//! A terminal signals only its foreground process group, so a script that has called `dsctl` would
//! continue after Ctrl-C. The relay is a process in the command's group that repeats these signals
//! to the group of `dsctl`. Like the [guardian](super::guardian), it is forked without an exec, and
//! must not allocate memory or take a lock.
#![expect(unsafe_code, reason = "forks a process that runs beside the command")]

use std::{io, mem, ptr};

use rustix::process::{Pid, Signal, WaitOptions, getpgrp, getpid, kill_process, setpgid, waitpid};

use super::guardian::{COMMAND_LINE, check_syscall, close_all_except, set_process_title};
use super::system::die_with_parent;
use super::{orphans, process_tree};

/// A running relay process.
#[derive(Debug)]
pub(super) struct KeyRelay(Pid);

impl KeyRelay {
    /// Starts a relay in the process group `command`.
    pub(super) fn start(command: Pid) -> io::Result<Self> {
        let (dsctl, callers, command_line) = (getpid(), getpgrp(), *COMMAND_LINE);
        // SAFETY: the signal sets are initialised by sigfillset and pthread_sigmask. The child makes
        // only system calls, does not allocate, and never returns.
        let forked = unsafe {
            let (mut all, mut before) = (mem::zeroed(), mem::zeroed());
            libc::sigfillset(&raw mut all);
            libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, &raw mut before);
            let forked = check_syscall(libc::fork());
            if matches!(forked, Ok(0)) {
                set_process_title(command_line);
                close_all_except(&mut []);
                libc::_exit(die_with_parent(dsctl).map_or(0, |()| relay(&all, dsctl, callers)));
            }
            libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut());
            forked
        };
        let pid = Pid::from_raw(forked?).ok_or(io::ErrorKind::InvalidData)?;
        orphans::register_child(pid);
        let relay = Self(pid);
        if let Err(error) = setpgid(Some(pid), Some(command)) {
            relay.finish();
            return Err(error.into());
        }
        Ok(relay)
    }

    /// Ends the relay once it has passed on all pending signals. Returns the last of them.
    pub(super) fn finish(self) -> Option<Signal> {
        kill_process(self.0, Signal::CONT).unwrap_or_default();
        // SAFETY: kill takes plain numbers.
        unsafe { libc::kill(self.0.as_raw_pid(), libc::SIGRTMIN()) };
        let ended = rustix::io::retry_on_intr(|| waitpid(Some(self.0), WaitOptions::empty()));
        orphans::forget(self.0);
        Signal::from_named_raw(ended.ok()??.1.exit_status()?)
    }
}

/// Repeats signals to the process group `callers` until SIGRTMIN arrives, which the kernel delivers
/// after all ordinary signals. Returns the number of the last repeated signal, or 0.
fn relay(blocked: &libc::sigset_t, dsctl: Pid, callers: Pid) -> libc::c_int {
    let mut last = 0;
    loop {
        // SAFETY: the struct consists of plain numbers, and outlives the call.
        let info = unsafe {
            let mut info: libc::siginfo_t = mem::zeroed();
            libc::sigwaitinfo(blocked, &raw mut info);
            info
        };
        if info.si_signo == libc::SIGRTMIN() {
            return last;
        }
        // `SI_USER` means kill(2), not a key. The relay itself uses sigqueue(3), so that the relay
        // of an outer `dsctl` repeats the signal again.
        if matches!(info.si_signo, libc::SIGINT | libc::SIGQUIT) && info.si_code != libc::SI_USER {
            last = info.si_signo;
            process_tree::for_each(|one| {
                // `dsctl` would forward the signal to the command, which has received it already.
                if one.group == callers.as_raw_pid() && one.id != dsctl.as_raw_pid() {
                    let no_value = libc::sigval { sival_ptr: ptr::null_mut() };
                    // SAFETY: sigqueue takes plain numbers.
                    unsafe { libc::sigqueue(one.id, last, no_value) };
                }
            });
        }
    }
}
