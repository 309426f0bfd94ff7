//! Runs the `docker/redis-data` script on this host. Existing data must survive every failed step.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dsync_core::node::Role;
use dsync_harness::process::redis_sets::{Shards, replica_of};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, dsctl};
use dsync_harness::source::root;
use tempfile::TempDir;

/// Returns a command that runs `docker/redis-data` in `folder`.
fn redis_data_command(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(root().join("docker/redis-data"));
    command.args(arguments).current_dir(folder).stdin(Stdio::null());
    command
}

#[track_caller]
fn assert_exits(command: &mut Command, code: i32, says: &str) {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(says), "{command:?}\n{said}");
}

fn save_command(folder: &Path, redis: &Redis) -> Command {
    redis_data_command(folder, &["save", "redis.rdb", "-p", &redis.port().to_string()])
}

fn restore_command(folder: &Path, file: &str, redis: &Redis) -> Command {
    redis_data_command(folder, &["restore", file, redis.folder().to_str().unwrap()])
}

/// Starts a Redis server that has an append-only file and sends snapshots without delay.
async fn start_redis(more: &[&str]) -> Redis {
    let args = [&["--repl-diskless-sync-delay", "0"], more].concat();
    let args = args.into_iter().map(str::to_owned).collect();
    Redis::start(RedisPlan { append_only: true, args, ..RedisPlan::default() }).await
}

fn set(redis: &Redis, value: &str) {
    redis::cmd("SET").arg("dsync:k").arg(value).exec(&mut redis.connection()).unwrap();
}

fn get(redis: &Redis) -> Option<String> {
    redis::cmd("GET").arg("dsync:k").query(&mut redis.connection()).unwrap()
}

async fn start_queue_node(redis: &Redis) -> Cluster {
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let role = Some(Role::Queue);
    let mut nodes = Cluster::prepare(Plan { role, size: 1, lines, ..Plan::default() });
    nodes.spawn_all().await;
    nodes
}

async fn retry_until_output(nodes: &Cluster, command: &[&str], shows: &str) {
    let done = async || {
        let run = nodes.dsctl(command).await;
        (run.code == 0 && run.stdout.contains(shows)).then_some(())
    };
    nodes.wait_until("Redis to serve", done).await;
}

/// Returns the contents of every file below `folder`, by path.
fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            all.append(&mut contents(&path));
        }
        all.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    all
}

#[tokio::test]
async fn a_failed_backup_keeps_the_previous_backup() {
    let mut redis = start_redis(&[]).await;
    let folder = TempDir::new().unwrap();
    let here = folder.path();
    set(&redis, "kept");
    assert_exits(&mut save_command(here, &redis), 0, "saved redis.rdb");
    let mode = fs::metadata(here.join("redis.rdb")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "it has all payloads");
    let before = contents(here);
    let fails = |command: &mut Command, says: &str| {
        assert_exits(command, 1, says);
        assert_eq!(contents(here), before, "{says}");
    };
    let user = ["SETUSER", "old", "on", ">word", "~*", "+@all", "-@admin", "-@dangerous"];
    redis::cmd("ACL").arg(&user).exec(&mut redis.connection()).unwrap();
    let mut refused = save_command(here, &redis);
    fails(refused.args(["--user", "old"]).env("REDISCLI_AUTH", "word"), "+sync +psync +replconf");
    redis.suspend();
    fails(save_command(here, &redis).env("TIMEOUT", "1"), "took longer than 1 s");
    redis.resume();
    redis::cmd("FLUSHALL").exec(&mut redis.connection()).unwrap();
    fails(&mut save_command(here, &redis), "has no keys");
    redis.kill9();
    fails(&mut save_command(here, &redis), "no snapshot was fetched");
}

