//! A half-hour soak test of every role on each of its stores, with every protocol and client.
//!
//! Each cluster runs rounds of about a minute, and the history of each round is checked separately.
//! The rounds have kills, pauses and membership changes. One cluster runs all roles in each process,
//! and reaches its memory budget in every round. `DSYNC_SOAK_MINUTES` sets the duration, and
//! `DSYNC_SOAK_SEED` selects the faults.

mod backlog;
mod clients;
mod group;

use std::time::Duration;

use dsync_core::node::Role;
use tokio::time::Instant;

use self::clients::{Clients, Schedule};
use self::group::Group;

/// How long faults are injected in each round.
const ROUND: Duration = Duration::from_secs(45);

fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

fn seed() -> u64 {
    env_number("DSYNC_SOAK_SEED", 1)
}

async fn soak(start: impl Future<Output = Group>) {
    let end = Instant::now() + Duration::from_secs(env_number("DSYNC_SOAK_MINUTES", 30) * 60);
    let mut group = start.await;
    let schedule = Schedule::start(&group).await;
    let mut memory = Vec::new();
    for round in (1..).take_while(|_| Instant::now() + ROUND < end) {
        let clients = Clients::start(&group, seed() + round, ROUND);
        group.inject_faults(&clients, Instant::now() + ROUND).await;
        let found = clients.finish_and_check(&group).await;
        memory.push(group.memory_mib());
        println!("round {round}: {found}");
    }
    if let Some(schedule) = schedule {
        schedule.check_job_count(&group).await;
    }
    group.finish().await;
    println!("the node that was never restarted had {memory:?} MiB");
    assert_eq!(detect_leak(&memory), None, "its memory grows");
}

/// Returns the earlier and the later memory use if the samples show a leak.
///
/// A Raft log grows until it is compacted, and its first peak is the lowest. So this compares the
/// memory after the last compaction with that after the first. With fewer than two compactions, it
/// compares the peak of the last third with the earlier peak.
fn detect_leak(memory: &[u64]) -> Option<(u64, u64)> {
    let slack = |mib: u64| mib / 10 + 4;
    let falls = memory.windows(2).filter(|pair| pair[1] + slack(pair[1]) < pair[0]);
    let left: Vec<u64> = falls.map(|pair| pair[1]).collect();
    let (from, to) = if let [first, .., last] = left[..] {
        (first, last)
    } else {
        let (before, last) = memory.split_at(memory.len() - memory.len() / 3);
        [before, last].map(|part| part.iter().copied().max().unwrap_or(0)).into()
    };
    (to > from + slack(from)).then_some((from, to))
}

#[test]
fn leak_detection_ignores_log_growth_between_compactions() {
    assert_eq!(detect_leak(&[58, 74, 92, 72, 90, 112, 72, 84]), None);
    assert_eq!(detect_leak(&[58, 77, 98, 81, 102, 127, 96, 105]), Some((81, 96)));
    assert_eq!(detect_leak(&[58, 62, 66, 68, 68, 68]), None);
    assert_eq!(detect_leak(&[58, 64, 70, 76, 82, 88]), Some((76, 88)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_survive_the_soak() {
    soak(Group::with_role(Role::Lock, false, seed())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_survive_the_soak_on_raft() {
    soak(Group::with_role(Role::Queue, false, seed())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_survive_the_soak_on_redis() {
    soak(Group::with_role(Role::Queue, true, seed())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cache_survives_the_soak() {
    soak(Group::with_role(Role::Cache, false, seed())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_all_roles_survive_the_soak_at_their_memory_budget() {
    soak(Group::with_all_roles(seed())).await;
}
