//! Redis deployments of several processes: a master with replicas under Sentinel, and a Redis
//! Cluster.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::ports::Ports;
use super::redis::{Redis, RedisPlan};

/// Time for servers to find each other on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(40);
/// The name under which the sentinels monitor the master.
pub const MASTER: &str = "jobs";

/// A master, two replicas, and three sentinels with a quorum of two.
#[derive(Debug)]
pub struct Watched {
    /// The servers, starting with the initial master.
    pub servers: Vec<Redis>,
    sentinels: Vec<Sentinel>,
}

/// A running Redis Sentinel process.
#[derive(Debug)]
pub struct Sentinel {
    port: u16,
    child: Child,
    _folder: TempDir,
    _ports: Ports,
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        // Nothing can be done about a failure here.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Sentinel {
    fn start(master: u16) -> Self {
        Self::start_with(master, "")
    }

    /// Starts a sentinel with extra configuration lines, such as `requirepass …`.
    pub fn start_with(master: u16, more: &str) -> Self {
        let mut ports = Ports::claim();
        let folder = TempDir::new().expect("the temporary folder is writable");
        let port = ports.take();
        let file = folder.path().join("sentinel.conf");
        let lines = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nlogfile {}\n\
             sentinel monitor {MASTER} 127.0.0.1 {master} 2\n\
             sentinel down-after-milliseconds {MASTER} 1000\n\
             sentinel failover-timeout {MASTER} 3000\n{more}\n",
            folder.path().display(),
            folder.path().join("sentinel.log").display(),
        );
        fs::write(&file, lines).expect("the temporary folder is writable");
        let child = Command::new(super::redis::program("redis-server"))
            .arg(&file)
            .arg("--sentinel")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("redis-server, which runs already, starts as a sentinel");
        Self { port, child, _folder: folder, _ports: ports }
    }

    /// Returns the `.env` lines that point a node at this sentinel.
    pub fn env_lines(&self) -> String {
        sentinel_env_lines(&[self])
    }

    /// Returns how many replicas and other sentinels this sentinel knows.
    fn known_peers(&self) -> Option<(usize, usize)> {
        let mut connection = connect(self.port)?;
        let mut count = |what: &str| {
            let mut ask = redis::cmd("SENTINEL");
            let known = ask.arg(what).arg(MASTER).query::<Vec<redis::Value>>(&mut connection);
            known.ok().map(|list| list.len())
        };
        Some((count("replicas")?, count("sentinels")?))
    }
}

/// Returns the `.env` lines that point a node at these sentinels, in this order.
pub fn sentinel_env_lines(sentinels: &[&Sentinel]) -> String {
    let addresses: Vec<String> =
        sentinels.iter().map(|one| format!("127.0.0.1:{}", one.port)).collect();
    format!("REDIS_SENTINELS={}\nREDIS_SENTINEL_MASTER={MASTER}\n", addresses.join(","))
}

fn connect(port: u16) -> Option<redis::Connection> {
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}/")).expect("well formed");
    client.get_connection_with_timeout(Duration::from_secs(1)).ok()
}

fn send_command(port: u16, command: &str, words: &[&str]) -> redis::RedisResult<redis::Value> {
    let mut connection = connect(port).ok_or(std::io::Error::other("it does not answer"))?;
    redis::cmd(command).arg(words).query(&mut connection)
}

