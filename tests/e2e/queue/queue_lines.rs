//! Partial success of `dsctl queue push`: it reports what was pushed, and a retry adds the rest.

use std::io::Write as _;
use std::process::Stdio;

use dsync_core::node::Role;
use dsync_harness::jobs::wait_for_ring;
use dsync_harness::process::node::shell_code;
use dsync_harness::process::redis::{Redis, RedisPlan};
use dsync_harness::process::redis_sets::replica_of;
use dsync_harness::process::{Cluster, Plan, Run, dsctl};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

async fn start() -> Cluster {
    Cluster::start_plan(Plan { size: 1, role: Some(Role::Queue), ..Plan::default() }).await
}

async fn run_queue(cluster: &Cluster, arguments: &[&str]) -> Run {
    cluster.dsctl(&[&["queue"], arguments, &["-o", "json"]].concat()).await
}

async fn run_queue_with_stdin(cluster: &Cluster, arguments: &[&str], input: &str) -> Run {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input.as_bytes()).unwrap();
    std::io::Seek::rewind(&mut file).unwrap();
    let all = [&["queue"], arguments, &["-o", "json"]].concat();
    let mut command = dsctl::command(&cluster.endpoints(), &all);
    command.stdin(Stdio::from(file));
    dsctl::run_command(command).await
}

async fn ready_count(cluster: &Cluster) -> u64 {
    run_queue(cluster, &["stats", "q"]).await.ok()["ready"].as_u64().unwrap()
}

fn expect_error(run: &Run, code: i32) -> Value {
    run.expect(code).json()["error"].clone()
}

fn string_field<'a>(error: &'a Value, field: &str) -> &'a str {
    error[field].as_str().unwrap()
}

const TWO_VALID_LINES: &str = "{\"payload\":\"one\"}\n{\"payload\":\"two\"}\n";

#[tokio::test]
async fn lines_before_an_invalid_one_are_pushed_and_not_duplicated_on_retry() {
    let cluster = start().await;
    let broken = run_queue_with_stdin(
        &cluster,
        &["push", "q", "--jsonl"],
        &format!("{TWO_VALID_LINES}oops\n"),
    )
    .await;
    let said = expect_error(&broken, 65);
    assert_eq!((&said["outcome"], &said["pushed"]), (&"done".into(), &2.into()), "{said:#}");
    let id = string_field(&said, "request_id");
    let hint = format!("repeat with --request-id {id}: lines already pushed are not duplicated");
    assert!(string_field(&said, "hint").contains(&hint), "{said:#}");
    let repaired = format!("{TWO_VALID_LINES}{{\"payload\":\"three\"}}\n");
    let again =
        run_queue_with_stdin(&cluster, &["push", "q", "--jsonl", "--request-id", id], &repaired)
            .await
            .ok();
    assert_eq!((&again["created"], &again["duplicates"]), (&1.into(), &2.into()));
    assert_eq!(ready_count(&cluster).await, 3);

    let first = expect_error(
        &run_queue_with_stdin(&cluster, &["push", "q", "--jsonl"], "oops\n").await,
        65,
    );
    assert_eq!((&first["outcome"], &first["pushed"]), (&"none".into(), &0.into()), "{first:#}");
    assert_eq!(string_field(&first, "request_id").len(), 32);
}

#[tokio::test]
async fn lines_are_pushed_until_the_queue_is_full() {
    let cluster = start().await;
    run_queue(&cluster, &["push", "q", "x", "--id", "x"]).await.ok();
    run_queue(&cluster, &["limit", "q", "--max-jobs", "1"]).await.ok();
    let none = expect_error(
        &run_queue_with_stdin(&cluster, &["push", "q", "--jsonl"], TWO_VALID_LINES).await,
        69,
    );
    assert!(
        string_field(&none, "message").contains("full: 1 job: 2 lines from line 1 on"),
        "{none:#}"
    );
    assert_eq!((&none["outcome"], &none["pushed"]), (&"none".into(), &0.into()), "{none:#}");
    run_queue(&cluster, &["limit", "q", "--max-jobs", "2"]).await.ok();
    let some = expect_error(
        &run_queue_with_stdin(&cluster, &["push", "q", "--jsonl"], TWO_VALID_LINES).await,
        69,
    );
    let message = string_field(&some, "message");
    assert!(message.ends_with("line 2 was refused; 1 job was pushed"), "{message}");
    assert_eq!((&some["outcome"], &some["pushed"]), (&"done".into(), &1.into()), "{some:#}");
    run_queue(&cluster, &["limit", "q", "--max-jobs", "0"]).await.ok();
    let id = string_field(&some, "request_id");
    let again = run_queue_with_stdin(
        &cluster,
        &["push", "q", "--jsonl", "--request-id", id],
        TWO_VALID_LINES,
    )
    .await
    .ok();
    // Both jobs count as created, because the first line gets the reply from the first attempt.
    assert_eq!((&again["created"], &again["duplicates"]), (&2.into(), &0.into()));
}

