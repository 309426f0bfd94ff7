//! Tests of the Redis protocol against real nodes.

mod abuse;
mod atomic;
mod blocking;
mod closed;
mod eviction;
mod handovers;
mod inspection;
mod keys;
mod libraries;
mod like_redis;
mod limits;
mod log_entries;
mod neighbours;
mod order;
mod pools;
mod pubsub;
mod random_collections;
mod removals;
mod replica;
mod reports;
mod scans;
mod scripts;
mod sentinel;
mod stalls;
mod times;
mod transactions;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;

/// Opens a Redis protocol connection to the node with this index.
async fn connect(nodes: &Nodes, node: usize) -> Resp {
    let address = nodes.cluster.nodes.get(node).map(|node| node.listen.as_str());
    Resp::open(address.unwrap_or_default()).await
}
