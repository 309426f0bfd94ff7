//! The settings of nodes in a Compose file, evaluated like `dsd` does.

use dsync_core::config::{
    self, EnvFile, EnvLine, Flag, Inputs, Key, NodeConfig, Store, files_to_read,
};
use dsync_core::node::Role;
use dsync_core::problem::CheckId;

use super::Check;
use super::compose::{Compose, Service, is_fully_expanded};
use crate::config::agreement::{Difference, Members, differences};
use crate::format_list;

/// Settings in the image of the nodes.
const IMAGE_DEFAULTS: [(Key, &str); 2] =
    [(Key::NodeHost, "0.0.0.0"), (Key::DataDir, "/var/lib/dsync")];

pub(super) fn checks(compose: &Compose) -> Vec<Check> {
    let mut found = Vec::new();
    let mut nodes = Vec::new();
    for service in compose.services.iter().filter(|service| service.is_node()) {
        found.extend(check_misspelled_keys(service));
        found.extend(check_env_files(service));
        // Skip services whose settings come from a file inside the container or from another
        // Compose file, because those files are not known here.
        let known = |command: &String| !command.contains("--env-file");
        if !service.extends && service.command.as_ref().is_none_or(known) {
            match resolve_config(service) {
                Ok(config) => nodes.extend(config.map(|config| (service, config))),
                Err(check) => found.push(*check),
            }
        }
    }
    found.extend(check_peer_lists(compose, &nodes));
    found
}

/// Resolves the configuration of a node's service. Returns `None` if it depends on values that are
/// unknown, and a finding if it is invalid.
fn resolve_config(service: &Service) -> Result<Option<NodeConfig>, Box<Check>> {
    let (given, unknown): (Vec<_>, Vec<_>) =
        service.environment.iter().partition(|(_, value)| is_fully_expanded(value));
    let line = |(key, value): (Key, &str)| EnvLine {
        number: 1,
        key: key.name().to_owned(),
        value: value.to_owned(),
    };
    // Secrets have unknown values, but they are set.
    let secrets = unknown.iter().filter(|(key, _)| Key::find(key).is_some_and(Key::is_secret));
    let secrets = secrets.map(|(key, _)| ((*key).clone(), "unknown".to_owned()));
    let given = given.into_iter().map(|(key, value)| (key.clone(), value.clone()));
    let image = EnvFile { name: "image".to_owned(), lines: IMAGE_DEFAULTS.map(line).into() };
    let mut inputs = Inputs {
        flags: parse_config_flags(service.command.as_deref().unwrap_or_default()),
        environment: given.chain(secrets).collect(),
        files: vec![image],
        // Other containers reach the node by its service name.
        host_name: service.name.clone(),
        ..Inputs::default()
    };
    // These files exist once the containers are running.
    let texts = files_to_read(&inputs).into_iter().map(|file| (file, Ok("of a file".to_owned())));
    inputs.texts = texts.collect();
    let refused = match config::resolve(inputs) {
        Ok(resolved) => return Ok(Some(resolved.config)),
        Err(refused) => refused,
    };
    // Another check reports replicas without NODE_ID.
    let is_open = |problem: &config::Problem| {
        unknown.iter().any(|(key, _)| problem.message.contains(key.as_str()))
            || service.replicas > 1 && problem.missing == Some(Key::NodeId)
    };
    let mut problems = refused.problems.into_iter().filter(|problem| !is_open(problem));
    let Some(first) = problems.next() else { return Ok(None) };
    let name = &service.name;
    let text = format!("{name} would not start: {}", first.message);
    let rest = problems.map(|problem| format!("{name}: {}", problem.message));
    let said = format!("{name}: {}", first.message);
    Err(Box::new(
        Check::fail(CheckId::ComposeSettings, text)
            .at(name)
            .with_evidence(said)
            .with_evidence_lines(rest)
            .with_fix(format!("{name}: {}", first.fix)),
    ))
}

