//! The guardian's own process. [`crate::child::guardian`] describes what it does.
//!
//! It is forked without an exec, which keeps short commands cheap. It must therefore not allocate memory
//! or take a lock.
#![expect(unsafe_code, reason = "forks between dsctl and the command that it starts")]

use std::cell::Cell;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::LazyLock;
use std::time::Duration;
use std::{fs, io, iter, mem, ptr};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, Resource, Signal, WaitOptions, getpid, getppid, getrlimit, kill_process,
    kill_process_group, set_child_subreaper, setpgid, waitpid,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};

use super::launch::{Launcher, Starter, channel, send_number};
use super::setsid::find_successor;
use crate::child::Launch;
use crate::child::guardian::{GUARDIAN_NAME, HAS_CHILDREN, SIGNALLED, SUCCESSOR, TIMER_FIRED};
use crate::child::process_tree::{self, Process, parse_number, stat_fields};
use crate::child::system::peek_child;

/// The address and length of the command line, which a forked process overwrites with its title.
static COMMAND_LINE: LazyLock<Option<(usize, usize)>> = LazyLock::new(argv_address_and_length);
/// The file descriptors that `dsctl` has inherited, and that its commands inherit in turn.
static INHERITED_FILES: LazyLock<Vec<RawFd>> = LazyLock::new(inherited_files);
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
        timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once).map_or_default(drop);
    }
}

/// Forks a guardian in a new process group. It writes to `reports`, and can start `first` and other
/// commands of about that size.
pub(in crate::child) fn fork_guardian(
    reports: UnixStream,
    first: &Launch<'_>,
) -> io::Result<(Pid, Launcher, LeaseTimer)> {
    let reports = OwnedFd::from(reports);
    let (launcher, mut starter) = channel(first)?;
    let timer = LeaseTimer::new()?;
    let signals = all_signals_fd()?;
    let watched = [reports.as_fd(), signals.as_fd(), timer.0.as_fd()];
    let mut kept = INHERITED_FILES.clone();
    kept.extend(watched.iter().chain([&starter.socket()]).map(BorrowedFd::as_raw_fd));
    let dsctl = getpid();
    let pid = fork_with_signals_blocked(|_, inherited_mask| {
        close_all_except(&mut kept);
        reset_signal_handlers();
        // Some emulators do not support subreapers. The guardian can still kill the command's
        // process group there.
        set_child_subreaper(Some(getpid())).unwrap_or_default();
        if setpgid(None, None).is_ok() {
            serve(dsctl, watched, &mut starter, inherited_mask);
        }
        0
    })?;
    Ok((pid, launcher, timer))
}

/// Forks a process that has the title of a guardian, and exits with the result of `run`. That gets
/// the set of all signals, which are blocked, and the earlier signal mask. It must not allocate
/// memory or take a lock.
pub(super) fn fork_with_signals_blocked(
    run: impl FnOnce(&libc::sigset_t, &libc::sigset_t) -> libc::c_int,
) -> io::Result<Pid> {
    let command_line = *COMMAND_LINE;
    // SAFETY: the signal sets are initialised by sigfillset and pthread_sigmask. The child makes
    // only system calls, does not allocate, and never returns.
    let forked = unsafe {
        let (mut all, mut before) = (mem::zeroed(), mem::zeroed());
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, &raw mut before);
        let forked = check_syscall(libc::fork());
        if matches!(forked, Ok(0)) {
            set_process_title(command_line);
            libc::_exit(run(&all, &before));
        }
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut());
        forked
    };
    Pid::from_raw(forked?).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Returns a signalfd for all signals. It yields those of the process that reads it.
fn all_signals_fd() -> io::Result<OwnedFd> {
    // SAFETY: the set is initialised by sigfillset, and nothing else owns the new descriptor.
    unsafe {
        let mut all = mem::zeroed();
        libc::sigfillset(&raw mut all);
        let flags = libc::SFD_CLOEXEC | libc::SFD_NONBLOCK;
        Ok(OwnedFd::from_raw_fd(check_syscall(libc::signalfd(-1, &raw const all, flags))?))
    }
}

/// Removes the signal handlers of `dsctl`, which must not run in a command before its exec. Signals
/// that are ignored stay so, except for SIGPIPE, which the Rust runtime has ignored.
fn reset_signal_handlers() {
    for signal in 1..=libc::SIGSYS {
        // SAFETY: both calls take plain numbers, and the guardian has blocked all signals.
        unsafe {
            if libc::signal(signal, libc::SIG_DFL) == libc::SIG_IGN && signal != libc::SIGPIPE {
                libc::signal(signal, libc::SIG_IGN);
            }
        }
    }
}

/// Starts and supervises one command after the other, until one leaves a process behind.
fn serve(
    dsctl: Pid,
    [socket, signals, timer]: [BorrowedFd<'_>; 3],
    starter: &mut Starter,
    inherited_mask: &libc::sigset_t,
) {
    while let Some(request) = starter.receive() {
        // Signals that arrived while no command was running concern none.
        while next_signal(signals).is_some() {}
        let follows_setsid = request.follows_setsid();
        let Some(command) = starter.start(request, socket, inherited_mask) else { return };
        let (command, is_idle) = (Cell::new(command), Cell::new(false));
        let guardian =
            GuardianProcess { dsctl, command, follows_setsid, socket, signals, timer, is_idle };
        guardian.run();
        if !guardian.is_idle.get() {
            return;
        }
    }
}

/// The state of the guardian process while it supervises one command.
struct GuardianProcess<'a> {
    dsctl: Pid,
    command: Cell<Pid>,
    follows_setsid: bool,
    socket: BorrowedFd<'a>,
    signals: BorrowedFd<'a>,
    timer: BorrowedFd<'a>,
    /// Set once `dsctl` was told that the command has ended and left no process. Otherwise `dsctl`
    /// learns of the last process's end by the guardian's exit.
    is_idle: Cell<bool>,
}

