//! Times to live and delays also run during an outage, and between a backup and its restore. The
//! tests advance the nodes' wall clocks instead of waiting.

use std::path::PathBuf;

use dsync_core::node::Role;
use dsync_harness::process::dsctl::Run;
use dsync_harness::process::{Cluster, Plan, clock};
use futures::future::join_all;
use rustix::process::Signal;
use serde_json::Value;

const ROLES: [Role; 2] = [Role::Queue, Role::Cache];
const HOUR_MS: u64 = 3_600_000;

/// Nodes of one role, each with a wall clock that the test can set.
struct Nodes {
    cluster: Cluster,
    role: Role,
}

impl Nodes {
    /// Starts one node for each entry of `hours`, with a clock that is so far ahead.
    async fn start(role: Role, hours: &[i64]) -> Self {
        let plan = Plan { size: hours.len(), role: Some(role), ..Plan::default() };
        let mut nodes = Self { cluster: Cluster::prepare(plan), role };
        nodes.set_clocks(hours);
        for at in 0..hours.len() {
            nodes.cluster.node(at).environment = clock::environment(&nodes.clock_file(at));
        }
        nodes.spawn().await;
        nodes
    }

    async fn spawn(&mut self) {
        self.cluster.spawn_all().await;
        self.cluster.wait_for_convergence().await;
    }

    fn clock_file(&self, at: usize) -> PathBuf {
        self.cluster.folder().join(format!("clock-{at}"))
    }

    fn set_clocks(&self, hours: &[i64]) {
        // A node must never read a file that is half written.
        let draft = self.cluster.folder().join("clock.new");
        for (at, hours) in hours.iter().enumerate() {
            std::fs::write(&draft, format!("{:+}\n", hours * 3_600)).unwrap();
            std::fs::rename(&draft, self.clock_file(at)).unwrap();
        }
    }

    async fn run(&self, command: &str) -> Run {
        let words: Vec<_> = command.split(' ').chain(["--timeout", "60s", "-o", "json"]).collect();
        self.cluster.dsctl(&words).await
    }

    /// Stores `short`, which lives for an hour, and `long`, which lives for ten. A queue also gets a
    /// lease of an hour, and jobs with such delays.
    async fn fill(&self) {
        let commands: &[&str] = if self.role == Role::Cache {
            &["cache set short x --ttl 1h", "cache set long x --ttl 10h"]
        } else {
            &[
                "queue push q x --id leased",
                "queue pop q --lease 1h",
                "queue push q x --id short --ttl 1h",
                "queue push q x --id long --ttl 10h",
                "queue push later x --id short --delay 1h",
                "queue push later x --id long --delay 10h",
            ]
        };
        for command in commands {
            self.run(command).await.expect(0);
        }
    }

    /// Checks that `hours` have passed for what [`Self::fill`] stored. The first request is the one
    /// that could see something that has expired.
    async fn assert_passed(&self, hours: u64) {
        if self.role == Role::Cache {
            assert_eq!(self.run("cache get short").await.code == 0, hours == 0);
        } else {
            let first = self.run("queue pop q").await.ok();
            assert_eq!(
                first["items"][0]["id"],
                if hours == 0 { "short" } else { "long" },
                "{first}"
            );
            let due = self.run("queue pop later --max 2").await;
            assert_eq!(due.stdout.contains("short"), hours > 0, "{}", due.stdout);
            assert_hours_left(&self.run("queue peek q --id leased").await.ok()["expires_in_ms"], 1);
        }
        self.assert_long_has_left(10 - hours).await;
    }

    async fn assert_long_has_left(&self, hours: u64) {
        let (command, field) = if self.role == Role::Cache {
            ("cache get long", "ttl_ms")
        } else {
            ("queue peek later --id long", "due_ms")
        };
        assert_hours_left(&self.run(command).await.ok()[field], hours);
    }

    async fn committed(&self) -> u64 {
        self.cluster.raft().await.iter().flatten().map(|view| view.committed).max().unwrap()
    }
}

fn assert_hours_left(left_ms: &Value, hours: u64) {
    assert_eq!(left_ms.as_u64().map(|ms| (ms + HOUR_MS / 2) / HOUR_MS), Some(hours), "{left_ms}");
}

/// Restarts all nodes with other clocks, and checks how many hours have passed.
async fn check_outage(before: &[i64], after: &[i64], hours: u64) {
    join_all(ROLES.map(async |role| {
        let mut nodes = Nodes::start(role, before).await;
        nodes.fill().await;
        nodes.cluster.kill_all();
        nodes.set_clocks(after);
        nodes.spawn().await;
        nodes.assert_passed(hours).await;
        // A second outage, which takes no time, must not count the first one again.
        nodes.cluster.kill_all();
        nodes.spawn().await;
        nodes.assert_long_has_left(10 - hours).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_counts_for_times_to_live_and_delays_but_not_for_leases() {
    check_outage(&[0], &[2], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_goes_back_in_an_outage_adds_no_time() {
    check_outage(&[0], &[-5], 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_wrong_clock_among_three_does_not_change_the_length_of_an_outage() {
    check_outage(&[-7, 0, 0], &[2, 2, 50], 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_time_without_a_quorum_counts() {
    join_all(ROLES.map(async |role| {
        let mut nodes = Nodes::start(role, &[0; 3]).await;
        nodes.fill().await;
        let leader = nodes.cluster.wait_for_leader().await.at;
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        for at in followers {
            nodes.cluster.node(at).signal(Signal::STOP);
        }
        let has_stopped = async || {
            let view = nodes.cluster.raft().await.swap_remove(leader)?;
            let limit = 2 * view.election_timeout_ms.1;
            view.quorum_ack_age_ms.is_none_or(|age| age > limit).then_some(())
        };
        nodes.cluster.wait_until("cluster time to stop", has_stopped).await;
        nodes.set_clocks(&[2; 3]);
        for at in followers {
            nodes.cluster.node(at).signal(Signal::CONT);
        }
        nodes.assert_passed(2).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setting_the_clock_of_a_serving_leader_expires_nothing_even_after_a_restart() {
    join_all(ROLES.map(async |role| {
        let mut nodes = Nodes::start(role, &[0]).await;
        nodes.fill().await;
        let before = nodes.committed().await;
        nodes.set_clocks(&[2]);
        let is_logged = async || (nodes.committed().await > before).then_some(());
        nodes.cluster.wait_until("the new offset to be logged", is_logged).await;
        nodes.cluster.kill_all();
        nodes.spawn().await;
        nodes.assert_passed(0).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_subtracts_the_time_since_the_backup() {
    join_all(ROLES.map(async |role| {
        let (lost, new) = tokio::join!(Nodes::start(role, &[0]), Nodes::start(role, &[2]));
        lost.fill().await;
        let file = lost.cluster.folder().join("backup");
        lost.run(&format!("raft snapshot save {}", file.display())).await.expect(0);
        new.run(&format!("raft snapshot restore {} --yes", file.display())).await.expect(0);
        new.assert_passed(2).await;
    }))
    .await;
}
