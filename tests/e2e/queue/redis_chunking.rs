//! Tests that one script call moves or reads a bounded number of bytes, however large the jobs are,
//! because Redis does nothing else while a script runs.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{COMMANDS, READS};
use dsync_core::queue::{Command, NewJob, Outcome, Query, QueryResult, Receipt, Settled, State};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job, receipts};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};
use dsync_harness::queue::Scripts;

const JOBS: usize = 40;
/// The payload size of each job. A script call moves about half a megabyte, which is 6 jobs.
const BYTES: usize = 100_000;
const FITS: usize = 6;
const LEASE: Duration = Duration::from_secs(60);

fn reject(receipts: Vec<Receipt>) -> Command {
    Command::Reject { receipts, error: "no".to_owned() }
}

/// Pushes and pops `JOBS` large jobs, one per call, and returns their receipts.
fn push_and_pop_large_jobs(queue: &Name, scripts: &mut Scripts) -> Vec<Receipt> {
    let mut all = Vec::new();
    for number in 0..JOBS {
        let jobs = vec![job(&number.to_string(), vec![b'x'; BYTES])];
        let pop = QueueTestClient::pop_command(u128::try_from(number).unwrap(), 1, LEASE, false);
        let mut done = scripts.run(queue, &[Command::push(jobs), pop], None).unwrap();
        if let Some(Outcome::Popped(popped)) = done.outcomes.pop() {
            all.extend(receipts(&popped.jobs));
        }
    }
    assert_eq!(all.len(), JOBS);
    all
}

#[tokio::test]
async fn a_script_moves_and_reads_about_half_a_megabyte() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load_from_sources(&server, &COMMANDS, READS);
    let queue = Name::parse("queue", "large").unwrap();
    let mut left = push_and_pop_large_jobs(&queue, &mut scripts);
    while !left.is_empty() {
        // A second command in the same call is deferred once the first has used up the byte budget.
        let commands = [reject(left.clone()), Command::Release { receipts: left.clone() }];
        let done = scripts.run(&queue, &commands, None).unwrap();
        let Outcome::Settled(settled) = &done.outcomes[0] else { panic!("{done:?}") };
        assert!(settled.iter().all(|one| *one == Settled::Dead), "{settled:?}");
        assert_eq!(settled.len(), FITS.min(left.len()), "bytes count, not receipts");
        let answered = if left.len() < FITS { left.len() } else { 0 };
        assert_eq!(done.outcomes[1], Outcome::Settled(vec![Settled::Stale; answered]));
        left.drain(..settled.len());
    }
    let peek = Query::Peek { queue, state: State::Dead, skip: 0, limit: 100 };
    let result = scripts.ask(&[peek], None).unwrap();
    let QueryResult::Jobs { items, more } = &result[0] else { panic!("{result:?}") };
    assert_eq!((items.len(), *more), (FITS, true));
}

/// Expired jobs leave stale entries in the ready list, behind a job that has not expired.
#[tokio::test]
async fn a_script_call_scans_a_bounded_number_of_stale_entries() {
    const GONE: usize = 12_000;
    /// Maximum number of stale entries that one call may scan.
    const MET: usize = 2_000;
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let queue = Name::parse("queue", "stale").unwrap();
    let mut now = 1_700_000_000_000;
    let short = |n| NewJob { ttl_ms: 1, ..job(&format!("short-{n}"), "x") };
    let mut parts = vec![vec![job("first", "x")]];
    parts.extend(
        (0..GONE / 1_000).map(|part| (part * 1_000..(part + 1) * 1_000).map(short).collect()),
    );
    parts.push(vec![job("last", "x")]);
    for jobs in parts {
        scripts.run(&queue, &[Command::push(jobs)], Some(now)).unwrap();
    }
    now += 10;
    while scripts.run(&queue, &[], Some(now)).unwrap().next_due_ms.is_some() {}
    scripts.calls = 0;
    let peek = Query::Peek { queue: queue.clone(), state: State::Ready, skip: 0, limit: 100 };
    let result = scripts.ask(&[peek], Some(now)).unwrap();
    let QueryResult::Jobs { items, more } = &result[0] else { panic!("{result:?}") };
    assert_eq!((items.len(), *more), (2, false));
    assert!(scripts.calls >= GONE / MET, "{} calls", scripts.calls);
    for (id, calls) in [("first", 1), ("last", GONE / MET - 1)] {
        scripts.calls = 0;
        let pop = QueueTestClient::pop_command(u128::try_from(calls).unwrap(), 1, LEASE, false);
        let given = loop {
            let mut done = scripts.run(&queue, std::slice::from_ref(&pop), Some(now)).unwrap();
            let Some(Outcome::Popped(popped)) = done.outcomes.pop() else { panic!("{done:?}") };
            if popped.next_ms != Some(0) {
                break popped.jobs;
            }
        };
        assert_eq!(ids(&given), [id]);
        assert!(scripts.calls >= calls, "{id}: {} calls", scripts.calls);
    }
}

#[tokio::test]
async fn rejecting_many_large_jobs_returns_a_result_for_each() {
    let redis = Redis::start(RedisPlan::default()).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let plan = Plan { role: Some(Role::Queue), size: 1, lines, ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.spawn_all().await;
    let client = QueueTestClient::new(cluster.client("hand"), "large");
    let push = async || {
        let push = Command::push(vec![job("first", "x")]);
        client.try_execute(push, Duration::ZERO, None).await.ok()
    };
    cluster.wait_until("the first push", push).await;
    let mut taken = receipts(&client.pop(1, LEASE, Duration::ZERO).await);
    for number in 0..JOBS {
        client.create([job(&number.to_string(), vec![b'x'; BYTES])]).await;
        taken.extend(receipts(&client.pop(1, LEASE, Duration::ZERO).await));
    }
    assert_eq!(client.settle(reject(taken)).await, vec![Settled::Dead; JOBS + 1]);
    assert_eq!(client.counts().await, [0, 0, 0, u64::try_from(JOBS).unwrap() + 1]);
}
