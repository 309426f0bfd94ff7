//! Simulates queue nodes on Raft under a schedule of faults, and checks what their clients observe.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dsd::raft::runtime::seed_this_thread;
use dsync::Client;
use dsync::queue::{Job, Missed, Recurring, Schedules};
use dsync_core::config::CacheConfig;
use dsync_core::limits::tunable_limit::override_limits_from_seed;
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue::Delivery;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use super::backups::{restore, save_with_retries};
use super::faults::{links_schedule, schedule};
use super::hosts::{CLIENTS, Hosts, NodeSettings, simulation};
use super::invariants::ask_and_compare;
use super::members::{Changes, Founding, MEMBERS, add_outsiders, members_schedule};
use super::queue_groups::check_groups;
use dsync_harness::jobs::test_client::job;
use dsync_harness::jobs::{Findings, QueueTestClient};
use dsync_harness::load::jobs::{Load, Mix};

/// Number of nodes.
const NODES: usize = 3;
/// The simulated time at which fault injection stops.
const FAULTS_UNTIL: Duration = Duration::from_secs(20);
/// The simulated time after which a run fails.
const LONGEST_MS: u64 = 300_000;
/// The clients' workload, sized to last as long as the faults.
const MIX: Mix =
    Mix { producers: 2, consumers: 3, jobs: 200, rough: true, pause: Duration::from_millis(500) };

/// The result of a queue simulation.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct QueueRun {
    /// The clients' counts and any violations.
    pub found: Findings,
    /// The number of injected faults of each kind.
    pub faults: BTreeMap<String, u64>,
    /// The simulated duration of the run.
    pub simulated: Duration,
}

/// Runs one seed to its end. With `links`, the only faults are degraded links of one node at a
/// time.
///
/// # Panics
/// When a promise is broken.
pub fn run_queue(seed: u64, links: bool, members: Option<Founding>) -> QueueRun {
    seed_this_thread(seed);
    let _drawn = override_limits_from_seed(seed);
    let mut sim = simulation(seed, LONGEST_MS);
    let told = NodeSettings { role: Some(Role::Queue), cache: CacheConfig::default() };
    let nodes = members.map_or(NODES, |_| MEMBERS);
    let hosts = Hosts::new(seed, nodes, told, members);
    for at in 0..nodes {
        hosts.add_node(&mut sim, at, |_| {});
    }
    let found = Arc::new(Mutex::new(Findings::default()));
    let changes = add_outsiders(&mut sim, &hosts, seed);
    let client = hosts.client(CLIENTS);
    let user = hosts.gateway_client(CLIENTS);
    let trace = hosts.trace().clone();
    let into = Arc::clone(&found);
    let members_change = changes.clone();
    // Run all clients on one host, because leases are checked against their shared clock.
    sim.client(CLIENTS, async move {
        *into.lock() = work(&client, &user, seed, &members_change).await;
        assert_eq!(
            ask_and_compare(&client, nodes, &trace, seed).await.len(),
            nodes,
            "seed {seed}: a node did not answer"
        );
        Ok(())
    });
    let until = u64::try_from(FAULTS_UNTIL.as_millis()).unwrap_or(u64::MAX);
    let plan = if links { links_schedule } else { schedule };
    let plan = members.map_or_else(|| plan(seed, NODES, until), |_| members_schedule(seed));
    let mut plan = plan.into_iter().peekable();
    let mut faults = BTreeMap::new();
    loop {
        let at = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
        while let Some((_, fault)) = plan.next_if(|(due, _)| *due <= at) {
            hosts.apply_fault(&mut sim, fault);
            if let Some(name) = fault.name() {
                *faults.entry(name.to_owned()).or_insert(0) += 1;
            }
        }
        hosts.reap_exited_nodes(&mut sim);
        if sim.step().unwrap_or_else(|e| panic!("seed {seed}: {e}")) {
            break;
        }
    }
    for name in changes.accepted() {
        *faults.entry(name.to_owned()).or_insert(0) += 1;
    }
    let found = std::mem::take(&mut *found.lock());
    QueueRun { found, faults, simulated: sim.elapsed() }
}

