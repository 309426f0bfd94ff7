//! Single requests to queue nodes, and waits for their state.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync::api::{QueueReply, QueueRequest, Ring};
use dsync::{CallOptions, Client};
use dsync_core::Fault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome, Query, QueryResult, State, Stats};
use tokio::time::{Instant, sleep};

use crate::process::Cluster;
use crate::process::cluster::client_of;
use crate::process::local::wait_until;
use crate::process::node::{Node, http_get};

/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Returns the statistics of a queue, or `None` if no node answers or the queue does not exist.
pub async fn stats(client: &Client, queue: &Name) -> Option<Stats> {
    match read(client, Query::Stats { queue: queue.clone() }).await? {
        QueryResult::Stats(stats) => stats,
        _ => None,
    }
}

async fn read(client: &Client, query: Query) -> Option<QueryResult> {
    let options = CallOptions { timeout: TIMEOUT, ..CallOptions::default() };
    match client.queue(QueueRequest::Read(query), options).await.ok()?.result.ok()? {
        QueueReply::Seen { seen, .. } => Some(seen),
        _ => None,
    }
}

/// Waits until the queue holds nothing but dead letters.
pub async fn drain(client: &Client, queue: &Name, within: Duration) {
    let deadline = Instant::now() + within;
    loop {
        let now = stats(client, queue).await;
        if now.as_ref().is_some_and(|s| s.ready + s.delayed + s.leased == 0) {
            return;
        }
        assert!(Instant::now() < deadline, "not empty within {within:?}: {now:?}");
        sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the ids of all dead letters.
pub async fn dead_ids(client: &Client, queue: &Name) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    loop {
        let skip = u32::try_from(ids.len()).expect("not so many");
        let peek = Query::Peek { queue: queue.clone(), state: State::Dead, skip, limit: 100 };
        let seen = read(client, peek).await;
        let Some(QueryResult::Jobs { items, more }) = seen else {
            panic!("a peek was answered {seen:?}")
        };
        ids.extend(items.into_iter().map(|job| job.id.to_string()));
        if !more {
            return ids;
        }
    }
}

/// Executes a command with the timeout `within`.
///
/// # Errors
/// If the node refuses the command or cannot be reached.
pub async fn command(
    client: &Client,
    queue: &Name,
    command: Command,
    within: Duration,
) -> Result<Outcome, Fault> {
    let request = QueueRequest::Do { queue: queue.clone(), command, wait_ms: 0, durability: None };
    let options = CallOptions { timeout: within, ..CallOptions::default() };
    match client.queue(request, options).await?.result? {
        QueueReply::Outcome { outcome, .. } => Ok(outcome),
        other => panic!("a command was answered {other:?}"),
    }
}

/// Returns the ring of queue nodes, as seen by the node that answers.
pub async fn ring(client: &Client) -> Option<Ring> {
    let options = CallOptions { timeout: Duration::from_secs(2), ..CallOptions::default() };
    match client.queue(QueueRequest::Ring { queue: None }, options).await.ok()?.result.ok()? {
        QueueReply::Ring(ring) => Some(ring),
        _ => None,
    }
}

/// Waits until every running node sees `size` live members in the ring.
pub async fn wait_for_ring(cluster: &Cluster, size: usize) {
    for node in cluster.nodes.iter().filter(|node| node.pid().is_some()) {
        let client = client_of(vec![node.listen.clone()], "ring");
        let all = async || {
            let ring = ring(&client).await?;
            let live = ring.members.iter().filter(|one| one.live && one.partitions > 0).count();
            (live == size).then_some(())
        };
        cluster.wait_until("the ring", all).await;
    }
}

/// Waits until `count` pops are waiting at these nodes in total.
pub async fn wait_for_pops(nodes: &[Node], count: usize) {
    wait_until(&format!("{count} waiting pops"), async || {
        let mut total = 0;
        for node in nodes {
            let page = http_get(&node.metrics, "/metrics").await;
            let gauge =
                page.lines().find_map(|line| line.strip_prefix("dsync_queue_consumers_waiting "));
            total += gauge?.parse::<usize>().ok()?;
        }
        (total == count).then_some(())
    })
    .await;
}
