//! Producers and consumers that send a random mix of commands to a queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{QueueReply, QueueRequest};
use dsync::{CallOptions, Client};
use dsync_core::Fault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Backoff, Command, Delivery, JobId, NewJob, Outcome, Pushed, Receipt, Settled,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::jobs::{Findings, Journal, dead_ids, drain};

/// Lease of every pop.
const LEASE: Duration = Duration::from_secs(3);
/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The parameters of the queue workload.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    /// Number of producers.
    pub producers: usize,
    /// Number of consumers.
    pub consumers: usize,
    /// Total number of jobs to push.
    pub jobs: u64,
    /// Whether consumers sometimes fail, release, extend or abandon a job, and some jobs are
    /// delayed.
    pub rough: bool,
    /// Pause of a producer after each push, to spread the load over the faults.
    pub pause: Duration,
}

/// The running producers and consumers of one queue.
#[derive(Debug)]
pub struct Load {
    /// The record of what the clients did and observed.
    pub journal: Arc<Journal>,
    producers: Vec<JoinHandle<()>>,
    consumers: Vec<JoinHandle<()>>,
    stop: Arc<AtomicBool>,
}

impl Load {
    /// Starts the workload. `client` creates a client with a given name.
    pub fn start(client: impl Fn(&str) -> Client, queue: &Name, seed: u64, mix: Mix) -> Self {
        let journal = Arc::<Journal>::default();
        let stop = Arc::<AtomicBool>::default();
        let left = Arc::new(AtomicU64::new(mix.jobs));
        let make = |what: &str, number: usize| Worker {
            client: client(&format!("{what}-{number}")),
            queue: queue.clone(),
            journal: Arc::clone(&journal),
            random: StdRng::seed_from_u64(seed ^ (u64::try_from(number).unwrap_or(0) << 32)),
            mix,
        };
        let producers = (0..mix.producers)
            .map(|n| tokio::spawn(make("producer", n).produce(Arc::clone(&left))))
            .collect();
        let consumers = (0..mix.consumers)
            .map(|n| tokio::spawn(make("consumer", n + 1_000).consume(Arc::clone(&stop))))
            .collect();
        Self { journal, producers, consumers, stop }
    }

    /// Returns whether every job has been pushed.
    pub fn all_pushed(&self) -> bool {
        self.producers.iter().all(JoinHandle::is_finished)
    }

    /// Waits until all jobs are pushed and the queue is drained, and then stops the consumers.
    /// Panics if draining takes longer than `within`.
    pub async fn finish(self, client: &Client, queue: &Name, within: Duration) -> Arc<Journal> {
        for producer in self.producers {
            producer.await.expect("a producer ends");
        }
        drain(client, queue, within).await;
        self.stop.store(true, Ordering::Relaxed);
        for consumer in self.consumers {
            consumer.await.expect("a consumer ends");
        }
        self.journal
    }
}

impl Load {
    /// [Finishes](Self::finish) within two minutes, and panics if a guarantee was violated.
    pub async fn finish_and_check(self, client: &Client, queue: &Name, faults: bool) -> Findings {
        let journal = self.finish(client, queue, Duration::from_secs(120)).await;
        let found = journal.check_guarantees(&dead_ids(client, queue).await, faults);
        assert!(found.broken.is_empty(), "{:#?}", found.broken);
        assert!(found.pushed > 0 && found.acked > 0, "{found:?}");
        found
    }
}

struct Worker {
    client: Client,
    queue: Name,
    journal: Arc<Journal>,
    random: StdRng,
    mix: Mix,
}

impl Worker {
    async fn call(&self, command: Command, wait: Duration) -> Result<Outcome, Fault> {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(0);
        let request =
            QueueRequest::Do { queue: self.queue.clone(), command, wait_ms, durability: None };
        let options = CallOptions { timeout: TIMEOUT + wait, ..CallOptions::default() };
        match self.client.queue(request, options).await?.result? {
            QueueReply::Outcome { outcome, .. } => Ok(outcome),
            other => panic!("a command was answered {other:?}"),
        }
    }

    async fn produce(mut self, left: Arc<AtomicU64>) {
        loop {
            let wanted = self.random.random_range(1..=5);
            let take = |left: u64| (left > 0).then(|| left.saturating_sub(wanted));
            let Ok(before) = left.try_update(Ordering::Relaxed, Ordering::Relaxed, take) else {
                return;
            };
            let jobs: Vec<NewJob> = (0..wanted.min(before)).map(|_| self.new_job()).collect();
            self.push(jobs).await;
            sleep(self.mix.pause).await;
        }
    }

    fn new_job(&mut self) -> NewJob {
        let length = self.random.random_range(0..200);
        let payload: Vec<u8> = (0..length).map(|_| self.random.random()).collect();
        let delayed = self.mix.rough && self.random.random_ratio(1, 10);
        NewJob {
            id: JobId::random(self.random.random()),
            payload,
            priority: self.random.random_range(0..=9),
            delay_ms: if delayed { self.random.random_range(1..400) } else { 0 },
            max_attempts: 4,
            backoff: Backoff { base_ms: 50, max_ms: 200 },
            ttl_ms: 0,
            headers: Vec::new(),
            ..NewJob::default()
        }
    }

