//! `cache view`: which nodes form the cache.

use clap::Args;
use dsync::api::{CacheReply, CacheRequest, KeyRequest};
use dsync::cache::{ViewMember, ViewReport};
use dsync_core::config::Store;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::view::{self, Cell, Look, Section, Severity, Table};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route};

/// Show which nodes form the cache
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache view")]
pub struct View;

impl Operation for View {
    const ROUTE: Route = Route::get("/v1/cache/view");
    type Answer = CacheView;

    async fn run(self, backend: &dyn Backend) -> Result<CacheView> {
        let read = |reply| if let CacheReply::View(view) = reply { Some(view) } else { None };
        let view =
            CacheView::from_report(send_request(backend, CacheRequest::View, read).await?.reply);
        // Only nodes that read from their replica count lookups, so a successful request identifies
        // them.
        let counts = |reply| if let CacheReply::Lookups(counts) = reply { counts } else { None };
        let reads_replicas = view.store == Store::Raft.as_str()
            && send_request(backend, KeyRequest::Lookups, counts).await.is_ok();
        Ok(CacheView { reads_replicas, ..view })
    }
}

/// The nodes that form the cache, as one of them sees it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheView {
    items: Vec<CacheViewMember>,
    /// The version of the membership, which increases whenever a node joins or leaves.
    epoch: Long,
    /// Nodes that were excluded because they stopped answering.
    silent: Vec<String>,
    /// `raft` or `redis`.
    store: String,
    /// Whether the node that answered is serving keys.
    serving: bool,
    /// Remaining membership lease of the node that answered.
    lease_ms: Option<u64>,
    /// Whether the homes are only nominal.
    #[serde(skip)]
    reads_replicas: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct CacheViewMember {
    node: String,
    address: String,
    /// A number that increases with every start of the node.
    incarnation: Long,
    /// Number of partitions whose home is this node.
    partitions: u32,
    live: bool,
}

impl CacheView {
    /// Builds the answer from a node's report of the cache membership.
    pub fn from_report(report: ViewReport) -> Self {
        let ViewReport { epoch, members, silent, store, serving, lease_ms } = report;
        let member = |ViewMember { node, address, incarnation, partitions, live }| {
            CacheViewMember { node, address, incarnation: Long(incarnation), partitions, live }
        };
        let items = members.into_iter().map(member).collect();
        Self { items, epoch: Long(epoch), silent, store, serving, lease_ms, reads_replicas: false }
    }

    fn summary(&self) -> String {
        let summary = format!("epoch {}, store {}", self.epoch.0, self.store);
        match self.epoch {
            Long(0) => "no cache view exists yet".to_owned(),
            _ if self.serving => summary,
            _ if self.lease_ms.is_some() => {
                format!("{summary}; the node that answered waits until earlier leases have expired")
            }
            _ => format!("{summary}; the node that answered is not a member of the cache"),
        }
    }
}

impl Answer for CacheView {
    const KIND: &'static str = "CacheView";
    const ITEM_KIND: Option<&'static str> = Some("CacheViewMember");

    fn view(&self) -> view::View {
        let document = self.document();
        let columns =
            "NODE:node,ADDRESS:address,INCARNATION:incarnation,HOME OF:partitions,LIVE:live";
        let mut table = Table::from_documents(document.records(), columns);
        for node in &self.silent {
            // If an excluded node is also a member, it has restarted, and only its previous run is
            // excluded.
            let state = if self.items.iter().any(|member| member.node == *node) {
                Cell::State("an earlier run, excluded".to_owned(), Severity::Plain)
            } else {
                Cell::State("excluded".to_owned(), Severity::Bad)
            };
            table.push_row([Cell::text(node), Cell::None, Cell::None, Cell::Number(0), state]);
        }
        let mut view = view::View::from(document).table(table.clone());
        if self.reads_replicas {
            let table = table.style_columns("HOME OF", Look::Hidden);
            view = view.with_terminal_sections(vec![Section::Table(table)]);
        }
        view.note(self.summary()).with_name_field("node")
    }
}
