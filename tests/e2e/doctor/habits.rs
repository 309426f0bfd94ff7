//! Tests the doctor and related commands in the short forms that people type.

use dsync_harness::process::Cluster;

mod basic {
    use super::*;

    #[tokio::test]
    async fn doctor_without_arguments_prints_the_root_cause_and_fix_first() {
        let mut cluster = Cluster::start(3).await;
        cluster.wait_for_convergence().await;
        for name in ["node-lock-2", "node_lock_2", "lock-node-2"] {
            let info = cluster.dsctl(&["node", "info", name, "-o", "json"]).await.ok();
            assert_eq!(info.get("node"), Some(&"node-lock-2".into()));
        }
        let members = cluster.dsctl(&["member", "list"]).await;
        assert!(members.expect(0).stdout.contains("node-lock-3"), "{members}");
        cluster.node(2).kill();
        let brief = cluster.dsctl(&["doctor"]).await;
        let lines: Vec<&str> = brief.expect(1).stdout.lines().collect();
        let [cause, fix, .., last] = lines[..] else { panic!("{brief}") };
        assert!(cause.starts_with("ROOT CAUSE  DS-NET-002: node-lock-3"), "{brief}");
        assert!(fix.starts_with("FIX         start node-lock-3"), "{brief}");
        assert!(
            last.ends_with("checks passed.") && !brief.stdout.contains("DS-NET-001"),
            "{brief}"
        );
        let full = cluster.dsctl(&["doctor", "-v"]).await;
        assert!(full.stdout.starts_with(cause) && full.stdout.contains("DS-NET-001"), "{full}");
    }
}
