//! PEER_ADDRESSES of node files, compared with each other.

use std::collections::BTreeMap;

use dsync_core::collections::vec_map::VecSet;
use dsync_core::config::{NodeConfig, Store, normalize_member_address};
use dsync_core::node::Role;
use dsync_core::problem::CheckId;

use super::agreement::{Difference, Members, differences};
use crate::{Check, format_list};

/// A valid node file.
#[derive(Debug)]
pub(super) struct Node {
    /// The file name, as the user typed it.
    pub(super) file: String,
    pub(super) config: NodeConfig,
    /// The node's PEER_ADDRESSES, normalised as they are when a cluster forms.
    pub(super) peers: Vec<String>,
    /// True if the file sets the advertised address. A node that listens on all addresses can learn
    /// it from its peers.
    pub(super) tells: bool,
    /// The possible addresses of the node; empty if the files do not determine it.
    pub(super) own: Vec<String>,
    /// The node's settings, by key.
    pub(super) values: BTreeMap<String, String>,
    /// Where each setting was set, by key.
    pub(super) sources: BTreeMap<String, String>,
}

impl Node {
    /// Returns whether `address` is the only possible address of the node.
    fn is_at(&self, address: &str) -> bool {
        matches!(self.own.as_slice(), [own] if own == address)
    }
}

/// Infers the address at which the other nodes reach each node, and stores it in `own`.
pub(super) fn infer_addresses(nodes: &mut [Node]) {
    for node in nodes.iter_mut().filter(|node| node.tells) {
        node.own = vec![normalize_member_address(&node.config.advertise)];
    }
    // Repeat until nothing changes, because locating one node rules out its address for the others.
    for _ in 0..nodes.len() {
        let mut is_settled = true;
        for at in 0..nodes.len() {
            let Some(node) = nodes.get(at).filter(|node| !node.tells) else { continue };
            let others = || nodes.iter().enumerate().filter(|(other, _)| *other != at);
            let peers = others().filter(|(_, one)| one.config.role == node.config.role);
            let listed: VecSet<&String> = peers.flat_map(|(_, one)| &one.peers).collect();
            let is_free = |address: &&String| !others().any(|(_, one)| one.is_at(address));
            let own = candidate_addresses(node, listed.into_iter().filter(is_free));
            if own != node.own
                && let Some(node) = nodes.get_mut(at)
            {
                (node.own, is_settled) = (own, false);
            }
        }
        if is_settled {
            break;
        }
    }
}

/// Returns the addresses in `listed` that may belong to `node`, preferring those that it does not
/// list as peers. A running node decides in the same way (`raft::called`).
fn candidate_addresses<'a>(node: &Node, listed: impl Iterator<Item = &'a String>) -> Vec<String> {
    let (own, others): (Vec<&String>, Vec<&String>) =
        listed.partition(|address| node.peers.contains(address));
    let at_its_port = |some: &[&String]| -> Vec<String> {
        let fitting = some.iter().filter(|address| has_port(address, node.config.port));
        fitting.map(|address| (*address).clone()).collect()
    };
    // If all nodes use the same list, each node's own address appears in its list.
    let found = [at_its_port(&others), at_its_port(&own)].into_iter().find(|some| !some.is_empty());
    found.unwrap_or_else(|| match others.as_slice() {
        [mapped] => vec![(*mapped).clone()],
        _ => Vec::new(),
    })
}

fn has_port(address: &str, port: u16) -> bool {
    address.rsplit_once(':').is_some_and(|(_, at)| at == port.to_string())
}

/// Checks that lists agree, and that they have only nodes of one type.
pub(super) fn checks(nodes: &[Node]) -> Vec<Check> {
    let mut found: Vec<Check> =
        nodes.iter().flat_map(|node| check_peer_roles(nodes, node)).collect();
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        // Skip nodes that discover their peers through Redis or, with JOIN, through their cluster.
        let group = nodes.iter().filter(|node| node.config.role == role);
        let group: Vec<&Node> = group
            .filter(|node| node.config.store == Store::Raft && !node.config.has_join_addresses())
            .collect();
        let lists: Vec<Members> = group.iter().map(|node| member_list_of(nodes, node)).collect();
        let different = differences(&lists).into_iter();
        found.extend(
            different.filter_map(|one| Some(difference_finding(&group, group.get(one.at)?, &one))),
        );
        found.extend(group.iter().filter_map(|node| check_port_mapping(node)));
    }
    found
}

/// Returns the node that has `address`.
fn node_at<'a>(nodes: &'a [Node], address: &str) -> Option<&'a Node> {
    nodes.iter().find(|one| one.is_at(address))
}

