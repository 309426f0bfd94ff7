//! `cache lost`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use dsync::api::{CacheReply, CacheRequest, LostKey};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{
    no_cache_node_error, query_all_nodes, send_request_to_node, unreachable_nodes,
};
use crate::node::{NodeRef, NodeReply, UnreachableNode};
use crate::view::{Cell, Table, View};
use crate::{Answer, Backend, Error, Long, Operation, Parameters, Result, Route, Verdict, human};

/// List acknowledged changes that are lost or may be lost
///
/// With write-through, the default, there are none. Exit code 69 if a node did not answer: the
/// list may then be incomplete.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache lost")]
pub struct Lost;

/// One page of lost changes, and whether more follow.
type Page = (Vec<LostKey>, bool);

fn extract_page(reply: CacheReply) -> Option<Page> {
    if let CacheReply::Lost { items, more } = reply { Some((items, more)) } else { None }
}

/// Fetches the remaining pages of a node's lost changes, and returns them appended to `first`.
async fn fetch_remaining_pages(
    backend: &dyn Backend,
    node: &NodeRef,
    first: Page,
) -> Result<Vec<LostKey>> {
    let (mut all, mut more) = first;
    while more {
        let from = u64::try_from(all.len()).unwrap_or(u64::MAX);
        let items;
        (items, more) =
            send_request_to_node(backend, node, CacheRequest::Lost { from }, extract_page).await?;
        all.extend(items);
    }
    Ok(all)
}

impl Operation for Lost {
    const ROUTE: Route = Route::get("/v1/cache/lost");
    type Answer = CacheLostList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheLostList> {
        // The list can contain any key, so the caller needs access to all keys.
        backend.check_names(vec![""])?;
        let first = query_all_nodes(backend, CacheRequest::Lost { from: 0 }, extract_page).await?;
        let mut replies = Vec::new();
        for NodeReply { known, answer } in first {
            let answer = match answer {
                Ok(first) => {
                    fetch_remaining_pages(backend, &known, first).await.map_err(Error::into_fault)
                }
                Err(fault) => Err(fault),
            };
            replies.push(NodeReply { known, answer });
        }
        Ok(CacheLostList::from_replies(&replies, human::millis(human::since_1970())))
    }
}

/// Changes that were acknowledged and did not reach the backing store, oldest first.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheLostList {
    items: Vec<CacheLost>,
    /// The nodes that did not answer. They may know of further lost changes.
    unreachable: Vec<UnreachableNode>,
    #[serde(skip)]
    now_ms: u64,
    #[serde(skip)]
    has_nodes: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct CacheLost {
    key: String,
    version: Long,
    /// The node that had the change.
    node: String,
    /// When the loss was detected, in milliseconds since 1970.
    at_ms: u64,
    /// False if the change may have reached the store after all.
    certain: bool,
}

impl CacheLostList {
    /// Builds the answer from the replies of the nodes. `now_ms` is the current Unix time.
    pub fn from_replies(replies: &[NodeReply<Vec<LostKey>>], now_ms: u64) -> Self {
        let item = |one: &LostKey| CacheLost {
            key: one.key.to_string(),
            version: Long(one.version),
            node: one.node.clone(),
            at_ms: one.at_ms,
            certain: one.certain,
        };
        let items = merge_lost_keys(replies).into_iter().map(item).collect();
        Self {
            items,
            unreachable: UnreachableNode::all(unreachable_nodes(replies)),
            now_ms,
            has_nodes: !replies.is_empty(),
        }
    }
}

/// Merges the lost changes that the nodes reported, removes duplicates, and sorts them by time.
fn merge_lost_keys(replies: &[NodeReply<Vec<LostKey>>]) -> Vec<&LostKey> {
    let answers = replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let mut all: Vec<&LostKey> = answers.flatten().collect();
    all.sort_by(|a, b| (a.at_ms, &a.key, a.version).cmp(&(b.at_ms, &b.key, b.version)));
    // Several nodes may report the same lost change.
    let mut seen = BTreeSet::new();
    all.retain(|one| seen.insert((&one.key, one.version, &one.node, one.certain)));
    // A certain loss supersedes the possible losses of the same key and node, up to its version.
    let mut lost: BTreeMap<_, u64> = BTreeMap::new();
    for one in all.iter().filter(|one| one.certain) {
        let version = lost.entry((&one.key, &one.node)).or_default();
        *version = one.version.max(*version);
    }
    let known = |one: &LostKey| lost.get(&(&one.key, &one.node)).is_some_and(|v| *v >= one.version);
    all.retain(|one| one.certain || !known(one));
    all
}

impl Answer for CacheLostList {
    const KIND: &'static str = "CacheLostList";
    const ITEM_KIND: Option<&'static str> = Some("CacheLost");

    fn view(&self) -> View {
        let document = self.document();
        let ago = self.items.iter().map(|one| Cell::Ms(self.now_ms.saturating_sub(one.at_ms)));
        let columns = "KEY:key,VERSION:version,NODE:node,CERTAIN:certain,AGO";
        let table = Table::from_documents(document.records(), columns).fill("AGO", ago);
        let notes = self.unreachable.iter().map(|one| format!("{}: {}", one.node, one.error));
        notes.fold(View::from(document).table(table).with_name_field("key"), View::note)
    }

    fn verdict(&self) -> Verdict {
        if !self.has_nodes {
            return Verdict::Failed(no_cache_node_error());
        }
        if self.unreachable.is_empty() { Verdict::Done } else { Verdict::Incomplete }
    }
}
