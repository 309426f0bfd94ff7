//! The process between `dsctl` and a command, which kills the command and all its descendants if `dsctl` dies.
//!
//! The guardian has its own process group, so a signal to the group of `dsctl` misses it. It is a subreaper, so
//! every descendant stays below it. It reports the command's state over a socket, and treats the end of that socket as
//! the death of `dsctl`. To leave the descendants running, `dsctl` kills the guardian.
//!
//! It is a fork without an exec, which keeps short jobs cheap. So it must not allocate memory or take a lock.
#![expect(unsafe_code, reason = "forks between dsctl and the command that it starts")]

use std::ffi::CStr;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::LazyLock;
use std::{iter, mem, ptr};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, Resource, Signal, WaitOptions, getpid, getppid, getrlimit, kill_process,
    kill_process_group, set_child_subreaper, setpgid, wait,
};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::task::JoinHandle;

use super::process_tree::{self, Process};
use super::system::die_with;
use crate::signals::raise_unless_received;

/// The guardian's name and command line. They must not contain "dsctl", or `pkill dsctl` would kill it too.
pub(crate) const GUARDIAN_NAME: &CStr = c"dsync-guardian";
/// A bit in a reported wait status, set if the guardian still has children. A status has only 16 bits.
const HAS_CHILDREN: i32 = 1 << 30;
/// A bit that marks a report as the number of a signal that the guardian has received from outside.
const SIGNALLED: i32 = 1 << 29;
/// The pause between two searches for processes to kill.
const KILL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };

/// The side of `dsctl`.
#[derive(Debug)]
pub(super) struct Guardian {
    pub(super) pid: Pid,
    pub(super) command: Pid,
    /// False once the command is known to have ended without leaving a process.
    pub(super) has_children: bool,
    reports: tokio::net::UnixStream,
    /// The task that passes on a signal which the guardian has reported.
    raising: Option<JoinHandle<()>>,
}

impl Guardian {
    /// Makes `command` start below a guardian, each in its own process group. Returns the socket for
    /// [`Self::connect`].
    pub(super) fn prepare(command: &mut Command) -> io::Result<UnixStream> {
        static COMMAND_LINE: LazyLock<Option<(usize, usize)>> =
            LazyLock::new(process_tree::own_command_line);
        let (ours, theirs) = UnixStream::pair()?;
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
                // Some emulators do not support this. The command's process group is still killed there.
                set_child_subreaper(Some(guardian)).unwrap_or_default();
                let signals = checked(libc::signalfd(
                    -1,
                    &raw const all,
                    libc::SFD_CLOEXEC | libc::SFD_NONBLOCK,
                ))?;
                if let Some(command) = Pid::from_raw(checked(libc::fork())?) {
                    let [socket, signals] =
                        [theirs.as_raw_fd(), signals].map(|fd| BorrowedFd::borrow_raw(fd));
                    rename(command_line);
                    Watch { dsctl, command, socket, signals }.run();
                    libc::_exit(0);
                }
                setpgid(None, None)?;
                libc::sigprocmask(libc::SIG_SETMASK, &raw const inherited, ptr::null_mut());
                die_with(guardian)
            });
        }
        Ok(ours)
    }

    /// Connects to the guardian that was spawned as `pid`. It has already sent the id of the command.
    pub(super) fn connect(pid: Pid, mut socket: UnixStream) -> io::Result<Self> {
        let mut id = [0; 4];
        socket.set_nonblocking(true)?;
        socket.read_exact(&mut id)?;
        let command = Pid::from_raw(i32::from_ne_bytes(id)).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { pid, command, has_children: true, reports: socket.try_into()?, raising: None })
    }

    async fn next_report(&mut self) -> Option<i32> {
        // A signal must arrive before the end of the command, or a worker would take its next job.
        if let Some(raising) = &mut self.raising {
            raising.await.unwrap_or_default();
            self.raising = None;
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
        while let Some(report) = self.next_report().await {
            if report & SIGNALLED == 0 {
                self.has_children = report & HAS_CHILDREN != 0;
                return ExitStatus::from_raw(report & !HAS_CHILDREN);
            }
            if let Some(signal) = Signal::from_named_raw(report & !SIGNALLED) {
                self.raising = Some(tokio::spawn(raise_unless_received(signal)));
            }
        }
        // Somebody has killed the guardian, and the command dies with it.
        kill_process_group(self.command, Signal::KILL).unwrap_or_default();
        super::orphans::kill_orphans_of(self.pid);
        ExitStatus::from_raw(Signal::KILL.as_raw())
    }
}

/// The side of the guardian.
struct Watch<'a> {
    dsctl: Pid,
    command: Pid,
    socket: BorrowedFd<'a>,
    signals: BorrowedFd<'a>,
}

impl Watch<'_> {
    /// Returns when no descendant is left that the guardian could kill.
    fn run(&self) {
        self.report(self.command.as_raw_pid());
        close_all_except([self.socket.as_raw_fd(), self.signals.as_raw_fd()]);
        loop {
            let mut events = [&self.socket, &self.signals].map(|fd| PollFd::new(fd, PollFlags::IN));
            poll(&mut events, None).unwrap_or_default();
            if !events[0].revents().is_empty() {
                return self.kill_descendants();
            }
            self.forward_signals();
            if !self.reap() {
                return;
            }
        }
    }

    fn report(&self, number: i32) {
        // If `dsctl` has died, the next poll shows that.
        rustix::io::write(self.socket, &number.to_ne_bytes()).unwrap_or_default();
    }

    /// Reaps the children that have ended, and reports a change of the command. Returns whether any are left.
    fn reap(&self) -> bool {
        let mut of_command = None;
        let has_children = loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) if pid == self.command => {
                    of_command = Some(status.as_raw());
                }
                Ok(Some(_)) => {}
                Ok(None) => break true,
                Err(_) => break false,
            }
        };
        if let Some(status) = of_command {
            // The command may have signalled its parent just before it ended.
            self.forward_signals();
            self.report(status | if has_children { HAS_CHILDREN } else { 0 });
        }
        has_children
    }

    /// A script that signals `$PPID` means `dsctl`. Other senders, such as systemd, may have signalled `dsctl` too,
    /// so it decides about their signals.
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
            if lineage.any(|one| one.parent == getpid().as_raw_pid()) {
                kill_process(self.dsctl, signal).unwrap_or_default();
            } else {
                self.report(SIGNALLED | signal.as_raw());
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

    /// Kills one generation at a time: the children of a killed process become children of the guardian.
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

fn checked(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Sets the name of this process, and overwrites its command line, which has that address and length.
fn rename(command_line: Option<(usize, usize)>) {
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

/// Closes the files of `dsctl`. Otherwise its pipes and connections, and the sockets of other guardians, would stay open.
fn close_all_except(mut kept: [RawFd; 2]) {
    kept.sort_unstable();
    let [low, high] = kept;
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| RawFd::try_from(limit).ok());
    for range in [0..low, low + 1..high, high + 1..RawFd::MAX] {
        // SAFETY: the guardian never returns to the code that owns these descriptors.
        unsafe {
            // Linux has close_range since 5.9.
            if !range.is_empty()
                && libc::syscall(libc::SYS_close_range, range.start, range.end - 1, 0) != 0
            {
                // Descriptors are assigned from zero upwards, and the limit can be a billion.
                for fd in range.start..range.end.min(limit.unwrap_or(RawFd::MAX)).min(high + 4096) {
                    libc::close(fd);
                }
            }
        }
    }
}
