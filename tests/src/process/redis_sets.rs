//! Several `redis-server` processes that belong together: a master with replicas under Sentinel, and
//! a cluster.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::ports::Ports;
use super::redis::{Redis, RedisPlan};

/// Time for servers to find each other on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(40);
/// What the master is called.
pub const MASTER: &str = "jobs";

/// A master, two replicas, and three sentinels that agree on a failover among two.
#[derive(Debug)]
pub struct Watched {
    /// The servers, the first master first.
    pub servers: Vec<Redis>,
    sentinels: Vec<Sentinel>,
}

/// A sentinel.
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

    /// Starts one with more lines in its file, such as `requirepass …`.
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

    /// The lines of a node's `.env` file.
    pub fn lines(&self) -> String {
        lines_of(&[self])
    }

    /// What it knows: replicas and other sentinels of the master.
    fn knows(&self) -> Option<(usize, usize)> {
        let mut connection = connect(self.port)?;
        let mut count = |what: &str| {
            let mut ask = redis::cmd("SENTINEL");
            let known = ask.arg(what).arg(MASTER).query::<Vec<redis::Value>>(&mut connection);
            known.ok().map(|list| list.len())
        };
        Some((count("replicas")?, count("sentinels")?))
    }
}

/// The lines of a node's `.env` file, with these sentinels in this order.
pub fn lines_of(sentinels: &[&Sentinel]) -> String {
    let addresses: Vec<String> =
        sentinels.iter().map(|one| format!("127.0.0.1:{}", one.port)).collect();
    format!("REDIS_SENTINELS={}\nREDIS_SENTINEL_MASTER={MASTER}\n", addresses.join(","))
}

fn connect(port: u16) -> Option<redis::Connection> {
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}/")).expect("well formed");
    client.get_connection_with_timeout(Duration::from_secs(1)).ok()
}

fn ask(port: u16, command: &str, words: &[&str]) -> redis::RedisResult<redis::Value> {
    let mut connection = connect(port).ok_or(std::io::Error::other("it does not answer"))?;
    redis::cmd(command).arg(words).query(&mut connection)
}

