//! Three nodes with all roles, a cluster secret and default timers, on disks that are slow, hung or
//! restored.

use std::fs;
use std::process::Command;
use std::time::Duration;

use dsync::api::Source;
use dsync_harness::cache::test_client::CacheTestClient;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::local::wait_until_ready;
use dsync_harness::process::machines::{self, has, put};
use dsync_harness::process::namespace::Namespace;
use dsync_harness::process::slow_disk::SlowDisk;
use dsync_harness::process::stats::Usage;
use dsync_harness::process::{Cluster, Node, dsctl};
use futures::future::join_all;
use tokio::time::sleep;

use crate::security::cluster_tokens::enable_cluster_secret;

const MIB: u64 = 1 << 20;

/// Starts the smallest documented cluster, and makes its first node lead every role.
async fn start() -> (Cluster, Vec<SlowDisk>) {
    start_with("").await
}

async fn start_with(lines: &str) -> (Cluster, Vec<SlowDisk>) {
    let mut cluster =
        machines::prepare(3, 3, &(enable_cluster_secret() + lines + "MAX_MEMORY_BYTES=460MiB"));
    let disks = cluster.nodes.iter_mut().map(SlowDisk::attach).collect();
    machines::start_and_initialize(&mut cluster).await;
    for role in ["lock", "queue", "cache"] {
        repeat_until_served(&cluster.nodes[0], &["raft", "transfer", "m1", "--role", role]).await;
    }
    put(&cluster, "before").await;
    (cluster, disks)
}

async fn repeat_until_served(node: &Node, arguments: &[&str]) {
    let served = async || (dsctl::run(&node.listen, arguments).await.code == 0).then_some(());
    wait_until_ready(&format!("{} to serve {arguments:?}", node.name), served).await;
}

/// Waits until the node serves a write to each role within the default timeout.
async fn wait_until_every_role_serves(node: &Node) {
    let writes = [
        ["lock", "acquire", "l", "--shared"],
        ["queue", "push", "q", "x"],
        ["cache", "set", "k", "x"],
    ];
    join_all(writes.iter().map(|write| repeat_until_served(node, write))).await;
}

/// Writes 300 MB to four keys, and calls `check` after each write.
async fn overwrite_large_values(cluster: &Cluster, check: impl Fn()) {
    let client = CacheTestClient::new(cluster.client("bulk"));
    let value = "x".repeat(400_000);
    let writer = async |key| {
        for _ in 0..188 {
            wait_until_ready("a write", async || client.set(key, &value).await.ok()).await;
            check();
            // At most 40 MB a second, so that the bounds do not depend on the speed of the machine.
            sleep(Duration::from_millis(40)).await;
        }
    };
    join_all(["a", "b", "c", "d"].map(writer)).await;
}

async fn wait_for_finding(cluster: &Cluster, check: &str, node: &str) {
    let is_named = async || {
        let findings = Diagnosis::of(&cluster.endpoints()).await.findings();
        findings.into_iter().find(|(id, _, at)| id == check && at == node)
    };
    cluster.wait_until(&format!("the doctor to report {check} at {node}"), is_named).await;
}

async fn assert_failover_with_disk_delays(delays_ms: [u64; 3]) {
    let (mut cluster, disks) = start().await;
    disks.iter().zip(delays_ms).for_each(|(disk, ms)| disk.delay(ms));
    wait_until_every_role_serves(&cluster.nodes[0]).await;
    cluster.node(0).kill();
    join_all(cluster.nodes[1..].iter().map(wait_until_every_role_serves)).await;
    assert_eq!(has(&cluster, "before").await, [true; 3]);
    wait_for_finding(&cluster, "DS-RAFT-008", "m3").await;
}

