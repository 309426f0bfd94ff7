//! Uses the public queue API.

use std::time::{Duration, SystemTime};

use dsync::lock::Token;
use dsync::queue::{
    Backoff, Consumer, ConsumerOptions, Delivered, Durability, Failure, Finished, IfExists, Job,
    JobDetails, JobEnd, JobGuard, JobId, JobLookup, JobResult, JobView, NewJob, Producer,
    PushAllError, Pushed, Queue, QueueError, Rate, Receipt, Settings, SqsSettings, State, Stats,
    Status, StopReason, Totals,
};
use dsync::{Client, Fault, Name};

use super::any;

fn job() -> Result<Job, Fault> {
    let job = Job::new("to: ada").id("welcome-17")?.priority(5).delay(Duration::from_secs(1));
    let job = job.max_attempts(3).backoff(Duration::from_secs(1), Duration::from_secs(60));
    let job = job.ttl(Duration::from_secs(3_600)).header("kind", "welcome");
    let _: &JobId = job.job_id();
    Ok(job)
}

async fn produce(client: &Client) -> Result<(), QueueError> {
    let producer = Producer::new(client, "mails")?.durability(Durability::Quorum);
    let _: &Name = producer.queue();
    let pushed: Pushed = producer.push(job()?).await?;
    drop(pushed);
    let all: Result<Vec<Pushed>, PushAllError> = producer.push_all(&[job()?]).await;
    all.map_err(|failed| failed.error)?;
    let many: Result<Vec<Pushed>, PushAllError> = producer.push_many(&[job()?]).await;
    many.map_err(|failed| failed.error)?;
    Ok(())
}

async fn consume(client: &Client) -> Result<(), QueueError> {
    let options = ConsumerOptions::new("mailer@host7").lease(Duration::from_secs(60));
    let options = options.concurrency(8).grace(Duration::from_secs(5));
    let consumer = Consumer::new(client, "mails", options)?.prefetch(16);
    let _: &Name = consumer.queue();
    let one: Option<JobGuard> = consumer.next(Duration::ZERO).await?;
    drop(one);
    let some: Vec<JobGuard> = consumer.next_batch(5, Duration::ZERO).await?;
    for (at, job) in some.into_iter().enumerate() {
        job.extend(Duration::from_secs(60)).await?;
        drop::<Delivered>(job.delivered());
        match at {
            0 => job.ack().await?,
            1 => job.reject("no such address").await?,
            2 => job.release().await?,
            3 => job.release_after(Duration::from_secs(60)).await?,
            _ => drop::<bool>(job.nack(None, "the server is busy").await?),
        }
    }
    consumer.given_back().await;
    consumer.drain(handle_job).await?;
    consumer.shutdown();
    consumer.shutdown_now();
    consumer.run(handle_job).await
}

async fn handle_job(job: Delivered) -> Result<(), Failure> {
    let (_, _, _): (&Name, &JobId, &Receipt) = (job.queue(), job.id(), job.receipt());
    let _: &[(String, String)] = job.headers();
    let _: [Option<&str>; 2] = [job.header("kind"), job.last_error()];
    let (_, _, _): (u8, u32, u32) = (job.priority(), job.attempt(), job.max_attempts());
    let _: [Duration; 2] = [job.age(), job.lease()];
    if !job.is_valid() {
        job.lost().await;
    }
    match job.payload() {
        b"" => Err(Failure::reject("it is empty")),
        b"later" => Err(Failure::retry_in(Duration::from_secs(60), "not yet")),
        text if text.is_ascii() => Ok(()),
        _ => Err(Failure::retry("not a text")),
    }
}

async fn produce_with_options(producer: &Producer) -> Result<bool, QueueError> {
    let job = job()?.at(SystemTime::UNIX_EPOCH).if_exists(IfExists::Replace).group("ada")?;
    let job = job.time_limit(Duration::from_secs(60)).retention(Duration::from_secs(60));
    let job = job.fence(Token(7)).named_fence("mailer", Token(7))?;
    drop::<Option<Finished>>(producer.push_and_wait(&job, Duration::ZERO).await?);
    let pushed: Vec<Pushed> = producer.push_all(&[job]).await.map_err(|failed| failed.error)?;
    Ok(pushed.iter().any(|one| one.status.is_refusal()))
}

