//! Checks that all nodes of a type use the same store, and no other cluster uses it.

use super::observations::{NodeObservation, Observations};
use super::{Check, list};
use crate::node::Role;
use crate::vec_map::{VecMap, VecSet};

pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let of = |role: Role| observed.nodes.iter().filter(move |node| node.role == role).collect();
    let roles: [Vec<&NodeObservation>; 2] = [of(Role::Queue), of(Role::Cache)];
    roles.iter().flat_map(|nodes| mixed(nodes).into_iter().chain(shared(nodes))).collect()
}

fn names(nodes: &[&NodeObservation]) -> String {
    list(&nodes.iter().map(|node| node.node.clone()).collect::<Vec<_>>())
}

/// Some nodes have STORE=raft and others STORE=redis, usually because REDIS_HOST is missing or
/// misspelled.
fn mixed(nodes: &[&NodeObservation]) -> Option<Check> {
    let mut by: VecMap<&str, Vec<&NodeObservation>> = VecMap::new();
    for node in nodes {
        if let Some(store) = node.settings.get("STORE") {
            by.get_or_default(store).push(node);
        }
    }
    let (store, odd) = by.iter().min_by_key(|(_, nodes)| nodes.len()).filter(|_| by.len() > 1)?;
    let (_, others) = by.iter().find(|(other, _)| *other != store)?;
    let (first, other) = (odd.first()?, others.first()?);
    let text = format!("{} has STORE={store}, unlike {}", names(odd), names(others));
    let fix = if *store == "raft" {
        format!("set REDIS_HOST of {} as on {}", names(odd), other.node)
    } else {
        format!("remove REDIS_HOST of {}, or set STORE=raft", names(odd))
    };
    let said = |node: &NodeObservation| {
        let host = node.settings.get("REDIS_HOST").map_or("", String::as_str);
        format!("{}: REDIS_HOST={host}", node.node)
    };
    Some(
        Check::fail("DS-REDIS-013", text)
            .at(&first.node)
            .because(said(first))
            .because(said(other))
            .fix(fix),
    )
}

/// Nodes that share a Redis database although their lists do not connect them.
fn shared(nodes: &[&NodeObservation]) -> Vec<Check> {
    let mut by: VecMap<(&str, &str), Vec<&NodeObservation>> = VecMap::new();
    for node in nodes {
        let run = node.redis.as_ref().and_then(|redis| redis.run_id.as_deref());
        let db = node.settings.get("REDIS_DB").map_or("0", String::as_str);
        // A node with a generated name that lists nobody finds the others through Redis.
        if let Some(run) = run.filter(|run| !run.is_empty() && !node.peers().is_empty()) {
            by.get_or_default((run, db)).push(node);
        }
    }
    by.values().filter_map(|users| apart(users)).collect()
}

fn apart(users: &[&NodeObservation]) -> Option<Check> {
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
    let text =
        format!("two clusters use the Redis at {at}: {}, and {}", names(&ours), names(&others));
    let fix = format!(
        "give {} their own REDIS_DB or their own Redis; if all belong to one cluster, list all \
         nodes in PEER_ADDRESSES",
        names(&others)
    );
    let said = |node: &NodeObservation| {
        format!("PEER_ADDRESSES of {}: {}", node.node, list(&node.peers()))
    };
    Some(
        Check::warn("DS-REDIS-015", text)
            .at(&other.node)
            .because(said(first))
            .because(said(other))
            .fix(fix),
    )
}
