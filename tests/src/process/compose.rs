//! The compose files, run as they are on the engine of this machine.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{Access, binaries};

/// The image that the compose files name.
pub const IMAGE: &str = concat!("dsync-node:", env!("CARGO_PKG_VERSION"));

/// Time for all services to become healthy before a test gives up.
const HEALTHY: Duration = Duration::from_secs(120);

/// A project of its own, of one compose file. Dropping it removes its containers, networks and
/// volumes; the image stays for the next test.
#[derive(Debug)]
pub struct Compose {
    file: PathBuf,
    project: String,
}

/// Tests wait for healthy services again and again; but each check starts a process in each container.
const HEALTH: (&str, &str) = ("HEALTH_INTERVAL", "5s");

impl Compose {
    /// Of `docker/<file>`; starts nothing.
    ///
    /// # Panics
    /// Without an engine, or without the image.
    pub fn of(file: &str) -> Self {
        let engine = docker(&["info"]);
        assert!(
            engine.status.success(),
            "no Docker engine answers: start dockerd\n{}",
            shown(&engine)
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

    /// Runs compose with these arguments, and expects it to end well.
    ///
    /// # Panics
    /// If it does not.
    pub fn run(&self, arguments: &[&str]) -> String {
        let output = self.output(arguments);
        assert!(output.status.success(), "docker-compose {arguments:?}\n{}", shown(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs compose with these arguments, however that ends.
    ///
    /// # Panics
    /// If there is none.
    pub fn output(&self, arguments: &[&str]) -> Output {
        let mut words = program().split(' ');
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words).arg("-f").arg(&self.file).arg("-p").arg(&self.project);
        command.env(HEALTH.0, HEALTH.1).args(arguments).output().expect("Compose can be started")
    }

    /// Stops everything, with these arguments of `down`.
    ///
    /// # Panics
    /// If it fails, or a container had a volume without a name: `down` leaves those behind.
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
        assert!(down.status.success() || std::thread::panicking(), "down\n{}", shown(&down));
        for volume in &nameless {
            docker(&["volume", "rm", volume]);
        }
        assert!(nameless.is_empty() || std::thread::panicking(), "anonymous: {nameless:?}");
    }

    /// A shell at the top of the repository, in which compose files mean this project. `dsctl` is the one under
    /// test, and keeps its contexts in that folder.
    pub fn shell(&self, home: &Path, commands: &str) -> Command {
        let mut shell = Command::new("sh");
        shell
            .args(["-euc", &commands.replace("docker compose", program())])
            .current_dir(crate::source::root())
            .env("COMPOSE_PROJECT_NAME", &self.project)
            .env("COMPOSE_FILE", &self.file)
            .env("COMPOSE", program())
            .env(HEALTH.0, HEALTH.1)
            .env("PATH", binaries::path())
            .env("HOME", home)
            .env_remove("XDG_CONFIG_HOME")
            .stdin(Stdio::null());
        shell
    }

    /// Ids of the containers, of one service or of all. The engine is asked, as compose 1 takes a second to start.
    pub fn containers(&self, service: Option<&str>) -> Vec<String> {
        let project = format!("label=com.docker.compose.project={}", self.project);
        let service = service.map(|name| format!("label=com.docker.compose.service={name}"));
        let mut arguments = vec!["ps", "--all", "--quiet", "--filter", &project];
        arguments.extend(service.iter().flat_map(|filter| ["--filter", filter]));
        String::from_utf8_lossy(&docker(&arguments).stdout).lines().map(str::to_owned).collect()
    }

    /// Id of the container of a service.
    ///
    /// # Panics
    /// If it has none.
    pub fn container(&self, service: &str) -> String {
        self.containers(Some(service)).pop().unwrap_or_else(|| panic!("{service} has no container"))
    }

    /// What a command prints in the container of a service.
    ///
    /// # Panics
    /// If it fails.
    pub fn exec(&self, service: &str, command: &[&str]) -> String {
        let output = docker(&[&["exec", &self.container(service)], command].concat());
        assert!(output.status.success(), "{command:?} in {service}\n{}", shown(&output));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Takes what lets this machine's `dsctl` and clients in, as the README says.
    ///
    /// # Panics
    /// If the cluster exports nothing that can be read.
    pub fn enter(&self) {
        let exported = self.exec("node_lock_1", &["dsctl", "context", "export"]);
        let context: Value = serde_json::from_str(&exported).expect("an exported context");
        let access = context.get("access").expect("a closed cluster");
        Access::read(access).expect("authorities and a token").enter();
    }

    /// Services and their health, without those that have done their work.
    pub fn health(&self) -> Vec<(String, String)> {
        let filter = format!("label=com.docker.compose.project={}", self.project);
        let format = "{{.Label \"com.docker.compose.service\"}} {{.Status}}";
        let output = docker(&["ps", "-a", "--filter", &filter, "--format", format]);
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        let split = |line: &str| line.split_once(' ').map(|(a, b)| (a.to_owned(), b.to_owned()));
        let stays = |(_, status): &(String, String)| !status.starts_with("Exited (0)");
        lines.lines().filter_map(split).filter(stays).collect()
    }

    /// Waits until so many containers are there and all of them healthy. Gives the time it took.
    ///
    /// # Panics
    /// If that takes too long.
    pub async fn wait_healthy(&self, count: usize) -> Duration {
        let begun = Instant::now();
        loop {
            let all = self.health();
            let healthy = all.iter().filter(|(_, status)| status.contains("(healthy)")).count();
            if healthy == count && all.len() == count {
                return begun.elapsed();
            }
            let late = begun.elapsed() > HEALTHY;
            assert!(!late, "not healthy: {all:?}\n{}", self.run(&["logs", "--tail", "20"]));
            // Each look starts a program, and takes its time from the nodes.
            sleep(Duration::from_millis(500)).await;
        }
    }
}

impl Drop for Compose {
    fn drop(&mut self) {
        self.down(&["--volumes", "--remove-orphans", "-t", "5"]);
    }
}

/// The first `docker-compose` on the PATH, which may be of either version; else the one that is a part of docker.
fn program() -> &'static str {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = std::env::split_paths(&path).any(|one| one.join("docker-compose").is_file());
    if is_there { "docker-compose" } else { "docker compose" }
}

/// Runs docker.
///
/// # Panics
/// If there is none.
pub fn docker(arguments: &[&str]) -> Output {
    let output = Command::new("docker").args(arguments).output();
    output.unwrap_or_else(|error| panic!("docker cannot be started: {error}; install Docker"))
}

fn shown(output: &Output) -> String {
    format!(
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}
