//! The workers of all queues. They come from the [`super::Sampler`].

use dsync_core::queue::history::Selection;
use dsync_core::work::QueueSummary;
use dsync_ops::view::View;
use dsync_ops::{Answer, Parameters, Result, Route};
use schemars::JsonSchema;
use serde::Serialize;

use super::sampler::Samples;
use crate::gateways::http::context::Context;
use crate::gateways::http::reply::Reply;
use crate::gateways::http::route::Endpoint;

/// List the workers of all queues, up to 1000; the list is a few seconds old
#[derive(Parameters)]
struct Workers;

/// The consumers that have jobs or were seen in the last minute, sorted by queue.
#[derive(Serialize, JsonSchema)]
struct QueueWorkerList {
    items: Vec<QueueWorker>,
}

#[derive(Serialize, JsonSchema)]
struct QueueWorker {
    /// Name of the queue.
    queue: String,
    /// Name of the consumer.
    name: String,
    /// Time since the consumer last requested a job or reported on one.
    seen_ms_ago: u64,
    /// Whether the consumer is waiting for a job.
    waiting: bool,
    /// The number of jobs that it has leased.
    running: u64,
    /// Time since the oldest of its jobs was delivered; null if it has none.
    oldest_lease_ms: Option<u64>,
    /// The jobs that it has finished in the last 5 to 10 minutes.
    done: u64,
    /// Its deliveries that failed or expired in that time.
    failed: u64,
}

impl Answer for QueueWorkerList {
    const KIND: &'static str = "QueueWorkerList";

    fn view(&self) -> View {
        self.document().into()
    }
}

pub(super) fn endpoint() -> Endpoint {
    Endpoint::new::<Workers>(
        Route::get("/v1/queue/workers"),
        |to| to.add_document::<QueueWorkerList>(200),
        |context| Box::pin(list(context)),
    )
}

fn workers_of(summary: &QueueSummary) -> impl Iterator<Item = QueueWorker> {
    summary.workers.iter().map(|(consumer, worker)| QueueWorker {
        queue: summary.queue.to_string(),
        name: consumer.name.to_string(),
        seen_ms_ago: consumer.seen_ms_ago,
        waiting: consumer.is_waiting,
        running: worker.running,
        oldest_lease_ms: worker.oldest_lease_ms,
        done: worker.done,
        failed: worker.failed,
    })
}

async fn list(context: Context) -> Result<Reply> {
    let Workers = context.parameters()?;
    let node = &context.backend.node;
    let read = |found: &Samples, _| {
        let visible = Selection::Within(node.prefixes());
        let queues = visible.select_from(&found.history.summaries, |one| &one.queue);
        queues.into_iter().flat_map(workers_of).collect()
    };
    Ok(context.reply(&QueueWorkerList { items: context.sampler.read(node, read).await }))
}
