//! Tests schedules and jobs with a due time on both stores, with real nodes, faults and wrong
//! clocks.

use std::time::{Duration, SystemTime};

use dsync::api::{QueueReply, QueueRequest};
use dsync::queue::{Job, Missed, Producer, Recurring, ScheduleStatus, Schedules};
use dsync::{CallOptions, Code};
use dsync_core::node::Role;
use dsync_core::queue::{Command, Delivery, JobId, Limits};
use dsync_core::schedule::SCHEDULED_AT_HEADER;
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::local::wait_until_ready;
use dsync_harness::process::node::http_get;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, clock};
use tokio::net::TcpStream;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const HOUR_S: u64 = 3_600;
const LEASE: Duration = Duration::from_secs(600);

/// Three nodes, each with a wall clock that the test can shift.
struct Nodes {
    cluster: Cluster,
    user: QueueTestClient,
    schedules: Schedules,
    redis: Option<Redis>,
}

impl Nodes {
    async fn start(on_redis: bool) -> Self {
        let redis = if on_redis { Some(Redis::start(RedisPlan::default()).await) } else { None };
        let lines = redis.as_ref().map_or("STORE=raft\n".to_owned(), |redis| {
            format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port())
        });
        let cluster = Cluster::prepare(Plan { role: Some(Role::Queue), lines, ..Plan::default() });
        let client = cluster.client("user");
        let schedules = Schedules::new(&client, "q").unwrap();
        let mut nodes = Self { cluster, user: QueueTestClient::new(client, "q"), schedules, redis };
        for at in 0..3 {
            nodes.shift_clock(at, 0);
            let file = nodes.cluster.folder().join(format!("clock-{at}"));
            nodes.cluster.node(at).environment = clock::environment(&file);
        }
        nodes.spawn().await;
        nodes
    }

    async fn spawn(&mut self) {
        self.cluster.spawn_all().await;
        self.cluster.wait_until("schedules", async || self.schedules.list().await.ok()).await;
    }

    fn shift_clock(&self, at: usize, seconds: i64) {
        let [new, file] = ["clock.new".to_owned(), format!("clock-{at}")]
            .map(|name| self.cluster.folder().join(name));
        std::fs::write(&new, format!("{seconds:+}\n")).unwrap();
        std::fs::rename(new, file).unwrap();
    }

    /// Waits until all three nodes are in the ring, and returns the index of the queue's owner.
    async fn owner(&self) -> usize {
        let find = async || {
            let ring = QueueRequest::Ring { queue: Some(self.user.queue().clone()) };
            let answer = self.user.client().queue(ring, CallOptions::default()).await.ok()?;
            let Ok(QueueReply::Ring(ring)) = answer.result else { return None };
            let is_whole = ring.members.iter().filter(|member| member.live).count() == 3;
            self.cluster
                .nodes
                .iter()
                .position(|node| is_whole && Some(&node.name) == ring.owner.as_ref())
        };
        self.cluster.wait_until("the node in charge", find).await
    }

    async fn next_job(&self) -> Delivery {
        let pop = async || self.user.pop(1, LEASE, SECOND).await.pop();
        self.cluster.wait_until("a job", pop).await
    }

    /// Pops and acknowledges `count` jobs, and appends their scheduled times to `times`.
    async fn work(&self, count: usize, times: &mut Vec<u64>) {
        for _ in 0..count {
            let job = self.next_job().await;
            times.push(scheduled_time(&job));
            self.user.ack(vec![job.receipt]).await;
        }
    }

    async fn event_count(&self, event: &str) -> u64 {
        let name = format!("dsync_queue_schedule_times_total{{event=\"{event}\"}} ");
        let mut sum = 0;
        for node in &self.cluster.nodes {
            // The other nodes can serve before this one has started.
            let connect = async || TcpStream::connect(&node.metrics).await.ok().map(drop);
            wait_until_ready("the metrics port to open", connect).await;
            let page = http_get(&node.metrics, "/metrics").await;
            sum += page
                .lines()
                .find_map(|line| line.strip_prefix(&name))
                .unwrap()
                .parse::<u64>()
                .unwrap();
        }
        sum
    }
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Returns the time for which a job was scheduled, in seconds since the Unix epoch.
fn scheduled_time(job: &Delivery) -> u64 {
    let (_, text) = job.headers.iter().find(|(name, _)| name == SCHEDULED_AT_HEADER).unwrap();
    assert!(job.receipt.id.as_str().ends_with(&format!("@{text}")), "{job:?}");
    humantime::parse_rfc3339(text)
        .unwrap()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
        .as_secs()
}

fn assert_one_for_each_second(times: &[u64]) {
    assert!(times.windows(2).all(|pair| pair[1] == pair[0] + 1), "{times:?}");
}

