//! Collects data from all nodes in parallel. Anything that does not arrive in time is listed as
//! missing.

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

use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::doctor;
use crate::error::{Failure, Result};
use crate::survey::client_for_route;

use super::masked::mask_secrets;
use super::redact;

/// Timeout of one request. A node may need up to a second to ask another one.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_300);
/// Maximum number of queues whose counts are collected.
const QUEUES_MAX: u32 = 1_000;

type Answer<T> = std::result::Result<T, Fault>;

/// The data that was collected for a debug bundle.
#[derive(Debug, Default)]
pub(super) struct Collected {
    /// The name and contents of each file in the bundle.
    pub(super) files: Vec<(String, Vec<u8>)>,
    /// The nodes that answered the requests for the bundle.
    pub(super) nodes: Vec<String>,
    /// The items that could not be collected, each with the reason.
    pub(super) missing: Vec<(String, String)>,
}

impl Collected {
    pub(super) fn add_text_file(&mut self, name: &str, text: String) {
        self.files.push((name.to_owned(), text.into_bytes()));
    }

    /// Adds a document with its secrets masked.
    fn add_document(&mut self, name: &str, document: Value) {
        let text = serde_json::to_string_pretty(&mask_secrets(redact::document(document)))
            .unwrap_or_default();
        self.add_text_file(name, text + "\n");
    }

    /// Adds a node's answer to the bundle as a document, or records why the answer is missing.
    fn add_answer<T>(&mut self, name: &str, answer: Answer<T>, of: impl FnOnce(T) -> Value) {
        match answer {
            Ok(answer) => self.add_document(name, of(answer)),
            // The node stores its data in Redis, so it has no Raft status.
            Err(fault) if fault.code == Code::WrongRole => {}
            Err(fault) => self.missing.push((name.to_owned(), fault.message)),
        }
    }

    fn add_log_lines(&mut self, name: &str, answer: Answer<Vec<Logged>>) {
        match answer {
            Ok(lines) => {
                let lines = lines
                    .iter()
                    .map(|one| mask_secrets(redact::log_line(one.fields())).to_string() + "\n");
                self.add_text_file(name, lines.collect());
            }
            Err(fault) => self.missing.push((name.to_owned(), fault.message)),
        }
    }
}

/// Collects the doctor's report, the data of every node, and that of the services.
///
/// # Errors
/// Fails if no node responds.
pub(super) async fn all(ctx: &Ctx) -> Result<Collected> {
    let (report, of_nodes) = tokio::join!(
        doctor::diagnose_without_writes(ctx, redact::observations),
        collect_from_all_nodes(ctx)
    );
    let mut collected = of_nodes?;
    collected
        .add_document("doctor.json", DoctorReport::from_report(&report).document().complete_json());
    Ok(collected)
}

async fn collect_from_all_nodes(ctx: &Ctx) -> Result<Collected> {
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
    collected.add_document("versions.json", json!({"dsctl": own, "nodes": versions}));
    let (each, ()) = tokio::join!(
        join_all(met.iter().map(|(known, info)| collect_from_node(ctx, known, info))),
        collect_service_data(ctx, &met, &mut collected),
    );
    for one in each {
        collected.files.extend(one.files);
        collected.missing.extend(one.missing);
    }
    Ok(collected)
}

/// Collects the information, Raft status, environment, log and events of one node.
async fn collect_from_node(ctx: &Ctx, known: &NodeRef, info: &NodeInfo) -> Collected {
    let way = ctx.route_to(known);
    let (mut log, mut events) = (Source::from_node(known, ctx), Source::from_node(known, ctx));
    let wanted = |kind| LogFilter { level: LogLevel::Trace, kind };
    let (raft, around, log, events) = tokio::join!(
        send_admin_request(ctx, &way, AdminRequest::RaftStatus),
        send_admin_request(ctx, &way, AdminRequest::Surroundings { writes: false }),
        log.fetch_new_lines(wanted(Kind::Lines), Duration::ZERO, ctx),
        events.fetch_new_lines(wanted(Kind::Events), Duration::ZERO, ctx),
    );
    let role = if info.has_all_roles() { format!("/{}", info.role) } else { String::new() };
    let folder = format!("nodes/{}{role}", file_name(&info.node));
    let mut one = Collected::default();
    one.add_document(
        &format!("{folder}/info.json"),
        NodeDetails::from_info(info).document().complete_json(),
    );
    one.add_answer(&format!("{folder}/raft.json"), raft, admin_reply_to_json);
    one.add_answer(&format!("{folder}/around.json"), around, admin_reply_to_json);
    one.add_log_lines(&format!("{folder}/log.jsonl"), log);
    one.add_log_lines(&format!("{folder}/events.jsonl"), events);
    one
}

