//! A closed-loop load: each client repeatedly pushes, pops and acknowledges a job.

use std::time::Duration;

use dsync::api::{QueueReply, QueueRequest};
use dsync::{CallOptions, Client};
use dsync_core::Fault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Backoff, Command, DEFAULT_ATTEMPTS, DEFAULT_LEASE_MS, Delivery, JobId, NewJob, Outcome, Pushed,
    Receipt, Settled,
};
use tokio::time::Instant;

use super::deployment::Deployment;

/// The results of a measurement.
pub(crate) struct Figures {
    pub(crate) jobs: u64,
    pub(crate) per_second: f64,
    /// Durations of complete push, pop and ack cycles, sorted.
    pub(crate) times: Vec<Duration>,
}

/// The parameters of a load.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub(crate) queue: Name,
    pub(crate) clients: usize,
    /// Payload size in bytes.
    pub(crate) bytes: usize,
    pub(crate) warm_up: Duration,
    pub(crate) time: Duration,
}

/// Parses a queue or consumer name, and panics if it is invalid.
pub(crate) fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a name of the bench's own")
}

/// Returns a job with a random id and a payload of `bytes` bytes.
pub(crate) fn job(bytes: usize) -> NewJob {
    NewJob {
        id: JobId::random(rand::random()),
        payload: vec![b'm'; bytes],
        priority: 0,
        delay_ms: 0,
        max_attempts: DEFAULT_ATTEMPTS,
        backoff: Backoff::default(),
        ttl_ms: 0,
        headers: Vec::new(),
        ..NewJob::default()
    }
}

/// Sends one queue command and returns its outcome.
pub(crate) async fn call(
    client: &Client,
    queue: &Name,
    command: Command,
    wait: Duration,
) -> Result<Outcome, Fault> {
    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(0);
    let request = QueueRequest::Do { queue: queue.clone(), command, wait_ms, durability: None };
    let timeout = Duration::from_secs(10) + wait;
    let options = CallOptions { timeout, ..CallOptions::default() };
    let reply = client.queue(request, options).await?.result?;
    let QueueReply::Outcome { outcome, .. } = reply else {
        panic!("a command was answered by {reply:?}")
    };
    Ok(outcome)
}

/// Pushes jobs, and panics unless all of them are created.
pub(crate) async fn push(client: &Client, queue: &Name, jobs: Vec<NewJob>) {
    match call(client, queue, Command::push(jobs), Duration::ZERO).await {
        Ok(Outcome::Pushed(all)) if all.iter().all(|one| *one == Pushed::Created) => {}
        other => panic!("a push was answered by {other:?}"),
    }
}

/// Pops up to `max` jobs, waiting up to `wait` if none is ready.
pub(crate) async fn pop(
    client: &Client,
    queue: &Name,
    (max, lease_ms): (usize, u64),
    wait: Duration,
) -> Vec<Delivery> {
    let max = u32::try_from(max).unwrap_or(u32::MAX);
    let consumer = name("bench");
    let command = Command::Pop { request: rand::random(), max, lease_ms, ack: false, consumer };
    match call(client, queue, command, wait).await {
        Ok(Outcome::Popped(popped)) => popped.jobs,
        other => panic!("a pop was answered by {other:?}"),
    }
}

/// Acknowledges jobs, and panics unless every ack succeeds.
pub(crate) async fn ack(client: &Client, queue: &Name, receipts: Vec<Receipt>) {
    match call(client, queue, Command::ack(receipts), Duration::ZERO).await {
        Ok(Outcome::Settled(all)) if all.iter().all(|one| *one == Settled::Done) => {}
        other => panic!("an ack was answered by {other:?}"),
    }
}

/// Runs the load. The clients are spread over the nodes, and each has its own connection.
pub(crate) async fn run(place: &Deployment, load: &Load) -> Figures {
    let from = Instant::now() + load.warm_up;
    let start = |at| tokio::spawn(run_client(place.client_from(at), load.clone(), from));
    let clients: Vec<_> = (0..load.clients).map(start).collect();
    let mut times = Vec::new();
    let mut jobs = 0;
    for client in clients {
        let (mut seen, done) = client.await.expect("a client ends");
        times.append(&mut seen);
        jobs += done;
    }
    times.sort();
    let counted = f64::from(u32::try_from(jobs).expect("not so many"));
    Figures { jobs, per_second: counted / load.time.as_secs_f64(), times }
}

/// Runs one client. Returns the durations and the number of the cycles that fall entirely within
/// the measured period.
async fn run_client(client: Client, load: Load, from: Instant) -> (Vec<Duration>, u64) {
    let until = from + load.time;
    let mut times = Vec::new();
    let mut jobs = 0;
    loop {
        let begun = Instant::now();
        if begun >= until {
            return (times, jobs);
        }
        push_pop_ack(&client, &load).await;
        let ended = Instant::now();
        if begun >= from && ended <= until {
            times.push(ended - begun);
            jobs += 1;
        }
    }
}

/// Pushes, pops and acknowledges one job. The pop always finds a job, because every client pushes
/// before it pops.
async fn push_pop_ack(client: &Client, load: &Load) {
    let queue = &load.queue;
    push(client, queue, vec![job(load.bytes)]).await;
    let taken = pop(client, queue, (1, DEFAULT_LEASE_MS), Duration::from_secs(5)).await;
    assert!(!taken.is_empty(), "a job that was pushed is not there");
    ack(client, queue, taken.into_iter().map(|job| job.receipt).collect()).await;
}

/// Returns a percentile of the sorted durations, in milliseconds.
pub(crate) fn quantile_ms(sorted: &[Duration], percent: usize) -> f64 {
    let at = sorted.len().saturating_sub(1) * percent / 100;
    sorted.get(at).map_or(0.0, Duration::as_secs_f64) * 1e3
}
