//! Measures the latency of small writes while an operator runs queries and bulk commands against a
//! cluster that holds many records.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::Client;
use dsync::cache::{CacheClient, Set};
use dsync::lock::{Acquire, Mode, Session, SessionOptions};
use dsync::queue::{Job, Producer};
use dsync_core::node::Role;
use dsync_core::queue::Command;
use futures::StreamExt;
use tokio::time::{Instant, sleep};

use crate::jobs::QueueTestClient;
use crate::jobs::test_client::receipts;
use crate::process::redis::{Redis, RedisPlan};
use crate::process::stats::Usage;
use crate::process::{Cluster, Leader, Node, Plan, dsctl};

/// Number of tasks that write continuously.
const WRITERS: usize = 4;
/// A lease that outlives the whole run.
const TTL: Duration = Duration::from_secs(36_000);
/// Locks per request and requests per session, which gives 9 000 locks per session.
const GROUP: u64 = 60;
const GROUPS: u64 = 150;

/// The operator's queries and bulk commands that apply to every role, as listed in
/// `docs/reference/commands.md`. FILE and NODE are placeholders.
const COMMON_COMMANDS: [&str; 13] = [
    "cluster status",
    "cluster topology",
    "cluster upgrade",
    "top --once",
    "doctor cluster health",
    "doctor cluster network",
    "doctor cluster write",
    "logs -n 1000",
    "events",
    "node info NODE",
    "node config NODE",
    "node ping NODE",
    "debug bundle --file FILE",
];
/// Commands that apply only to nodes that store their data in Raft.
const RAFT: [&str; 6] = [
    "raft leader",
    "raft peers",
    "raft status",
    "raft probe -n 10",
    "doctor cluster raft",
    "raft snapshot save FILE --role ROLE",
];
const REDIS: [&str; 1] = ["doctor cluster redis"];
const LOCK: [&str; 4] =
    ["lock list", "lock list --waiting", "lock show big/0/0/0", "lock deadlocks"];
const QUEUE: [&str; 13] = [
    "queue list",
    "queue ring",
    "queue stats big",
    "queue show big",
    "queue audit big",
    "queue peek big -n 10000",
    "queue dlq list big -n 10000",
    "queue export big FILE --yes",
    "queue limit big --max-in-flight 1000",
    "queue dlq redrive old --all",
    "queue dlq purge big --all",
    "queue purge big --confirm big",
    "queue delete big --confirm big",
];
const CACHE: [&str; 7] = [
    "cache stats",
    "cache view",
    "cache inspect big/0/0",
    "cache keys -n 100000",
    "cache keys --tag none",
    "cache invalidate --tag some",
    "cache invalidate --prefix big/19",
];

/// Returns whether the command moves or removes data, so that a second run would have nothing to
/// do.
fn is_unrepeatable(command: &str) -> bool {
    ["redrive", "purge", "delete", "invalidate"].iter().any(|word| command.contains(word))
}

/// A three-node cluster of one role, used to measure write latency.
#[derive(Debug)]
pub struct LatencyRig {
    role: Role,
    cluster: Cluster,
    redis: Option<Redis>,
    lasts: Duration,
    /// Sessions that hold their locks until the end of the run.
    sessions: Vec<Session>,
}

/// Latencies and failures of the small writes made while a command ran.
#[derive(Debug, Clone, Default)]
pub struct WriteLatencies {
    /// The 99th percentile of the write latency.
    pub p99: Duration,
    /// The latency of the slowest write.
    pub longest: Duration,
    /// The mean duration of one run of the command.
    pub lasted: Duration,
    /// The error messages of the writes that were refused.
    pub refused: Vec<String>,
    /// Error messages of the runs that ended with an unexpected exit code.
    pub failed: Vec<String>,
}

