//! Checks of node files, one by one and against each other.

pub(super) mod agreement;
mod peer_lists;

use std::net::IpAddr;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::{self, EnvFile, EnvLine, Inputs, Key, Problem};
use dsync_core::node::Role;
use dsync_core::problem::CheckId;

use self::peer_lists::Node;
use super::settings::{self, Settings};
use super::{Check, Report};

/// Placeholder for the advertised address of a node that learns it from its peers. This machine's
/// name must not be used instead: the node may run on another one.
const ELSEWHERE: &str = "elsewhere.invalid";

/// A node file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeFile {
    /// The assignments in the file, with the file name as the user typed it.
    pub file: EnvFile,
    /// Syntax errors in the lines of the file.
    pub problems: Vec<Problem>,
    /// The contents of the files that the node file refers to, or why they cannot be read.
    pub texts: Vec<(String, Result<String, String>)>,
    /// Whether the file begins with a byte order mark.
    pub marked: bool,
    /// The first line that ends in CR LF.
    pub carriage_return: Option<usize>,
}

/// Checks files that belong to the nodes of one cluster.
pub fn check_files(files: Vec<NodeFile>, host_name: &str) -> Report {
    let mut checks = Vec::new();
    let mut nodes: Vec<Node> = Vec::new();
    for one in files {
        checks.extend(check_text_format(&one));
        let role = role(&one.file);
        nodes.extend(validate_file(one, role, host_name, &mut checks));
    }
    peer_lists::infer_addresses(&mut nodes);
    checks.extend(check_duplicates(&nodes));
    checks.extend(peer_lists::checks(&nodes));
    let settings = nodes.iter().map(|node| Settings {
        node: &node.config.node_id,
        role: node.config.role,
        values: &node.values,
        sources: &node.sources,
    });
    checks.extend(settings::check_settings_agree(&settings.collect::<Vec<_>>()));
    for (id, text) in [
        (CheckId::FilesValid, format!("{} files are valid", nodes.len())),
        (CheckId::FileNodeIds, "every NODE_ID is unique".to_owned()),
        (CheckId::FileAddresses, "every address is unique".to_owned()),
        (CheckId::FilePeerLists, "PEER_ADDRESSES agree".to_owned()),
    ] {
        if checks.iter().all(|check| check.id != id) {
            checks.push(Check::pass(id, text));
        }
    }
    Report::from_checks(checks)
}

/// Infers the node's role from the contents or the name of its file.
fn role(file: &EnvFile) -> Role {
    let said = file.lines.iter().rev().find(|line| line.key == "NODE_TYPE");
    let said = said.and_then(|line| Role::parse(&line.value.to_ascii_lowercase()));
    let base = file.name.rsplit('/').next().unwrap_or_default();
    let named = [Role::Lock, Role::Queue, Role::Cache];
    let named = named.into_iter().find(|role| base.contains(role.as_str()));
    said.or(named).unwrap_or(Role::Queue)
}

/// Reports byte order marks, CR LF and spaces in lists. dsync accepts them, but other programs do
/// not.
fn check_text_format(one: &NodeFile) -> Vec<Check> {
    let name = &one.file.name;
    let mut found = Vec::new();
    if one.marked {
        found.push(
            Check::warn(CheckId::FileEncoding, format!("{name} begins with a byte order mark"))
                .with_evidence(format!("{name}:1: U+FEFF"))
                .with_fix(
                    "save it as UTF-8 without BOM: Compose and shells treat the mark as part of \
                     the first key",
                ),
        );
    }
    if let Some(line) = one.carriage_return {
        found.push(
            Check::warn(CheckId::FileEncoding, format!("{name} has lines that end in CR LF"))
                .with_evidence(format!("{name}:{line}: \\r\\n"))
                .with_fix(format!("sed -i 's/\\r$//' {name}")),
        );
    }
    for line in &one.file.lines {
        let is_list = matches!(line.key.as_str(), "JOIN" | "PEER_ADDRESSES" | "CLUSTER_ADDRESSES");
        if is_list && line.value.trim().contains(' ') {
            found.push(
                Check::warn(
                    CheckId::SpacesInLists,
                    format!("{} in {name} has spaces in its list", line.key),
                )
                .with_evidence(format!("{name}:{}: {}", line.number, line.value))
                .with_fix("remove the spaces: shells and other programs stop at the first one"),
            );
        }
    }
    found
}

/// True if the node listens at all addresses, so that its file does not say where others reach it.
fn listens_on_wildcard_without_advertise(file: &EnvFile) -> bool {
    let value = |key: Key| {
        let mut lines = file.lines.iter().rev();
        lines.find(|line| line.key == key.name()).map_or("", |line| line.value.trim())
    };
    let host = value(Key::NodeHost).trim_start_matches('[').trim_end_matches(']');
    value(Key::NodeAdvertise).is_empty()
        && host.parse::<IpAddr>().is_ok_and(|host| host.is_unspecified())
}

