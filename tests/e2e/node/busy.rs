//! Admin commands on a cluster with a large data set cause no refused writes and no leader change.
//! `tests/bench served` measures the same scenario with a million records.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::load::admin_latency::LatencyRig;

/// Number of stored records: a tenth of the benchmark's.
const RECORDS: u64 = 100_000;

async fn assert_writes_succeed_during_admin_commands(role: Role, on_redis: bool) {
    let mut served = LatencyRig::start(role, on_redis, Duration::ZERO).await;
    served.fill(RECORDS).await;
    let leader = served.leader().await;
    for command in served.commands() {
        let beside = served.measure_during(Some(command)).await;
        assert_eq!((&beside.refused[..], &beside.failed[..]), (&[][..], &[][..]), "{command}");
        assert!(beside.p99 > Duration::ZERO, "{command}: nobody wrote");
    }
    assert_eq!(served.leader().await, leader);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn locks_are_served_during_admin_commands() {
        assert_writes_succeed_during_admin_commands(Role::Lock, false).await;
    }

    #[tokio::test]
    async fn queues_are_served_during_admin_commands() {
        assert_writes_succeed_during_admin_commands(Role::Queue, false).await;
    }

    #[tokio::test]
    async fn queues_on_redis_are_served_during_admin_commands() {
        assert_writes_succeed_during_admin_commands(Role::Queue, true).await;
    }

    #[tokio::test]
    async fn the_cache_is_served_during_admin_commands() {
        assert_writes_succeed_during_admin_commands(Role::Cache, false).await;
    }
}
