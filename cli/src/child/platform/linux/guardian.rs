//! The guardian's own process. [`crate::child::guardian`] describes what it does.
//!
//! It is forked without an exec, which keeps short jobs cheap. It must therefore not allocate memory
//! or take a lock.
#![expect(unsafe_code, reason = "forks between dsctl and the command that it starts")]

use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::LazyLock;
use std::time::Duration;
use std::{io, iter, mem, ptr};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, Resource, Signal, WaitOptions, getpid, getppid, getrlimit, kill_process,
    kill_process_group, set_child_subreaper, setpgid, wait,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use tokio::process::Command;

use super::die_with_parent;
use crate::child::guardian::{GUARDIAN_NAME, HAS_CHILDREN, SIGNALLED, TIMER_FIRED};
use crate::child::process_tree::{self, Process, parse_number, stat_fields};

/// The address and length of the command line, which a forked process overwrites with its title.
pub(super) static COMMAND_LINE: LazyLock<Option<(usize, usize)>> =
    LazyLock::new(argv_address_and_length);
/// The pause between two searches for processes to kill.
const KILL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };

/// A timer that makes the guardian kill the command and its descendants.
#[derive(Debug)]
pub(in crate::child) struct LeaseTimer(OwnedFd);

impl LeaseTimer {
    fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        Ok(Self(timerfd_create(TimerfdClockId::Boottime, flags)?))
    }

    /// Sets the timer to `deadline`, on the boot clock.
    pub(in crate::child) fn set(&self, deadline: Duration) {
        // A time of zero would disable the timer.
        let Ok(it_value) = deadline.max(Duration::from_nanos(1)).try_into() else { return };
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        // If this fails, the earlier deadline stays in force.
        timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once).map(drop).unwrap_or_default();
    }
}

/// Configures `command` to run as the child of a guardian, in a new process group.
/// Returns the socket and the timer to pass to `Guardian::connect`.
pub(in crate::child) fn prepare_guardian(
    command: &mut Command,
    deadline: Option<Duration>,
) -> io::Result<(UnixStream, LeaseTimer)> {
    let (ours, theirs) = UnixStream::pair()?;
    let timer = LeaseTimer::new()?;
    if let Some(deadline) = deadline {
        timer.set(deadline);
    }
    let timer_fd = timer.0.as_raw_fd();
    let dsctl = getpid();
    let command_line = *COMMAND_LINE;
    // SAFETY: the closure runs in a process with one thread, makes only system calls, and does not allocate.
    // The signal sets are initialised by sigfillset and sigprocmask.
    unsafe {
        command.pre_exec(move || {
            let (mut all, mut inherited) = (mem::zeroed(), mem::zeroed());
            libc::sigfillset(&raw mut all);
            libc::sigprocmask(libc::SIG_BLOCK, &raw const all, &raw mut inherited);
            let guardian = getpid();
            // Some emulators do not support subreapers. The guardian can still kill the
            // command's process group there.
            set_child_subreaper(Some(guardian)).unwrap_or_default();
            let signals = check_syscall(libc::signalfd(
                -1,
                &raw const all,
                libc::SFD_CLOEXEC | libc::SFD_NONBLOCK,
            ))?;
            if let Some(command) = Pid::from_raw(check_syscall(libc::fork())?) {
                let [socket, signals, timer] =
                    [theirs.as_raw_fd(), signals, timer_fd].map(|fd| BorrowedFd::borrow_raw(fd));
                set_process_title(command_line);
                GuardianProcess { dsctl, command, socket, signals, timer }.run();
                libc::_exit(0);
            }
            setpgid(None, None)?;
            libc::sigprocmask(libc::SIG_SETMASK, &raw const inherited, ptr::null_mut());
            die_with_parent(guardian)
        });
    }
    Ok((ours, timer))
}

/// The state of the forked guardian process.
struct GuardianProcess<'a> {
    dsctl: Pid,
    command: Pid,
    socket: BorrowedFd<'a>,
    signals: BorrowedFd<'a>,
    timer: BorrowedFd<'a>,
}

