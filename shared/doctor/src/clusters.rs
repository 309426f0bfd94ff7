//! The clusters that the nodes of one type belong to: there should be only one.

use std::cmp::Reverse;

use dsync_core::node::{ClusterId, Role};
use dsync_core::problem::{CheckId, Fix};

use super::observations::{NodeObservation, Observations, RaftObservation};
use super::{Check, format_list};

/// The roles whose nodes can form a Raft group.
pub(super) const ROLES: [Role; 3] = [Role::Lock, Role::Queue, Role::Cache];

/// Nodes that run Raft, each with its observed Raft state.
pub(super) type Members<'a> = Vec<(&'a NodeObservation, &'a RaftObservation)>;

/// Groups the nodes of a role by cluster, largest cluster first. Nodes that have no cluster yet are
/// added to the first group, because they are waiting to join it.
pub(super) fn group_by_cluster(observed: &Observations, role: Role) -> Vec<Members<'_>> {
    let nodes = observed.nodes.iter().filter(|node| node.role == role);
    let nodes = nodes.filter_map(|node| node.latest_raft_state().map(|raft| (node, raft)));
    let mut forming = Members::new();
    let mut formed: Vec<(ClusterId, Members<'_>)> = Vec::new();
    for one in nodes {
        let Some(cluster) = one.0.cluster else {
            forming.push(one);
            continue;
        };
        match formed.iter_mut().find(|(id, _)| *id == cluster) {
            Some((_, members)) => members.push(one),
            None => formed.push((cluster, vec![one])),
        }
    }
    let mut all: Vec<Members<'_>> = formed.into_iter().map(|(_, members)| members).collect();
    all.sort_by_key(|members| {
        let led = members.iter().any(|(_, raft)| raft.state == "leader");
        Reverse((members.len(), led))
    });
    match all.first_mut() {
        Some(first) => first.extend(forming),
        None if forming.is_empty() => {}
        None => all.push(forming),
    }
    all
}

/// Reports nodes of one role that belong to different clusters. Either a node was started with
/// another cluster's data, or each formed its own because PEER_ADDRESSES is empty.
pub(super) fn checks(observed: &Observations) -> Vec<(Role, Check)> {
    let of = |role| Some((role, check_separate_clusters(role, &group_by_cluster(observed, role))?));
    ROLES.into_iter().filter_map(of).collect()
}

fn check_separate_clusters(role: Role, clusters: &[Members<'_>]) -> Option<Check> {
    let [first, others @ ..] = clusters else { return None };
    let odd = others.first()?;
    let (node, _) = odd.first()?;
    // Check whether the largest cluster lists all nodes of the other clusters as its voters.
    let voters = || first.iter().flat_map(|(_, raft)| &raft.voters);
    let is_missed = |node: &NodeObservation| voters().any(|(name, _)| *name == node.node);
    let strayed = others.iter().flatten().all(|(node, _)| is_missed(node));
    let strangers = format_node_names(&others.concat());
    let uses_join = |node: &NodeObservation| node.has_join_setting() || node.has_all_roles();
    let (text, fix) = if strayed && node.peers().is_empty() && !uses_join(node) {
        let addresses: Vec<String> = first.iter().map(|(node, _)| node.address.clone()).collect();
        (
            format!("{} has no PEER_ADDRESSES, and has formed a cluster of its own", node.node),
            Fix::restart(format!(
                "set PEER_ADDRESSES={} for {}, and move its DATA_DIR away (in a container: its volume)",
                addresses.join(","),
                node.node
            )),
        )
    } else if strayed {
        let (verb, them) =
            if strangers.contains(' ') { ("belong", "them") } else { ("belongs", "it") };
        let lacks_join = node.has_all_roles() && !node.has_join_setting();
        let setting = if lacks_join { " and the JOIN of the others" } else { "" };
        (
            format!("{strangers} {verb} to another cluster than {}", format_node_names(first)),
            format!(
                "start {strangers} with the right DATA_DIR; if it is lost, move the current one \
                 away and start {them} with an empty one{setting}: the data is then copied from {}",
                format_node_names(first)
            )
            .into(),
        )
    } else {
        let all: Vec<String> = clusters.iter().map(|members| format_node_names(members)).collect();
        let start = if uses_join(node) {
            "list all nodes in JOIN of each, start them, run `dsctl cluster init`"
        } else {
            "name the other nodes in PEER_ADDRESSES of each, start them"
        };
        (
            format!("the {role} nodes form {} separate clusters: {}", all.len(), all.join("; ")),
            format!(
                "if they should be one: save the cluster to keep (dsctl -e NODE backup FILE), stop the \
                 nodes, move their DATA_DIR away, {start}, and restore the backup; if not, give dsctl \
                 the endpoints of one cluster only"
            )
            .into(),
        )
    };
    let lists = clusters.iter().flatten().map(|(node, _)| {
        let cluster = node.cluster.map_or_else(|| "none yet".to_owned(), |id| id.to_string());
        let (key, peers) = if uses_join(node) {
            ("JOIN", node.addresses("JOIN"))
        } else {
            ("PEER_ADDRESSES", node.peers())
        };
        let peers = if peers.is_empty() { "empty".to_owned() } else { format_list(&peers) };
        format!("{}: cluster {cluster}, {key} {peers}", node.node)
    });
    Some(
        Check::fail(CheckId::PeerRoleAndCluster, text)
            .at(&node.node)
            .with_evidence_lines(lists)
            .with_fix(fix),
    )
}

fn format_node_names(members: &[(&NodeObservation, &RaftObservation)]) -> String {
    format_list(&members.iter().map(|(node, _)| node.node.clone()).collect::<Vec<_>>())
}
