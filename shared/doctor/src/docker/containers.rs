//! The state of containers, and the container behind the address of a node.

use std::collections::BTreeMap;

use dsync_core::node::is_loopback;
use dsync_core::problem::{CheckId, Explanation};

use super::super::{Check, format_list};
use super::compose::{Compose, NETWORK};
use super::oddities;
use crate::exit_message::parse_exit_reason_from_log;

/// Number of restarts above which a container is reported.
const MAX_RESTARTS: u64 = 3;
/// Exit code of a killed process, for example by the OOM killer.
const KILLED: i64 = 137;
/// The service that prepares the secret, and that all others wait for.
const INIT: &str = "init";

/// A container created by Compose.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerObservation {
    /// The Compose project of the container.
    pub project: String,
    /// The Compose service of the container.
    pub service: String,
    /// The name of the container.
    pub name: String,
    /// The state of the container, such as `running`, `exited` or `restarting`.
    pub state: String,
    /// The last exit code of the container.
    pub exit_code: i64,
    /// Whether the container was killed because it ran out of memory.
    pub out_of_memory: bool,
    /// Number of restarts.
    pub restarts: u64,
    /// The networks that the container is connected to.
    pub networks: Vec<String>,
    /// The host ports that the container publishes.
    pub published: Vec<String>,
    /// The network aliases of the container, or `None` if they are unknown.
    pub aliases: Option<Vec<String>>,
    /// The end of the container's log, if it has stopped or was restarted.
    pub log: String,
    /// The environment variables that set the node's name and address.
    pub variables: BTreeMap<String, String>,
    /// The mounted volumes and host directories, by mount point.
    pub mounts: BTreeMap<String, String>,
    /// The user that the container runs as.
    pub user: String,
    /// The memory limit in bytes, or 0 if there is none.
    pub memory_limit: u64,
}

impl ContainerObservation {
    /// Returns whether `address` refers to this container, either by its service or container name,
    /// or by a port that it publishes on this machine.
    pub fn is_at(&self, address: &str) -> bool {
        let Some((host, port)) = address.rsplit_once(':') else { return false };
        host == self.service
            || host == self.name
            || is_loopback(address) && self.published.iter().any(|one| one == port)
    }

    /// Returns the exit reason that the node logged or, failing that, the last log line of a
    /// program that exited with an error.
    fn exit_reason(&self) -> Option<Explanation> {
        let has_failed = ![0, KILLED].contains(&self.exit_code);
        let last = self.log.lines().rfind(|line| has_failed && !line.trim().is_empty());
        parse_exit_reason_from_log(&self.log).or_else(|| last.map(Explanation::new))
    }

    /// Returns whether this is a failed `init` container, which keeps Compose from starting the
    /// others.
    pub fn is_failed_init(&self) -> bool {
        self.service == INIT && self.state == "exited" && self.exit_code != 0
    }

    /// Returns whether this container was never started because `init` failed.
    fn is_blocked_by_init(&self, init: &Self) -> bool {
        self.state == "created" && self.project == init.project && init.is_failed_init()
    }

    /// Returns the description and the fix for a failed `init` container. The fix does not suggest
    /// starting the others by hand, which would bypass `init`.
    pub(in super::super) fn describe_init_failure(&self) -> (String, String) {
        let Self { name, exit_code, .. } = self;
        (
            format!("container {name} exited with code {exit_code}, and the others wait for it"),
            format!(
                "docker logs --tail 20 {name} shows why it failed; correct that, and run `up -d \
                 --build` of Compose, which also replaces an image of an earlier version"
            ),
        )
    }

    /// Returns a description of the container's problem and a fix, or `None` if it runs normally on
    /// the right network.
    pub(in super::super) fn describe_problem(&self, all: &[Self]) -> Option<(String, String)> {
        if let Some(init) = all.iter().find(|init| self.is_blocked_by_init(init)) {
            return Some(init.describe_init_failure());
        }
        let Self { name, exit_code, restarts, .. } = self;
        let anew = format!("docker compose up -d {}", self.service);
        let stopped = |what: String| match self.exit_reason() {
            Some(Explanation { summary, fix, .. }) => {
                let advice = fix.as_ref().map_or("fix that error", |fix| &fix.action);
                (format!("{what}: {summary}"), format!("{advice}; then {anew}"))
            }
            None if self.state == "exited" || self.state == "created" => {
                (what, format!("start the service {}: docker start {name}", self.service))
            }
            None => (
                what,
                format!("remove the cause that `docker logs --tail 50 {name}` shows; then {anew}"),
            ),
        };
        let (what, fix) = match self.state.as_str() {
            _ if self.out_of_memory => (
                format!("ran out of memory (exit code {exit_code}, restarted {restarts} times)"),
                format!("give {name} more memory (mem_limit); then {anew}"),
            ),
            "running" if self.is_off_network() => (
                format!("is not on {NETWORK}, but on {}", self.format_networks()),
                self.connect_command(),
            ),
            "running" if self.lacks_alias() => (
                format!("is on {NETWORK} without the name {}", self.service),
                format!(
                    "docker network disconnect {}_{NETWORK} {name} && {}",
                    self.project,
                    self.connect_command()
                ),
            ),
            "running" if *restarts <= MAX_RESTARTS => return None,
            "running" | "restarting" => {
                stopped(format!("was restarted {restarts} times, last after exit code {exit_code}"))
            }
            "paused" => ("is paused".to_owned(), format!("docker unpause {name}")),
            "exited" => stopped(format!("exited with code {exit_code}")),
            other => stopped(format!("is not running: its state is {other}")),
        };
        Some((format!("container {name} {what}"), fix))
    }

