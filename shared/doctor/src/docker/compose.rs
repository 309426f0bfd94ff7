//! Parsed Compose files, and checks of their consistency.

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::node::is_loopback;
use dsync_core::problem::CheckId;

use super::{Check, ports};
use crate::format_list;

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
    /// The name of the service.
    pub name: String,
    /// The build settings, if the service builds its image.
    pub build: Option<Build>,
    /// The name of the service's image.
    pub image: Option<String>,
    /// The environment variables of the service.
    pub environment: BTreeMap<String, String>,
    /// Files with more variables, relative to the Compose file; the last one wins.
    pub env_files: Vec<String>,
    /// The entries of `env_files` that are allowed to be missing.
    pub optional_files: Vec<String>,
    /// Problems found while reading `env_files`.
    pub file_problems: Vec<String>,
    /// The command of the service, if it overrides that of the image.
    pub command: Option<String>,
    /// Whether the service extends one in another file, whose settings are unknown.
    pub extends: bool,
    /// The networks of the service. If empty, it uses the default network.
    pub networks: Vec<String>,
    /// The network mode, such as `host`.
    pub network_mode: Option<String>,
    /// The network aliases of the service.
    pub aliases: Vec<String>,
    /// The named volumes that the service mounts.
    pub volumes: Vec<String>,
    /// The ports that the service publishes.
    pub ports: Vec<Port>,
    /// Services that it depends on, with the condition.
    pub depends_on: Vec<(String, String)>,
    /// The command of the service's health check.
    pub health: Option<String>,
    /// The fixed container name, if any.
    pub container_name: Option<String>,
    /// The number of replicas, or 0 if it is not set.
    pub replicas: u64,
    /// The profiles that enable the service. If empty, it is always started.
    pub profiles: Vec<String>,
}

/// A compose file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Compose {
    /// The services that the file defines.
    pub services: Vec<Service>,
    /// The networks that the file defines.
    pub networks: BTreeSet<String>,
    /// The volumes that the file defines.
    pub volumes: BTreeSet<String>,
}

impl Service {
    /// Returns whether the service has settings that only dsync nodes use.
    pub(super) fn is_node(&self) -> bool {
        let keys =
            ["NODE_PORT", "NODE_TYPE", "NODE_ID", "NODE_ADVERTISE", "JOIN", "PEER_ADDRESSES"];
        keys.iter().any(|key| self.environment.contains_key(*key))
    }

    /// Returns the value of a variable, or an empty string if it is unset or cannot be expanded.
    pub(super) fn environment_value(&self, key: &str) -> &str {
        self.environment
            .get(key)
            .filter(|value| is_fully_expanded(value))
            .map_or("", String::as_str)
    }

    /// Returns whether other services on the same network can reach this service as `name`.
    fn has_host_name(&self, name: &str) -> bool {
        let mut named = [&self.name].into_iter().chain(&self.container_name).chain(&self.aliases);
        named.any(|one| one == name)
    }

    /// Returns whether both services can run at the same time. Services in different profiles are
    /// usually alternatives to each other.
    pub(super) fn can_run_with(&self, other: &Self) -> bool {
        let is_shared = |profile| other.profiles.contains(profile);
        self.profiles.is_empty() || other.profiles.is_empty() || self.profiles.iter().any(is_shared)
    }

    /// Returns whether the service uses the host's network, so that all its ports are host ports.
    fn uses_host_network(&self) -> bool {
        self.network_mode.as_deref() == Some("host")
    }

    /// Returns the networks of the service, or none if it uses the network of the host or of
    /// another container.
    fn effective_networks(&self) -> Vec<String> {
        match (&self.network_mode, self.networks.is_empty()) {
            (Some(_), _) => Vec::new(),
            (None, true) => vec!["default".to_owned()],
            (None, false) => self.networks.clone(),
        }
    }
}

/// Expands a value like Compose: `${A:-b}` is the value of A in `known`, or b. An unknown variable
/// remains as `$A`, and values that contain `$` are not checked.
pub fn expand_variables(text: &str, known: &dyn Fn(&str) -> Option<String>) -> String {
    expand_at_depth(text, known, 0)
}

/// Maximum depth of nested defaults.
const MAX_DEFAULT_DEPTH: u8 = 4;

fn expand_at_depth(text: &str, known: &dyn Fn(&str) -> Option<String>, depth: u8) -> String {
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
            Some(inside) => inside.split_at(find_closing_brace(inside)),
            None => {
                after.split_at(after.find(|c| !is_variable_name_char(c)).unwrap_or(after.len()))
            }
        };
        rest = if after.starts_with('{') { next.strip_prefix('}').unwrap_or(next) } else { next };
        all.push_str(&expand_variable(inside, known, depth));
    }
    all + rest
}

