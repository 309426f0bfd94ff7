//! `cache view`: which nodes form the cache.

use clap::Args;
use dsync::api::{CacheReply, CacheRequest};
use dsync::cache::{ViewMember, ViewReport};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::view::{self, Cell, Severity, Table};
use crate::{Answer, Backend, Operation, Parameters, Result, Route};

/// Show which nodes form the cache, and whether each may read its replica
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache view")]
pub struct View;

impl Operation for View {
    const ROUTE: Route = Route::get("/v1/cache/view");
    type Answer = CacheView;

    async fn run(self, backend: &dyn Backend) -> Result<CacheView> {
        let read = |reply| if let CacheReply::View(view) = reply { Some(view) } else { None };
        Ok(CacheView::from_report(send_request(backend, CacheRequest::View, read).await?.reply))
    }
}

/// The members of the cache's Raft group, as one of them sees them.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheView {
    items: Vec<CacheViewMember>,
    /// Whether the node that answered is serving keys.
    serving: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct CacheViewMember {
    node: String,
    address: String,
    /// Whether the node answers.
    live: bool,
    /// How much longer the node may read its replica; `null` if it may not.
    lease_ms: Option<u64>,
}

impl CacheViewMember {
    fn reads_cell(&self) -> Cell {
        match (self.live, self.lease_ms) {
            (false, _) => Cell::None,
            (true, Some(_)) => Cell::State("own replica".to_owned(), Severity::Good),
            (true, None) => Cell::text("leader"),
        }
    }
}

impl CacheView {
    /// Builds the answer from a node's report of the members.
    pub fn from_report(report: ViewReport) -> Self {
        let member = |ViewMember { node, address, live, lease_ms }| CacheViewMember {
            node,
            address,
            live,
            lease_ms,
        };
        Self { items: report.members.into_iter().map(member).collect(), serving: report.serving }
    }
}

impl Answer for CacheView {
    const KIND: &'static str = "CacheView";
    const ITEM_KIND: Option<&'static str> = Some("CacheViewMember");

    fn view(&self) -> view::View {
        let document = self.document();
        let columns = "NODE:node,ADDRESS:address,LIVE:live,READS FROM,LEASE:lease_ms";
        let table = Table::from_documents(document.records(), columns)
            .fill("READS FROM", self.items.iter().map(CacheViewMember::reads_cell));
        let view = view::View::from(document).table(table).with_name_field("node");
        if self.serving {
            return view;
        }
        view.note("the node that answered does not serve keys: `dsctl doctor` tells why")
    }
}
