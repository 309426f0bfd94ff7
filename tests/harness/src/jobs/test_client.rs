//! A test client for one queue, with a method for each command and query.

use std::time::Duration;

use dsync::api::{Durability, QueueReply, QueueRequest};
use dsync::{CallOptions, Client};
use dsync_core::Fault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Backoff, Command, Delivery, JobId, JobView, Limits, NewJob, Outcome, Popped, Pushed, Query,
    QueryResult, Receipt, Settled, State, Stats,
};

/// The timeout of a request, in addition to its wait. It allows for an election or a restart of
/// Redis.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A client of one queue. Its methods panic on any failure that the test did not ask for.
#[derive(Debug, Clone)]
pub struct QueueTestClient {
    client: Client,
    queue: Name,
}

/// Returns a job with priority 0, five attempts and no backoff.
pub fn job(id: &str, payload: impl Into<Vec<u8>>) -> NewJob {
    NewJob {
        id: JobId::parse(id).expect("an id"),
        payload: payload.into(),
        priority: 0,
        delay_ms: 0,
        max_attempts: 5,
        backoff: Backoff { base_ms: 0, max_ms: 0 },
        ttl_ms: 0,
        headers: Vec::new(),
        ..NewJob::default()
    }
}

/// Returns the job ids of the deliveries, in order.
pub fn ids(jobs: &[Delivery]) -> Vec<&str> {
    jobs.iter().map(|job| job.receipt.id.as_str()).collect()
}

/// Returns the receipts of the deliveries, in order.
pub fn receipts(jobs: &[Delivery]) -> Vec<Receipt> {
    jobs.iter().map(|job| job.receipt.clone()).collect()
}

impl QueueTestClient {
    /// Creates a client of `queue`.
    pub fn new(client: Client, queue: &str) -> Self {
        Self { client, queue: Name::parse("queue", queue).expect("a queue's name") }
    }

    /// Returns a client of another queue that shares this one's connections.
    #[must_use]
    pub fn at(&self, queue: &str) -> Self {
        Self::new(self.client.clone(), queue)
    }

    /// Returns the name of the queue.
    pub fn queue(&self) -> &Name {
        &self.queue
    }

    /// Returns the underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a command, and returns its outcome and durability.
    ///
    /// # Errors
    /// If the node refuses the command or cannot be reached.
    pub async fn try_execute(
        &self,
        command: Command,
        wait: Duration,
        durability: Option<Durability>,
    ) -> Result<(Outcome, Durability), Fault> {
        let wait_ms = u64::try_from(wait.as_millis()).expect("not so long");
        let request = QueueRequest::Do { queue: self.queue.clone(), command, wait_ms, durability };
        let options = CallOptions { timeout: TIMEOUT + wait, ..CallOptions::default() };
        match self.client.queue(request, options).await?.result? {
            QueueReply::Outcome { outcome, durability } => Ok((outcome, durability)),
            other => panic!("a command was answered {other:?}"),
        }
    }

    async fn execute(&self, command: Command, wait: Duration) -> Outcome {
        let done = self.try_execute(command.clone(), wait, None).await;
        done.unwrap_or_else(|fault| panic!("{}: {command:?}: {fault:?}", self.queue)).0
    }

    /// Sends a command that must be refused, and returns the error.
    pub async fn expect_refusal(&self, command: Command) -> Fault {
        match self.try_execute(command, Duration::ZERO, None).await {
            Err(fault) => fault,
            Ok(done) => panic!("{}: not refused: {done:?}", self.queue),
        }
    }

    /// Pushes jobs.
    pub async fn push(&self, jobs: impl IntoIterator<Item = NewJob>) -> Vec<Pushed> {
        let push = Command::push(jobs.into_iter().collect());
        match self.execute(push, Duration::ZERO).await {
            Outcome::Pushed(pushed) => pushed,
            other => panic!("a push was answered {other:?}"),
        }
    }

    /// Pushes jobs, and asserts that all of them are newly created.
    pub async fn create(&self, jobs: impl IntoIterator<Item = NewJob>) {
        let pushed = self.push(jobs).await;
        assert!(pushed.iter().all(|one| *one == Pushed::Created), "{}: {pushed:?}", self.queue);
    }

    /// Builds a pop command with the given request id.
    pub fn pop_command(request: u128, max: u32, lease: Duration, ack: bool) -> Command {
        let lease_ms = u64::try_from(lease.as_millis()).expect("not so long");
        let consumer = Name::parse("consumer", "tester").expect("a name");
        Command::Pop { request, max, lease_ms, ack, consumer }
    }

    /// Executes a pop command.
    pub async fn execute_pop(&self, pop: Command, wait: Duration) -> Popped {
        match self.execute(pop, wait).await {
            Outcome::Popped(popped) => popped,
            other => panic!("a pop was answered {other:?}"),
        }
    }

    /// Leases up to `max` jobs under a new request id, waiting up to `wait` for the first.
    pub async fn pop(&self, max: u32, lease: Duration, wait: Duration) -> Vec<Delivery> {
        let pop = Self::pop_command(rand::random(), max, lease, false);
        self.execute_pop(pop, wait).await.jobs
    }

