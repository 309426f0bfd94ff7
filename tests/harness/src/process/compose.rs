//! Runs the shipped Compose files, unmodified, on the local Docker engine.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{Access, binaries};

/// The image that the compose files name.
pub const IMAGE: &str = concat!("dsync-node:", env!("CARGO_PKG_VERSION"));

/// Time for all services to become healthy before a test gives up.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);

/// A Compose project that belongs to one test. Dropping it removes its containers, networks and
/// volumes, but keeps the image for the next test.
#[derive(Debug)]
pub struct Compose {
    file: PathBuf,
    project: String,
}

/// The health check interval. Tests often wait for healthy services, but each check starts a
/// process in every container.
const HEALTH: (&str, &str) = ("HEALTH_INTERVAL", "5s");

impl Compose {
    /// Creates a project for `docker/<file>`, without starting it.
    ///
    /// # Panics
    /// If Docker is not running, or the image has not been built.
    pub fn of(file: &str) -> Self {
        let engine = docker(&["info"]);
        assert!(
            engine.status.success(),
            "no Docker engine answers: start dockerd\n{}",
            format_output(&engine)
        );
        let image = docker(&["image", "inspect", IMAGE]);
        assert!(
            image.status.success(),
            "there is no image: docker-compose -f docker/docker-compose.yml build (tests/run --docker does it)"
        );
        let file = crate::source::root().join("docker").join(file);
        let project = format!("dsynctest{}", std::process::id());
        Self { file, project }
    }

    /// Runs Compose with these arguments, and returns its standard output.
    ///
    /// # Panics
    /// If the command fails.
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        assert!(
            output.status.success(),
            "docker-compose {arguments:?}\n{}",
            format_output(&output)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs Compose with these arguments, and returns its output whatever the exit code.
    ///
    /// # Panics
    /// If Compose is not installed.
    pub fn output(&self, arguments: &[&str]) -> Output {
        let mut words = program().split(' ');
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words).arg("-f").arg(&self.file).arg("-p").arg(&self.project);
        command.env(HEALTH.0, HEALTH.1).args(arguments).output().expect("Compose can be started")
    }

