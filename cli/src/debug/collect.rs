//! Collects data from all nodes in parallel. What does not answer in time is listed as missing.

use std::time::Duration;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, CacheStats, LogLevel, NodeInfo, QueueReply,
    QueueRequest,
};
use dsync_core::node::Role;
use dsync_core::queue::{Query, QueryResult};
use dsync_core::{Code, Fault};
use dsync_ops::cache::{CacheStatsList, CacheView};
use dsync_ops::cluster::survey::node_infos;
use dsync_ops::doctor::DoctorReport;
use dsync_ops::documents::Document;
use dsync_ops::logs::source::{LogFilter, Source};
use dsync_ops::logs::{Kind, Logged};
use dsync_ops::node::{NodeDetails, NodeRef, NodeReply, NodeRoute};
use dsync_ops::queue::{QueueList, QueueRing};
use dsync_ops::raft::RaftDetails;
use dsync_ops::{Answer as _, Backend as _, Error};
use futures::future::join_all;
use serde_json::{Value, json};

use crate::ctx::{Ctx, unexpected};
use crate::doctor;
use crate::error::{Failure, Result};
use crate::survey::client;

use super::masked::masked;

/// Timeout of one request. A node may need up to a second to ask another one.
const EACH: Duration = Duration::from_millis(1_300);
/// Maximum number of queues whose counts are collected.
const QUEUES: u32 = 1_000;

type Answer<T> = std::result::Result<T, Fault>;

/// The collected data.
#[derive(Debug, Default)]
pub(super) struct Collected {
    /// Names and contents.
    pub(super) files: Vec<(String, Vec<u8>)>,
    /// Nodes that answered.
    pub(super) nodes: Vec<String>,
    /// What is missing, with the reason.
    pub(super) missing: Vec<(String, String)>,
}

impl Collected {
    pub(super) fn text(&mut self, name: &str, text: String) {
        self.files.push((name.to_owned(), text.into_bytes()));
    }

    /// Adds a document with its secrets masked.
    fn document(&mut self, name: &str, document: Value) {
        let text = serde_json::to_string_pretty(&masked(document)).unwrap_or_default();
        self.text(name, text + "\n");
    }

    /// Adds an answer, or the reason why there is none.
    fn answer<T>(&mut self, name: &str, answer: Answer<T>, of: impl FnOnce(T) -> Value) {
        match answer {
            Ok(answer) => self.document(name, of(answer)),
            // Its store is Redis, so it has no Raft status.
            Err(fault) if fault.code == Code::WrongRole => {}
            Err(fault) => self.missing.push((name.to_owned(), fault.message)),
        }
    }

    fn lines(&mut self, name: &str, answer: Answer<Vec<Logged>>) {
        match answer {
            Ok(lines) => {
                let lines = lines.iter().map(|one| masked(one.fields()).to_string() + "\n");
                self.text(name, lines.collect());
            }
            Err(fault) => self.missing.push((name.to_owned(), fault.message)),
        }
    }
}

/// Collects the doctor's report, the data of every node, and that of the services.
///
/// # Errors
/// No node answers.
pub(super) async fn all(ctx: &Ctx) -> Result<Collected> {
    let (report, of_nodes) = tokio::join!(doctor::report(ctx), nodes(ctx));
    let mut collected = of_nodes?;
    collected.document("doctor.json", DoctorReport::of(&report).document().whole());
    Ok(collected)
}

async fn nodes(ctx: &Ctx) -> Result<Collected> {
    let mut collected = Collected::default();
    let mut met: Vec<(NodeRef, NodeInfo)> = Vec::new();
    let mut last = None;
    for NodeReply { known, answer } in node_infos(ctx).await? {
        match answer {
            Ok(info) => met.push((known, info)),
            Err(fault) => {
                if collected.missing.iter().all(|(node, _)| node != known.label()) {
                    collected.missing.push((known.label().to_owned(), fault.message.clone()));
                }
                last = Some(fault);
            }
        }
    }
    if let (true, Some(fault)) = (met.is_empty(), last) {
        return Err(
            Failure::from(fault).hint("run `dsctl doctor cluster health` to find the cause")
        );
    }
    let once = met.iter().filter(|(_, info)| !info.has_all_roles() || info.role == Role::Lock);
    collected.nodes = once.clone().map(|(_, info)| info.node.clone()).collect();
    let versions = once.map(|(_, info)| json!({"node": info.node, "version": info.version}));
    let versions: Vec<Value> = versions.collect();
    let own = crate::version::VERSION;
    collected.document("versions.json", json!({"dsctl": own, "nodes": versions}));
    let (each, ()) = tokio::join!(
        join_all(met.iter().map(|(known, info)| node(ctx, known, info))),
        services(ctx, &met, &mut collected),
    );
    for one in each {
        collected.files.extend(one.files);
        collected.missing.extend(one.missing);
    }
    Ok(collected)
}