    /// Returns whether the container lacks its service name as an alias, as happens when it is
    /// connected to the network by hand.
    fn lacks_alias(&self) -> bool {
        self.aliases.as_ref().is_some_and(|all| !all.contains(&self.service))
    }

    /// Returns whether the container is running, but is not on the nodes' network.
    fn is_off_network(&self) -> bool {
        // Compose prefixes the name of a network with that of the project.
        let ours = |name: &String| name.strip_suffix(NETWORK).is_some_and(is_project_prefix);
        self.state == "running" && !self.networks.iter().any(ours)
    }

    /// Returns the command that connects the container to the network, with its service name as an
    /// alias.
    fn connect_command(&self) -> String {
        let Self { project, service, name, .. } = self;
        format!("docker network connect --alias {service} {project}_{NETWORK} {name}")
    }

    fn format_networks(&self) -> String {
        if self.networks.is_empty() { "no network".to_owned() } else { format_list(&self.networks) }
    }
}

fn is_project_prefix(before: &str) -> bool {
    before.is_empty() || before.ends_with('_')
}

/// Checks the containers that were created from a Compose file, if that can be read.
pub fn check_containers(compose: Option<&Compose>, all: &[ContainerObservation]) -> Vec<Check> {
    let staying = all.iter().filter(|one| !has_completed_task(compose, one));
    let waits = |one: &&ContainerObservation| all.iter().any(|init| one.is_blocked_by_init(init));
    let (inits, others): (Vec<_>, Vec<_>) =
        staying.clone().filter(|one| !waits(one)).partition(|one| one.is_failed_init());
    let has_begun = inits.is_empty() && !all.is_empty();
    // List failed `init` containers first, because the first finding becomes the root cause.
    let mut found: Vec<Check> = inits.into_iter().map(failed_init_finding).collect();
    found.extend(others.into_iter().filter_map(|one| check_container_state(compose, one)));
    found.extend(
        compose
            .filter(|_| has_begun)
            .into_iter()
            .flat_map(|compose| check_missing_containers(compose, all)),
    );
    let odd = all
        .iter()
        .flat_map(|one| oddities::find_differences(one, all).into_iter().map(|it| it.finding(one)));
    found.extend(odd);
    if !all.is_empty() && found.iter().all(|check| check.id != CheckId::ContainersRun) {
        let text = format!("{} containers are running", staying.count());
        found.push(Check::pass(CheckId::ContainersRun, text));
    }
    found
}

/// Reports services that have no container, although a service with a container names them in
/// PEER_ADDRESSES or REDIS_HOST.
fn check_missing_containers(compose: &Compose, all: &[ContainerObservation]) -> Vec<Check> {
    let has_one = |name: &str| all.iter().any(|one| one.service == name);
    let needs = |name: &str| {
        let running = compose.services.iter().filter(|service| has_one(&service.name));
        running.into_iter().find(|service| {
            let keys = ["PEER_ADDRESSES", "REDIS_HOST"].into_iter();
            let lists = keys.filter_map(|key| service.environment.get(key));
            lists.flat_map(|list| list.split([',', ':'])).any(|host| host.trim() == name)
        })
    };
    let missing =
        compose.services.iter().map(|service| &service.name).filter(|name| !has_one(name));
    let finding = |name: &String| {
        let check =
            Check::fail(CheckId::ContainersRun, format!("the service {name} has no container"));
        let check = check.at(name).with_evidence(format!("{} needs it", needs(name)?.name));
        Some(check.with_fix(format!("docker compose up -d {name}")))
    };
    missing.filter_map(finding).collect()
}

/// Returns whether the container has successfully finished a task that other services depend on.
fn has_completed_task(compose: Option<&Compose>, one: &ContainerObservation) -> bool {
    let mut waits = compose.iter().flat_map(|it| &it.services).flat_map(|one| &one.depends_on);
    let is_awaited = |(service, condition): &(String, String)| {
        *service == one.service && condition == "service_completed_successfully"
    };
    one.state == "exited" && one.exit_code == 0 && (one.service == INIT || waits.any(is_awaited))
}

fn failed_init_finding(init: &ContainerObservation) -> Check {
    let (said, fix) = init.describe_init_failure();
    Check::fail(
        CheckId::ContainersRun,
        format!("{INIT} has failed, so Compose starts no other service"),
    )
    .at(INIT)
    .with_evidence(said)
    .with_fix(fix)
}

fn check_container_state(compose: Option<&Compose>, one: &ContainerObservation) -> Option<Check> {
    let ContainerObservation { service, state, exit_code, restarts, .. } = one;
    let is_running = state == "running" && !one.out_of_memory;
    let is_unreachable = is_running && (one.is_off_network() || one.lacks_alias());
    let mut services = compose.iter().flat_map(|compose| &compose.services);
    let belongs =
        services.any(|it| it.name == *service && it.networks.iter().any(|at| at == NETWORK));
    // Report a wrong network only if the file puts the service on ours. Custom files may use
    // others.
    let (text, fix) = one.describe_problem(&[]).filter(|_| !is_unreachable || belongs)?;
    let check = match (is_unreachable, is_running) {
        (true, _) => Check::fail(CheckId::ComposeNetwork, text),
        (false, true) => Check::warn(CheckId::ContainersRun, text),
        (false, false) => Check::fail(CheckId::ContainersRun, text),
    };
    let said = format!("state {state}, exit code {exit_code}, restarts {restarts}");
    Some(check.at(service).with_evidence(said).with_fix(fix))
}