async fn each_tick_creates_one_job_across_a_failover_without_dedup(mut nodes: Nodes) {
    let owner = nodes.owner().await;
    let mut times = Vec::new();
    nodes.user.set_limits(Limits { dedup_ms: 0, ..Limits::default() }).await;
    nodes.schedules.add("tick", Recurring::every(SECOND, Job::new("p"))).await.unwrap();
    nodes.work(2, &mut times).await;
    nodes.cluster.node(owner).kill();
    nodes.work(3, &mut times).await;
    nodes.cluster.node(owner).spawn();
    nodes.work(4, &mut times).await;
    assert_one_for_each_second(&times);
}

async fn one_wrong_node_clock_does_not_affect_a_schedule(nodes: Nodes) {
    let owner = nodes.owner().await;
    let mut times = Vec::new();
    nodes.shift_clock(owner, 3_600);
    nodes.schedules.add("tick", Recurring::every(SECOND, Job::new("p"))).await.unwrap();
    nodes.work(2, &mut times).await;
    nodes.shift_clock(owner, -3_600);
    nodes.work(4, &mut times).await;
    assert_one_for_each_second(&times);
    assert!(times[5] <= now_s(), "no job is early");
}

async fn runs_missed_in_a_full_outage_follow_the_missed_policy(mut nodes: Nodes) {
    // Set the clocks to half past the hour, far from any hourly run.
    let start = now_s() / HOUR_S * HOUR_S;
    let shift_all = |nodes: &Nodes, to: u64| {
        (0..3).for_each(|at| nodes.shift_clock(at, to.cast_signed() - now_s().cast_signed()));
    };
    nodes.owner().await;
    shift_all(&nodes, start + HOUR_S / 2);
    for missed in Missed::ALL {
        let hourly = Recurring::cron("0 * * * *", "Europe/Berlin", Job::new(missed.as_str()));
        nodes.schedules.add(missed.as_str(), hourly.missed(missed)).await.unwrap();
    }
    nodes.cluster.kill_all();
    shift_all(&nodes, start + 3 * HOUR_S + HOUR_S / 2);
    nodes.spawn().await;
    let is_up_to_date = async || {
        let all = nodes.schedules.list().await.ok()?;
        all.iter().all(|one| one.next_ms[0] == (start + 4 * HOUR_S) * 1_000).then_some(())
    };
    nodes.cluster.wait_until("all schedules to catch up", is_up_to_date).await;
    let jobs = nodes.user.pop(10, LEASE, Duration::ZERO).await;
    let hours = |missed: Missed| {
        let own = jobs.iter().filter(|job| job.payload == missed.as_str().as_bytes());
        own.map(|job| (scheduled_time(job) - start) / HOUR_S).collect::<Vec<_>>()
    };
    assert_eq!(Missed::ALL.map(hours), [vec![3], vec![], vec![1, 2, 3]]);
    let is_counted = async || {
        ([nodes.event_count("fired").await, nodes.event_count("missed").await] == [4, 5])
            .then_some(())
    };
    nodes.cluster.wait_until("the metrics", is_counted).await;
}

async fn a_full_queue_delays_a_schedule_and_the_problem_is_reported(nodes: Nodes) {
    nodes.user.set_limits(Limits { max_jobs: 1, ..Limits::default() }).await;
    nodes.user.create([job("other", "")]).await;
    nodes.schedules.add("tick", Recurring::every(SECOND, Job::new("p"))).await.unwrap();
    let stuck =
        async || nodes.schedules.list().await.unwrap().pop().filter(|one| one.problem.is_some());
    let stuck = nodes.cluster.wait_until("the problem", stuck).await;
    assert_eq!((stuck.problem.as_deref(), stuck.last_ms), (Some("the queue is full"), None));
    let other = nodes.next_job().await;
    // The scheduler counts the failure only after it has stored the problem.
    let failures = async || Some(nodes.event_count("failed").await).filter(|count| *count > 0);
    assert_eq!(nodes.cluster.wait_until("the failure to be counted", failures).await, 1);
    nodes.user.ack(vec![other.receipt]).await;
    assert_eq!(scheduled_time(&nodes.next_job().await) * 1_000, stuck.next_ms[0]);
}

/// Triggers the schedule twice with one request ID, and acknowledges the first run's job in
/// between.
async fn run_twice_under_one_id(nodes: &Nodes) {
    let run =
        ["queue", "cron", "run", "q", "tick", "--request-id", "000000000000000000000000000000ab"];
    nodes.cluster.dsctl(&run).await;
    let job = nodes.next_job().await;
    assert_eq!((job.receipt.id.to_string(), job.priority), (format!("tick@run-{}", run[6]), 3));
    nodes.user.ack(vec![job.receipt]).await;
    nodes.cluster.dsctl(&run).await;
}

