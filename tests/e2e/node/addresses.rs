//! Clusters form even if their nodes are not configured with an address to advertise.

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::node::Node;
use dsync_harness::process::ports::Ports;
use dsync_harness::process::{Cluster, Plan};

/// Each node has its own loopback address, so all can use the same port, as on separate machines.
#[tokio::test]
async fn one_port_on_three_ip_addresses_forms_a_cluster() {
    let mut ports = Ports::claim();
    let folder = tempfile::tempdir().unwrap();
    let port = ports.take();
    let host = |at: usize| format!("127.0.0.{}", at + 1);
    let nodes = (0..3).map(|at| {
        let peers =
            (0..3).filter(|other| *other != at).map(|other| format!("{}:{port}", host(other)));
        let lines = format!("PEER_ADDRESSES={}\n", peers.collect::<Vec<_>>().join(","));
        let name = format!("node-lock-{}", at + 1);
        Node::prepare_at(folder.path(), &name, (&host(at), port), ports.take(), &lines)
    });
    let nodes = nodes.collect();
    let mut cluster = Cluster::of(nodes, ports, folder);
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
}

/// A node that listens on all interfaces knows only its host name, while its peers use another name
/// for it. Each node learns that name, so the cluster forms and recovers from a full restart.
#[tokio::test]
async fn nodes_learn_their_advertised_address_from_peers() {
    let mut cluster = Cluster::prepare(Plan::default());
    for node in &mut cluster.nodes {
        let own = format!("NODE_ADVERTISE={}\n", node.listen);
        node.edit_env_file(&own, "DSYNC_INSECURE=true\n");
        node.edit_env_file("NODE_HOST=127.0.0.1\n", "NODE_HOST=0.0.0.0\n");
        // The host name of the test machine may itself be `localhost`.
        node.edit_env_file("127.0.0.1:", "localhost:");
        node.edit_env_file("METRICS_ADDR=localhost:", "METRICS_ADDR=127.0.0.1:");
    }
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    cluster.wait_for_convergence().await;
    let first = cluster.nodes[0].listen.clone();
    let said = cluster.nodes[0].logged();
    assert!(said.contains(&format!("know this node as {first}")), "{said}");
    // The doctor warns that the cluster has no authentication, but reports no failure.
    Diagnosis::of(&cluster.endpoints()).await.run.expect(0);
    cluster.dsctl(&["lock", "acquire", "a", "--ttl", "1m"]).await.expect(0);
    assert_eq!(cluster.stop_all().await, [0, 0, 0]);
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    cluster.dsctl(&["lock", "show", "a"]).await.expect(0);
}

/// An explicit `NODE_ADVERTISE` is used even if it is wrong. The log and the doctor then suggest
/// the correct value.
#[tokio::test]
async fn log_and_doctor_report_a_wrong_advertised_address() {
    let mut cluster = Cluster::prepare(Plan::default());
    let right = cluster.nodes[0].listen.clone();
    let port = right.rsplit(':').next().unwrap().to_owned();
    let wrong = format!("127.0.0.99:{port}");
    cluster
        .node(0)
        .edit_env_file(&format!("NODE_ADVERTISE={right}\n"), &format!("NODE_ADVERTISE={wrong}\n"));
    cluster.spawn_all().await;
    // One peer is enough to cause the log message, but the doctor must reach all nodes.
    for node in &cluster.nodes {
        node.wait_until_logged("event=node-started").await;
    }
    let said = format!("set NODE_ADVERTISE={right} here");
    let node = &cluster.nodes[0];
    cluster.wait_until(&said, async || node.logged().contains(&said).then_some(())).await;
    let report = Diagnosis::of(&cluster.endpoints()).await;
    report.expect("failed", "DS-NET-018", "node-lock-1");
    assert!(
        report.run.stdout.contains(&format!("NODE_ADVERTISE={right} for node-lock-1")),
        "{}",
        report.run
    );
}