#[tokio::test]
async fn a_backup_replaces_only_a_snapshot_of_the_same_data() {
    let redis = start_redis(&[]).await;
    let folder = TempDir::new().unwrap();
    let here = folder.path();
    run_redis_command(&redis, "SET dsync:store 1234567890123456789");
    fs::write(here.join("redis.rdb"), "a secret").unwrap();
    assert_exits(&mut save_command(here, &redis), 1, "is not a snapshot");
    // The second is what nodes leave in a server that lost its data, and has been restarted since.
    for change in ["SET dsync:store 9876543210987654321", "SADD dsync:lost earlier-run"] {
        assert_exits(save_command(here, &redis).env("FORCE", "1"), 0, "saved");
        assert_exits(&mut save_command(here, &redis), 0, "saved");
        let before = contents(here);
        run_redis_command(&redis, change);
        assert_exits(&mut save_command(here, &redis), 1, "FORCE=1");
        assert_eq!(contents(here), before);
    }
}

#[tokio::test]
async fn restoring_the_wrong_backup_can_be_undone() {
    let mut redis = start_redis(&[]).await;
    let folder = TempDir::new().unwrap();
    set(&redis, "saved");
    assert_exits(&mut save_command(folder.path(), &redis), 0, "saved");
    set(&redis, "live");
    redis.kill9();
    assert_exits(&mut restore_command(folder.path(), "redis.rdb", &redis), 0, "the old data is in");
    redis.restart().await;
    assert_eq!(get(&redis).as_deref(), Some("saved"));
    redis.kill9();
    let mut undo = Command::new("sh");
    undo.args(["-ec", "rm -r appendonlydir dump.rdb; mv before-restore-*/* ."]);
    assert_exits(undo.current_dir(redis.folder()), 0, "");
    redis.restart().await;
    assert_eq!(get(&redis).as_deref(), Some("live"));
}

#[tokio::test]
async fn init_adds_backup_permissions_to_an_acl_file_of_the_first_release() {
    let folder = TempDir::new().unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    let secret = file("cluster.secret");
    let acl = file("users.acl");
    let init = ["init", "--no-context", "--secret", &secret, "--redis-acl", &acl];
    dsctl::run("", &init).await.expect(0);
    let today = fs::read_to_string(&acl).unwrap();
    let hash = today.split_whitespace().find(|word| word.starts_with('#')).unwrap();
    let first = format!(
        "user default off ~* &* +@all\n\
         user dsync on {hash} ~dsync:* &dsync:* +@all -@admin -@dangerous +info +config|get\n"
    );
    fs::write(&acl, first).unwrap();
    assert!(dsctl::run("", &init).await.expect(0).stderr.contains("restart Redis"));
    assert!(!dsctl::run("", &init).await.expect(0).stderr.contains("restart Redis"));

    let redis = start_redis(&["--aclfile", &acl]).await;
    let password = fs::read_to_string(file("redis.password")).unwrap();
    let mut connection = redis.connection();
    redis::cmd("AUTH").arg("dsync").arg(password.trim()).exec(&mut connection).unwrap();
    redis::cmd("SET").arg("dsync:k").arg("kept").exec(&mut connection).unwrap();
    let mut save = save_command(folder.path(), &redis);
    assert_exits(save.args(["--user", "dsync"]).env("REDISCLI_AUTH", password.trim()), 0, "saved");
}

/// The nodes and Redis start with empty disks, as after `down --volumes`, and the backup is then
/// restored. A false report of data loss would make the operator restore again and lose newer data.
#[tokio::test]
async fn restoring_into_a_new_deployment_is_not_reported_as_data_loss() {
    let lost = start_redis(&[]).await;
    let folder = TempDir::new().unwrap();
    retry_until_output(
        &start_queue_node(&lost).await,
        &["queue", "push", "q", "kept", "--id", "kept"],
        "",
    )
    .await;
    assert_exits(&mut save_command(folder.path(), &lost), 0, "saved");

    let mut redis = start_redis(&[]).await;
    let new = start_queue_node(&redis).await;
    retry_until_output(&new, &["queue", "list"], "").await;
    redis.kill9();
    assert_exits(&mut restore_command(folder.path(), "redis.rdb", &redis), 0, "restored");
    redis.restart().await;
    retry_until_output(&new, &["queue", "peek", "q", "-o", "json"], "kept").await;
    let status = new.dsctl(&["cluster", "status", "-o", "json"]).await;
    assert!(!status.stdout.contains("has lost"), "{status}");
    let logged = new.nodes.first().unwrap().logged();
    assert!(!logged.contains("redis-emptied"), "{logged}");
}

