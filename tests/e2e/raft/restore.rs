//! `dsctl raft snapshot restore` while clients watch events and hold locks.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use dsync::Client;
use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::{Command, Event, EventKind, GrantStatus, Outcome};
use dsync_harness::load::holdings::{self, acquire, call, name, request};
use dsync_harness::process::node::{send, shell_code};
use dsync_harness::process::{Cluster, dsctl};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

/// Long enough that no lease ends during a test.
const TTL_MS: u64 = 3_600_000;

async fn save_snapshot(cluster: &Cluster) -> PathBuf {
    let file = cluster.folder().join("backup");
    cluster.dsctl(&["raft", "snapshot", "save", file.to_str().unwrap()]).await.expect(0);
    file
}

async fn restore(cluster: &Cluster, file: &Path) {
    let file = file.to_str().unwrap();
    cluster.dsctl(&["raft", "snapshot", "restore", file, "--yes"]).await.expect(0);
}

async fn events(client: &Client, from_index: u64) -> (Vec<Event>, u64, bool) {
    let reply = call(client, LockRequest::Events { from_index, wait_ms: 5_000 }).await;
    let LockReply::Events(page) = reply else { panic!("{reply:?}") };
    (page.items.into_iter().map(|one| one.event).collect(), page.next_index, page.gap)
}

/// A `dsctl` in the background with its output in a file, killed if the test ends early.
struct Background(Child);

impl Background {
    fn start(cluster: &Cluster, output: &Path, arguments: &[&str]) -> Self {
        let file = std::fs::File::create(output).unwrap();
        let mut command = dsctl::command(&cluster.endpoints(), arguments);
        command.stdout(file.try_clone().unwrap()).stderr(Stdio::from(file));
        Self(command.spawn().unwrap())
    }

