//! Combines the roles of nodes with `NODE_TYPE=all` into one row for each process.

use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::doctor::NodeLoad;
use dsync_core::memory::mib;
use dsync_core::node::Role;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::{state_cell, survey};
use crate::node::NodeReply;
use crate::view::{Cell, Look, Table};
use crate::{Backend, human};

/// One process, with all its roles.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeProcess {
    /// NODE_ID, or the address if no node knows that.
    node: String,
    address: String,
    /// `serving` if all its roles serve; otherwise the state of the first that does not.
    state: String,
    /// The roles whose Raft leader it is.
    leads: Vec<&'static str>,
    /// How many log entries it is behind the leader, in the role where that is most.
    lag: Option<u64>,
    /// Its resident memory.
    memory_bytes: Option<u64>,
    memory_budget_bytes: Option<u64>,
    /// The free space on the disk of its DATA_DIR.
    disk_free_bytes: Option<u64>,
    version: Option<String>,
    /// The problems of all its roles.
    problems: Vec<String>,
}

type RoleReply<'a> = (&'a NodeReply<NodeInfo>, NodeLoad);

impl NodeProcess {
    /// Asks these nodes for their figures. Returns nothing if each role has its own process.
    pub async fn fetch(backend: &dyn Backend, replies: &[NodeReply<NodeInfo>]) -> Vec<Self> {
        if !replies.iter().flat_map(|one| &one.answer).any(NodeInfo::has_all_roles) {
            return Vec::new();
        }
        let loads = join_all(replies.iter().map(|one| load_of(backend, one))).await;
        let mut all: Vec<RoleReply<'_>> = replies.iter().zip(loads).collect();
        all.sort_by_key(|(one, _)| (one.known.label(), one.known.role));
        let processes =
            all.chunk_by(|(one, _), (other, _)| one.known.label() == other.known.label());
        processes.filter_map(|roles| Self::of(roles, &all)).collect()
    }

    fn of(roles: &[RoleReply<'_>], all: &[RoleReply<'_>]) -> Option<Self> {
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
            // A node that is down has one reason, however its roles were asked.
            if problems.iter().all(|known| {
                info.is_some() && !dsync_core::doctor::is_same_for_roles(known, &problem)
            }) {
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

    /// The table of these processes, and a line for each of their problems.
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
            table.row([
                Cell::text(&one.node),
                Cell::text(&one.address),
                state_cell(&one.state),
                if one.leads.is_empty() { Cell::None } else { Cell::text(one.leads.join(",")) },
                Cell::or_none(one.lag, Cell::Number),
                Cell::or_none(memory, |(used, budget)| {
                    Cell::text(format!("{}/{} MiB", mib(used), mib(budget)))
                }),
                Cell::or_none(one.disk_free_bytes, |free| Cell::text(human::bytes(free))),
                Cell::or_none(one.version.as_ref(), Cell::text),
            ]);
        }
        let problems = all
            .iter()
            .flat_map(|one| one.problems.iter().map(|problem| format!("{}: {problem}", one.node)));
        (table.look("VERSION,ADDRESS", Look::Spare), problems.collect())
    }
}

async fn load_of(backend: &dyn Backend, one: &NodeReply<NodeInfo>) -> NodeLoad {
    if one.answer.is_ok()
        && let Ok(AdminReply::Report(report)) =
            survey::ask(backend, &one.known, AdminRequest::Report).await
    {
        return report.load;
    }
    NodeLoad::default()
}
