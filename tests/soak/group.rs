//! The nodes of one cluster, and the faults injected into them. The first node is never restarted,
//! so that a memory leak would show.

use std::collections::BTreeMap;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, machines};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::backlog::BUDGET;
use super::clients::Clients;

const TIMEOUT: Duration = Duration::from_secs(60);
const EXIT_REMOVED: i32 = 77;
/// A cache limit that is reached in the first rounds, so that any later growth is a leak.
const SMALL_CACHE: &str = "CACHE_MEMORY_BYTES=1MiB\nCACHE_EVICT=key";

/// A cluster of three running nodes. On Raft, a spare node occasionally replaces one of them.
pub(super) struct Group {
    pub(super) roles: Vec<Role>,
    pub(super) cluster: Cluster,
    redis: Option<Redis>,
    spare: usize,
    random: StdRng,
    faults: BTreeMap<&'static str, u32>,
}

impl Group {
    fn new(roles: Vec<Role>, cluster: Cluster, redis: Option<Redis>, seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self { roles, cluster, redis, spare: 3, random, faults: BTreeMap::new() }
    }

    pub(super) async fn with_all_roles(seed: u64) -> Self {
        let mut cluster = machines::prepare(4, 3, &format!("{SMALL_CACHE}\n{BUDGET}"));
        let spare = cluster.nodes.pop();
        machines::start_and_initialize(&mut cluster).await;
        cluster.nodes.extend(spare);
        Self::new(Role::ALL.to_vec(), cluster, None, seed)
    }

    pub(super) fn has_all_roles(&self) -> bool {
        self.roles == Role::ALL
    }

    pub(super) async fn with_role(role: Role, on_redis: bool, seed: u64) -> Self {
        let plan = RedisPlan { append_only: true, ..RedisPlan::default() };
        let redis = if on_redis { Some(Redis::start(plan).await) } else { None };
        let store = redis.as_ref().map_or("STORE=raft".to_owned(), |redis| {
            format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}", redis.port())
        });
        let lines = format!("{store}\n{SMALL_CACHE}");
        let size = if on_redis { 3 } else { 4 };
        let cluster = Cluster::prepare(Plan { size, role: Some(role), lines, ..Plan::default() });
        let mut group = Self::new(vec![role], cluster, redis, seed);
        for at in 0..3 {
            group.spawn(at);
        }
        group.wait_until_all_serve().await;
        group
    }

    fn members(&self) -> impl Iterator<Item = usize> + use<> {
        let spare = self.spare;
        (0..self.cluster.nodes.len()).filter(move |at| *at != spare)
    }

    fn spawn(&mut self, at: usize) {
        // Nodes with all roles need no peer list: their `JOIN` names the first node, which is never
        // replaced.
        if !self.has_all_roles() {
            let others = self.members().filter(|other| *other != at);
            let peers: Vec<_> = others.map(|other| &*self.cluster.nodes[other].advertise).collect();
            self.cluster.nodes[at].set_peer_addresses(&peers);
        }
        self.cluster.node(at).spawn();
    }

    /// Retries a `dsctl` command until it succeeds, and returns its JSON output.
    pub(super) async fn dsctl(&self, line: &str) -> Value {
        let words: Vec<_> = line.split(' ').chain(["--timeout", "60s", "-o", "json"]).collect();
        let end = Instant::now() + TIMEOUT;
        loop {
            let run = self.cluster.dsctl(&words).await;
            if run.code == 0 {
                return run.json();
            }
            assert!(Instant::now() < end, "{run}");
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn wait_until_all_serve(&self) {
        let serve = async || {
            let run = self.cluster.dsctl(&["cluster", "status", "-o", "json"]).await;
            let status: Value = serde_json::from_str(&run.stdout).ok()?;
            let serving =
                status["items"].as_array()?.iter().filter(|one| one["state"] == "serving");
            (serving.count() == 3 * self.roles.len()).then_some(())
        };
        self.cluster.wait_until("three nodes to serve", serve).await;
    }

    /// Injects one fault after another until shortly before `until`.
    pub(super) async fn inject_faults(&mut self, clients: &Clients, until: Instant) {
        while Instant::now() + Duration::from_secs(8) < until {
            sleep(Duration::from_millis(self.random.random_range(2_000..6_000))).await;
            let begun = clients.begin_fault();
            let fault = self.inject_random_fault().await;
            *self.faults.entry(fault).or_default() += 1;
            self.wait_until_all_serve().await;
            clients.wait_for_recovery(self, fault, begun).await;
        }
    }

    async fn inject_random_fault(&mut self) -> &'static str {
        let lasts = Duration::from_millis(self.random.random_range(200..5_000));
        let members: Vec<_> = self.members().collect();
        let any = self.random.random_range(0..3);
        let other = self.random.random_range(1..3);
        match (self.random.random_range(0..10), &mut self.redis) {
            (0..4, _) => {
                self.cluster.node(members[other]).kill();
                sleep(lasts / 2).await;
                self.spawn(members[other]);
                "kill"
            }
            (4..8, _) => {
                self.cluster.node(members[any]).signal(Signal::STOP);
                sleep(lasts).await;
                self.cluster.node(members[any]).signal(Signal::CONT);
                "pause"
            }
            (8, Some(redis)) => {
                redis.suspend();
                sleep(lasts).await;
                redis.resume();
                "pause of Redis"
            }
            (_, Some(redis)) => {
                redis.kill9();
                redis.restart().await;
                "kill of Redis"
            }
            (_, None) => {
                self.replace_with_spare(members[other]).await;
                "change of members"
            }
        }
    }

    async fn replace_with_spare(&mut self, old: usize) {
        let new = self.spare;
        self.spawn(new);
        for (verb, at) in [("add", new), ("remove", old)] {
            let node = &self.cluster.nodes[at];
            let which = match self.roles[..] {
                [role] => format!("{} --role {role}", node.name),
                _ => node.name.clone(),
            };
            self.dsctl(&format!("cluster {verb} {which}")).await;
        }
        assert_eq!(self.cluster.node(old).exit_code(TIMEOUT).await, EXIT_REMOVED);
        self.cluster.node(old).wipe();
        self.spare = old;
    }

    /// Returns the first node's anonymous resident memory in MiB, which excludes its executable.
    pub(super) fn memory_mib(&self) -> u64 {
        let pid = self.cluster.nodes[0].pid().unwrap();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
    }

    pub(super) async fn finish(self) {
        println!("faults: {:?}", self.faults);
        if self.roles.contains(&Role::Cache) {
            let evicted = self.dsctl("cache policy").await["evicted"].as_u64().unwrap();
            println!("{evicted} keys were evicted");
            assert!(evicted > 0);
        }
    }
}
