//! Keys with an absolute expiry time, and the statistics that `INFO` reports for them.

use std::time::Duration;

use dsd::telemetry::wall_ms;
use dsync_harness::cache::nodes::Nodes;

use super::connect;

mod long {
    use super::*;

    #[tokio::test]
    async fn keys_with_a_deadline_expire_while_all_nodes_are_down() {
        let mut nodes = Nodes::start(false, "").await;
        let mut client = connect(&nodes, 0).await;
        let soon = wall_ms() + 8_000;
        let commands = [
            format!("SET token 1 PXAT {soon}"),
            "INCR token".to_owned(),
            "SET later 1".to_owned(),
            format!("PEXPIREAT later {}", soon + 3_600_000),
        ];
        assert_eq!(client.pipeline(&commands).await, ["+OK", ":2", "+OK", ":1"]);
        nodes.cluster.kill_all();
        tokio::time::sleep(Duration::from_millis(soon.saturating_sub(wall_ms()))).await;
        nodes.cluster.spawn_all().await;
        nodes.wait_until_serving(3).await;
        let mut client = connect(&nodes, 1).await;
        client.expect(&[("GET token", "$-1"), ("GET later", "$1 1"), ("GET later", "$1 1")]).await;

        let lines = [
            "connected_clients:1\\r",
            "keyspace_hits:2",
            "keyspace_misses:1",
            "expired_keys:1",
            "evicted_keys:0",
            "keys=1,expires=1",
            "uptime_in_seconds:",
        ];
        let has_all = async || {
            let info = client.ask("INFO").await;
            lines.iter().all(|line| info.contains(line)).then_some(())
        };
        nodes.cluster.wait_until("the figures of INFO", has_all).await;
    }
}
