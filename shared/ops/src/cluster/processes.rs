//! Combines the roles of nodes with `NODE_TYPE=all` into one row for each process.

use dsync::api::{AdminReply, AdminRequest, NodeInfo, RaftStatus};
use dsync_core::limits::memory::bytes_to_mib;
use dsync_core::node::Role;
use dsync_core::problem::NodeLoad;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::{state_cell, survey};
use crate::node::NodeReply;
use crate::view::{Cell, Look, Table};
use crate::{Backend, human};

/// The status of one `dsd` process, combined over all its roles.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct NodeProcess {
    /// The NODE_ID of the node, or its address if the id is unknown.
    node: String,
    address: String,
    /// `serving` if all roles are serving; otherwise the state of the first role that is not.
    state: String,
    /// The roles for which this node is the Raft leader.
    leads: Vec<&'static str>,
    /// Number of log entries by which the node is behind the leader, in its most lagging role.
    lag: Option<u64>,
    /// Resident memory of the process.
    memory_bytes: Option<u64>,
    memory_budget_bytes: Option<u64>,
    /// Free space on the disk that holds DATA_DIR.
    disk_free_bytes: Option<u64>,
    version: Option<String>,
    /// The problems reported by any role of the node.
    problems: Vec<String>,
}

type RoleReply<'a> = (&'a NodeReply<NodeInfo>, NodeLoad);

impl NodeProcess {
    /// Fetches the load and Raft status of the nodes, and returns one entry per process. The list
    /// is empty if no node that answered has all roles.
    pub async fn fetch(backend: &dyn Backend, replies: &[NodeReply<NodeInfo>]) -> Vec<Self> {
        if !replies.iter().flat_map(|one| &one.answer).any(NodeInfo::has_all_roles) {
            return Vec::new();
        }
        let found =
            join_all(replies.iter().map(|one| fetch_load_and_raft_status(backend, one))).await;
        let (loads, groups): (Vec<_>, Vec<_>) = found.into_iter().unzip();
        let mut all: Vec<RoleReply<'_>> = replies.iter().zip(loads).collect();
        all.sort_by_key(|(one, _)| (one.known.label(), one.known.role));
        let processes =
            all.chunk_by(|(one, _), (other, _)| one.known.label() == other.known.label());
        let mut rows: Vec<Self> =
            processes.filter_map(|roles| Self::from_role_replies(roles, &all)).collect();
        let leaders = groups.into_iter().flatten().filter(|raft| raft.state == "leader");
        for (node, address, _) in leaders.flat_map(|raft| raft.voters) {
            Self::ensure_voter_row(&mut rows, node, address);
        }
        rows
    }

    /// Ensures that a voter has a row under its name, even if another node has taken its address.
    fn ensure_voter_row(rows: &mut Vec<Self>, node: String, address: String) {
        if rows.iter().any(|row| row.node == node) {
            return;
        }
        if let Some(unnamed) = rows.iter_mut().find(|row| row.node == address) {
            unnamed.node = node;
            return;
        }
        let problems = vec![format!(
            "the node is still a voter; if it is permanently gone, run `dsctl cluster remove {node}`"
        )];
        rows.push(Self { node, address, state: "down".to_owned(), problems, ..Self::default() });
    }

    fn from_role_replies(roles: &[RoleReply<'_>], all: &[RoleReply<'_>]) -> Option<Self> {
        let (first, load) = roles.iter().find(|(one, _)| one.answer.is_ok()).or(roles.first())?;
        let info = first.answer.as_ref().ok();
        let lag = |(one, load): &RoleReply<'_>| {
            let (_, leader) = all
                .iter()
                .find(|(other, load)| load.leads && other.known.role == one.known.role)?;
            Some(leader.position?.saturating_sub(load.position?))
        };
        let mut problems = Vec::<String>::new();
        for problem in roles.iter().flat_map(|(one, _)| one.problems()) {
            // For a node that is down, keep only the first error instead of one per role.
            if problems
                .iter()
                .all(|known| info.is_some() && !eq_ignoring_roles_and_numbers(known, &problem))
            {
                problems.push(problem);
            }
        }
        Some(Self {
            node: first.known.label().to_owned(),
            address: info.map_or(&first.known.address, |info| &info.address).clone(),
            state: roles
                .iter()
                .map(|(one, _)| one.state())
                .find(|state| *state != "serving")
                .unwrap_or("serving")
                .to_owned(),
            leads: roles
                .iter()
                .filter(|(_, load)| load.leads)
                .filter_map(|(one, _)| one.known.role.map(Role::as_str))
                .collect(),
            lag: roles.iter().filter_map(lag).max(),
            memory_bytes: load.memory_bytes,
            memory_budget_bytes: load.budget_bytes,
            disk_free_bytes: load.disk_free_bytes,
            version: info.map(|info| info.version.clone()),
            problems,
        })
    }

    /// Returns a table with one row per process, and a line of text for each problem.
    pub fn table(all: &[Self]) -> (Table, Vec<String>) {
        let mut table = Table::new(&[
            "NODE",
            "ADDRESS",
            "STATE",
            "LEADS",
            "LAG",
            "MEMORY",
            "DISK FREE",
            "VERSION",
        ]);
        for one in all {
            let memory = one.memory_bytes.zip(one.memory_budget_bytes);
            table.push_row([
                Cell::text(&one.node),
                Cell::text(&one.address),
                state_cell(&one.state),
                if one.leads.is_empty() { Cell::None } else { Cell::text(one.leads.join(",")) },
                Cell::from_option(one.lag, Cell::Number),
                Cell::from_option(memory, |(used, budget)| {
                    Cell::text(format!("{}/{} MiB", bytes_to_mib(used), bytes_to_mib(budget)))
                }),
                Cell::from_option(one.disk_free_bytes, |free| Cell::text(human::bytes(free))),
                Cell::from_option(one.version.as_ref(), Cell::text),
            ]);
        }
        let problems = all
            .iter()
            .flat_map(|one| one.problems.iter().map(|problem| format!("{}: {problem}", one.node)));
        (table.style_columns("VERSION,ADDRESS", Look::Spare), problems.collect())
    }
}

async fn fetch_load_and_raft_status(
    backend: &dyn Backend,
    one: &NodeReply<NodeInfo>,
) -> (NodeLoad, Option<Box<RaftStatus>>) {
    if one.answer.is_err() {
        return (NodeLoad::default(), None);
    }
    let ask = |request| survey::send_admin_request(backend, &one.known, request);
    let (report, raft) = futures::join!(ask(AdminRequest::Report), ask(AdminRequest::RaftStatus));
    let load =
        if let Ok(AdminReply::Report(report)) = report { report.load } else { NodeLoad::default() };
    (load, if let Ok(AdminReply::Raft(raft)) = raft { Some(raft) } else { None })
}

/// Returns whether two texts are equal after removing the words that are numbers or role names.
fn eq_ignoring_roles_and_numbers(one: &str, other: &str) -> bool {
    let is_fixed = |word: &&str| Role::parse(word).is_none() && word.parse::<f64>().is_err();
    one.split(' ').filter(is_fixed).eq(other.split(' ').filter(is_fixed))
}
