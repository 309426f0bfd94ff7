//! The guardian: a process between `dsctl` and a command, which kills the command and all its
//! descendants if `dsctl` dies, or if the lease ends.
//!
//! The guardian has its own process group, so signals to the group of `dsctl` do not reach it. It
//! is a subreaper, so orphaned descendants are reparented to it. It reports the command's status
//! over a socket, and treats EOF on that socket as the death of `dsctl`. To leave the descendants
//! running, `dsctl` kills the guardian.
//!
//! The two share a timer on the boot clock. `dsctl` moves it after each renewal, so it expires if
//! `dsctl` is suspended or gets no CPU time.
//!
//! The guardian is forked without an exec, which keeps short jobs cheap. It must therefore not
//! allocate memory or take a lock.
#![expect(unsafe_code, reason = "forks between dsctl and the command that it starts")]

use std::ffi::CStr;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::LazyLock;
use std::time::Duration;
use std::{iter, mem, ptr};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, Resource, Signal, WaitOptions, getpid, getppid, getrlimit, kill_process,
    kill_process_group, set_child_subreaper, setpgid, wait,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::task::JoinHandle;

use super::process_tree::{self, Process};
use super::system::die_with_parent;
use crate::signals::raise_signal_unless_received;

/// The guardian's process name and command line. They must not contain "dsctl". Otherwise `pkill
/// dsctl` would kill the guardian too.
pub(crate) const GUARDIAN_NAME: &CStr = c"dsync-guardian";
/// Flag that is set in a reported wait status if the guardian still has children. The status itself
/// uses only the low 16 bits.
const HAS_CHILDREN: i32 = 1 << 30;
/// Flag that marks a report as a signal number instead of a wait status. The guardian reports the
/// signals that it receives from outside the command's process tree.
const SIGNALLED: i32 = 1 << 29;
/// The report that the lease has ended, and that the guardian is killing all processes.
const TIMER_FIRED: i32 = 1 << 28;
/// The address and length of the command line, which a forked process overwrites with its title.
pub(super) static COMMAND_LINE: LazyLock<Option<(usize, usize)>> =
    LazyLock::new(process_tree::argv_address_and_length);
/// The pause between two searches for processes to kill.
const KILL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };

/// A timer that makes the guardian kill the command and its descendants.
#[derive(Debug)]
pub(super) struct LeaseTimer(OwnedFd);

impl LeaseTimer {
    fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        Ok(Self(timerfd_create(TimerfdClockId::Boottime, flags)?))
    }

    /// Sets the timer to `deadline`, on the boot clock.
    pub(super) fn set(&self, deadline: Duration) {
        // A time of zero would disable the timer.
        let Ok(it_value) = deadline.max(Duration::from_nanos(1)).try_into() else { return };
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        // If this fails, the earlier deadline stays in force.
        timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once).map(drop).unwrap_or_default();
    }
}

/// The handle through which `dsctl` receives reports from a guardian process.
#[derive(Debug)]
pub(super) struct Guardian {
    pub(super) pid: Pid,
    pub(super) command: Pid,
    /// False once the command is known to have exited without leaving any process running.
    pub(super) has_children: bool,
    /// Whether the command was still running when the timer expired.
    pub(super) has_expired: bool,
    pub(super) timer: LeaseTimer,
    reports: tokio::net::UnixStream,
    /// The task that raises a signal in `dsctl` after the guardian has reported it.
    raise_task: Option<JoinHandle<()>>,
}

impl Guardian {
    /// Configures `command` to run as the child of a guardian, each in its own process group.
    /// Returns the socket and the timer to pass to [`Self::connect`].
    pub(super) fn prepare(
        command: &mut Command,
        deadline: Option<Duration>,
    ) -> io::Result<(UnixStream, LeaseTimer)> {
        let (ours, theirs) = UnixStream::pair()?;
        let timer = LeaseTimer::new()?;
        if let Some(deadline) = deadline {
            timer.set(deadline);
        }
        let timer_fd = timer.0.as_raw_fd();
        let (dsctl, command_line) = (getpid(), *COMMAND_LINE);
        command.process_group(0);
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
                    let [socket, signals, timer] = [theirs.as_raw_fd(), signals, timer_fd]
                        .map(|fd| BorrowedFd::borrow_raw(fd));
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

    /// Connects to the guardian that was spawned as `pid`, and reads the command's process id,
    /// which the guardian has already sent.
    pub(super) fn connect(pid: Pid, mut socket: UnixStream, timer: LeaseTimer) -> io::Result<Self> {
        let mut id = [0; 4];
        socket.set_nonblocking(true)?;
        socket.read_exact(&mut id)?;
        let command = Pid::from_raw(i32::from_ne_bytes(id)).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self {
            pid,
            command,
            has_children: true,
            has_expired: false,
            timer,
            reports: socket.try_into()?,
            raise_task: None,
        })
    }

    async fn read_guardian_report(&mut self) -> Option<i32> {
        // Deliver a pending signal before reporting the command's exit. Otherwise a worker that was
        // told to stop would take its next job.
        if let Some(raise_task) = &mut self.raise_task {
            raise_task.await.unwrap_or_default();
            self.raise_task = None;
        }
        let mut bytes = [0; 4];
        self.reports.read_exact(&mut bytes).await.ok()?;
        Some(i32::from_ne_bytes(bytes))
    }

    /// Waits until the command stops or ends.
    ///
    /// # Cancel safety
    /// Cancel safe, because each report is written and read in one piece.
    pub(super) async fn next_status(&mut self) -> ExitStatus {
        while let Some(report) = self.read_guardian_report().await {
            if report == TIMER_FIRED {
                self.has_expired = true;
                continue;
            }
            if report & SIGNALLED == 0 {
                self.has_children = report & HAS_CHILDREN != 0;
                return ExitStatus::from_raw(report & !HAS_CHILDREN);
            }
            if let Some(signal) = Signal::from_named_raw(report & !SIGNALLED) {
                self.raise_task = Some(tokio::spawn(raise_signal_unless_received(signal)));
            }
        }
        // The socket is closed, so the guardian was killed. The command must not outlive it.
        kill_process_group(self.command, Signal::KILL).unwrap_or_default();
        super::orphans::kill_orphans_of(self.pid);
        ExitStatus::from_raw(Signal::KILL.as_raw())
    }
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
