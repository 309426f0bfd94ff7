//! `dsctl lock run`: the child's exit code, the signals, and what happens when the lock is lost.

use std::path::Path;

use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::{Command, Lookup, Outcome, Policy, Request};
use dsync_harness::load::holdings;
use dsync_harness::process::node::send;
use dsync_harness::process::{Background, Cluster, Plan, Run, dsctl};
use rustix::process::Signal;

async fn lock_run(cluster: &Cluster, options: &[&str], child: &[&str]) -> Run {
    let arguments = [&["lock", "run", "a"], options, &["--"], child].concat();
    cluster.dsctl(&arguments).await
}

#[tokio::test]
async fn lock_run_returns_the_exit_code_of_the_child_and_releases_the_lock() {
    let cluster = Cluster::start(1).await;
    for (child, code) in [
        (vec!["true"], 0),
        (vec!["sh", "-c", "exit 7"], 7),
        (vec!["sh", "-c", "exit 255"], 255),
        (vec!["sh", "-c", "kill -TERM $$"], 143),
        (vec!["sh", "-c", "kill -KILL $$"], 137),
        (vec!["/nonexistent/program"], 127),
        (vec!["/etc/passwd"], 126),
    ] {
        let run = lock_run(&cluster, &[], &child).await;
        run.expect(code);
        // On a slow machine the release may still be on its way when the command has ended.
        cluster
            .wait_until("the lock to be free", async || {
                let show = cluster.dsctl(&["lock", "list", "-o", "json"]).await.ok();
                show["items"].as_array()?.is_empty().then_some(())
            })
            .await;
    }
}

#[tokio::test]
async fn the_child_gets_lock_variables_and_inherits_the_standard_streams() {
    let cluster = Cluster::start(1).await;
    let script = "read line; echo \"got $line\"; echo to-stderr >&2; env | grep ^DSYNC_LOCK_";
    let arguments = ["lock", "run", "a", "--ttl", "20s", "--", "sh", "-c", script];
    let mut command = dsctl::command(&cluster.endpoints(), &arguments);
    let input = cluster.folder().join("input");
    std::fs::write(&input, "hello\n").unwrap();
    command.stdin(std::fs::File::open(&input).unwrap());
    let run = dsctl::run_command(command).await;
    run.expect(0);
    assert!(run.stdout.contains("got hello\n") && run.stderr.contains("to-stderr"), "{run}");
    for (name, value) in
        [("NAME", "a"), ("MODE", "exclusive"), ("OWNER", "tester@bench"), ("TTL_MS", "20000")]
    {
        assert!(run.stdout.contains(&format!("DSYNC_LOCK_{name}={value}\n")), "{name} in {run}");
    }
    for name in ["TOKEN", "SESSION"] {
        let line = run.stdout.lines().find_map(|l| l.strip_prefix(&format!("DSYNC_LOCK_{name}=")));
        assert!(line.unwrap().parse::<u64>().unwrap() > 0, "{name} in {run}");
    }
}

#[tokio::test]
async fn lock_run_exits_75_if_the_lock_is_busy_and_69_if_the_cluster_is_down() {
    let mut cluster = Cluster::start(3).await;
    cluster
        .dsctl(&["lock", "acquire", "a", "--ttl", "10m", "--owner", "x", "-o", "json"])
        .await
        .ok();
    let marker = cluster.folder().join("ran");
    let touch = ["touch", marker.to_str().unwrap()];
    lock_run(&cluster, &["--no-wait"], &touch).await.expect(75);
    lock_run(&cluster, &["--wait", "300ms"], &touch).await.expect(75);
    cluster.kill_all();
    lock_run(&cluster, &["--timeout", "2s", "--no-wait"], &touch).await.expect(69);
    assert!(!marker.exists(), "the command ran without the lock");
}

#[tokio::test]
async fn two_runs_of_one_lock_never_overlap() {
    let cluster = Cluster::start(3).await;
    let file = cluster.folder().join("counter");
    std::fs::write(&file, "0").unwrap();
    // The script reads, sleeps and writes, so overlapping runs would lose an increment.
    let script = "n=$(cat \"$1\"); sleep 0.05; echo $((n + 1)) > \"$1\"";
    let path = file.to_str().unwrap().to_owned();
    let runs = (0..8).map(|_| {
        let child = ["sh", "-c", script, "count", &path].map(ToOwned::to_owned);
        let cluster = &cluster;
        async move {
            let child: Vec<&str> = child.iter().map(String::as_str).collect();
            lock_run(cluster, &["--wait", "60s"], &child).await.expect(0);
        }
    });
    futures::future::join_all(runs).await;
    assert_eq!(std::fs::read_to_string(&file).unwrap().trim(), "8");
}

