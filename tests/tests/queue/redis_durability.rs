//! What nodes say of durability, beside what the server does: `strace` sees its writes and syncs.
//! The server is the one on PATH; `tests/scripts/servers` has others.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "what a run checked belongs to its output")]

use std::time::{Duration, SystemTime};

use dsync::api::Durability;
use dsync_core::Code;
use dsync_core::queue::Command;
use dsync_tests::jobs::test_client::job;
use dsync_tests::process::redis_sets::{replica_of, replicas};
use dsync_tests::process::{Cluster, Redis, RedisPlan};
use futures::future::join_all;
use tempfile::TempDir;
use tokio::time::sleep;

use super::redis_topologies::{NONE, at, hand, start};

/// A node, and a server whose disk is slow enough to show an answer that comes during a sync.
struct Traced {
    cluster: Cluster,
    redis: Redis,
    traces: TempDir,
}

/// A system call of the server on an append-only file. Times are in seconds of the wall clock.
struct Call {
    began: f64,
    ended: f64,
    file: String,
    text: String,
}

/// What became of pushes with `fsync`.
#[derive(Debug, Default)]
struct Confirmations {
    /// The ids that were said to be on the disk, and when.
    confirmed: Vec<(String, f64)>,
    refusals: Vec<String>,
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

impl Call {
    /// Reads `1.5 fdatasync(7</tmp/a.incr.aof>) = 0 <0.25>`.
    fn read(line: &str) -> Option<Self> {
        let (began, text) = line.split_once(' ')?;
        let began: f64 = began.parse().ok()?;
        let took: f64 = text.rsplit_once('<')?.1.strip_suffix('>')?.parse().ok()?;
        let file = text.split_once('<')?.1.split_once(".aof>")?.0.to_owned();
        Some(Self { began, ended: began + took, file, text: text.to_owned() })
    }
}

impl Traced {
    async fn start(settings: &[&str]) -> Self {
        let traces = tempfile::tempdir().unwrap();
        let options = "-ff --seccomp-bpf -ttt -T -y -s 1000000 -e trace=write,fdatasync \
                       -e inject=fdatasync:delay_enter=60000 -o";
        let mut strace: Vec<String> = options.split(' ').map(str::to_owned).collect();
        strace.push(traces.path().join("thread").display().to_string());
        let args = ["--appendonly", "yes"].iter().chain(settings).map(|&word| word.to_owned());
        let plan = RedisPlan { args: args.collect(), strace, ..RedisPlan::default() };
        let redis = Redis::start(plan).await;
        Self { cluster: start(1, at(&redis)).await, redis, traces }
    }

    fn command(&self, words: &[&str]) -> redis::RedisResult<()> {
        redis::Cmd::new().arg(words).exec(&mut self.redis.connection())
    }

    fn has_waitaof(&self) -> bool {
        self.command(&["WAITAOF", "0", "0", "0"]).is_ok()
    }

    /// Pushes `each` jobs in turn to each of the queues. The queues begin `apart`.
    async fn push(&self, name: &str, queues: u32, each: u32, apart: Duration) -> Confirmations {
        let producer = async |queue: u32| {
            let user = hand(&self.cluster, &format!("q-{queue}"));
            let mut told = Confirmations::default();
            sleep(apart * queue).await;
            for number in 0..each {
                let id = format!("{name}-{queue}-{number}-job");
                let push = Command::Push { jobs: vec![job(&id, "")] };
                match user.try_do(push, NONE, Some(Durability::Fsync)).await {
                    Ok((_, Durability::Fsync)) => told.confirmed.push((id, now())),
                    Ok(_) => {}
                    Err(fault) => {
                        assert_eq!(fault.code, Code::InvalidArgument, "{fault:?}");
                        assert_eq!(user.show(&id).await, None, "what was refused is not there");
                        told.refusals.push(fault.message);
                    }
                }
            }
            told
        };
        let mut all = Confirmations::default();
        for told in join_all((0..queues).map(producer)).await {
            all.confirmed.extend(told.confirmed);
            all.refusals.extend(told.refusals);
        }
        self.verify(&all);
        all
    }

    /// Pushes at all moments between two syncs.
    async fn push_some(&self, name: &str) -> Confirmations {
        self.push(name, 8, 2, Duration::from_millis(130)).await
    }