    async fn code(&mut self) -> i32 {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            if let Some(status) = self.0.try_wait().unwrap() {
                return shell_code(status);
            }
            assert!(Instant::now() < deadline, "it still runs after a minute");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

async fn wait_for_output(cluster: &Cluster, output: &Path, what: &str, times: usize) {
    cluster
        .wait_until(&format!("{times} x {what:?} in the output"), async || {
            let text = std::fs::read_to_string(output).unwrap();
            (text.matches(what).count() >= times).then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_current_holders_and_does_not_revive_released_locks() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client("holder");
    let [a, b] = ["a", "b"].map(|owner| holdings::open(&client, owner, TTL_MS));
    let a = a.await;
    let b = b.await;
    let take = async |session, seq, lock| {
        let reply = call(&client, request(session, seq, acquire(lock, "holder", 0))).await;
        let LockReply::Outcome(Outcome::Granted(grants)) = reply else { panic!("{reply:?}") };
        grants.first().unwrap().token
    };
    let give_back = async |session, seq, lock, token| {
        let lock = name(lock);
        let token = Some(token);
        let release = Command::Release { lock, token, owner: None, all: false };
        call(&client, request(session, seq, release)).await
    };
    let first = take(a, 1, "x").await;
    let file = save_snapshot(&cluster).await;
    give_back(a, 2, "x", first).await;
    let second = take(b, 1, "x").await;
    restore(&cluster, &file).await;
    restore(&cluster, &file).await;
    let holding = LockRequest::Holding {
        lock: name("x"),
        token: second,
        known: GrantStatus::Held,
        wait_ms: 0,
    };
    assert_eq!(call(&client, holding).await, LockReply::Holding(GrantStatus::Held));
    let refused = call(&client, request(a, 3, acquire("x", "holder", 0))).await;
    assert!(matches!(refused, LockReply::Outcome(Outcome::WouldBlock { .. })), "{refused:?}");
    let released = give_back(b, 2, "x", second).await;
    assert!(matches!(released, LockReply::Outcome(Outcome::Released { .. })), "{released:?}");
    assert!(take(a, 4, "x").await > second, "it is free, and no token comes twice");
}

/// Starts `lock run a`. Returns the process, and the file to which its child writes the token.
fn spawn_lock_run(cluster: &Cluster, mark: &str) -> (Background, PathBuf) {
    let output = cluster.folder().join(mark);
    let started = cluster.folder().join("started");
    let script = "echo \"$DSYNC_LOCK_TOKEN\" > \"$1.new\"; mv \"$1.new\" \"$1\"; exec sleep 300";
    let child = ["sh", "-c", script, "child", started.to_str().unwrap()];
    let options = ["lock", "run", "a", "--ttl", "1h", "--wait", "60s", "--owner", "runner", "--"];
    let run = Background::start(cluster, &output, &[&options[..], &child].concat());
    (run, started)
}

async fn wait_for_token(cluster: &Cluster, started: &Path) -> String {
    let read = async || std::fs::read_to_string(started).ok().map(|text| text.trim().to_owned());
    cluster.wait_until("the child to run", read).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_run_keeps_its_lock_across_a_restore() {
    let cluster = Cluster::start(3).await;
    cluster.dsctl(&["lock", "acquire", "a", "--owner", "before", "--ttl", "1h"]).await.expect(0);
    let (mut run, started) = spawn_lock_run(&cluster, "run");
    cluster
        .wait_until("the run to wait", async || {
            let show = cluster.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
            (show["waiters"].as_array()?.len() == 1).then_some(())
        })
        .await;
    // In the backup, `before` holds the lock and `lock run` is waiting.
    let file = save_snapshot(&cluster).await;
    cluster.dsctl(&["lock", "release", "a", "--owner", "before"]).await.expect(0);
    let token = wait_for_token(&cluster, &started).await;
    restore(&cluster, &file).await;
    cluster.dsctl(&["lock", "validate", "a", "--token", &token]).await.expect(0);
    cluster.dsctl(&["lock", "acquire", "a", "--owner", "before", "--no-wait"]).await.expect(75);
    send(run.0.id(), Signal::TERM);
    assert_eq!(run.code().await, 143);
    let after = cluster.dsctl(&["lock", "acquire", "a", "--no-wait", "-o", "json"]).await.ok();
    assert!(after["token"].as_str().unwrap().parse::<u64>().unwrap() > token.parse().unwrap());
}

/// After all disks are lost, the protected resource still remembers the old cluster's tokens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raise_token_lifts_new_tokens_above_those_of_a_lost_cluster() {
    let cluster = Cluster::start(1).await;
    let take = async || {
        let taken = cluster.dsctl(&["lock", "acquire", "a", "-o", "json"]).await.ok();
        cluster.dsctl(&["lock", "release", "a", "--owner", "tester@bench"]).await.expect(0);
        taken["token"].as_str().unwrap().parse::<u64>().unwrap()
    };
    assert_eq!(take().await, 1);
    let raised = cluster.dsctl(&["lock", "raise-token", "--to", "5000", "-o", "json"]).await.ok();
    assert_eq!(raised["last_token"], "5000");
    assert_eq!(take().await, 5_001);
    cluster.dsctl(&["lock", "raise-token"]).await.expect(0);
    assert!(take().await > 1 << 50, "above all that any cluster has given out");
    cluster.dsctl(&["lock", "raise-token", "--to", "9007199254740993"]).await.expect(64);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_watcher_sees_a_gap_and_then_new_events_after_a_restore() {
        let mut cluster = Cluster::start(3).await;
        let client = cluster.client("watcher");
        let session = holdings::open(&client, "holder", TTL_MS).await;
        holdings::acquire_many_locks(&client, session, "kept", 1).await;
        let file = save_snapshot(&cluster).await;
        let output = cluster.folder().join("watch");
        let list = ["lock", "list", "--watch"];
        let _watch = Background::start(&cluster, &output, &list);
        wait_for_output(&cluster, &output, "kept-0", 1).await;
        // The watcher is up to date, so only the restore can cause the gap.
        let (_, next, _) = events(&client, 0).await;
        restore(&cluster, &file).await;
        let (items, next, gap) = events(&client, next).await;
        assert!(gap, "up to {next} without a gap: {items:?}");
        wait_for_output(&cluster, &output, "some events were missed", 1).await;
        wait_for_output(&cluster, &output, "kept-0", 2).await;

        let newer = holdings::open(&client, "newer", TTL_MS).await;
        let reply = call(&client, request(newer, 1, acquire("new", "newer", 0))).await;
        assert!(matches!(reply, LockReply::Outcome(Outcome::Granted(_))), "{reply:?}");
        let (items, after, gap) = events(&client, next).await;
        let granted = |event: &Event| matches!(&event.kind, EventKind::Granted { grant, .. } if grant.lock.as_str() == "new");
        assert!(!gap && items.iter().any(granted), "{items:?}");
        wait_for_output(&cluster, &output, "new", 1).await;

        // Nodes that replay the restore from their log report the gap too.
        restore(&cluster, &file).await;
        let leader = cluster.wait_for_leader().await;
        cluster.kill_all();
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        let (items, _, gap) = events(&cluster.client("after"), after).await;
        assert!(gap, "after a restart, {leader:?} led before: {items:?}");
    }
}
