//! `dsctl queue work` and the client library's consumer: lease renewal and graceful shutdown.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dsync::queue::{Consumer, ConsumerOptions, Failure, Job, Producer, QueueError, Status};
use dsync_core::node::Role;
use dsync_harness::process::node::{http_get, send, shell_code};
use dsync_harness::process::{Background, Cluster, Plan, dsctl};
use rustix::process::{Pid, Signal, test_kill_process};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::sleep;

async fn start() -> Cluster {
    Cluster::start_plan(Plan { role: Some(Role::Queue), ..Plan::default() }).await
}

async fn push(cluster: &Cluster, id: &str, more: &[&str]) {
    let arguments = ["queue", "push", "q", "hello", "--id", id, "-o", "json"];
    cluster.dsctl(&[&arguments, more].concat()).await.ok();
}

async fn stats(cluster: &Cluster) -> Value {
    cluster.dsctl(&["queue", "stats", "q", "-o", "json"]).await.ok()
}

fn spawn_worker(cluster: &Cluster, options: &[&str], child: &[&str]) -> Background {
    let arguments = [&["queue", "work", "q"], options, &["--"], child].concat();
    Background::start(&cluster.endpoints(), &arguments)
}

/// Waits until a command has written its process id to `file`, and returns the id.
async fn wait_for_pid(cluster: &Cluster, file: &Path) -> Pid {
    cluster
        .wait_until("the command to start", async || {
            let text = std::fs::read_to_string(file).ok()?;
            Pid::from_raw(text.trim().parse().ok()?)
        })
        .await
}

async fn wait_for_exit(cluster: &Cluster, pid: Pid) {
    let dead = async || test_kill_process(pid).is_err().then_some(());
    cluster.wait_until("the command to die", dead).await;
}

/// Waits until a worker handles SIGTERM. While it is still connecting, the signal would kill it.
async fn wait_for_sigterm_handler(cluster: &Cluster, worker: &Background) {
    let is_installed = async || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", worker.id())).ok()?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        let caught = u64::from_str_radix(mask.trim(), 16).ok()?;
        (caught & (1 << (Signal::TERM.as_raw() - 1)) != 0).then_some(())
    };
    cluster.wait_until("the worker to install its SIGTERM handler", is_installed).await;
}

#[tokio::test]
async fn the_exit_code_of_the_command_decides_the_outcome_of_the_job() {
    let cluster = start().await;
    for (id, code) in [("good", "0"), ("again", "75"), ("bad", "3")] {
        push(&cluster, id, &["--header", &format!("code={code}"), "--max-attempts", "1"]).await;
    }
    let script = "read -r word; echo \"$DSYNC_QUEUE $DSYNC_JOB_ID $DSYNC_ATTEMPT $word\"; \
                  echo \"said by $DSYNC_JOB_ID\" >&2; \
                  exit \"$(echo \"$DSYNC_HEADERS\" | tr -dc 0-9)\"";
    let arguments = ["queue", "work", "q", "--drain", "--", "sh", "-c", script];
    let run = cluster.dsctl(&arguments).await;
    run.expect(82);
    assert!(run.stdout.contains("q good 1 hello\n"), "{run}");
    assert!(run.stderr.contains("said by bad") && run.stderr.contains("1 done"), "{run}");
    for (id, error) in [
        ("again", "exit code 75 (try again later): said by again"),
        ("bad", "exit code 3: said by bad"),
    ] {
        let shown = cluster.dsctl(&["queue", "dlq", "show", "q", id, "-o", "json"]).await.ok();
        assert_eq!(shown["errors"], Value::from(vec![error]));
    }
    let left = stats(&cluster).await;
    assert_eq!((&left["leased"], &left["totals"]["acked"]), (&0.into(), &1.into()));
}

