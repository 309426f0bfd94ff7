//! One `dsd` process.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use dsync_core::node::{ALL_ROLES, Role};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use super::cluster::ELECTION_PATIENCE;
use super::ports::listeners;
use super::{binaries, panics};
use crate::timeouts::timed_out;

/// A node's files and, while it runs, its process. Dropping it kills the process.
#[derive(Debug)]
pub struct Node {
    /// The node's `NODE_ID`.
    pub name: String,
    /// The address on which the node listens, as `host:port`.
    pub listen: String,
    /// The address that other nodes connect to, as `host:port`.
    pub advertise: String,
    /// The address of the metrics and health endpoints, as `host:port`.
    pub metrics: String,
    /// The path of the node's `.env` file.
    pub env_file: PathBuf,
    /// The node's `DATA_DIR`.
    pub data_dir: PathBuf,
    /// The log file, which is kept across restarts.
    pub log: PathBuf,
    /// Extra environment variables for the process.
    pub environment: Vec<(String, String)>,
    /// The node's role: `lock`, `queue` or `cache`.
    pub role: Role,
    /// Whether the node runs all roles, regardless of `role`.
    pub has_all_roles: bool,
    /// Arguments for a `ulimit` call before the node starts, such as `-n 1024`.
    pub ulimit: Option<String>,
    /// The user id to run as, if it differs from the test's.
    pub user: Option<u32>,
    child: Option<Child>,
    starts: u32,
    /// Whether one of its processes has exited with an error.
    has_failed: bool,
}

impl Node {
    /// Names a node and writes its `.env` file; starts nothing.
    pub fn prepare(folder: &Path, name: &str, port: u16, metrics: u16, lines: &str) -> Self {
        Self::prepare_at(folder, name, ("127.0.0.1", port), metrics, lines)
    }

    /// Like [`prepare`](Self::prepare), but listens on another address of this machine.
    pub fn prepare_at(
        folder: &Path,
        name: &str,
        (host, port): (&str, u16),
        metrics: u16,
        lines: &str,
    ) -> Self {
        let listen = format!("{host}:{port}");
        let data_dir = folder.join(format!("{name}.data"));
        let env_file = folder.join(format!("{name}.env"));
        let own = format!(
            "NODE_ID={name}\nNODE_HOST={host}\nNODE_PORT={port}\nMETRICS_ADDR=127.0.0.1:{metrics}\nDATA_DIR={}\n",
            data_dir.display()
        );
        fs::write(&env_file, own + lines).expect("the test's folder is writable");
        Self {
            name: name.to_owned(),
            advertise: listen.clone(),
            metrics: format!("127.0.0.1:{metrics}"),
            listen,
            env_file,
            data_dir,
            log: folder.join(format!("{name}.log")),
            environment: Vec::new(),
            role: Role::Lock,
            has_all_roles: false,
            ulimit: None,
            user: None,
            child: None,
            starts: 0,
            has_failed: false,
        }
    }

    /// Starts the process, and returns once it listens or has exited. It must not be running.
    pub fn spawn(&mut self) {
        self.spawn_with(&[]);
    }