impl GuardianProcess<'_> {
    /// Supervises the command until no descendant is left that the guardian could kill.
    fn run(&self) {
        self.send_report_to_parent(self.command.as_raw_pid());
        let watched = [self.socket, self.signals, self.timer];
        close_all_except(&mut watched.map(|fd| fd.as_raw_fd()));
        loop {
            let mut events = watched.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            poll(&mut events, None).unwrap_or_default();
            if !events[0].revents().is_empty() {
                return self.kill_descendants();
            }
            self.forward_signals();
            // The timer is read last, so that a command that has exited in time keeps its status.
            if self.reap() && rustix::io::read(self.timer, &mut [0; 8]).is_ok() {
                self.send_report_to_parent(TIMER_FIRED);
                self.kill_descendants();
            }
            if !self.reap() {
                return;
            }
        }
    }

    fn send_report_to_parent(&self, number: i32) {
        // Write errors can be ignored: if `dsctl` has died, the next poll detects the closed
        // socket.
        rustix::io::write(self.socket, &number.to_ne_bytes()).unwrap_or_default();
    }

    /// Reaps exited children, and reports any change of the command's status to `dsctl`. Returns
    /// whether any children are left.
    fn reap(&self) -> bool {
        let mut command_status = None;
        let has_children = loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) if pid == self.command => {
                    command_status = Some(status.as_raw());
                }
                Ok(Some(_)) => {}
                Ok(None) => break true,
                Err(_) => break false,
            }
        };
        if let Some(status) = command_status {
            // The command may have signalled its parent just before it ended.
            self.forward_signals();
            self.send_report_to_parent(status | if has_children { HAS_CHILDREN } else { 0 });
        }
        has_children
    }

    /// Forwards the signals that the guardian has received to `dsctl`.
    ///
    /// A script that signals `$PPID` intends to reach `dsctl`, so signals from descendants are sent
    /// on directly. Other senders, such as systemd, may have signalled `dsctl` too, so their
    /// signals are only reported, and `dsctl` decides whether to raise them.
    fn forward_signals(&self) {
        for info in iter::from_fn(|| self.next_signal()).filter(|it| it.ssi_code == libc::SI_USER) {
            let Some(signal) = Signal::from_named_raw(info.ssi_signo.cast_signed()) else {
                continue;
            };
            // A report to a dead `dsctl` would raise SIGPIPE, which would be reported again.
            if signal == Signal::PIPE || getppid() != Some(self.dsctl) {
                continue;
            }
            let sender = Process::read(info.ssi_pid.cast_signed());
            let mut lineage = iter::successors(sender, |one| Process::read(one.parent));
            if signal == Signal::TTIN {
                // The relay or a nested `dsctl` reports that some process needs the terminal.
                self.send_report_to_parent(libc::W_STOPCODE(libc::SIGTTIN) | HAS_CHILDREN);
            } else if lineage.any(|one| one.parent == getpid().as_raw_pid()) {
                kill_process(self.dsctl, signal).unwrap_or_default();
            } else {
                self.send_report_to_parent(SIGNALLED | signal.as_raw());
            }
        }
    }

    fn next_signal(&self) -> Option<libc::signalfd_siginfo> {
        // SAFETY: the struct consists of plain numbers, and read is given its size.
        unsafe {
            let mut signal: libc::signalfd_siginfo = mem::zeroed();
            let size = size_of::<libc::signalfd_siginfo>();
            (libc::read(self.signals.as_raw_fd(), (&raw mut signal).cast(), size) > 0)
                .then_some(signal)
        }
    }

    /// Kills all descendants, one generation at a time: the children of a killed process are
    /// reparented to the guardian.
    fn kill_descendants(&self) {
        kill_process_group(self.command, Signal::KILL).unwrap_or_default();
        let mut has_killed = true;
        while mem::take(&mut has_killed) && self.reap() {
            let guardian = getpid().as_raw_pid();
            process_tree::for_each(|one| {
                has_killed |= one.parent == guardian && one.send(Signal::KILL);
            });
            poll(&mut [], Some(&KILL_INTERVAL)).unwrap_or_default();
        }
    }
}

pub(super) fn check_syscall(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Sets the name of this process, and overwrites its command line. `command_line` is the address
/// and length of the arguments in memory.
pub(super) fn set_process_title(command_line: Option<(usize, usize)>) {
    // SAFETY: the name ends with a zero byte. The kernel has reported the range, which is on the initial stack, and
    // the guardian never reads its arguments.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, GUARDIAN_NAME.as_ptr());
        if let Some((address, length @ 1..)) = command_line {
            let start = ptr::with_exposed_provenance_mut::<libc::c_char>(address);
            start.write_bytes(0, length);
            start.copy_from(GUARDIAN_NAME.as_ptr(), GUARDIAN_NAME.count_bytes().min(length - 1));
        }
    }
}

/// Closes the file descriptors inherited from `dsctl`, except for `kept`. Otherwise its pipes and
/// connections, and the sockets of other guardians, would stay open.
pub(super) fn close_all_except(kept: &mut [RawFd]) {
    kept.sort_unstable();
    let high = kept.last().copied().unwrap_or(0);
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| RawFd::try_from(limit).ok());
    let starts = iter::once(0).chain(kept.iter().map(|fd| fd + 1));
    let ends = kept.iter().copied().chain([RawFd::MAX]);
    for range in starts.zip(ends).map(|(start, end)| start..end) {
        // SAFETY: the guardian never returns to the code that owns these descriptors.
        unsafe {
            // close_range requires Linux 5.9, so fall back to closing descriptors one by one.
            if !range.is_empty()
                && libc::syscall(libc::SYS_close_range, range.start, range.end - 1, 0) != 0
            {
                // Cap the loop, because the limit can be a billion. Descriptors are assigned from
                // zero upwards, so the open ones have low numbers.
                for fd in range.start..range.end.min(limit.unwrap_or(RawFd::MAX)).min(high + 4096) {
                    libc::close(fd);
                }
            }
        }
    }
}

/// Returns the address and length of this process's command line in memory.
fn argv_address_and_length() -> Option<(usize, usize)> {
    let stat = std::fs::read("/proc/self/stat").ok()?;
    // arg_start and arg_end are fields 48 and 49 in proc_pid_stat(5).
    let mut range = stat_fields(&stat).skip(48 - 3).map(parse_number::<usize>);
    let (start, end) = (range.next()??, range.next()??);
    let length: usize = std::env::args_os().map(|argument| argument.len() + 1).sum();
    // Check the length, because an emulator may report its own command line instead of ours.
    (end.checked_sub(start) == Some(length)).then_some((start, length))
}
