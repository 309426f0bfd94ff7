//! Supervises the command that `lock run`, `queue work` and `cache get --or-load` start. If the
//! command has its own process group, it gets the terminal when it needs it, and is killed with its
//! descendants when the lease ends. On Linux, a guardian also kills them when dsctl dies.

mod daemon_helpers;
mod guardian;
mod idle_guardians;
mod leftovers;
mod orphans;
mod other_user;
mod platform;
mod process_tree;
mod setsid_use;
mod start_errors;
mod stop;
mod system;
mod terminal;

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use dsync_core::Code;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, getpid, kill_process, kill_process_group,
    test_kill_process, test_kill_process_group, waitid,
};
use tokio::process::{Child as Process, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::signal::unix::{SignalKind, signal};

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::Output;

use self::guardian::{Change, Guardian};
use self::leftovers::Leftovers;
use self::platform::{HAS_GUARDIAN, Relay};
use self::setsid_use::SetsidUse;
use self::start_errors::start_failure;
use self::stop::Stop;
use self::system::Setup;
use self::terminal::TerminalGuard;

pub(crate) use guardian::GUARDIAN_NAME;
pub(crate) use idle_guardians::IdleGuardians;
pub(crate) use leftovers::LeftoverPolicy;
pub(crate) use orphans::inherit_orphans;
pub(crate) use other_user::check_stoppable;
pub(crate) use stop::SHORT_GRACE;
pub(crate) use system::exit_by_signal;
pub(crate) use terminal::has_terminal;

/// How often to poll for changes in the command's state that no signal reports.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How to start a command.
#[derive(Debug)]
pub(crate) struct SpawnOptions<'a> {
    /// Environment variables, added last.
    pub(crate) variables: &'a [(&'static str, String)],
    /// Whether the command gets its own process group.
    pub(crate) group: bool,
    /// The first deadline; see [`Child::set_deadline`]. The command does not start after it.
    pub(crate) deadline: Option<Duration>,
    /// The output for notes to the user.
    pub(crate) out: &'a Output,
}

/// A running command.
#[derive(Debug)]
pub(crate) struct Child {
    /// The command, if it has no guardian and so is a direct child of dsctl.
    process: Option<Process>,
    /// The process id of the command.
    pid: Pid,
    /// Whether the command leads a process group of its own.
    has_group: bool,
    /// On Linux, a command has a guardian if it has its own process group.
    guardian: Option<Guardian>,
    status: Option<ExitStatus>,
    setsid: SetsidUse,
    /// The name of the command in messages about its leftover processes.
    pub(crate) label: String,
    out: Output,
    /// The signal that suspended the command, while it is suspended.
    stopped: Option<Signal>,
    /// The last termination signal sent to the command. Later signals do not overwrite TERM.
    stop_signal: Option<Signal>,
    /// The terminal, while the command has it.
    terminal: Option<TerminalGuard>,
    /// Declared after `terminal`, so that no key reaches the command's group once the relay is gone.
    relay: Option<Relay>,
    /// Set while an INT is pending that `dsctl` has sent to itself, and must not forward.
    has_raised_interrupt: bool,
    stop: Stop,
    /// Set once the command has exited by itself, if it has left processes running.
    leftovers: Option<Leftovers>,
    /// The warnings that were already printed, so that they are not repeated.
    warned: Warned,
}

#[derive(Debug, Default)]
struct Warned {
    out_of_reach: bool,
    wants_terminal: bool,
}

/// The command's ends of the pipes for its stdin, stdout and stderr. It inherits the other streams.
type Pipes = [Option<OwnedFd>; 3];

/// Everything that is needed to start a command, with or without a guardian.
#[derive(Debug)]
struct Launch<'a> {
    program: &'a OsString,
    arguments: &'a [OsString],
    /// The variables that are added to the environment of dsctl.
    variables: Vec<(&'static str, &'a str)>,
    pipes: Pipes,
    setup: Setup,
    /// Whether the program that setsid(1) forks takes the place of the command.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only a guardian reads it"))]
    follows_setsid: bool,
}