async fn a_schedule_is_paused_run_resumed_and_deleted(nodes: Nodes) {
    let schedules = &nodes.schedules;
    let user = &nodes.user;
    let tick = || Recurring::every(SECOND, Job::new("p").priority(3));
    user.set_limits(Limits { dedup_ms: 0, ..Limits::default() }).await;
    assert_eq!(schedules.add("tick", tick()).await, Ok(ScheduleStatus::Created));
    schedules.pause("tick").await.unwrap();
    assert_eq!(schedules.add("tick", tick()).await, Ok(ScheduleStatus::Unchanged));
    user.execute_move(Command::Purge).await;
    run_twice_under_one_id(&nodes).await;
    assert_eq!(user.pop(1, LEASE, 2 * SECOND).await, [], "it is paused, and has run once");
    let resumed = now_s();
    schedules.resume("tick").await.unwrap();
    assert!(scheduled_time(&nodes.next_job().await) >= resumed, "the pause is not caught up");
    delete_twice(&nodes).await;
}

async fn delete_twice(Nodes { schedules, user, .. }: &Nodes) {
    assert_eq!(
        [schedules.delete("tick").await, schedules.delete("tick").await],
        [Ok(true), Ok(false)]
    );
    assert_eq!(schedules.list().await, Ok(Vec::new()));
    assert_eq!(
        user.expect_refusal(Command::SetClock { offset_ms: 1 }).await.code,
        Code::InvalidArgument
    );
}

async fn many_schedules_are_listed_and_all_fire(nodes: Nodes) {
    let names: Vec<String> = (100..220).map(|n| format!("s{n}")).collect();
    let add = |name| nodes.schedules.add(name, Recurring::every(3 * SECOND, Job::new("p")));
    futures::future::try_join_all(names.iter().map(|name| add(name.as_str()))).await.unwrap();
    let have_fired = async || {
        let all = nodes.schedules.list().await.ok()?;
        all.iter().map(|one| one.last_ms.map(|_| one.name.to_string())).collect::<Option<Vec<_>>>()
    };
    assert_eq!(nodes.cluster.wait_until("a job of each", have_fired).await, names);
}

async fn a_job_that_falls_due_in_a_full_outage_is_delivered_afterwards(mut nodes: Nodes) {
    // On Raft only the nodes' clocks matter, so the test can shift them instead of waiting.
    let (ahead, skipped) = if nodes.redis.is_some() { (2, 0) } else { (HOUR_S, 3_600) };
    let producer = Producer::new(nodes.user.client(), "q").unwrap();
    for (id, seconds) in [("later", 2 * HOUR_S), ("due", ahead)] {
        let at = SystemTime::now() + Duration::from_secs(seconds);
        producer.push(Job::new("").id(id).unwrap().at(at)).await.unwrap();
    }
    nodes.cluster.kill_all();
    (0..3).for_each(|at| nodes.shift_clock(at, skipped));
    sleep(SECOND).await;
    nodes.spawn().await;
    assert_eq!(nodes.next_job().await.receipt.id, JobId::parse("due").unwrap());
    assert_eq!(nodes.user.counts().await, [0, 1, 1, 0]);
}

async fn no_overlap_skips_runs_until_the_previous_job_has_ended(nodes: Nodes) {
    let tick = Recurring::every(SECOND, Job::new("p")).no_overlap();
    nodes.schedules.add("tick", tick.clone().missed(Missed::All)).await.unwrap_err();
    nodes.schedules.add("tick", tick).await.unwrap();
    let add =
        ["queue", "cron", "add", "q", "tick", "--every", "1s", "--no-overlap", "p", "-o", "json"];
    assert_eq!(nodes.cluster.dsctl(&add).await.ok()["no_overlap"], true);
    let counts_after_a_skip = async || {
        let before = nodes.event_count("skipped").await;
        let has_skipped = async || (nodes.event_count("skipped").await > before).then_some(());
        nodes.cluster.wait_until("a skipped run", has_skipped).await;
        nodes.user.counts().await
    };
    assert_eq!(counts_after_a_skip().await, [1, 0, 0, 0], "while the job waits");
    let first = nodes.next_job().await;
    assert_eq!(counts_after_a_skip().await, [0, 0, 1, 0], "while the job runs");
    nodes.user.ack(vec![first.receipt.clone()]).await;
    let second = nodes.next_job().await;
    assert!(
        scheduled_time(&second) > scheduled_time(&first) + 2,
        "skipped runs are not made up for"
    );
    nodes.cluster.dsctl(&["queue", "reject", "q", &second.receipt.to_string()]).await.expect(0);
    nodes.next_job().await;
    assert_eq!(
        nodes.user.counts().await,
        [0, 0, 1, 1],
        "a dead letter does not block the schedule"
    );
    assert_eq!(nodes.event_count("missed").await, 0);
}

