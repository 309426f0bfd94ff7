//! `dsctl queue export` and `import`, on both stores and between them.

use std::cell::Cell;
use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::queue;
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, Run, binaries, dsctl};
use serde_json::{Value, json};

pub(super) async fn start_on_raft() -> Cluster {
    Cluster::start_plan(Plan { size: 1, role: Some(Role::Queue), ..Plan::default() }).await
}

pub(super) async fn start_on_redis(redis: &Redis) -> Cluster {
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let plan = Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.spawn_all().await;
    let answers = async || (run_queue(&cluster, "list").await.code == 0).then_some(());
    cluster.wait_until("the first answer", answers).await;
    cluster
}

/// Runs `dsctl queue … -o json`. Within an argument, `~` stands for a space.
pub(super) async fn run_queue(cluster: &Cluster, line: &str) -> Run {
    let words: Vec<_> = line.split(' ').map(|word| word.replace('~', " ")).collect();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    cluster.dsctl(&[&["queue"], &words[..], &["-o", "json"]].concat()).await
}

pub(super) fn file_path(cluster: &Cluster, name: &str) -> String {
    cluster.folder().join(name).to_str().unwrap().to_owned()
}

fn write_jsonl(cluster: &Cluster, name: &str, lines: &[Value]) -> String {
    let path = file_path(cluster, name);
    let lines = lines.iter().map(|line| format!("{line}\n"));
    fs::write(&path, lines.collect::<Vec<_>>().concat()).unwrap();
    path
}