fn start_lock_run(cluster: &Cluster, options: &[&str], child: &[&str]) -> Background {
    let arguments = [&["lock", "run", "a"], options, &["--"], child].concat();
    Background::start(&cluster.endpoints(), &arguments)
}

/// Waits until the child has written its process id to `file`, and returns the id.
async fn wait_for_child_pid(cluster: &Cluster, file: &Path) -> u32 {
    cluster
        .wait_until("the child to start", async || {
            std::fs::read_to_string(file).ok()?.trim().parse().ok()
        })
        .await
}

fn is_alive(pid: u32) -> bool {
    // A zombie counts as dead, because it only waits to be reaped.
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(')').next().unwrap_or_default().trim_start().chars().next();
    state.is_some_and(|s| s != 'Z' && s != 'X')
}

const SLEEPER: &str = "echo $$ > \"$1.new\"; mv \"$1.new\" \"$1\"; exec sleep 300";

#[tokio::test]
async fn a_signal_reaches_the_child_and_frees_the_lock() {
    let cluster = Cluster::start(1).await;
    for (signal, code) in [(Signal::TERM, 143), (Signal::INT, 130), (Signal::HUP, 129)] {
        let file = cluster.folder().join(format!("pid-{code}"));
        let child = ["sh", "-c", SLEEPER, "child", file.to_str().unwrap()];
        let mut run = start_lock_run(&cluster, &[], &child);
        let pid = wait_for_child_pid(&cluster, &file).await;
        send(run.id(), signal);
        assert_eq!(run.code().await, code);
        assert!(!is_alive(pid), "the child outlived {signal:?}");
        cluster.dsctl(&["lock", "acquire", "a", "--no-wait", "--owner", "x"]).await.expect(0);
        cluster.dsctl(&["lock", "release", "a", "--owner", "x"]).await.expect(0);
    }
}

#[tokio::test]
async fn killing_dsctl_also_kills_its_child() {
    let cluster = Cluster::start(1).await;
    let file = cluster.folder().join("pid");
    let child = ["sh", "-c", SLEEPER, "child", file.to_str().unwrap()];
    let mut run = start_lock_run(&cluster, &["--ttl", "3s"], &child);
    let pid = wait_for_child_pid(&cluster, &file).await;
    send(run.id(), Signal::KILL);
    assert_eq!(run.code().await, 137);
    cluster.wait_until("the child to die", async || (!is_alive(pid)).then_some(())).await;
}

#[tokio::test]
async fn a_suspended_dsctl_loses_the_lock_and_its_child_is_stopped() {
    let cluster = Cluster::start(3).await;
    let file = cluster.folder().join("pid");
    let child = ["sh", "-c", SLEEPER, "child", file.to_str().unwrap()];
    let mut run = start_lock_run(&cluster, &["--ttl", "3s"], &child);
    let pid = wait_for_child_pid(&cluster, &file).await;
    let show = cluster.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
    let old = show["holders"][0]["token"].as_str().unwrap().to_owned();
    send(run.id(), Signal::STOP);
    // The lease expires and the next owner gets the lock, so the old token is no longer valid.
    let next = ["lock", "acquire", "a", "--owner", "next", "--wait", "60s", "-o", "json"];
    let next = cluster.dsctl(&next).await.ok();
    let number = |text: &str| text.parse::<u64>().unwrap();
    assert!(number(next["token"].as_str().unwrap()) > number(&old));
    cluster.dsctl(&["lock", "validate", "a", "--token", &old]).await.expect(73);
    send(run.id(), Signal::CONT);
    assert_eq!(run.code().await, 80);
    assert!(!is_alive(pid), "the child outlived the lock");
}

#[tokio::test]
async fn a_force_release_stops_the_child_before_the_next_grant() {
    let lines = "LOCK_DELAY_MS=3000\n".to_owned();
    let cluster = Cluster::start_plan(Plan { lines, ..Plan::default() }).await;
    let file = cluster.folder().join("pid");
    // The child ignores SIGTERM.
    let script = format!("trap '' TERM; {}", SLEEPER.replace("exec ", ""));
    let child = ["sh", "-c", &script, "child", file.to_str().unwrap()];
    let mut run = start_lock_run(&cluster, &["--ttl", "1h"], &child);
    let pid = wait_for_child_pid(&cluster, &file).await;
    let show = cluster.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
    let token = show["holders"][0]["token"].as_str().unwrap();
    let force = ["lock", "force-release", "a", "--token", token, "--reason", "a test"];
    cluster.dsctl(&force).await.expect(0);
    let next = ["lock", "acquire", "a", "--owner", "next", "--wait", "60s", "-o", "json"];
    cluster.dsctl(&next).await.ok();
    assert!(!is_alive(pid), "the child outlived the lock");
    assert_eq!(run.code().await, 80);
}

