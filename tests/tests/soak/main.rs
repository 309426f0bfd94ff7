//! Everything at once, for half an hour: every role on each of its stores, with every protocol and client.
//!
//! Each group of nodes lives through rounds of about a minute, whose histories are checked one by one. The first round is a
//! rolling upgrade from the programs in `DSYNC_SOAK_FROM`; the others have kills, pauses and changes of members.
//! One group has all roles in each process, which no release has, and a memory budget that each round reaches.
//! `DSYNC_SOAK_MINUTES` is how long it lasts, and `DSYNC_SOAK_SEED` chooses the faults.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "what a run checked belongs to its output")]

mod backlog;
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

fn seed() -> u64 {
    number("DSYNC_SOAK_SEED", 1)
}

async fn upgraded(role: Role, on_redis: bool) -> Group {
    let mut group = Group::with_role(role, on_redis, seed()).await;
    let clients = Clients::start(&group, seed(), None);
    group.upgrade(&clients).await;
    println!("upgrade: {}", clients.judge(&group).await);
    group
}

async fn soak(start: impl Future<Output = Group>) {
    let end = Instant::now() + Duration::from_secs(number("DSYNC_SOAK_MINUTES", 30) * 60);
    let mut group = start.await;
    let schedule = Schedule::start(&group).await;
    let mut memory = Vec::new();
    for round in (1..).take_while(|_| Instant::now() + ROUND < end) {
        let clients = Clients::start(&group, seed() + round, Some(ROUND));
        group.disturb(&clients, Instant::now() + ROUND).await;
        let found = clients.judge(&group).await;
        memory.push(group.memory_mib());
        println!("round {round}: {found}");
    }
    if let Some(schedule) = schedule {
        schedule.judge(&group).await;
    }
    group.finish().await;
    println!("the node that was never restarted had {memory:?} MiB");
    assert_eq!(growth(&memory), None, "its memory grows");
}

/// What the memory has grown from and to, if it is not flat.
///
/// A log grows until it is compacted, and its first peak is the lowest. So what is left after the last compaction is
/// compared with what was left after the first. Without two of them, the peak of the last third is compared with the one before.
fn growth(memory: &[u64]) -> Option<(u64, u64)> {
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
fn a_leak_is_told_from_a_log_that_grows() {
    assert_eq!(growth(&[58, 74, 92, 72, 90, 112, 72, 84]), None);
    assert_eq!(growth(&[58, 77, 98, 81, 102, 127, 96, 105]), Some((81, 96)));
    assert_eq!(growth(&[58, 62, 66, 68, 68, 68]), None);
    assert_eq!(growth(&[58, 64, 70, 76, 82, 88]), Some((76, 88)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks() {
    soak(upgraded(Role::Lock, false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_on_raft() {
    soak(upgraded(Role::Queue, false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_on_redis() {
    soak(upgraded(Role::Queue, true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_on_raft() {
    soak(upgraded(Role::Cache, false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_on_redis() {
    soak(upgraded(Role::Cache, true)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_roles_at_their_memory_budget() {
    soak(Group::with_all_roles(seed())).await;
}
