//! `docker/redis-data` on this host, also when the step before it has failed: nothing that was there is lost.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dsync_core::node::Role;
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan, dsctl};
use dsync_tests::source::root;
use tempfile::TempDir;

/// The script, run in a folder.
fn script(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(root().join("docker/redis-data"));
    command.args(arguments).current_dir(folder).stdin(Stdio::null());
    command
}

#[track_caller]
fn ends(command: &mut Command, code: i32, says: &str) {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(says), "{command:?}\n{said}");
}

fn save(folder: &Path, redis: &Redis) -> Command {
    script(folder, &["save", "redis.rdb", "-p", &redis.port().to_string()])
}

fn restore(folder: &Path, file: &str, redis: &Redis) -> Command {
    script(folder, &["restore", file, redis.folder().to_str().unwrap()])
}

/// A server with an append-only file, which sends a snapshot at once.
async fn server(more: &[&str]) -> Redis {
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

/// All that is in a folder.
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
async fn a_backup_that_fails_leaves_the_last_one() {
    let (mut redis, folder) = (server(&[]).await, TempDir::new().unwrap());
    let here = folder.path();
    set(&redis, "kept");
    ends(&mut save(here, &redis), 0, "saved redis.rdb");
    let mode = fs::metadata(here.join("redis.rdb")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "it has all payloads");
    let before = contents(here);
    let fails = |command: &mut Command, says: &str| {
        ends(command, 1, says);
        assert_eq!(contents(here), before, "{says}");
    };
    let user = ["SETUSER", "old", "on", ">word", "~*", "+@all", "-@admin", "-@dangerous"];
    redis::cmd("ACL").arg(&user).exec(&mut redis.connection()).unwrap();
    let mut refused = save(here, &redis);
    fails(refused.args(["--user", "old"]).env("REDISCLI_AUTH", "word"), "+sync +psync +replconf");
    redis.stop();
    fails(save(here, &redis).env("TIMEOUT", "1"), "took longer than 1 s");
    redis.cont();
    redis::cmd("FLUSHALL").exec(&mut redis.connection()).unwrap();
    fails(&mut save(here, &redis), "has no keys");
    redis.kill9();
    fails(&mut save(here, &redis), "no snapshot was fetched");
}

#[tokio::test]
async fn a_restore_that_fails_changes_nothing() {
    let (mut redis, folder) = (server(&[]).await, TempDir::new().unwrap());
    let here = folder.path();
    set(&redis, "saved");
    ends(&mut save(here, &redis), 0, "saved");
    set(&redis, "live");
    ends(&mut restore(here, "redis.rdb", &redis), 1, "stop it first");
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
        ends(&mut restore(here, "bad.rdb", &redis), 1, says);
        assert_eq!(contents(redis.folder()), before, "{says}");
    }
    ends(&mut restore(here, "none.rdb", &redis), 1, "missing or empty");
    for (options, timeout, says) in [
        (["--no-such-option", "1"], "60", "ended before it could load"),
        (["--key-load-delay", "60000000"], "1", "did not load the snapshot within 1 s"),
        (["--rdb-key-save-delay", "8000000"], "3", "did not write its append-only file"),
    ] {
        ends(restore(here, "redis.rdb", &redis).args(options).env("TIMEOUT", timeout), 1, says);
        assert_eq!(contents(redis.folder()), before, "{says}");
    }
    redis.restart().await;
    assert_eq!(get(&redis).as_deref(), Some("live"));
}

#[tokio::test]
async fn the_wrong_backup_is_undone() {
    let (mut redis, folder) = (server(&[]).await, TempDir::new().unwrap());
    set(&redis, "saved");
    ends(&mut save(folder.path(), &redis), 0, "saved");
    set(&redis, "live");
    redis.kill9();
    ends(&mut restore(folder.path(), "redis.rdb", &redis), 0, "the old data is in");
    redis.restart().await;
    assert_eq!(get(&redis).as_deref(), Some("saved"));
    redis.kill9();
    let mut undo = Command::new("sh");
    undo.args(["-ec", "rm -r appendonlydir dump.rdb; mv before-restore-*/* ."]);
    ends(undo.current_dir(redis.folder()), 0, "");
    redis.restart().await;
    assert_eq!(get(&redis).as_deref(), Some("live"));
}

#[tokio::test]
async fn init_adds_the_rights_for_a_backup_to_the_users_of_the_first_release() {
    let folder = TempDir::new().unwrap();
    let file = |name: &str| folder.path().join(name).display().to_string();
    let (secret, acl) = (file("cluster.secret"), file("users.acl"));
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

    let redis = server(&["--aclfile", &acl]).await;
    let password = fs::read_to_string(file("redis.password")).unwrap();
    let mut connection = redis.connection();
    redis::cmd("AUTH").arg("dsync").arg(password.trim()).exec(&mut connection).unwrap();
    redis::cmd("SET").arg("dsync:k").arg("kept").exec(&mut connection).unwrap();
    let mut save = save(folder.path(), &redis);
    ends(save.args(["--user", "dsync"]).env("REDISCLI_AUTH", password.trim()), 0, "saved");
}

/// Nodes and Redis begin with empty disks, as after `down --volumes`, and then get the backup. Whoever is told now
/// that all data is lost restores it again, and loses what came since.
#[tokio::test]
async fn a_backup_that_is_restored_into_a_new_deployment_is_no_loss() {
    async fn nodes(redis: &Redis) -> Cluster {
        let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
        let role = Some(Role::Queue);
        let mut nodes = Cluster::prepare(Plan { role, size: 1, lines, ..Plan::default() });
        nodes.spawn_all().await;
        nodes
    }
    async fn has_done(nodes: &Cluster, command: &[&str], shows: &str) {
        let done = async || {
            let run = nodes.dsctl(command).await;
            (run.code == 0 && run.stdout.contains(shows)).then_some(())
        };
        nodes.wait_until("Redis to serve", done).await;
    }
    let (lost, folder) = (server(&[]).await, TempDir::new().unwrap());
    has_done(&nodes(&lost).await, &["queue", "push", "q", "kept", "--id", "kept"], "").await;
    ends(&mut save(folder.path(), &lost), 0, "saved");

    let mut redis = server(&[]).await;
    let new = nodes(&redis).await;
    has_done(&new, &["queue", "list"], "").await;
    redis.kill9();
    ends(&mut restore(folder.path(), "redis.rdb", &redis), 0, "restored");
    redis.restart().await;
    has_done(&new, &["queue", "peek", "q", "-o", "json"], "kept").await;
    let status = new.dsctl(&["cluster", "status", "-o", "json"]).await;
    assert!(!status.stdout.contains("has lost"), "{status}");
    let logged = new.nodes.first().unwrap().logged();
    assert!(!logged.contains("redis-emptied"), "{logged}");
}
