//! `cache inspect`.

use clap::Args;
use dsync::api::{CacheReply, KeyRequest};
use dsync::cache::{Inspected, LineView, LongKey as Key};
use dsync_core::cache::collection::Kind;
use dsync_core::cache::elements::{Contents, Page};
use schemars::JsonSchema;
use serde::Serialize;

use super::elements::{CacheElement, element_table};
use super::service::send_request;
use crate::view::{Cell, Look, Severity, Table, View, join_with_commas};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, human, parse};

/// Show a key's type and version, which nodes can read it by themselves, and a collection's elements
///
/// A Redis hash, set, sorted set or list is shown 50 elements at a time. The table shortens long
/// elements, and -o json has their first 4096 bytes. Inspecting a key does not count as reading it.
/// The nodes answer at different times, so this is not a consistent snapshot.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl cache inspect user/17\n  dsctl cache inspect queue:default --cursor 50"
)]
pub struct Inspect {
    /// The key
    #[arg(value_parser = parse::key)]
    #[param(path)]
    pub key: Key,
    /// Where the page of elements begins: the cursor that the previous page names, or a position in a
    /// list or sorted set
    #[arg(long, value_name = "CURSOR", allow_negative_numbers = true)]
    pub cursor: Option<u64>,
}

impl Operation for Inspect {
    const ROUTE: Route = Route::get("/v1/cache/inspect/{name}");
    type Answer = CacheInspection;

    async fn run(self, backend: &dyn Backend) -> Result<CacheInspection> {
        let read =
            |reply| if let CacheReply::Inspected(found) = reply { Some(found) } else { None };
        let found =
            send_request(backend, KeyRequest::Inspect { key: self.key.clone() }, read).await?;
        let inspection = |found| CacheInspection::from_inspected(&self.key, found);
        if found.reply.memory.is_none() {
            return Ok(inspection(found.reply));
        }
        let (key, cursor) = (self.key.clone(), self.cursor.unwrap_or(0));
        let read = |reply| if let CacheReply::Elements(it) = reply { Some(it) } else { None };
        Ok(match send_request(backend, KeyRequest::Elements { key, cursor }, read).await?.reply {
            Contents::String => inspection(found.reply),
            Contents::Collection(page) => inspection(found.reply).with_page(&page),
            // A busy queue often becomes empty between the two requests.
            Contents::Missing => inspection(Inspected {
                memory: None,
                ttl_ms: None,
                tags: Vec::new(),
                ..found.reply
            }),
        })
    }
}

/// A key at the leader and at each node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheInspection {
    key: String,
    /// The version of the key at the leader.
    version: Option<Long>,
    /// Size of the value, or of the elements of a collection.
    bytes: Option<u64>,
    /// Time until the key expires.
    ttl_ms: Option<u64>,
    tags: Vec<String>,
    lines: Vec<CacheLine>,
    /// `string`, or the type of a Redis collection: `hash`, `set`, `zset` or `list`.
    #[serde(rename = "type")]
    type_name: Option<&'static str>,
    /// Number of elements, if the key holds a collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    length: Option<usize>,
    /// One page of the elements, if the key holds a collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    elements: Option<Vec<CacheElement>>,
    /// The `cursor` of the next page, if more elements follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_cursor: Option<Long>,
    #[serde(skip)]
    collection: Option<Kind>,
}

/// The key in the replica of one node.
#[derive(Debug, Serialize, JsonSchema)]
struct CacheLine {
    node: String,
    /// `S` if the node has a lease to read its replica, `I` if it reads at the leader.
    state: Option<&'static str>,
    version: Option<Long>,
    /// How much longer the node may serve reads from its replica.
    lease_ms: Option<u64>,
    /// Why the node did not answer.
    error: Option<String>,
}

impl CacheLine {
    fn from_report((node, line): (String, std::result::Result<LineView, String>)) -> Self {
        let error = line.as_ref().err().cloned();
        let line = line.ok();
        Self {
            node,
            version: line.as_ref().and_then(|line| line.version).map(Long),
            lease_ms: line.as_ref().and_then(|line| line.lease_ms),
            state: line.map(|line| if line.lease_ms.is_some() { "S" } else { "I" }),
            error,
        }
    }

    fn state_cell(&self) -> Cell {
        match (&self.error, self.state.unwrap_or_default()) {
            (Some(why), _) => Cell::State(format!("down: {why}"), Severity::Bad),
            (None, state @ "S") => Cell::State(state.to_owned(), Severity::Good),
            (None, state) => Cell::text(state),
        }
    }
}

impl CacheInspection {
    /// Builds the answer from the state of `key` that the nodes reported.
    pub fn from_inspected(key: &Key, found: Inspected) -> Self {
        Self {
            key: key.to_string(),
            version: found.memory.map(|(version, _)| Long(version)),
            bytes: found.memory.map(|(_, bytes)| bytes),
            ttl_ms: found.ttl_ms,
            tags: found.tags,
            lines: found.lines.into_iter().map(CacheLine::from_report).collect(),
            type_name: found.memory.map(|_| "string"),
            length: None,
            elements: None,
            next_cursor: None,
            collection: None,
        }
    }

    /// Adds a page of the collection that the key holds.
    #[must_use]
    pub fn with_page(self, page: &Page) -> Self {
        Self {
            bytes: Some(page.bytes),
            type_name: Some(page.kind.as_str()),
            length: Some(page.length),
            elements: Some(page.elements.iter().map(CacheElement::from).collect()),
            next_cursor: page.next.map(Long),
            collection: Some(page.kind),
            ..self
        }
    }

    fn describe_stored_value(&self) -> String {
        let key = &self.key;
        let Some((Long(version), bytes)) = self.version.zip(self.bytes) else {
            return format!("{key} does not exist");
        };
        let ttl = self.ttl_ms.map_or_default(|ms| format!(", expires in {}", human::ms(ms)));
        let tags = match self.tags.as_slice() {
            [] => String::new(),
            tags => format!(", tags {}", join_with_commas(tags.iter().map(String::as_str))),
        };
        let collection = self.collection.zip(self.length);
        let collection = collection
            .map_or_default(|(kind, length)| format!("{} of length {length}, ", kind.as_str()));
        format!("{key}: {collection}version {version}, {}{ttl}{tags}", human::bytes(bytes))
    }
}

const STATE_LABELS: &[(&str, &str)] = &[("S", "own replica"), ("I", "leader")];

impl Answer for CacheInspection {
    const KIND: &'static str = "CacheInspection";

    fn view(&self) -> View {
        let document = self.document();
        let columns = "NODE:node,STATE,VERSION:version,LEASE:lease_ms";
        let table = Table::from_documents(document.array_field("lines"), columns)
            .fill("STATE", self.lines.iter().map(CacheLine::state_cell))
            .style_columns("STATE", Look::Headed("READS FROM"))
            .style_columns("STATE", Look::Worded(STATE_LABELS));
        let mut view = View::from(document).note(self.describe_stored_value()).table(table);
        if let Some((kind, elements)) = self.collection.zip(self.elements.as_deref()) {
            view = view.table(element_table(kind, elements));
        }
        if let Some(Long(cursor)) = self.next_cursor {
            view = view.note(format!("more elements follow: --cursor {cursor}"));
        }
        view.with_name_field("key")
    }
}