impl GuardianProcess<'_> {
    /// Supervises the command until no descendant is left that the guardian could kill.
    fn run(&self) {
        let watched = [self.socket, self.signals, self.timer];
        loop {
            let mut events = watched.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            poll(&mut events, None).unwrap_or_default();
            if !events[0].revents().is_empty() {
                return self.kill_descendants();
            }
            self.forward_signals();
            // The timer is read last, so that a command that has exited in time keeps its status.
            if self.reap() && rustix::io::read(self.timer, &mut [0; 8]).is_ok() {
                send_number(self.socket, TIMER_FIRED);
                self.kill_descendants();
            }
            if !self.reap() {
                return;
            }
        }
    }

    /// Reaps exited children, and reports any change of the command's status to `dsctl`. Returns
    /// whether any children are left.
    fn reap(&self) -> bool {
        let mut command_status = None;
        let has_children = loop {
            // Only a child that has not been reaped yet can be identified.
            let changed = match peek_child(libc::WEXITED | libc::WSTOPPED) {
                Ok(Some(changed)) => changed,
                Ok(None) => break true,
                Err(_) => break false,
            };
            self.follow_setsid();
            if let Ok(Some((_, status))) =
                waitpid(Some(changed), WaitOptions::NOHANG | WaitOptions::UNTRACED)
                && changed == self.command.get()
            {
                command_status = Some(status.as_raw());
            }
        };
        if let Some(status) = command_status {
            // The command may have signalled its parent just before it ended.
            self.forward_signals();
            send_number(self.socket, status | if has_children { HAS_CHILDREN } else { 0 });
            self.is_idle.set(!has_children);
        }
        has_children
    }

    /// Replaces the command with its successor, if it has one.
    fn follow_setsid(&self) {
        if self.follows_setsid
            && let Some(successor) = find_successor(self.command.get())
        {
            self.command.set(successor);
            send_number(self.socket, SUCCESSOR | successor.as_raw_pid());
        }
    }

    /// Forwards the signals that the guardian has received to `dsctl`.
    ///
    /// A script that signals `$PPID` intends to reach `dsctl`, so signals from descendants are sent
    /// on directly. Other senders, such as systemd, may have signalled `dsctl` too, so their
    /// signals are only reported, and `dsctl` decides whether to raise them.
    fn forward_signals(&self) {
        for info in
            iter::from_fn(|| next_signal(self.signals)).filter(|it| it.ssi_code == libc::SI_USER)
        {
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
                send_number(self.socket, libc::W_STOPCODE(libc::SIGTTIN) | HAS_CHILDREN);
            } else if lineage.any(|one| one.parent == getpid().as_raw_pid()) {
                kill_process(self.dsctl, signal).unwrap_or_default();
            } else {
                send_number(self.socket, SIGNALLED | signal.as_raw());
            }
        }
    }

    /// Kills all descendants, one generation at a time: the children of a killed process are
    /// reparented to the guardian.
    fn kill_descendants(&self) {
        kill_process_group(self.command.get(), Signal::KILL).unwrap_or_default();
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

fn next_signal(signals: BorrowedFd<'_>) -> Option<libc::signalfd_siginfo> {
    // SAFETY: the struct consists of plain numbers, and read is given its size.
    unsafe {
        let mut signal: libc::signalfd_siginfo = mem::zeroed();
        let size = size_of::<libc::signalfd_siginfo>();
        (libc::read(signals.as_raw_fd(), (&raw mut signal).cast(), size) > 0).then_some(signal)
    }
}

pub(super) fn check_syscall(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Sets the name of this process, and overwrites its command line. `command_line` is the address
/// and length of the arguments in memory.
fn set_process_title(command_line: Option<(usize, usize)>) {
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

/// Returns the open file descriptors that an exec keeps. Without `/proc`, it finds only low numbers.
fn inherited_files() -> Vec<RawFd> {
    let mut open: Vec<RawFd> = match fs::read_dir("/proc/self/fd") {
        Ok(entries) => entries
            .filter_map(|one| parse_number(one.ok()?.file_name().as_encoded_bytes()))
            .collect(),
        Err(_) => (0..1024).collect(),
    };
    // SAFETY: fcntl takes plain numbers, and fails for a descriptor that is not open.
    open.retain(|fd| unsafe { libc::fcntl(*fd, libc::F_GETFD) } == 0);
    open
}

/// Returns the address and length of this process's command line in memory.
fn argv_address_and_length() -> Option<(usize, usize)> {
    let stat = fs::read("/proc/self/stat").ok()?;
    // arg_start and arg_end are fields 48 and 49 in proc_pid_stat(5).
    let mut range = stat_fields(&stat).skip(48 - 3).map(parse_number::<usize>);
    let (start, end) = (range.next()??, range.next()??);
    let length: usize = std::env::args_os().map(|argument| argument.len() + 1).sum();
    // Check the length, because an emulator may report its own command line instead of ours.
    (end.checked_sub(start) == Some(length)).then_some((start, length))
}
