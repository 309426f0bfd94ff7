//! Checks that no other cluster uses the Redis of this one.

use dsync_core::collections::vec_map::{VecMap, VecSet};
use dsync_core::node::Role;
use dsync_core::problem::CheckId;

use super::observations::{NodeObservation, Observations};
use super::{Check, format_list};

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let queues: Vec<_> = observed.nodes.iter().filter(|node| node.role == Role::Queue).collect();
    check_shared_databases(&queues)
}

fn format_node_names(nodes: &[&NodeObservation]) -> String {
    format_list(&nodes.iter().map(|node| node.node.clone()).collect::<Vec<_>>())
}

/// Reports nodes that share a Redis database although their peer lists do not connect them.
fn check_shared_databases(nodes: &[&NodeObservation]) -> Vec<Check> {
    // Skip a node whose peers all answer but have another role: its own role is the mistake.
    let has_peers = |node: &NodeObservation| {
        let is_of_role = |name: &String| nodes.iter().any(|other| other.node == *name);
        let answers = |peer: &String| node.dials.get(peer)?.node.as_ref();
        node.peers().iter().any(|peer| answers(peer).is_none_or(is_of_role))
    };
    let mut by: VecMap<(&str, &str), Vec<&NodeObservation>> = VecMap::new();
    for node in nodes {
        let run = node.redis.as_ref().and_then(|redis| redis.run_id.as_deref());
        let db = node.settings.get("REDIS_DB").map_or("0", String::as_str);
        // A node with a generated name that lists nobody finds the others through Redis.
        if let Some(run) = run.filter(|run| !run.is_empty() && has_peers(node)) {
            by.get_or_default((run, db)).push(node);
        }
    }
    by.values().filter_map(|users| check_disconnected_groups(users)).collect()
}

fn check_disconnected_groups(users: &[&NodeObservation]) -> Option<Check> {
    let leads = |from: &NodeObservation, to: &NodeObservation| {
        from.peers().iter().any(|peer| {
            *peer == to.address
                || from.dials.get(peer).is_some_and(|dial| dial.node.as_ref() == Some(&to.node))
        })
    };
    let first = users.first()?;
    let mut together: VecSet<&str> = VecSet::from([first.node.as_str()]);
    for _ in users {
        let near = |node: &&&NodeObservation| {
            let mut there = users.iter().filter(|other| together.contains(other.node.as_str()));
            there.any(|other| leads(node, other) || leads(other, node))
        };
        let more: Vec<&str> = users.iter().filter(near).map(|node| node.node.as_str()).collect();
        together.extend(more);
    }
    let (ours, others): (Vec<&NodeObservation>, Vec<&NodeObservation>) =
        users.iter().copied().partition(|node| together.contains(node.node.as_str()));
    let other = others.first()?;
    let at = first.redis.as_ref().map_or("", |redis| &redis.address);
    let text = format!(
        "two clusters use the Redis at {at}: {}, and {}",
        format_node_names(&ours),
        format_node_names(&others)
    );
    let fix = format!(
        "give {} their own REDIS_DB or their own Redis; if all belong to one cluster, list all \
         nodes in PEER_ADDRESSES",
        format_node_names(&others)
    );
    let said = |node: &NodeObservation| {
        format!("PEER_ADDRESSES of {}: {}", node.node, format_list(&node.peers()))
    };
    Some(
        Check::warn(CheckId::SharedRedisDatabase, text)
            .at(&other.node)
            .with_evidence(said(first))
            .with_evidence(said(other))
            .with_fix(fix),
    )
}