#[tokio::test]
async fn drain_runs_commands_concurrently_under_a_rate_limit() {
    let cluster = start().await;
    cluster.dsctl(&["queue", "limit", "q", "--rate", "2"]).await.expect(0);
    for id in ["a", "b", "c"] {
        push(&cluster, id, &["--max-attempts", "1"]).await;
    }
    // Each command waits until all three have started.
    let script = "cd \"$0\"; touch \"$DSYNC_JOB_ID\"; for _ in $(seq 150); do \
                  [ -e a ] && [ -e b ] && [ -e c ] && exit; sleep 0.1; done; exit 1";
    let folder = cluster.folder().to_str().unwrap();
    let arguments = ["queue", "work", "q", "--drain", "-c", "3", "--", "sh", "-c", script, folder];
    let run = cluster.dsctl(&arguments).await;
    assert!(run.expect(0).stderr.contains("3 done"), "{run}");
}

#[tokio::test]
async fn a_command_that_cannot_start_costs_no_attempt() {
    let cluster = start().await;
    push(&cluster, "a", &[]).await;
    cluster.dsctl(&["queue", "work", "q", "--", "/nonexistent"]).await.expect(127);
    let peeked = cluster.dsctl(&["queue", "peek", "q", "-o", "json"]).await.ok();
    assert_eq!(peeked.pointer("/items/0/attempts"), Some(&0.into()));
}

/// A worker is suspended while it polls, and is assigned a job. The lease expires, and another
/// worker runs the job.
#[tokio::test]
async fn a_resumed_worker_does_not_run_a_job_that_another_worker_finished() {
    let cluster = start().await;
    push(&cluster, "first", &[]).await;
    let file = |name: &str| cluster.folder().join(name).display().to_string();
    let note = "echo \"$DSYNC_JOB_ID\" >> \"$0\"";
    let mut slow = spawn_worker(&cluster, &["--lease", "2s"], &["sh", "-c", note, &file("slow")]);
    let is = async |field: &str, count: u64| (stats(&cluster).await[field] == count).then_some(());
    let is_idle = async || {
        let left = stats(&cluster).await;
        (left["totals"]["acked"] == 1).then_some(())
    };
    cluster.wait_until("it to work", is_idle).await;
    // Let the worker start its next poll, so that the node assigns the next job to it.
    sleep(Duration::from_secs(1)).await;
    send(slow.id(), Signal::STOP);
    push(&cluster, "second", &[]).await;
    cluster.wait_until("it to have the job", async || is("leased", 1).await).await;
    cluster.wait_until("its lease to end", async || is("leased", 0).await).await;
    let fast = ["queue", "work", "q", "--max-jobs", "1", "--", "sh", "-c", note, &file("fast")];
    cluster.dsctl(&fast).await.expect(0);
    send(slow.id(), Signal::CONT);
    send(slow.id(), Signal::TERM);
    assert_eq!(slow.code().await, 0);
    let ran = |name: &str| std::fs::read_to_string(file(name)).unwrap();
    assert_eq!((ran("slow").as_str(), ran("fast").as_str()), ("first\n", "second\n"));
}

#[tokio::test]
async fn the_first_signal_waits_for_commands_and_the_second_kills_them() {
    let cluster = start().await;
    for id in ["a", "b"] {
        push(&cluster, id, &[]).await;
    }
    let file = cluster.folder().join("pid");
    let path = file.to_str().unwrap();
    let log = cluster.folder().join("stderr");
    let start_worker = |script: &str| {
        let arguments = ["queue", "work", "q", "--", "sh", "-c", script, path];
        let mut command = Command::from(dsctl::command(&cluster.endpoints(), &arguments));
        command.stderr(File::create(&log).unwrap());
        command.process_group(0).kill_on_drop(true).spawn().unwrap()
    };
    let signal_and_wait = async |work: &Child, signal: Signal| {
        send(work.id().unwrap(), signal);
        let is_handled = async || {
            std::fs::read_to_string(&log).ok()?.contains("taking no more jobs").then_some(())
        };
        cluster.wait_until("the worker to handle the signal", is_handled).await;
    };
    let exit_code = async |mut work: Child| {
        let status = tokio::time::timeout(Duration::from_secs(60), work.wait()).await;
        shell_code(status.unwrap().unwrap())
    };
    // If the command ended before the signal is handled, the worker would take the second job.
    let work = start_worker("echo $$ > \"$0\"; sleep 2; while [ -e \"$0\" ]; do sleep 0.1; done");
    wait_for_pid(&cluster, &file).await;
    signal_and_wait(&work, Signal::TERM).await;
    std::fs::remove_file(&file).unwrap();
    assert_eq!(exit_code(work).await, 0);
    let left = stats(&cluster).await;
    assert_eq!((&left["ready"], &left["totals"]["acked"]), (&1.into(), &1.into()), "{left:#}");

    let work = start_worker("echo $$ > \"$0\"; sleep 600; true");
    let pid = wait_for_pid(&cluster, &file).await;
    // A second SIGINT would be merged with one that is still pending.
    signal_and_wait(&work, Signal::INT).await;
    sleep(Duration::from_millis(300)).await;
    assert!(test_kill_process(pid).is_ok(), "the first signal ends no command");
    send(work.id().unwrap(), Signal::INT);
    assert_eq!(exit_code(work).await, 130);
    wait_for_exit(&cluster, pid).await;
    let peeked = cluster.dsctl(&["queue", "peek", "q", "-o", "json"]).await.ok();
    assert_eq!(peeked.pointer("/items/0/attempts"), Some(&0.into()), "given back, uncounted");
}