/// Starts a command without a shell.
///
/// # Errors
/// The exit codes of env(1): 127 if the command is not found, 126 if it is not executable, else
/// 125. After the deadline: 73.
pub(crate) fn start(command: &[OsString], options: &SpawnOptions<'_>) -> Result<Child> {
    let terminal = options.group.then(TerminalGuard::new_if_terminal_unshared).flatten();
    let mut child = spawn(command, options, Pipes::default(), terminal, HAS_GUARDIAN, None)?;
    if has_terminal() {
        child.start_relay();
    }
    Ok(child)
}

/// Starts a command with pipes for its stdin and stderr, and for its stdout if that is read. It
/// gets one of the `idle` guardians, if there is any.
///
/// # Errors
/// Fails in the same cases as [`start`].
pub(crate) fn start_piped(
    command: &[OsString],
    options: &SpawnOptions<'_>,
    reads_stdout: bool,
    idle: &IdleGuardians,
) -> Result<(Child, ChildStdin, Option<ChildStdout>, ChildStderr)> {
    let (their_stdin, stdin) = new_pipe()?;
    let (stdout, their_stdout) = reads_stdout.then(new_pipe).transpose()?.unzip();
    let (stderr, their_stderr) = new_pipe()?;
    let stdin = ChildStdin::from_std(stdin.into()).map_err(|error| pipe_error(&error))?;
    let stdout = stdout.map(register_stdout).transpose()?;
    let stderr = ChildStderr::from_std(stderr.into()).map_err(|error| pipe_error(&error))?;
    let pipes = [Some(their_stdin), their_stdout, Some(their_stderr)];
    Ok((spawn(command, options, pipes, None, HAS_GUARDIAN, Some(idle))?, stdin, stdout, stderr))
}

/// Starts a command with a pipe for its stdout.
///
/// # Errors
/// Fails in the same cases as [`start`].
pub(crate) fn start_with_stdout_pipe(
    command: &[OsString],
    options: &SpawnOptions<'_>,
) -> Result<(Child, ChildStdout)> {
    let (stdout, theirs) = new_pipe()?;
    let stdout = register_stdout(stdout)?;
    Ok((spawn(command, options, [None, Some(theirs), None], None, HAS_GUARDIAN, None)?, stdout))
}

/// Returns the read end and the write end of a new pipe.
fn new_pipe() -> Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = io::pipe().map_err(|error| pipe_error(&error))?;
    Ok((reader.into(), writer.into()))
}

fn register_stdout(reader: OwnedFd) -> Result<ChildStdout> {
    ChildStdout::from_std(reader.into()).map_err(|error| pipe_error(&error))
}

fn pipe_error(error: &io::Error) -> Failure {
    run_failed_error(format!("cannot create a pipe for the command: {error}"))
}

/// Starts the command. With `terminal`, it runs in the foreground from its start.
fn spawn(
    command: &[OsString],
    options: &SpawnOptions<'_>,
    pipes: Pipes,
    mut terminal: Option<TerminalGuard>,
    can_guard: bool,
    idle: Option<&IdleGuardians>,
) -> Result<Child> {
    let Some((program, arguments)) = command.split_first() else {
        return Err(Failure::usage("a command is missing after --"));
    };
    let cannot_start = |error: io::Error| start_failure(program, &error);
    // The command's parent may be a guardian, so `$PPID` does not identify dsctl.
    let own_id = std::process::id().to_string();
    let mut variables = vec![("DSYNC_DSCTL_PID", own_id.as_str())];
    variables.extend(options.variables.iter().map(|(name, value)| (*name, value.as_str())));
    if options.group {
        system::ignore_sigttin_and_sigttou();
    }
    let setup = Setup {
        has_group: options.group,
        takes_terminal: terminal.is_some(),
        is_at_terminal: options.group && terminal::is_in_foreground(),
        deadline: options.deadline,
    };
    let setsid = SetsidUse::of(command);
    let follows_setsid = setsid != SetsidUse::ForksOrWaits;
    let launch = Launch { program, arguments, variables, pipes, setup, follows_setsid };
    // Install a SIGCHLD handler. If dsctl has inherited SIGCHLD as ignored, the kernel would
    // otherwise discard the exit statuses of its children.
    let no_handler = |error| run_failed_error(format!("cannot supervise the command: {error}"));
    drop(signal(SignalKind::child()).map_err(no_handler)?);
    let (pid, process, guardian) = if options.group && can_guard {
        let reused = idle.and_then(|idle| idle.take()?.start(&launch).ok());
        let guardian = reused.map_or_else(|| Guardian::fork_and_start(&launch), Ok);
        let guardian = guardian.map_err(cannot_start)?;
        (guardian.command, None, Some(guardian))
    } else {
        let (pid, process) = spawn_directly(launch).map_err(cannot_start)?;
        (pid, Some(process), None)
    };
    if let Some(terminal) = &mut terminal {
        terminal.lend(pid);
    }
    Ok(Child {
        process,
        pid,
        has_group: options.group,
        guardian,
        status: None,
        setsid,
        label: "the command".to_owned(),
        out: options.out.clone(),
        stopped: None,
        stop_signal: None,
        terminal,
        relay: None,
        has_raised_interrupt: false,
        stop: Stop::new(options.deadline),
        leftovers: None,
        warned: Warned::default(),
    })
}

