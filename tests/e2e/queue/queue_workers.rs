//! `dsctl queue work` with several queues, with results, and with commands that it must stop.

use std::fs::File;
use std::time::Duration;

use dsync::queue::{Finished, Job, JobLookup, Producer, Queue, Settings};
use dsync_core::node::Role;
use dsync_harness::process::dsctl::command;
use dsync_harness::process::node::send;
use dsync_harness::process::{Background, Cluster, Plan};
use rustix::process::Signal;

async fn start() -> (Cluster, Producer, Queue) {
    let cluster = Cluster::start_plan(Plan { role: Some(Role::Queue), ..Plan::default() }).await;
    let client = cluster.client("test");
    (cluster, Producer::new(&client, "q").unwrap(), Queue::new(&client, "q").unwrap())
}

fn job(id: &str) -> Job {
    Job::new(id).id(id).unwrap()
}

/// Returns the arguments for a worker that runs `script`, with the test's folder as `$0`.
fn worker_arguments<'a>(cluster: &'a Cluster, options: &'a str, script: &'a str) -> Vec<&'a str> {
    let words = ["queue", "work"].into_iter().chain(options.split(' '));
    words.chain(["--", "sh", "-c", script, cluster.folder().to_str().unwrap()]).collect()
}

async fn wait_for_file(cluster: &Cluster, name: &str) {
    cluster.wait_until(name, async || cluster.folder().join(name).exists().then_some(())).await;
}

#[tokio::test]
async fn several_queues_share_a_worker_by_their_weights() {
    let (cluster, ..) = start().await;
    for queue in ["q", "a:b,c=d"] {
        let producer = Producer::new(&cluster.client("test"), queue).unwrap();
        producer.push_many(&(0..8).map(|_| Job::new("")).collect::<Vec<_>>()).await.unwrap();
    }
    let work = async |options| {
        cluster.dsctl(&worker_arguments(&cluster, options, "echo $DSYNC_QUEUE")).await
    };
    let run = work("empty q a:b,c=d --weight a:b,c=d=3 --max-jobs 8").await;
    assert_eq!(run.expect(0).stdout.lines().filter(|line| *line == "q").count(), 2, "{run}");
    let run = work("empty q a:b,c=d --drain -c 3").await;
    assert!(run.expect(0).stderr.contains("8 jobs: 8 done"), "{run}");
    for (options, error) in [
        ("q --weight other=2", "not one of the worker's queues"),
        ("q --weight q=0", "a positive integer"),
        ("q q", "named twice"),
    ] {
        let run = work(options).await;
        assert!(run.code != 0 && run.stderr.contains(error), "{run}");
    }
}

#[tokio::test]
async fn prefetch_preserves_order_and_does_not_exceed_max_jobs() {
    let (cluster, producer, queue) = start().await;
    let ids: Vec<_> = (0..40).map(|n| n.to_string()).collect();
    producer.push_many(&ids.iter().map(|id| job(id)).collect::<Vec<_>>()).await.unwrap();
    let work = async |options| {
        cluster.dsctl(&worker_arguments(&cluster, options, "echo $DSYNC_JOB_ID")).await
    };
    let run = work("q --prefetch 10 --max-jobs 25").await;
    assert_eq!(run.expect(0).stdout.lines().collect::<Vec<_>>(), ids[..25], "{run}");
    let next = queue.lookup("25").await.unwrap();
    assert!(matches!(&next, JobLookup::Present(job) if job.token.is_none()), "{next:?}");
    let run = work("q --prefetch 10 --drain").await;
    assert_eq!(run.expect(0).stdout.lines().collect::<Vec<_>>(), ids[25..], "{run}");
    assert!(run.stderr.contains("15 jobs: 15 done"), "{run}");
}

#[tokio::test]
async fn a_command_gets_job_variables_and_its_stdout_becomes_the_result() {
    let (cluster, producer, queue) = start().await;
    queue.configure(Settings { lease_ms: Some(90_000), ..Settings::default() }).await.unwrap();
    let known = job("known").group("ada").unwrap().header("dsync-schedule", "night\0ly");
    producer.push_many(&[known.header("dsync-scheduled-at", "3"), job("huge")]).await.unwrap();
    let script = "[ $DSYNC_JOB_ID = huge ] && exec head -c 600000 /dev/zero; \
                  echo $DSYNC_GROUP $DSYNC_SCHEDULE $DSYNC_SCHEDULED_AT $DSYNC_LEASE_MS";
    let run = cluster.dsctl(&worker_arguments(&cluster, "q --drain --result", script)).await;
    assert_eq!(run.expect(0).stdout, "");
    assert!(run.stderr.contains("job huge: done, but without a result"), "{run}");
    assert!(run.stderr.contains("2 jobs: 1 done, 1 done without a result"), "{run}");
    let result = Some(b"ada nightly 3 90000\n".to_vec());
    assert_eq!(queue.wait("known", Duration::ZERO).await, Ok(Some(Finished::Done(result))));
    let run = cluster.dsctl(&["queue", "job", "wait", "q", "huge", "-o", "plain"]).await;
    assert_eq!(run.expect(65).stdout, "");
    assert!(run.stderr.contains("job huge is done, but has no result"), "{run}");
}

