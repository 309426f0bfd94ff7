//! One `redis-server` process: a real one, on a port and in a folder of its own.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::binaries;
use super::node::send;
use super::ports::Ports;

/// The startup timeout. Loading a large append-only file is slow, especially in the soak test.
const START: Duration = Duration::from_secs(90);

/// Finds `redis-server` or `redis-cli` on the PATH. If Redis is not installed, it is unpacked into the user's cache.
pub fn program(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found =
        std::env::split_paths(&path).map(|folder| folder.join(name)).find(|it| it.is_file());
    found.unwrap_or_else(|| binaries::run_installer("unpack", "redis").join(name))
}

/// Options for starting a Redis server.
#[derive(Debug, Clone, Default)]
pub struct RedisPlan {
    /// Writes every command to disk before it is answered, so that `kill -9` loses none.
    pub append_only: bool,
    /// The value of `requirepass`.
    pub password: Option<String>,
    /// More arguments, as on the command line: `--maxmemory 10mb`.
    pub args: Vec<String>,
    /// Environment variables of the process, beside the test's own.
    pub environment: Vec<(String, String)>,
    /// If not empty, the server runs under `strace` with these arguments.
    pub strace: Vec<String>,
}

/// A Redis server. Dropping it kills the process and deletes its files.
#[derive(Debug)]
pub struct Redis {
    port: u16,
    plan: RedisPlan,
    folder: TempDir,
    child: Option<Child>,
    _ports: Ports,
}

impl Redis {
    /// Starts a server and waits until it answers.
    pub async fn start(plan: RedisPlan) -> Self {
        let folder = tempfile::tempdir().expect("the temporary folder is writable");
        Self::start_in(folder, plan).await
    }

    /// Starts a server on the files of that folder, and waits until it answers.
    pub async fn start_in(folder: TempDir, plan: RedisPlan) -> Self {
        let mut ports = Ports::claim();
        let mut server = Self { port: ports.take(), plan, folder, child: None, _ports: ports };
        server.restart().await;
        server
    }

    /// Restarts the server with the same port and files, and waits until it answers. A running
    /// server is killed first.
    pub async fn restart(&mut self) {
        self.kill9();
        self.spawn();
        let deadline = Instant::now() + START;
        while !self.is_responding() {
            let exited = self
                .child
                .as_mut()
                .is_none_or(|child| child.try_wait().expect("a child can be waited for").is_some());
            let late = exited || Instant::now() >= deadline;
            assert!(!late, "redis-server does not answer:\n{}", self.tail(30));
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Restarts the server on the files in `folder`, and returns its previous folder.
    pub async fn restart_in(&mut self, folder: TempDir) -> TempDir {
        self.kill9();
        let before = std::mem::replace(&mut self.folder, folder);
        self.restart().await;
        before
    }

    fn spawn(&mut self) {
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let log = log.expect("the log file can be opened");
        let port = self.port.to_string();
        let server = program("redis-server");
        let mut command = Command::new(&server);
        if !self.plan.strace.is_empty() {
            command = Command::new("strace");
            // With `--daemonize`, the server stays a direct child of this process, and strace exits
            // with it.
            command.arg("--daemonize").args(&self.plan.strace).arg(server);
        }
        command
            .args(["--port", &port, "--bind", "127.0.0.1", "--save", "", "--daemonize", "no"])
            .arg("--dir")
            .arg(self.folder.path());
        if self.plan.append_only {
            command.args(["--appendonly", "yes", "--appendfsync", "always"]);
        }
        if let Some(password) = &self.plan.password {
            command.args(["--requirepass", password]);
        }
        let child = command
            .args(&self.plan.args)
            .envs(self.plan.environment.iter().map(|(k, v)| (k, v)))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file handle can be doubled"))
            .stderr(log)
            .spawn();
        self.child =
            Some(child.unwrap_or_else(|error| panic!("cannot start {command:?}: {error}")));
    }

    fn is_responding(&self) -> bool {
        let client = redis::Client::open(self.url()).expect("the address is well formed");
        let connection = client.get_connection_with_timeout(Duration::from_secs(1));
        connection.is_ok_and(|mut connection| {
            // While Redis loads its files, it accepts connections but answers LOADING.
            let pong = redis::cmd("PING").query::<String>(&mut connection);
            pong.map_or_else(|error| error.code() == Some("NOAUTH"), |_| true)
        })
    }

    /// Returns the server's data folder.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the port on which the server listens at 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's URL for the redis crate, including the password.
    pub fn url(&self) -> String {
        let password = self.plan.password.as_ref();
        let user = password.map_or_default(|text| format!(":{text}@"));
        format!("redis://{user}127.0.0.1:{}/", self.port)
    }

    /// Opens a new blocking connection.
    pub fn connection(&self) -> redis::Connection {
        let client = redis::Client::open(self.url()).expect("the address is well formed");
        client.get_connection().expect("redis-server runs")
    }

    /// Returns one field of `INFO everything`.
    pub fn info(&self, field: &str) -> Option<String> {
        let all = redis::cmd("INFO").arg("everything").query::<String>(&mut self.connection());
        let all = all.expect("redis-server answers INFO");
        all.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned()))
    }

    /// Returns the process id, if the server is running.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Kills the server with SIGKILL, and waits until it has exited.
    pub fn kill9(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a child can be waited for");
        }
    }

    /// Suspends the server with SIGSTOP. Connections stay open, but nothing is answered.
    pub fn suspend(&self) {
        self.signal(Signal::STOP);
    }

    /// Resumes the server with SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let pid = self.pid().unwrap_or_else(|| panic!("redis-server does not run"));
        send(pid, signal);
    }

    fn log_path(&self) -> PathBuf {
        self.folder.path().join("redis.log")
    }

    /// Returns the last lines of the server's log.
    pub fn tail(&self, lines: usize) -> String {
        let all = std::fs::read_to_string(self.log_path()).unwrap_or_default();
        let skip = all.lines().count().saturating_sub(lines);
        all.lines().skip(skip).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Errors cannot be handled here. SIGKILL also ends a suspended process.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
