//! `cluster status`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::compat::format::Upgrade;
use dsync_core::node::Role;
use dsync_core::problem::Condition;
use dsync_core::{Code, Fault};
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::NodeProcess;
use super::upgrade_progress::RoleUpgrade;
use super::{formats, survey};
use crate::cache::CacheImport;
use crate::node::{NodeReply, count_nodes};
use crate::view::{Cell, Section, Severity, Table, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route, Verdict};

/// Show every node, including unreachable ones
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cluster status --env-file envs/lock_node1.env")]
pub struct Status;

impl Operation for Status {
    const ROUTE: Route = Route::get("/v1/cluster/status");
    type Answer = ClusterStatus;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterStatus> {
        let replies = survey::node_infos(backend).await?;
        let told = formats::fetch_upgrade_reports(backend, &replies, None).await;
        let upgrades: Vec<_> = told.into_iter().flatten().map(|one| one.upgrade).collect();
        let splits = join_all(replies.iter().map(|one| reports_two_clusters(backend, one))).await;
        Ok(ClusterStatus {
            processes: NodeProcess::fetch(backend, &replies).await,
            cache_import: CacheImport::fetch_running(backend, &replies).await,
            is_split: splits.contains(&true),
            ..ClusterStatus::from_replies(&replies, &upgrades)
        })
    }
}

async fn reports_two_clusters(backend: &dyn Backend, one: &NodeReply<NodeInfo>) -> bool {
    if one.answer.as_ref().is_ok_and(|info| !info.problems.is_empty())
        && let Ok(AdminReply::Report(report)) =
            survey::send_admin_request(backend, &one.known, AdminRequest::Report).await
    {
        return report
            .problems
            .iter()
            .any(|problem| problem.what.condition == Condition::TwoClusters);
    }
    false
}

impl NodeReply<NodeInfo> {
    /// Returns the state that the node reported, or `down` if it did not answer.
    pub fn state(&self) -> &str {
        self.answer.as_ref().map_or("down", |info| &info.state)
    }

    /// Returns the problems that the node reported, or the reason why it did not answer.
    pub fn problems(&self) -> Vec<String> {
        let silent = |_: &Fault| self.error().into_iter().collect();
        self.answer.as_ref().map_or_else(silent, |info| info.problems.clone())
    }
}

/// Every node that is known.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterStatus {
    /// The nodes, sorted by role and name.
    items: Vec<NodeStatus>,
    /// One entry per process. Present only if nodes have all roles.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    processes: Vec<NodeProcess>,
    /// The roles whose upgrade is not finished, if there are any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unfinished_upgrades: Vec<RoleUpgrade>,
    /// The progress of the cache's import from Redis, while it is running.
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_import: Option<CacheImport>,
    #[serde(skip)]
    labels: Vec<String>,
    #[serde(skip)]
    summary: String,
    /// Whether any reachable node reports two different clusters for the same role.
    #[serde(skip)]
    is_split: bool,
    /// What to do about the first node that did not answer.
    #[serde(skip)]
    advice: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct NodeStatus {
    /// NODE_ID, if any node knows it.
    node: Option<String>,
    /// `lock`, `queue` or `cache`, if any node knows it.
    role: Option<&'static str>,
    /// The address at which the node is reached.
    address: String,
    /// Whether the node answered.
    reachable: bool,
    /// `serving`, `down`, or why it does not serve: `forming`, `joining`, `no-leader`, …
    state: String,
    /// Version of the program.
    version: Option<String>,
    /// The problems of the node, or why it did not answer.
    problems: Vec<String>,
}