    /// Runs `down` with these arguments.
    ///
    /// # Panics
    /// If the command fails, or a container had an anonymous volume, which `down` leaves behind.
    pub fn down(&self, arguments: &[&str]) {
        const NAMES: &str = "{{range .Mounts}}{{if eq .Type \"volume\"}}{{.Name}} {{end}}{{end}}";
        let mut nameless = Vec::new();
        for id in self.containers(None) {
            let output = docker(&["inspect", "--format", NAMES, &id]);
            let names = String::from_utf8_lossy(&output.stdout).into_owned();
            let drawn =
                |name: &&str| name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit());
            nameless.extend(names.split_whitespace().filter(drawn).map(str::to_owned));
        }
        let down = self.output(&[&["down"], arguments].concat());
        assert!(
            down.status.success() || std::thread::panicking(),
            "down\n{}",
            format_output(&down)
        );
        for volume in &nameless {
            docker(&["volume", "rm", volume]);
        }
        assert!(nameless.is_empty() || std::thread::panicking(), "anonymous: {nameless:?}");
    }

    /// Returns a shell command that runs in the repository's root, with Compose set up for this
    /// project. It uses the `dsctl` under test, which keeps its contexts in `home`.
    pub fn shell(&self, home: &Path, commands: &str) -> Command {
        let mut shell = Command::new("sh");
        shell
            .args(["-euc", &commands.replace("docker compose", program())])
            .current_dir(crate::source::root())
            .env("COMPOSE_PROJECT_NAME", &self.project)
            .env("COMPOSE_FILE", &self.file)
            .env("COMPOSE", program())
            .env(HEALTH.0, HEALTH.1)
            .env("PATH", binaries::search_path())
            .env("HOME", home)
            .env_remove("XDG_CONFIG_HOME")
            .stdin(Stdio::null());
        shell
    }

    /// Returns the container ids of one service or of all. Asks Docker directly, because Compose 1
    /// takes a second to start.
    pub fn containers(&self, service: Option<&str>) -> Vec<String> {
        let project = format!("label=com.docker.compose.project={}", self.project);
        let service = service.map(|name| format!("label=com.docker.compose.service={name}"));
        let mut arguments = vec!["ps", "--all", "--quiet", "--filter", &project];
        arguments.extend(service.iter().flat_map(|filter| ["--filter", filter]));
        String::from_utf8_lossy(&docker(&arguments).stdout).lines().map(str::to_owned).collect()
    }

    /// Returns the id of a service's container.
    ///
    /// # Panics
    /// If the service has no container.
    pub fn container(&self, service: &str) -> String {
        self.containers(Some(service)).pop().unwrap_or_else(|| panic!("{service} has no container"))
    }

    /// Runs a command in a service's container, and returns its standard output.
    ///
    /// # Panics
    /// If the command fails.
    pub fn exec(&self, service: &str, command: &[&str]) -> String {
        let output = docker(&[&["exec", &self.container(service)], command].concat());
        assert!(output.status.success(), "{command:?} in {service}\n{}", format_output(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Exports the cluster's credentials as the README describes, and uses them for this process's
    /// clients and `dsctl`.
    ///
    /// # Panics
    /// If the cluster exports nothing that can be read.
    pub fn use_cluster_credentials(&self) {
        let exported = self.exec("node_lock_1", &["dsctl", "context", "export"]);
        let context: Value = serde_json::from_str(&exported).expect("an exported context");
        let access = context.get("access").expect("a closed cluster");
        Access::read(access).expect("authorities and a token").enter();
    }

    /// Returns each service with its status, except those that have exited successfully.
    pub fn health(&self) -> Vec<(String, String)> {
        let filter = format!("label=com.docker.compose.project={}", self.project);
        let format = "{{.Label \"com.docker.compose.service\"}} {{.Status}}";
        let output = docker(&["ps", "-a", "--filter", &filter, "--format", format]);
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        let split = |line: &str| line.split_once(' ').map(|(a, b)| (a.to_owned(), b.to_owned()));
        let stays = |(_, status): &(String, String)| !status.starts_with("Exited (0)");
        lines.lines().filter_map(split).filter(stays).collect()
    }

    /// Waits until there are `count` containers and all are healthy. Returns the time that this
    /// took.
    ///
    /// # Panics
    /// If the containers do not become healthy in time.
    pub async fn wait_healthy(&self, count: usize) -> Duration {
        let begun = Instant::now();
        loop {
            let all = self.health();
            let healthy = all.iter().filter(|(_, status)| status.contains("(healthy)")).count();
            if healthy == count && all.len() == count {
                return begun.elapsed();
            }
            let late = begun.elapsed() > HEALTHY_TIMEOUT;
            assert!(!late, "not healthy: {all:?}\n{}", self.run(&["logs", "--tail", "20"]));
            // Poll slowly, because each poll starts a process that takes CPU time from the nodes.
            sleep(Duration::from_millis(500)).await;
        }
    }
}

impl Drop for Compose {
    fn drop(&mut self) {
        self.down(&["--volumes", "--remove-orphans", "-t", "5"]);
    }
}

/// Returns `docker-compose`, of either version, if it is on the PATH, and otherwise
/// `docker compose`.
fn program() -> &'static str {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = std::env::split_paths(&path).any(|one| one.join("docker-compose").is_file());
    if is_there { "docker-compose" } else { "docker compose" }
}

/// Runs docker.
///
/// # Panics
/// If Docker is not installed.
pub fn docker(arguments: &[&str]) -> Output {
    let output = Command::new("docker").args(arguments).output();
    output.unwrap_or_else(|error| panic!("docker cannot be started: {error}; install Docker"))
}

fn format_output(output: &Output) -> String {
    format!(
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}
