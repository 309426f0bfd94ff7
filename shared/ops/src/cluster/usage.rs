//! `cluster usage`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest};
use dsync_core::work::usage::{ClientName, UsageReport};
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::survey::send_admin_request;
use crate::view::{Cell, Table, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, human};

/// Show who uses the most: clients, producers, key prefixes, large keys and slow scripts
///
/// Requests, jobs and runs are those of the last minute. The figures of prefixes are estimated from
/// a sample of the keys.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cluster usage")]
pub struct Usage;

impl Operation for Usage {
    const ROUTE: Route = Route::get("/v1/cluster/usage");
    type Answer = ClusterUsage;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterUsage> {
        let mut nodes = backend.nodes().await?;
        // The roles of a process share their clients.
        nodes.sort_by(|a, b| a.address.cmp(&b.address));
        nodes.dedup_by(|a, b| a.address == b.address);
        let asked = nodes.iter().map(|node| send_admin_request(backend, node, AdminRequest::Usage));
        let (mut reports, mut unreachable, mut failure) = (Vec::new(), Vec::new(), None);
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            if let Ok(AdminReply::Usage(report)) = reply {
                reports.push(*report);
            } else {
                unreachable.push(node.label().to_owned());
                failure = reply.err();
            }
        }
        match failure.filter(|_| reports.is_empty()) {
            Some(fault) => Err(Error::from(fault)),
            None => Ok(ClusterUsage::from_report(UsageReport::combine(reports), unreachable)),
        }
    }
}

/// The largest users of the cluster. Each list begins with the largest.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterUsage {
    /// The clients that are connected, or have sent a request in the last minute.
    clients: Vec<ClientUsage>,
    /// The clients that have pushed the most in the last minute, for each queue.
    producers: Vec<ProducerUsage>,
    /// The prefixes of the cache's keys that take the most memory, estimated from a sample.
    prefixes: Vec<PrefixUsage>,
    /// Keys of 64 KiB or more. One that was not written since the nodes started may be missing.
    keys: Vec<KeyUsage>,
    /// The scripts that have run for 5 ms or more in the last minute.
    scripts: Vec<ScriptUsage>,
    /// The nodes that did not answer. Their clients are missing.
    unreachable: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct UsageClient {
    /// The name that the client gives itself: its `CLIENT SETNAME`, library or user agent.
    name: Option<String>,
    /// Its IP address.
    address: String,
    /// `dsync`, `http` or `resp`.
    protocol: String,
    /// The name of its token.
    token: Option<String>,
}

