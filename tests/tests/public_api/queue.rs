//! Job queues.

use std::time::Duration;

use dsync::queue::{
    Backoff, Batcher, Consumer, ConsumerOptions, Delivered, Durability, Failure, Job, JobGuard,
    JobId, NewJob, Producer, PushAllError, Pushed, QueueError, Receipt, State, Status,
};
use dsync::{Client, Fault, Name};

use super::any;

fn job() -> Result<Job, Fault> {
    let job = Job::new("to: ada").id("welcome-17")?.priority(5).delay(Duration::from_secs(1));
    let job = job.max_attempts(3).backoff(Duration::from_secs(1), Duration::from_secs(60));
    let job = job.ttl(Duration::from_secs(3_600)).header("kind", "welcome");
    let (_, _): (&JobId, &NewJob) = (job.job_id(), job.as_new_job());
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
    let mut batcher = Batcher::new();
    let full: Option<Vec<NewJob>> = batcher.add(job()?.into_new_job());
    if batcher.is_empty() || batcher.len() > 1 {
        drop(full);
    }
    let pushed: Vec<Pushed> = producer.push_batch(batcher.take()).await?;
    drop(pushed);
    Ok(())
}

async fn consume(client: &Client) -> Result<(), QueueError> {
    let options = ConsumerOptions::new("mailer@host7").lease(Duration::from_secs(60));
    let options = options.concurrency(8).grace(Duration::from_secs(5));
    let consumer = Consumer::new(client, "mails", options)?;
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
            _ => drop::<bool>(job.nack(None, "the server is busy").await?),
        }
    }
    consumer.given_back().await;
    consumer.drain(work).await?;
    consumer.shutdown();
    consumer.shutdown_now();
    consumer.run(work).await
}

async fn work(job: Delivered) -> Result<(), Failure> {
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

fn longest(backoff: Backoff) -> Duration {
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

fn queue_error() -> [QueueError; 3] {
    [
        QueueError::Full { queue: any::<Name>(), limit: any::<String>() },
        QueueError::Stale { receipt: any::<Receipt>() },
        QueueError::Fault(any::<Fault>()),
    ]
}

fn status() -> [Status; 3] {
    [Status::Created, Status::Duplicate(any::<State>()), Status::Refused(any::<String>())]
}