impl ClusterStatus {
    /// Builds the answer from the replies of the nodes and the upgrade progress that they reported.
    pub fn from_replies(replies: &[NodeReply<NodeInfo>], upgrades: &[Upgrade]) -> Self {
        let item = |one: &NodeReply<NodeInfo>| {
            let info = one.answer.as_ref().ok();
            NodeStatus {
                node: one.known.node.clone(),
                role: one.known.role.map(Role::as_str),
                address: info.map_or(&one.known.address, |info| &info.address).clone(),
                reachable: info.is_some(),
                state: one.state().to_owned(),
                version: info.map(|info| info.version.clone()),
                problems: one.problems(),
            }
        };
        let open = upgrades.iter().filter(|one| one.is_left_open());
        Self {
            items: replies.iter().map(item).collect(),
            unfinished_upgrades: open.map(|one| RoleUpgrade::from_upgrade(one, None)).collect(),
            labels: replies.iter().map(|one| one.known.label().to_owned()).collect(),
            summary: summary(replies),
            cache_import: None,
            is_split: false,
            advice: unreachable_node_advice(replies),
            processes: Vec::new(),
        }
    }
}

impl Answer for ClusterStatus {
    const KIND: &'static str = "ClusterStatus";
    const ITEM_KIND: Option<&'static str> = Some("NodeStatus");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "NODE:node,ROLE:role,ADDRESS:address,STATE,VERSION:version,PROBLEMS";
        let table = Table::from_documents(document.records(), columns)
            .fill("STATE", self.items.iter().map(|one| state_cell(&one.state)))
            .fill("PROBLEMS", self.items.iter().map(|one| problems_cell(&one.problems)));
        let (terminal_table, problems) = if self.processes.is_empty() {
            (table.clone(), Vec::new())
        } else {
            NodeProcess::table(&self.processes)
        };
        let notes = problems.into_iter().chain(self.advice.clone()).map(Section::Note);
        let sections = [Section::Table(terminal_table)].into_iter().chain(notes).collect();
        let view = View::from(document).table(table).with_terminal_sections(sections);
        let mut view = view.note(&self.summary).names(self.labels.clone());
        if let Some(import) = &self.cache_import {
            view = view.note(import.summary());
        }
        if self.unfinished_upgrades.is_empty() {
            return view;
        }
        let roles: Vec<&str> = self.unfinished_upgrades.iter().map(|one| one.role).collect();
        view.note(format!(
            "The upgrade of the {} nodes is not finished: new formats and corrected rules are not \
             active yet. See `dsctl cluster upgrade`.",
            roles.join(" and ")
        ))
    }

    fn verdict(&self) -> Verdict {
        if self.is_split {
            Verdict::Findings
        } else if self.items.iter().any(|one| one.reachable) {
            Verdict::Done
        } else {
            Verdict::Incomplete
        }
    }
}

/// Returns what to do about the first node that did not answer.
pub fn unreachable_node_advice(replies: &[NodeReply<NodeInfo>]) -> Option<String> {
    let is_any_up = replies.iter().any(|one| one.answer.is_ok());
    replies.iter().find_map(|one| {
        let fault = one.answer.as_ref().err()?;
        let hint = if fault.code == Code::Denied && is_any_up {
            "other nodes accept these credentials; `dsctl doctor` says what differs at this one"
        } else {
            fault.hint.as_deref()?
        };
        Some(format!("hint for {}: {hint}", one.known.label()))
    })
}

/// Formats the problems of a node as a table cell.
pub fn problems_cell(problems: &[String]) -> Cell {
    if problems.is_empty() { Cell::None } else { Cell::text(problems.join("; ")) }
}

/// Formats the state of a node as a table cell.
pub fn state_cell(state: &str) -> Cell {
    let severity = match state {
        "serving" => Severity::Good,
        "down" | "no-leader" => Severity::Bad,
        _ => Severity::Plain,
    };
    Cell::State(state.to_owned(), severity)
}

/// Returns a sentence that says how many nodes answer, and how many have problems.
pub fn summary(replies: &[NodeReply<NodeInfo>]) -> String {
    let count = |is: fn(&NodeReply<NodeInfo>) -> bool| {
        count_nodes(replies.iter().filter(|one| is(one)).map(|one| &one.known))
    };
    let with_problems = count(|one| one.answer.as_ref().is_ok_and(|i| !i.problems.is_empty()));
    let problems = match with_problems {
        0 => String::new(),
        n => format!(", {n} with problems"),
    };
    format!("{} of {} nodes answer{problems}.", count(|one| one.answer.is_ok()), count(|_| true))
}
