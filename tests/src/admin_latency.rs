//! Small writes beside each question and each bulk command of an operator, at a cluster that holds much.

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

/// Tasks that write all the time.
const WRITERS: usize = 4;
/// A lease that outlives the whole run.
const TTL: Duration = Duration::from_secs(36_000);
/// Locks of one request, and requests of one session: 9 000 locks.
const GROUP: u64 = 60;
const GROUPS: u64 = 150;

/// All that an operator asks, and all that changes much at once, as `docs/reference/commands.md` lists them. FILE is a file,
/// NODE a node.
const ANY: [&str; 13] = [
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
/// Of nodes that keep their data themselves.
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
const CACHE: [&str; 8] = [
    "cache stats",
    "cache view",
    "cache lost",
    "cache inspect big/0/0",
    "cache keys -n 100000",
    "cache keys --tag none",
    "cache invalidate --tag some",
    "cache invalidate --prefix big/19",
];

/// It moves or removes what is there: a second time there is nothing left for it.
fn is_done_once(command: &str) -> bool {
    ["redrive", "purge", "delete", "invalidate"].iter().any(|word| command.contains(word))
}

/// Three nodes of a role, and who writes to them.
#[derive(Debug)]
pub struct LatencyRig {
    role: Role,
    cluster: Cluster,
    redis: Option<Redis>,
    lasts: Duration,
    /// They hold their locks until the end.
    sessions: Vec<Session>,
}

/// What became of the small writes while a command was carried out.
#[derive(Debug, Clone, Default)]
pub struct WriteLatencies {
    /// What 99 of 100 took at most.
    pub p99: Duration,
    /// What the slowest took.
    pub longest: Duration,
    /// What the command took each time, about.
    pub lasted: Duration,
    /// Why writes were refused.
    pub refused: Vec<String>,
    /// The command itself, where it did not end as it should.
    pub failed: Vec<String>,
}

impl LatencyRig {
    /// Starts the nodes. A command that can be is run again and again for so long, and once at least.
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
        // Connections, files, a first view of the cache.
        let first = async || served.beside(None).await.refused.is_empty().then_some(());
        served.cluster.wait_until("small writes", first).await;
        served
    }

    /// The commands that such a cluster knows.
    pub fn commands(&self) -> Vec<&'static str> {
        let of_role: &[&str] = match self.role {
            Role::Lock => &LOCK,
            Role::Queue => &QUEUE,
            Role::Cache => &CACHE,
        };
        let of_store: &[&str] = if self.redis.is_some() { &REDIS } else { &RAFT };
        ANY.iter().chain(of_store).chain(of_role).copied().collect()
    }

    /// Who leads, where somebody does.
    pub async fn leader(&self) -> Option<Leader> {
        if self.redis.is_some() { None } else { Some(self.cluster.wait_for_leader().await) }
    }

    /// What the largest node takes now, and has taken at most, in KiB.
    pub fn memory(&self) -> (u64, u64) {
        let used = self.cluster.nodes.iter().filter_map(Node::pid).map(Usage::of);
        used.fold((0, 0), |(now, most), one| (now.max(one.resident_kib), most.max(one.peak_kib)))
    }

    /// The small writes while that command is run.
    pub async fn beside(&self, command: Option<&str>) -> WriteLatencies {
        let stop = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| {
                let client = self.cluster.client(&format!("writer-{number}"));
                tokio::spawn(write(self.role, client, number, Arc::clone(&stop)))
            })
            .collect();
        let begun = Instant::now();
        let mut beside = WriteLatencies::default();
        if let Some(command) = command {
            let mut runs = 0;
            loop {
                beside.failed.extend(self.run(command).await);
                runs += 1;
                if begun.elapsed() >= self.lasts || is_done_once(command) {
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

    /// Runs a command once; what was wrong with it.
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
        // On a slow machine, Redis takes minutes to give a million jobs.
        let limit = Duration::from_secs(660);
        let run = dsctl::run_within(dsctl::command(&self.cluster.endpoints(), &words), limit).await;
        drop(std::fs::remove_file(file));
        // What is purged already is not there: so it says.
        let ended = [0, 1, 66].contains(&run.code);
        (!ended).then(|| format!("{command}: exit code {}: {}", run.code, run.stderr))
    }

    /// Puts so many records in, of which a tenth less are locks, and of jobs a tenth are dead letters.
    pub async fn fill(&mut self, records: u64) {
        let client = self.cluster.client("filler");
        match self.role {
            Role::Lock => self.sessions = hold(&client, records * 9 / 10).await,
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
                    bury(&client, queue, records / 20_000).await;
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

/// Sends so many thousands of jobs to the dead letters.
async fn bury(client: &Client, queue: &str, thousands: u64) {
    let user = QueueTestClient::new(client.clone(), queue);
    for _ in 0..thousands {
        let receipts = receipts(&user.pop(1_000, Duration::from_secs(60), Duration::ZERO).await);
        user.settle(Command::Reject { receipts, error: "it failed".to_owned() }).await;
    }
}

async fn hold(client: &Client, locks: u64) -> Vec<Session> {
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

/// Writes until it is told to stop, and once at least: how long each took, and why some were refused.
async fn write(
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