#[tokio::test]
async fn a_grandchild_is_killed_when_the_lock_is_lost() {
    let cluster = Cluster::start(1).await;
    let file = cluster.folder().join("pid");
    // The child exits on SIGTERM, but the grandchild ignores it.
    let deaf = format!("trap '' TERM; {SLEEPER}");
    let script = "sh -c \"$1\" grandchild \"$2\" & wait";
    let child = ["sh", "-c", script, "child", &deaf, file.to_str().unwrap()];
    let mut run = start_lock_run(&cluster, &["--ttl", "1h"], &child);
    let pid = wait_for_child_pid(&cluster, &file).await;
    let show = cluster.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
    let token = show["holders"][0]["token"].as_str().unwrap();
    let force = ["lock", "force-release", "a", "--token", token, "--reason", "a test"];
    cluster.dsctl(&force).await.expect(0);
    assert_eq!(run.code().await, 80);
    cluster.wait_until("the grandchild to die", async || (!is_alive(pid)).then_some(())).await;
}

#[tokio::test]
async fn a_wound_wait_request_gets_the_lock_only_after_the_child_is_dead() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client("older");
    let older = holdings::open(&client, "older", 600_000).await;
    let file = cluster.folder().join("pid");
    let child = ["sh", "-c", SLEEPER, "child", file.to_str().unwrap()];
    let mut run = start_lock_run(&cluster, &["--ttl", "1h", "--policy", "wound-wait"], &child);
    let pid = wait_for_child_pid(&cluster, &file).await;
    let mut ask = holdings::acquire("a", "older", 60_000);
    let Command::Acquire(acquire) = &mut ask else { unreachable!("an acquire") };
    acquire.policy = Policy::WoundWait;
    let request = holdings::request(older, 1, ask);
    let LockRequest::Do(Request { key, .. }) = &request else { unreachable!("a command") };
    let wait = LockRequest::Await { key: *key, wait_ms: 5_000 };
    let mut reply = holdings::call(&client, request.clone()).await;
    while !matches!(
        reply,
        LockReply::Outcome(Outcome::Granted(_))
            | LockReply::Lookup(Lookup::Done(Outcome::Granted(_)))
    ) {
        let pending = LockReply::Lookup(Lookup::Pending { position: 1 });
        let queued = matches!(reply, LockReply::Outcome(Outcome::Queued { .. }));
        assert!(queued || reply == pending, "{reply:?}");
        reply = holdings::call(&client, wait.clone()).await;
    }
    assert!(!is_alive(pid), "the child outlived the lock");
    assert_eq!(run.code().await, 81);
}

mod long {
    use super::*;

    /// Ctrl-Z reaches only `dsctl`. If it were suspended, it would stop renewing the lease while the
    /// command kept running.
    #[tokio::test]
    async fn sigtstp_does_not_make_dsctl_lose_the_lock() {
        let cluster = Cluster::start(1).await;
        let file = cluster.folder().join("pid");
        let script = "echo $$ > \"$1.new\"; mv \"$1.new\" \"$1\"; sleep 8; exit 7";
        let child = ["sh", "-c", script, "child", file.to_str().unwrap()];
        let mut run = start_lock_run(&cluster, &["--ttl", "5s"], &child);
        wait_for_child_pid(&cluster, &file).await;
        send(run.id(), Signal::TSTP);
        assert_eq!(run.code().await, 7);
    }

    #[tokio::test]
    async fn without_a_quorum_the_child_is_stopped_before_the_next_grant() {
        let mut cluster = Cluster::start(3).await;
        let file = cluster.folder().join("pid");
        let child = ["sh", "-c", SLEEPER, "child", file.to_str().unwrap()];
        let mut run = start_lock_run(&cluster, &["--ttl", "3s"], &child);
        let pid = wait_for_child_pid(&cluster, &file).await;
        cluster.kill_all();
        assert_eq!(run.code().await, 80);
        assert!(!is_alive(pid), "the child outlived the lock");
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        let next = ["lock", "acquire", "a", "--owner", "next", "--wait", "60s", "-o", "json"];
        cluster.dsctl(&next).await.ok();
    }
}
