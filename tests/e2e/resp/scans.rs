//! `SCAN` behind a load balancer, where each call may reach another node.

use std::collections::BTreeSet;

use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Node, machines};

/// The number of keys, which is enough for four `SCAN` pages with a small `COUNT`.
const KEYS: usize = 3_100;

/// Fetches each page from the next node, and checks that every key is returned once.
async fn scan_across_nodes(nodes: &[Node]) {
    let mut writer = Resp::open(&nodes.first().unwrap().listen).await;
    let mut remaining: BTreeSet<String> = (0..KEYS).map(|n| format!("k{n}")).collect();
    let pairs = remaining.iter().flat_map(|key| [key.as_str(), "v"]);
    assert_eq!(writer.call(["MSET", "other", "v"].into_iter().chain(pairs)).await, "+OK");

    let mut cursor = "0".to_owned();
    for (page, node) in nodes.iter().cycle().enumerate() {
        let mut client = Resp::open(&node.listen).await;
        let reply = client.ask(&format!("SCAN {cursor} MATCH k* COUNT 10")).await;
        assert!(reply.starts_with("*2 "), "page {page} at {}: {reply}", node.name);
        let keys: Vec<&str> = reply.split(' ').skip(5).step_by(2).collect();
        assert!(keys.iter().all(|key| remaining.remove(*key)), "page {page} repeats a key");
        // Only the key at the cursor is deleted, so a scan that started over would repeat the others.
        assert_eq!(client.call(["DEL", keys.last().unwrap()]).await, ":1");
        reply.split(' ').nth(2).unwrap().clone_into(&mut cursor);
        if cursor == "0" {
            assert!(page >= nodes.len(), "every node must have continued the scan");
            break;
        }
    }
    assert_eq!(remaining, BTreeSet::new());
    assert_eq!(writer.ask("SCAN 5000000000").await, "-ERR invalid cursor");
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn any_node_continues_a_scan() {
        scan_across_nodes(&machines::start(3, "").await.nodes).await;
    }
}
