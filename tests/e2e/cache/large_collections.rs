//! Checks that large collections, transactions and scripts do not disturb the other roles of a node.

use std::cell::Cell;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::node::http_get;
use dsync_harness::process::resp::{Resp, frame};
use dsync_harness::process::{Cluster, machines};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

const SETTINGS: &str = "CACHE_MEMORY_BYTES=1GiB\n";
const MEMBERS_PER_COMMAND: usize = 5_000;

async fn add_members(client: &mut Resp, key: &str, count: usize) {
    for first in (0..count).step_by(MEMBERS_PER_COMMAND) {
        let pairs = (first..first + MEMBERS_PER_COMMAND).map(|n| format!("{n} {key}{n}"));
        let command = format!("ZADD {key} {}", pairs.collect::<Vec<_>>().join(" "));
        assert_eq!(client.ask(&command).await, format!(":{MEMBERS_PER_COMMAND}"));
    }
}

/// Returns the Raft term of each role at each node.
async fn terms(cluster: &Cluster) -> Vec<String> {
    let mut all = Vec::new();
    for node in &cluster.nodes {
        let metrics = http_get(&node.metrics, "/metrics").await;
        all.extend(metrics.lines().filter(|it| it.starts_with("dsync_raft_term")).map(Into::into));
    }
    assert_eq!(all.len(), cluster.nodes.len() * Role::ALL.len());
    all
}

/// Waits until every node gives this reply.
async fn wait_for_reply(cluster: &Cluster, command: &str, reply: &str) {
    for node in &cluster.nodes {
        let mut client = Resp::open(&node.listen).await;
        cluster
            .wait_until(command, async || (client.ask(command).await == reply).then_some(()))
            .await;
    }
}

/// Asserts that locks are granted while `work` runs, and that no role elects a leader.
async fn assert_undisturbed(cluster: &Cluster, name: &str, work: impl Future<Output = ()>) {
    let (before, is_done) = (terms(cluster).await, Cell::new(false));
    let working = async {
        work.await;
        // Nodes free memory and write snapshots after they have replied.
        sleep(Duration::from_secs(2)).await;
        is_done.set(true);
    };
    let locking = async {
        for number in (0_u64..).take_while(|_| !is_done.get()) {
            let lock = format!("{name}-{number}");
            cluster.dsctl(&["lock", "acquire", &lock, "--ttl", "10s"]).await.expect(0);
            sleep(Duration::from_millis(100)).await;
        }
    };
    let longest_ping = async |address: &str| {
        let (mut client, mut longest) = (Resp::open(address).await, Duration::ZERO);
        while !is_done.get() {
            let begun = Instant::now();
            assert_eq!(client.ask("PING").await, "+PONG");
            longest = longest.max(begun.elapsed());
            sleep(Duration::from_millis(10)).await;
        }
        longest
    };
    let pinging = join_all(cluster.nodes.iter().map(|node| longest_ping(&node.listen)));
    let ((), (), stalls) = tokio::join!(working, locking, pinging);
    println!("{name}: the longest PING at each node took {stalls:.0?}");
    assert_eq!(terms(cluster).await, before, "{name} has deposed a leader");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_million_elements_are_saved_deleted_restored_and_expired() {
        let cluster = machines::start(3, SETTINGS).await;
        let mut client = Resp::open(&cluster.nodes[0].listen).await;
        let file = cluster.folder().join("cache.snap");
        let file = file.to_str().expect("the path is text");
        let snapshot = async |verb| {
            let options = ["--role", "cache", "--yes", "--timeout", "120s"];
            cluster
                .dsctl(&[&["raft", "snapshot", verb, file][..], &options].concat())
                .await
                .expect(0);
        };
        assert_undisturbed(&cluster, "fill", add_members(&mut client, "large", 1_000_000)).await;
        assert_undisturbed(&cluster, "save", snapshot("save")).await;
        assert_undisturbed(&cluster, "delete", client.expect(&[("DEL large", ":1")])).await;
        wait_for_reply(&cluster, "ZCARD large", ":0").await;
        let restore = async {
            snapshot("restore").await;
            wait_for_reply(&cluster, "ZCARD large", ":1000000").await;
        };
        assert_undisturbed(&cluster, "restore", restore).await;
        let expire = async {
            assert_eq!(client.ask("PEXPIRE large 100").await, ":1");
            wait_for_reply(&cluster, "ZCARD large", ":0").await;
        };
        assert_undisturbed(&cluster, "expire", expire).await;
    }

    #[tokio::test]
    async fn the_largest_transactions_depose_no_leader() {
        let cluster = machines::start(3, SETTINGS).await;
        let mut client = Resp::open(&cluster.nodes[0].listen).await;
        add_members(&mut client, "a", 125_000).await;
        add_members(&mut client, "b", 120_000).await;
        for (name, command, reply) in [
            ("union", "ZUNIONSTORE c 2 a b WEIGHTS 2 3", ":245000"),
            ("trim", "ZREMRANGEBYRANK c 1 -1", ":244999"),
        ] {
            assert_undisturbed(&cluster, name, client.expect(&[(command, reply)])).await;
        }
        let bits = [vec!["MULTI"], vec!["SETBIT bits 4194303 1"; 900], vec!["EXEC"]].concat();
        let set_bits = async {
            let reply = client.pipeline(&bits).await.pop().expect("EXEC has a reply");
            assert!(reply.starts_with("*900 :0 :1"), "{reply}");
        };
        assert_undisturbed(&cluster, "bits", set_bits).await;
    }

    #[tokio::test]
    async fn endless_scripts_delay_no_lock_and_no_other_write() {
        let cluster = machines::start(3, "").await;
        let address = &cluster.nodes[0].listen;
        let (mut looper, mut writer) = (Resp::open(address).await, Resp::open(address).await);
        let is_done = Cell::new(false);
        let loops = async {
            let script = |n| frame(["EVAL", &format!("while true do end -- {n}"), "0"]);
            looper.send(&(0..300).flat_map(script).collect::<Vec<_>>()).await;
            for _ in 0..300 {
                let reply = looper.reply().await;
                assert!(reply.contains("time limit"), "{reply}");
            }
            is_done.set(true);
        };
        let writes = async {
            while !is_done.get() {
                assert_eq!(writer.ask("SET key value").await, "+OK");
                cluster.dsctl(&["queue", "push", "jobs", "payload"]).await.expect(0);
            }
        };
        assert_undisturbed(&cluster, "scripts", async { tokio::join!(loops, writes).0 }).await;
    }
}