impl LatencyRig {
    /// Starts the nodes. Each command runs at least once, and is repeated for `lasts` if it is
    /// repeatable.
    pub async fn start(role: Role, on_redis: bool, lasts: Duration) -> Self {
        let plan = RedisPlan { append_only: true, ..RedisPlan::default() };
        let redis = if on_redis { Some(Redis::start(plan).await) } else { None };
        let store = redis.as_ref().map_or("STORE=raft\n".to_owned(), |redis| {
            format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port())
        });
        let lines = format!("{store}LOG_LEVEL=warn\nCACHE_MEMORY_BYTES=2GiB\n");
        let mut cluster = Cluster::prepare(Plan { role: Some(role), lines, ..Plan::default() });
        cluster.spawn_all().await;
        if !on_redis {
            cluster.wait_for_leader().await;
        }
        let served = Self { role, cluster, redis, lasts, sessions: Vec::new() };
        // Warm up, so that opening connections and files is not measured.
        let first = async || served.measure_during(None).await.refused.is_empty().then_some(());
        served.cluster.wait_until("small writes", first).await;
        served
    }

    /// Returns the commands that apply to this cluster's role and store.
    pub fn commands(&self) -> Vec<&'static str> {
        let of_role: &[&str] = match self.role {
            Role::Lock => &LOCK,
            Role::Queue => &QUEUE,
            Role::Cache => &CACHE,
        };
        let of_store: &[&str] = if self.redis.is_some() { &REDIS } else { &RAFT };
        COMMON_COMMANDS.iter().chain(of_store).chain(of_role).copied().collect()
    }

    /// Returns the Raft leader, or `None` if the store is Redis.
    pub async fn leader(&self) -> Option<Leader> {
        if self.redis.is_some() { None } else { Some(self.cluster.wait_for_leader().await) }
    }

    /// Returns the highest current and the highest peak resident memory among the nodes, in KiB.
    pub fn memory(&self) -> (u64, u64) {
        let used = self.cluster.nodes.iter().filter_map(Node::pid).map(Usage::of);
        used.fold((0, 0), |(now, most), one| (now.max(one.resident_kib), most.max(one.peak_kib)))
    }

    /// Measures small writes while `command` runs, or on their own if it is `None`.
    pub async fn measure_during(&self, command: Option<&str>) -> WriteLatencies {
        let stop = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| {
                let client = self.cluster.client(&format!("writer-{number}"));
                tokio::spawn(write_until_stopped(self.role, client, number, Arc::clone(&stop)))
            })
            .collect();
        let begun = Instant::now();
        let mut beside = WriteLatencies::default();
        if let Some(command) = command {
            let mut runs = 0;
            loop {
                beside.failed.extend(self.run(command).await);
                runs += 1;
                if begun.elapsed() >= self.lasts || is_unrepeatable(command) {
                    break;
                }
            }
            beside.lasted = begun.elapsed() / runs;
        } else {
            sleep(self.lasts).await;
        }
        stop.store(true, Ordering::Relaxed);
        let mut times = Vec::new();
        for writer in writers {
            let (took, refused) = writer.await.expect("a writer ends");
            times.extend(took);
            beside.refused.extend(refused);
        }
        times.sort_unstable();
        beside.p99 = times.get(times.len() * 99 / 100).copied().unwrap_or_default();
        beside.longest = times.last().copied().unwrap_or_default();
        beside
    }

    /// Runs a command once, and returns an error message if its exit code is unexpected.
    async fn run(&self, command: &str) -> Option<String> {
        let file = self.cluster.folder().join("out");
        let file = file.to_str().expect("a path of our own");
        let node = self.cluster.nodes.first().expect("there are nodes").listen.as_str();
        let words = command.split(' ').map(|word| match word {
            "FILE" => file,
            "NODE" => node,
            "ROLE" => self.role.as_str(),
            _ => word,
        });
        let words: Vec<&str> = words.chain(["--timeout", "10m"]).collect();
        // On a slow machine, reading a million jobs from Redis takes minutes.
        let limit = Duration::from_mins(11);
        let run = dsctl::run_within(dsctl::command(&self.cluster.endpoints(), &words), limit).await;
        drop(std::fs::remove_file(file));
        // Exit code 66 (not found) is expected for data that was already purged.
        let ended = [0, 1, 66].contains(&run.code);
        (!ended).then(|| format!("{command}: exit code {}: {}", run.code, run.stderr))
    }

    /// Fills the cluster with about `records` records. For locks it creates a tenth fewer, and for
    /// queues a tenth of the jobs are dead letters.
    pub async fn fill(&mut self, records: u64) {
        let client = self.cluster.client("filler");
        match self.role {
            Role::Lock => self.sessions = hold_locks(&client, records * 9 / 10).await,
            Role::Queue => {
                let producer = Producer::new(&client, "big").expect("a queue's name");
                let jobs = || (0..1_000).map(|_| Job::new("x".repeat(100))).collect::<Vec<_>>();
                for _ in 0..records / 1_000 {
                    producer.push_all(&jobs()).await.expect("there is room");
                }
                let old = Producer::new(&client, "old").expect("a queue's name");
                for _ in 0..records / 20_000 {
                    old.push_all(&jobs()).await.expect("there is room");
                }
                for queue in ["big", "old"] {
                    create_dead_letters(&client, queue, records / 20_000).await;
                }
            }
            Role::Cache => {
                let cache = CacheClient::new(&client).timeout(Duration::from_secs(60));
                for part in 0..records / 500 {
                    let sets = (0..500).map(|number| {
                        let set =
                            Set::new("x".repeat(50)).tag(if number == 0 { "some" } else { "all" });
                        (format!("big/{part}/{number}"), set.expect("a tag"))
                    });
                    let sets: Vec<(String, Set)> = sets.collect();
                    cache.set_many(sets).await.expect("there is room");
                }
            }
        }
    }
}

