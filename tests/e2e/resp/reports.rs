//! What `INFO`, errors and the doctor say about the keys and the room of the cache.

use std::sync::Arc;

use dsd::raft::EngineOptions;
use dsd::raft::storage::fs::{Fs, SimFs};
use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::local::{Local, wait_until};
use dsync_harness::process::resp::Resp;
use rustix::process::Signal;

use super::connect;

/// Returns the lines of a reply to `INFO`.
async fn info(client: &mut Resp, command: &str) -> Vec<String> {
    client.ask(command).await.split("\\r\\n").map(str::to_owned).collect()
}

async fn wait_for_databases(client: &mut Resp, wanted: &[&str]) {
    wait_until(&format!("{wanted:?}"), async || {
        let lines = info(client, "INFO keyspace").await;
        lines.iter().filter(|line| line.starts_with("db")).eq(wanted).then_some(())
    })
    .await;
}

#[tokio::test]
async fn info_counts_the_keys_of_each_database_at_any_node() {
    let nodes = Nodes::start(false, "").await;
    let lock_node = nodes.start_lock_node().await;
    let mut client = connect(&nodes, 0).await;
    let commands =
        ["SET a 1", "SET ~3:a 1 EX 600", "SELECT 3", "SET a 1 EX 600", "SET \n 1 EX 600"];
    assert_eq!(client.pipeline(&commands).await, ["+OK"; 5]);
    assert_eq!(client.pipeline(&["SELECT 12", "SET a 1", "SELECT 3"]).await, ["+OK"; 3]);
    let db0 = "db0:keys=2,expires=1,avg_ttl=0";
    let all = [db0, "db3:keys=2,expires=2,avg_ttl=0", "db12:keys=1,expires=0,avg_ttl=0"];
    wait_for_databases(&mut client, &all).await;
    wait_for_databases(&mut Resp::open(&lock_node.nodes[0].listen).await, &all).await;

    client.expect(&[("PERSIST a", ":1"), ("SELECT 12", "+OK"), ("FLUSHDB", "+OK")]).await;
    wait_for_databases(&mut connect(&nodes, 1).await, &[db0, "db3:keys=2,expires=1,avg_ttl=0"])
        .await;

    let lines = info(&mut client, "INFO").await;
    let node = &nodes.cluster.nodes[0];
    let port = format!("tcp_port:{}", node.listen.rsplit(':').next().unwrap());
    let process = format!("process_id:{}", node.pid().unwrap());
    for line in [format!("arch_bits:{}", usize::BITS), port, process] {
        assert!(lines.contains(&line), "{line}: {lines:?}");
    }
}

#[tokio::test]
async fn info_keeps_its_fields_while_the_leader_does_not_answer() {
    let nodes = Nodes::start(false, "").await;
    let leader = nodes.cluster.wait_for_leader().await.at;
    let mut client = connect(&nodes, (leader + 1) % 3).await;
    client.expect(&[("SET a 1", "+OK")]).await;
    wait_for_databases(&mut client, &["db0:keys=1,expires=0,avg_ttl=0"]).await;
    nodes.cluster.nodes[leader].signal(Signal::STOP);
    // A node that has lost its lease refuses `INFO`, but any other reply must be complete.
    let reply = wait_until("a reply to INFO", async || {
        let reply = connect(&nodes, (leader + 1) % 3).await.ask("INFO").await;
        (!reply.starts_with("-MASTERDOWN")).then_some(reply)
    })
    .await;
    nodes.cluster.nodes[leader].signal(Signal::CONT);
    for field in ["used_memory:", "maxmemory:", "evicted_keys:0", "db0:keys=1,"] {
        assert!(reply.contains(field), "{field}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disks_are_not_reported_as_maxmemory() {
    let disks = [SimFs::new(), SimFs::new(), SimFs::new()];
    let given = disks.iter().map(|disk| -> Arc<dyn Fs> { Arc::new(disk.clone()) }).collect();
    let local = Local::start_on(Role::Cache, EngineOptions::default(), given).await;
    for disk in &disks {
        disk.set_capacity(64 << 20);
    }
    let address = local.status(local.leader().await).await.unwrap().address;
    let value = "v".repeat(500_000);
    let mut refusal = None;
    for number in 0..500 {
        let reply = Resp::open(&address).await.call(["SET", &number.to_string(), &value]).await;
        if reply.starts_with("-OOM") {
            refusal = Some(reply);
            break;
        }
    }
    let refusal = refusal.unwrap();
    assert!(refusal.contains("disks") && !refusal.contains("maxmemory"), "{refusal}");
}

#[tokio::test]
async fn the_doctor_names_the_databases_and_prefixes_that_fill_the_cache_but_no_key() {
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1048576").await;
    let mut client = connect(&nodes, 0).await;
    for name in ["session:hunter2:cart", "session:hunter2:seen"] {
        assert_eq!(client.call(["RPUSH", name, &"x".repeat(450_000)]).await, ":1");
    }
    let names_prefix = async || {
        let report = nodes.cluster.dsctl(&["doctor", "cluster", "health", "-o", "json"]).await;
        Some(report.stdout).filter(|it| it.contains("session:"))
    };
    let report = nodes.cluster.wait_until("the prefixes", names_prefix).await;
    assert!(!report.contains("hunter"), "{report}");
    assert!(report.contains("DS-WRITE-008") && report.contains("in database 0"), "{report}");
}

#[tokio::test]
async fn the_doctor_reports_a_script_that_keeps_exceeding_a_limit() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    let is_reported = async || {
        let reply = client.ask("EVAL return(('x'):rep(9000000)) 0").await;
        assert!(reply.starts_with("-REFUSED"), "{reply:.80}");
        let report = nodes.cluster.dsctl(&["doctor", "cluster", "health", "-o", "json"]).await;
        report.stdout.contains("fewer elements at a time").then_some(())
    };
    nodes.cluster.wait_until("the doctor to report it", is_reported).await;
}