fn is_variable_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the position of the matching closing brace. Braces can nest, because a default may
/// contain variables.
fn find_closing_brace(text: &str) -> usize {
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
fn expand_variable(inside: &str, known: &dyn Fn(&str) -> Option<String>, depth: u8) -> String {
    let rule = inside.trim_start_matches(is_variable_name_char);
    let name = inside.strip_suffix(rule).unwrap_or(inside);
    let value = known(name);
    let default = rule.strip_prefix(":-").or_else(|| rule.strip_prefix('-'));
    match (value, default) {
        (Some(value), _) if !rule.contains('+') => value,
        (None, Some(default)) if depth < MAX_DEFAULT_DEPTH => {
            expand_at_depth(default, known, depth + 1)
        }
        _ => format!("${name}"),
    }
}

/// Returns whether a value is fully expanded, that is, contains no `$`.
pub(super) fn is_fully_expanded(text: &str) -> bool {
    !text.contains('$')
}

impl Compose {
    fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name == name)
    }

    /// The services that an address may lead to, as seen from another service.
    pub(super) fn services_at_address(
        &self,
        from: &Service,
        address: &str,
    ) -> impl Iterator<Item = &Service> + Clone {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let in_host = from.uses_host_network() && is_loopback(address);
        self.services.iter().filter(move |service| {
            if in_host {
                service.uses_host_network() && service.environment_value("NODE_PORT") == port
            } else {
                service.has_host_name(host)
            }
        })
    }

    /// Returns the service that `address` refers to. If several match, prefers one that can run
    /// together with `from`.
    pub(super) fn at(&self, from: &Service, address: &str) -> Option<&Service> {
        let mut all = self.services_at_address(from, address);
        all.clone().find(|service| service.can_run_with(from)).or_else(|| all.next())
    }
}

pub(super) fn checks(compose: &Compose, path: &str) -> Vec<Check> {
    let mut found = Vec::new();
    if compose.services.is_empty() {
        found.push(
            Check::fail(CheckId::ComposeFile, format!("{path} has no services"))
                .with_evidence("services: is missing or empty")
                .with_fix(
                    "give the path of the Compose file: dsctl doctor docker --file \
                     docker/docker-compose.yml",
                ),
        );
    }
    for service in &compose.services {
        found.extend(check_undefined_references(compose, service));
        found.extend(check_dependencies_and_health(compose, service));
        if service.is_node() {
            found.extend(check_node_service(compose, service));
        }
        if let (Some(name), true) =
            (&service.container_name, service.replicas > 1 || service.name.contains("scalable"))
        {
            found.push(
                Check::fail(CheckId::ContainerNames, format!("{} cannot be scaled", service.name))
                    .at(&service.name)
                    .with_evidence(format!(
                        "container_name: {name}: only one container can have this name"
                    ))
                    .with_fix(format!("remove container_name from {}", service.name)),
            );
        }
    }
    found.extend(check_common_network(compose));
    found.extend(ports::check_duplicate_ports(compose));
    found.extend(ports::check_node_ids(compose));
    found
}

/// Reports nodes that are not on the network that most nodes use.
fn check_common_network(compose: &Compose) -> Vec<Check> {
    let nodes: Vec<&Service> = compose.services.iter().filter(|one| one.is_node()).collect();
    let known = |one: &&&Service| {
        one.network_mode.is_none() && one.networks.iter().all(|n| is_fully_expanded(n))
    };
    let mut on: BTreeMap<String, usize> = BTreeMap::new();
    for network in nodes.iter().filter(known).flat_map(|one| one.effective_networks()) {
        *on.entry(network).or_default() += 1;
    }
    // If two networks have the same number of nodes, prefer dsync's standard network.
    let most = on.into_iter().max_by_key(|(network, count)| (*count, network == NETWORK));
    let Some((common, _)) = most else { return Vec::new() };
    let apart =
        nodes.iter().filter(known).filter(|one| !one.effective_networks().contains(&common));
    apart
        .map(|service| {
            let name = &service.name;
            Check::fail(
                CheckId::ComposeNetwork,
                format!("{name} is not on {common}, where the other nodes are"),
            )
            .at(name)
            .with_evidence(format!(
                "networks of {name}: {}",
                format_list(&service.effective_networks())
            ))
            .with_fix(format!("networks: [{common}] for {name}"))
        })
        .collect()
}

/// Reports networks and volumes that a service uses but the file does not define.
fn check_undefined_references(compose: &Compose, service: &Service) -> Vec<Check> {
    let mut found = Vec::new();
    let networks =
        service.networks.iter().filter(|one| !compose.networks.contains(*one) && *one != "default");
    for network in networks.filter(|one| is_fully_expanded(one)) {
        found.push(
            Check::fail(
                CheckId::ComposeDefinitions,
                format!("{} is on a network that is not defined", service.name),
            )
            .at(&service.name)
            .with_evidence(format!("{network} is not listed under networks:"))
            .with_fix(format!(
                "define {network} under networks:, or write {}",
                format_list(&compose.networks.iter().cloned().collect::<Vec<_>>())
            )),
        );
    }
    let volumes = service.volumes.iter().filter(|one| !compose.volumes.contains(*one));
    for volume in volumes.filter(|one| is_fully_expanded(one)) {
        found.push(
            Check::fail(
                CheckId::ComposeDefinitions,
                format!("{} mounts a volume that is not defined", service.name),
            )
            .at(&service.name)
            .with_evidence(format!("{volume} is not listed under volumes:"))
            .with_fix(format!("define {volume} under volumes:")),
        );
    }
    found
}

