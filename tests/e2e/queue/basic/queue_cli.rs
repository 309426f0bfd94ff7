//! `dsctl queue` against real nodes: the JSON output and exit codes that scripts rely on.

use std::io::Write as _;
use std::process::Stdio;

use dsync_core::node::Role;
use dsync_harness::process::shape::{self, Is};
use dsync_harness::process::{Cluster, Plan, Run, dsctl};
use serde_json::Value;

async fn start() -> Cluster {
    Cluster::start_plan(Plan { role: Some(Role::Queue), ..Plan::default() }).await
}

/// Runs `dsctl queue … -o json`.
async fn run_queue(cluster: &Cluster, arguments: &[&str]) -> Run {
    let mut all = vec!["queue"];
    // Arguments after `--` belong to the worker's command, so `-o json` must come before them.
    let end = arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len());
    all.extend(&arguments[..end]);
    all.extend(["-o", "json"]);
    all.extend(&arguments[end..]);
    cluster.dsctl(&all).await
}

/// Runs `dsctl queue … -o json` with `input` on stdin.
async fn run_queue_with_stdin(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> Run {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).unwrap();
    std::io::Seek::rewind(&mut file).unwrap();
    let all = [&["queue"], arguments, &["-o", "json"]].concat();
    let mut command = dsctl::command(&cluster.endpoints(), &all);
    command.stdin(Stdio::from(file));
    dsctl::run_command(command).await
}

/// Returns the `items` array of a JSON document.
fn items(document: &Value) -> Vec<Value> {
    shape::field(document, "/items", Is::List).as_array().unwrap().clone()
}

async fn pop(cluster: &Cluster, name: &str) -> Value {
    items(&run_queue(cluster, &["pop", name]).await.ok()).remove(0)
}

async fn pop_receipt(cluster: &Cluster, name: &str) -> String {
    pop(cluster, name).await["receipt"].as_str().unwrap().to_owned()
}

async fn assert_fails(cluster: &Cluster, arguments: &[&str], code: i32, text: &str) {
    let run = run_queue(cluster, arguments).await;
    let document = run.expect(code).json();
    shape::assert_error_document(&document, code);
    let message = document["error"]["message"].as_str().unwrap();
    assert!(message.contains(text), "{arguments:?}: {message}");
}

#[tokio::test]
async fn push_pop_and_ack_print_the_documented_fields() {
    let cluster = start().await;
    let pushing = ["push", "mails", "hello", "--id", "a", "--priority", "5", "--header", "lang=en"];
    let pushed = run_queue(&cluster, &pushing).await.ok();
    let fields =
        [("/queue", Is::Text), ("/id", Is::Text), ("/status", Is::Text), ("/durability", Is::Text)];
    shape::assert_document(&pushed, "", &fields);
    assert_eq!((&pushed["status"], &pushed["durability"]), (&"created".into(), &"quorum".into()));
    let again = run_queue(&cluster, &pushing).await.ok();
    assert_eq!((&again["status"], &again["state"]), (&"duplicate".into(), &"ready".into()));

    let stats = run_queue(&cluster, &["stats", "mails"]).await.ok();
    let fields = [
        ("/queue", Is::Text),
        ("/ready", Is::Number),
        ("/delayed", Is::Number),
        ("/leased", Is::Number),
        ("/dead", Is::Number),
        ("/oldest_ms", Is::MsOrNull),
        ("/owner", Is::Text),
        ("/store", Is::Text),
    ];
    shape::assert_document(&stats, "", &fields);
    assert_eq!((&stats["ready"], &stats["store"]), (&1.into(), &"raft".into()));

    let popped = run_queue(&cluster, &["pop", "mails", "-n", "5", "--lease", "20s"]).await.ok();
    let fields = [
        ("/items/0/id", Is::Text),
        ("/items/0/receipt", Is::Text),
        ("/items/0/payload", Is::Text),
        ("/items/0/priority", Is::Number),
        ("/items/0/attempt", Is::Number),
        ("/items/0/lease_ms", Is::Number),
        ("/items/0/headers", Is::Object),
    ];
    shape::assert_document(&popped, "", &fields);
    let job = &items(&popped)[0];
    assert_eq!((&job["payload"], &job["headers"]["lang"]), (&"hello".into(), &"en".into()));
    assert_eq!((&job["attempt"], &job["lease_ms"]), (&1.into(), &20_000.into()));
    let receipt = job["receipt"].as_str().unwrap();

    run_queue(&cluster, &["extend", "mails", receipt, "--lease", "1m"]).await.ok();
    let acked = run_queue(&cluster, &["ack", "mails", receipt]).await.ok();
    assert_eq!(items(&acked)[0]["result"], "done");
    // Repeating the ack is harmless, but any other use of the receipt fails as stale.
    run_queue(&cluster, &["ack", "mails", receipt]).await.ok();
    assert_fails(&cluster, &["release", "mails", receipt], 73, receipt).await;
    let twice = run_queue(&cluster, &pushing).await.ok();
    assert_eq!((&twice["status"], &twice["state"]), (&"duplicate".into(), &"done".into()));
    assert_fails(&cluster, &["pop", "mails"], 66, "no available job").await;
}

