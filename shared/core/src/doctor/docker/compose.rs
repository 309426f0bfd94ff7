//! Parsed Compose files, and checks of their consistency.

use std::collections::{BTreeMap, BTreeSet};

use super::{Check, ports};
use crate::doctor::list;
use crate::doctor::network::is_loopback;

/// The network of all nodes.
pub(super) const NETWORK: &str = "dist_sys_net";

/// Build settings of an image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Build {
    /// The build context.
    pub context: String,
    /// Path of the Dockerfile in the context.
    pub dockerfile: String,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// Port of the host or a range of them, after its address if there is one; `None`: the engine
    /// chooses one.
    pub published: Option<String>,
    /// Port in the container.
    pub target: String,
    /// `tcp` or `udp`.
    pub protocol: String,
}

/// A service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Service {
    /// Its name.
    pub name: String,
    /// How it is built.
    pub build: Option<Build>,
    /// Its image.
    pub image: Option<String>,
    /// Its environment variables.
    pub environment: BTreeMap<String, String>,
    /// Files with more variables, relative to the Compose file; the last one wins.
    pub env_files: Vec<String>,
    /// Those files that may be missing.
    pub optional_files: Vec<String>,
    /// Problems of those files.
    pub file_problems: Vec<String>,
    /// Its command, if it differs from that of the image.
    pub command: Option<String>,
    /// It extends a service in another file, which is not known here.
    pub extends: bool,
    /// Its networks; empty: the default network.
    pub networks: Vec<String>,
    /// Its network mode, such as `host`.
    pub network_mode: Option<String>,
    /// Its aliases on its networks.
    pub aliases: Vec<String>,
    /// Named volumes that it mounts.
    pub volumes: Vec<String>,
    /// Its ports.
    pub ports: Vec<Port>,
    /// Services that it depends on, with the condition.
    pub depends_on: Vec<(String, String)>,
    /// The command of its health check.
    pub health: Option<String>,
    /// Its fixed container name.
    pub container_name: Option<String>,
    /// Its number of replicas; 0: not set.
    pub replicas: u64,
    /// It is started only with one of these; empty: always.
    pub profiles: Vec<String>,
}

/// A compose file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Compose {
    /// Its services.
    pub services: Vec<Service>,
    /// Networks that it defines.
    pub networks: BTreeSet<String>,
    /// Volumes that it defines.
    pub volumes: BTreeSet<String>,
}

impl Service {
    /// True if it has settings that only nodes have.
    pub(super) fn is_node(&self) -> bool {
        let keys =
            ["NODE_PORT", "NODE_TYPE", "NODE_ID", "NODE_ADVERTISE", "JOIN", "PEER_ADDRESSES"];
        keys.iter().any(|key| self.environment.contains_key(*key))
    }

    /// The value of a variable; also empty if the value is not known here.
    pub(super) fn value(&self, key: &str) -> &str {
        self.environment.get(key).filter(|value| is_known(value)).map_or("", String::as_str)
    }

    /// True if other services on its networks can use that name for it.
    fn is_called(&self, name: &str) -> bool {
        let mut named = [&self.name].into_iter().chain(&self.container_name).chain(&self.aliases);
        named.any(|one| one == name)
    }

    /// True if both can run at the same time: services of different profiles usually stand in for
    /// each other.
    pub(super) fn runs_with(&self, other: &Self) -> bool {
        let is_shared = |profile| other.profiles.contains(profile);
        self.profiles.is_empty() || other.profiles.is_empty() || self.profiles.iter().any(is_shared)
    }

    /// True if it uses the network of the host, so that all its ports are ports of the host.
    fn is_on_the_host(&self) -> bool {
        self.network_mode.as_deref() == Some("host")
    }

    /// Its networks; empty if it uses the network of another container or of the host.
    fn places(&self) -> Vec<String> {
        match (&self.network_mode, self.networks.is_empty()) {
            (Some(_), _) => Vec::new(),
            (None, true) => vec!["default".to_owned()],
            (None, false) => self.networks.clone(),
        }
    }
}

/// Expands a value like Compose: `${A:-b}` is the value of A in `known`, or b. An unknown variable
/// remains as `$A`, and values that contain `$` are not checked.
pub fn expanded(text: &str, known: &dyn Fn(&str) -> Option<String>) -> String {
    expanded_at(text, known, 0)
}

/// Maximum depth of nested defaults.
const DEPTH: u8 = 4;

fn expanded_at(text: &str, known: &dyn Fn(&str) -> Option<String>, depth: u8) -> String {
    let mut all = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        all.push_str(before);
        // `$$` is a dollar sign.
        if let Some(next) = after.strip_prefix('$') {
            all.push_str("$$");
            rest = next;
            continue;
        }
        let (inside, next) = match after.strip_prefix('{') {
            Some(inside) => inside.split_at(closing(inside)),
            None => after.split_at(after.find(|c| !is_of_name(c)).unwrap_or(after.len())),
        };
        rest = if after.starts_with('{') { next.strip_prefix('}').unwrap_or(next) } else { next };
        all.push_str(&variable(inside, known, depth));
    }
    all + rest
}