    /// Each confirmed job was written to a file, whose sync then began and ended before the answer.
    fn verify(&self, told: &Confirmations) {
        let mut calls = Vec::new();
        for thread in std::fs::read_dir(self.traces.path()).unwrap() {
            let trace = std::fs::read_to_string(thread.unwrap().path()).unwrap();
            calls.extend(trace.lines().filter_map(Call::read));
        }
        calls.sort_by(|a, b| a.began.total_cmp(&b.began));
        let syncs = || calls.iter().filter(|call| call.text.starts_with("fdatasync"));
        let is_true = |(id, answered): &&(String, f64)| {
            calls.iter().find(|call| call.text.contains(id)).is_some_and(|write| {
                syncs().any(|sync| {
                    sync.file == write.file && write.ended <= sync.began && sync.ended <= *answered
                })
            })
        };
        let untrue: Vec<_> = told.confirmed.iter().filter(|one| !is_true(one)).collect();
        let confirmed = told.confirmed.len();
        let syncs = syncs().count();
        println!("{confirmed} confirmed, {} refused, {syncs} syncs", told.refusals.len());
        assert!(untrue.is_empty(), "{} of {confirmed} without a sync: {untrue:?}", untrue.len());
    }

    /// A server with `WAITAOF` confirms; one without it is refused, with the settings that help.
    fn confirms_if_it_can(&self, told: &Confirmations) {
        if self.has_waitaof() {
            assert!(!told.confirmed.is_empty() && told.refusals.is_empty(), "{told:?}");
        } else {
            let helps = |why: &String| why.contains("appendfsync always");
            assert!(told.confirmed.is_empty() && told.refusals.iter().any(helps), "{told:?}");
        }
    }
}

fn calls(redis: &Redis, command: &str) -> usize {
    let stats = redis.info(&format!("cmdstat_{command}")).unwrap();
    stats.strip_prefix("calls=").unwrap().split(',').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_sync_each_second_is_waited_for_by_all_queues_at_once() {
    let traced = Traced::start(&["--appendfsync", "everysec"]).await;
    traced.confirms_if_it_can(&traced.push_some("few").await);
    if traced.has_waitaof() {
        let before = calls(&traced.redis, "waitaof");
        let told = traced.push("many", 32, 3, Duration::ZERO).await;
        let waits = calls(&traced.redis, "waitaof") - before;
        assert!(waits < told.confirmed.len() / 2, "{waits} waits for {told:?}");
    }
}

#[tokio::test]
async fn settings_that_cannot_be_read_are_not_guessed() {
    let hidden = |policy| ["--appendfsync", policy, "--rename-command", "CONFIG", ""];
    let case = async |policy| {
        let traced = Traced::start(&hidden(policy)).await;
        let told = traced.push_some("a").await;
        if policy == "no" {
            assert!(told.confirmed.is_empty(), "{told:?}");
        } else {
            traced.confirms_if_it_can(&told);
        }
    };
    join_all(["always", "everysec", "no"].map(case)).await;
}

#[tokio::test]
async fn a_setting_that_is_changed_counts_at_once() {
    let traced = Traced::start(&["--appendfsync", "always"]).await;
    assert!(!traced.push_some("always").await.confirmed.is_empty());
    traced.command(&["CONFIG", "SET", "appendfsync", "everysec"]).unwrap();
    traced.push_some("everysec").await;
    traced.command(&["CONFIG", "SET", "appendfsync", "no"]).unwrap();
    traced.push("no", 4, 1, Duration::ZERO).await;
    traced.command(&["CONFIG", "SET", "appendfsync", "always"]).unwrap();
    let again = async || traced.push("again", 1, 1, Duration::ZERO).await.confirmed.pop();
    traced.cluster.wait_until("a push that is confirmed again", again).await;
}

/// A rewrite closes one file and begins the next.
#[tokio::test]
async fn rewrites_do_not_hasten_a_confirmation() {
    let case = async |policy| {
        let traced = Traced::start(&["--appendfsync", policy]).await;
        let rewrites = async {
            for _ in 0..3 {
                sleep(Duration::from_millis(600)).await;
                // It is refused while the last one runs.
                traced.command(&["BGREWRITEAOF"]).ok();
            }
        };
        tokio::join!(traced.push_some("during"), rewrites);
        let after = traced.push("after", 4, 1, Duration::ZERO).await;
        assert_eq!(after.confirmed.is_empty(), policy == "everysec" && !traced.has_waitaof());
    };
    join_all(["always", "everysec"].map(case)).await;
}

#[tokio::test]
async fn nothing_is_confirmed_while_a_snapshot_suspends_the_syncs() {
    let case = async |policy| {
        let traced =
            Traced::start(&["--appendfsync", policy, "--no-appendfsync-on-rewrite", "yes"]).await;
        traced.confirms_if_it_can(&traced.push("before", 4, 1, Duration::ZERO).await);
        traced.command(&["CONFIG", "SET", "rdb-key-save-delay", "1000000"]).unwrap();
        traced.command(&["BGSAVE"]).unwrap();
        let told = traced.push("during", 4, 1, Duration::ZERO).await;
        // This also ends the process that writes the snapshot.
        traced.command(&["SHUTDOWN", "NOSAVE"]).ok();
        assert!(told.confirmed.is_empty(), "{told:?}");
    };
    join_all(["always", "everysec"].map(case)).await;
}

/// Until its first rewrite has ended, a restart would not read the file.
#[tokio::test]
async fn a_file_that_was_just_turned_on_confirms_nothing() {
    let slow = ["--appendonly", "no", "--appendfsync", "always", "--rdb-key-save-delay", "9000000"];
    let traced = Traced::start(&slow).await;
    traced.command(&["CONFIG", "SET", "appendonly", "yes"]).unwrap();
    let taken = async || {
        let told = traced.push("a", 1, 1, Duration::ZERO).await;
        told.refusals.is_empty().then_some(told)
    };
    let told = traced.cluster.wait_until("the node to see the file", taken).await;
    let push = Command::Push { jobs: vec![job("plain", "")] };
    let plain = hand(&traced.cluster, "q").try_do(push, NONE, None).await;
    // This also ends the process that writes the file.
    traced.command(&["CONFIG", "SET", "appendonly", "no"]).unwrap();
    assert!(told.confirmed.is_empty(), "{told:?}");
    assert_eq!(plain.unwrap().1, Durability::Memory);
}

#[tokio::test]
async fn a_replica_has_what_is_confirmed_and_all_queues_share_the_wait() {
    let redis = Redis::start(RedisPlan::default()).await;
    let replica = Redis::start(replica_of(redis.port())).await;
    let cluster = start(1, at(&redis)).await;
    let push = async |queue: String| {
        let push = Command::Push { jobs: vec![job("a", "")] };
        let done = hand(&cluster, &queue).try_do(push, NONE, Some(Durability::Replica)).await;
        done.map(|(_, reached)| reached)
    };
    let is_ready = async || {
        let reached = push("first".to_owned()).await;
        (replicas(redis.port()) == 1 && reached == Ok(Durability::Replica)).then_some(())
    };
    cluster.wait_until("the replica to be in step", is_ready).await;
    let has = |server: &Redis, queue: &str| {
        let mut keys = redis::cmd("KEYS");
        let keys = keys.arg(format!("*{queue}*")).query::<Vec<String>>(&mut server.connection());
        !keys.unwrap().is_empty()
    };
    replica.stop();
    assert_eq!(push("frozen".to_owned()).await, Ok(Durability::Memory));
    let before = calls(&redis, "wait");
    let queues: Vec<String> = (0..32).map(|number| format!("the-{number}-queue")).collect();
    let thaw = async {
        let are_stored = async || queues.iter().all(|queue| has(&redis, queue)).then_some(());
        cluster.wait_until("all pushes to wait for the replica", are_stored).await;
        replica.cont();
    };
    let (reached, ()) = tokio::join!(join_all(queues.iter().cloned().map(push)), thaw);
    let is_confirmed = |(queue, reached)| (reached == Ok(Durability::Replica)).then_some(queue);
    let confirmed: Vec<&String> = queues.iter().zip(reached).filter_map(is_confirmed).collect();
    assert!(confirmed.iter().all(|queue| has(&replica, queue)), "{confirmed:?}");
    let waits = calls(&redis, "wait") - before;
    assert!(waits < confirmed.len(), "{waits} waits for {confirmed:?}");
}

#[tokio::test]
async fn the_log_and_the_doctor_have_the_own_version_of_the_server() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let cluster = start(1, at(&redis)).await;
    let valkey = redis.info("valkey_version");
    let version = valkey.as_ref().map(|version| format!("{version} (Valkey)"));
    let log = cluster.nodes.first().unwrap().logged();
    assert!(log.contains(&version.or_else(|| redis.info("redis_version")).unwrap()), "{log}");
    let report = cluster.dsctl(&["doctor", "cluster", "redis", "-o", "json"]).await;
    let named = valkey.map_or(String::new(), |version| format!(" (Valkey {version})"));
    assert!(report.stdout.contains(&format!("Redis{named} answers all")), "{report}");
}