#[tokio::test]
async fn extend_takes_its_lease_from_the_queue() {
    let (cluster, producer, queue) = start().await;
    queue.configure(Settings { lease_ms: Some(1_800_000), ..Settings::default() }).await.unwrap();
    producer.push(job("a")).await.unwrap();
    let popped = cluster.dsctl(&["queue", "pop", "q", "--lease", "1m", "-o", "name"]).await;
    cluster.dsctl(&["queue", "extend", "q", popped.expect(0).stdout.trim()]).await.expect(0);
    let shown = cluster.dsctl(&["queue", "job", "show", "q", "a", "-o", "json"]).await.ok();
    assert!(shown["expires_in_ms"].as_u64().unwrap() > 1_200_000, "{shown}");
}

#[tokio::test]
async fn a_cancellation_and_a_time_limit_stop_the_command() {
    let (cluster, producer, queue) = start().await;
    let slow = job("slow").time_limit(Duration::from_millis(500)).max_attempts(1);
    producer.push_many(&[job("endless"), slow]).await.unwrap();
    let script = "trap 'touch \"$0/ended-$DSYNC_JOB_ID\"; exit 0' TERM; \
                  touch \"$0/$DSYNC_JOB_ID\"; sleep 600 & wait";
    let cancelling = async {
        wait_for_file(&cluster, "endless").await;
        queue.cancel("endless").await.unwrap();
    };
    let arguments = worker_arguments(&cluster, "q --drain --lease 4s", script);
    let (run, ()) = tokio::join!(cluster.dsctl(&arguments), cancelling);
    let summary = "2 jobs: 1 cancelled, 1 over the time limit, moved to dead letters";
    assert!(run.expect(82).stderr.contains(summary), "{run}");
    assert!(cluster.folder().join("ended-endless").exists(), "it got TERM");
    assert_eq!(queue.wait("endless", Duration::ZERO).await, Ok(Some(Finished::Cancelled)));
    let errors = vec!["the time limit of 500 ms was exceeded".to_owned()];
    let dead = Finished::Dead { cause: "failed 1 time".to_owned(), errors };
    assert_eq!(queue.wait("slow", Duration::ZERO).await, Ok(Some(dead)));
}

#[tokio::test]
async fn a_running_job_is_released_after_the_stop_timeout() {
    let (cluster, producer, queue) = start().await;
    producer.push(job("a")).await.unwrap();
    let arguments =
        worker_arguments(&cluster, "q --stop-timeout 300ms", "touch \"$0/a\"; sleep 600");
    let mut work = Background::start(&cluster.endpoints(), &arguments);
    wait_for_file(&cluster, "a").await;
    send(work.id(), Signal::TERM);
    assert_eq!(work.code().await, 0);
    let found = queue.lookup("a").await.unwrap();
    assert!(matches!(&found, JobLookup::Present(job) if job.view.attempts == 0), "{found:?}");
}

#[tokio::test]
async fn a_worker_reports_a_cluster_outage_and_the_recovery() {
    let (mut cluster, producer, queue) = start().await;
    producer.push(job("first")).await.unwrap();
    let log = cluster.folder().join("stderr");
    let mut work = command(&cluster.endpoints(), &["queue", "work", "q", "--", "true"]);
    work.stderr(File::create(&log).unwrap());
    let _work = tokio::process::Command::from(work).kill_on_drop(true).spawn().unwrap();
    queue.wait("first", Duration::from_secs(60)).await.unwrap().unwrap();
    let says = |text: &str| {
        Some(std::fs::read_to_string(&log).unwrap()).filter(|said| said.contains(text))
    };
    cluster.kill_all();
    let said = cluster.wait_until("a note", async || says("; retrying")).await;
    assert!(said.starts_with("the cluster does not answer"), "before a pop gives up: {said}");
    cluster.spawn_all().await;
    cluster.wait_until("another note", async || says("the cluster answers again")).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn prefetched_jobs_lose_no_attempt_in_an_outage() {
        let (mut cluster, producer, _) = start().await;
        let jobs: Vec<_> = (0..40).map(|n| job(&n.to_string()).max_attempts(1)).collect();
        producer.push_many(&jobs).await.unwrap();
        let script = "[ $DSYNC_JOB_ID = 20 ] || exit 0; touch \"$0/slow\"; \
                  until [ -e \"$0/go-on\" ]; do sleep 0.1; done";
        let log = cluster.folder().join("stderr");
        let arguments = worker_arguments(&cluster, "q --drain --prefetch 10 --lease 10m", script);
        let mut work = command(&cluster.endpoints(), &arguments);
        work.stderr(File::create(&log).unwrap());
        let mut work = tokio::process::Command::from(work).kill_on_drop(true).spawn().unwrap();
        wait_for_file(&cluster, "slow").await;
        cluster.kill_all();
        // The outage outlasts a prefetched job's maximum wait plus the timeout of one call.
        tokio::time::sleep(Duration::from_secs(12)).await;
        cluster.spawn_all().await;
        File::create(cluster.folder().join("go-on")).unwrap();
        assert!(work.wait().await.unwrap().success());
        let said = std::fs::read_to_string(&log).unwrap();
        assert!(said.contains("40 jobs: 40 done"), "{said}");
    }
}