fn is_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The position of the closing brace: a default may contain variables itself.
fn closing(text: &str) -> usize {
    let mut open = 1_usize;
    for (at, c) in text.char_indices() {
        open = match c {
            '{' => open + 1,
            '}' => open - 1,
            _ => open,
        };
        if open == 0 {
            return at;
        }
    }
    text.len()
}

/// Evaluates the text between the braces: a name, and optionally a rule for missing values.
fn variable(inside: &str, known: &dyn Fn(&str) -> Option<String>, depth: u8) -> String {
    let rule = inside.trim_start_matches(is_of_name);
    let name = inside.strip_suffix(rule).unwrap_or(inside);
    let value = known(name);
    let default = rule.strip_prefix(":-").or_else(|| rule.strip_prefix('-'));
    match (value, default) {
        (Some(value), _) if !rule.contains('+') => value,
        (None, Some(default)) if depth < DEPTH => expanded_at(default, known, depth + 1),
        _ => format!("${name}"),
    }
}

/// True if the value contains no variable that is unknown here.
pub(super) fn is_known(text: &str) -> bool {
    !text.contains('$')
}

impl Compose {
    fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }

    /// The services that an address may lead to, as seen from another service.
    pub(super) fn all_at(
        &self,
        from: &Service,
        address: &str,
    ) -> impl Iterator<Item = &Service> + Clone {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let in_host = from.is_on_the_host() && is_loopback(address);
        self.services.iter().filter(move |service| {
            if in_host {
                service.is_on_the_host() && service.value("NODE_PORT") == port
            } else {
                service.is_called(host)
            }
        })
    }

    /// The service that an address leads to. Of several, it is one that runs at the same time.
    pub(super) fn at(&self, from: &Service, address: &str) -> Option<&Service> {
        let mut all = self.all_at(from, address);
        all.clone().find(|service| service.runs_with(from)).or_else(|| all.next())
    }
}

pub(super) fn checks(compose: &Compose, path: &str) -> Vec<Check> {
    let mut found = Vec::new();
    if compose.services.is_empty() {
        found.push(
            Check::fail("DS-DOCK-010", format!("{path} has no services"))
                .because("services: is missing or empty")
                .fix(
                    "give the path of the Compose file: dsctl doctor docker --file \
                     docker/docker-compose.yml",
                ),
        );
    }
    for service in &compose.services {
        found.extend(undefined(compose, service));
        found.extend(waits(compose, service));
        if service.is_node() {
            found.extend(node(compose, service));
        }
        if let (Some(name), true) =
            (&service.container_name, service.replicas > 1 || service.name.contains("scalable"))
        {
            found.push(
                Check::fail("DS-DOCK-015", format!("{} cannot be scaled", service.name))
                    .at(&service.name)
                    .because(format!(
                        "container_name: {name}: only one container can have this name"
                    ))
                    .fix(format!("remove container_name from {}", service.name)),
            );
        }
    }
    found.extend(apart(compose));
    found.extend(ports::ports(compose));
    found.extend(ports::names(compose));
    found
}

/// Nodes that are not on the network of most other nodes.
fn apart(compose: &Compose) -> Vec<Check> {
    let nodes: Vec<&Service> = compose.services.iter().filter(|one| one.is_node()).collect();
    let known =
        |one: &&&Service| one.network_mode.is_none() && one.networks.iter().all(|n| is_known(n));
    let mut on: BTreeMap<String, usize> = BTreeMap::new();
    for network in nodes.iter().filter(known).flat_map(|one| one.places()) {
        *on.entry(network).or_default() += 1;
    }
    // If two networks have the same number of nodes, prefer that of the included file.
    let most = on.into_iter().max_by_key(|(network, count)| (*count, network == NETWORK));
    let Some((common, _)) = most else { return Vec::new() };
    let apart = nodes.iter().filter(known).filter(|one| !one.places().contains(&common));
    apart
        .map(|service| {
            let name = &service.name;
            Check::fail(
                "DS-DOCK-012",
                format!("{name} is not on {common}, where the other nodes are"),
            )
            .at(name)
            .because(format!("networks of {name}: {}", list(&service.places())))
            .fix(format!("networks: [{common}] for {name}"))
        })
        .collect()
}

