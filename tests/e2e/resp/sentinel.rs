//! Sentinel emulation: each node reports itself as the master for as long as it can serve.

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::node::http_get;

use super::connect;

const ADDRESS: &str = "SENTINEL get-master-addr-by-name dsync";

mod long {
    use super::*;

    #[tokio::test]
    async fn a_node_reports_itself_as_master_only_while_it_can_serve() {
        let mut nodes = Nodes::start(false, "RESP_PUBLIC_ADDRESS=far.example:1").await;
        let port = nodes.cluster.nodes[0].listen.split_once(':').unwrap().1.to_owned();
        let (mut client, mut listener) = (connect(&nodes, 0).await, connect(&nodes, 0).await);
        let me = format!("*2 $9 127.0.0.1 ${} {port}", port.len());
        client
            .expect(&[(ADDRESS, &me), ("SENTINEL get-master-addr-by-name mymaster", "*-1")])
            .await;
        client.expect(&[("SENTINEL replicas dsync", "*0")]).await;
        // Before 5.12, node-redis forgets every Sentinel that is not in this list.
        let others = client.ask("SENTINEL sentinels dsync").await;
        let are_listed: Vec<_> =
            nodes.cluster.nodes.iter().map(|node| others.contains(&node.listen)).collect();
        assert_eq!(are_listed, [false, true, true], "{others}");
        assert!(client.ask("SENTINEL MASTERS").await.contains("flags $6 master "));
        assert!(connect(&nodes, 0).await.ask("PSUBSCRIBE *").await.ends_with(":1"));
        let subscribed = "*3 $9 subscribe $14 +switch-master :1";
        listener
            .expect(&[("SUBSCRIBE +switch-master", subscribed), ("PING", "*2 $4 pong $0 ")])
            .await;
        // The node looks at the members twice a second, and must first see them all answer.
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;

        nodes.cluster.node(1).kill();
        let message = listener.reply().await;
        assert!(message.starts_with("*3 $7 message $14 +switch-master"), "{message}");
        assert!(message.ends_with(&format!(" 127.0.0.1 {port}")), "{message}");

        nodes.cluster.node(2).kill();
        let is_down = async || connect(&nodes, 0).await.ask(ADDRESS).await.is_empty().then_some(());
        nodes.cluster.wait_until("the node to say that it is down", is_down).await;
        assert_eq!(connect(&nodes, 0).await.ask("SENTINEL MASTERS").await, "");
        for check in ["PING", "ROLE", "INFO replication"] {
            assert!(
                connect(&nodes, 0).await.ask(check).await.starts_with("-MASTERDOWN"),
                "{check}"
            );
        }
        let is_unready = async || {
            http_get(&nodes.cluster.nodes[0].metrics, "/readyz").await.contains("503").then_some(())
        };
        nodes.cluster.wait_until("the probe to fail", is_unready).await;
        assert_eq!(client.ask("GET k").await, "", "so that the client looks for another node");
        for command in ["RPUSH q x", "WATCH k", "SCAN 0"] {
            assert_eq!(connect(&nodes, 0).await.ask(command).await, "", "{command}");
        }
    }
}