impl From<ClientName> for UsageClient {
    fn from(ClientName { address, protocol, name, token }: ClientName) -> Self {
        Self { name: Some(name).filter(|name| !name.is_empty()), address, protocol, token }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
struct ClientUsage {
    #[serde(flatten)]
    client: UsageClient,
    /// Its open connections.
    connections: u64,
    /// Its subscriptions to channels and patterns.
    subscriptions: u64,
    /// Its requests in the last minute.
    requests: u64,
    /// The size of those requests.
    bytes: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ProducerUsage {
    #[serde(flatten)]
    client: UsageClient,
    /// Name of the queue.
    queue: String,
    /// The jobs that it has pushed, including refused ones.
    jobs: u64,
    /// The size of their payloads.
    bytes: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct PrefixUsage {
    prefix: String,
    /// The estimated number of keys.
    keys: u64,
    /// Their estimated memory.
    bytes: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct KeyUsage {
    key: String,
    /// `string`, `hash`, `list`, `set` or `zset`.
    r#type: String,
    /// Its memory.
    bytes: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ScriptUsage {
    /// The SHA-1 of the script, as in `EVALSHA`.
    sha: String,
    /// Its slow runs.
    runs: u64,
    /// Their total time.
    total_ms: u64,
}

impl ClusterUsage {
    /// Builds the answer from the combined reports of the nodes.
    pub fn from_report(report: UsageReport, unreachable: Vec<String>) -> Self {
        let clients = report.clients.into_iter().map(|it| ClientUsage {
            client: it.client.into(),
            connections: it.connections,
            subscriptions: it.subscriptions,
            requests: it.sent.count,
            bytes: it.sent.total,
        });
        let producers = report.producers.into_iter().map(|it| ProducerUsage {
            client: it.client.into(),
            queue: it.queue.into(),
            jobs: it.pushed.count,
            bytes: it.pushed.total,
        });
        let prefixes = report.prefixes.into_iter();
        let prefixes =
            prefixes.map(|it| PrefixUsage { prefix: it.prefix, keys: it.keys, bytes: it.bytes });
        let keys = report.keys.into_iter();
        let keys = keys.map(|it| KeyUsage { key: it.key, r#type: it.kind, bytes: it.bytes });
        let scripts = report.scripts.into_iter().map(|it| ScriptUsage {
            sha: it.digest,
            runs: it.runs.count,
            total_ms: it.runs.total / 1_000,
        });
        Self {
            clients: clients.collect(),
            producers: producers.collect(),
            prefixes: prefixes.collect(),
            keys: keys.collect(),
            scripts: scripts.collect(),
            unreachable,
        }
    }

    /// Returns a table of one list, whose column `SIZE` shows the field `bytes`.
    fn table(&self, list: &str, columns: &'static str) -> Table {
        let document = self.document();
        let rows = document.array_field(list);
        let size = |row: &serde_json::Value| {
            Cell::from_option(row.get("bytes").and_then(serde_json::Value::as_u64), |bytes| {
                Cell::text(human::bytes(bytes))
            })
        };
        Table::from_documents(rows, columns).fill("SIZE", rows.iter().map(size))
    }

    /// Returns the table of the clients.
    pub fn client_table(&self) -> Table {
        let columns = "CLIENT:name,ADDRESS:address,PROTOCOL:protocol,TOKEN:token,CONNS:connections,\
                       SUBS:subscriptions,REQUESTS/MIN:requests,SIZE";
        self.table("clients", columns)
    }

    /// Describes the largest producer, prefix and slow script, in a line each.
    pub fn headlines(&self) -> Vec<String> {
        let producer =
            self.producers.first().map(|ProducerUsage { client, queue, jobs, bytes }| {
                let (name, size) =
                    (client.name.as_deref().unwrap_or("a client"), human::bytes(*bytes));
                format!(
                    "largest producer: {name} at {}, {jobs} jobs/min ({size}) to {queue}",
                    client.address
                )
            });
        let prefix = self.prefixes.first().map(|PrefixUsage { prefix, keys, bytes }| {
            format!("largest prefix: {prefix:?}, about {keys} keys in {}", human::bytes(*bytes))
        });
        let script = self.scripts.first().map(|ScriptUsage { sha, runs, total_ms }| {
            format!("slowest script: {sha}, {runs} runs/min in {}", human::ms(*total_ms))
        });
        producer.into_iter().chain(prefix).chain(script).collect()
    }
}

impl Answer for ClusterUsage {
    const KIND: &'static str = "ClusterUsage";

    fn view(&self) -> View {
        let tables = [
            self.table(
                "producers",
                "PRODUCER:name,ADDRESS:address,TOKEN:token,QUEUE:queue,JOBS/MIN:jobs,SIZE",
            ),
            self.table("prefixes", "KEY PREFIX:prefix,KEYS:keys,SIZE"),
            self.table("keys", "LARGE KEY:key,TYPE:type,SIZE"),
            Table::from_documents(
                self.document().array_field("scripts"),
                "SLOW SCRIPT:sha,RUNS/MIN:runs,TIME:total_ms",
            ),
        ];
        let view = View::from(self.document()).table(self.client_table());
        let view = tables
            .into_iter()
            .filter(|table| !table.rows.is_empty())
            .fold(view, |view, table| view.note("").table(table));
        let missing = self.unreachable.iter().map(|node| format!("{node} does not answer"));
        missing
            .fold(view, View::note)
            .names(self.clients.iter().map(|it| it.client.address.clone()))
    }
}
