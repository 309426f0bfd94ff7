//! Redis keys in the cache: their names, their limits, and scans.

use std::collections::BTreeSet;

use dsync::cache::Set;
use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Cluster, Plan};

use super::connect;

/// More keys than fit in one `SCAN` reply.
const KEYS: usize = 11_500;

#[tokio::test]
async fn a_scan_skips_no_key_while_keys_are_deleted() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    let all: BTreeSet<String> = (0..KEYS).map(|n| format!("k{n}")).collect();
    let pairs = all.iter().flat_map(|key| [key.as_str(), "v"]);
    assert_eq!(client.call(["MSET", "other", "v"].into_iter().chain(pairs)).await, "+OK");
    assert_eq!(client.ask("DBSIZE").await, format!(":{}", KEYS + 1));
    assert!(client.ask("SCAN 0 MATCH k* COUNT 10").await.contains(" *1000 "));
    let first = client.ask("SCAN 0 MATCH k*").await;
    let cursor = first.split(' ').nth(2).unwrap();
    let keys =
        |reply: &str| reply.split(' ').skip(5).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let mut seen = keys(&first);
    assert!(cursor != "0" && seen.len() < KEYS);
    let some = seen.iter().take(500).map(String::as_str);
    assert_eq!(client.call(["DEL"].into_iter().chain(some)).await, ":500");
    let next = format!("SCAN {cursor} MATCH k*");
    let last = connect(&nodes, 1).await.ask(&next).await;
    assert!(last.starts_with("*2 $1 0 "), "it has ended");
    seen.extend(keys(&last));
    assert_eq!((seen.len(), BTreeSet::from_iter(seen)), (KEYS, all));
}

#[tokio::test]
async fn a_long_key_is_listed_by_its_whole_name() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    let name = format!("tpl:{}:user7", "x".repeat(2_000));
    let listed = format!("*1 ${} {name}", name.len());
    for write in [format!("SET {name} 1"), format!("APPEND {name} 2"), format!("EXPIRE {name} 600")]
    {
        client.ask(&write).await;
        client.expect(&[("KEYS *:user7", &listed), ("KEYS tpl:*", &listed)]).await;
    }
    client.ask(&format!("RENAME {name} short")).await;
    client.expect(&[("KEYS *", "*1 $5 short")]).await;
    client.ask(&format!("RENAME short {name}")).await;
    assert!(client.ask("SCAN 0 MATCH *user7").await.ends_with(&listed));
    assert!(client.ask("RANDOMKEY").await.ends_with(&name));
}

#[tokio::test]
async fn redis_clients_and_native_clients_share_the_same_keys() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    let native = nodes.at(1);
    let tagged = Set::new("a").tag("t").unwrap();
    nodes.client(2).set("tagged", tagged).await.unwrap();
    client.expect(&[("APPEND tagged b", ":2"), ("SET ~x 0", "+OK"), ("SELECT 3", "+OK")]).await;
    client.expect(&[("SET user:1 ada", "+OK"), ("KEYS *", "*1 $6 user:1")]).await;
    assert_eq!(client.call([&b"SET"[..], b"\n\xff", b"binary"]).await, "+OK");
    for (name, value) in
        [("tagged", "ab"), ("~0:~x", "0"), ("~3:user:1", "ada"), ("~3=0aff", "binary")]
    {
        assert_eq!(native.get(name).await.unwrap().as_deref(), Some(value));
    }
    assert_eq!(native.inspect("tagged").await.unwrap().tags, ["t"]);
    client
        .expect(&[("FLUSHDB", "+OK"), ("DBSIZE", ":0"), ("SELECT 0", "+OK"), ("DBSIZE", ":2")])
        .await;

    let long = "k".repeat(65_537);
    assert_eq!(client.call(["SET", &long[1..], "v"]).await, "+OK");
    let refusal = "-REFUSED the key is too long: at most 65536 bytes are allowed";
    assert_eq!(client.call(["MSET", "first", "v", &long, "v"]).await, refusal);
    let replies = client.pipeline(&["INCR n", "SET dsync:doctor/x v", "INCR n"]).await;
    assert!(replies[1].contains("reserved") && [&replies[0], &replies[2]] == [":1", ":2"]);
    let moment = [("SET m v PXAT 99999999999123", "+OK"), ("PEXPIRETIME m", ":99999999999123")];
    client.expect(&moment).await;
    let years =
        native.get_with_version("m", None).await.unwrap().ttl_ms.unwrap() / (365 * 24 * 3_600_000);
    assert!(years > 3_000, "{years}");
    client.expect(&[("EXISTS first", ":0"), ("FLUSHALL", "+OK"), ("RANDOMKEY", "$-1")]).await;

    // A node without the cache role forwards commands.
    let lines = format!("CLUSTER_ADDRESSES={}", nodes.cluster.endpoints());
    let lock =
        Cluster::start_plan(Plan { size: 1, role: Some(Role::Lock), lines, ..Plan::default() })
            .await;
    let mut far = Resp::open(&lock.nodes[0].listen).await;
    far.expect(&[("SET far 1", "+OK"), ("GETSET far 2", "$1 1"), ("KEYS f*", "*1 $3 far")]).await;
    client.expect(&[("GET far", "$1 2"), ("GET far", "$1 2")]).await;
}

#[tokio::test]
async fn a_node_exits_if_its_redis_address_points_to_a_dsync_node() {
    for lines in ["", "RESP=false"] {
        let target =
            Cluster::start_plan(Plan { size: 1, lines: lines.to_owned(), ..Plan::default() }).await;
        let (host, port) = target.nodes[0].listen.split_once(':').unwrap();
        let lines = format!("REDIS_HOST={host}\nREDIS_PORT={port}\nREDIS_ALLOW_UNSAFE=true");
        let plan = Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() };
        let mut misled = Cluster::prepare(plan);
        misled.spawn_all().await;
        assert_ne!(misled.node(0).exit_code(std::time::Duration::from_secs(30)).await, 0);
        let said = misled.nodes[0].logged();
        assert!(
            said.contains("is the port of a dsync node") && said.contains("node-lock-1"),
            "{said}"
        );
    }
}