async fn wait_until(what: &str, mut there: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !there() {
        if Instant::now() >= deadline {
            crate::timeouts::timed_out(format_args!("waited {PATIENCE:?} for {what}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

impl Watched {
    /// Starts the servers and sentinels, and waits until they have discovered each other.
    pub async fn start() -> Self {
        let master = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let port = master.port();
        let mut servers = vec![master];
        for _ in 0..2 {
            servers.push(Redis::start(replica_of(port)).await);
        }
        let sentinels: Vec<Sentinel> = (0..3).map(|_| Sentinel::start(port)).collect();
        wait_until("the sentinels to know all", || {
            sentinels.iter().all(|one| one.known_peers() == Some((2, 2)))
        })
        .await;
        wait_until("the replicas to follow", || connected_replica_count(port) == 2).await;
        Self { servers, sentinels }
    }

    /// Returns the `.env` lines that point a node at all sentinels.
    pub fn env_lines(&self) -> String {
        sentinel_env_lines(&self.sentinels.iter().collect::<Vec<_>>())
    }

    /// Returns the index of the running server that is the master.
    pub fn master(&self) -> Option<usize> {
        let role = |one: &Redis| info(one.port(), "replication").contains("role:master");
        self.servers.iter().position(|one| one.pid().is_some() && role(one))
    }

    /// Returns the `.env` lines that point a node at only the first sentinel.
    pub fn lines_with_one_sentinel(&self) -> String {
        sentinel_env_lines(&self.sentinels.iter().take(1).collect::<Vec<_>>())
    }

    /// Applies an ACL rule to the default user of the sentinel at this index.
    pub fn set_sentinel_acl(&self, sentinel: usize, rule: &str) {
        let port = self.sentinels.get(sentinel).expect("a sentinel of that place").port;
        send_command(port, "ACL", &["SETUSER", "default", rule]).expect("Redis 7 or later");
    }

    /// Triggers a manual failover through the sentinel at this index, and waits until all servers
    /// follow the new master. `options` are extra arguments of `SENTINEL FAILOVER`.
    pub async fn fail_over(&self, sentinel: usize, options: &[&str]) {
        let old = self.master();
        for one in &self.sentinels {
            // By default, sentinels need ten seconds to demote the old master, and ten more to
            // notice that.
            let words = ["DEBUG", "info-period", "500", "publish-period", "400"];
            send_command(one.port, "SENTINEL", &words).expect("Redis 7 or later");
        }
        let port = self.sentinels.get(sentinel).expect("a sentinel of that place").port;
        let words = [&["FAILOVER", MASTER], options].concat();
        wait_until("the sentinel to begin", || send_command(port, "SENTINEL", &words).is_ok())
            .await;
        wait_until("all to follow a new master", || {
            let master = self.master().filter(|new| Some(*new) != old);
            master
                .and_then(|new| self.servers.get(new))
                .is_some_and(|new| replicas_confirm_write(new.port(), "probe", 2))
        })
        .await;
    }

    /// Kills the server at index `at` with SIGKILL.
    pub fn kill9(&mut self, at: usize) {
        self.servers.get_mut(at).expect("a server of that place").kill9();
    }

    /// Restarts the server at index `at`.
    pub async fn restart(&mut self, at: usize) {
        self.servers.get_mut(at).expect("a server of that place").restart().await;
    }
}

/// Returns the options for a replica of the server at `port`.
pub fn replica_of(port: u16) -> RedisPlan {
    let args = vec!["--replicaof".to_owned(), "127.0.0.1".to_owned(), port.to_string()];
    RedisPlan { append_only: true, args, ..RedisPlan::default() }
}

fn info(port: u16, section: &str) -> String {
    let Some(mut connection) = connect(port) else { return String::new() };
    redis::cmd("INFO").arg(section).query(&mut connection).unwrap_or_default()
}

/// Returns whether `count` replicas confirm a write of `key`. This is needed because a master
/// reports a replica as online before it has loaded its data.
fn replicas_confirm_write(port: u16, key: &str, count: usize) -> bool {
    let mut write = redis::pipe();
    write.cmd("SET").arg(key).arg(1).ignore().cmd("WAIT").arg(count).arg(50);
    connect(port).is_some_and(|mut to| write.query(&mut to).ok() == Some((count,)))
}

/// Returns the number of replicas that are connected to the server at `port`.
pub fn connected_replica_count(port: u16) -> usize {
    info(port, "replication").matches("state=online").count()
}

/// A Redis Cluster of three masters, optionally with replicas.
#[derive(Debug)]
pub struct Shards {
    /// The servers.
    pub servers: Vec<Redis>,
    /// The ports of the cluster bus.
    _buses: Ports,
}

impl Shards {
    /// Starts three masters, and waits until all slots are served.
    pub async fn start() -> Self {
        Self::start_with(0, &["--cluster-node-timeout", "2000"]).await
    }

    /// Like `start`, but with `each` replicas per master and extra arguments for all servers.
    pub async fn start_with(each: usize, more: &[&str]) -> Self {
        let mut servers = Vec::new();
        let mut buses = Ports::claim();
        for _ in 0..3 * (1 + each) {
            let bus = buses.take();
            let words = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"];
            let mut args: Vec<String> =
                words.iter().chain(more).map(|word| (*word).to_owned()).collect();
            args.extend(["--cluster-port".to_owned(), bus.to_string()]);
            let plan = RedisPlan { append_only: true, args, ..RedisPlan::default() };
            servers.push(Redis::start(plan).await);
        }
        let addresses = servers.iter().map(|one| format!("127.0.0.1:{}", one.port()));
        let made = Command::new(super::redis::program("redis-cli"))
            .args(["--cluster", "create"])
            .args(addresses)
            .args(["--cluster-yes", "--cluster-replicas", &each.to_string()])
            .output();
        let made = made.unwrap_or_else(|error| {
            panic!("redis-cli cannot be started: {error}; `apt-get install redis-tools`")
        });
        let said = String::from_utf8_lossy(&made.stdout).into_owned();
        assert!(made.status.success(), "the cluster was not made:\n{said}");
        let shards = Self { servers, _buses: buses };
        shards.wait().await;
        shards
    }

    /// Waits until every server reports a healthy cluster and all replicas are connected.
    pub async fn wait(&self) {
        let known = format!("cluster_known_nodes:{}", self.servers.len());
        let serves = |one: &Redis| {
            let Some(mut connection) = connect(one.port()) else { return false };
            let said = redis::cmd("CLUSTER").arg("INFO").query::<String>(&mut connection);
            said.is_ok_and(|text| text.contains("cluster_state:ok") && text.contains(&known))
        };
        wait_until("the cluster to serve", || self.servers.iter().all(serves)).await;
        let following =
            || self.servers.iter().map(|one| connected_replica_count(one.port())).sum::<usize>();
        wait_until("the replicas to follow", || following() == self.servers.len() - 3).await;
    }

    /// Returns the index of the running master that owns the key's slot.
    pub fn master_of(&self, key: &str) -> Option<usize> {
        self.servers.iter().position(|one| send_command(one.port(), "EXISTS", &[key]).is_ok())
    }

    /// Triggers a manual failover of the key's slot to a replica, and waits until the old master
    /// follows it.
    pub async fn fail_over(&self, key: &str) {
        let old = self.master_of(key).and_then(|at| self.servers.get(at)).expect("a master");
        let of_old = format!("master_port:{}\r", old.port());
        let replica =
            self.servers.iter().find(|one| info(one.port(), "replication").contains(&of_old));
        let replica = replica.expect("it has a replica").port();
        let mut polls = 0_u32;
        wait_until("the replica to take over", || {
            // Repeat the command in case the other servers did not vote for the replica in time.
            if polls.is_multiple_of(60) {
                drop(send_command(replica, "CLUSTER", &["FAILOVER"]));
            }
            polls += 1;
            info(replica, "replication").contains("role:master")
        })
        .await;
        let probe = format!("{key}:probe");
        wait_until("its master to follow", || replicas_confirm_write(replica, &probe, 1)).await;
        self.wait().await;
    }

    /// Starts migrating the key's slot to the next server, and leaves the migration unfinished.
    pub fn begin_slot_migration(&self, key: &str) {
        let from = self.master_of(key).expect("one of them has the slot");
        let port = |at: usize| self.servers.get(at % 3).map_or(0, Redis::port);
        let text = |port, words: &[&str]| -> String {
            let answer = send_command(port, "CLUSTER", words).expect("it answers");
            redis::from_redis_value(answer).expect("a text or a number")
        };
        let (from, to) = (port(from), port(from + 1));
        let slot = text(from, &["KEYSLOT", key]);
        text(to, &["SETSLOT", &slot, "IMPORTING", &text(from, &["MYID"])]);
        text(from, &["SETSLOT", &slot, "MIGRATING", &text(to, &["MYID"])]);
    }

    /// Migrates the key's slot to the next server one key at a time, as
    /// `redis-cli --cluster reshard` does. Meanwhile its keys are split between both servers.
    pub async fn move_slot(&self, key: &str) {
        let ask = |at: usize, words: &[&str]| -> redis::RedisResult<redis::Value> {
            let port = self.servers.get(at).map_or(0, Redis::port);
            let mut connection = connect(port).expect("all servers run");
            let (name, rest) = words.split_first().expect("a command");
            redis::cmd(name).arg(rest).query(&mut connection)
        };
        let text = |value: redis::RedisResult<redis::Value>| -> String {
            redis::from_redis_value(value.expect("it answers")).expect("a text or a number")
        };
        let slot = text(ask(0, &["CLUSTER", "KEYSLOT", key]));
        let from = self.master_of(key).expect("one of them has the slot");
        self.begin_slot_migration(key);
        let to = (from + 1) % self.servers.len();
        let to_id = text(ask(to, &["CLUSTER", "MYID"]));
        let port = self.servers.get(to).map_or(0, Redis::port).to_string();
        loop {
            let keys = ask(from, &["CLUSTER", "GETKEYSINSLOT", &slot, "1"]).expect("it answers");
            let keys: Vec<Vec<u8>> = redis::from_redis_value(keys).expect("names of keys");
            let Some(key) = keys.first() else { break };
            let mut connection =
                connect(self.servers.get(from).map_or(0, Redis::port)).expect("it runs");
            let mut migrate = redis::cmd("MIGRATE");
            migrate.arg("127.0.0.1").arg(&port).arg(key.as_slice()).arg(0).arg(5_000);
            migrate.exec(&mut connection).expect("the key moves");
            sleep(Duration::from_millis(10)).await;
        }
        for at in [to, from, (to + 1) % self.servers.len()] {
            text(ask(at, &["CLUSTER", "SETSLOT", &slot, "NODE", &to_id]));
        }
    }

    /// Returns the `.env` line that points a node at this cluster.
    pub fn env_lines(&self) -> String {
        let addresses: Vec<String> =
            self.servers.iter().map(|one| format!("127.0.0.1:{}", one.port())).collect();
        format!("REDIS_CLUSTER={}\n", addresses.join(","))
    }
}