/// The flags of `dsd` in a command that set configuration keys.
fn parse_config_flags(command: &str) -> Vec<Flag> {
    let mut words = command.split_whitespace().peekable();
    let mut found = Vec::new();
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--") else { continue };
        let (flag, value) = match flag.split_once('=') {
            Some((flag, value)) => (flag, Some(value)),
            None => (flag, words.peek().copied()),
        };
        let key = Key::find(&flag.to_ascii_uppercase().replace('-', "_"));
        if let (Some(key), Some(value)) = (key, value) {
            found.push(Flag { name: "--…", key, value: value.to_owned() });
        }
    }
    found
}

/// Reports variables that are not settings, but resemble a setting that is not set.
fn check_misspelled_keys(service: &Service) -> Vec<Check> {
    let name = &service.name;
    let is_open = |meant: &Key| !service.environment.contains_key(meant.name());
    let near =
        |key: &String| Key::nearest(key).filter(|_| Key::find(key).is_none()).filter(is_open);
    let wrong = service.environment.keys().filter_map(|key| Some((key, near(key)?)));
    wrong
        .map(|(key, meant)| {
            Check::fail(
                CheckId::ComposeSettings,
                format!("{name} has {key}, which is not a setting"),
            )
            .at(name)
            .with_evidence(format!("{key} of {name} has no effect"))
            .with_fix(format!("write {} instead of {key} in {name}", meant.name()))
        })
        .collect()
}

/// Reports the problems that were found in a service's `env_file` entries.
fn check_env_files(service: &Service) -> Option<Check> {
    let name = &service.name;
    let first = service.file_problems.first()?;
    let text = format!("an env_file of {name} cannot be used");
    let check = Check::fail(CheckId::ComposeSettings, text)
        .at(name)
        .with_evidence_lines(service.file_problems.iter().cloned());
    Some(check.with_fix(format!("correct env_file of {name}: {first}")))
}

/// A service that is a node, and its configuration.
type Node<'a> = (&'a Service, NodeConfig);

fn find_node_by_service_name<'a>(nodes: &'a [Node<'a>], name: &str) -> Option<&'a Node<'a>> {
    nodes.iter().find(|(service, _)| service.name == name)
}

/// Checks that the Raft nodes of one type list each other: all of them, and no others.
fn check_peer_lists(compose: &Compose, nodes: &[Node<'_>]) -> Vec<Check> {
    let mut found: Vec<Check> =
        nodes.iter().flat_map(|node| check_peer_roles(compose, nodes, node)).collect();
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let is_one = |node: &NodeConfig| {
            node.role == role && node.store == Store::Raft && !node.has_join_addresses()
        };
        let group: Vec<&Node<'_>> = nodes.iter().filter(|(_, node)| is_one(node)).collect();
        let members = |(service, node): &&Node<'_>| {
            let peers =
                node.peers.iter().flat_map(|peer| compose.services_at_address(service, peer));
            let peers = peers.filter(|one| {
                find_node_by_service_name(nodes, &one.name).is_none_or(|(_, node)| is_one(node))
            });
            let peers = peers.map(|one| one.name.clone()).collect();
            Members { own: vec![service.name.clone()], peers }
        };
        let lists: Vec<Members> = group.iter().map(members).collect();
        let different = differences(&lists).into_iter();
        found
            .extend(different.filter_map(|one| difference_finding(nodes, group.get(one.at)?, one)));
    }
    found
}