/// Starts a node, flushes the server that `choose` returns, and checks that `save` keeps the
/// previous backup.
async fn assert_save_refuses_flushed_server<'a>(
    lines: String,
    choose: impl Fn() -> Option<&'a Redis>,
) {
    let role = Some(Role::Queue);
    let mut nodes = Cluster::prepare(Plan { role, size: 1, lines, ..Plan::default() });
    nodes.spawn_all().await;
    retry_until_output(&nodes, &["queue", "push", "q", "kept"], "").await;
    let redis = nodes.wait_until("the keys of the node", async || choose()).await;
    let folder = TempDir::new().unwrap();
    let here = folder.path();
    assert_exits(&mut save_command(here, redis), 0, "saved");
    let before = contents(here);
    let good = fs::read(here.join("redis.rdb")).unwrap();
    run_redis_command(redis, "FLUSHALL");
    retry_until_output(&nodes, &["cluster", "status", "-o", "json"], "has lost all its data").await;
    assert_exits(&mut save_command(here, redis), 1, "has lost all its data");
    assert_eq!(contents(here), before);
    assert_exits(save_command(here, redis).env("FORCE", "1"), 0, "saved");
    assert_eq!(fs::read(here.join("redis.rdb.previous")).unwrap(), good);
    assert_ne!(fs::read(here.join("redis.rdb")).unwrap(), good);
}

#[tokio::test]
async fn save_refuses_a_server_that_lost_its_data() {
    let redis = start_redis(&[]).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\nREDIS_DB=3\n", redis.port());
    assert_save_refuses_flushed_server(lines, || Some(&redis)).await;
}

/// The record of data losses is stored on a different master than the flushed one.
#[tokio::test]
async fn save_refuses_a_cluster_master_that_lost_its_data() {
    let shards = Shards::start().await;
    let is_marked = |redis: &Redis| {
        let mut exists = redis::cmd("EXISTS");
        exists.arg("dsync:marked:{dsync:store}").query(&mut redis.connection()).unwrap_or(false)
    };
    let other = (shards.master_of("dsync:lost").unwrap() + 1) % 3;
    let choose = || shards.servers.get(other).filter(|_| shards.servers.iter().any(is_marked));
    assert_save_refuses_flushed_server(shards.env_lines(), choose).await;
}

fn run_redis_command(redis: &Redis, words: &str) {
    let mut command = redis::Cmd::new();
    command.arg(words.split(' ').collect::<Vec<_>>()).exec(&mut redis.connection()).unwrap();
}

fn is_master(redis: &Redis) -> bool {
    let info: String = redis::cmd("INFO").query(&mut redis.connection()).unwrap();
    info.contains("role:master")
}

fn migration_command(verb: &str, old: &Redis, new: &Redis) -> Command {
    let [old, new] = [old, new].map(|redis| format!("127.0.0.1:{}", redis.port()));
    redis_data_command(&root(), &[verb, &old, &new])
}

