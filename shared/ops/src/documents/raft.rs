//! Raft: leader, peers, figures, probes, snapshots.

use std::fmt;

use dsync_core::node::{RaftId, Role};
use serde_json::Value;

use super::Document;
use super::ids::long;
use super::node::NodeReply;
use dsync::api::{Probe, RaftStatus, Replication};

/// The leader of the group of a role, or why there is none.
pub type Led<'a> = (Role, Result<&'a RaftStatus, String>);

/// Of `raft leader`: the leader that was asked for, and those of all groups.
pub fn leader(role: Role, leader: &RaftStatus, all: &[Led<'_>]) -> Document {
    let fields = |role: Role, leader: &RaftStatus| {
        object!({
            "leader": object!({"id": long(leader.id), "node": leader.node, "address": leader.address}),
            "term": long(leader.term),
            "quorum_ack_age_ms": leader.quorum_ack_age_ms,
            "role": role.as_str(),
        })
    };
    let group = |(role, led): &Led<'_>| match led {
        Ok(leader) => fields(*role, leader),
        Err(why) => object!({"role": role.as_str(), "leader": Value::Null, "error": why}),
    };
    let groups: Value = all.iter().map(group).collect();
    Document::new("RaftLeader", fields(role, leader)).and(object!({ "groups": groups }))
}

/// One peer, reachable or not.
#[derive(Debug, Clone)]
pub struct Peer<'a> {
    pub role: Role,
    pub node: &'a str,
    pub address: &'a str,
    pub id: Option<RaftId>,
    pub voter: bool,
    /// It answers, and under the id that votes: a node that lost its data comes back under another.
    pub up: bool,
    pub status: Option<&'a RaftStatus>,
    pub lag: Option<u64>,
    pub error: Option<String>,
}

/// The peers of a group, with what the others know of the silent ones.
pub fn peers_of<'a>(role: Role, said: &'a [NodeReply<RaftStatus>]) -> Vec<Peer<'a>> {
    let answers = || said.iter().filter_map(|one| one.answer.as_ref().ok());
    let newest = answers().max_by_key(|status| (status.term, status.voters.len()));
    let voters = newest.map(|status| status.voters.as_slice()).unwrap_or_default();
    let learners = newest.map(|status| status.learners.as_slice()).unwrap_or_default();
    let end = answers().map(|status| status.last_log_index).max();
    let peer = |one: &'a NodeReply<RaftStatus>| {
        let status = one.answer.as_ref().ok();
        let node = one.known.label();
        let of = |list: &[(String, String, RaftId)]| {
            list.iter().find(|(name, ..)| name == node).map(|(.., id)| *id)
        };
        let votes = |id| voters.iter().any(|(name, _, voter)| name == node && *voter == id);
        Peer {
            role,
            node,
            address: status.map_or(&one.known.address, |status| &status.address),
            id: status.map(|status| status.id).or_else(|| of(voters)).or_else(|| of(learners)),
            voter: of(voters).is_some() || (voters.is_empty() && of(learners).is_none()),
            up: status.is_some_and(|status| of(voters).is_none() || votes(status.id)),
            status,
            lag: status.zip(end).map(|(status, end)| end.saturating_sub(status.last_log_index)),
            error: one.error(),
        }
    };
    said.iter().map(peer).collect()
}

/// Of `raft peers`.
pub fn peers(peers: &[Peer<'_>]) -> Document {
    let peer = |peer: &Peer<'_>| {
        let status = peer.status;
        object!({
            "id": peer.id.map(long),
            "node": peer.node,
            "address": peer.address,
            "state": status.map_or("down", |s| &s.state),
            "voter": peer.voter,
            "term": status.map(|s| long(s.term)),
            "last_log_index": status.map(|s| long(s.last_log_index)),
            "committed": status.map(|s| long(s.committed)),
            "applied": status.map(|s| long(s.applied)),
            "lag": peer.lag,
            "reachable": status.is_some(),
            "quorum_ack_age_ms": status.and_then(|s| s.quorum_ack_age_ms),
            "leader_contact_age_ms": status.and_then(|s| s.leader_contact_age_ms),
            "error": peer.error,
            "role": peer.role.as_str(),
        })
    };
    Document::list("RaftPeers", "RaftPeer", peers.iter().map(peer))
}

