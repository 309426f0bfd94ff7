//! Simulates a frozen queue node behind a proxy that retries elsewhere, and keeps its connection to
//! that node open. The copies that waited in it arrive after the cluster has forgotten their ids.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dsd::raft::runtime::seed_this_thread;
use dsync::api::{QueueReply, QueueRequest, RequestHeader};
use dsync::net::Net;
use dsync::preamble::Plane;
use dsync::{CallOptions, NodeConnection};
use dsync_core::config::CacheConfig;
use dsync_core::node::Role;
use dsync_core::queue::{Command, JobChange, JobId, Outcome};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::QueueRun;
use super::hosts::{CLIENTS, Hosts, NodeSettings, node_name, simulation};
use dsync_harness::jobs::test_client::job;
use dsync_harness::jobs::{Findings, Journal, QueueTestClient};
use dsync_harness::wire::test_client_hello;

const NODES: usize = 3;
/// The lengths of a freeze, from one that requests outlast to one that no stored reply does.
const FREEZES: [Duration; 3] =
    [Duration::from_secs(35), Duration::from_secs(5), Duration::from_secs(15)];
/// The timeout of every request, which outlasts the longest freeze.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs one seed, which selects the frozen node and the length of the freeze.
///
/// # Panics
/// When a promise is broken.
pub fn run_late_copies(seed: u64) -> QueueRun {
    seed_this_thread(seed);
    let mut sim = simulation(seed, 200_000);
    let told = NodeSettings { role: Some(Role::Queue), cache: CacheConfig::default() };
    let hosts = Hosts::new(seed, NODES, told, None);
    for at in 0..NODES {
        hosts.add_node(&mut sim, at, |_| {});
    }
    let number = usize::try_from(seed).unwrap_or_default();
    let frozen = number % NODES;
    let freeze = FREEZES.into_iter().cycle().nth(number / NODES % FREEZES.len());
    let address = hosts.files().addresses(frozen).pop().expect("a node has an address");
    let net = hosts.network(CLIENTS);
    let user = QueueTestClient::new(hosts.client(CLIENTS), "work");
    let found = Arc::new(Mutex::new(Findings::default()));
    let into = Arc::clone(&found);
    sim.client(CLIENTS, async move {
        *into.lock() = work(&user, &net, &address, frozen, freeze.unwrap_or_default()).await;
        Ok(())
    });
    sim.run().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let found = std::mem::take(&mut *found.lock());
    assert!(found.broken.is_empty(), "seed {seed}: {:#?}", found.broken);
    QueueRun { found, simulated: sim.elapsed(), ..QueueRun::default() }
}

async fn work(
    user: &QueueTestClient,
    net: &Net,
    address: &str,
    frozen: usize,
    freeze: Duration,
) -> Findings {
    let journal = Journal::default();
    for id in ["first", "second"] {
        push(user, &journal, id).await;
    }
    user.create([job("reused", "")]).await;
    let hello = test_client_hello(Plane::Client);
    let proxy = NodeConnection::open(net, address, &hello, PATIENCE).await.expect("it connects");
    let id = JobId::parse("reused").expect("an id");
    let commands = [
        (1, QueueTestClient::pop_command(1, 1, PATIENCE, true)),
        (2, Command::ChangeJob { id, change: JobChange::Cancel }),
        (3, Command::Pause { reason: String::new() }),
    ];
    let request = |command: &Command| QueueRequest::Do {
        queue: user.queue().clone(),
        command: command.clone(),
        wait_ms: 0,
        durability: None,
    };
    let others: Vec<String> =
        (0..NODES).filter(|at| *at != frozen).map(node_name).chain([CLIENTS.to_owned()]).collect();
    for other in &others {
        turmoil::hold(node_name(frozen), other.as_str());
    }
    let late_copies = futures::future::join_all(commands.iter().map(async |(id, command)| {
        let head = RequestHeader { request_id: *id, ..RequestHeader::default() };
        let answer = proxy.queue(head, request(command), PATIENCE).await;
        if let Ok(QueueReply::Outcome { outcome, .. }) = answer.expect("it is answered").result {
            journal.record_reply(*id, &outcome);
        }
    }));
    let retries = async {
        for (id, command) in &commands {
            let options = CallOptions { timeout: PATIENCE, request_id: *id, target: None };
            let answer = user.client().queue(request(command), options).await;
            let Ok(QueueReply::Outcome { outcome, .. }) = answer.and_then(|answer| answer.result)
            else {
                panic!("the other nodes did not execute {command:?}");
            };
            journal.record_reply(*id, &outcome);
            record_taken_jobs(&journal, &outcome);
        }
        user.set(Command::Resume).await;
        push(user, &journal, "reused").await;
        sleep(freeze).await;
        for other in &others {
            turmoil::release(node_name(frozen), other.as_str());
        }
    };
    tokio::join!(biased; late_copies, retries);
    // A job that a late copy has taken, cancelled or paused is not delivered, and counts as lost.
    let rest = QueueTestClient::pop_command(4, 10, PATIENCE, true);
    record_taken_jobs(&journal, &Outcome::Popped(user.execute_pop(rest, Duration::ZERO).await));
    journal.check_guarantees(&BTreeSet::new(), true)
}

async fn push(user: &QueueTestClient, journal: &Journal, id: &str) {
    journal.record_push_start(id, id.as_bytes(), 0, Duration::ZERO);
    user.create([job(id, id)]).await;
    journal.record_push_confirmed(id);
}

/// Records the jobs of a pop that acknowledged them.
fn record_taken_jobs(journal: &Journal, outcome: &Outcome) {
    let Outcome::Popped(popped) = outcome else { return };
    for job in &popped.jobs {
        let (id, token, now) = (job.receipt.id.as_str(), job.receipt.token, Instant::now());
        journal.record_delivery(id, token, job.attempt, &job.payload, (now, Duration::ZERO));
        journal.record_ack(id, token, now, true);
    }
}