#[tokio::test]
async fn binary_payloads_round_trip_and_oversized_payloads_exit_65() {
    let cluster = start().await;
    run_queue_with_stdin(&cluster, &["push", "q", "-"], &[0, 255, 128]).await.ok();
    let job = pop(&cluster, "q").await;
    assert_eq!((&job["payload_base64"], &job["payload"]), (&"AP+A".into(), &Value::Null));
    let largest = vec![b'x'; 512 * 1024];
    run_queue_with_stdin(&cluster, &["push", "q"], &largest).await.ok();
    let job = pop(&cluster, "q").await;
    assert_eq!(job["payload"].as_str().map(str::len), Some(largest.len()));
    let larger =
        run_queue_with_stdin(&cluster, &["push", "q"], &[&largest[..], b"x"].concat()).await;
    let message = larger.expect(65).json()["error"]["message"].clone();
    let message = message.as_str().unwrap();
    assert!(message.contains("524289") && message.contains("524288"), "{message}");
}

#[tokio::test]
async fn ack_reports_stale_receipts_and_still_acks_valid_ones() {
    let cluster = start().await;
    for id in ["a", "b"] {
        run_queue(&cluster, &["push", "q", "x", "--id", id]).await.ok();
    }
    let popped = items(&run_queue(&cluster, &["pop", "q", "-n", "2"]).await.ok());
    let good: Vec<_> = popped.iter().map(|job| job["receipt"].as_str().unwrap()).collect();
    assert_fails(&cluster, &["ack", "q", good[0], "a:999", "nope:1", good[1]], 73, "a:999, nope:1")
        .await;
    let stats = run_queue(&cluster, &["stats", "q"]).await.ok();
    assert_eq!((&stats["leased"], &stats["totals"]["acked"]), (&0.into(), &2.into()));
}