/// A request id is reused by accident when `DSCTL_REQUEST_ID` is left in the environment.
#[tokio::test]
async fn reusing_a_request_id_for_a_different_job_is_refused() {
    let cluster = start().await;
    let push = async |text| run_queue(&cluster, &["push", "q", text, "--request-id", "77"]).await;
    assert_eq!(push("alpha").await.ok()["status"], "created");
    assert_eq!(push("alpha").await.ok()["status"], "created", "the first answer");
    assert_eq!(push("beta").await.expect(73).json()["error"]["code"], "request_id_reused");
    assert_eq!(ready_count(&cluster).await, 1);
}

/// Simulates a program that writes the same line whenever there is work to do.
#[tokio::test]
async fn a_repeated_line_creates_a_new_job_once_its_id_is_free() {
    let cluster = start().await;
    run_queue(&cluster, &["limit", "q", "--dedup", "0"]).await.ok();
    let words = ["queue", "push", "q", "--jsonl", "-o", "json"];
    let mut command = dsctl::command(&cluster.endpoints(), &words);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    for _ in 0..3 {
        stdin.write_all(b"{\"id\":\"refresh\",\"payload\":\"x\"}\n").unwrap();
        run_queue(&cluster, &["pop", "q", "--wait", "60", "--ack"]).await.ok();
    }
    drop(stdin);
    let output = tokio::task::spawn_blocking(move || child.wait_with_output().unwrap()).await;
    let document: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    assert_eq!((&document["created"], &document["duplicates"]), (&3.into(), &0.into()));
}

#[tokio::test]
async fn the_end_of_a_push_by_sigint_reports_how_many_jobs_were_pushed() {
    let cluster = start().await;
    let words = ["queue", "push", "q", "--jsonl", "-o", "json"];
    let mut command = dsctl::command(&cluster.endpoints(), &words);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(TWO_VALID_LINES.as_bytes()).unwrap();
    cluster
        .wait_until("both jobs", async || {
            let run = run_queue(&cluster, &["stats", "q"]).await;
            (run.code == 0 && run.json()["ready"] == 2).then_some(())
        })
        .await;
    // Wait for the reply to the push, which may still be in flight.
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    let output = tokio::task::spawn_blocking(move || child.wait_with_output().unwrap()).await;
    let output = output.unwrap();
    drop(stdin);
    assert_eq!(shell_code(output.status), 130);
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    let said = &document["error"];
    assert_eq!((&said["outcome"], &said["pushed"]), (&"done".into(), &2.into()), "{said:#}");
    assert!(string_field(said, "message").contains("the preceding 2 jobs were pushed"), "{said:#}");
}

#[tokio::test]
async fn missing_queues_and_dead_letters_exit_66_and_are_listed() {
    let cluster = start().await;
    let none = expect_error(&run_queue(&cluster, &["peek", "nosuch"]).await, 66);
    assert!(string_field(&none, "message").contains("no queue nosuch"), "{none:#}");
    for id in ["a", "b"] {
        let push = ["push", "q", "x", "--id", id, "--max-attempts", "1"];
        run_queue(&cluster, &push).await.ok();
        let popped = run_queue(&cluster, &["pop", "q"]).await.ok();
        let receipt = popped["items"][0]["receipt"].as_str().unwrap();
        run_queue(&cluster, &["nack", "q", receipt]).await.ok();
    }
    let dead = run_queue(&cluster, &["dlq", "list", "q"]).await.ok();
    assert_eq!(dead["items"][0]["cause"], "failed 1 time");
    // Peeking succeeds on a queue that exists but has no ready jobs.
    run_queue(&cluster, &["peek", "q"]).await.ok();
    let some =
        expect_error(&run_queue(&cluster, &["dlq", "redrive", "q", "a", "j1", "zz"]).await, 66);
    assert_eq!(string_field(&some, "message"), "q: a was redriven; j1, zz are not dead letters");
    assert_eq!(some["outcome"], "done");
}

