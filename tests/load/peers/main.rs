//! Runs the workloads of `dsctl bench` against etcd, Redis, Valkey, `RabbitMQ` and NATS. Each
//! client has its own connection and repeats one operation. All clients share one thread.

mod rabbitmq;
mod resp;

use std::error::Error;
use std::time::Duration;

use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::stream::{Config, RetentionPolicy};
use clap::{Parser, ValueEnum};
use etcd_client::LockOptions;
use futures::StreamExt as _;
use futures::future::try_join_all;
use tokio::time::Instant;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const PAYLOAD: &[u8] = &[b'x'; 100];

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Load {
    /// Locks and unlocks a name of its own
    EtcdLock,
    /// LPUSH, RPOPLPUSH and LREM on lists of its own
    RedisList,
    /// Reads a key that exists
    RedisGet,
    /// Sets one of 100 000 keys
    RedisSet,
    /// Nine GETs to one SET, over 1000 keys that all clients share
    RedisMixed,
    /// Sets one of 100 000 keys, and waits until the primary and a replica have synced it
    SyncedSet,
    /// Adds, reads and acknowledges an entry of a shared stream, each synced in the same way
    SyncedStream,
    /// Publishes with a confirm, receives and acknowledges on a shared quorum queue
    Rabbitmq,
    /// Publishes, fetches and acknowledges on a stream of its own, with a replica at each server
    Jetstream,
}

#[derive(Debug, Parser)]
struct Args {
    load: Load,
    /// The servers, which the clients take in turns
    #[arg(value_delimiter = ',', required = true)]
    servers: Vec<String>,
    #[arg(long)]
    clients: usize,
    #[arg(long)]
    seconds: u64,
}

/// The start of the measurement, and the duration of each operation.
type Times = (Instant, Vec<Duration>);

/// The barrier at which the clients start together, and the duration in seconds.
type Run<'a> = (&'a tokio::sync::Barrier, u64);

/// Repeats an operation, once all clients are `ready`.
async fn repeat(
    (ready, seconds): Run<'_>,
    mut operation: impl AsyncFnMut() -> Result<()>,
) -> Result<Times> {
    ready.wait().await;
    let begun = Instant::now();
    let mut times = Vec::new();
    while begun.elapsed().as_secs() < seconds {
        let sent = Instant::now();
        operation().await?;
        times.push(sent.elapsed());
    }
    Ok((begun, times))
}

async fn run_client(args: &Args, number: usize, ready: &tokio::sync::Barrier) -> Result<Times> {
    let server = &args.servers[number % args.servers.len()];
    let name = format!("bench-{number}");
    let run = (ready, args.seconds);
    let redis = async || -> Result<_> {
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        Ok(redis::Client::open(format!("redis://{server}"))?
            .get_multiplexed_async_connection_with_config(&config)
            .await?)
    };
    match args.load {
        Load::EtcdLock => {
            let mut etcd = etcd_client::Client::connect([server], None).await?;
            let lease = etcd.lease_grant(i64::try_from(args.seconds)? + 60, None).await?.id();
            repeat(run, async || {
                let held = etcd.lock(&*name, Some(LockOptions::new().with_lease(lease))).await?;
                etcd.unlock(held.key()).await?;
                Ok(())
            })
            .await
        }
        Load::RedisList => {
            let mut redis = redis().await?;
            let taken = format!("{name}-taken");
            repeat(run, async || {
                redis::cmd("LPUSH").arg(&name).arg(PAYLOAD).exec_async(&mut redis).await?;
                let job: Vec<u8> =
                    redis::cmd("RPOPLPUSH").arg(&name).arg(&taken).query_async(&mut redis).await?;
                Ok(redis::cmd("LREM").arg(&taken).arg(1).arg(job).exec_async(&mut redis).await?)
            })
            .await
        }
        Load::RedisGet => {
            let mut redis = redis().await?;
            let key = format!("{name}-value");
            redis::cmd("SET").arg(&key).arg(PAYLOAD).exec_async(&mut redis).await?;
            repeat(run, async || Ok(redis::cmd("GET").arg(&key).exec_async(&mut redis).await?))
                .await
        }
        Load::RedisSet => resp::set(redis().await?, false, run).await,
        Load::SyncedSet => resp::set(redis().await?, true, run).await,
        Load::RedisMixed => resp::mixed(redis().await?, run).await,
        Load::SyncedStream => resp::stream(redis().await?, &name, run).await,
        Load::Rabbitmq => rabbitmq::jobs(server, run).await,
        Load::Jetstream => {
            let nats = async_nats::jetstream::new(async_nats::connect(server).await?);
            let retention = RetentionPolicy::WorkQueue;
            let num_replicas = args.servers.len();
            let stream =
                Config { name: name.clone(), retention, num_replicas, ..Config::default() };
            let worker = pull::Config { durable_name: Some(name.clone()), ..Default::default() };
            let stream = nats.get_or_create_stream(stream).await?;
            let worker = stream.get_or_create_consumer(&name, worker).await?;
            repeat(run, async || {
                nats.publish(name.clone(), PAYLOAD.into()).await?.await?;
                // A replicated consumer may not have seen the message yet, so the request waits.
                let request = worker.batch().max_messages(1).expires(Duration::from_secs(10));
                let job = request.messages().await?.next().await;
                job.ok_or("the stream is empty")??.double_ack().await
            })
            .await
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    let ready = tokio::sync::Barrier::new(args.clients);
    let all =
        try_join_all((0..args.clients).map(|number| run_client(&args, number, &ready))).await?;
    let took = all.iter().map(|(begun, _)| begun.elapsed()).max().ok_or("there is no client")?;
    let mut times: Vec<Duration> = all.into_iter().flat_map(|(_, times)| times).collect();
    times.sort_unstable();
    let ms =
        |percent| times.get(times.len() * percent / 100).map_or(0.0, Duration::as_secs_f64) * 1e3;
    let rate = f64::from(u32::try_from(times.len())?) / took.as_secs_f64();
    let Args { load, clients, .. } = args;
    println!("{load:?} clients={clients} ops/s={rate:.0} p50={:.2}ms p99={:.2}ms", ms(50), ms(99));
    Ok(())
}
