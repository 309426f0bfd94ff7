//! Tests `dsctl doctor` on clusters in which one machine has a slow disk or a wrong clock.

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::slow_disk::SlowDisk;
use dsync_harness::process::{Cluster, Node, Plan, clock};

/// Starts a cluster after applying `fault` to its second node.
async fn start_with_fault(fault: impl FnOnce(&mut Node)) -> Cluster {
    let mut cluster = Cluster::prepare(Plan::default());
    fault(cluster.node(1));
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    cluster
}

/// Asserts that the doctor has the warning `id` for the second node. Other warnings are allowed,
/// because the test machine's disk may be slow too.
async fn assert_warning(cluster: &Cluster, id: &str) {
    let report = Diagnosis::of(&cluster.endpoints()).await;
    let wanted = (id.to_owned(), "warn".to_owned(), cluster.nodes[1].name.clone());
    assert!(report.findings().contains(&wanted), "{}", report.run);
    assert_eq!((report.verdict.as_str(), report.run.code), ("degraded", 0), "{}", report.run);
}

#[tokio::test]
async fn a_slow_disk_causes_a_warning() {
    let cluster = start_with_fault(|node| SlowDisk::attach(node).delay(150)).await;
    assert_warning(&cluster, "DS-RAFT-008").await;
}

#[tokio::test]
async fn a_wrong_clock_causes_a_warning() {
    let behind = |node: &mut Node| {
        let file = node.env_file.with_extension("clock");
        std::fs::write(&file, "-3600").expect("the folder is writable");
        node.environment = clock::environment(&file);
    };
    let cluster = start_with_fault(behind).await;
    assert_warning(&cluster, "DS-HOST-005").await;
}
