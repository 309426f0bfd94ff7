//! Results about all nodes.

use dsync::api::NodeInfo;
use dsync_ops::documents::cluster::{self as document, Part};

use crate::output::view::Severity;
use crate::output::{Cell, Table, View};
use crate::raft::verdict::led;
use crate::settings::env_file::Expected;
use crate::survey::raft::{Group, no_raft_text};
use crate::survey::{NodeRef, NodeReply};

use super::args::Goal;

/// The result of `cluster status`.
pub(crate) fn status(said: &[NodeReply<NodeInfo>]) -> View {
    let document = document::status(said);
    let columns = "NODE:node,ROLE:role,ADDRESS:address,STATE,VERSION:version,PROBLEMS";
    let table = Table::of(document.records(), columns)
        .fill("STATE", said.iter().map(|one| state_cell(one.state())))
        .fill("PROBLEMS", said.iter().map(problems_cell));
    View::from(document)
        .table(table)
        .note(summary(said))
        .names(said.iter().map(|one| one.known.label().to_owned()))
}

pub(crate) fn problems_cell(one: &NodeReply<NodeInfo>) -> Cell {
    let problems = one.problems();
    if problems.is_empty() { Cell::None } else { Cell::text(problems.join("; ")) }
}

pub(crate) fn state_cell(state: &str) -> Cell {
    let severity = match state {
        "serving" => Severity::Good,
        "down" | "no-leader" => Severity::Bad,
        _ => Severity::Plain,
    };
    Cell::State(state.to_owned(), severity)
}

/// How many nodes answer, as a sentence.
pub(crate) fn summary(said: &[NodeReply<NodeInfo>]) -> String {
    let up = said.iter().filter(|one| one.answer.is_ok()).count();
    let with_problems =
        said.iter().filter(|one| one.answer.as_ref().is_ok_and(|i| !i.problems.is_empty())).count();
    let problems = match with_problems {
        0 => String::new(),
        n => format!(", {n} with problems"),
    };
    format!("{up} of {} nodes answer{problems}.", said.len())
}

/// The result of `cluster topology`.
pub(crate) fn topology(known: &[NodeRef], groups: &[Group], expected: &[Expected]) -> View {
    let parts: Vec<Part<'_>> = groups.iter().map(part).collect();
    let planned = |one: &NodeRef| {
        expected.is_empty()
            || expected.iter().any(|plan| {
                plan.address == one.address || (plan.node.is_some() && plan.node == one.node)
            })
    };
    let document = document::topology(known, &parts, planned);
    let columns = "NODE:node,ROLE:role,ADDRESS:address,PART:part,EXPECTED:expected";
    let table = Table::of(document.each("nodes"), columns);
    let view = View::from(document).table(table);
    let several = parts.len() > 1;
    parts
        .iter()
        .fold(view, |view, part| view.note(line(part, several)))
        .names(known.iter().map(|one| one.label().to_owned()))
}

fn part(group: &Group) -> Part<'_> {
    let leader = led(group).ok();
    let answers = group.said.iter().filter_map(|one| one.answer.as_ref().ok());
    let newest = leader.or_else(|| answers.max_by_key(|status| status.term));
    Part { role: group.role, raft: !group.elsewhere, leader, newest }
}

fn line(part: &Part<'_>, one_of_several: bool) -> String {
    if !part.raft {
        return no_raft_text(part.role);
    }
    let who = part.leader.map_or_else(
        || "no leader".to_owned(),
        |leader| format!("{} leads in term {}", leader.node, leader.term),
    );
    if one_of_several { format!("{}: {who}", part.role) } else { who }
}

/// The result of `cluster wait`.
pub(crate) fn waited(goal: Goal, met: &str, waited_ms: u64) -> View {
    let goal = match goal {
        Goal::Leader => "leader".to_owned(),
        Goal::AllUp => "all-up".to_owned(),
        Goal::Nodes(count) => format!("nodes={count}"),
    };
    View::from(document::waited(&goal, met, waited_ms))
        .columns("GOAL:goal,FOUND:found,AFTER:waited_ms")
        .named("goal")
}

#[cfg(test)]
pub(crate) mod sample {
    //! An example: three lock nodes, one of them down.

    use dsync::api::{NodeInfo, PeerView, Setting};
    use dsync_core::Fault;
    use dsync_core::node::{ClusterId, Role};

    use super::{NodeRef, NodeReply};

    /// The information of one node.
    pub(crate) fn info(n: u16) -> NodeInfo {
        NodeInfo {
            node: format!("node-lock-{n}"),
            role: Role::Lock,
            address: format!("127.0.0.1:800{n}"),
            listen: format!("0.0.0.0:800{n}"),
            version: "0.1.0".to_owned(),
            cluster: Some(ClusterId(0xabc)),
            incarnation: 2,
            uptime_ms: 5_400_000,
            state: "serving".to_owned(),
            problems: Vec::new(),
            settings: vec![
                Setting {
                    key: "NODE_ID".to_owned(),
                    value: format!("node-lock-{n}"),
                    source: "envs/lock_node1.env:1".to_owned(),
                },
                Setting {
                    key: "LOG_LEVEL".to_owned(),
                    value: "info".to_owned(),
                    source: "default".to_owned(),
                },
            ],
            peers: vec![PeerView {
                address: "127.0.0.1:8003".to_owned(),
                node: Some("node-lock-3".to_owned()),
                last_hello_ms_ago: None,
                last_error: Some("connection refused".to_owned()),
            }],
            warnings: vec!["node-lock-3 does not answer".to_owned()],
            connections: 4,
            pid: 4_711,
        }
    }

    /// The answers of all three.
    pub(crate) fn said() -> Vec<NodeReply<NodeInfo>> {
        let known = |n: u16| NodeRef {
            node: Some(format!("node-lock-{n}")),
            role: Some(Role::Lock),
            address: format!("127.0.0.1:800{n}"),
        };
        let second =
            NodeInfo { problems: vec!["node-lock-3 does not answer".to_owned()], ..info(2) };
        let refused = Fault::unavailable("127.0.0.1:8003: connection refused");
        vec![
            NodeReply { known: known(1), answer: Ok(info(1)) },
            NodeReply { known: known(2), answer: Ok(second) },
            NodeReply { known: known(3), answer: Err(refused) },
        ]
    }
}