fn parse_jsonl(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Pops the next job, checks that its id is `id`, and returns its receipt.
async fn pop(cluster: &Cluster, id: &str) -> String {
    let job = run_queue(cluster, "pop q --lease 1h").await.ok()["items"][0].clone();
    assert_eq!(job["id"], id);
    job["receipt"].as_str().unwrap().to_owned()
}

/// Adds jobs to `q` that were already delivered: rejected, retried, cancelled and still running.
async fn add_delivered_jobs(cluster: &Cluster) {
    let run = async |line: &str| run_queue(cluster, line).await.ok();
    run("push q x --id dead --ttl 9h").await;
    run(&format!("reject q {} --error broken", pop(cluster, "dead").await)).await;
    run("push q x --id retried --group g").await;
    run(&format!("nack q {} --error no~route --delay 5h", pop(cluster, "retried").await)).await;
    run("push q x --id cancelled").await;
    pop(cluster, "cancelled").await;
    run("job cancel q cancelled").await;
    run("push q x --id running --group h --time-limit 1h --retention 1d").await;
    pop(cluster, "running").await;
    run("push q next --id running --if-exists again --delay 1m").await;
}

/// Fills the queue `q` with every kind of job, setting, limit and schedule.
pub(super) async fn populate_queue(cluster: &Cluster) {
    let run = async |line: &str| run_queue(cluster, line).await.ok();
    run("create q --lease 2m --max-attempts 7 --backoff 3s --retention 2h").await;
    run("limit q --max-per-group 1 --dedup 5m --max-in-flight 50").await;
    add_delivered_jobs(cluster).await;
    let mut jobs = vec![
        json!({"id": "large", "payload": "ü".repeat(256 * 1024)}),
        json!({"id": "bytes", "payload_base64": "AP8=", "priority": 9, "headers": {"k": "v"}}),
        json!({"id": "own", "payload": "", "max_attempts": 0, "backoff": "2h", "ttl": "3h"}),
        json!({"id": "g-2", "payload": "x", "group": "g"}),
        json!({"id": "g-3", "payload": "x", "group": "g", "priority": 9}),
        json!({"id": "h-2", "payload": "x", "group": "h"}),
        json!({"id": "instant", "payload": "x", "at": "2033-01-01T00:00:00Z"}),
    ];
    jobs.extend((0..1_200).map(|at| json!({"id": format!("r{at}"), "payload": at})));
    jobs.extend(
        (0..1_200).map(|at| json!({"id": format!("d{at}"), "payload": "", "delay": "400d"})),
    );
    run(&format!("push q {} --jsonl", write_jsonl(cluster, "jobs", &jobs))).await;
    run("cron add q yearly 0~3~1~1~* --tz Europe/Berlin --missed all --group g report").await;
    run("cron add q idle --every 300d --max-attempts 2 --header k=v tick").await;
    run("cron pause q idle").await;
    run("limit q --max-jobs 3 --overflow drop-oldest --rate 1/10s").await;
    run("pause q --reason moving").await;
}

/// Exports `q`, and returns the file's path and lines. Remaining delays and TTLs are rounded up to
/// hours, so that exports made at different times compare equal.
pub(super) async fn export(cluster: &Cluster, name: &str) -> (String, Vec<Value>) {
    let path = file_path(cluster, name);
    let summary = run_queue(cluster, &format!("export q {path}")).await.ok();
    let told = ["jobs", "schedules", "changed"].map(|field| summary[field].clone());
    assert_eq!(told, [json!(2_411), json!(2), json!(false)]);
    let mut lines = parse_jsonl(&fs::read_to_string(&path).unwrap());
    let cluster_id = lines[0]["export"].as_object_mut().unwrap().remove("cluster");
    assert!(cluster_id.is_some(), "both stores have an id");
    for (name, value) in lines.iter_mut().flat_map(|line| line.as_object_mut().unwrap()) {
        if name == "delay_ms" || name == "ttl_ms" {
            *value = format!("{}h", value.as_u64().unwrap().div_ceil(3_600_000)).into();
        }
    }
    (path, lines)
}

/// Checks the lines against `populate_queue`, so that two incomplete exports cannot pass as equal.
pub(super) fn assert_export_is_complete(lines: &[Value]) {
    let expected = [
        ("running", json!({"attempts": 0, "group": "h", "time_limit_ms": 3_600_000})),
        ("running", json!({"retention_ms": 86_400_000, "max_attempts": 7, "backoff_ms": 3_000})),
        ("retried", json!({"attempts": 1, "errors": ["no route"], "delay_ms": "5h"})),
        ("dead", json!({"errors": ["broken"], "ttl_ms": "9h", "cause": "rejected"})),
        ("bytes", json!({"payload_base64": "AP8=", "priority": 9, "headers": {"k": "v"}})),
        ("own", json!({"max_attempts": 0, "backoff_ms": 7_200_000, "ttl_ms": "3h"})),
        ("own", json!({"redrive_ttl_ms": 10_800_000})),
        ("instant", json!({"at_ms": 1_988_150_400_000_u64})),
        ("large", json!({"payload": "ü".repeat(256 * 1024)})),
    ];
    for (id, fields) in expected {
        let line = lines.iter().find(|line| line["id"] == id).unwrap();
        for (name, value) in fields.as_object().unwrap() {
            assert!(line[name] == *value, "{name} of {id} is {:.80}", line[name].to_string());
        }
    }
    let next = &lines[lines.iter().position(|line| line["id"] == "running").unwrap() + 1];
    assert_eq!((&next["if_exists"], &next["payload"]), (&json!("again"), &json!("next")));
    let head = &lines[0]["export"];
    assert_eq!((&head["paused"], &head["limits"]["max_jobs"]), (&json!("moving"), &json!(3)));
    assert_eq!(head["settings"]["rate_per_ms"], 10_000);
    let [idle, yearly, _] = lines.last_chunk().unwrap().each_ref().map(|line| &line["schedule"]);
    assert_eq!((&idle["paused"], &idle["job"]["max_attempts"]), (&json!(true), &json!(2)));
    assert!(yearly["next_ms"].is_u64() && yearly["job"]["max_attempts"].is_null(), "{yearly}");
}

/// Returns the lines in an order that is stable across imports. The leased job is imported as ready
/// and then sorts after the higher-priority job `bytes`, so `bytes` is moved to the front.
fn normalize_order(lines: &[Value]) -> Vec<String> {
    let (mut moved, others): (Vec<_>, Vec<_>) =
        lines.iter().partition(|line| line["id"] == "bytes");
    moved.extend(others);
    moved.into_iter().map(Value::to_string).collect()
}

async fn assert_export_round_trips(from: &Cluster, to: &Cluster) {
    populate_queue(from).await;
    let (path, lines) = export(from, "first").await;
    assert_export_is_complete(&lines);
    // The follow-up job (`--if-exists again`) replaces itself, so each import counts it as created.
    for (name, created) in [("second", 2_411), ("third", 1)] {
        let summary = run_queue(to, &format!("import q {path}")).await.ok();
        assert_eq!(summary["created"], created, "{summary}");
        let again = export(to, name).await.1;
        for (one, other) in normalize_order(&lines).iter().zip(normalize_order(&again)) {
            assert!(*one == other, "{one:.400} became {other:.400}");
        }
    }
    let shown = run_queue(to, "show q").await.ok();
    assert_eq!((&shown["waiting_for_group"], &shown["dead"]), (&json!(3), &json!(1)));
    run_queue(to, "audit q").await.ok();
}

#[tokio::test]
async fn a_queue_moves_from_raft_to_redis() {
    let redis = Redis::start(RedisPlan::default()).await;
    assert_export_round_trips(&start_on_raft().await, &start_on_redis(&redis).await).await;
}

#[tokio::test]
async fn a_queue_moves_from_redis_to_raft() {
    let redis = Redis::start(RedisPlan::default()).await;
    assert_export_round_trips(&start_on_redis(&redis).await, &start_on_raft().await).await;
}

/// Runs `dsctl` in a terminal provided by util-linux `script`, types `answer`, and returns the exit
/// code.
fn run_at_terminal(cluster: &Cluster, words: &str, answer: &str) -> Option<i32> {
    let program = binaries::dsctl();
    let endpoints = cluster.endpoints();
    let inner = format!("{} -e {endpoints} --timeout 60s {words}", program.display());
    let mut script = Command::new("script");
    script.args(["-qec", &inner, "/dev/null"]).env_clear();
    script
        .env("PATH", binaries::search_path())
        .env("SHELL", "/bin/sh")
        .env("HOME", cluster.folder());
    let mut script = script.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    // Keep stdin open until the end, or `script` would send EOF before the prompt appears.
    let mut keys = script.stdin.take().unwrap();
    writeln!(keys, "{answer}").unwrap();
    script.wait().unwrap().code()
}

#[tokio::test]
async fn export_asks_before_overwriting_and_import_detects_truncation() {
    let cluster = start_on_raft().await;
    let run = async |line: String| run_queue(&cluster, &line).await;
    let old = [json!({"id": "a", "payload": "x", "priority": 0, "max_attempts": 5})];
    let path = write_jsonl(&cluster, "old", &old);
    assert_eq!(run(format!("import q {path}")).await.ok()["created"], 1);
    run("limit q --max-jobs 1".to_owned()).await.ok();
    run(format!("export none {path}")).await.expect(66);
    assert_eq!(run_at_terminal(&cluster, &format!("queue export q {path}"), "n"), Some(64));
    run(format!("export q {path}")).await.expect(64);
    assert_eq!(parse_jsonl(&fs::read_to_string(&path).unwrap()), old);
    run(format!("export q {path} --yes")).await.ok();
    assert_eq!(run_at_terminal(&cluster, &format!("queue export q {path}"), "n"), Some(64));
    run(format!("export q {path}")).await.ok();
    assert_eq!(run(format!("push jobs @{path} --jsonl")).await.ok()["created"], 1);

    let mut lines = parse_jsonl(&fs::read_to_string(&path).unwrap());
    let cut = run(format!("import cut {}", write_jsonl(&cluster, "cut", &lines[..2]))).await;
    assert!(cut.expect(65).stderr.contains("is truncated"), "{cut}");
    let shown = run("show cut".to_owned()).await.ok();
    assert_eq!((&shown["ready"], &shown["limits"]["max_jobs"]), (&json!(1), &json!(1)));
    lines[0]["export"]["version"] = 2.into();
    let later = run(format!("import later {}", write_jsonl(&cluster, "later", &lines))).await;
    assert!(later.expect(65).stdout.contains("version 2"), "{later}");
}

#[tokio::test]
async fn export_warns_if_the_queue_changes_while_it_runs() {
    let cluster = start_on_raft().await;
    let job = [json!({"payload": "x".repeat(400_000)})];
    run_queue(&cluster, &format!("push q --file {} --jsonl", write_jsonl(&cluster, "job", &job)))
        .await
        .ok();
    let words = ["queue", "export", "q"];
    let mut export = dsctl::command(&cluster.endpoints(), &words);
    let mut export = export.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // After its first byte the export has started, and it cannot finish until the pipe is drained.
    export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    run_queue(&cluster, "push q late").await.ok();
    let ended = export.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && said.contains("has changed during the export"), "{said}");
}

