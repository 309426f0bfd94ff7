//! Everything at once, for half an hour: every role on each of its stores, with every protocol and client.
//!
//! Each group of nodes lives through rounds of about a minute, whose histories are checked one by one. The first round is a
//! rolling upgrade from the programs in `DSYNC_SOAK_FROM`; the others have kills, pauses and changes of members.
//! `DSYNC_SOAK_MINUTES` is how long it lasts, and `DSYNC_SOAK_SEED` chooses the faults.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "what a run checked belongs to its output")]

mod clients;
mod group;

use std::time::Duration;

use dsync_core::node::Role;
use tokio::time::Instant;

use self::clients::{Clients, Schedule};
use self::group::Group;

/// The time of the faults in a round.
const ROUND: Duration = Duration::from_secs(45);

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

async fn soak(role: Role, on_redis: bool) {
    let end = Instant::now() + Duration::from_secs(number("DSYNC_SOAK_MINUTES", 30) * 60);
    let seed = number("DSYNC_SOAK_SEED", 1);
    let mut group = Group::start(role, on_redis, seed).await;
    let clients = Clients::start(&group, seed, None);
    group.upgrade(&clients).await;
    println!("upgrade: {}", clients.judge(&group).await);

    let schedule = Schedule::start(&group).await;
    let mut memory = Vec::new();
    for round in (1..).take_while(|_| Instant::now() + ROUND < end) {
        let clients = Clients::start(&group, seed + round, Some(ROUND));
        group.disturb(&clients, Instant::now() + ROUND).await;
        let found = clients.judge(&group).await;
        memory.push(group.memory_mib());
        println!("round {round}: {found}");
    }
    if let Some(schedule) = schedule {
        schedule.judge(&group).await;
    }
    group.finish().await;
    assert_flat(&memory);
}

/// A log grows until it is compacted, so the peaks are compared: that of the last third with that of the rounds before.
fn assert_flat(memory: &[u64]) {
    let (before, last) = memory.split_at(memory.len() - memory.len() / 3);
    let [before, last] = [before, last].map(|part| part.iter().copied().max().unwrap_or(0));
    println!("the node that was never restarted had {memory:?} MiB");
    assert!(last <= before + before / 10 + 4, "its peak grows from {before} to {last} MiB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks() {
    soak(Role::Lock, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_on_raft() {
    soak(Role::Queue, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_on_redis() {
    soak(Role::Queue, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_on_raft() {
    soak(Role::Cache, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_on_redis() {
    soak(Role::Cache, true).await;
}