/// One node.
async fn node(ctx: &Ctx, known: &NodeRef, info: &NodeInfo) -> Collected {
    let way = ctx.route_to(known);
    let (mut log, mut events) = (Source::of(known, ctx), Source::of(known, ctx));
    let wanted = |kind| LogFilter { level: LogLevel::Trace, kind };
    let (raft, around, log, events) = tokio::join!(
        ask(ctx, &way, AdminRequest::RaftStatus),
        ask(ctx, &way, AdminRequest::Surroundings { writes: false }),
        log.lines(wanted(Kind::Lines), Duration::ZERO, ctx),
        events.lines(wanted(Kind::Events), Duration::ZERO, ctx),
    );
    let role = if info.has_all_roles() { format!("/{}", info.role) } else { String::new() };
    let folder = format!("nodes/{}{role}", file_name(&info.node));
    let mut one = Collected::default();
    one.document(&format!("{folder}/info.json"), NodeDetails::of(info).document().whole());
    one.answer(&format!("{folder}/raft.json"), raft, of_reply);
    one.answer(&format!("{folder}/around.json"), around, of_reply);
    one.lines(&format!("{folder}/log.jsonl"), log);
    one.lines(&format!("{folder}/events.jsonl"), events);
    one
}

async fn ask(ctx: &Ctx, way: &NodeRoute, request: AdminRequest) -> Answer<AdminReply> {
    ctx.admin_within(way, request, EACH).await.map(|served| served.reply).map_err(Error::into_fault)
}

fn of_reply(reply: AdminReply) -> Value {
    match reply {
        AdminReply::Raft(status) => RaftDetails::of(*status).document().whole(),
        AdminReply::Surroundings(around) => serde_json::to_value(around).unwrap_or_default(),
        _ => Value::Null,
    }
}

/// A NODE_ID as part of a file name.
fn file_name(node: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let name: String = node.chars().map(|c| if plain(c) { c } else { '_' }).collect();
    if name.starts_with('.') { format!("_{name}") } else { name }
}

/// Data of the queue service and the cache, if the cluster has them.
async fn services(ctx: &Ctx, met: &[(NodeRef, NodeInfo)], to: &mut Collected) {
    let has = |role| met.iter().any(|(_, info)| info.role == role);
    if has(Role::Queue) {
        let query = Query::Queues { prefix: String::new(), after: None, limit: QUEUES };
        let (queues, ring) = tokio::join!(
            queue(ctx, QueueRequest::Read(query)),
            queue(ctx, QueueRequest::Ring { queue: None })
        );
        to.answer("queues.json", queues, |document| document.whole());
        to.answer("ring.json", ring, |document| document.whole());
    }
    if has(Role::Cache) {
        let nodes = met.iter().filter(|(_, info)| info.role == Role::Cache);
        let (view, stats) = tokio::join!(
            cache_view(ctx),
            join_all(nodes.map(|(known, _)| cache_stats(ctx, known)))
        );
        to.answer("cache.json", view, |document| document.whole());
        let lookups = dsync_ops::cache::Stats::lookups(ctx, &stats).await;
        let stats = CacheStatsList::of(&stats, None).with_lookups(&lookups);
        to.document("cache-stats.json", stats.document().whole());
    }
}

async fn queue(ctx: &Ctx, request: QueueRequest) -> Answer<Document> {
    let answer = ctx.client().queue(request, ctx.options(EACH, None)).await?;
    match answer.result? {
        QueueReply::Seen { seen: QueryResult::Queues { items, more }, .. } => {
            Ok(QueueList::of(&items, more, None).document())
        }
        QueueReply::Ring(ring) => Ok(QueueRing::of(ring, None).document()),
        _ => Err(unexpected(&answer.served_by).fault),
    }
}

async fn cache_view(ctx: &Ctx) -> Answer<Document> {
    let answer = ctx.client().cache(CacheRequest::View, ctx.options(EACH, None)).await?;
    match answer.result? {
        CacheReply::View(view) => Ok(CacheView::of(view).document()),
        _ => Err(unexpected(&answer.served_by).fault),
    }
}

async fn cache_stats(ctx: &Ctx, known: &NodeRef) -> NodeReply<CacheStats> {
    let way = ctx.route_to(known);
    let asked = async {
        let options = ctx.options(EACH, way.target.clone());
        let answer = client(ctx, &way).cache(CacheRequest::Stats, options).await?;
        match answer.result? {
            CacheReply::Stats(stats) => Ok(*stats),
            _ => Err(unexpected(&answer.served_by).fault),
        }
    };
    NodeReply { answer: asked.await, known: known.clone() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_node_names_no_other_folder() {
        let name = super::file_name;
        assert_eq!(name("node-lock_1.a"), "node-lock_1.a");
        assert_eq!((name("../x"), name("..")), ("_.._x".to_owned(), "_..".to_owned()));
    }
}
