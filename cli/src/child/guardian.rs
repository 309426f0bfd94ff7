//! The guardian: a process between `dsctl` and a command, which kills the command and all its
//! descendants if `dsctl` dies.
//!
//! The guardian has its own process group, so signals to the group of `dsctl` do not reach it. It
//! is a subreaper, so orphaned descendants are reparented to it. It reports the command's status
//! over a socket, and treats EOF on that socket as the death of `dsctl`. To leave the descendants
//! running, `dsctl` kills the guardian.
//!
//! The guardian is forked without an exec, which keeps short jobs cheap. It must therefore not
//! allocate memory or take a lock.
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
/// The pause between two searches for processes to kill.
const KILL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };

/// The handle through which `dsctl` receives reports from a guardian process.
#[derive(Debug)]
pub(super) struct Guardian {
    pub(super) pid: Pid,
    pub(super) command: Pid,
    /// False once the command is known to have exited without leaving any process running.
    pub(super) has_children: bool,
    reports: tokio::net::UnixStream,
    /// The task that raises a signal in `dsctl` after the guardian has reported it.
    raise_task: Option<JoinHandle<()>>,
}

impl Guardian {
    /// Configures `command` to run as the child of a guardian, each in its own process group.
    /// Returns the socket to pass to [`Self::connect`].
    pub(super) fn prepare(command: &mut Command) -> io::Result<UnixStream> {
        static COMMAND_LINE: LazyLock<Option<(usize, usize)>> =
            LazyLock::new(process_tree::argv_address_and_length);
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
                // Some emulators do not support subreapers. The guardian can still kill the
                // command's process group there.
                set_child_subreaper(Some(guardian)).unwrap_or_default();
                let signals = check_syscall(libc::signalfd(
                    -1,
                    &raw const all,
                    libc::SFD_CLOEXEC | libc::SFD_NONBLOCK,
                ))?;
                if let Some(command) = Pid::from_raw(check_syscall(libc::fork())?) {
                    let [socket, signals] =
                        [theirs.as_raw_fd(), signals].map(|fd| BorrowedFd::borrow_raw(fd));
                    set_process_title(command_line);
                    GuardianProcess { dsctl, command, socket, signals }.run();
                    libc::_exit(0);
                }
                setpgid(None, None)?;
                libc::sigprocmask(libc::SIG_SETMASK, &raw const inherited, ptr::null_mut());
                die_with_parent(guardian)
            });
        }
        Ok(ours)
    }

    /// Connects to the guardian that was spawned as `pid`, and reads the command's process id,
    /// which the guardian has already sent.
    pub(super) fn connect(pid: Pid, mut socket: UnixStream) -> io::Result<Self> {
        let mut id = [0; 4];
        socket.set_nonblocking(true)?;
        socket.read_exact(&mut id)?;
        let command = Pid::from_raw(i32::from_ne_bytes(id)).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { pid, command, has_children: true, reports: socket.try_into()?, raise_task: None })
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
}

impl GuardianProcess<'_> {
    /// Supervises the command until no descendant is left that the guardian could kill.
    fn run(&self) {
        self.send_report_to_parent(self.command.as_raw_pid());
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
            if lineage.any(|one| one.parent == getpid().as_raw_pid()) {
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

fn check_syscall(result: libc::c_int) -> io::Result<libc::c_int> {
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
fn close_all_except(mut kept: [RawFd; 2]) {
    kept.sort_unstable();
    let [low, high] = kept;
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| RawFd::try_from(limit).ok());
    for range in [0..low, low + 1..high, high + 1..RawFd::MAX] {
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