fn check_peer_roles(nodes: &[Node], node: &Node) -> Vec<Check> {
    let others = node.peers.iter().filter_map(|peer| Some((peer, node_at(nodes, peer)?)));
    let others = others.filter(|(_, other)| other.config.role != node.config.role);
    let id = &node.config.node_id;
    let file = &node.file;
    others
        .map(|(peer, other)| {
            let text = format!("{id} has a {} node in PEER_ADDRESSES", other.config.role);
            Check::fail(CheckId::FilePeerLists, text)
                .at(id)
                .with_evidence(format!(
                    "{file}: {peer} is {} of {}",
                    other.config.node_id, other.file
                ))
                .with_fix(format!("move {peer} to CLUSTER_ADDRESSES in {file}"))
        })
        .collect()
}

fn member_list_of(nodes: &[Node], node: &Node) -> Members {
    let is_peer = |peer: &&String| {
        node_at(nodes, peer).is_none_or(|other| other.config.role == node.config.role)
    };
    let own = if node.own.is_empty() { vec![address_placeholder(node)] } else { node.own.clone() };
    Members { own, peers: node.peers.iter().filter(is_peer).cloned().collect() }
}

/// Returns a placeholder for the address of a node that appears in no file.
fn address_placeholder(node: &Node) -> String {
    format!("the address of {} (port {})", node.config.node_id, node.config.port)
}

fn difference_finding(group: &[&Node], node: &Node, difference: &Difference) -> Check {
    let id = &node.config.node_id;
    let file = &node.file;
    let named = |member: &String| {
        let it = group.iter().find(|one| one.is_at(member) || address_placeholder(one) == *member);
        it.map_or_else(|| member.clone(), |one| one.config.node_id.clone())
    };
    let text = if difference.lacks.is_empty() {
        let extra = format_list(&difference.extra);
        format!("{id} has {extra} in PEER_ADDRESSES, and the other nodes do not")
    } else {
        let lacks: Vec<String> = difference.lacks.iter().map(named).collect();
        format!("{id} does not have {} in PEER_ADDRESSES", format_list(&lacks))
    };
    let peers =
        if node.peers.is_empty() { "no other node".to_owned() } else { format_list(&node.peers) };
    let mut check = Check::warn(CheckId::FilePeerLists, text)
        .at(id)
        .with_evidence(format!("{file} lists {peers}"));
    for other in group.iter().filter(|one| one.file != node.file) {
        let has = difference.lacks.iter().filter(|member| other.peers.contains(member));
        let has: Vec<String> = has.cloned().collect();
        if !has.is_empty() {
            check = check.with_evidence(format!("{} lists {}", other.file, format_list(&has)));
        }
    }
    if node.own.len() > 1 {
        let own = format_list(&node.own);
        check = check.with_evidence(format!(
            "one of {own} is {id} itself: a node may list its own address in PEER_ADDRESSES"
        ));
    }
    check.with_fix(difference.fix(&format!("in {file}"), str::to_owned))
}

/// Reports a node that its peers list with a port other than its own. A container or a router may
/// map it.
fn check_port_mapping(node: &Node) -> Option<Check> {
    let [address] = node.own.as_slice() else { return None };
    let id = &node.config.node_id;
    let port = node.config.port;
    (!node.tells && !has_port(address, port)).then(|| {
        let text = format!(
            "the other nodes look for {id} at {address}, but {} has NODE_PORT={port}: this works \
             only if the port is forwarded",
            node.file
        );
        Check::skip(CheckId::FilePeerLists, text).at(id)
    })
}

#[cfg(test)]
mod tests {
    use crate::{NodeFile, Report, Status, check_files};
    use dsync_core::config::{EnvFile, EnvLine};
    use dsync_core::problem::CheckId;

    /// Checks files of lock nodes, each given as `HOST PORT PEERS MORE=LINES`. The machine of
    /// `dsctl` has the same host name as one of the nodes.
    fn check(files: &[&str]) -> Report {
        let read = |(at, text): (usize, &&str)| {
            let id = format!("lock-{}", at + 1);
            let mut words = text.split_whitespace();
            let values = ["NODE_HOST", "NODE_PORT", "PEER_ADDRESSES"]
                .map(|key| (key, words.next().unwrap().trim_matches('-')));
            let more = words.map(|word| word.split_once('=').unwrap());
            let lines = [("CLUSTER_SECRET", "s"), ("NODE_ID", &*id)].into_iter().chain(values);
            let lines = lines.chain(more).map(|(key, value)| EnvLine {
                number: 1,
                key: key.to_owned(),
                value: value.to_owned(),
            });
            let file = EnvFile { name: format!("{id}.env"), lines: lines.collect() };
            NodeFile { file, ..NodeFile::default() }
        };
        check_files(files.iter().enumerate().map(read).collect(), "b")
    }

