//! `cache inspect`.

use clap::Args;
use dsync::api::{CacheReply, KeyRequest};
use dsync::cache::{Inspected, LineView, LongKey as Key};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::view::{Cell, Look, Section, Severity, Table, View, join_with_commas};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, human, parse};

/// Show a key's version, and which nodes can read it by themselves
///
/// With Redis or write-back, this also shows the key's home and its directory entry. Nodes are
/// asked one after the other, so this is not a consistent snapshot. `-o name` prints the home.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache inspect user/17")]
pub struct Inspect {
    /// The key
    #[arg(value_parser = parse::key)]
    #[param(path)]
    pub key: Key,
}

impl Operation for Inspect {
    const ROUTE: Route = Route::get("/v1/cache/inspect/{name}");
    type Answer = CacheInspection;

    async fn run(self, backend: &dyn Backend) -> Result<CacheInspection> {
        let read =
            |reply| if let CacheReply::Inspected(found) = reply { Some(found) } else { None };
        let found =
            send_request(backend, KeyRequest::Inspect { key: self.key.clone() }, read).await?;
        Ok(CacheInspection::from_inspected(&self.key, found.reply))
    }
}

/// The home node and the copies of a key. A key that does not exist also has a home node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheInspection {
    key: String,
    /// The version of the key in the backing store.
    version: Option<Long>,
    /// Size of the value in the backing store.
    bytes: Option<u64>,
    /// Time until the key expires.
    ttl_ms: Option<u64>,
    tags: Vec<String>,
    /// The home node, which tracks the copies of the key.
    home: Option<String>,
    partition: u16,
    /// The version of the cache membership.
    epoch: Long,
    /// The state of the key at its home.
    directory: String,
    /// The nodes that have a copy.
    holders: Vec<String>,
    /// Number of requests that wait for the key at its home.
    waiting: u32,
    lines: Vec<CacheLine>,
}

/// The copy at one node.
#[derive(Debug, Serialize, JsonSchema)]
struct CacheLine {
    node: String,
    /// `S`: shared, `E`: exclusive, `M`: modified, `I`: no copy.
    state: Option<String>,
    version: Option<Long>,
    /// How much longer the node may serve reads from this copy.
    lease_ms: Option<u64>,
    /// Whether the lease of the copy has expired.
    lapsed: Option<bool>,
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
            lapsed: line.as_ref().map(|line| line.lapsed),
            state: line.map(|line| line.state),
            error,
        }
    }

    fn state_cell(&self) -> Cell {
        match (&self.error, self.lapsed, self.state.as_deref().unwrap_or_default()) {
            (Some(why), ..) => Cell::State(format!("down: {why}"), Severity::Bad),
            (None, Some(true), state) => Cell::State(format!("{state}, expired"), Severity::Bad),
            (None, _, state @ ("S" | "E" | "M")) => Cell::State(state.to_owned(), Severity::Good),
            (None, _, state) => Cell::text(state),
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
            home: found.home,
            partition: found.partition,
            epoch: Long(found.epoch),
            directory: found.directory,
            holders: found.holders,
            waiting: found.waiting,
            lines: found.lines.into_iter().map(CacheLine::from_report).collect(),
        }
    }

    fn describe_stored_value(&self) -> String {
        let key = &self.key;
        let Some((Long(version), bytes)) = self.version.zip(self.bytes) else {
            return format!("{key} does not exist");
        };
        let ttl =
            self.ttl_ms.map(|ms| format!(", expires in {}", human::ms(ms))).unwrap_or_default();
        let tags = match self.tags.as_slice() {
            [] => String::new(),
            tags => format!(", tags {}", join_with_commas(tags.iter().map(String::as_str))),
        };
        format!("{key}: version {version}, {}{ttl}{tags}", human::bytes(bytes))
    }

    /// Returns whether nodes read the key from their own replicas.
    ///
    /// With the directory, a node has a lease only if the key's home node tracks its copy, so a
    /// lease without a directory entry implies replicas.
    fn is_read_from_replicas(&self) -> bool {
        self.directory == "unused" && self.lines.iter().any(|line| line.lease_ms.is_some())
    }

    fn describe_home(&self) -> String {
        let place = format!("partition {}, epoch {}", self.partition, self.epoch.0);
        let Some(home) = &self.home else { return format!("the key has no home node ({place})") };
        let holders = match self.holders.as_slice() {
            [] => String::new(),
            holders => format!(" at {}", holders.join(",")),
        };
        let waiting = match self.waiting {
            0 => String::new(),
            1 => ", 1 waiting request".to_owned(),
            some => format!(", {some} waiting requests"),
        };
        format!("home {home} ({place}), directory: {}{holders}{waiting}", self.directory)
    }
}

const STATE_LABELS: &[(&str, &str)] = &[
    ("S", "shared"),
    ("E", "exclusive"),
    ("M", "modified"),
    ("I", "none"),
    ("S, expired", "shared, expired"),
    ("E, expired", "exclusive, expired"),
    ("M, expired", "modified, expired"),
];

impl Answer for CacheInspection {
    const KIND: &'static str = "CacheInspection";

    fn view(&self) -> View {
        let part = |line: &CacheLine| {
            if self.home.as_ref() == Some(&line.node) { Cell::text("home") } else { Cell::None }
        };
        let document = self.document();
        let columns = "NODE:node,PART,STATE,VERSION:version,LEASE:lease_ms";
        let table = Table::from_documents(document.array_field("lines"), columns)
            .fill("PART", self.lines.iter().map(part))
            .fill("STATE", self.lines.iter().map(CacheLine::state_cell))
            .style_columns("PART", Look::Headed("HOME"))
            .style_columns("PART", Look::Worded(&[("home", "yes")]))
            .style_columns("STATE", Look::Headed("COPY"))
            .style_columns("STATE", Look::Worded(STATE_LABELS));
        let view = View::from(document).note(self.describe_stored_value()).names(self.home.clone());
        let view = view.note(self.describe_home()).table(table.clone());
        if !self.is_read_from_replicas() {
            return view;
        }
        view.with_terminal_sections(vec![
            Section::Note(self.describe_stored_value()),
            Section::Note("every node with a lease reads the key from its own replica".to_owned()),
            Section::Table(table.style_columns("PART", Look::Hidden)),
        ])
    }
}