#[tokio::test]
async fn failed_jobs_are_retried_or_moved_to_dead_letters() {
    let cluster = start().await;
    run_queue(&cluster, &["push", "q", "x", "--id", "a", "--max-attempts", "2"]).await.ok();
    let first = pop_receipt(&cluster, "q").await;
    let nack = ["nack", "q", &first, "--delay", "0", "--error", "first"];
    assert_eq!(items(&run_queue(&cluster, &nack).await.ok())[0]["result"], "done");
    let again = pop(&cluster, "q").await;
    assert_eq!((&again["attempt"], &again["last_error"]), (&2.into(), &"first".into()));
    let second = again["receipt"].as_str().unwrap();
    let nack = ["nack", "q", second, "--error", "second"];
    assert_eq!(items(&run_queue(&cluster, &nack).await.ok())[0]["result"], "dead");

    let dead = run_queue(&cluster, &["dlq", "list", "q"]).await.ok();
    let dead = &items(&dead)[0];
    assert_eq!((&dead["id"], &dead["state"]), (&"a".into(), &"dead".into()));
    let shown = run_queue(&cluster, &["dlq", "show", "q", "a"]).await.ok();
    assert_eq!(shown["errors"], Value::from(vec!["first", "second"]));
    assert_fails(&cluster, &["dlq", "redrive", "q", "nope"], 66, "nope").await;
    let redriven = run_queue(&cluster, &["dlq", "redrive", "q", "a"]).await.ok();
    assert_eq!(redriven["jobs"], 1);
    assert_fails(&cluster, &["dlq", "show", "q", "a"], 66, "ready").await;

    let third = pop_receipt(&cluster, "q").await;
    run_queue(&cluster, &["release", "q", &third]).await.ok();
    let fourth = pop(&cluster, "q").await;
    assert_eq!(fourth["attempt"], 1, "a release does not count");
    let fourth = fourth["receipt"].as_str().unwrap();
    run_queue(&cluster, &["reject", "q", fourth, "--error", "bad"]).await.ok();
    let purged = run_queue(&cluster, &["dlq", "purge", "q", "--all"]).await.ok();
    assert_eq!(purged["jobs"], 1);
    assert_fails(&cluster, &["peek", "q", "--id", "a"], 66, "no job a").await;
}

#[tokio::test]
async fn queues_can_be_inspected_paused_limited_purged_and_deleted() {
    let cluster = start().await;
    assert_fails(&cluster, &["show", "nope"], 66, "nope").await;
    assert_fails(&cluster, &["audit", "nope"], 66, "nope").await;
    assert!(items(&run_queue(&cluster, &["list"]).await.ok()).is_empty());
    run_queue(&cluster, &["push", "mail/a", "x", "--id", "one"]).await.ok();
    run_queue(&cluster, &["push", "mail/a", "y", "--id", "two", "--delay", "1h"]).await.ok();
    run_queue(&cluster, &["push", "other", "z"]).await.ok();
    let listed = items(&run_queue(&cluster, &["list", "--prefix", "mail/"]).await.ok());
    assert_eq!((listed.len(), &listed[0]["delayed"]), (1, &1.into()));
    let peeked = items(&run_queue(&cluster, &["peek", "mail/a"]).await.ok());
    assert_eq!((peeked.len(), &peeked[0]["payload"]), (1, &"x".into()));
    let delayed = items(&run_queue(&cluster, &["peek", "mail/a", "--state", "delayed"]).await.ok());
    assert!(delayed[0]["due_ms"].as_u64().unwrap() > 3_500_000);

    run_queue(&cluster, &["pause", "mail/a", "--reason", "maintenance"]).await.ok();
    assert_fails(&cluster, &["pop", "mail/a"], 66, "paused: maintenance").await;
    let shown = run_queue(&cluster, &["show", "mail/a"]).await.ok();
    assert_eq!(shown["paused"], "maintenance");
    let waiting = run_queue(&cluster, &["pop", "mail/a", "--wait", "60s", "--ack"]);
    let resuming = run_queue(&cluster, &["resume", "mail/a"]);
    let (waited, resumed) = tokio::join!(waiting, resuming);
    resumed.ok();
    assert_eq!(items(&waited.ok())[0]["id"], "one");

    run_queue(&cluster, &["limit", "mail/a", "--max-jobs", "1", "--dedup", "5s"]).await.ok();
    assert_fails(&cluster, &["push", "mail/a", "x"], 69, "full: 1 job").await;
    let limits = run_queue(&cluster, &["limit", "mail/a", "--rate", "7"]).await.ok();
    assert_eq!(
        (&limits["limits"]["max_jobs"], &limits["limits"]["dedup_ms"]),
        (&1.into(), &5_000.into())
    );

    assert_fails(&cluster, &["purge", "mail/a", "--confirm", "mail"], 64, "mail/a").await;
    let purged = run_queue(&cluster, &["purge", "mail/a", "--confirm", "mail/a"]).await.ok();
    assert_eq!(purged["jobs"], 1);
    let audit = run_queue(&cluster, &["audit", "mail/a"]).await.ok();
    assert_eq!(audit["verdict"], "healthy");
    let ring = run_queue(&cluster, &["ring", "--key", "mail/a"]).await.ok();
    assert_eq!(
        (&ring["store"], ring["members"].as_array().map(Vec::len)),
        (&"raft".into(), Some(3))
    );
    shape::assert_document(&ring, "", &[("/owner", Is::Text), ("/partition", Is::Number)]);
    assert_fails(&cluster, &["delete", "mail/a", "--confirm", "mail"], 64, "mail/a").await;
    run_queue(&cluster, &["delete", "mail/a", "--confirm", "mail/a"]).await.ok();
    assert_fails(&cluster, &["show", "mail/a"], 66, "there is no queue").await;
}