/// Uses only `dsctl` to add the schedules, and to move their jobs through an export.
async fn a_failed_run_is_retried_only_until_the_next_one_is_due(nodes: Nodes) {
    let dsctl = async |line: &str| nodes.cluster.dsctl(&line.split(' ').collect::<Vec<_>>()).await;
    let file = nodes.cluster.folder().join("export.jsonl");
    let file = file.to_str().unwrap();
    for (queue, options, dead) in
        [("plain", "", 1), ("all", " --missed all", 0), ("limited", " --max-attempts 20", 0)]
    {
        let client = |queue: &str| QueueTestClient::new(nodes.user.client().clone(), queue);
        dsctl(&format!("queue cron add {queue} tick --every 1s{options} p")).await.expect(0);
        let has_job = async || (client(queue).counts().await[0] > 0).then_some(());
        nodes.cluster.wait_until("a job", has_job).await;
        dsctl(&format!("queue cron pause {queue} tick")).await.expect(0);
        let copy = format!("{queue}-copy");
        let export = dsctl(&format!("queue export {queue}")).await;
        std::fs::write(file, &export.expect(0).stdout).unwrap();
        dsctl(&format!("queue import {copy} {file}")).await.expect(0);
        for user in [client(queue), client(&copy)] {
            let job = user.pop_one(LEASE, SECOND).await;
            user.nack(&job.receipt, Some(60_000), "down").await;
            assert_eq!((job.max_attempts, user.counts().await[3]), (20, dead), "{}", user.queue());
        }
    }
}

/// Generates one test for each scenario on each store.
macro_rules! on_both {
    ($($scenario:ident)*) => {
        on_both!(@on_raft false; $($scenario)*);
        on_both!(@on_redis true; $($scenario)*);
    };
    (@$store:ident $on_redis:literal; $($scenario:ident)*) => {
        mod $store {
            $(#[tokio::test]
            async fn $scenario() {
                super::$scenario(super::Nodes::start($on_redis).await).await;
            })*
        }
    };
}

on_both! {
    each_tick_creates_one_job_across_a_failover_without_dedup
    one_wrong_node_clock_does_not_affect_a_schedule
    runs_missed_in_a_full_outage_follow_the_missed_policy
    a_full_queue_delays_a_schedule_and_the_problem_is_reported
    a_schedule_is_paused_run_resumed_and_deleted
    many_schedules_are_listed_and_all_fire
    no_overlap_skips_runs_until_the_previous_job_has_ended
    a_job_that_falls_due_in_a_full_outage_is_delivered_afterwards
    a_failed_run_is_retried_only_until_the_next_one_is_due
}

#[tokio::test]
async fn a_new_redis_takes_jobs_although_a_node_has_never_started() {
    let redis = Redis::start(RedisPlan::default()).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let mut cluster = Cluster::prepare(Plan { role: Some(Role::Queue), lines, ..Plan::default() });
    cluster.node(0).spawn();
    let user = QueueTestClient::new(cluster.client("user"), "q");
    let producer = Producer::new(user.client(), "q").unwrap();
    let job = Job::new("p");
    cluster.wait_until("the push", async || producer.push(&job).await.ok()).await;
    assert_eq!(user.pop_one(Duration::ZERO, Duration::ZERO).await.payload, b"p");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_thousand_schedules_catch_up_with_a_day_without_an_election() {
        let mut nodes = Nodes::start(false).await;
        let names: Vec<_> = (0..100).map(|n| format!("s{n}")).collect();
        let all = |nodes: &Nodes| {
            let queue = |n| Schedules::new(nodes.user.client(), &format!("q{n}")).unwrap();
            (0..10).map(queue).collect::<Vec<_>>()
        };
        for queue in all(&nodes) {
            let minutely = || Recurring::cron("* * * * *", "Europe/Berlin", Job::new("p"));
            let added = names.iter().map(|name| queue.add(name, minutely()));
            futures::future::try_join_all(added).await.unwrap();
        }
        nodes.cluster.kill_all();
        (0..3).for_each(|at| nodes.shift_clock(at, 86_400));
        nodes.cluster.spawn_all().await;
        let term = nodes.cluster.wait_for_leader().await.term;
        let has_caught_up =
            async || (nodes.event_count("missed").await >= 1_000 * 999).then_some(());
        nodes.cluster.wait_until("all schedules to catch up", has_caught_up).await;
        // A loaded machine may cause one election. Schedules that delayed the leader's heartbeats would
        // cause many.
        assert!(nodes.cluster.wait_for_leader().await.term <= term + 1);
    }
}
