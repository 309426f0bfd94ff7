//! Clusters whose nodes are not told where the others reach them: they form all the same.

use dsync_tests::process::doctor::Diagnosis;
use dsync_tests::process::node::Node;
use dsync_tests::process::ports::Ports;
use dsync_tests::process::{Cluster, Plan};

/// One port, and for each node a loopback address of its own, as machines have.
#[tokio::test]
async fn one_port_at_three_addresses() {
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

/// Nodes that listen everywhere know the name of their machine at best; the others have another one for them.
/// Each learns it, and the cluster forms; after a restart of all it is there again.
#[tokio::test]
async fn nodes_learn_what_the_others_call_them() {
    let mut cluster = Cluster::prepare(Plan::default());
    for node in &mut cluster.nodes {
        let own = format!("NODE_ADVERTISE={}\n", node.listen);
        node.edit(&own, "DSYNC_INSECURE=true\n");
        node.edit("NODE_HOST=127.0.0.1\n", "NODE_HOST=0.0.0.0\n");
        // The machine that runs the tests may be called localhost itself.
        node.edit("127.0.0.1:", "localhost:");
        node.edit("METRICS_ADDR=localhost:", "METRICS_ADDR=127.0.0.1:");
    }
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    cluster.wait_for_convergence().await;
    let first = cluster.nodes[0].listen.clone();
    let said = cluster.nodes[0].logged();
    assert!(said.contains(&format!("know this node as {first}")), "{said}");
    // That it is open is told, and nothing that does not work.
    Diagnosis::of(&cluster.endpoints()).await.run.expect(0);
    cluster.dsctl(&["lock", "acquire", "a", "--ttl", "1m"]).await.expect(0);
    assert_eq!(cluster.stop_all().await, [0, 0, 0]);
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    cluster.dsctl(&["lock", "show", "a"]).await.expect(0);
}

/// What was said by hand counts, though it is wrong: then log and doctor say what to write.
#[tokio::test]
async fn a_wrong_address_that_was_given_is_named() {
    let mut cluster = Cluster::prepare(Plan::default());
    let right = cluster.nodes[0].listen.clone();
    let port = right.rsplit(':').next().unwrap().to_owned();
    let wrong = format!("127.0.0.99:{port}");
    cluster
        .node(0)
        .edit(&format!("NODE_ADVERTISE={right}\n"), &format!("NODE_ADVERTISE={wrong}\n"));
    cluster.spawn_all().await;
    // One peer is enough to cause the log message, but the doctor must reach all nodes.
    for node in &cluster.nodes {
        node.until_logged("event=node-started").await;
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
