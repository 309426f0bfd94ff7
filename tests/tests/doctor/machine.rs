//! `dsctl doctor` on clusters where one machine has something wrong: its disk, its clock.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use dsync_tests::process::doctor::Diagnosis;
use dsync_tests::process::slow_disk::SlowDisk;
use dsync_tests::process::{Cluster, Node, Plan, clock};

/// A cluster whose second node has that fault.
async fn with(fault: impl FnOnce(&mut Node)) -> Cluster {
    let mut cluster = Cluster::prepare(Plan::default());
    fault(cluster.node(1));
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    cluster
}

/// That warning, about the second node. The disk of this machine may be slow as well.
async fn finds(cluster: &Cluster, id: &str) {
    let report = Diagnosis::of(&cluster.endpoints()).await;
    let wanted = (id.to_owned(), "warn".to_owned(), cluster.nodes[1].name.clone());
    assert!(report.findings().contains(&wanted), "{}", report.run);
    assert_eq!((report.verdict.as_str(), report.run.code), ("degraded", 0), "{}", report.run);
}

#[tokio::test]
async fn a_slow_disk() {
    let cluster = with(|node| SlowDisk::attach(node).delay(150)).await;
    finds(&cluster, "DS-RAFT-008").await;
}

#[tokio::test]
async fn a_wrong_clock() {
    let behind = |node: &mut Node| {
        let file = node.env_file.with_extension("clock");
        std::fs::write(&file, "-3600").expect("the folder is writable");
        node.environment = clock::environment(&file);
    };
    let cluster = with(behind).await;
    finds(&cluster, "DS-HOST-005").await;
}
