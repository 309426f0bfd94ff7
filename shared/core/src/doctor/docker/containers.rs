//! The state of containers, and the container behind the address of a node.

use super::super::network::is_loopback;
use super::super::{Check, list};
use super::DockerObservation;
use super::compose::NETWORK;

/// Number of restarts above which a container is reported.
const RESTARTS: u64 = 3;
/// Exit code of a killed process, for example by the OOM killer.
const KILLED: i64 = 137;
/// The service that prepares the secret, and that all others wait for.
const INIT: &str = "init";

/// A container created by Compose.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerObservation {
    /// Its Compose project.
    pub project: String,
    /// Its service.
    pub service: String,
    /// Its name.
    pub name: String,
    /// `running`, `exited`, `restarting`, …
    pub state: String,
    /// Its last exit code.
    pub exit_code: i64,
    /// It was killed because it ran out of memory.
    pub out_of_memory: bool,
    /// Number of restarts.
    pub restarts: u64,
    /// Its networks.
    pub networks: Vec<String>,
    /// Its published ports on the host.
    pub published: Vec<String>,
}

impl ContainerObservation {
    /// True if `host:port` leads to it: by the name of its service in other containers, or by a
    /// published port on this machine.
    pub(in super::super) fn is_at(&self, address: &str) -> bool {
        let Some((host, port)) = address.rsplit_once(':') else { return false };
        host == self.service
            || host == self.name
            || is_loopback(address) && self.published.iter().any(|one| one == port)
    }

    /// True if it is an `init` that has failed, so that Compose has not started the others.
    pub(in super::super) fn is_failed_init(&self) -> bool {
        self.service == INIT && self.state == "exited" && self.exit_code != 0
    }

    /// True if it was never started because of that container.
    fn waits_for(&self, init: &Self) -> bool {
        self.state == "created" && self.project == init.project && init.is_failed_init()
    }

    /// What a failed `init` means, and the fix. Starting the others by hand would bypass it.
    pub(in super::super) fn init_trouble(&self) -> (String, String) {
        let Self { name, exit_code, .. } = self;
        (
            format!("container {name} exited with code {exit_code}, and the others wait for it"),
            format!(
                "docker logs --tail 20 {name} shows why it failed; correct that, and run `up -d \
                 --build` of Compose, which also replaces an image of an earlier version"
            ),
        )
    }

    /// Why others cannot reach it, and a fix; `None`: it is running on the right network.
    pub(in super::super) fn trouble(&self, all: &[Self]) -> Option<(String, String)> {
        if let Some(init) = all.iter().find(|init| self.waits_for(init)) {
            return Some(init.init_trouble());
        }
        let Self { name, exit_code, restarts, .. } = self;
        let again =
            format!("docker start {name}; docker logs --tail 20 {name} shows why it stopped");
        let (what, fix) = match self.state.as_str() {
            _ if self.out_of_memory => (
                format!("ran out of memory (exit code {exit_code}, restarted {restarts} times)"),
                format!("give {name} more memory, then docker start {name}"),
            ),
            "running" if self.is_apart() => {
                (format!("is not on {NETWORK}, but on {}", self.places()), self.join())
            }
            "running" if *restarts <= RESTARTS => return None,
            "running" | "restarting" => (
                format!("was restarted {restarts} times, last after exit code {exit_code}"),
                format!("docker logs --tail 50 {name} shows why it stops"),
            ),
            "paused" => ("is paused".to_owned(), format!("docker unpause {name}")),
            "exited" => (format!("exited with code {exit_code}"), again),
            other => (format!("is not running: its state is {other}"), again),
        };
        Some((format!("container {name} {what}"), fix))
    }

    /// True if it is running, but not on the network of the others.
    fn is_apart(&self) -> bool {
        // Compose prefixes the name of a network with that of the project.
        let ours = |name: &String| name.strip_suffix(NETWORK).is_some_and(is_project);
        self.state == "running" && !self.networks.iter().any(ours)
    }