/// Starts a command that has no guardian.
fn spawn_directly(launch: Launch<'_>) -> io::Result<(Pid, Process)> {
    let mut starting = Command::new(launch.program);
    starting.args(launch.arguments).envs(launch.variables);
    let [stdin, stdout, stderr] =
        launch.pipes.map(|pipe| pipe.map_or_else(Stdio::inherit, Stdio::from));
    starting.stdin(stdin).stdout(stdout).stderr(stderr);
    launch.setup.install(&mut starting);
    let process = starting.spawn()?;
    let pid = process.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("it has no process id"))?;
    orphans::register_child(pid);
    Ok((pid, process))
}

/// Returns the signal that has stopped a direct child since the last call, if any.
fn poll_stop_signal(child: Pid) -> Option<Signal> {
    let status = waitid(WaitId::Pid(child), WaitIdOptions::STOPPED | WaitIdOptions::NOHANG);
    Signal::from_named_raw(status.ok()??.stopping_signal()?)
}

fn run_failed_error(message: String) -> Failure {
    Failure::new(Code::Internal, message)
        .with_error_name("run_failed")
        .with_exit_code(Exit::RunFailed)
}

impl Drop for Child {
    fn drop(&mut self) {
        // Once the command has exited, the daemons that it started may keep running, so only the
        // guardian is killed. If the command is still running, the guardian kills it and its
        // descendants when its socket closes.
        match self.guardian.take() {
            Some(guardian) if self.status.is_some() => guardian.dismiss(),
            Some(guardian) => orphans::forget(guardian.pid),
            None => {}
        }
        if self.process.is_some() {
            if self.has_group && self.status.is_none() {
                self.send(Signal::KILL).unwrap_or_default();
            }
            orphans::forget(self.pid);
        }
    }
}

impl Child {
    /// Waits until the command ends. Meanwhile it gets the terminal if it wants it.
    ///
    /// # Cancel safety
    /// Cancel safe.
    async fn wait_for_command(&mut self) -> Result<ExitStatus> {
        let ended = loop {
            if let Some(status) = self.status {
                break Ok(status);
            }
            self.continue_if_stopped();
            if let Some(process) = &mut self.process {
                if !self.has_group {
                    break process.wait().await;
                }
                match tokio::time::timeout(POLL_INTERVAL, process.wait()).await {
                    Ok(ended) => break ended,
                    Err(_) => self.stopped = poll_stop_signal(self.pid).or(self.stopped),
                }
                continue;
            }
            let Some(guardian) = &mut self.guardian else { break Err(Errno::CHILD.into()) };
            match tokio::time::timeout(POLL_INTERVAL, guardian.next_change()).await {
                Ok(Change::Status(status)) => match status.stopped_signal() {
                    Some(signal) => self.stopped = Signal::from_named_raw(signal),
                    None => self.status = Some(status),
                },
                Ok(Change::Successor) => {
                    self.pid = guardian.command;
                    // The successor has no terminal, so the keys must reach dsctl again.
                    (self.terminal, self.relay) = (None, None);
                    if self.setsid == SetsidUse::Unknown {
                        self.out.note_in_background(format!(
                            "{} has become setsid; waiting for its program (pid {}). To leave that \
                             running as a daemon, start setsid without exec",
                            self.label, self.pid
                        ));
                    }
                }
                Err(_) => {}
            }
        };
        let ended = ended
            .map_err(|error| run_failed_error(format!("cannot wait for the command: {error}")))?;
        self.status = Some(ended);
        self.terminal = None;
        if let Some(key) = self.relay.as_mut().and_then(Relay::finish) {
            self.stop_signal.get_or_insert(key);
            // If the command did not handle Ctrl-C, dsctl must be interrupted too.
            if ended.signal() == Some(Signal::INT.as_raw()) {
                self.has_raised_interrupt = kill_process(getpid(), Signal::INT).is_ok();
            }
        }
        Ok(ended)
    }