/// Runs all workloads of the simulation. About half of the producers and consumers use the client
/// `user`.
async fn work(client: &Client, user: &Client, seed: u64, changes: &Changes) -> Findings {
    let peace = Instant::now() + FAULTS_UNTIL;
    let queue = Name::parse("queue", "work").expect("a queue's name");
    let load = Load::start(
        |name| if name.ends_with(['0', '2']) { client } else { user }.clone(),
        &queue,
        seed,
        MIX,
    );
    let (found, (), ()) = tokio::join!(
        biased;
        load.finish_and_check(client, &queue, true),
        check_schedule(client, peace, seed, changes),
        Box::pin(check_groups(client, peace, seed)),
    );
    let user = QueueTestClient::new(client.clone(), "work");
    user.assert_audit_passes().await;
    check_backup_restore(&user.at("saved")).await;
    found
}

/// Runs a schedule during the faults, and checks that it has pushed exactly one job for each
/// second.
async fn check_schedule(client: &Client, peace: Instant, seed: u64, changes: &Changes) {
    const SECOND: Duration = Duration::from_secs(1);
    let schedules = Schedules::new(client, "ticks").expect("a queue's name");
    let each_second = || Recurring::every(SECOND, Job::new("")).missed(Missed::All);
    while schedules.add("tick", each_second()).await.is_err() {
        sleep_until(Instant::now() + SECOND).await;
    }
    let first_ms = loop {
        if let Some(first) = schedules.list().await.ok().and_then(|mut all| all.pop()) {
            break first.next_ms.first().copied().expect("it has times");
        }
    };
    sleep_until(peace).await;
    changes.until_settled().await;
    let last_ms = async || schedules.list().await.ok()?.pop()?.last_ms;
    while last_ms().await < Some(first_ms + 10_000) {
        sleep_until(Instant::now() + SECOND).await;
    }
    schedules.pause("tick").await.expect("paused in peace");
    let user = QueueTestClient::new(client.clone(), "ticks");
    assert_eq!(user.stats().await.totals.duplicates, 0, "seed {seed}: a time was pushed twice");
    // Job ids look like `tick@2027-01-15T08:00:01Z`. All are on the same day, so the date can be
    // ignored.
    let second = |job: &Delivery| {
        let (_, time) = job.receipt.id.as_str().split_once('T').expect("the id has the time");
        let parts = time.trim_end_matches('Z').split(':');
        parts.fold(0, |all, part| all * 60 + part.parse::<u64>().expect("a number"))
    };
    let of_the_day = |ms: u64| ms / 1_000 % 86_400;
    let mut seconds = Vec::new();
    while let jobs @ [_, ..] = user.pop(1_000, SECOND * 600, Duration::ZERO).await.as_slice() {
        seconds.extend(jobs.iter().map(second));
    }
    let first = seconds.first().copied().unwrap_or(0);
    let last = of_the_day(last_ms().await.unwrap_or(0));
    assert!(first <= of_the_day(first_ms), "seed {seed}: the first time has no job");
    assert_eq!(seconds, (first..=last).collect::<Vec<_>>(), "seed {seed}");
}

/// Checks that restoring a backup brings back exactly the jobs that it contains.
async fn check_backup_restore(user: &QueueTestClient) {
    let jobs = |from: u32, to: u32| (from..to).map(|n| job(&n.to_string(), "x".repeat(500)));
    user.create(jobs(0, 20)).await;
    let backup = save_with_retries(user.client()).await;
    user.create(jobs(20, 30)).await;
    assert!(restore(user.client(), &backup).await, "restored in peace");
    assert_eq!(user.counts().await, [20, 0, 0, 0]);
    user.assert_audit_passes().await;
}
