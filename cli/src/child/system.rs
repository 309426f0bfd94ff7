//! System calls that have no safe wrapper: hooks between fork and exec, terminal control, and
//! exiting by a signal.
#![expect(unsafe_code, reason = "these calls prepare and supervise child processes")]

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::ptr;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getpid};
use rustix::time::clock_gettime;
use tokio::process::Command;

use super::platform::{BOOT_CLOCK, die_with_parent};

/// The OS error code that spawning returns if the lease expired before the command could start.
pub(super) const TOO_LATE: i32 = libc::ETIME;

/// Reads the clock of leases, which continues while the machine is suspended.
pub(super) fn boot_time() -> Duration {
    Duration::try_from(clock_gettime(BOOT_CLOCK)).unwrap_or(Duration::MAX)
}

/// Fails with [`TOO_LATE`] if the boot clock has passed `deadline`. It allocates no memory, so it
/// may be called between fork and exec.
pub(super) fn check_deadline(deadline: Option<Duration>) -> io::Result<()> {
    match deadline {
        Some(deadline) if boot_time() >= deadline => Err(io::Error::from_raw_os_error(TOO_LATE)),
        _ => Ok(()),
    }
}

/// Installs a hook that runs between fork and exec. A child without a guardian is set to die with
/// dsctl. The command does not start if the boot clock has passed `deadline`, which can happen
/// after a suspend.
pub(super) fn install_pre_exec_hook(
    command: &mut Command,
    has_guardian: bool,
    deadline: Option<Duration>,
) {
    let parent = getpid();
    // SAFETY: between fork and exec only async-signal-safe calls are allowed. This closure makes
    // plain system calls, allocates no memory and takes no lock.
    unsafe {
        command.pre_exec(move || {
            if !has_guardian {
                die_with_parent(parent)?;
            }
            check_deadline(deadline)
        });
    }
}

/// Ignores SIGTTIN and SIGTTOU in dsctl, as timeout(1) does. The terminal stops a whole pipeline if
/// one of its processes uses it from the background. The command is in another process group, so it
/// would keep running without lease renewals.
///
/// The command gets the dispositions that dsctl inherited, except at a terminal. There the signals
/// show that it needs the terminal, and a shell ignores them in `$(…)`.
pub(super) fn ignore_sigttin_and_sigttou(command: &mut Command, is_at_terminal: bool) {
    static INHERITED: OnceLock<[(libc::c_int, libc::sighandler_t); 2]> = OnceLock::new();
    // SAFETY: signal takes plain numbers, and is async-signal-safe. dsctl has no handlers for these two.
    unsafe {
        let ignore = |signal| (signal, libc::signal(signal, libc::SIG_IGN));
        let inherited = *INHERITED.get_or_init(|| [libc::SIGTTIN, libc::SIGTTOU].map(ignore));
        command.pre_exec(move || {
            for (signal, action) in inherited {
                libc::signal(signal, if is_at_terminal { libc::SIG_DFL } else { action });
            }
            Ok(())
        });
    }
}

/// Makes the command take the terminal on its stdin before it starts, because some programs check
/// only once whether they are in the foreground.
pub(super) fn take_terminal_before_exec(command: &mut Command) {
    // SAFETY: the closure makes plain system calls, allocates no memory and takes no lock.
    unsafe {
        command.pre_exec(|| {
            // Without the terminal, the command still runs, and gets it when it reads from it.
            give_terminal(BorrowedFd::borrow_raw(libc::STDIN_FILENO), getpid()).unwrap_or_default();
            Ok(())
        });
    }
}

/// Gives the terminal to a process group. This works from the background too, where the kernel
/// would otherwise stop dsctl.
pub(super) fn give_terminal(tty: impl AsFd, group: Pid) -> rustix::io::Result<()> {
    // SAFETY: the sets are initialised by sigemptyset and by the first call of pthread_sigmask, and
    // live until the end of the block.
    unsafe {
        let mut stopping = std::mem::zeroed::<libc::sigset_t>();
        let mut before = std::mem::zeroed::<libc::sigset_t>();
        libc::sigemptyset(&raw mut stopping);
        libc::sigaddset(&raw mut stopping, libc::SIGTTOU);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const stopping, &raw mut before);
        let given = rustix::termios::tcsetpgrp(tty, group);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut());
        given
    }
}

/// Returns a child process that has exited but has not been reaped, without reaping it.
pub(super) fn peek_exited_child() -> Option<Pid> {
    let how = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
    // SAFETY: waitid fills `found`, which outlives the call; without a child it stays zero.
    let pid = unsafe {
        let mut found = std::mem::zeroed::<libc::siginfo_t>();
        match libc::waitid(libc::P_ALL, 0, &raw mut found, how) {
            0 => found.si_pid(),
            _ => 0,
        }
    };
    Pid::from_raw(pid)
}

/// Ends this process by a signal, as timeout(1) does after its command: a shell stops a loop only
/// if the program *died* of Ctrl-C. Returns if that is not possible, such as in the first process
/// of a container.
pub(crate) fn exit_by_signal(signal: u8) {
    let signal = i32::from(signal);
    // The command may have written a core dump; a second one would not help.
    let none = Rlimit { current: Some(0), maximum: Some(0) };
    rustix::process::setrlimit(Resource::Core, none).unwrap_or_default();
    // SAFETY: both calls take plain numbers. No handler of this process is needed any more.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}