    /// Checks whether the command can be signalled, or its process group once it has exited. Before
    /// that, checking the group would be misleading, because the relay may be a member.
    fn check_signalable(&self) -> rustix::io::Result<()> {
        if self.has_group && self.status.is_some() {
            test_kill_process_group(self.pid)
        } else {
            test_kill_process(self.pid)
        }
    }

    fn send(&self, signal: Signal) -> rustix::io::Result<()> {
        if self.has_group {
            kill_process_group(self.pid, signal)
        } else if self.status.is_none() {
            kill_process(self.pid, signal)
        } else {
            Ok(())
        }
    }

    fn warn_cannot_signal(&mut self) {
        if !std::mem::replace(&mut self.warned.out_of_reach, true) {
            self.out.note_in_background(
                "the command runs as another user, so dsctl cannot stop it if its lease is lost: \
                 run `sudo dsctl … -- COMMAND`, not `dsctl … -- sudo COMMAND`"
                    .to_owned(),
            );
        }
    }

    /// Sends a signal to the process group, or only to the command if it has no group of its own.
    /// It reaches a stopped command too.
    pub(crate) fn signal(&mut self, signal: Signal) {
        let asks_to_end = crate::signals::ENDING.contains(&signal);
        if asks_to_end || signal == Signal::KILL {
            self.stop_signal = self.stop_signal.filter(|one| *one == Signal::TERM).or(Some(signal));
        }
        if signal == Signal::TERM {
            self.stop.record_term(self.pid);
        }
        // Other errors mean that the command has just ended, which does not matter.
        if self.send(signal) == Err(Errno::PERM) {
            self.warn_cannot_signal();
        }
        if asks_to_end {
            self.stopped = None;
            self.send(Signal::CONT).unwrap_or_default();
        }
    }

    /// Forwards a signal that dsctl received. Skips Ctrl-Z, which would stop dsctl too so that it
    /// could not resume the command, and signals that the terminal has already sent to a shared
    /// process group.
    pub(crate) fn forward_signal(&mut self, signal: Signal) {
        if signal == Signal::INT && std::mem::take(&mut self.has_raised_interrupt) {
            return;
        }
        let by_terminal = [Signal::INT, Signal::QUIT, Signal::WINCH].contains(&signal);
        if signal == Signal::TSTP
            || (!self.has_group && by_terminal && terminal::is_in_foreground())
        {
            return;
        }
        // Unlike dsctl, the terminal is allowed to signal the processes of another user.
        if by_terminal
            && self.check_signalable() == Err(Errno::PERM)
            && terminal::is_in_foreground()
        {
            self.lend_terminal();
            if signal != Signal::WINCH {
                self.out.note_in_background(
                    "the command has the terminal now: press the key again to signal it".to_owned(),
                );
            }
            return;
        }
        self.signal(signal);
    }

    /// Returns whether dsctl was denied permission to signal the command, which runs as another
    /// user.
    pub(crate) fn is_signal_permission_denied(&self) -> bool {
        self.warned.out_of_reach
    }
}

/// Converts the command's exit status into the exit code of `lock run`.
pub(crate) fn exit_code_for_status(status: ExitStatus) -> Exit {
    let byte = |number: i32| u8::try_from(number).unwrap_or(u8::MAX);
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Child(byte(code)),
        (None, Some(signal)) => Exit::Signal(byte(signal)),
        (None, None) => Exit::RunFailed,
    }
}

#[cfg(test)]
mod tests;