#[tokio::test]
async fn a_lost_lease_kills_the_command() {
    let cluster = start().await;
    push(&cluster, "a", &[]).await;
    let file = cluster.folder().join("pid");
    let child =
        ["sh", "-c", "trap '' TERM; echo $$ > \"$0\"; sleep 600; true", file.to_str().unwrap()];
    let mut work = spawn_worker(&cluster, &["--lease", "2s"], &child);
    let pid = wait_for_pid(&cluster, &file).await;
    cluster.dsctl(&["queue", "purge", "q", "--confirm", "q"]).await.expect(0);
    wait_for_exit(&cluster, pid).await;
    send(work.id(), Signal::TERM);
    assert_eq!(work.code().await, 0);
}

/// A job arrives while the worker gets SIGTERM. It must either run, or remain available with no
/// attempt used.
#[tokio::test]
async fn a_terminated_worker_leaves_no_job_leased() {
    let cluster = start().await;
    push(&cluster, "first", &[]).await;
    cluster.dsctl(&["queue", "pop", "q", "--ack"]).await.expect(0);
    for round in 0..12 {
        // Also test a short lease, which is renewed before the job starts if a tenth of it has
        // passed.
        let lease = if round % 2 == 0 { "10m" } else { "1s" };
        let mut worker = spawn_worker(&cluster, &["--lease", lease], &["true"]);
        wait_for_sigterm_handler(&cluster, &worker).await;
        sleep(Duration::from_millis(150)).await;
        let id = format!("job-{round}");
        let pushing = push(&cluster, &id, &["--max-attempts", "1"]);
        let ending = async {
            sleep(Duration::from_millis(2 * round)).await;
            send(worker.id(), Signal::TERM);
        };
        tokio::join!(pushing, ending);
        assert_eq!(worker.code().await, 0);
        let left = stats(&cluster).await;
        assert_eq!((&left["leased"], &left["dead"]), (&0.into(), &0.into()), "{round}: {left:#}");
    }
}

/// Both the worker and its command receive the signal, as they do from systemd or a terminal.
#[tokio::test]
async fn a_command_terminated_with_its_worker_costs_no_attempt() {
    let cluster = start().await;
    push(&cluster, "a", &["--max-attempts", "1"]).await;
    let file = cluster.folder().join("pid");
    let script = format!("echo $$ > {0}.new; mv {0}.new {0}; exec sleep 60", file.display());
    let mut worker = spawn_worker(&cluster, &[], &["sh", "-c", &script]);
    let command = wait_for_pid(&cluster, &file).await;
    rustix::process::kill_process(command, Signal::TERM).unwrap();
    send(worker.id(), Signal::TERM);
    worker.code().await;
    let left = stats(&cluster).await;
    assert_eq!((&left["ready"], &left["dead"]), (&1.into(), &0.into()), "{left:#}");
    let peeked = cluster.dsctl(&["queue", "peek", "q", "-o", "json"]).await.ok();
    assert_eq!(peeked.pointer("/items/0/attempts"), Some(&0.into()), "it does not count");
}