#[tokio::test]
async fn export_includes_every_job_despite_concurrent_pops_and_releases() {
    let redis = Redis::start(RedisPlan::default()).await;
    for cluster in [start_on_raft().await, start_on_redis(&redis).await] {
        let user = QueueTestClient::new(cluster.client("user"), "q");
        for thousand in 0..10 {
            user.create((0..1_000).map(|at| job(&(thousand * 1_000 + at).to_string(), ""))).await;
        }
        let path = file_path(&cluster, "all");
        let is_over = Cell::new(false);
        let export = async {
            run_queue(&cluster, &format!("export q {path}")).await.ok();
            is_over.set(true);
        };
        // The jobs keep changing state and position, but none leaves the queue.
        let work = async {
            while !is_over.get() {
                let receipts =
                    receipts(&user.pop(100, Duration::from_secs(600), Duration::ZERO).await);
                user.settle(queue::Command::release(receipts, 1)).await;
            }
        };
        tokio::join!(export, work);
        let lines = parse_jsonl(&fs::read_to_string(path).unwrap());
        let mut ids: Vec<u32> =
            lines.iter().filter_map(|line| line["id"].as_str()?.parse().ok()).collect();
        ids.sort_unstable();
        assert!(ids.iter().copied().eq(0..10_000), "{} jobs", ids.len());
    }
}