fn check_peer_roles(
    compose: &Compose,
    nodes: &[Node<'_>],
    (service, node): &Node<'_>,
) -> Vec<Check> {
    let name = &service.name;
    let others = node.peers.iter().filter_map(|peer| {
        let (other, config) = find_node_by_service_name(nodes, &compose.at(service, peer)?.name)?;
        (config.role != node.role).then_some((peer, &other.name, config.role))
    });
    others
        .map(|(peer, other, role)| {
            let text = format!("{name} has {other}, a {role} node, in PEER_ADDRESSES");
            Check::fail(CheckId::ComposePeerLists, text)
                .at(name)
                .with_evidence(format!("{name} is a {} node", node.role))
                .with_fix(format!("move {peer} to CLUSTER_ADDRESSES of {name}"))
        })
        .collect()
}

fn difference_finding(
    nodes: &[Node<'_>],
    (service, node): &Node<'_>,
    mut difference: Difference,
) -> Option<Check> {
    let runs = |(other, _): &Node<'_>| other.can_run_with(service);
    difference.lacks.retain(|member| find_node_by_service_name(nodes, member).is_none_or(runs));
    let (name, Difference { lacks, extra, .. }) = (&service.name, &difference);
    let text = match (lacks.as_slice(), extra.as_slice()) {
        ([], []) => return None,
        ([], extra) => {
            format!(
                "{name} has {} in PEER_ADDRESSES, and the other nodes do not",
                format_list(extra)
            )
        }
        (lacks, _) => format!("{name} does not have {} in PEER_ADDRESSES", format_list(lacks)),
    };
    let address = |member: &str| {
        find_node_by_service_name(nodes, member)
            .map_or(member, |(_, node)| node.advertise.as_str())
            .to_owned()
    };
    Some(
        Check::fail(CheckId::ComposePeerLists, text)
            .at(name)
            .with_evidence(format!("PEER_ADDRESSES of {name}: {}", node.peers.join(",")))
            .with_evidence("no cluster forms until all lists agree")
            .with_fix(difference.fix(&format!("of {name}"), address)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the summary and fix of each finding for services given as `NAME TYPE PEERS
    /// PROFILE…`.
    fn findings_for(services: &[&str]) -> Vec<(String, String)> {
        let service = |text: &&str| {
            let mut words = text.split_whitespace();
            let [name, kind, peers] = [(); 3].map(|()| words.next().unwrap());
            let port = if kind == "lock" { "8001" } else { "9001" };
            let settings = [
                ("NODE_TYPE", kind),
                ("NODE_ID", name),
                ("NODE_PORT", port),
                ("PEER_ADDRESSES", peers),
                ("CLUSTER_SECRET", "s"),
            ];
            Service {
                name: name.to_owned(),
                environment: settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
                // A `-debug` service is reachable under the name of the service that it replaces.
                aliases: name.strip_suffix("-debug").map(str::to_owned).into_iter().collect(),
                profiles: words.map(str::to_owned).collect(),
                ..Service::default()
            }
        };
        let services = services.iter().map(service).collect();
        let found = checks(&Compose { services, ..Compose::default() }).into_iter();
        found.map(|check| (check.summary, check.fix.unwrap().action)).collect()
    }

    fn missing_peer_finding(one: &str, other: &str) -> (String, String) {
        let fix = format!("add {other}:8001 to PEER_ADDRESSES of {one}");
        (format!("{one} does not have {other} in PEER_ADDRESSES"), fix)
    }

    #[test]
    fn services_that_list_only_the_first_node_are_reported() {
        let found = findings_for(&["a lock b:8001,c:8001", "b lock a:8001", "c lock a:8001"]);
        assert_eq!(found, [missing_peer_finding("b", "c"), missing_peer_finding("c", "b")]);
    }

    #[test]
    fn peer_of_another_role_is_reported() {
        let found = findings_for(&["a lock b:8001,q:9001", "b lock a:8001", "q queue q:9001"]);
        let text = "a has q, a queue node, in PEER_ADDRESSES".to_owned();
        assert_eq!(found, [(text, "move q:9001 to CLUSTER_ADDRESSES of a".to_owned())]);
    }

    #[test]
    fn services_in_different_profiles_need_not_list_each_other() {
        let two = ["a lock b:8001", "b lock a:8001 normal", "b-debug lock a:8001 debug"];
        assert_eq!(findings_for(&two), []);
    }
}