#[tokio::test]
async fn queue_ring_prints_one_jsonl_document_per_node() {
    let cluster = start().await;
    let ring = run_queue(&cluster, &["ring"]).await.ok();
    assert_eq!(ring["items"], ring["members"]);
    let lines = cluster.dsctl(&["queue", "ring", "-o", "jsonl"]).await;
    let nodes: Vec<Value> =
        lines.expect(0).stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(nodes.len(), 1);
    assert_eq!(
        (&nodes[0]["kind"], &nodes[0]["node"]),
        (&"QueueRingMember".into(), &"node-queue-1".into())
    );
}

#[tokio::test]
async fn stats_watch_shows_rates_from_the_second_sample() {
    let cluster = start().await;
    run_queue(&cluster, &["push", "q", "x"]).await.ok();
    let words = ["queue", "stats", "q", "--watch", "--interval", "200ms", "-o", "json"];
    let mut command = dsctl::command(&cluster.endpoints(), &words);
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    let stdout = child.stdout.take().unwrap();
    let reading = tokio::task::spawn_blocking(move || {
        use std::io::BufRead as _;
        let lines = std::io::BufReader::new(stdout).lines();
        lines.take(3).map(|line| serde_json::from_str(&line.unwrap()).unwrap()).collect()
    });
    let looks: Vec<Value> = reading.await.unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(looks[0]["pushed_per_s"], Value::Null);
    for look in &looks[1..] {
        assert_eq!((&look["pushed_per_s"], &look["acked_per_s"]), (&0.0.into(), &0.0.into()));
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn unmet_durability_exits_69_but_the_jobs_are_stored() {
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
        let plan = Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() };
        let mut cluster = Cluster::prepare(plan);
        cluster.spawn_all().await;
        wait_for_ring(&cluster, 1).await;
        let replica = Redis::start(replica_of(redis.port())).await;
        // The node only notices the replica at its next periodic check.
        cluster
            .wait_until("a push that a replica has", async || {
                let run =
                    run_queue(&cluster, &["push", "seen", "x", "--durability", "replica"]).await;
                (run.code == 0).then(|| assert_eq!(run.json()["durability"], "replica"))
            })
            .await;
        replica.suspend();
        let one = run_queue(&cluster, &["push", "q", "x", "--durability", "replica"]).await;
        let document = one.expect(69).json();
        assert_eq!(
            (&document["kind"], &document["status"]),
            (&"QueuePush".into(), &"created".into())
        );
        let reached = string_field(&document, "durability").to_owned();
        let note = format!("--durability replica was not reached, only {reached}");
        assert!(one.stderr.contains(&note), "{one}");
        assert!(one.stderr.contains("the request was carried out"), "{one}");
        let words = ["push", "q", "--jsonl", "--durability", "replica"];
        let many = run_queue_with_stdin(&cluster, &words, TWO_VALID_LINES).await;
        assert_eq!(many.expect(69).json()["pushed"], 2);
        assert!(many.stderr.contains("--durability replica was not reached"), "{many}");
        assert_eq!(ready_count(&cluster).await, 3);
        run_queue(&cluster, &["push", "q", "x", "--durability", "memory"]).await.ok();
        replica.resume();
        // A retry with the same request id waits for the replica again.
        let id = one.stderr.split("--request-id ").nth(1).unwrap().split(' ').next().unwrap();
        let words = ["push", "q", "x", "--durability", "replica", "--request-id", id];
        let again = cluster
            .wait_until("the replica to be back", async || {
                let run = run_queue(&cluster, &words).await;
                (run.code == 0).then(|| run.json())
            })
            .await;
        assert_eq!(again["status"], "created", "it was by the first one");
    }

    /// `--at` is an absolute time, so a slow input must not postpone the job.
    #[tokio::test]
    async fn slow_input_does_not_postpone_an_absolute_due_time() {
        let cluster = start().await;
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let at = (now + 2).to_string();
        for (arguments, input) in
            [(&["push", "q"][..], "late"), (&["push", "q", "--jsonl"], TWO_VALID_LINES)]
        {
            let mut slow = std::process::Command::new("sh");
            slow.args(["-c", "sleep 3; printf %s \"$0\"", input]).stdout(Stdio::piped());
            let mut slow = slow.spawn().unwrap();
            let all = [&["queue"], arguments, &["--at", &at, "-o", "json"]].concat();
            let mut command = dsctl::command(&cluster.endpoints(), &all);
            command.stdin(Stdio::from(slow.stdout.take().unwrap()));
            dsctl::run_command(command).await.expect(0);
            slow.wait().unwrap();
            let stats = run_queue(&cluster, &["stats", "q"]).await.ok();
            assert_eq!(stats["delayed"], 0, "{stats:#}");
        }
        assert_eq!(ready_count(&cluster).await, 3);
    }
}