#[tokio::test]
async fn an_import_keeps_the_order_of_jobs_that_joined_their_group_late() {
    let redis = Redis::start(RedisPlan::default()).await;
    for cluster in [start_on_raft().await, start_on_redis(&redis).await] {
        let run = async |line: &str| run_queue(&cluster, line).await.ok();
        run("limit q --max-per-group 0").await;
        run("push q x --id redriven --group g").await;
        run(&format!("reject q {}", pop(&cluster, "redriven").await)).await;
        run("push q x --id delayed --group g --delay 1h").await;
        run("push q x --id first --group g").await;
        run("push q x --id plain").await;
        run("job reschedule q delayed --delay 0s").await;
        run("dlq redrive q redriven").await;
        run("push q x --id urgent --group g --priority 9").await;
        run("push q x --id last").await;
        let path = file_path(&cluster, "jobs");
        run(&format!("export q {path} --dead")).await;

        let delivered = async |queue: &str| {
            let user = QueueTestClient::new(cluster.client("user"), queue);
            let mut all = Vec::new();
            while let [job] = &user.pop(1, Duration::from_secs(600), Duration::ZERO).await[..] {
                all.push(job.receipt.id.to_string());
                user.ack(vec![job.receipt.clone()]).await;
            }
            all.join(" ")
        };
        for queue in ["copy", "copy", "limited"] {
            run(&format!("import {queue} {path}")).await;
        }
        assert_eq!(delivered("copy").await, "urgent first plain delayed redriven last");
        // A limit of 1 runs the group in the order of its pushes, which must have survived too.
        run("limit q --max-per-group 1").await;
        run("limit limited --max-per-group 1").await;
        assert_eq!(delivered("limited").await, delivered("q").await);
    }
}

#[tokio::test]
async fn redrive_after_an_import_restores_the_full_ttl() {
    let cluster = start_on_raft().await;
    let line = [json!({"id": "a", "payload": "", "ttl_ms": 1, "redrive_ttl_ms": 3_600_000})];
    run_queue(&cluster, &format!("import q {}", write_jsonl(&cluster, "job", &line))).await.ok();
    let is_dead = async || (run_queue(&cluster, "show q").await.ok()["dead"] == 1).then_some(());
    cluster.wait_until("its death", is_dead).await;
    run_queue(&cluster, "dlq redrive q a").await.ok();
    pop(&cluster, "a").await;
}
