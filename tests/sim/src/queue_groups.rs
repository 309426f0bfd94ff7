//! Groups, cancellations and replacements under faults, through the Rust client.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dsync::Client;
use dsync::lock::Token;
use dsync::queue::{
    Consumer, ConsumerOptions, Delivered, IfExists, Job, Producer, Queue, Settings,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use dsync_harness::jobs::{QueueTestClient, drain};

const QUEUE: &str = "groups";
/// The id, and the group, of the job that is replaced again and again.
const LATEST: &str = "latest";
/// The base pause between the producer's rounds, while a consumer processes a job, and after an
/// error.
const PAUSE: Duration = Duration::from_millis(400);

/// What the clients saw. The payload of each job is a number, which rises with the pushes.
#[derive(Default)]
struct Seen {
    /// The group and number of each job that must be delivered.
    due: BTreeSet<(String, u64)>,
    /// Maps the id of each cancelled job to the time at which the cancellation was confirmed.
    cancelled: BTreeMap<String, Instant>,
    /// The deliveries that consumers work on.
    held: Vec<Delivered>,
    /// Maps the token of each delivery to the job's group and number.
    delivered: BTreeMap<u64, (String, u64)>,
}

struct Scenario {
    client: Client,
    seed: u64,
    max_per_group: u32,
    seen: Mutex<Seen>,
}

/// Pushes jobs until `peace`, and checks the guarantees of groups.
///
/// A group never exceeds its limit, and runs in order if the limit is one. No job is delivered
/// after its cancellation or after its replacement, and no job is lost.
pub(super) async fn check_groups(client: &Client, peace: Instant, seed: u64) {
    let max_per_group = if seed.is_multiple_of(2) { 1 } else { 2 };
    let queue = Queue::new(client, QUEUE).expect("a queue's name");
    while queue.configure(Settings { max_per_group, ..Settings::default() }).await.is_err() {
        sleep(PAUSE).await;
    }
    let run = Scenario { client: client.clone(), seed, max_per_group, seen: Mutex::default() };
    let producing = async {
        run.produce(&queue, peace).await;
        drain(client, queue.name(), Duration::from_secs(120)).await;
    };
    tokio::select! {
        biased;
        () = producing => {}
        _ = futures::future::join_all((0..4).map(|_| run.consume())) => {}
    }
    let Seen { due, delivered, .. } = run.seen.into_inner();
    let mut last = BTreeMap::new();
    for (group, number) in delivered.values() {
        let is_in_order = last.insert(group, number).is_none_or(|before| before <= number);
        let has_order = max_per_group == 1 || group == LATEST;
        assert!(is_in_order || !has_order, "seed {seed}: {group} is out of order: {delivered:?}");
    }
    let delivered: BTreeSet<_> = delivered.into_values().collect();
    assert!(due.is_subset(&delivered), "seed {seed}: lost: {:?}", due.difference(&delivered));
    QueueTestClient::new(client.clone(), QUEUE).assert_audit_passes().await;
}

fn job(id: &str, group: &str, number: u64) -> Job {
    let job = Job::new(number.to_be_bytes()).id(id).and_then(|job| job.group(group));
    job.expect("valid names").max_attempts(0).backoff(PAUSE, PAUSE)
}

impl Scenario {
    async fn produce(&self, queue: &Queue, peace: Instant) {
        for round in 1_u64.. {
            let group = if round.is_multiple_of(2) { "even" } else { "odd" };
            let numbers = round * 3..round * 3 + 3;
            let mut jobs: Vec<_> = numbers.clone().map(|n| job(&n.to_string(), group, n)).collect();
            let mode = if round.is_multiple_of(3) { IfExists::Again } else { IfExists::Replace };
            // Without the fence, a push that timed out could arrive after the next one.
            jobs.push(job(LATEST, LATEST, round).if_exists(mode).fence(Token(round)));
            // A delayed push could also bring a cancelled job back, so cancel only if the first
            // attempt succeeded.
            let victim = self.push(&jobs).await.then_some(round * 3 + round % 3);
            let spared = numbers.filter(|number| Some(*number) != victim);
            self.seen.lock().due.extend(spared.map(|number| (group.to_owned(), number)));
            if let Some(id) = victim.map(|number| number.to_string())
                && queue.cancel(&id).await.is_ok()
            {
                self.seen.lock().cancelled.insert(id, Instant::now());
            }
            if Instant::now() >= peace {
                self.seen.lock().due.insert((LATEST.to_owned(), round));
                return;
            }
            sleep(PAUSE * 2).await;
        }
    }

    /// Retries a push until it is confirmed. Returns whether the first attempt succeeded.
    async fn push(&self, jobs: &[Job]) -> bool {
        let producer = Producer::new(&self.client, QUEUE).expect("a queue's name");
        let mut is_first = true;
        while producer.push_many(jobs).await.is_err() {
            is_first = false;
            sleep(PAUSE).await;
        }
        is_first
    }

    async fn consume(&self) {
        let options = ConsumerOptions::new("c").lease(Duration::from_secs(3));
        let consumer = Consumer::new(&self.client, QUEUE, options).expect("valid names");
        loop {
            let asked = Instant::now();
            let Ok(Some(job)) = consumer.next(Duration::from_secs(5)).await else {
                sleep(PAUSE).await;
                continue;
            };
            self.record_delivery(&job, asked);
            sleep(PAUSE).await;
            self.seen.lock().held.retain(|other| other.receipt() != job.receipt());
            // Ignore errors, because the lease expires anyway.
            if job.receipt().token.is_multiple_of(7) {
                drop(job.nack(None, "the test wants it so").await);
            } else {
                drop(job.ack().await);
            }
        }
    }

    fn record_delivery(&self, job: &Delivered, asked: Instant) {
        let seed = self.seed;
        let mut seen = self.seen.lock();
        let cancelled = seen.cancelled.get(job.id().as_str());
        assert!(cancelled.is_none_or(|at| *at >= asked), "seed {seed}: {job:?} was cancelled");
        seen.held.push(job.clone());
        let beside = |other: &&Delivered| other.group() == job.group() && other.is_valid();
        let held: Vec<_> = seen.held.iter().filter(beside).collect();
        let most = if job.id().as_str() == LATEST { 1 } else { self.max_per_group };
        let fits = u32::try_from(held.len()).is_ok_and(|count| count <= most);
        assert!(fits, "seed {seed}: too many of a group: {held:?}");
        let number = u64::from_be_bytes(job.payload().try_into().expect("a number"));
        let group = job.group().expect("a group").to_owned();
        seen.delivered.insert(job.receipt().token, (group, number));
    }
}