#[tokio::test]
async fn invalid_arguments_exit_64_and_name_the_value() {
    let cluster = start().await;
    for (arguments, text) in [
        (&["push", "q", "x", "--priority", "10"][..], "10"),
        (&["push", "q", "x", "--delay", "-1s"], "-1s"),
        (&["push", "q", "x", "--ttl", "0"], "0"),
        (&["push", "q", "x", "--header", "lang"], "lang"),
        (&["push", "q", "x", "--header", "a=1", "--header", "a=2"], "a"),
        (&["push", "", "x"], ""),
        (&["pop", "q", "--lease", "1ms"], "1ms"),
        (&["ack", "q", "order-17"], "order-17"),
        (&["push", "q", "x", "--priority", "-1"], "-1"),
        (&["dlq", "purge", "q"], "no dead letter was given"),
    ] {
        assert_fails(&cluster, arguments, 64, text).await;
    }
    assert_fails(&cluster, &["push", "q", "--file", "/nonexistent"], 66, "/nonexistent").await;
    assert!(items(&run_queue(&cluster, &["list"]).await.ok()).is_empty(), "nothing was pushed");
}

#[tokio::test]
async fn jsonl_push_stops_at_the_first_invalid_line() {
    let cluster = start().await;
    let lines = (1..=2_500).map(|at| format!("{{\"payload\":\"job {at}\",\"id\":\"j{at}\"}}\n"));
    let mut lines = lines.collect::<Vec<_>>().concat();
    let all =
        run_queue_with_stdin(&cluster, &["push", "q", "--jsonl"], lines.as_bytes()).await.ok();
    assert_eq!((&all["pushed"], &all["created"]), (&2_500.into(), &2_500.into()));
    lines.push_str("\n{\"payload\":\"late\"}\n{\"payload\": \n{\"payload\":\"never\"}\n");
    let broken = run_queue_with_stdin(&cluster, &["push", "q", "--jsonl"], lines.as_bytes()).await;
    let document = broken.expect(65).json();
    shape::assert_error_document(&document, 65);
    let message = document["error"]["message"].as_str().unwrap();
    assert!(message.contains("line 2503") && message.contains("2501 jobs"), "{message}");
    let stats = run_queue(&cluster, &["stats", "q"]).await.ok();
    assert_eq!((&stats["ready"], &stats["totals"]["duplicates"]), (&2_501.into(), &2_500.into()));
    let first = pop(&cluster, "q").await;
    assert_eq!(first["payload"], "job 1", "in order");
}