/// Networks, volumes and services that are used but not defined.
fn undefined(compose: &Compose, service: &Service) -> Vec<Check> {
    let mut found = Vec::new();
    let networks =
        service.networks.iter().filter(|one| !compose.networks.contains(*one) && *one != "default");
    for network in networks.filter(|one| is_known(one)) {
        found.push(
            Check::fail(
                "DS-DOCK-011",
                format!("{} is on a network that is not defined", service.name),
            )
            .at(&service.name)
            .because(format!("{network} is not listed under networks:"))
            .fix(format!(
                "define {network} under networks:, or write {}",
                list(&compose.networks.iter().cloned().collect::<Vec<_>>())
            )),
        );
    }
    let volumes = service.volumes.iter().filter(|one| !compose.volumes.contains(*one));
    for volume in volumes.filter(|one| is_known(one)) {
        found.push(
            Check::fail(
                "DS-DOCK-011",
                format!("{} mounts a volume that is not defined", service.name),
            )
            .at(&service.name)
            .because(format!("{volume} is not listed under volumes:"))
            .fix(format!("define {volume} under volumes:")),
        );
    }
    found
}

fn waits(compose: &Compose, service: &Service) -> Vec<Check> {
    let mut found = Vec::new();
    for (other, condition) in &service.depends_on {
        let Some(waited) = compose.service(other) else {
            found.push(
                Check::fail(
                    "DS-DOCK-011",
                    format!("{} depends on a service that does not exist", service.name),
                )
                .at(&service.name)
                .because(format!("depends_on: {other}"))
                .fix(format!("correct the name {other}")),
            );
            continue;
        };
        if condition == "service_healthy" && waited.health.is_none() && !waited.is_node() {
            found.push(
                Check::fail(
                    "DS-DOCK-020",
                    format!(
                        "{} depends on the health of {other}, which has no health check",
                        service.name
                    ),
                )
                .at(&service.name)
                .because(format!("depends_on: {other}: condition: service_healthy"))
                .fix(format!("add a healthcheck to {other}, or use the condition service_started")),
            );
        }
    }
    let shell =
        service.health.as_deref().filter(|test| test.contains("curl") || test.contains("wget"));
    if let Some(test) = shell.filter(|_| service.is_node()) {
        found.push(
            Check::fail(
                "DS-DOCK-020",
                format!(
                    "the health check of {} needs a program that the image does not have",
                    service.name
                ),
            )
            .at(&service.name)
            .because(format!("test: {test}"))
            .fix("test: [\"CMD\", \"/usr/local/bin/dsd\", \"healthcheck\", \"--ready\"]"),
        );
    }
    found
}

/// Checks the settings of a node against the rest of the file.
fn node(compose: &Compose, service: &Service) -> Vec<Check> {
    let mut found = Vec::new();
    let name = &service.name;
    let port = service.value("NODE_PORT");
    for one in &service.ports {
        let known = !port.is_empty() && is_known(&one.target) && !one.target.contains('-');
        let metrics = service.value("METRICS_ADDR").rsplit(':').next().unwrap_or_default();
        if known && ![port, metrics, "9464"].contains(&one.target.as_str()) {
            found.push(
                Check::fail(
                    "DS-DOCK-017",
                    format!("{name} publishes a port on which it does not listen"),
                )
                .at(name)
                .because(format!("NODE_PORT={port}, ports: …:{}", one.target))
                .fix(format!(
                    "ports: [\"{}:{port}\"] for {name}",
                    one.published.as_deref().unwrap_or(port)
                )),
            );
        }
    }
    for key in ["PEER_ADDRESSES", "CLUSTER_ADDRESSES"] {
        for address in service.value(key).split(',').map(str::trim).filter(|one| !one.is_empty()) {
            let bare = address.trim_end_matches('/').rsplit('/').next().unwrap_or(address);
            let (host, at) = bare.rsplit_once(':').unwrap_or((bare, ""));
            // With the network of another container or the host, other addresses apply; names with
            // a dot belong to other machines.
            let elsewhere =
                service.network_mode.is_some() || host.contains('.') && !is_loopback(bare);
            let why = match compose.at(service, bare) {
                None if elsewhere => None,
                None if is_loopback(bare) => Some(format!("{host} is the container itself")),
                None => Some(format!("there is no service {host}")),
                Some(other) => {
                    let port = other.environment.get("NODE_PORT").map_or("", String::as_str);
                    let why = format!("{host} has NODE_PORT={port}");
                    (port != at && is_known(port) && !other.extends).then_some(why)
                }
            };
            if let Some(why) = why {
                found.push(
                    Check::fail(
                        "DS-DOCK-018",
                        format!("{name} has an address at which there is no node"),
                    )
                    .at(name)
                    .because(format!("{key} of {name} has {address}: {why}"))
                    .fix(format!("use service names and their ports in {key} of {name}")),
                );
            }
        }
    }
    let redis = service.value("REDIS_HOST");
    let is_there = compose.services.iter().any(|one| one.is_called(redis));
    let elsewhere = service.network_mode.is_some() || redis.contains('.') && !is_loopback(redis);
    if !redis.is_empty() && !is_there && !elsewhere && compose.service("redis").is_some() {
        found.push(
            Check::fail(
                "DS-DOCK-019",
                format!("{name} does not use the service redis as its Redis"),
            )
            .at(name)
            .because(format!("REDIS_HOST={redis}"))
            .fix(format!("REDIS_HOST: redis for {name}")),
        );
    }
    found
}