    /// The command that connects it to the network, with the name of its service as an alias.
    fn join(&self) -> String {
        let Self { project, service, name, .. } = self;
        format!("docker network connect --alias {service} {project}_{NETWORK} {name}")
    }

    fn places(&self) -> String {
        if self.networks.is_empty() { "no network".to_owned() } else { list(&self.networks) }
    }
}

fn is_project(before: &str) -> bool {
    before.is_empty() || before.ends_with('_')
}

/// Checks the containers of a Compose file.
pub(super) fn checks(observed: &DockerObservation) -> Vec<Check> {
    let staying = observed.containers.iter().filter(|one| !is_done(observed, one));
    let waits =
        |one: &&ContainerObservation| observed.containers.iter().any(|init| one.waits_for(init));
    let (inits, others): (Vec<_>, Vec<_>) =
        staying.clone().filter(|one| !waits(one)).partition(|one| one.is_failed_init());
    // The first is the root cause.
    let mut found: Vec<Check> =
        inits.into_iter().map(failed_init).chain(others.into_iter().filter_map(ended)).collect();
    if found.is_empty() && !observed.containers.is_empty() {
        found.push(Check::pass(
            "DS-DOCK-050",
            format!("{} containers are running", staying.count()),
        ));
    }
    found.extend(observed.containers.iter().filter(|one| is_missing(observed, one)).map(|one| {
        Check::fail("DS-DOCK-012", format!("the container of {} is not on {NETWORK}", one.service))
            .at(&one.service)
            .because(format!("{} is on {}", one.name, one.places()))
            .fix(one.join())
    }));
    found
}

/// True if it should be on the network according to the file, but is not.
fn is_missing(observed: &DockerObservation, one: &ContainerObservation) -> bool {
    let Ok(compose) = &observed.compose else { return false };
    let of_it = compose.services.iter().find(|service| service.name == one.service);
    of_it.is_some_and(|service| service.networks.iter().any(|name| name == NETWORK))
        && one.is_apart()
}

/// True if it has finished a task that other services depend on.
fn is_done(observed: &DockerObservation, one: &ContainerObservation) -> bool {
    let Ok(compose) = &observed.compose else { return false };
    let mut waits = compose.services.iter().flat_map(|service| &service.depends_on);
    one.state == "exited"
        && one.exit_code == 0
        && waits.any(|(service, condition)| {
            *service == one.service && condition == "service_completed_successfully"
        })
}

fn failed_init(init: &ContainerObservation) -> Check {
    let (said, fix) = init.init_trouble();
    Check::fail("DS-DOCK-050", format!("{INIT} has failed, so Compose starts no other service"))
        .at(INIT)
        .because(said)
        .fix(fix)
}

fn ended(one: &ContainerObservation) -> Option<Check> {
    let ContainerObservation { service, name, state, exit_code, restarts, .. } = one;
    let down = state != "running";
    let said = format!("state {state}, exit code {exit_code}, restarts {restarts}");
    let (check, fix) = if one.out_of_memory || *exit_code == KILLED && down {
        let why = if one.out_of_memory { "it ran out of memory" } else { "it was killed (137)" };
        (
            Check::fail("DS-DOCK-050", format!("the container of {service} stopped: {why}")),
            format!("docker start {name}; if it ran out of memory, give it more"),
        )
    } else if down {
        (
            Check::fail("DS-DOCK-050", format!("the container of {service} is not running")),
            format!("docker logs --tail 20 {name} shows why; then docker start {name}"),
        )
    } else if *restarts > RESTARTS {
        let text = format!("the container of {service} was restarted {restarts} times");
        (
            Check::warn("DS-DOCK-050", text),
            format!("docker logs --tail 50 {name} shows why it stops"),
        )
    } else {
        return None;
    };
    Some(check.at(service).because(said).fix(fix))
}
