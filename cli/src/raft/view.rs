//! Results about Raft: leader, peers, status, probes, snapshots.

use std::path::Path;

use dsync::api::RaftStatus;
use dsync_core::node::Role;
use dsync_ops::documents::raft as document;
use serde_json::Value;

use crate::output::view::Severity;
use crate::output::{Cell, Table, View, human};
use crate::survey::raft::Group;

pub(crate) use document::{Led, Peer, Probed};

/// The result of `raft leader`: the requested leader, and those of all groups.
pub(crate) fn leader(role: Role, leader: &RaftStatus, all: &[Led<'_>]) -> View {
    let document = document::leader(role, leader, all);
    let groups = document.each("groups").iter();
    let led = groups.filter(|group| group.get("leader").is_some_and(Value::is_object));
    let columns = "NODE:leader.node,ADDRESS:leader.address,TERM:term,\
                   LAST QUORUM ACK:quorum_ack_age_ms,ROLE:role";
    let table = Table::of(led, columns);
    let view = View::from(document).table(table);
    let silent = all.iter().filter_map(|(role, led)| Some((role, led.as_ref().err()?)));
    silent
        .fold(view, |view, (role, why)| view.note(format!("{role}: {why}")))
        .names([leader.node.clone()])
}

/// The peers, with what the others know about those that do not answer.
pub(crate) fn rows(group: &Group) -> Vec<Peer<'_>> {
    if group.elsewhere {
        return Vec::new();
    }
    let mut rows = document::peers_of(group.role, &group.said);
    // Of two processes with one name, only one votes.
    let up: Vec<&str> = rows.iter().filter(|row| row.up).map(|row| row.node).collect();
    for row in rows.iter_mut().filter(|row| !row.up && up.contains(&row.node)) {
        row.voter = false;
    }
    rows
}