/// A worker is paused while it polls. When it resumes, another client holds the job that arrived.
#[tokio::test]
async fn a_resumed_worker_does_not_start_a_job_whose_lease_expired() {
    let cluster = start().await;
    push(&cluster, "first", &[]).await;
    cluster.dsctl(&["queue", "pop", "q", "--ack"]).await.expect(0);
    let ran = cluster.folder().join("ran");
    let mut frozen = spawn_worker(&cluster, &["--lease", "1s"], &["touch", ran.to_str().unwrap()]);
    sleep(Duration::from_millis(500)).await;
    send(frozen.id(), Signal::STOP);
    push(&cluster, "a", &[]).await;
    let next = cluster
        .wait_until("the lease to end", async || {
            let pop = ["queue", "pop", "q", "--lease", "10m", "-o", "json"];
            let popped = cluster.dsctl(&pop).await;
            (popped.code == 0).then(|| popped.json())
        })
        .await;
    send(frozen.id(), Signal::CONT);
    sleep(Duration::from_secs(1)).await;
    assert!(!ran.exists(), "it ran beside {next:#}");
    send(frozen.id(), Signal::TERM);
    frozen.code().await;
    assert_eq!(stats(&cluster).await["leased"], 1, "the next holder has it still");
}

#[tokio::test]
async fn the_acknowledgements_of_quick_jobs_travel_with_pops() {
    const JOBS: u64 = 400;
    let cluster = start().await;
    let client = cluster.client("producer");
    let jobs: Vec<_> = (0..JOBS).map(|_| Job::new("x")).collect();
    Producer::new(&client, "q").unwrap().push_many(&jobs).await.unwrap();
    let logged = async || cluster.raft().await.iter().flatten().map(|it| it.last_log_index).max();
    let before = logged().await.unwrap();
    let all = JOBS.to_string();
    let run =
        cluster.dsctl(&["queue", "work", "q", "-c", "4", "--max-jobs", &all, "--", "true"]).await;
    assert!(run.stderr.contains("400 done"), "{run}");
    let entries = logged().await.unwrap() - before;
    let mut pops = 0;
    for node in &cluster.nodes {
        let page = http_get(&node.metrics, "/metrics").await;
        let is_pop =
            |line: &&str| line.starts_with("dsync_requests_total") && line.contains("\"pop\"");
        let counts = page.lines().filter(is_pop).filter_map(|line| line.rsplit(' ').next());
        pops += counts.map(|count| count.parse::<u64>().unwrap()).sum::<u64>();
    }
    // The last jobs have no pop after them, and no acknowledgement waits long for a slow pop.
    assert!(entries < pops + JOBS / 10, "{entries} log entries for {pops} pops");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn the_library_deduplicates_pushes_and_renews_leases() {
        let cluster = start().await;
        let client = cluster.client("library");
        let producer = Producer::new(&client, "q").unwrap();
        let job = Job::new("hello").header("lang", "en");
        assert_eq!(producer.push(&job).await.unwrap().status, Status::Created);
        assert!(matches!(producer.push(&job).await.unwrap().status, Status::Duplicate(_)));
        let large: Vec<_> = (0..8).map(|_| Job::new(vec![7; 400 * 1024])).collect();
        assert_eq!(producer.push_all(&large).await.unwrap().len(), 8);

        let options = ConsumerOptions::new("library").lease(Duration::from_secs(3));
        let consumer = Consumer::new(&client, "q", options).unwrap();
        let kept = consumer.next(Duration::ZERO).await.unwrap().unwrap();
        assert_eq!((kept.payload(), kept.header("lang")), (&b"hello"[..], Some("en")));
        sleep(Duration::from_secs(5)).await;
        assert!(kept.is_valid());
        kept.ack().await.unwrap();

        let dropped = consumer.next(Duration::ZERO).await.unwrap().unwrap();
        let id = dropped.id().clone();
        let late = dropped.delivered();
        drop(dropped);
        tokio::time::timeout(Duration::from_secs(6), late.lost()).await.unwrap();
        // The lease expires in cluster time, which falls behind the client's clock during an election.
        let is_ready = async || (stats(&cluster).await["ready"] == large.len()).then_some(());
        cluster.wait_until("the dropped job to be ready again", is_ready).await;
        let again = consumer.next(Duration::ZERO).await.unwrap().unwrap();
        assert_eq!((again.id(), again.attempt()), (&id, 2), "at the head, and counted");

        cluster.dsctl(&["queue", "purge", "q", "--confirm", "q"]).await.expect(0);
        tokio::time::timeout(Duration::from_secs(5), again.lost()).await.unwrap();
        assert!(matches!(again.ack().await, Err(QueueError::Stale { .. })));
        assert!(consumer.next(Duration::from_millis(300)).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn a_library_worker_settles_every_job_and_shuts_down_gracefully() {
        let cluster = start().await;
        let client = cluster.client("worker");
        let producer = Producer::new(&client, "q").unwrap();
        for text in ["ack", "retry", "reject", "panic", "slow"] {
            let job = Job::new(text).id(text).unwrap().backoff(Duration::ZERO, Duration::ZERO);
            producer.push(job.max_attempts(2)).await.unwrap();
        }
        // Long enough to survive a stall or an election between two renewals.
        let lease = Duration::from_secs(5);
        let options = ConsumerOptions::new("worker").concurrency(3).lease(lease);
        let consumer = Consumer::new(&client, "q", options).unwrap();
        let stop = consumer.clone();
        let calls = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&calls);
        let working = tokio::spawn(async move {
            let handler = move |job: dsync::queue::Delivered| {
                let counted = Arc::clone(&counted);
                async move {
                    counted.fetch_add(1, Ordering::SeqCst);
                    match (job.payload(), job.attempt()) {
                        (b"retry", 1) => Err(Failure::retry_in(Duration::ZERO, "not yet")),
                        (b"reject", _) => Err(Failure::reject("never")),
                        (b"panic", _) => panic!("of the handler"),
                        (b"slow", _) => {
                            sleep(2 * lease).await;
                            Ok(())
                        }
                        _ => Ok(()),
                    }
                }
            };
            consumer.run(handler).await
        });
        cluster
            .wait_until("all but the slow one to be settled", async || {
                let now = stats(&cluster).await;
                (now["dead"] == 2 && now["totals"]["acked"] == 2).then_some(())
            })
            .await;
        producer.push(Job::new("ack")).await.unwrap();
        cluster
            .wait_until("a job that came while it waited", async || {
                (stats(&cluster).await["totals"]["acked"] == 3).then_some(())
            })
            .await;
        stop.shutdown();
        working.await.unwrap().unwrap();
        let left = stats(&cluster).await;
        assert_eq!((&left["leased"], &left["totals"]["acked"]), (&0.into(), &4.into()), "{left:#}");
        // The handler ran exactly 8 times: ack twice, retry twice, reject, panic twice, and slow.
        assert_eq!(calls.load(Ordering::SeqCst), 8);
        let shown = cluster.dsctl(&["queue", "dlq", "show", "q", "panic", "-o", "json"]).await.ok();
        let said = shown.pointer("/errors/0").and_then(Value::as_str).unwrap();
        assert_eq!(said, "the handler panicked: of the handler");
    }

    #[tokio::test]
    async fn the_lease_is_renewed_while_the_command_runs() {
        let cluster = start().await;
        push(&cluster, "a", &[]).await;
        let options = ["--lease", "3s", "--max-jobs", "1", "--", "sleep", "5"];
        cluster.dsctl(&[&["queue", "work", "q"], &options[..]].concat()).await.expect(0);
        let left = stats(&cluster).await;
        let totals = &left["totals"];
        assert_eq!((&totals["delivered"], &totals["expired"]), (&1.into(), &0.into()), "{left:#}");
        assert_eq!(totals["acked"], 1);
    }
}