/// Of `raft status`.
pub fn status(s: &RaftStatus) -> Document {
    let follower = |one: &Replication| {
        object!({
            "id": long(one.id), "node": one.node, "matched": one.matched.map(long),
            "lag": one.lag, "heartbeat_age_ms": one.heartbeat_age_ms,
        })
    };
    let (shortest, longest) = s.election_timeout_ms;
    let fields = object!({
        "node": s.node,
        "address": s.address,
        "id": long(s.id),
        "cluster": s.cluster.map(|id| id.to_string()),
        "state": s.state,
        "term": long(s.term),
        "vote": s.vote.map(|(id, won)| object!({"id": long(id), "elected": won})),
        "leader": s.leader,
        "last_log_index": long(s.last_log_index),
        "flushed": long(s.flushed),
        "committed": long(s.committed),
        "applied": long(s.applied),
        "snapshot": long(s.snapshot),
        "purged": long(s.purged),
        "voters": members(&s.voters),
        "learners": members(&s.learners),
        "joint": s.joint,
        "quorum_ack_age_ms": s.quorum_ack_age_ms,
        "leader_contact_age_ms": s.leader_contact_age_ms,
        "replication": s.replication.iter().map(follower).collect::<Value>(),
        "fsync_p50_us": s.fsync_p50_us,
        "fsync_p99_us": s.fsync_p99_us,
        "elections_last_minute": s.elections_last_minute,
        "last_election": s.last_election,
        "election_timeout_ms": object!({"shortest": shortest, "longest": longest}),
        "fingerprint": format!("{:016x}", s.fingerprint),
        "state_hash": format!("{:016x}", s.state_hash),
        "problems": s.problems,
    });
    Document::new("RaftStatus", fields)
}

fn members(members: &[(String, String, RaftId)]) -> Value {
    let member = |(node, address, id): &(String, String, RaftId)| object!({"id": long(*id), "node": node, "address": address});
    members.iter().map(member).collect()
}

/// A probe and the time that the caller saw.
#[derive(Debug, Clone)]
pub struct Probed {
    pub probe: Probe,
    pub replied_us: u64,
    pub served_by: String,
}

/// Of `raft probe`.
pub fn probes(role: Role, probes: &[Probed]) -> Document {
    let acked = |(node, us): &(String, u64)| object!({"node": node, "us": us});
    let probe = |Probed { probe, replied_us, served_by }: &Probed| {
        object!({
            "index": long(probe.index),
            "term": long(probe.term),
            "leader": served_by,
            "flushed_us": probe.flushed_us,
            "acked": probe.acked_us.iter().map(acked).collect::<Value>(),
            "committed_us": probe.committed_us,
            "applied_us": probe.applied_us,
            "replied_us": replied_us,
            "role": role.as_str(),
        })
    };
    Document::list("RaftProbes", "RaftProbe", probes.iter().map(probe))
}

/// Of `raft transfer` and `raft replace`.
pub fn done(kind: &'static str, node: &str, message: &str, role: Role, by: &str) -> Document {
    let role = role.as_str();
    let fields = object!({"node": node, "message": message, "served_by": by, "role": role});
    Document::new(kind, fields)
}

/// Of `raft snapshot save`.
pub fn snapshot(kind: &'static str, file: &str, bytes: u64, role: Role, by: &str) -> Document {
    let role = role.as_str();
    let fields = object!({"file": file, "bytes": bytes, "served_by": by, "role": role});
    Document::new(kind, fields)
}

/// Of `raft snapshot restore`, with the number of locks, jobs or keys that came back, if the node
/// says.
pub fn restored(file: &str, bytes: u64, role: Role, count: Option<u64>, by: &str) -> Document {
    snapshot("RaftRestore", file, bytes, role, by).and(object!({"restored": count}))
}

/// What a restore has brought back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The role of the nodes.
    pub role: Role,
    /// Number of locks, jobs or keys.
    pub count: u64,
}

impl Restored {
    /// The answer of a node, for a backup of that log index. It is a text, which clients of every
    /// release can read.
    pub fn report(self, index: u64) -> String {
        format!("restored the state of log index {index}: {self} came back")
    }

    /// Reads a [`report`](Self::report); `None` for that of a release that does not count.
    pub fn in_report(role: Role, report: &str) -> Option<Self> {
        let (count, _) = report.split_once(": ")?.1.split_once(' ')?;
        Some(Self { role, count: count.parse().ok()? })
    }
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.role {
            Role::Lock => "lock",
            Role::Queue => "job",
            Role::Cache => "key",
        };
        write!(f, "{} {what}{}", self.count, if self.count == 1 { "" } else { "s" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_back_and_that_of_an_earlier_release_has_no_count() {
        let restored = Restored { role: Role::Queue, count: 12 };
        assert_eq!(restored.report(7), "restored the state of log index 7: 12 jobs came back");
        assert_eq!(Restored::in_report(Role::Queue, &restored.report(7)), Some(restored));
        assert_eq!(Restored::in_report(Role::Queue, "restored the state of log index 7"), None);
    }
}
