//! All nodes together.

use dsync_core::Fault;
use dsync_core::format::{Format, Member, Upgrade};
use dsync_core::node::{RaftId, Role};
use serde_json::Value;

use super::ids::long;
use super::node::{NodeRef, NodeReply};
use super::{Document, joined};
use dsync::api::{NodeInfo, RaftStatus};

impl NodeReply<NodeInfo> {
    /// `down` when it does not answer.
    pub fn state(&self) -> &str {
        self.answer.as_ref().map_or("down", |info| &info.state)
    }

    /// What is wrong with it.
    pub fn problems(&self) -> Vec<String> {
        let silent = |_: &Fault| self.error().into_iter().collect();
        self.answer.as_ref().map_or_else(silent, |info| info.problems.clone())
    }
}

/// Of `cluster status`.
pub fn status(said: &[NodeReply<NodeInfo>]) -> Document {
    let item = |one: &NodeReply<NodeInfo>| {
        let info = one.answer.as_ref().ok();
        object!({
            "node": one.known.node,
            "role": one.known.role.map(Role::as_str),
            "address": info.map_or(&one.known.address, |info| &info.address),
            "reachable": info.is_some(),
            "state": one.state(),
            "version": info.map(|info| &info.version),
            "problems": one.problems(),
        })
    };
    Document::list("ClusterStatus", "NodeStatus", said.iter().map(item))
}

/// The nodes of a role.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    pub role: Role,
    /// They have a Raft: their state is not in Redis.
    pub raft: bool,
    pub leader: Option<&'a RaftStatus>,
    /// The leader, or who has seen the latest term.
    pub newest: Option<&'a RaftStatus>,
}

impl Part<'_> {
    fn played_by(&self, node: &str) -> Option<&'static str> {
        let status = self.newest?;
        let is_in = |list: &[(String, String, RaftId)]| list.iter().any(|(name, ..)| name == node);
        match () {
            () if self.leader.is_some_and(|leader| leader.node == node) => Some("leader"),
            () if is_in(&status.voters) => Some("voter"),
            () if is_in(&status.learners) => Some("learner"),
            () => None,
        }
    }

    fn fields(&self) -> Value {
        let newest = self.newest;
        object!({
            "cluster": newest.and_then(|status| status.cluster).map(|id| id.to_string()),
            "leader": self.leader.map(|status| &status.node),
            "term": newest.map(|status| long(status.term)),
            "joint": newest.is_some_and(|status| status.joint),
        })
    }
}

/// Of `cluster topology`: its own fields are those of the first part that has a Raft.
pub fn topology(
    known: &[NodeRef],
    parts: &[Part<'_>],
    expected: impl Fn(&NodeRef) -> bool,
) -> Document {
    let mut sorted: Vec<&NodeRef> = known.iter().collect();
    sorted.sort_by_key(|one| (one.role, one.label()));
    let node = |one: &NodeRef| {
        let node = one.node.as_deref();
        object!({
            "node": node,
            "role": one.role.map(Role::as_str),
            "address": one.address,
            "part": node.and_then(|node| parts.iter().find_map(|part| part.played_by(node))),
            "expected": expected(one),
        })
    };
    let group = |part: &Part<'_>| {
        joined(part.fields(), object!({"role": part.role.as_str(), "raft": part.raft}))
    };
    let first = parts.iter().find(|part| part.raft).or(parts.first());
    let more = object!({
        "nodes": sorted.into_iter().map(node).collect::<Value>(),
        "groups": parts.iter().map(group).collect::<Value>(),
    });
    Document::new("ClusterTopology", first.map_or_else(|| object!({}), Part::fields)).and(more)
}

/// Of `cluster wait`.
pub fn waited(goal: &str, found: &str, waited_ms: u64) -> Document {
    let fields = object!({"goal": goal, "found": found, "waited_ms": waited_ms});
    Document::new("ClusterWait", fields)
}

/// Of `cluster upgrade`.
pub fn upgrades(upgrades: &[Upgrade]) -> Document {
    upgrades_with(upgrades, |_| None)
}

/// The same, with the format of each role that is in a log, but not committed.
pub fn upgrades_with(
    upgrades: &[Upgrade],
    pending: impl Fn(&Upgrade) -> Option<Format>,
) -> Document {
    let item = |one| match pending(one) {
        Some(format) => joined(upgrade(one), object!({"pending_format": format.0})),
        None => upgrade(one),
    };
    Document::list("ClusterUpgrade", "RoleUpgrade", upgrades.iter().map(item))
}

/// How far the nodes of a role are with an upgrade.
pub fn upgrade(one: &Upgrade) -> Value {
    let member = |member: &Member| {
        object!({
            "node": member.node,
            "role": member.role.as_str(),
            "address": member.address,
            "up": member.up,
            "version": member.version,
            "format": member.format.map(|format| format.0),
        })
    };
    object!({
        "role": one.role.as_str(),
        "format": one.in_force.0,
        "latest": one.latest.0,
        "finished": one.is_finished(),
        "missing": one.missing(),
        "nodes": one.members.iter().map(member).collect::<Value>(),
    })
}
