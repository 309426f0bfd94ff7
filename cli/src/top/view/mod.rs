//! The views of `dsctl top`, on the screen and with `top --once`.

use dsync::api::NodeInfo;
use dsync_core::queue::Stats;
use dsync_doctor::Verdict;
use dsync_ops::documents::{Document, merge_objects};
use serde_json::{Value, json};

use dsync_ops::cache as caches;
use dsync_ops::cluster::{self, ClusterStatus, ClusterUsage};
use dsync_ops::node::NodeReply;
use dsync_ops::queue as queues;
use dsync_ops::raft::group::Group;
use dsync_ops::raft::peers_of;
use dsync_ops::raft::verdict::leader_or_reason;
use dsync_ops::{Answer as _, lock};

use crate::output::ids::format_u64;
use crate::output::view::Severity;
use crate::output::{Cell, Table, View, human};

use super::args::Tab;
use super::{Caches, Cluster, Fetched, Locks, Queues, Sample};

#[cfg(test)]
pub(crate) mod sample;

/// The table and notes of one view.
#[derive(Debug, Default)]
pub(crate) struct ViewContent {
    pub(crate) table: Table,
    /// Notes that do not fit into rows, one per line.
    pub(crate) notes: Vec<String>,
}

impl ViewContent {
    fn from_fetched<T>(
        fetched: Option<&Fetched<T>>,
        columns: &'static str,
        shown: fn(&T, &'static str) -> Self,
    ) -> Self {
        let notes = match fetched.map(|fetched| &fetched.found) {
            None => vec!["looking…".to_owned()],
            Some(Ok(found)) => return shown(found, columns),
            Some(Err(failure)) => failure.fault.message.lines().map(str::to_owned).collect(),
        };
        Self { table: Table::from_documents([], columns), notes }
    }
}

/// Returns the content of one tab for display in a terminal.
pub(crate) fn tab_content(sample: &Sample, tab: Tab) -> ViewContent {
    let cluster = sample.cluster.as_ref().and_then(|fetched| fetched.found.as_ref().ok());
    let cluster = cluster.filter(|_| tab == Tab::Cluster);
    let mut content = match cluster.filter(|found| !found.processes.is_empty()) {
        Some(found) => {
            let (table, notes) = cluster::NodeProcess::table(&found.processes);
            ViewContent { table, notes }
        }
        None => tab_with_row_per_role(sample, tab),
    };
    content.notes.extend(cluster.and_then(|found| cluster::unreachable_node_advice(&found.nodes)));
    content
}

/// Returns the content of one tab, with a separate row for each role of a node, as scripts expect.
fn tab_with_row_per_role(sample: &Sample, tab: Tab) -> ViewContent {
    match tab {
        Tab::Cluster => {
            let columns = "NODE,ROLE:role,STATE,LEADER,TERM:term,LAG:lag,CONNS:connections,\
                           VERSION:version,PROBLEMS";
            ViewContent::from_fetched(sample.cluster.as_ref(), columns, nodes_content)
        }
        Tab::Locks => {
            let columns = "NAME:name,MODE,OWNER,TOKEN:token,EXPIRES:expires_in_ms,WAITERS:waiters";
            ViewContent::from_fetched(sample.locks.as_ref(), columns, locks_content)
        }
        Tab::Queues => {
            let columns = "QUEUE:queue,READY:ready,DELAYED:delayed,LEASED:leased,DEAD:dead,\
                           OLDEST:oldest_ms,PUSHED/S:pushed_per_s,ACKED/S:acked_per_s,OWNER:owner,STATE";
            ViewContent::from_fetched(sample.queues.as_ref(), columns, queues_content)
        }
        Tab::Cache => {
            let columns = "NODE,STATE,ENTRIES:entries,BYTES:bytes,HIT %:hit_percent,\
                           LOCAL %:local_percent,READS/S:reads_per_s,WRITES/S:writes_per_s";
            ViewContent::from_fetched(sample.caches.as_ref(), columns, caches_content)
        }
        Tab::Usage => ViewContent::from_fetched(sample.usage.as_ref(), "CLIENT", |found, _| {
            ViewContent { table: found.client_table(), notes: found.headlines() }
        }),
    }
}

/// Returns two summary lines: how many nodes respond, and which nodes are the leaders.
pub(crate) fn cluster_summary(sample: &Sample) -> (String, String) {
    match sample.cluster.as_ref().map(|fetched| &fetched.found) {
        None => ("looking…".to_owned(), String::new()),
        Some(Err(_)) => ("no node answers.".to_owned(), String::new()),
        Some(Ok(found)) => {
            let led =
                found.groups.iter().map(|group| format!("{} {}", group.role, leader_label(group)));
            let led = led.collect::<Vec<_>>().join(", ");
            let led = if led.is_empty() { "unknown".to_owned() } else { led };
            (cluster::summary(&found.nodes), format!("leaders: {led}"))
        }
    }
}

/// Returns the doctor's verdict and its root cause as one line.
pub(crate) fn verdict_line(sample: &Sample) -> String {
    let Some(report) = &sample.diagnosis else { return "doctor: looking…".to_owned() };
    let verdict = match report.verdict {
        Verdict::Healthy => "healthy",
        Verdict::Degraded => "degraded",
        Verdict::Failed => "failed",
    };
    let cause = report.root_cause.as_ref().map(|root| format!(": {} ({})", root.summary, root.id));
    human::printable(&format!("doctor: {verdict}{}", cause.unwrap_or_default()))
}

fn leader_label(group: &Group) -> &str {
    match leader_or_reason(group) {
        Ok(leader) => &leader.node,
        Err(_) if group.elsewhere => "in Redis",
        Err(_) => "none",
    }
}

/// Builds the output of `top --once`, with all views or only the given one.
pub(crate) fn once(sample: &Sample, only: Option<Tab>) -> View {
    let up = sampled_nodes(sample).iter().filter(|one| one.answer.is_ok()).count();
    let at = sample.fetched_at(Tab::Cluster).map(human::millis);
    let document = json!({
        "at_ms": at,
        "nodes": sampled_nodes(sample).len(),
        "nodes_up": up,
        "leaders": leaders_json(sample),
        "cluster": section_json(sample.cluster.as_ref(), nodes_document),
        "locks": section_json(sample.locks.as_ref(), locks_document),
        "queues": section_json(sample.queues.as_ref(), queues_document),
        "cache": section_json(sample.caches.as_ref(), caches_document),
        "usage": section_json(sample.usage.as_ref(), ClusterUsage::document),
        "verdict": sample.diagnosis.as_ref().map(|report| report.verdict),
    });
    let (nodes_up, leaders) = cluster_summary(sample);
    let view = View::document("Top", document)
        .note(nodes_up)
        .note(leaders)
        .note(verdict_line(sample))
        .names(sampled_nodes(sample).iter().map(|one| one.known.label().to_owned()));
    let tabs = Tab::ALL.into_iter().filter(|tab| only.is_none_or(|only| only == *tab));
    let with_tabs = |content: fn(&Sample, Tab) -> ViewContent| {
        tabs.clone().fold(view.clone(), |view, one| {
            let ViewContent { table, notes } = content(sample, one);
            notes.iter().fold(view.note("").table(table), View::note)
        })
    };
    with_tabs(tab_with_row_per_role).with_terminal_sections(with_tabs(tab_content).sections)
}

fn sampled_nodes(sample: &Sample) -> &[NodeReply<NodeInfo>] {
    let found = sample.cluster.as_ref().and_then(|fetched| fetched.found.as_ref().ok());
    found.map_or_default(|found| found.nodes.as_slice())
}

fn leaders_json(sample: &Sample) -> Value {
    let found = sample.cluster.as_ref().and_then(|fetched| fetched.found.as_ref().ok());
    let groups = found.into_iter().flat_map(|found| &found.groups);
    let leader = |group: &Group| {
        let leader = leader_or_reason(group).ok();
        json!({
            "role": group.role.as_str(),
            "raft": !group.elsewhere,
            "leader": leader.map(|leader| leader.node.as_str()),
            "term": leader.map(|leader| format_u64(leader.term)),
        })
    };
    groups.map(leader).collect()
}

/// Returns the JSON for one view: `null` if it was not fetched, or the error if fetching failed.
fn section_json<T>(fetched: Option<&Fetched<T>>, document: fn(&T) -> Document) -> Value {
    match fetched.map(|fetched| &fetched.found) {
        None => Value::Null,
        Some(Ok(found)) => merge_objects(document(found).fields, json!({"error": null})),
        Some(Err(failure)) => json!({"items": null, "error": failure.fault.message}),
    }
}

/// Merges the fields of each value in `more` into the corresponding item of `list`.
fn with_extra_fields(mut list: Document, more: impl Iterator<Item = Value>) -> Document {
    let items = list.fields.get_mut("items").and_then(Value::as_array_mut);
    for (item, more) in items.into_iter().flatten().zip(more) {
        *item = merge_objects(item.take(), more);
    }
    list
}

fn nodes_content(found: &Cluster, columns: &'static str) -> ViewContent {
    let document = nodes_document(found);
    let leads = |one: &Value| match one.get("leads").and_then(Value::as_bool) {
        Some(true) => Cell::State("yes".to_owned(), Severity::Good),
        _ => Cell::None,
    };
    let table = Table::from_documents(document.records(), columns)
        .fill("NODE", found.nodes.iter().map(|one| Cell::text(one.known.label())))
        .fill("STATE", found.nodes.iter().map(|one| cluster::state_cell(one.state())))
        .fill("LEADER", document.records().iter().map(leads))
        .fill("PROBLEMS", found.nodes.iter().map(|one| cluster::problems_cell(&one.problems())));
    ViewContent { table, notes: Vec::new() }
}

fn nodes_document(found: &Cluster) -> Document {
    let rows = found.groups.iter().flat_map(|group| {
        let leader = leader_or_reason(group).ok().map(|leader| leader.node.as_str());
        peers_of(group).into_iter().map(move |row| (group.role, (leader == Some(row.node), row)))
    });
    let rows: Vec<_> = rows.collect();
    let more = found.nodes.iter().map(|one| {
        let of_role = rows.iter().filter(|(role, _)| one.known.role.is_none_or(|its| its == *role));
        let raft = of_role.map(|(_, row)| row).find(|(_, row)| row.node == one.known.label());
        let status = raft.and_then(|(_, row)| row.status);
        json!({
            "leads": raft.is_some_and(|(leads, _)| *leads),
            "leader": status.and_then(|status| status.leader.as_deref()),
            "term": status.map(|status| format_u64(status.term)),
            "lag": raft.and_then(|(_, row)| row.lag),
            "connections": one.answer.as_ref().ok().map(|info| info.connections),
        })
    });
    with_extra_fields(ClusterStatus::from_replies(&found.nodes, &[]).document(), more)
}

fn locks_content(found: &Locks, columns: &'static str) -> ViewContent {
    let table = Table::from_documents(locks_document(found).records(), columns)
        .fill("MODE", found.items.iter().map(lock::mode_cell))
        .fill("OWNER", found.items.iter().map(lock::owners_cell));
    ViewContent { table, notes: truncation_note(found.more, "lock") }
}

fn truncation_note(more: bool, noun: &str) -> Vec<String> {
    let note = format!("the list is truncated: `dsctl {noun} list` shows all");
    more.then_some(note).into_iter().collect()
}

fn locks_document(found: &Locks) -> Document {
    lock::LockList::from_locks(&found.items, found.more, &found.holders).document()
}

fn queues_content(found: &Queues, columns: &'static str) -> ViewContent {
    let table = Table::from_documents(queues_document(found).records(), columns)
        .fill("STATE", found.items.iter().map(|one| queues::state_cell(one.paused.as_deref())));
    ViewContent { table, notes: truncation_note(found.more, "queue") }
}

fn queues_document(found: &Queues) -> Document {
    let owner = |one: &Stats| json!({"owner": found.owners.get(&one.queue)});
    let list =
        queues::QueueList::from_stats(&found.items, found.more, Some(&found.rates)).document();
    with_extra_fields(list, found.items.iter().map(owner))
        .with_fields(json!({"store": found.store}))
}

fn caches_content(found: &Caches, columns: &'static str) -> ViewContent {
    let table = Table::from_documents(caches_document(found).records(), columns)
        .fill("NODE", found.nodes.iter().map(|one| Cell::text(one.known.label())))
        .fill("STATE", found.nodes.iter().map(|one| caches::up_cell(one.answer.is_ok())));
    ViewContent { table, notes: caches::CacheStatsList::notes(&found.nodes) }
}

fn caches_document(found: &Caches) -> Document {
    caches::CacheStatsList::from_replies(&found.nodes, Some(&found.rates)).document()
}
