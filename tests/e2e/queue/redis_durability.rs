//! Compares the durability that nodes report with the writes and syncs of Redis, as seen by
//! `strace`. The tests use the server on PATH; `tests/scripts/servers` provides others.

use std::time::{Duration, SystemTime};

use dsync::api::Durability;
use dsync_core::Code;
use dsync_core::queue::Command;
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::redis_sets::{connected_replica_count, replica_of};
use dsync_harness::process::{Cluster, Redis, RedisPlan};
use futures::future::join_all;
use tempfile::TempDir;
use tokio::time::sleep;

use super::redis_topologies::{NONE, queue_client, redis_settings, start};

/// A node and a traced Redis server, whose syncs are delayed enough to expose a reply that is sent
/// during a sync.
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

/// The results of pushes with `fsync` durability.
#[derive(Debug, Default)]
struct Confirmations {
    /// The IDs of the jobs that were confirmed as synced, with the time of each confirmation.
    confirmed: Vec<(String, f64)>,
    refusals: Vec<String>,
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
}

impl Call {
    /// Parses a line of strace output, such as `1.5 fdatasync(7</tmp/a.incr.aof>) = 0 <0.25>`.
    fn parse(line: &str) -> Option<Self> {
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
        Self { cluster: start(1, redis_settings(&redis)).await, redis, traces }
    }

    fn command(&self, words: &[&str]) -> redis::RedisResult<()> {
        redis::Cmd::new().arg(words).exec(&mut self.redis.connection())
    }

    fn has_waitaof(&self) -> bool {
        self.command(&["WAITAOF", "0", "0", "0"]).is_ok()
    }