/// Resolves a node file, and adds its problems and warnings to `checks`. Returns the node if the
/// file is valid.
fn validate_file(
    one: NodeFile,
    role: Role,
    host_name: &str,
    checks: &mut Vec<Check>,
) -> Option<Node> {
    let name = one.file.name.clone();
    let file = |name: &str, key: Key, value: &str| EnvFile {
        name: name.to_owned(),
        lines: vec![EnvLine { number: 1, key: key.name().to_owned(), value: value.to_owned() }],
    };
    let tells = !listens_on_wildcard_without_advertise(&one.file);
    let mut files = vec![file("default", Key::NodeType, role.as_str()), one.file];
    if !tells {
        files.push(file("the others", Key::NodeAdvertise, ELSEWHERE));
    }
    let inputs = Inputs {
        files,
        problems: one.problems,
        texts: one.texts,
        host_name: host_name.to_owned(),
        ..Inputs::default()
    };
    let (warnings, config) = match config::resolve(inputs) {
        Ok(resolved) => (resolved.warnings, Some((resolved.config, resolved.settings))),
        Err(refused) => {
            let fix = refused.problems.first().map_or(String::new(), |problem| problem.fix.clone());
            checks.push(
                Check::fail(CheckId::FilesValid, format!("{name} is not a valid configuration"))
                    .with_evidence_lines(refused.problems.iter().map(Problem::to_string))
                    .with_fix(fix),
            );
            (refused.warnings, None)
        }
    };
    // Other checks report single-node clusters and advertised names.
    let odd = warnings.iter().filter(|warning| warning.key != Some(Key::NodeAdvertise));
    let odd: Vec<String> = odd.map(config::Warning::to_string).collect();
    if !odd.is_empty() {
        let role = config.as_ref().map_or(role.as_str(), |(config, _)| config.node_type());
        checks.push(
            Check::warn(CheckId::SuspiciousSettings, format!("{name} has suspicious settings"))
                .with_evidence_lines(odd)
                .with_fix(format!("dsd --env-file {name} --node-type {role} --print-config")),
        );
    }
    let (config, settings) = config?;
    let values = settings.iter().map(|one| (one.key.to_owned(), one.value.clone())).collect();
    let sources = settings.into_iter().map(|one| (one.key.to_owned(), one.source)).collect();
    let peers = config.peers.iter().map(|peer| config::normalize_member_address(peer)).collect();
    Some(Node { file: name, config, peers, tells, own: Vec::new(), values, sources })
}

fn check_duplicates(nodes: &[Node]) -> Vec<Check> {
    let mut found = Vec::new();
    let mut ids: VecMap<&str, &str> = VecMap::new();
    let mut places: VecMap<&str, &str> = VecMap::new();
    for Node { file, config: node, tells, .. } in nodes {
        if node.node_id != config::AUTO
            && let Some(other) = ids.insert(&node.node_id, file)
        {
            found.push(
                Check::fail(
                    CheckId::FileNodeIds,
                    format!("two files have NODE_ID={}", node.node_id),
                )
                .at(&node.node_id)
                .with_evidence(format!("{other} and {file}"))
                .with_fix(format!("give {file} another NODE_ID and DATA_DIR")),
            );
        }
        if *tells && let Some(other) = places.insert(&node.advertise, file) {
            found.push(
                Check::fail(
                    CheckId::FileAddresses,
                    format!("two files have the address {}", node.advertise),
                )
                .at(&node.node_id)
                .with_evidence(format!("{other} and {file}"))
                .with_fix(format!("give {file} another NODE_PORT")),
            );
        }
    }
    found.extend(check_possible_port_conflict(nodes));
    found
}

/// Reports a possible conflict: two nodes use the same port, and the files do not say on which
/// machine at least one of them runs.
fn check_possible_port_conflict(nodes: &[Node]) -> Option<Check> {
    let mut pairs = nodes.iter().enumerate().flat_map(|(at, node)| {
        let earlier = nodes.iter().take(at).filter(move |one| one.config.port == node.config.port);
        earlier.map(move |one| (one, node))
    });
    let (one, other) = pairs.find(|(one, other)| one.own.is_empty() || other.own.is_empty())?;
    let text = format!(
        "{} and {} both have NODE_PORT={}: if they are for one machine, only one of the nodes can \
         start",
        one.file, other.file, one.config.port
    );
    Some(Check::skip(CheckId::FileAddresses, text))
}