/// Returns a new fencing token, job token and cache version.
async fn issue_numbers(cluster: &Cluster) -> [u64; 3] {
    let number = async |command: &str, pointer| {
        let arguments: Vec<_> =
            command.split(' ').chain(["--timeout", "30s", "-o", "json"]).collect();
        let answer = cluster.dsctl(&arguments).await.ok();
        answer
            .pointer(pointer)
            .unwrap()
            .as_str()
            .unwrap()
            .rsplit(':')
            .next()
            .unwrap()
            .parse()
            .unwrap()
    };
    [
        number("lock acquire fenced", "/token").await,
        number("queue pop before", "/items/0/receipt").await,
        number("cache set fenced x", "/version").await,
    ]
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_leader_is_replaced_although_all_disks_are_slow() {
        assert_failover_with_disk_delays([1_000; 3]).await;
    }

    #[tokio::test]
    async fn a_slow_follower_keeps_up_with_many_small_writes() {
        let (mut cluster, disks) = start().await;
        disks[2].delay(700);
        let client = CacheTestClient::new(cluster.client("steady"));
        for _ in 0..2_000 {
            wait_until_ready("a write", async || client.set("small", "x").await.ok()).await;
        }
        cluster.node(0).kill();
        wait_until_every_role_serves(&cluster.nodes[1]).await;
    }

    #[tokio::test]
    async fn nobody_competes_with_the_target_of_a_transfer_when_all_disks_are_slow() {
        let (cluster, disks) = start().await;
        for disk in &disks {
            disk.delay(1_000);
        }
        for _ in 0..2 {
            repeat_until_served(&cluster.nodes[0], &["queue", "push", "q", "x"]).await;
        }
        let campaigns =
            |node: usize| cluster.nodes[node].logged().matches("election begins").count();
        // A busy machine can cause an unrelated election, so one undisturbed transfer is enough.
        for (node, target) in [(2, "m3"), (0, "m1"), (2, "m3")] {
            let by_rival = campaigns(1);
            let by_target = campaigns(node);
            let transfer = ["raft", "transfer", target, "--role", "queue", "--timeout", "20s"];
            if cluster.dsctl(&transfer).await.code == 0
                && campaigns(1) == by_rival
                && campaigns(node) > by_target
            {
                return;
            }
        }
        panic!("m2 has competed in every transfer:\n{}", cluster.nodes[1].tail(30));
    }

    #[tokio::test]
    async fn a_token_is_created_and_revoked_when_all_disks_are_slow() {
        let (cluster, disks) = start().await;
        for disk in &disks {
            disk.delay(1_000);
        }
        let ran = cluster.dsctl(&["token", "create", "app", "--role", "writer"]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        let ran = cluster.dsctl(&["token", "revoke", "app"]).await;
        assert!(format!("{ran:?}").contains("nodes already refuse it"), "{ran:?}");
    }

    #[tokio::test]
    async fn holders_keep_their_leases_when_all_disks_are_slow() {
        let (cluster, disks) = start().await;
        for disk in &disks {
            disk.delay(1_000);
        }
        // With several holders, each renewal also waits for the syncs of the others.
        let hold = async |lock| {
            let arguments = ["lock", "run", lock, "--timeout", "20s", "--", "sleep", "20"];
            let ran = cluster.dsctl(&arguments).await;
            assert_eq!(ran.code, 0, "{ran:?}");
        };
        join_all(["a", "b", "c", "d", "e", "f"].map(hold)).await;
    }

    #[tokio::test]
    async fn a_slow_follower_does_not_fill_the_disk_of_the_leader() {
        let (mut cluster, disks) = start().await;
        disks[2].delay(1_000);
        let log = cluster.nodes[0].data_dir.join("cache/log");
        overwrite_large_values(&cluster, || {
            let files = fs::read_dir(&log).unwrap().filter_map(|file| file.ok()?.metadata().ok());
            let bytes: u64 = files.map(|file| file.len()).sum();
            assert!(bytes < 192 * MIB, "the log has {} MiB", bytes / MIB);
        })
        .await;
        wait_for_finding(&cluster, "DS-RAFT-008", "m3").await;
        // From now on every write needs the slow follower, so it must catch up.
        cluster.node(1).kill();
        wait_until_every_role_serves(&cluster.nodes[0]).await;
    }

    #[tokio::test]
    async fn a_leader_is_replaced_although_one_disk_is_slow() {
        assert_failover_with_disk_delays([0, 0, 700]).await;
    }

    #[tokio::test]
    async fn cluster_init_succeeds_on_slow_disks() {
        let mut cluster = machines::prepare(3, 3, &enable_cluster_secret());
        let disks: Vec<_> = cluster.nodes.iter_mut().map(SlowDisk::attach).collect();
        cluster.spawn_all().await;
        join_all(cluster.nodes.iter().map(|node| node.wait_until_logged("event=node-started")))
            .await;
        for disk in &disks {
            disk.delay(1_000);
        }
        cluster.dsctl(&["cluster", "init", "--timeout", "5s"]).await.expect(0);
    }

    #[tokio::test]
    async fn doctor_only_warns_about_slow_disks_that_still_serve() {
        let (cluster, disks) = start().await;
        for disk in &disks {
            disk.delay(500);
        }
        let only_warns = async || {
            let findings = Diagnosis::of(&cluster.endpoints()).await.findings();
            let is_slow = findings.iter().any(|(id, ..)| id == "DS-WRITE-007");
            (is_slow && findings.iter().all(|(_, status, _)| status == "warn")).then_some(())
        };
        cluster.wait_until("the doctor to warn of slow requests", only_warns).await;
    }

    #[tokio::test]
    async fn leadership_is_transferred_under_load_when_all_disks_are_slow() {
        let (cluster, disks) = start().await;
        for disk in &disks {
            disk.delay(700);
        }
        let client = CacheTestClient::new(cluster.client("steady"));
        let write = async |key| loop {
            drop(client.set(key, "x").await);
        };
        let transfer = async {
            wait_until_every_role_serves(&cluster.nodes[0]).await;
            cluster.dsctl(&["raft", "transfer", "m3", "--role", "cache", "--timeout", "20s"]).await
        };
        tokio::select! {
            _ = join_all(["a", "b", "c"].map(write)) => {}
            ran = transfer => assert_eq!(ran.code, 0, "{ran:?}"),
        }
    }

    #[tokio::test]
    async fn a_default_lease_survives_a_failover_to_a_slow_majority() {
        let (mut cluster, disks) = start().await;
        disks[2].delay(1_000);
        let endpoints = cluster.endpoints();
        // The holders start at different times, so that the leader dies just before one of them renews.
        let hold = async |number: u64| {
            sleep(Duration::from_secs(number)).await;
            let arguments = ["lock", "run", &number.to_string(), "--", "sleep", "20"];
            let ran = dsctl::run(&endpoints, &arguments).await;
            assert_eq!(ran.code, 0, "{ran:?}");
        };
        tokio::join!(join_all((0..5).map(hold)), async {
            sleep(Duration::from_secs(9)).await;
            cluster.node(0).kill();
        });
    }

    #[tokio::test]
    async fn a_leader_with_a_hung_disk_steps_down_and_its_memory_stays_bounded() {
        let (mut cluster, disks) = start().await;
        disks[0].hang();
        wait_until_every_role_serves(&cluster.nodes[0]).await;
        overwrite_large_values(&cluster, || {}).await;
        let peak = Usage::of(cluster.nodes[0].pid().unwrap()).peak_kib * 1_024;
        assert!(peak < 200 * MIB, "the node grew to {} MiB", peak / MIB);
        assert_ne!(cluster.wait_for_leader().await.at, 0);
        join_all(cluster.nodes.iter().map(wait_until_every_role_serves)).await;
        wait_for_finding(&cluster, "DS-RAFT-011", "m1").await;
        let status =
            cluster.dsctl(&["raft", "peers", "--role", "cache", "-o", "json"]).await.json();
        let nodes = status["items"].as_array().unwrap();
        assert_eq!(nodes.iter().filter(|node| node["state"] == "leader").count(), 1, "{status}");

        disks[0].delay(0);
        cluster.node(1).kill();
        wait_until_every_role_serves(&cluster.nodes[0]).await;
        assert_eq!(has(&cluster, "before").await, [true; 3]);
    }

    #[tokio::test]
    async fn doctor_reports_a_follower_that_receives_no_large_packets() {
        let Some(network) = Namespace::enter() else { return };
        let (cluster, _disks) = start().await;
        network.filter(&cluster.nodes[2].listen, "-m length --length 1451:65535 -j DROP");
        repeat_until_served(&cluster.nodes[0], &["queue", "push", "q", &"x".repeat(5_000)]).await;
        let (_, fix) = Diagnosis::wait_for_finding(&cluster, "but large ones do not, at m3").await;
        assert!(fix.contains("check the MTU"), "{fix}");
    }

    #[tokio::test]
    async fn a_follower_with_a_hung_disk_drops_its_read_lease_and_forwards_reads() {
        // A write that waited for this lease would time out.
        let (cluster, disks) = start_with("CACHE_LEASE_MS=60000\n").await;
        let at = |node: usize| {
            CacheTestClient::new(client_of(vec![cluster.nodes[node].listen.clone()], "test"))
        };
        let writer = at(1);
        let reader = at(2);
        let reads_from = async |source| {
            let has_source = async || {
                (reader.get_with_version("k", None).await.ok()?.from == source).then_some(())
            };
            cluster.wait_until(&format!("a read from {source:?}"), has_source).await;
        };
        reads_from(Source::Shared).await;
        disks[2].hang();
        for value in (0..100).map(|number| number.to_string()) {
            writer.set("k", &value).await.unwrap();
            assert_eq!(reader.get("k").await.unwrap(), Some(value));
        }
        reads_from(Source::Memory).await;
        disks[2].delay(0);
        reads_from(Source::Shared).await;
    }

    #[tokio::test]
    async fn a_leadership_transfer_to_the_only_node_with_a_slow_disk_is_refused() {
        let (cluster, disks) = start().await;
        disks[2].delay(400);
        let is_known_as_slow = async || {
            repeat_until_served(&cluster.nodes[0], &["queue", "push", "q", "x"]).await;
            let status =
                cluster.dsctl(&["raft", "status", "m3", "--role", "queue", "-o", "json"]).await;
            (status.json()["fsync_p50_us"].as_u64()? >= 400_000).then_some(())
        };
        cluster.wait_until("the median to rise", is_known_as_slow).await;
        let ran = cluster.dsctl(&["raft", "transfer", "m3", "--role", "queue"]).await;
        assert!(ran.expect(69).stderr.contains("the disk of m3 is slow"), "{ran}");
    }

    #[tokio::test]
    async fn tokens_and_versions_keep_rising_after_all_disks_are_rolled_back() {
        let mut cluster = machines::prepare(3, 3, &enable_cluster_secret());
        for node in &mut cluster.nodes {
            node.environment.push(("COUNT_FROM".to_owned(), String::new()));
        }
        machines::start_and_initialize(&mut cluster).await;
        put(&cluster, "before").await;
        cluster.kill_all();
        let image = |node: &Node| node.data_dir.with_extension("image");
        for node in &cluster.nodes {
            fs::rename(&node.data_dir, image(node)).unwrap();
        }

        let mut issued = [0; 3];
        for _ in 0..2 {
            for node in &cluster.nodes {
                let copy =
                    Command::new("cp").arg("-a").arg(image(node)).arg(&node.data_dir).status();
                assert!(copy.unwrap().success());
            }
            cluster.spawn_all().await;
            machines::wait_until_all_roles_serve(&cluster).await;
            let numbers = issue_numbers(&cluster).await;
            assert!(
                numbers.iter().zip(issued).all(|(new, old)| *new > old),
                "{numbers:?} after {issued:?}"
            );
            issued = numbers;
            cluster.kill_all();
            cluster.nodes.iter().for_each(|node| fs::remove_dir_all(&node.data_dir).unwrap());
        }
    }
}