fn check_dependencies_and_health(compose: &Compose, service: &Service) -> Vec<Check> {
    let mut found = Vec::new();
    for (other, condition) in &service.depends_on {
        let Some(waited) = compose.service(other) else {
            found.push(
                Check::fail(
                    CheckId::ComposeDefinitions,
                    format!("{} depends on a service that does not exist", service.name),
                )
                .at(&service.name)
                .with_evidence(format!("depends_on: {other}"))
                .with_fix(format!("correct the name {other}")),
            );
            continue;
        };
        if condition == "service_healthy" && waited.health.is_none() && !waited.is_node() {
            found.push(
                Check::fail(
                    CheckId::HealthChecks,
                    format!(
                        "{} depends on the health of {other}, which has no health check",
                        service.name
                    ),
                )
                .at(&service.name)
                .with_evidence(format!("depends_on: {other}: condition: service_healthy"))
                .with_fix(format!(
                    "add a healthcheck to {other}, or use the condition service_started"
                )),
            );
        }
    }
    let shell =
        service.health.as_deref().filter(|test| test.contains("curl") || test.contains("wget"));
    if let Some(test) = shell.filter(|_| service.is_node()) {
        found.push(
            Check::fail(
                CheckId::HealthChecks,
                format!(
                    "the health check of {} needs a program that the image does not have",
                    service.name
                ),
            )
            .at(&service.name)
            .with_evidence(format!("test: {test}"))
            .with_fix("test: [\"CMD\", \"/usr/local/bin/dsd\", \"healthcheck\", \"--ready\"]"),
        );
    }
    found
}

/// Checks the settings of a node against the rest of the file.
fn check_node_service(compose: &Compose, service: &Service) -> Vec<Check> {
    let mut found = Vec::new();
    let name = &service.name;
    let port = service.environment_value("NODE_PORT");
    for one in &service.ports {
        let known = !port.is_empty() && is_fully_expanded(&one.target) && !one.target.contains('-');
        let metrics =
            service.environment_value("METRICS_ADDR").rsplit(':').next().unwrap_or_default();
        if known && ![port, metrics, "9464"].contains(&one.target.as_str()) {
            found.push(
                Check::fail(
                    CheckId::ComposeListenPorts,
                    format!("{name} publishes a port on which it does not listen"),
                )
                .at(name)
                .with_evidence(format!("NODE_PORT={port}, ports: …:{}", one.target))
                .with_fix(format!(
                    "ports: [\"{}:{port}\"] for {name}",
                    one.published.as_deref().unwrap_or(port)
                )),
            );
        }
    }
    for key in ["PEER_ADDRESSES", "CLUSTER_ADDRESSES"] {
        for address in
            service.environment_value(key).split(',').map(str::trim).filter(|one| !one.is_empty())
        {
            let bare = address.trim_end_matches('/').rsplit('/').next().unwrap_or(address);
            let (host, at) = bare.rsplit_once(':').unwrap_or((bare, ""));
            // A missing service is not an error if this service uses the network of the host or of
            // another container, where other addresses apply, or if the name has a dot and so
            // belongs to another machine.
            let elsewhere =
                service.network_mode.is_some() || host.contains('.') && !is_loopback(bare);
            let why = match compose.at(service, bare) {
                None if elsewhere => None,
                None if is_loopback(bare) => Some(format!("{host} is the container itself")),
                None => Some(format!("there is no service {host}")),
                Some(other) => {
                    let port = other.environment.get("NODE_PORT").map_or("", String::as_str);
                    let why = format!("{host} has NODE_PORT={port}");
                    (port != at && is_fully_expanded(port) && !other.extends).then_some(why)
                }
            };
            if let Some(why) = why {
                found.push(
                    Check::fail(
                        CheckId::ComposePeerNames,
                        format!("{name} has an address at which there is no node"),
                    )
                    .at(name)
                    .with_evidence(format!("{key} of {name} has {address}: {why}"))
                    .with_fix(format!("use service names and their ports in {key} of {name}")),
                );
            }
        }
    }
    let redis = service.environment_value("REDIS_HOST");
    let is_there = compose.services.iter().any(|one| one.has_host_name(redis));
    let elsewhere = service.network_mode.is_some() || redis.contains('.') && !is_loopback(redis);
    if !redis.is_empty() && !is_there && !elsewhere && compose.service("redis").is_some() {
        found.push(
            Check::fail(
                CheckId::ComposeRedisHost,
                format!("{name} does not use the service redis as its Redis"),
            )
            .at(name)
            .with_evidence(format!("REDIS_HOST={redis}"))
            .with_fix(format!("REDIS_HOST: redis for {name}")),
        );
    }
    found
}