    /// Like [`spawn`](Self::spawn), with more arguments.
    pub fn spawn_with(&mut self, arguments: &[&str]) {
        assert!(!self.is_running(), "{} runs already", self.name);
        self.starts += 1;
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.expect("the log file can be opened");
        // Another user may lack access to the program's parent folders, so it is run through a file
        // descriptor.
        let dsd = binaries::dsd();
        let program = File::open(&dsd).expect("the program can be read");
        let mut command = match &self.ulimit {
            None if self.user.is_some() => {
                Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()))
            }
            None => Command::new(&dsd),
            Some(limit) => {
                let mut shell = Command::new("sh");
                shell.args(["-c", &format!("ulimit {limit} && exec \"$0\" \"$@\"")]);
                shell.arg(&dsd);
                shell
            }
        };
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        let child = command
            .arg("--env-file")
            .arg(&self.env_file)
            .args(["--node-type", if self.has_all_roles { ALL_ROLES } else { self.role.as_str() }])
            .args(arguments)
            // The tester's own configuration must not reach the node.
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("RUST_BACKTRACE", "1")
            // The node's exit report must not outlive the test, because another test will reuse its
            // port.
            .env("TMPDIR", self.env_file.parent().expect("its file is in a folder"))
            // Tests expect specific tokens and versions. An empty value in `environment` overrides
            // this.
            .env("COUNT_FROM", "1")
            .envs(self.environment.iter().map(|(k, v)| (k, v)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file handle can be doubled"))
            .stderr(log)
            .spawn()
            .expect("dsd can be started");
        let pid = child.id();
        self.child = Some(child);
        self.wait_until_listening(pid);
    }

    /// A node opens its port before it depends on anything that the test's runtime may serve, so
    /// blocking cannot deadlock.
    #[expect(clippy::disallowed_methods, reason = "the wait is short, and callers are not async")]
    fn wait_until_listening(&self, pid: u32) {
        let metrics = self.metrics.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let deadline = Instant::now() + ELECTION_PATIENCE;
        while !has_exited(pid) && listeners(pid).iter().all(|it| Some(it.port) == metrics) {
            if Instant::now() >= deadline {
                timed_out(format_args!("{} does not listen:\n{}", self.name, self.tail(30)));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the process id, if the node is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Returns whether the process was started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.poll_exit().is_none() && self.child.is_some()
    }

    /// Returns how often the node was started.
    pub fn start_count(&self) -> u32 {
        self.starts
    }

    /// Returns the exit status if the process has exited since the last poll.
    pub fn poll_exit(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().expect("a child can be waited for");
        if let Some(status) = status {
            self.has_failed |= !status.success();
            self.child = None;
        }
        status
    }

    /// Kills the process with SIGKILL, and waits until it has exited.
    pub fn kill(&mut self) {
        // Poll first, to record a crash that happened before this kill.
        self.poll_exit();
        self.wait_for_log_writer();
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
            // Tests also kill nodes just to restart them quickly, which the doctor would report as a crash loop.
            drop(fs::remove_file(self.data_dir.join("starts")));
        }
    }

    /// Sends a signal. After `STOP`, waits until all threads have stopped, because they serve
    /// requests until one of them is scheduled to handle the signal.
    pub fn signal(&self, signal: Signal) {
        let pid = self.pid().unwrap_or_else(|| panic!("{} does not run", self.name));
        send(pid, signal);
        if signal == Signal::STOP {
            let child = Pid::from_raw(pid.cast_signed()).expect("a process id");
            let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            retry_on_intr(|| waitid(WaitId::Pid(child), events)).expect("the node is a child");
        }
    }

    /// Waits up to `within` for the process to exit, and returns the code as a shell would (128 +
    /// signal).
    pub async fn exit_code(&mut self, within: Duration) -> i32 {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.poll_exit() {
                return shell_code(status);
            }
            let late = Instant::now() >= deadline;
            assert!(!late, "{} still runs after {within:?}:\n{}", self.name, self.tail(30));
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns everything that the node has logged.
    pub fn logged(&self) -> String {
        self.wait_for_log_writer();
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Waits until the thread that writes the log is idle. Otherwise a test could receive a reply
    /// before the line that was logged ahead of it is in the file.
    #[expect(clippy::disallowed_methods, reason = "the wait is short, and callers are not async")]
    fn wait_for_log_writer(&self) {
        let Some(pid) = self.pid() else { return };
        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let state = |file: &PathBuf| {
            let stat = fs::read_to_string(file).ok()?;
            stat.split_once("(log-output) ")?.1.chars().next()
        };
        let Some(file) = threads.map(|it| it.path().join("stat")).find(|it| state(it).is_some())
        else {
            return;
        };
        for _ in 0..1_000 {
            if !matches!(state(&file), Some('R' | 'D')) {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Asserts that the log contains no panic.
    pub fn assert_no_panic(&self) {
        panics::assert_none(&self.name, &self.logged());
    }

    /// Forbids a retry of a failing test if this node has panicked or exited by itself.
    pub(super) fn report_crash(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        self.poll_exit();
        if self.has_failed || !panics::panics(&self.logged()).is_empty() {
            crate::timeouts::forbid_retry(format_args!("{} has crashed", self.name));
        }
    }

    /// Returns the last lines of the log.
    pub fn tail(&self, lines: usize) -> String {
        let all = self.logged();
        let skip = all.lines().count().saturating_sub(lines);
        all.lines().skip(skip).collect::<Vec<_>>().join("\n")
    }

    /// Waits until the node has logged `text`.
    pub async fn wait_until_logged(&self, text: &str) {
        let what = format!("{} to log {text:?}", self.name);
        super::local::wait_until(&what, async || self.logged().contains(text).then_some(())).await;
    }

    /// Replaces text in the node's `.env` file, which takes effect at the next start.
    pub fn edit_env_file(&self, from: &str, to: &str) {
        let lines = fs::read_to_string(&self.env_file).expect("the test's folder is readable");
        assert!(lines.contains(from), "{} has no {from}: {lines}", self.env_file.display());
        fs::write(&self.env_file, lines.replace(from, to)).expect("the test's folder is writable");
    }

    /// Sets `PEER_ADDRESSES` in the node's `.env` file.
    pub fn set_peer_addresses(&self, peers: &[&str]) {
        self.replace_peers(&format!("PEER_ADDRESSES={}", peers.join(",")));
    }

    /// Replaces the `PEER_ADDRESSES` line of the node's `.env` file with `line`.
    pub fn replace_peers(&self, line: &str) {
        let lines = fs::read_to_string(&self.env_file).expect("the test's folder is readable");
        let old = lines
            .lines()
            .find(|line| line.starts_with("PEER_ADDRESSES="))
            .expect("a line for them");
        self.edit_env_file(&format!("{old}\n"), &format!("{line}\n"));
    }

    /// Moves a node that does not run and is not proxied to another port.
    pub fn move_to(&mut self, port: u16) {
        assert!(!self.is_running(), "{} runs: stop it before moving it", self.name);
        let there = format!("127.0.0.1:{port}");
        self.edit_env_file(
            &format!("NODE_ADVERTISE={}", self.listen),
            &format!("NODE_ADVERTISE={there}"),
        );
        let old = self.listen.rsplit(':').next().unwrap_or_default().to_owned();
        self.edit_env_file(&format!("NODE_PORT={old}\n"), &format!("NODE_PORT={port}\n"));
        self.listen.clone_from(&there);
        self.advertise = there;
    }

    /// Deletes the data directory of a node that does not run.
    pub fn wipe(&mut self) {
        assert!(!self.is_running(), "{} runs: stop it before wiping it", self.name);
        if self.data_dir.exists() {
            fs::remove_dir_all(&self.data_dir).expect("the data directory can be removed");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.report_crash();
        if let Some(mut child) = self.child.take() {
            // Errors cannot be handled here. SIGKILL also ends a suspended process.
            drop(child.kill());
            drop(child.wait());
        }
        // A panic in a node fails the test, whatever the test was checking.
        if !std::thread::panicking() {
            self.assert_no_panic();
        }
    }
}

/// Returns whether a child has exited, and leaves its status to be collected.
fn has_exited(pid: u32) -> bool {
    let child = Pid::from_raw(pid.cast_signed()).expect("a process id");
    let events = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(WaitId::Pid(child), events).expect("the node is a child").is_some()
}

/// Sends a GET request, and returns the whole response including its headers.
pub async fn http_get(address: &str, path: &str) -> String {
    let url = format!("GET {path} HTTP/1.1\r\nHost: dsync\r\nConnection: close\r\n\r\n");
    let mut stream = TcpStream::connect(address).await.expect("the node listens");
    stream.write_all(url.as_bytes()).await.expect("the request can be sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("the answer is text");
    answer
}

/// Sends a signal to a process that the test started.
pub fn send(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id");
    kill_process(pid, signal).expect("a signal can be sent to a child");
}

/// Converts an exit status to the code that a shell shows.
pub fn shell_code(status: ExitStatus) -> i32 {
    status.code().or(status.signal().map(|n| 128 + n)).expect("exited or signalled")
}