/// Moves `thousands` times 1 000 jobs to the dead letters.
async fn create_dead_letters(client: &Client, queue: &str, thousands: u64) {
    let user = QueueTestClient::new(client.clone(), queue);
    for _ in 0..thousands {
        let receipts = receipts(&user.pop(1_000, Duration::from_secs(60), Duration::ZERO).await);
        user.settle(Command::Reject { receipts, error: "it failed".to_owned() }).await;
    }
}

async fn hold_locks(client: &Client, locks: u64) -> Vec<Session> {
    let mut sessions = Vec::new();
    for part in 0..locks.div_ceil(GROUP * GROUPS) {
        let options = SessionOptions::new(format!("holder-{part}")).ttl(TTL);
        let session = Session::open(client, options).await.expect("a session");
        let groups = (0..GROUPS).map(|group| {
            let session = &session;
            async move {
                let names: Vec<String> =
                    (0..GROUP).map(|number| format!("big/{part}/{group}/{number}")).collect();
                let wanted: Vec<(&str, Mode)> =
                    names.iter().map(|name| (name.as_str(), Mode::Exclusive)).collect();
                let held = session.acquire_many(&wanted, &Acquire::exclusive()).await;
                for guard in held.expect("they are free") {
                    guard.leak();
                }
            }
        });
        futures::stream::iter(groups).buffer_unordered(16).collect::<()>().await;
        sessions.push(session);
    }
    sessions
}

/// Writes at least once, and then until `stop` is set. Returns the latency of each successful write
/// and the error of each failed one.
async fn write_until_stopped(
    role: Role,
    client: Client,
    number: usize,
    stop: Arc<AtomicBool>,
) -> (Vec<Duration>, Vec<String>) {
    let (mut times, mut refused) = (Vec::new(), Vec::new());
    let name = format!("small-{number}");
    let session = match role {
        Role::Lock => Session::open(&client, SessionOptions::new(&name)).await.ok(),
        Role::Queue | Role::Cache => None,
    };
    let producer = Producer::new(&client, &name).expect("a queue's name");
    let cache = CacheClient::new(&client);
    loop {
        let begun = Instant::now();
        let done = match (role, &session) {
            (Role::Lock, Some(session)) => {
                match session.acquire(&name, &Acquire::exclusive()).await {
                    Ok(guard) => guard.release().await.map_err(|error| error.to_string()),
                    Err(error) => Err(error.to_string()),
                }
            }
            (Role::Lock, None) => Err("no session".to_owned()),
            (Role::Queue, _) => {
                producer.push(Job::new("x")).await.map(drop).map_err(|error| error.to_string())
            }
            (Role::Cache, _) => {
                cache.set(&name, "x").await.map(drop).map_err(|error| error.to_string())
            }
        };
        match done {
            Ok(()) => times.push(begun.elapsed()),
            Err(why) => refused.push(format!("{name}: {why}")),
        }
        if stop.load(Ordering::Relaxed) {
            return (times, refused);
        }
    }
}
