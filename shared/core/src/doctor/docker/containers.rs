//! The state of containers, and the container behind the address of a node.

use crate::compat::released_texts::doctor::parse_exit_reason_from_log;
use std::collections::BTreeMap;

use super::super::network::is_loopback;
use super::super::{Check, list};
use super::compose::{Compose, NETWORK};
use super::oddities;
use crate::problem::Explanation;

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
    /// Its names on its networks; `None`: they are not known.
    pub aliases: Option<Vec<String>>,
    /// The end of its log, if it has stopped or was restarted.
    pub log: String,
    /// Its variables with the name and the address of a node.
    pub variables: BTreeMap<String, String>,
    /// Its volumes and folders of the host, by where they are mounted.
    pub mounts: BTreeMap<String, String>,
    /// The user that it runs as.
    pub user: String,
    /// Its memory limit in bytes; 0: none.
    pub memory_limit: u64,
}

impl ContainerObservation {
    /// True if `host:port` leads to it: by the name of its service in other containers, or by a
    /// published port on this machine.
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

    /// True if it is an `init` that has failed, so that Compose has not started the others.
    pub fn is_failed_init(&self) -> bool {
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
            "running" if self.is_apart() => {
                (format!("is not on {NETWORK}, but on {}", self.places()), self.join())
            }
            "running" if self.lacks_alias() => (
                format!("is on {NETWORK} without the name {}", self.service),
                format!(
                    "docker network disconnect {}_{NETWORK} {name} && {}",
                    self.project,
                    self.join()
                ),
            ),
            "running" if *restarts <= RESTARTS => return None,
            "running" | "restarting" => {
                stopped(format!("was restarted {restarts} times, last after exit code {exit_code}"))
            }
            "paused" => ("is paused".to_owned(), format!("docker unpause {name}")),
            "exited" => stopped(format!("exited with code {exit_code}")),
            other => stopped(format!("is not running: its state is {other}")),
        };
        Some((format!("container {name} {what}"), fix))
    }

    /// True if it was connected to the network by hand, so that others do not find it by its service.
    fn lacks_alias(&self) -> bool {
        self.aliases.as_ref().is_some_and(|all| !all.contains(&self.service))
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

/// Checks the containers that were created from a Compose file, if that can be read.
pub fn check_containers(compose: Option<&Compose>, all: &[ContainerObservation]) -> Vec<Check> {
    let staying = all.iter().filter(|one| !is_done(compose, one));
    let waits = |one: &&ContainerObservation| all.iter().any(|init| one.waits_for(init));
    let (inits, others): (Vec<_>, Vec<_>) =
        staying.clone().filter(|one| !waits(one)).partition(|one| one.is_failed_init());
    let has_begun = inits.is_empty() && !all.is_empty();
    // The first is the root cause.
    let mut found: Vec<Check> = inits.into_iter().map(failed_init).collect();
    found.extend(others.into_iter().filter_map(|one| troubled(compose, one)));
    found.extend(
        compose.filter(|_| has_begun).into_iter().flat_map(|compose| removed(compose, all)),
    );
    let odd =
        all.iter().flat_map(|one| oddities::of(one, all).into_iter().map(|it| it.finding(one)));
    found.extend(odd);
    if !all.is_empty() && found.iter().all(|check| check.id != "DS-DOCK-050") {
        let text = format!("{} containers are running", staying.count());
        found.push(Check::pass("DS-DOCK-050", text));
    }
    found
}

/// Services without a container that running ones need: they have its name in an address.
fn removed(compose: &Compose, all: &[ContainerObservation]) -> Vec<Check> {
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
        let check = Check::fail("DS-DOCK-050", format!("the service {name} has no container"));
        let check = check.at(name).because(format!("{} needs it", needs(name)?.name));
        Some(check.fix(format!("docker compose up -d {name}")))
    };
    missing.filter_map(finding).collect()
}

/// True if it has finished a task that other services depend on.
fn is_done(compose: Option<&Compose>, one: &ContainerObservation) -> bool {
    let mut waits = compose.iter().flat_map(|it| &it.services).flat_map(|one| &one.depends_on);
    let is_awaited = |(service, condition): &(String, String)| {
        *service == one.service && condition == "service_completed_successfully"
    };
    one.state == "exited" && one.exit_code == 0 && (one.service == INIT || waits.any(is_awaited))
}

fn failed_init(init: &ContainerObservation) -> Check {
    let (said, fix) = init.init_trouble();
    Check::fail("DS-DOCK-050", format!("{INIT} has failed, so Compose starts no other service"))
        .at(INIT)
        .because(said)
        .fix(fix)
}

fn troubled(compose: Option<&Compose>, one: &ContainerObservation) -> Option<Check> {
    let ContainerObservation { service, state, exit_code, restarts, .. } = one;
    let is_running = state == "running" && !one.out_of_memory;
    let is_unreachable = is_running && (one.is_apart() || one.lacks_alias());
    let mut services = compose.iter().flat_map(|compose| &compose.services);
    let belongs =
        services.any(|it| it.name == *service && it.networks.iter().any(|at| at == NETWORK));
    // Other files than ours may have other networks.
    let (text, fix) = one.trouble(&[]).filter(|_| !is_unreachable || belongs)?;
    let check = match (is_unreachable, is_running) {
        (true, _) => Check::fail("DS-DOCK-012", text),
        (false, true) => Check::warn("DS-DOCK-050", text),
        (false, false) => Check::fail("DS-DOCK-050", text),
    };
    let said = format!("state {state}, exit code {exit_code}, restarts {restarts}");
    Some(check.at(service).because(said).fix(fix))
}