    /// Leases one job, and panics if none is available within `wait`.
    pub async fn pop_one(&self, lease: Duration, wait: Duration) -> Delivery {
        let mut jobs = self.pop(1, lease, wait).await;
        let job = jobs.pop();
        job.unwrap_or_else(|| panic!("{}: no job within {wait:?}", self.queue))
    }

    /// Executes a command that takes receipts, such as an ack or a nack.
    pub async fn settle(&self, command: Command) -> Vec<Settled> {
        match self.execute(command, Duration::ZERO).await {
            Outcome::Settled(settled) => settled,
            other => panic!("receipts were answered {other:?}"),
        }
    }

    /// Acknowledges deliveries.
    pub async fn ack(&self, receipts: Vec<Receipt>) -> Vec<Settled> {
        self.settle(Command::ack(receipts)).await
    }

    /// Reports that one delivery failed.
    pub async fn nack(&self, receipt: &Receipt, delay: Option<u64>, error: &str) -> Settled {
        let receipts = vec![receipt.clone()];
        let error = error.to_owned();
        let settled = self.settle(Command::Nack { receipts, delay_ms: delay, error }).await;
        *settled.first().expect("one answer")
    }

    /// Sends an extend, nack, reject, release and ack for one receipt, and returns the five
    /// results.
    pub async fn settle_in_all_ways(&self, receipt: &Receipt) -> Vec<Settled> {
        let receipts = || vec![receipt.clone()];
        let error = || "too late".to_owned();
        let mut settled = Vec::new();
        for command in [
            Command::Extend { receipts: receipts(), lease_ms: 60_000 },
            Command::Nack { receipts: receipts(), delay_ms: Some(0), error: error() },
            Command::Reject { receipts: receipts(), error: error() },
            Command::Release { receipts: receipts() },
            Command::ack(receipts()),
        ] {
            settled.extend(self.settle(command).await);
        }
        settled
    }

    /// Executes a command that sets limits, or pauses or resumes the queue.
    pub async fn set(&self, command: Command) {
        assert_eq!(self.execute(command, Duration::ZERO).await, Outcome::Set);
    }

    /// Sets the limits.
    pub async fn set_limits(&self, limits: Limits) {
        self.set(Command::Limit { limits }).await;
    }

    /// Executes a command that purges, redrives or gives back jobs, and returns their number.
    pub async fn execute_move(&self, command: Command) -> u64 {
        match self.execute(command, Duration::ZERO).await {
            Outcome::Moved(count) => count,
            other => panic!("a move was answered {other:?}"),
        }
    }

    /// Executes a query.
    pub async fn query(&self, query: Query) -> QueryResult {
        let options = CallOptions { timeout: TIMEOUT, ..CallOptions::default() };
        let answer = self.client.queue(QueueRequest::Read(query), options).await;
        let answer = answer.unwrap_or_else(|fault| panic!("{}: {fault:?}", self.queue));
        match answer.result {
            Ok(QueueReply::Seen { seen, .. }) => seen,
            other => panic!("a look was answered {other:?}"),
        }
    }

    /// Returns the queue's statistics, or `None` if it does not exist.
    pub async fn try_stats(&self) -> Option<Stats> {
        match self.query(Query::Stats { queue: self.queue.clone() }).await {
            QueryResult::Stats(stats) => stats,
            other => panic!("stats were answered {other:?}"),
        }
    }

    /// Returns the statistics of the queue, which must exist.
    pub async fn stats(&self) -> Stats {
        self.try_stats().await.unwrap_or_else(|| panic!("there is no queue {}", self.queue))
    }

    /// Returns the numbers of ready, delayed, leased and dead jobs.
    pub async fn counts(&self) -> [u64; 4] {
        let stats = self.stats().await;
        [stats.ready, stats.delayed, stats.leased, stats.dead]
    }

    /// Returns one page of the jobs in `state`, and whether more follow.
    pub async fn peek(&self, state: State, skip: u32, limit: u32) -> (Vec<JobView>, bool) {
        match self.query(Query::Peek { queue: self.queue.clone(), state, skip, limit }).await {
            QueryResult::Jobs { items, more } => (items, more),
            other => panic!("a peek was answered {other:?}"),
        }
    }

    /// Returns the ids of the first 100 jobs in `state`, in order.
    pub async fn ids(&self, state: State) -> Vec<String> {
        self.peek(state, 0, 100).await.0.into_iter().map(|job| job.id.to_string()).collect()
    }

    /// Returns a job, or `None` if it does not exist.
    pub async fn show(&self, id: &str) -> Option<JobView> {
        let id = JobId::parse(id).expect("an id");
        match self.query(Query::Job { queue: self.queue.clone(), id }).await {
            QueryResult::Job(job) => job,
            other => panic!("a look was answered {other:?}"),
        }
    }

    /// Asserts that the queue's counters agree with its jobs.
    pub async fn assert_audit_passes(&self) {
        match self.query(Query::Audit { queue: self.queue.clone() }).await {
            QueryResult::Audit(found) => assert!(found.is_empty(), "{}: {found:#?}", self.queue),
            other => panic!("an audit was answered {other:?}"),
        }
    }
}