async fn manage_queue_and_jobs(client: &Client) -> Result<(), QueueError> {
    let queue = Queue::new(client, "mails")?;
    let _: &Name = queue.name();
    queue.create().await?;
    let settings: Settings = queue.settings().await?;
    queue.configure(settings).await?;
    queue.update(|settings| settings.max_per_group = 1).await?;
    let _: bool = queue.clear_fence(Some("mailer")).await?;
    drop::<JobLookup>(queue.lookup("welcome-17").await?);
    drop::<Option<Finished>>(queue.wait("welcome-17", Duration::ZERO).await?);
    let _: State = queue.cancel("welcome-17").await?;
    queue.run_now("welcome-17").await?;
    queue.reschedule("welcome-17", Duration::ZERO).await?;
    queue.reschedule_at("welcome-17", SystemTime::UNIX_EPOCH).await?;
    queue.force_release("welcome-17", "its host is gone").await
}

async fn pause_and_manage_dead_letters(queue: &Queue) -> Result<Option<Totals>, QueueError> {
    queue.pause("maintenance").await?;
    queue.resume().await?;
    drop::<Vec<JobView>>(queue.dead_letters(10_u32).await?);
    let _: u64 = queue.redrive(["welcome-17"]).await?;
    let _: u64 = queue.purge_dead_letters(["welcome-17"]).await?;
    let stats: Option<Stats> = queue.stats().await?;
    Ok(stats.map(|stats| stats.totals))
}

async fn report_progress_and_result(client: &Client, job: Delivered) -> Result<(), QueueError> {
    let queues = [("mails", 3), ("reports", 1)];
    let consumer = Consumer::weighted(client, &queues, consumer_options())?;
    let _: Option<&Name> = consumer.queues().next();
    let (_, _): (Option<&str>, Option<Duration>) = (job.group(), job.time_limit());
    let _: Option<StopReason> = job.stop_reason();
    job.progress("half").await?;
    job.set_result("sent")
}

fn finished() -> [Finished; 3] {
    [
        Finished::Done(any::<Option<Vec<u8>>>()),
        Finished::Cancelled,
        Finished::Dead { cause: any::<String>(), errors: any::<Vec<String>>() },
    ]
}

fn stop_reason() -> [StopReason; 3] {
    [StopReason::LeaseLost, StopReason::Cancelled, StopReason::TimeLimit(any::<Duration>())]
}

fn max_backoff(backoff: Backoff) -> Duration {
    Duration::from_millis(backoff.max_ms)
}

fn may_try_again(error: &QueueError) -> bool {
    error.is_retryable()
}

fn consumer_options() -> ConsumerOptions {
    ConsumerOptions {
        lease: any::<Duration>(),
        concurrency: any::<u32>(),
        name: any::<String>(),
        grace: any::<Duration>(),
    }
}

fn failure() -> [Failure; 2] {
    [
        Failure::Retry { delay: any::<Option<Duration>>(), error: any::<String>() },
        Failure::Reject { error: any::<String>() },
    ]
}

fn push_all_error() -> PushAllError {
    PushAllError { pushed: any::<Vec<Pushed>>(), error: any::<QueueError>() }
}

fn pushed() -> Pushed {
    Pushed { id: any::<JobId>(), status: any::<Status>(), durability: any::<Durability>() }
}

fn queue_error() -> [QueueError; 9] {
    [
        QueueError::Full { queue: any::<Name>(), limit: any::<String>() },
        QueueError::Stale { receipt: any::<Receipt>() },
        QueueError::Fault(any::<Fault>()),
        QueueError::Exists { queue: any::<Name>(), id: any::<JobId>(), state: any::<State>() },
        QueueError::StaleFence { queue: any::<Name>(), largest: any::<u64>() },
        QueueError::NoSuchJob { queue: any::<Name>(), id: any::<JobId>() },
        QueueError::WrongState { queue: any::<Name>(), id: any::<JobId>(), state: any::<State>() },
        QueueError::ResultNotKept {
            queue: any::<Name>(),
            id: any::<JobId>(),
            reason: any::<String>(),
        },
        QueueError::JobsFailed { dead: any::<u64>(), retrying: any::<u64>() },
    ]
}

