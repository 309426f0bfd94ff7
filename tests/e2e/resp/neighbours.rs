//! How Redis commands interact with other cache features: loads, eviction and node limits.

use dsync::cache::Load;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;

use super::connect;

async fn every_kind_of_delete_invalidates_a_running_load(nodes: &Nodes, client: &mut Resp) {
    client.expect(&[("SELECT 1", "+OK"), ("SET k other", "+OK"), ("SELECT 0", "+OK")]).await;
    let deletes: [&[&str]; 5] = [
        &["FLUSHDB"],
        &["GETDEL k"],
        &["EXPIRE k 0"],
        &["WATCH k", "MULTI", "GET k", "DEL k", "EXEC"],
        &["SELECT 1", "GET k", "SELECT 0", "FLUSHALL"],
    ];
    let mut replies = Vec::new();
    for commands in deletes {
        let loader = async || {
            replies = client.pipeline(commands).await;
            Ok::<_, ()>("old")
        };
        nodes.client(1).get_or_load("k", &Load::new(), loader).await.unwrap();
        assert_eq!(client.ask("GET k").await, "$-1", "after {commands:?}: {replies:?}");
    }
    assert_eq!(replies[1], "$5 other", "FLUSHDB has left the other database alone");
}

async fn only_long_replies_exceed_the_limits_of_a_transaction(client: &mut Resp) {
    client.call(["SET", "big", &"x".repeat(500_000)]).await;
    let rewrites = [vec!["MULTI"], vec!["SETRANGE big 0 y"; 100], vec!["EXEC"]].concat();
    // The log holds only the changed bytes, so the effects stay far below their limit.
    assert_eq!(client.pipeline(&rewrites).await[101], format!("*100{}", " :500000".repeat(100)));
    client.expect(&[("GETRANGE big 0 1", "$2 yx")]).await;
    let reads = [vec!["MULTI"], ["GET big", "DEL a"].repeat(80), vec!["EXEC"]].concat();
    assert!(client.pipeline(&reads).await[161].contains("the replies are too long"));
}

async fn a_long_transaction_is_applied_completely(client: &mut Resp) {
    let sets = (0..600).map(|n| format!("SET bulk{} {n}", n % 300));
    let all: Vec<String> =
        ["MULTI".into()].into_iter().chain(sets).chain(["EXEC".into()]).collect();
    assert_eq!(client.pipeline(&all).await[601], format!("*600{}", " +OK".repeat(600)));
    client.expect(&[("MGET bulk0 bulk299", "*2 $3 300 $3 599")]).await;
}

#[tokio::test]
async fn commands_respect_loads_and_transaction_limits() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    every_kind_of_delete_invalidates_a_running_load(&nodes, &mut client).await;
    only_long_replies_exceed_the_limits_of_a_transaction(&mut client).await;
    a_long_transaction_is_applied_completely(&mut client).await;
    assert!(client.ask("XADD s * f v").await.starts_with("-REFUSED"));
    let metrics =
        dsync_harness::process::node::http_get(&nodes.cluster.nodes[0].metrics, "/metrics").await;
    assert!(metrics.contains("outcome=\"invalid_argument\"} 1"), "a refused command is counted");
}
