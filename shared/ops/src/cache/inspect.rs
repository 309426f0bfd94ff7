//! `cache inspect`.

use clap::Args;
use dsync::api::{CacheReply, KeyRequest};
use dsync::cache::{Inspected, LineView, LongKey as Key};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::send_request;
use crate::view::{Cell, Look, Severity, Table, View, join_with_commas};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, human, parse};

/// Show a key's version, and which nodes can read it by themselves
///
/// The nodes answer at different times, so this is not a consistent snapshot.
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

/// A key at the leader and at each node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheInspection {
    key: String,
    /// The version of the key at the leader.
    version: Option<Long>,
    /// Size of the value.
    bytes: Option<u64>,
    /// Time until the key expires.
    ttl_ms: Option<u64>,
    tags: Vec<String>,
    lines: Vec<CacheLine>,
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
        View::from(document).note(self.describe_stored_value()).table(table).with_name_field("key")
    }
}
