//! `queue ring`.

use clap::Args;
use dsync::api::{self, QueueReply, QueueRequest};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use crate::view::View;
use crate::{Answer, Backend, Call, Error, Operation, Parameters, Result, Route, Served, parse};

/// Show which node is in charge of which queues
#[derive(Debug, Default, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue ring --key mails")]
pub struct Ring {
    /// Show only the node in charge of this queue
    #[arg(long, value_name = "QUEUE", value_parser = parse::name)]
    key: Option<Name>,
}

impl Ring {
    /// Fetches the partition ring from a queue node.
    pub async fn fetch(&self, backend: &dyn Backend) -> Result<api::Ring> {
        let request = QueueRequest::Ring { queue: self.key.clone() };
        let Served { reply, by } = backend.queue(request, Call::for_backend(backend)).await?;
        let QueueReply::Ring(ring) = reply else { return Err(Error::unexpected_reply(&by)) };
        Ok(ring)
    }
}

impl Operation for Ring {
    const ROUTE: Route = Route::get("/v1/queue/ring");
    type Answer = QueueRing;

    async fn run(self, backend: &dyn Backend) -> Result<QueueRing> {
        Ok(QueueRing::from_ring(self.fetch(backend).await?, self.key))
    }
}

/// The queue nodes, and how the partitions are divided among them.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueRing {
    /// `raft` or `redis`.
    store: String,
    items: Vec<QueueRingMember>,
    /// The same as `items`.
    members: Vec<QueueRingMember>,
    /// The queue that was asked for.
    queue: Option<String>,
    /// The partition of the requested queue.
    partition: Option<u8>,
    /// The node in charge of the requested queue.
    owner: Option<String>,
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
struct QueueRingMember {
    node: String,
    address: String,
    /// Number of partitions that the node is in charge of.
    partitions: u16,
    live: bool,
}

impl QueueRing {
    /// Builds the answer from the ring that a node reported.
    pub fn from_ring(ring: api::Ring, queue: Option<Name>) -> Self {
        let api::Ring { store, mut members, partition, owner } = ring;
        members.sort_by(|a, b| a.node.cmp(&b.node));
        let member = |api::RingMember { node, address, partitions, live }| QueueRingMember {
            node,
            address,
            partitions,
            live,
        };
        let members: Vec<_> = members.into_iter().map(member).collect();
        Self {
            store,
            items: members.clone(),
            members,
            queue: queue.map(Into::into),
            partition,
            owner,
        }
    }
}

impl Answer for QueueRing {
    const KIND: &'static str = "QueueRing";
    const ITEM_KIND: Option<&'static str> = Some("QueueRingMember");

    fn view(&self) -> View {
        let view = View::from(self.document())
            .with_column_table("NODE:node,ADDRESS:address,PARTITIONS:partitions,LIVE:live");
        let Some(queue) = &self.queue else { return view.with_name_field("node") };
        let owner = self.owner.as_deref().unwrap_or("nobody");
        let partition = self.partition.map_or_else(String::new, |p| format!(" (partition {p})"));
        view.note(format!("{queue}{partition}: {owner} is in charge, store {}", self.store))
            .names(self.owner.clone())
    }
}
