//! Nobody is refused anything, and nobody else begins to lead, while an operator asks all there is to ask at a
//! cluster that holds much. `tests/bench served` measures the same at a million records.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_tests::admin_latency::LatencyRig;

/// A tenth of what the benchmark has.
const RECORDS: u64 = 100_000;

async fn serves(role: Role, on_redis: bool) {
    let mut served = LatencyRig::start(role, on_redis, Duration::ZERO).await;
    served.fill(RECORDS).await;
    let leader = served.leader().await;
    for command in served.commands() {
        let beside = served.beside(Some(command)).await;
        assert_eq!((&beside.refused[..], &beside.failed[..]), (&[][..], &[][..]), "{command}");
        assert!(beside.p99 > Duration::ZERO, "{command}: nobody wrote");
    }
    assert_eq!(served.leader().await, leader);
}

#[tokio::test]
async fn locks_are_served() {
    serves(Role::Lock, false).await;
}

#[tokio::test]
async fn queues_are_served() {
    serves(Role::Queue, false).await;
}

#[tokio::test]
async fn queues_on_redis_are_served() {
    serves(Role::Queue, true).await;
}

#[tokio::test]
async fn the_cache_is_served() {
    serves(Role::Cache, false).await;
}

#[tokio::test]
async fn the_cache_on_redis_is_served() {
    serves(Role::Cache, true).await;
}
