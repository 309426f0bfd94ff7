//! Runs the current nodes on the files of an earlier release. The files come from three nodes of
//! each role and a Redis, as `kill -9` left them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dsync_core::node::Role;
use flate2::read::GzDecoder;
use serde_json::Value;
use tempfile::TempDir;

use super::releases;
use crate::process::node::Node;
use crate::process::ports::{Claim, Ports};
use crate::process::{Cluster, Redis, RedisPlan};

/// Three nodes running on the files of a release, and the data that they must contain.
#[derive(Debug)]
pub struct Opened {
    /// The running nodes.
    pub cluster: Cluster,
    /// The contents of `facts.json`, which describes the data at the time that the release was
    /// stopped.
    pub facts: Value,
    /// The Redis server, if the state is stored in Redis.
    pub redis: Option<Redis>,
    _alone: Claim,
}

impl Opened {
    /// Starts three nodes of a role on their files, with the state in their own log or in a Redis.
    pub async fn start(release: &Path, role: Role, on_redis: bool) -> Self {
        let mut opened = Self::prepare(release, role, on_redis).await;
        opened.spawn().await;
        opened
    }

    /// Like `start`, but starts no node.
    pub async fn prepare(release: &Path, role: Role, on_redis: bool) -> Self {
        let alone = claim_addresses().await;
        let facts = read_facts(release);
        let folder = TempDir::with_prefix("dsync-test-").expect("a temporary folder can be made");
        unpack(release, folder.path());
        let redis = if on_redis {
            let files =
                TempDir::with_prefix("dsync-test-").expect("a temporary folder can be made");
            let from = "redis/redis/appendonlydir";
            let to = "appendonlydir";
            fs::rename(folder.path().join(from), files.path().join(to)).expect("Redis left files");
            let plan = RedisPlan { append_only: true, ..RedisPlan::default() };
            Some(Redis::start_in(files, plan).await)
        } else {
            None
        };
        let store = match &redis {
            Some(redis) => format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port()),
            None => String::new(),
        };
        let mut ports = Ports::claim();
        let nodes = (1..=3).map(|number| node(folder.path(), role, number, &mut ports, &store));
        let nodes = nodes.collect();
        Self { cluster: Cluster::of(nodes, ports, folder), facts, redis, _alone: alone }
    }

    async fn spawn(&mut self) {
        self.cluster.spawn_all().await;
        let all = ["cluster", "wait", "--for", "nodes=3", "--timeout", "60s"];
        self.cluster.dsctl(&all).await.expect(0);
    }

    /// Stops the nodes as a service manager does, and starts them again.
    pub async fn restart(&mut self) {
        assert_eq!(self.cluster.stop_all().await, [0, 0, 0]);
        self.spawn().await;
    }

    /// Runs `dsctl`, and returns its JSON output.
    pub async fn dsctl_json(&self, arguments: &[&str]) -> Value {
        self.cluster.dsctl(&[arguments, &["-o", "json"]].concat()).await.ok()
    }

    /// Returns the path of a backup that the release made.
    pub fn backup_path(&self, name: &str) -> PathBuf {
        self.cluster.folder().join(name)
    }

    /// Returns whether the named job or key has expired by now, going by the times in `facts.json`.
    /// In Redis, all times run while the nodes are down. In Raft, only delays and times to live do,
    /// and only since format 7.
    pub fn has_expired(&self, name: &str) -> bool {
        let left_at = self.facts.get("left_at_ms");
        let lives = self.facts.get("ends_after_ms").and_then(|all| all.get(name));
        let number = |value: Option<&Value>| value.and_then(Value::as_u64);
        let (Some(left_at), Some(lives)) = (number(left_at), number(lives)) else { return false };
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("it is later than 1970").as_millis();
        let running = self.facts.get("ends_in_a_raft_outage").and_then(Value::as_array);
        let runs_in_raft = running.is_some_and(|all| all.contains(&Value::from(name)));
        (self.redis.is_some() || runs_in_raft) && now > u128::from(left_at + lives)
    }
}

/// Returns the releases that could keep the cache in Redis, which are those before format 7.
pub fn releases_with_cache_in_redis() -> Vec<PathBuf> {
    let format = |release: &Path| read_facts(release).get("format").and_then(Value::as_u64);
    releases().into_iter().filter(|release| format(release) < Some(7)).collect()
}

fn read_facts(release: &Path) -> Value {
    let facts = fs::read(release.join("facts.json")).expect("the release has facts");
    serde_json::from_slice(&facts).expect("the facts are JSON")
}

/// Waits for exclusive use of the addresses that are stored in the release's files. Only one test
/// on this machine can use them at a time.
async fn claim_addresses() -> Claim {
    loop {
        if let Some(claim) = Claim::try_new("released") {
            return claim;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn unpack(release: &Path, into: &Path) {
    let packed = File::open(release.join("data.tar.gz")).expect("the release left files");
    tar::Archive::new(GzDecoder::new(packed)).unpack(into).expect("the archive is whole");
}

fn address(role: Role, number: u16) -> (String, u16) {
    let ports = match role {
        Role::Cache => 17_000,
        Role::Lock => 18_000,
        Role::Queue => 19_000,
    };
    (format!("127.0.77.{number}"), ports + number)
}

fn node(folder: &Path, role: Role, number: u16, ports: &mut Ports, store: &str) -> Node {
    let others = (1..=3).filter(|other| *other != number).map(|other| address(role, other));
    let others: Vec<String> = others.map(|(host, port)| format!("{host}:{port}")).collect();
    let lines = format!("PEER_ADDRESSES={}\n{store}", others.join(","));
    let name = format!("{role}-{number}");
    let (host, port) = address(role, number);
    let mut node = Node::prepare_at(folder, &name, (&host, port), ports.take(), &lines);
    node.role = role;
    let files = folder.join(if store.is_empty() { "raft" } else { "redis" }).join(&name);
    // Since format 7, a cache node has Raft files even if its settings select Redis.
    if store.is_empty() || files.join("identity").exists() {
        fs::rename(files, &node.data_dir).expect("the node left files");
    }
    node
}