    /// Returns the summary and the fix of each DS-CONF-005 finding.
    fn findings(files: &[&str]) -> Vec<(String, String)> {
        let checks = check(files).checks.into_iter();
        let checks =
            checks.filter(|check| check.id == CheckId::FilePeerLists && check.is_finding());
        checks.map(|check| (check.summary, check.fix.unwrap().action)).collect()
    }

    fn status(report: &Report, id: CheckId) -> Status {
        report.checks.iter().find(|check| check.id == id).unwrap().status
    }

    #[test]
    fn files_that_list_only_the_first_node_are_reported() {
        let add = |address: &str, file: &str| format!("add {address} to PEER_ADDRESSES in {file}");
        let lacks = |one: u8, other: u8, fix: String| {
            (format!("lock-{one} does not have lock-{other} in PEER_ADDRESSES"), fix)
        };
        let found = findings(&["a 8001 b:8001,c:8001", "b 8001 a:8001", "c 8001 a:8001"]);
        let wanted =
            [lacks(2, 3, add("c:8001", "lock-2.env")), lacks(3, 2, add("b:8001", "lock-3.env"))];
        assert_eq!(found, wanted);
        // The third node's file is not among those checked.
        let found = findings(&["a 8001 b:8001,c:8001", "b 8001 a:8001"]);
        let lacking = "lock-2 does not have c:8001 in PEER_ADDRESSES";
        assert_eq!(found, [(lacking.to_owned(), add("c:8001", "lock-2.env"))]);
        // These files listen on all addresses, so they do not say on which machines the nodes run.
        let ports = ["0.0.0.0 8001 h:8002,h:8003", "0.0.0.0 8002 h:8001", "0.0.0.0 8003 h:8001"];
        let wanted =
            [lacks(2, 3, add("h:8003", "lock-2.env")), lacks(3, 2, add("h:8002", "lock-3.env"))];
        assert_eq!(findings(&ports), wanted);
        let found =
            findings(&["0.0.0.0 8001 b:8001,c:8001", "0.0.0.0 8001 a:8001", ":: 8001 a:8001"]);
        let both = |file: &str| add("b:8001,c:8001", file);
        let fixes: Vec<&str> = found.iter().map(|(_, fix)| fix.as_str()).collect();
        assert_eq!(fixes, [both("lock-2.env"), both("lock-3.env")]);
    }

    /// Covers three machines that use the same port, and one machine with three ports.
    #[test]
    fn wildcard_hosts_pass_if_the_peer_lists_agree() {
        for files in [
            ["0.0.0.0 8001 b:8001,c:8001", "0.0.0.0 8001 a:8001,c:8001", ":: 8001 a:8001,b:8001"],
            ["0.0.0.0 8001 h:8002,h:8003", "0.0.0.0 8002 h:8001,h:8003", ":: 8003 h:8001,h:8002"],
            ["0.0.0.0 8001 b:8001,c:8001", "b 8001 a:8001,c:8001", "0.0.0.0 8001 a:8001,b:8001"],
            // All nodes use the same list.
            ["0.0.0.0 8001 a:8001,b:8001,c:8001"; 3],
        ] {
            let report = check(&files);
            let all = report.checks.iter().all(|check| check.status == Status::Pass);
            assert!(all, "{files:?}: {report:#?}");
        }
    }

    #[test]
    fn checks_are_unknown_if_files_do_not_determine_addresses() {
        let alone = check(&["0.0.0.0 8001 -", "0.0.0.0 8001 -"]);
        assert_eq!(status(&alone, CheckId::FileAddresses), Status::Skip, "{alone:#?}");
        let mapped = check(&["a 8001 b:9001", "0.0.0.0 8001 a:8001"]);
        assert_eq!(status(&mapped, CheckId::FilePeerLists), Status::Skip, "{mapped:#?}");
        assert!(mapped.is_healthy());
        let unlisted = findings(&["0.0.0.0 8001 b:8002", "0.0.0.0 8002 -"]);
        let fix = "add the address of lock-1 (port 8001) to PEER_ADDRESSES in lock-2.env";
        assert_eq!(unlisted.iter().map(|(_, fix)| fix.as_str()).collect::<Vec<_>>(), [fix]);
    }

    #[test]
    fn peer_lists_are_not_compared_for_nodes_on_redis() {
        let queue = "NODE_TYPE=queue REDIS_HOST=redis";
        let files = [format!("a 9001 - {queue}"), format!("b 9001 a:9001 {queue}")];
        let files = files.each_ref().map(String::as_str);
        assert_eq!(findings(&files), []);
        let raft = files.map(|file| format!("{file} STORE=raft"));
        assert_eq!(findings(&raft.each_ref().map(String::as_str)).len(), 1);
    }
}