/// The result of `raft peers`.
pub(crate) fn peers(rows: &[Peer<'_>], summaries: &[String]) -> View {
    let document = document::peers(rows);
    let columns = "NODE:node,ADDRESS:address,STATE,TERM:term,LOG:last_log_index,COMMITTED:committed,APPLIED:applied,LAG:lag,LAST \
         CONTACT,ROLE:role";
    let table = Table::of(document.records(), columns)
        .fill("STATE", rows.iter().map(state))
        .fill("LAST CONTACT", rows.iter().map(|row| Cell::text(last_heard(row))));
    summaries.iter().fold(View::from(document).table(table), View::note).named("node")
}

fn state(row: &Peer<'_>) -> Cell {
    match row.status.map(|status| status.state.as_str()) {
        Some("leader") => Cell::State("leader".to_owned(), Severity::Good),
        Some(state) => Cell::State(state.to_owned(), Severity::Plain),
        None => Cell::State("down".to_owned(), Severity::Bad),
    }
}

/// For a leader its quorum, for a follower its leader, and otherwise why it does not answer.
fn last_heard(row: &Peer<'_>) -> String {
    match (row.status, &row.error) {
        (Some(status), _) if status.state == "leader" => status
            .quorum_ack_age_ms
            .map_or_else(|| "no quorum yet".to_owned(), |age| format!("quorum {}", human::ms(age))),
        (Some(status), _) => status.leader_contact_age_ms.map_or_else(|| "-".to_owned(), human::ms),
        (None, Some(error)) => error.clone(),
        (None, None) => "-".to_owned(),
    }
}

/// The result of `raft status`.
pub(crate) fn status(s: &RaftStatus) -> View {
    let document = document::status(s);
    let columns = "node:node,address:address,id:id,cluster:cluster,state:state,term:term,vote,\
                   leader:leader,last log index:last_log_index,flushed:flushed,committed:committed,\
                   applied:applied,snapshot:snapshot,purged:purged,voters,learners,joint:joint,\
                   last quorum ack:quorum_ack_age_ms,last leader contact:leader_contact_age_ms,\
                   flush p50:fsync_p50_us,flush p99:fsync_p99_us,\
                   elections last minute:elections_last_minute,last election:last_election,\
                   election timeout,member list:fingerprint,state hash:state_hash";
    let won = |won| if won { " (elected)" } else { "" };
    let vote = Cell::or_none(s.vote, |(id, elected)| Cell::text(format!("{id}{}", won(elected))));
    let (shortest, longest) = s.election_timeout_ms;
    let timeout = format!("{}-{}", human::ms(shortest), human::ms(longest));
    let fields = Table::of(document.records(), columns)
        .fill("vote", [vote])
        .fill("voters", [member_names(&s.voters)])
        .fill("learners", [member_names(&s.learners)])
        .fill("election timeout", [Cell::text(timeout)]);
    let peers = "PEER:node,MATCHED:matched,LAG:lag,LAST ANSWER:heartbeat_age_ms";
    let peers = Table::of(document.each("replication"), peers);
    let mut view = View::from(document).upright(fields).named("node");
    if !s.replication.is_empty() {
        view = view.note("").table(peers);
    }
    s.problems.iter().fold(view, |view, problem| view.note(format!("problem: {problem}")))
}

fn member_names(members: &[(String, String, u64)]) -> Cell {
    let names: Vec<_> = members.iter().map(|(node, ..)| node.as_str()).collect();
    if names.is_empty() { Cell::None } else { Cell::text(names.join(", ")) }
}

/// The result of `raft probe`.
pub(crate) fn probes(role: Role, probes: &[Probed]) -> View {
    let document = document::probes(role, probes);
    let columns = "INDEX:index,TERM:term,LEADER:leader,FLUSHED:flushed_us,ACKNOWLEDGED,\
                   COMMITTED:committed_us,APPLIED:applied_us,REPLIED:replied_us,ROLE:role";
    let table = Table::of(document.records(), columns)
        .fill("ACKNOWLEDGED", probes.iter().map(|one| acknowledged(&one.probe.acked_us)));
    let view = View::from(document).table(table).named("index");
    let mut replied: Vec<_> = probes.iter().map(|one| one.replied_us).collect();
    replied.sort_unstable();
    match (replied.get(replied.len() / 2), replied.as_slice()) {
        (Some(median), [_, .., slowest]) => {
            let (median, slowest) = (human::us(*median), human::us(*slowest));
            view.note(format!("replied: median {median}, slowest {slowest}"))
        }
        _ => view,
    }
}

fn acknowledged(by: &[(String, u64)]) -> Cell {
    let all: Vec<_> = by.iter().map(|(node, us)| format!("{node} {}", human::us(*us))).collect();
    if all.is_empty() { Cell::None } else { Cell::text(all.join(", ")) }
}

/// The result of `raft transfer` and `raft replace`.
pub(crate) fn done(
    kind: &'static str,
    node: &str,
    message: &str,
    role: Role,
    served_by: &str,
) -> View {
    View::from(document::done(kind, node, message, role, served_by))
        .columns("NODE:node,RESULT:message,SERVED BY:served_by,ROLE:role")
        .named("node")
}

/// The result of `raft snapshot save` and `restore`.
pub(crate) fn snapshot(
    kind: &'static str,
    file: &Path,
    bytes: u64,
    role: Role,
    served_by: &str,
) -> View {
    let name = file.display().to_string();
    let document = document::snapshot(kind, &name, bytes, role, served_by);
    let table = Table::of(document.records(), "FILE:file,SIZE,SERVED BY:served_by,ROLE:role")
        .fill("SIZE", [Cell::text(human::bytes(bytes))]);
    View::from(document).table(table).named("file")
}

#[cfg(test)]
pub(crate) mod sample {
    //! A status for tests to modify.

    use dsync::api::{RaftStatus, Replication};
    use dsync_core::node::ClusterId;

    /// A follower in a cluster of three nodes.
    pub(crate) fn status(node: &str) -> RaftStatus {
        let voter = |n: u64| (format!("node-lock-{n}"), format!("127.0.0.1:800{n}"), n << 32 | 1);
        RaftStatus {
            node: node.to_owned(),
            address: "127.0.0.1:8001".to_owned(),
            id: 1 << 32 | 1,
            cluster: Some(ClusterId(0xabc)),
            state: "follower".to_owned(),
            term: 3,
            vote: Some((1 << 32 | 1, true)),
            leader: Some("node-lock-1".to_owned()),
            last_log_index: 10_423,
            flushed: 10_423,
            committed: 10_423,
            applied: 10_423,
            snapshot: 10_000,
            purged: 9_000,
            voters: vec![voter(1), voter(2), voter(3)],
            learners: Vec::new(),
            joint: false,
            quorum_ack_age_ms: None,
            leader_contact_age_ms: Some(34),
            replication: vec![Replication {
                id: 2 << 32 | 1,
                node: "node-lock-2".to_owned(),
                matched: Some(10_423),
                lag: 0,
                heartbeat_age_ms: Some(40),
            }],
            fsync_p50_us: 180,
            fsync_p99_us: 1_250,
            elections_last_minute: 0,
            last_election: Some("leader silent for 512 ms: elected in term 3".to_owned()),
            fingerprint: 0xfeed,
            state_hash: 0xbeef,
            election_timeout_ms: (300, 600),
            problems: Vec::new(),
        }
    }
}