#[tokio::test]
async fn move_is_refused_if_the_new_server_restarted_and_stopped_replicating() {
    let (old, mut new) = (start_redis(&[]).await, start_redis(&[]).await);
    set(&old, "first");
    assert_exits(&mut migration_command("follow", &new, &old), 1, "not a master with keys");
    assert_exits(migration_command("follow", &old, &old).env("FORCE", "1"), 1, "are one server");
    set(&new, "own");
    assert_exits(&mut migration_command("follow", &old, &new), 1, "has keys");
    assert_exits(migration_command("follow", &old, &new).env("FORCE", "1"), 0, "follows");
    new.kill9();
    new.restart().await;
    set(&old, "last");
    assert_exits(&mut migration_command("move", &old, &new), 1, "does not follow");
    assert!(is_master(&old));

    // Add an older replica, which the old server would prefer in a failover without a target.
    let other = Redis::start(replica_of(old.port())).await;
    assert_exits(&mut migration_command("follow", &old, &other), 0, "follows");
    assert_exits(migration_command("follow", &old, &new).env("FORCE", "1"), 0, "follows");
    assert_exits(&mut migration_command("move", &old, &new), 0, "is shut down");
    assert!(is_master(&new) && !is_master(&other));
    assert_eq!(get(&new).as_deref(), Some("last"));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_restore_that_fails_changes_nothing() {
        let mut redis = start_redis(&[]).await;
        let folder = TempDir::new().unwrap();
        let here = folder.path();
        set(&redis, "saved");
        assert_exits(&mut save_command(here, &redis), 0, "saved");
        set(&redis, "live");
        assert_exits(&mut restore_command(here, "redis.rdb", &redis), 1, "stop it first");
        redis.kill9();
        let before = contents(redis.folder());
        let good = fs::read(here.join("redis.rdb")).unwrap();
        let mut turned = good.clone();
        let value = good.windows(5).position(|bytes| bytes == b"saved").unwrap();
        turned[value] ^= 1;
        for (bytes, says) in [
            (&[][..], "missing or empty"),
            (good.split_at(value).0, "damaged"),
            (&turned, "damaged"),
            (b"NOPERM this user has no permissions\n", "damaged"),
        ] {
            fs::write(here.join("bad.rdb"), bytes).unwrap();
            assert_exits(&mut restore_command(here, "bad.rdb", &redis), 1, says);
            assert_eq!(contents(redis.folder()), before, "{says}");
        }
        assert_exits(&mut restore_command(here, "none.rdb", &redis), 1, "missing or empty");
        for (options, timeout, says) in [
            (["--no-such-option", "1"], "60", "ended before it could load"),
            (["--key-load-delay", "60000000"], "1", "did not load the snapshot within 1 s"),
            (["--rdb-key-save-delay", "8000000"], "3", "did not write its append-only file"),
        ] {
            assert_exits(
                restore_command(here, "redis.rdb", &redis).args(options).env("TIMEOUT", timeout),
                1,
                says,
            );
            assert_eq!(contents(redis.folder()), before, "{says}");
        }
        redis.restart().await;
        assert_eq!(get(&redis).as_deref(), Some("live"));
    }

    #[tokio::test]
    async fn move_fails_safely_without_permissions_or_the_right_password() {
        let (old, new) = (start_redis(&[]).await, start_redis(&[]).await);
        set(&old, "first");
        for redis in [&old, &new] {
            run_redis_command(
                redis,
                "ACL SETUSER dsync on >word ~* +@all -@admin -@dangerous +info",
            );
            run_redis_command(redis, "ACL SETUSER admin on >word ~* &* +@all");
            run_redis_command(redis, "CONFIG SET masteruser admin");
            run_redis_command(redis, "CONFIG SET masterauth wrong");
        }
        let step = |verb, user, timeout| {
            let mut step = migration_command(verb, &old, &new);
            step.args(["--user", user]).env("REDISCLI_AUTH", "word").env("TIMEOUT", timeout);
            step
        };
        assert_exits(&mut step("follow", "dsync", "60"), 1, "needs +@admin");
        assert_exits(&mut step("follow", "admin", "1"), 1, "masterauth");
        run_redis_command(&new, "CONFIG SET masterauth word");
        assert_exits(&mut step("follow", "admin", "60"), 0, "follows");
        assert_exits(&mut step("move", "dsync", "60"), 1, "refuses FAILOVER");
        assert_exits(&mut step("move", "admin", "2"), 1, "was not shut down");
        assert!(is_master(&old) && !is_master(&new));
        set(&old, "last");
        run_redis_command(&old, "CONFIG SET masterauth word");
        assert_exits(&mut step("follow", "admin", "60"), 0, "follows");
        assert_exits(&mut step("move", "admin", "60"), 0, "is shut down");
        assert_eq!(get(&new).as_deref(), Some("last"));
    }
}