#[tokio::test]
async fn exported_jobs_can_be_imported() {
    let cluster = start().await;
    let lines = concat!(
        "{\"payload\":\"text\",\"id\":\"a\",\"priority\":2,\"headers\":{\"k\":\"v\"},\"max_attempts\":9}\n",
        "{\"payload_base64\":\"AP8=\",\"id\":\"b\"}\n",
        "{\"payload\":\"later\",\"id\":\"c\",\"delay_ms\":3600000}\n",
    );
    run_queue_with_stdin(&cluster, &["push", "from", "--jsonl"], lines.as_bytes()).await.ok();
    let file = cluster.folder().join("from.jsonl");
    let path = file.to_str().unwrap();
    let exported = run_queue(&cluster, &["export", "from", path]).await.ok();
    assert_eq!(exported["jobs"], 3);
    let stats = run_queue(&cluster, &["stats", "from"]).await.ok();
    assert_eq!((&stats["ready"], &stats["delayed"]), (&2.into(), &1.into()), "nothing was taken");
    let imported = run_queue(&cluster, &["import", "to", path]).await.ok();
    assert_eq!(imported["created"], 3);
    // Importing the same file again creates no duplicate jobs.
    let again = run_queue(&cluster, &["import", "to", path]).await.ok();
    assert_eq!((&again["created"], &again["duplicates"]), (&0.into(), &3.into()));
    let jobs = items(&run_queue(&cluster, &["pop", "to", "-n", "10"]).await.ok());
    assert_eq!((&jobs[0]["id"], &jobs[0]["payload"]), (&"a".into(), &"text".into()));
    assert_eq!((&jobs[0]["headers"]["k"], &jobs[0]["max_attempts"]), (&"v".into(), &9.into()));
    assert_eq!((&jobs[1]["id"], &jobs[1]["payload_base64"]), (&"b".into(), &"AP8=".into()));
    let later = items(&run_queue(&cluster, &["peek", "to", "--state", "delayed"]).await.ok());
    assert!(later[0]["due_ms"].as_u64().unwrap() > 3_500_000);

    run_queue_with_stdin(&cluster, &["push", "from"], &[b'x'; 5_000]).await.ok();
    let run = run_queue(&cluster, &["export", "from"]).await;
    assert_eq!(run.expect(0).stdout.lines().count(), 6, "a first line, four jobs, a last line");
}

#[tokio::test]
async fn commands_exit_69_when_no_node_is_reachable() {
    let mut cluster = start().await;
    cluster.kill_all();
    assert_fails(&cluster, &["push", "q", "x", "--timeout", "2s"], 69, "").await;
    assert_fails(&cluster, &["work", "q", "--timeout", "2s", "--", "true"], 69, "").await;
}

#[tokio::test]
async fn bench_reports_rates_and_leaves_no_jobs_behind() {
    let cluster = start().await;
    let arguments =
        ["bench", "queue", "--clients", "4", "--duration", "1s", "--batch", "5", "-o", "json"];
    let report = cluster.dsctl(&arguments).await.ok();
    let fields = [
        ("/what", Is::Text),
        ("/clients", Is::Number),
        ("/rate", Is::Number),
        ("/p50_ms", Is::Number),
        ("/p99_ms", Is::Number),
        ("/errors", Is::Number),
    ];
    shape::assert_document(&report, "", &fields);
    assert_eq!((&report["what"], &report["errors"]), (&"queue".into(), &0.into()));
    assert!(report["rate"].as_f64().unwrap() > 1.0);
    let plain = cluster.dsctl(&[&arguments[..], &["--plain", "--queues", "7"]].concat()).await.ok();
    assert!(plain["rate"].as_f64().unwrap() > 1.0 && plain["errors"] == 0, "{plain}");
    let missed = cluster.dsctl(&[&arguments[..], &["--slo", "rate=1000000000"]].concat()).await;
    missed.expect(1);
    for stats in items(&run_queue(&cluster, &["stats"]).await.ok()) {
        assert_eq!((&stats["ready"], &stats["leased"]), (&0.into(), &0.into()), "{stats}");
    }
}