fn status() -> [Status; 7] {
    [
        Status::Created,
        Status::Duplicate(any::<State>()),
        Status::Refused(any::<String>()),
        Status::Replaced,
        Status::Follows,
        Status::Exists(any::<State>()),
        Status::StaleFence(any::<u64>()),
    ]
}

fn backoff() -> Backoff {
    Backoff { base_ms: any::<u64>(), max_ms: any::<u64>() }
}

fn job_view() -> JobView {
    JobView {
        id: any::<JobId>(),
        state: any::<State>(),
        priority: any::<u8>(),
        attempts: any::<u32>(),
        max_attempts: any::<u32>(),
        age_ms: any::<u64>(),
        time_ms: any::<u64>(),
        consumer: any::<Option<Name>>(),
        errors: any::<Vec<String>>(),
        cause: any::<Option<String>>(),
        headers: any::<Vec<(String, String)>>(),
        payload: any::<Vec<u8>>(),
        payload_bytes: any::<u32>(),
    }
}

fn receipt() -> Receipt {
    Receipt { id: any::<JobId>(), token: any::<u64>() }
}

fn stats() -> Stats {
    Stats {
        queue: any::<Name>(),
        ready: any::<u64>(),
        delayed: any::<u64>(),
        leased: any::<u64>(),
        dead: any::<u64>(),
        oldest_ms: any::<Option<u64>>(),
        bytes: any::<u64>(),
        paused: any::<Option<String>>(),
        limits: any(),
        totals: any::<Totals>(),
    }
}

fn totals() -> Totals {
    Totals {
        pushed: any::<u64>(),
        duplicates: any::<u64>(),
        refused: any::<u64>(),
        delivered: any::<u64>(),
        acked: any::<u64>(),
        failed: any::<u64>(),
        expired: any::<u64>(),
        died: any::<u64>(),
        redriven: any::<u64>(),
        purged: any::<u64>(),
    }
}

fn job_lookup() -> [JobLookup; 3] {
    [
        JobLookup::Unknown,
        JobLookup::Present(any::<Box<JobDetails>>()),
        JobLookup::Ended(any::<JobEnd>()),
    ]
}

fn job_details() -> JobDetails {
    JobDetails {
        view: any::<JobView>(),
        token: any::<Option<u64>>(),
        leased_for_ms: any::<Option<u64>>(),
        backoff: any::<Backoff>(),
        ttl_ms: any::<u64>(),
        ttl_left_ms: any::<Option<u64>>(),
        at_ms: any::<Option<u64>>(),
        group: any::<Option<Name>>(),
        waits_for_group: any::<bool>(),
        timeout_ms: any::<u64>(),
        retention_ms: any::<Option<u64>>(),
        progress: any::<Option<String>>(),
        is_cancelled: any::<bool>(),
        has_successor: any::<bool>(),
    }
}

fn job_end() -> JobEnd {
    JobEnd {
        is_cancelled: any::<bool>(),
        result: Some(JobResult(any::<Vec<u8>>())),
        ago_ms: any::<Option<u64>>(),
        kept_ms: any::<Option<u64>>(),
    }
}

fn settings() -> Settings {
    Settings {
        lease_ms: any::<Option<u64>>(),
        max_attempts: any::<Option<u32>>(),
        backoff: any::<Option<Backoff>>(),
        retention_ms: any::<Option<u64>>(),
        max_per_group: any::<u32>(),
        rate: Some(Rate { jobs: any::<u32>(), per_ms: any::<u64>() }),
        sqs: SqsSettings {
            delay_s: any::<u32>(),
            wait_s: any::<u32>(),
            ttl_s: any::<u32>(),
            message_bytes: any::<u32>(),
        },
    }
}

fn parse_id_and_receipt(text: &str) -> Result<(u128, Receipt), Fault> {
    let _: &str = JobId::parse(text)?.as_str();
    Ok((JobId::random(17).bits(), Receipt::parse(text)?))
}

fn new_job() -> NewJob {
    NewJob {
        delay_ms: any::<u64>(),
        default_attempts: any::<bool>(),
        default_backoff: any::<bool>(),
        history: None,
        ..NewJob::default()
    }
}
