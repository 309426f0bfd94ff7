//! System calls that have no safe wrapper: hooks between fork and exec, terminal control, and
//! exiting by a signal.
#![expect(unsafe_code, reason = "these calls prepare and supervise child processes")]

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::ptr;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getpid, setpgid};
use rustix::time::clock_gettime;
use tokio::process::Command;

use super::platform::{BOOT_CLOCK, die_with_parent};

/// The OS error code that spawning returns if the lease expired before the command could start.
pub(super) const TOO_LATE: i32 = libc::ETIME;

/// Reads the clock of leases, which continues while the machine is suspended.
pub(super) fn boot_time() -> Duration {
    Duration::try_from(clock_gettime(BOOT_CLOCK)).unwrap_or(Duration::MAX)
}

/// Converts a duration to the clock ticks in which `/proc` counts, rounding down.
pub(super) fn clock_ticks(time: Duration) -> u64 {
    // SAFETY: sysconf takes a plain number.
    let per_second = u128::try_from(unsafe { libc::sysconf(libc::_SC_CLK_TCK) }).unwrap_or(0);
    u64::try_from(time.as_millis() * per_second / 1_000).unwrap_or(0)
}

/// The dispositions of SIGTTIN and SIGTTOU that dsctl has inherited, once it ignores these signals.
static INHERITED: OnceLock<[(libc::c_int, libc::sighandler_t); 2]> = OnceLock::new();

/// Ignores SIGTTIN and SIGTTOU in dsctl, as timeout(1) does. The terminal stops a whole pipeline if
/// one of its processes uses it from the background. The command is in another process group, so it
/// would keep running without lease renewals.
pub(super) fn ignore_sigttin_and_sigttou() {
    // SAFETY: signal takes plain numbers. dsctl has no handlers for these two.
    let ignore = |signal| (signal, unsafe { libc::signal(signal, libc::SIG_IGN) });
    INHERITED.get_or_init(|| [libc::SIGTTIN, libc::SIGTTOU].map(ignore));
}

/// What the process of a command does before its exec.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    /// Whether it leads a new process group.
    pub(super) has_group: bool,
    /// Whether it takes the terminal on its stdin. Some programs check only once whether they are
    /// in the foreground.
    pub(super) takes_terminal: bool,
    /// At a terminal, SIGTTIN and SIGTTOU get their default action: they show that the command
    /// needs the terminal, and a shell ignores them in `$(…)`. Elsewhere, the command gets the
    /// dispositions that dsctl inherited.
    pub(super) is_at_terminal: bool,
    /// The command does not start if the boot clock has passed this time, which can happen after a
    /// suspend.
    pub(super) deadline: Option<Duration>,
}

impl Setup {
    /// Prepares the calling process, which then dies with `parent`. Fails with [`TOO_LATE`] after
    /// the deadline.
    ///
    /// It makes plain system calls, allocates no memory and takes no lock, so it may be called
    /// between fork and exec.
    pub(super) fn apply(self, parent: Pid) -> io::Result<()> {
        if self.has_group {
            setpgid(None, None)?;
        }
        die_with_parent(parent)?;
        if self.takes_terminal {
            // SAFETY: stdin stays open.
            let stdin = unsafe { BorrowedFd::borrow_raw(libc::STDIN_FILENO) };
            // Without the terminal, the command still runs, and gets it when it reads from it.
            give_terminal(stdin, getpid()).unwrap_or_default();
        }
        for &(signal, action) in INHERITED.get().into_iter().flatten() {
            // SAFETY: signal takes plain numbers, and is async-signal-safe.
            unsafe {
                libc::signal(signal, if self.is_at_terminal { libc::SIG_DFL } else { action })
            };
        }
        match self.deadline {
            Some(deadline) if boot_time() >= deadline => {
                Err(io::Error::from_raw_os_error(TOO_LATE))
            }
            _ => Ok(()),
        }
    }

    /// Makes a direct child of dsctl apply this setup.
    pub(super) fn install(self, command: &mut Command) {
        let parent = getpid();
        // SAFETY: between fork and exec only async-signal-safe calls are allowed, and `apply` makes
        // no others.
        unsafe { command.pre_exec(move || self.apply(parent)) };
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

/// Returns a child process that has had one of these `changes` of waitid(2), without consuming the
/// change. Fails if there are no children.
pub(super) fn peek_child(changes: libc::c_int) -> io::Result<Option<Pid>> {
    let how = changes | libc::WNOHANG | libc::WNOWAIT;
    // SAFETY: waitid fills `found`, which outlives the call; without a change it stays zero.
    unsafe {
        let mut found = std::mem::zeroed::<libc::siginfo_t>();
        match libc::waitid(libc::P_ALL, 0, &raw mut found, how) {
            0 => Ok(Pid::from_raw(found.si_pid())),
            _ => Err(io::Error::last_os_error()),
        }
    }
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