    /// Retries a push until it is acknowledged. Jobs that an earlier attempt stored are reported as
    /// duplicates.
    async fn push(&mut self, jobs: Vec<NewJob>) {
        for job in &jobs {
            let delay = Duration::from_millis(job.delay_ms);
            self.journal.record_push_start(job.id.as_str(), &job.payload, job.max_attempts, delay);
        }
        loop {
            match self.call(Command::push(jobs.clone()), Duration::ZERO).await {
                Ok(Outcome::Pushed(pushed)) => {
                    assert_eq!(pushed.len(), jobs.len());
                    for (job, pushed) in jobs.iter().zip(pushed) {
                        assert!(!matches!(pushed, Pushed::Refused(_)), "{pushed:?}");
                        self.journal.record_push_confirmed(job.id.as_str());
                    }
                    return;
                }
                Ok(other) => panic!("a push was answered {other:?}"),
                Err(fault) => {
                    // A full disk is a temporary fault in these tests.
                    let full = fault.code == dsync_core::Code::LimitReached;
                    assert!(fault.retryable || full, "{fault:?}");
                    sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }

    async fn consume(mut self, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(0);
            let pop = Command::Pop {
                request: self.random.random(),
                max: self.random.random_range(1..=10),
                lease_ms,
                ack: false,
                consumer: Name::parse("consumer", "c").expect("a name"),
            };
            let sent = Instant::now();
            match self.call(pop, Duration::from_secs(1)).await {
                Ok(Outcome::Popped(popped)) => {
                    for job in &popped.jobs {
                        let receipt = &job.receipt;
                        let lease = Duration::from_millis(job.lease_ms.min(lease_ms));
                        // A retried pop returns only the rest of the original lease, so count that
                        // from the earlier time.
                        let from = if job.lease_ms < lease_ms { Instant::now() } else { sent };
                        let id = receipt.id.as_str();
                        let of = (from.min(sent), lease);
                        self.journal.record_delivery(
                            id,
                            receipt.token,
                            job.attempt,
                            &job.payload,
                            of,
                        );
                    }
                    for job in popped.jobs {
                        self.work(job).await;
                    }
                }
                Ok(other) => panic!("a pop was answered {other:?}"),
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    async fn work(&mut self, job: Delivery) {
        let chance = if self.mix.rough { self.random.random_range(0..100) } else { 100 };
        let receipts = vec![job.receipt.clone()];
        match chance {
            0 => {} // Forgotten: the lease ends.
            1..=5 => self.nack_or_reject(&job, false).await,
            6 => self.nack_or_reject(&job, true).await,
            7..=9 => {
                self.journal.record_settlement_start(job.receipt.id.as_str(), job.receipt.token);
                // The result does not matter, because the lease expires anyway.
                drop(self.call(Command::Release { receipts }, Duration::ZERO).await);
            }
            10..=12 => {
                let sent = Instant::now();
                let extend = Command::Extend { receipts, lease_ms: 3_000 };
                let done = self.call(extend, Duration::ZERO).await;
                if done == Ok(Outcome::Settled(vec![Settled::Done])) {
                    let id = job.receipt.id.as_str();
                    let token = job.receipt.token;
                    self.journal.record_extension(id, token, sent + Duration::from_secs(3));
                }
                self.ack(&job.receipt).await;
            }
            _ => self.ack(&job.receipt).await,
        }
    }

    async fn nack_or_reject(&self, job: &Delivery, for_good: bool) {
        let id = job.receipt.id.as_str();
        self.journal.record_settlement_start(id, job.receipt.token);
        let receipts = vec![job.receipt.clone()];
        let error = "the test wants it so".to_owned();
        let command = if for_good {
            Command::Reject { receipts, error }
        } else {
            Command::Nack { receipts, delay_ms: None, error }
        };
        if let Ok(Outcome::Settled(settled)) = self.call(command, Duration::ZERO).await
            && settled == [Settled::Dead]
        {
            self.journal.record_dead_letter(id);
        }
    }

    /// Acknowledges a delivery, and retries if the answer is lost.
    async fn ack(&self, receipt: &Receipt) {
        let id = receipt.id.as_str();
        let token = receipt.token;
        self.journal.record_settlement_start(id, token);
        let mut sent = Instant::now();
        for _ in 0..20 {
            let ack = Command::ack(vec![receipt.clone()]);
            match self.call(ack, Duration::ZERO).await {
                Ok(Outcome::Settled(settled)) => {
                    return self.journal.record_ack(id, token, sent, settled == [Settled::Done]);
                }
                Ok(other) => panic!("an ack was answered {other:?}"),
                Err(_) => {
                    // The acknowledgement may have taken effect, or may still do so.
                    self.journal.record_unconfirmed_ack(id);
                    sleep(Duration::from_millis(50)).await;
                    sent = Instant::now();
                }
            }
        }
    }
}