async fn until(what: &str, mut there: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !there() {
        if Instant::now() >= deadline {
            crate::timeouts::timed_out(format_args!("waited {PATIENCE:?} for {what}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
}

impl Watched {
    /// Starts them all and waits until they know each other.
    pub async fn start() -> Self {
        let master = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let port = master.port();
        let mut servers = vec![master];
        for _ in 0..2 {
            servers.push(Redis::start(replica_of(port)).await);
        }
        let sentinels: Vec<Sentinel> = (0..3).map(|_| Sentinel::start(port)).collect();
        until("the sentinels to know all", || {
            sentinels.iter().all(|one| one.knows() == Some((2, 2)))
        })
        .await;
        until("the replicas to follow", || replicas(port) == 2).await;
        Self { servers, sentinels }
    }

    /// The lines of a node's `.env` file.
    pub fn lines(&self) -> String {
        lines_of(&self.sentinels.iter().collect::<Vec<_>>())
    }

    /// Place of the server that takes writes, of those that run.
    pub fn master(&self) -> Option<usize> {
        let role = |one: &Redis| info(one.port(), "replication").contains("role:master");
        self.servers.iter().position(|one| one.pid().is_some() && role(one))
    }

    /// The line of a node's `.env` file that names only the first sentinel.
    pub fn lines_of_one(&self) -> String {
        lines_of(&self.sentinels.iter().take(1).collect::<Vec<_>>())
    }

    /// Applies a rule of ACL to everybody who asks the sentinel of that place.
    pub fn restrict(&self, sentinel: usize, rule: &str) {
        let port = self.sentinels.get(sentinel).expect("a sentinel of that place").port;
        ask(port, "ACL", &["SETUSER", "default", rule]).expect("Redis 7 or later");
    }

    /// Has the sentinel of that place replace the master, as an operator does, and waits until all servers follow
    /// the new one. `options`: more words of the command.
    pub async fn fail_over(&self, sentinel: usize, options: &[&str]) {
        let old = self.master();
        for one in &self.sentinels {
            // By default they need ten seconds to turn the old master into a replica, and as many to see that.
            let words = ["DEBUG", "info-period", "500", "publish-period", "400"];
            ask(one.port, "SENTINEL", &words).expect("Redis 7 or later");
        }
        let port = self.sentinels.get(sentinel).expect("a sentinel of that place").port;
        let words = [&["FAILOVER", MASTER], options].concat();
        until("the sentinel to begin", || ask(port, "SENTINEL", &words).is_ok()).await;
        until("all to follow a new master", || {
            let master = self.master().filter(|new| Some(*new) != old);
            master
                .and_then(|new| self.servers.get(new))
                .is_some_and(|new| in_step(new.port(), "probe", 2))
        })
        .await;
    }

    /// Kills the server of that place as `kill -9` does.
    pub fn kill9(&mut self, at: usize) {
        self.servers.get_mut(at).expect("a server of that place").kill9();
    }

    /// Starts the server of that place again.
    pub async fn restart(&mut self, at: usize) {
        self.servers.get_mut(at).expect("a server of that place").restart().await;
    }
}

/// A server that follows the one at that port.
pub fn replica_of(port: u16) -> RedisPlan {
    let args = vec!["--replicaof".to_owned(), "127.0.0.1".to_owned(), port.to_string()];
    RedisPlan { append_only: true, args, ..RedisPlan::default() }
}

fn info(port: u16, section: &str) -> String {
    let Some(mut connection) = connect(port) else { return String::new() };
    redis::cmd("INFO").arg(section).query(&mut connection).unwrap_or_default()
}

/// Whether so many replicas confirm a write of that key. A master calls one online before it has loaded its data.
fn in_step(port: u16, key: &str, count: usize) -> bool {
    let mut write = redis::pipe();
    write.cmd("SET").arg(key).arg(1).ignore().cmd("WAIT").arg(count).arg(50);
    connect(port).is_some_and(|mut to| write.query(&mut to).ok() == Some((count,)))
}

/// Replicas that are connected to the server at that port.
pub fn replicas(port: u16) -> usize {
    info(port, "replication").matches("state=online").count()
}

/// Three masters that share the slots, and perhaps a replica of each.
#[derive(Debug)]
pub struct Shards {
    /// The servers.
    pub servers: Vec<Redis>,
    /// Of the buses between them.
    _buses: Ports,
}

impl Shards {
    /// Starts them and waits until the slots are served.
    pub async fn start() -> Self {
        Self::start_with(0, &["--cluster-node-timeout", "2000"]).await
    }

    /// The same with so many replicas of each master, and these arguments of all servers.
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

    /// Waits until all of them serve all slots.
    pub async fn wait(&self) {
        let known = format!("cluster_known_nodes:{}", self.servers.len());
        let serves = |one: &Redis| {
            let Some(mut connection) = connect(one.port()) else { return false };
            let said = redis::cmd("CLUSTER").arg("INFO").query::<String>(&mut connection);
            said.is_ok_and(|text| text.contains("cluster_state:ok") && text.contains(&known))
        };
        until("the cluster to serve", || self.servers.iter().all(serves)).await;
        let following = || self.servers.iter().map(|one| replicas(one.port())).sum::<usize>();
        until("the replicas to follow", || following() == self.servers.len() - 3).await;
    }

    /// Place of the running master that has the slot of a key.
    pub fn master_of(&self, key: &str) -> Option<usize> {
        self.servers.iter().position(|one| ask(one.port(), "EXISTS", &[key]).is_ok())
    }

    /// Has a replica take over the slot of a key, as an operator does, and waits until its master follows it.
    pub async fn fail_over(&self, key: &str) {
        let old = self.master_of(key).and_then(|at| self.servers.get(at)).expect("a master");
        let of_old = format!("master_port:{}\r", old.port());
        let replica =
            self.servers.iter().find(|one| info(one.port(), "replication").contains(&of_old));
        let replica = replica.expect("it has a replica").port();
        let mut polls = 0_u32;
        until("the replica to take over", || {
            // It is asked again if the others did not vote for it in time.
            if polls.is_multiple_of(60) {
                drop(ask(replica, "CLUSTER", &["FAILOVER"]));
            }
            polls += 1;
            info(replica, "replication").contains("role:master")
        })
        .await;
        let probe = format!("{key}:probe");
        until("its master to follow", || in_step(replica, &probe, 1)).await;
        self.wait().await;
    }

    /// Begins to move the slot of a key to the next server, and leaves it at that.
    pub fn begin_to_move(&self, key: &str) {
        let from = self.master_of(key).expect("one of them has the slot");
        let port = |at: usize| self.servers.get(at % 3).map_or(0, Redis::port);
        let text = |port, words: &[&str]| -> String {
            let answer = ask(port, "CLUSTER", words).expect("it answers");
            redis::from_redis_value(answer).expect("a text or a number")
        };
        let (from, to) = (port(from), port(from + 1));
        let slot = text(from, &["KEYSLOT", key]);
        text(to, &["SETSLOT", &slot, "IMPORTING", &text(from, &["MYID"])]);
        text(from, &["SETSLOT", &slot, "MIGRATING", &text(to, &["MYID"])]);
    }

    /// Moves the slot of a key to the next server, one key after the other, as `redis-cli --cluster reshard`
    /// does it: meanwhile some are here and some there.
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
        self.begin_to_move(key);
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

    /// The line of a node's `.env` file.
    pub fn lines(&self) -> String {
        let addresses: Vec<String> =
            self.servers.iter().map(|one| format!("127.0.0.1:{}", one.port())).collect();
        format!("REDIS_CLUSTER={}\n", addresses.join(","))
    }
}
