//! `dsd dev --sample`: simulates the workload of an online shop, using only the client library.
//!
//! Each workload restarts if it fails, because users of the web page may release its locks and
//! pause its queues.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use dsync::cache::{CacheClient, Set};
use dsync::lock::{Acquire, LockError, Session, SessionOptions};
use dsync::net::TcpNetwork;
use dsync::queue::{Consumer, ConsumerOptions, Job, Producer, Recurring, Schedules};
use dsync::{Client, ClientConfig};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::task::join_few;

type Done = Result<(), Box<dyn Error + Send + Sync>>;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
static LONG_WAIT: Acquire = Acquire::exclusive().wait(HOUR);

/// A sample lock holder: its owner, its note, the lock, and how many seconds it holds the lock.
type Holder = (&'static str, &'static str, &'static str, u32);

const HOLDERS: [Holder; 3] = [
    ("web-1", "checkout", "stock/item-17", 2),
    ("web-2", "checkout", "stock/item-17", 3),
    ("indexer-1", "full rebuild", "search/index", 45),
];

/// The sample queues: the name, jobs per second, number of workers, and milliseconds per job.
const QUEUES: [(&str, f64, u32, u32); 4] = [
    ("mails", 12.0, 3, 150),
    ("thumbnails", 5.0, 2, 385),
    ("webhooks", 2.0, 1, 200),
    ("reports", 0.1, 1, 8_000),
];

/// Runs all sample workloads forever.
pub(super) async fn run(nodes: &[String], caches: &[String]) {
    let client = &client_of(nodes);
    let mut parts = vec![
        restart_forever(|| schedule(client).boxed()),
        restart_forever(|| simulate_stuck_deployment(client).boxed()),
    ];
    parts.extend(HOLDERS.map(|holder| restart_forever(move || hold_lock(client, holder).boxed())));
    for (queue, rate, workers, takes_ms) in QUEUES {
        parts.push(restart_forever(move || produce_jobs(client, queue, rate).boxed()));
        let worker =
            |number| restart_forever(move || work(client, queue, number, takes_ms).boxed());
        parts.extend((1..=workers).map(worker));
    }
    parts.extend(
        caches.iter().map(|node| restart_forever(move || simulate_product_reads(node).boxed())),
    );
    join_few(parts).await;
}

fn restart_forever<'a>(part: impl Fn() -> BoxFuture<'a, Done> + Send + 'a) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        loop {
            if let Err(error) = part().await {
                tracing::debug!(%error, "a sample workload failed; restarting it");
            }
            sleep(SECOND).await;
        }
    })
}

fn client_of(nodes: &[String]) -> Client {
    let endpoints = nodes.to_vec();
    let name = "sample".to_owned();
    Client::new(ClientConfig { endpoints, connect_timeout: SECOND, name }, Arc::new(TcpNetwork))
}

async fn open_session(client: &Client, owner: &str, note: &str) -> Result<Session, LockError> {
    Ok(Session::open(client, SessionOptions::new(owner).ttl(SECOND * 30)).await?.with_note(note))
}

async fn hold_lock(client: &Client, (owner, note, lock, seconds): Holder) -> Done {
    let session = open_session(client, owner, note).await?;
    let guard = session.acquire(lock, &LONG_WAIT).await?;
    drop(timeout(SECOND * seconds, guard.lost()).await);
    Ok(session.close().await?)
}

/// Simulates a stuck deployment that blocks a chain of two other sessions, until a user
/// force-releases a lock.
async fn simulate_stuck_deployment(client: &Client) -> Done {
    let release = open_session(client, "ci-runner-1", "release 4.2").await?;
    let hotfix = open_session(client, "ci-runner-2", "hotfix of the cart").await?;
    let backup = open_session(client, "backup-1", "nightly dump").await?;
    let _stuck = release.acquire("deploy/prod", &LONG_WAIT).await?;
    let as_hotfix = LONG_WAIT.clone().owner(hotfix.owner().as_str());
    let _migrating = hotfix.acquire("db/migrate", &as_hotfix).await?;
    let _next = tokio::select! {
        granted = hotfix.acquire("deploy/prod", &as_hotfix) => granted?,
        granted = backup.acquire("db/migrate", &LONG_WAIT) => granted?,
    };
    sleep(SECOND * 30).await;
    for session in [release, hotfix, backup] {
        session.close().await?;
    }
    Ok(())
}

async fn schedule(client: &Client) -> Done {
    let reports = Schedules::new(client, "reports")?;
    let report = |kind: &str| Job::new(json!({ "report": kind }).to_string());
    reports.add("sales", Recurring::cron("0 6 * * *", "Europe/Berlin", report("sales"))).await?;
    reports.add("stock", Recurring::every(SECOND * 60, report("stock"))).await?;
    let mails = Producer::new(client, "mails")?;
    for days in 1..=3 {
        let reminder = json!({ "to": format!("user{days}@example.org"), "template": "reminder" });
        mails.push(Job::new(reminder.to_string()).delay(HOUR * 24 * days)).await?;
    }
    std::future::pending().await
}

async fn produce_jobs(client: &Client, queue: &str, rate: f64) -> Done {
    let producer = Producer::new(client, queue)?;
    let begun = Instant::now();
    for number in 1..u32::MAX {
        let payload = match queue {
            "mails" => json!({ "to": format!("user{number}@example.org"), "template": "receipt" }),
            "thumbnails" => json!({ "image": format!("uploads/{number}.jpg"), "width": 320 }),
            "webhooks" => json!({ "url": "https://example.org/hook", "order": number }),
            _ => json!({ "report": "invoice", "customer": number }),
        };
        // Workers decide by this header whether to fail, so that a redriven job fails in the same
        // way.
        let job = Job::new(payload.to_string()).header("number", number.to_string());
        // With a time to live, the backlog of a paused queue is bounded.
        producer.push(job.max_attempts(3).backoff(SECOND, SECOND * 4).ttl(HOUR)).await?;
        let wave = 1.0 + 0.5 * (begun.elapsed().as_secs_f64() / 15.0 + rate).sin();
        sleep(SECOND.div_f64(rate * wave)).await;
    }
    Ok(())
}

async fn work(client: &Client, queue: &str, worker: u32, takes_ms: u32) -> Done {
    let consumer = Consumer::new(client, queue, ConsumerOptions::new(format!("worker-{worker}")))?;
    loop {
        let Some(job) = consumer.next(SECOND * 10).await? else { continue };
        sleep(SECOND / 1_000 * takes_ms).await;
        let number: u32 = job.header("number").and_then(|text| text.parse().ok()).unwrap_or(1);
        match (queue, number % 200, number % 15) {
            ("mails", 5 | 31, _) => {
                job.reject(format!("SMTP 550: user{number}@example.org has no mailbox")).await?;
            }
            ("mails", 12, _) => drop(job.nack(None, "SMTP 421: too many connections").await?),
            ("webhooks", _, 3) => drop(job.nack(None, "HTTP 503 from example.org").await?),
            _ => job.ack().await?,
        }
    }
}

/// Reads products, some much more often than others, and stores those that are missing.
async fn simulate_product_reads(node: &str) -> Done {
    let cache = CacheClient::new(&client_of(&[node.to_owned()]));
    loop {
        let number = rand::random_range(1..=12_u32) * rand::random_range(1..=12_u32);
        let key = format!("product/{number}");
        if cache.get(&key).await?.value.is_none() {
            let value = json!({ "id": number, "price": number * 3 + 9 }).to_string();
            cache.set(&key, Set::new(value).ttl(SECOND * 300).tag("catalog")?).await?;
        }
        sleep(SECOND / 25).await;
    }
}