async fn send_admin_request(
    ctx: &Ctx,
    way: &NodeRoute,
    request: AdminRequest,
) -> Answer<AdminReply> {
    ctx.admin_within(way, request, REQUEST_TIMEOUT)
        .await
        .map(|served| served.reply)
        .map_err(Error::into_fault)
}

fn admin_reply_to_json(reply: AdminReply) -> Value {
    match reply {
        AdminReply::Raft(status) => RaftDetails::from_status(*status).document().complete_json(),
        AdminReply::Surroundings(around) => serde_json::to_value(around).unwrap_or_default(),
        _ => Value::Null,
    }
}

/// Converts a NODE_ID into a safe file name.
fn file_name(node: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let name: String = node.chars().map(|c| if plain(c) { c } else { '_' }).collect();
    if name.starts_with('.') { format!("_{name}") } else { name }
}

/// Collects data about the queues and the cache, if the cluster has those roles.
async fn collect_service_data(ctx: &Ctx, met: &[(NodeRef, NodeInfo)], to: &mut Collected) {
    let has = |role| met.iter().any(|(_, info)| info.role == role);
    if has(Role::Queue) {
        let query = Query::Queues { prefix: String::new(), after: None, limit: QUEUES_MAX };
        let (queues, ring) = tokio::join!(
            fetch_queue_document(ctx, QueueRequest::Read(query)),
            fetch_queue_document(ctx, QueueRequest::Ring { queue: None })
        );
        to.add_answer("queues.json", queues, |document| document.complete_json());
        to.add_answer("ring.json", ring, |document| document.complete_json());
    }
    if has(Role::Cache) {
        let nodes = met.iter().filter(|(_, info)| info.role == Role::Cache);
        let (view, stats) = tokio::join!(
            fetch_cache_view(ctx),
            join_all(nodes.map(|(known, _)| fetch_cache_stats(ctx, known)))
        );
        to.add_answer("cache.json", view, |document| document.complete_json());
        let stats = CacheStatsList::from_replies(&stats, None);
        to.add_document("cache-stats.json", stats.document().complete_json());
    }
}

async fn fetch_queue_document(ctx: &Ctx, request: QueueRequest) -> Answer<Document> {
    let answer = ctx.client().queue(request, ctx.call_options(REQUEST_TIMEOUT, None)).await?;
    match answer.result? {
        QueueReply::Seen { seen: QueryResult::Queues { items, more }, .. } => {
            Ok(QueueList::from_stats(&items, more, None).document())
        }
        QueueReply::Ring(ring) => Ok(QueueRing::from_ring(ring, None).document()),
        _ => Err(unexpected_reply_failure(&answer.served_by).fault),
    }
}

async fn fetch_cache_view(ctx: &Ctx) -> Answer<Document> {
    let answer =
        ctx.client().cache(CacheRequest::View, ctx.call_options(REQUEST_TIMEOUT, None)).await?;
    match answer.result? {
        CacheReply::View(view) => Ok(CacheView::from_report(view).document()),
        _ => Err(unexpected_reply_failure(&answer.served_by).fault),
    }
}

async fn fetch_cache_stats(ctx: &Ctx, known: &NodeRef) -> NodeReply<CacheStats> {
    let way = ctx.route_to(known);
    let asked = async {
        let options = ctx.call_options(REQUEST_TIMEOUT, way.target.clone());
        let answer = client_for_route(ctx, &way).cache(CacheRequest::Stats, options).await?;
        match answer.result? {
            CacheReply::Stats(stats) => Ok(*stats),
            _ => Err(unexpected_reply_failure(&answer.served_by).fault),
        }
    };
    NodeReply { answer: asked.await, known: known.clone() }
}

#[cfg(test)]
mod tests {
    #[test]
    fn node_ids_cannot_escape_the_bundle_directory() {
        let name = super::file_name;
        assert_eq!(name("node-lock_1.a"), "node-lock_1.a");
        assert_eq!((name("../x"), name("..")), ("_.._x".to_owned(), "_..".to_owned()));
    }
}