    /// Pushes `each` jobs, one after another, to each of `queues` queues, and verifies the
    /// confirmations. The producers start at intervals of `apart`.
    async fn push(&self, name: &str, queues: u32, each: u32, apart: Duration) -> Confirmations {
        let producer = async |queue: u32| {
            let user = queue_client(&self.cluster, &format!("q-{queue}"));
            let mut told = Confirmations::default();
            sleep(apart * queue).await;
            for number in 0..each {
                let id = format!("{name}-{queue}-{number}-job");
                let push = Command::push(vec![job(&id, "")]);
                match user.try_execute(push, NONE, Some(Durability::Fsync)).await {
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

    /// Pushes jobs at times that are spread over the interval between two syncs.
    async fn push_staggered(&self, name: &str) -> Confirmations {
        self.push(name, 8, 2, Duration::from_millis(130)).await
    }

    /// Checks that each confirmed job was written to a file, and that a later sync of that file
    /// ended before the reply.
    fn verify(&self, told: &Confirmations) {
        let mut calls = Vec::new();
        for thread in std::fs::read_dir(self.traces.path()).unwrap() {
            let trace = std::fs::read_to_string(thread.unwrap().path()).unwrap();
            calls.extend(trace.lines().filter_map(Call::parse));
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

    /// Asserts that pushes were confirmed if the server has `WAITAOF`, and otherwise were rejected
    /// with a hint to set `appendfsync always`.
    fn assert_confirmed_if_supported(&self, told: &Confirmations) {
        if self.has_waitaof() {
            assert!(!told.confirmed.is_empty() && told.refusals.is_empty(), "{told:?}");
        } else {
            let helps = |why: &String| why.contains("appendfsync always");
            assert!(told.confirmed.is_empty() && told.refusals.iter().any(helps), "{told:?}");
        }
    }
}

fn count_command_calls(redis: &Redis, command: &str) -> usize {
    let stats = redis.info(&format!("cmdstat_{command}")).unwrap();
    stats.strip_prefix("calls=").unwrap().split(',').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn queues_share_the_wait_for_an_everysec_fsync() {
    let traced = Traced::start(&["--appendfsync", "everysec"]).await;
    traced.assert_confirmed_if_supported(&traced.push_staggered("few").await);
    if traced.has_waitaof() {
        let before = count_command_calls(&traced.redis, "waitaof");
        let told = traced.push("many", 32, 3, Duration::ZERO).await;
        let waits = count_command_calls(&traced.redis, "waitaof") - before;
        assert!(waits < told.confirmed.len() / 2, "{waits} waits for {told:?}");
    }
}

#[tokio::test]
async fn fsync_is_not_assumed_when_the_config_command_is_hidden() {
    let hidden = |policy| ["--appendfsync", policy, "--rename-command", "CONFIG", ""];
    let case = async |policy| {
        let traced = Traced::start(&hidden(policy)).await;
        let told = traced.push_staggered("a").await;
        if policy == "no" {
            assert!(told.confirmed.is_empty(), "{told:?}");
        } else {
            traced.assert_confirmed_if_supported(&told);
        }
    };
    join_all(["always", "everysec", "no"].map(case)).await;
}

#[tokio::test]
async fn nothing_is_confirmed_while_a_snapshot_suspends_the_syncs() {
    let case = async |policy| {
        let traced =
            Traced::start(&["--appendfsync", policy, "--no-appendfsync-on-rewrite", "yes"]).await;
        traced.assert_confirmed_if_supported(&traced.push("before", 4, 1, Duration::ZERO).await);
        traced.command(&["CONFIG", "SET", "rdb-key-save-delay", "1000000"]).unwrap();
        traced.command(&["BGSAVE"]).unwrap();
        let told = traced.push("during", 4, 1, Duration::ZERO).await;
        // This also ends the process that writes the snapshot.
        traced.command(&["SHUTDOWN", "NOSAVE"]).ok();
        assert!(told.confirmed.is_empty(), "{told:?}");
    };
    join_all(["always", "everysec"].map(case)).await;
}

/// Redis does not load a newly enabled append-only file on restart until its first rewrite has
/// finished.
#[tokio::test]
async fn fsync_is_not_confirmed_until_a_new_aof_is_complete() {
    let slow = ["--appendonly", "no", "--appendfsync", "always", "--rdb-key-save-delay", "9000000"];
    let traced = Traced::start(&slow).await;
    traced.command(&["CONFIG", "SET", "appendonly", "yes"]).unwrap();
    let taken = async || {
        let told = traced.push("a", 1, 1, Duration::ZERO).await;
        told.refusals.is_empty().then_some(told)
    };
    let told = traced.cluster.wait_until("the node to see the file", taken).await;
    let push = Command::push(vec![job("plain", "")]);
    let plain = queue_client(&traced.cluster, "q").try_execute(push, NONE, None).await;
    // This also ends the process that writes the file.
    traced.command(&["CONFIG", "SET", "appendonly", "no"]).unwrap();
    assert!(told.confirmed.is_empty(), "{told:?}");
    assert_eq!(plain.unwrap().1, Durability::Memory);
}

#[tokio::test]
async fn log_and_doctor_report_the_actual_redis_or_valkey_version() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let cluster = start(1, redis_settings(&redis)).await;
    let valkey = redis.info("valkey_version");
    let version = valkey.as_ref().map(|version| format!("{version} (Valkey)"));
    let log = cluster.nodes.first().unwrap().logged();
    assert!(log.contains(&version.or_else(|| redis.info("redis_version")).unwrap()), "{log}");
    let report = cluster.dsctl(&["doctor", "cluster", "redis", "-o", "json"]).await;
    let named = valkey.map_or(String::new(), |version| format!(" (Valkey {version})"));
    assert!(report.stdout.contains(&format!("Redis{named} answers all")), "{report}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_changed_appendfsync_setting_takes_effect_immediately() {
        let traced = Traced::start(&["--appendfsync", "always"]).await;
        assert!(!traced.push_staggered("always").await.confirmed.is_empty());
        traced.command(&["CONFIG", "SET", "appendfsync", "everysec"]).unwrap();
        traced.push_staggered("everysec").await;
        traced.command(&["CONFIG", "SET", "appendfsync", "no"]).unwrap();
        traced.push("no", 4, 1, Duration::ZERO).await;
        traced.command(&["CONFIG", "SET", "appendfsync", "always"]).unwrap();
        let again = async || traced.push("again", 1, 1, Duration::ZERO).await.confirmed.pop();
        traced.cluster.wait_until("a push that is confirmed again", again).await;
    }

    /// An AOF rewrite closes one file and starts the next.
    #[tokio::test]
    async fn aof_rewrites_do_not_cause_early_fsync_confirmations() {
        let case = async |policy| {
            let traced = Traced::start(&["--appendfsync", policy]).await;
            let rewrites = async {
                for _ in 0..3 {
                    sleep(Duration::from_millis(600)).await;
                    // Redis rejects this command while the previous rewrite is still running.
                    traced.command(&["BGREWRITEAOF"]).ok();
                }
            };
            tokio::join!(traced.push_staggered("during"), rewrites);
            let after = traced.push("after", 4, 1, Duration::ZERO).await;
            assert_eq!(after.confirmed.is_empty(), policy == "everysec" && !traced.has_waitaof());
        };
        join_all(["always", "everysec"].map(case)).await;
    }

    #[tokio::test]
    async fn confirmed_jobs_are_on_the_replica_and_queues_share_the_wait() {
        let redis = Redis::start(RedisPlan::default()).await;
        let replica = Redis::start(replica_of(redis.port())).await;
        let cluster = start(1, redis_settings(&redis)).await;
        let push = async |queue: String| {
            let push = Command::push(vec![job("a", "")]);
            let done = queue_client(&cluster, &queue)
                .try_execute(push, NONE, Some(Durability::Replica))
                .await;
            done.map(|(_, reached)| reached)
        };
        let is_ready = async || {
            let reached = push("first".to_owned()).await;
            (connected_replica_count(redis.port()) == 1 && reached == Ok(Durability::Replica))
                .then_some(())
        };
        cluster.wait_until("the replica to be in step", is_ready).await;
        let has = |server: &Redis, queue: &str| {
            let mut keys = redis::cmd("KEYS");
            let keys =
                keys.arg(format!("*{queue}*")).query::<Vec<String>>(&mut server.connection());
            !keys.unwrap().is_empty()
        };
        replica.suspend();
        assert_eq!(push("frozen".to_owned()).await, Ok(Durability::Memory));
        let before = count_command_calls(&redis, "wait");
        let queues: Vec<String> = (0..32).map(|number| format!("the-{number}-queue")).collect();
        let thaw = async {
            let are_stored = async || queues.iter().all(|queue| has(&redis, queue)).then_some(());
            cluster.wait_until("all pushes to wait for the replica", are_stored).await;
            replica.resume();
        };
        let (reached, ()) = tokio::join!(join_all(queues.iter().cloned().map(push)), thaw);
        let is_confirmed = |(queue, reached)| (reached == Ok(Durability::Replica)).then_some(queue);
        let confirmed: Vec<&String> = queues.iter().zip(reached).filter_map(is_confirmed).collect();
        assert!(confirmed.iter().all(|queue| has(&replica, queue)), "{confirmed:?}");
        let waits = count_command_calls(&redis, "wait") - before;
        assert!(waits < confirmed.len(), "{waits} waits for {confirmed:?}");
    }
}
