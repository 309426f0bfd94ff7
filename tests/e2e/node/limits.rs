//! Each configurable limit is enforced, counted in the metrics and reported in the log.

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{AdminRequest, LockRequest, NodeRequest, RequestHeader};
use dsync_harness::load::holdings;
use dsync_harness::process::node::{Node, http_get};
use dsync_harness::process::stats::Usage;
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::wire::{Raw, open_idle_connections, request_frame};
use futures::future::join_all;
use tokio::time::timeout;

const WITHIN: Duration = Duration::from_secs(30);

/// Maximum allowed growth of a node's resident memory.
const GROWTH_KIB: u64 = 50 * 1024;

async fn start(lines: &str) -> Cluster {
    Cluster::start_plan(Plan { size: 1, lines: lines.to_owned(), ..Plan::default() }).await
}

/// Returns the value of the counter `dsync_{what}_total` with the label `why`.
async fn read_counter(cluster: &Cluster, what: &str, why: &str) -> u64 {
    let address = cluster.nodes.first().map(|node| node.metrics.clone()).unwrap();
    let metrics = http_get(&address, "/metrics").await;
    let name = format!("dsync_{what}_total{{why=\"{why}\"}} ");
    let count = metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
    count.unwrap_or_else(|| panic!("no {name}in {metrics}"))
}

/// Waits until `least` connections were refused for reason `why`, then checks the log for `words`.
async fn expect_refusals(cluster: &Cluster, why: &str, least: u64, words: &str) {
    expect_counter_and_log(cluster, ("connections_refused", why), least, words).await;
}

async fn expect_counter_and_log(
    cluster: &Cluster,
    (what, why): (&str, &str),
    least: u64,
    words: &str,
) {
    let enough = async || (read_counter(cluster, what, why).await >= least).then_some(());
    cluster.wait_until(&format!("{least} {what}: {why}"), enough).await;
    let log = cluster.nodes.first().map(Node::logged).unwrap();
    assert!(log.contains(words), "no {words:?} in {log}");
}

#[tokio::test]
async fn in_flight_limit_and_write_stall_timeout_are_enforced() {
    let cluster = start("MAX_IN_FLIGHT=2\nWRITE_STALL_MS=500\n").await;
    let address = cluster.endpoints();
    // Index 0 waits for the next event. An index beyond the log would be answered immediately.
    let events = LockRequest::Events { from_index: 0, wait_ms: 300 };
    let events = NodeRequest::Lock { head: RequestHeader::default(), request: events };
    let ping = NodeRequest::Admin { head: RequestHeader::default(), request: AdminRequest::Ping };
    let mut raw = Raw::connect_with_handshake(&address).await;
    // A single write, so that the node cannot answer one request before the next has arrived.
    let frames =
        (0..).zip([&events, &events, &events, &events, &ping]).flat_map(|(id, request)| {
            request_frame(id, (30, 0), &postcard::to_stdvec(request).unwrap())
        });
    raw.send(&frames.collect::<Vec<u8>>()).await.unwrap();
    let first = timeout(WITHIN, raw.read_reply()).await.unwrap().unwrap();
    assert!(first.request_id < 2, "{} was read while two were in flight", first.request_id);
    let words = "2 requests in flight on one connection (MAX_IN_FLIGHT)";
    expect_counter_and_log(&cluster, ("requests_held_back", "in_flight"), 1, words).await;

    // Hold enough locks to make each list reply about 100 KB.
    let client = cluster.client("holder");
    let session = holdings::open(&client, "holder", 600_000).await;
    holdings::acquire_many_locks(&client, session, &"x".repeat(200), 300).await;
    let list =
        LockRequest::List { prefix: String::new(), waiting: false, after: None, limit: 1_000 };
    let list = NodeRequest::Lock { head: RequestHeader::default(), request: list };
    let list = postcard::to_stdvec(&list).unwrap();
    let mut raw = Raw::connect_with_handshake(&address).await;
    let flood = async {
        for id in 0..2_000 {
            if raw.send(&request_frame(id, (30, 0), &list)).await.is_err() {
                break;
            }
        }
        expect_refusals(&cluster, "stalled", 1, "the peer accepted").await;
    };
    timeout(WITHIN, flood).await.unwrap();
}

mod long {
    use super::*;

    /// Each client starts to send a 1 MiB message, and stops before the last byte.
    #[tokio::test]
    async fn incomplete_large_messages_use_bounded_memory_and_time_out() {
        const LONG: usize = 1 << 20;
        let cluster = start("").await;
        let pid = cluster.nodes.first().and_then(Node::pid).unwrap();
        cluster.dsctl(&["lock", "acquire", "before", "-o", "json"]).await.ok();
        let before = Usage::of(pid);
        let mut part = u32::try_from(LONG).unwrap().to_be_bytes().to_vec();
        part.resize(LONG + 7, 7);
        let mut callers = open_idle_connections(&cluster.endpoints(), 200).await;
        assert_eq!(callers.len(), 200);
        // Most sends time out, because the node does not read them.
        let sending =
            callers.iter_mut().map(|raw| timeout(Duration::from_secs(3), raw.send(&part)));
        let sent = join_all(sending).await.into_iter().flatten().count();
        let grown = Usage::of(pid).resident_kib.saturating_sub(before.resident_kib);
        println!("{sent} of 200 were read; grew by {grown} KiB");
        assert!(grown < GROWTH_KIB, "grew by {grown} KiB");
        let words = "16777216 bytes of long messages are being received (MAX_ARRIVING_BYTES)";
        expect_counter_and_log(&cluster, ("requests_held_back", "arriving"), 100, words).await;
        cluster.dsctl(&["lock", "acquire", "meanwhile", "-o", "json"]).await.ok();
        // The node drops the stalled connections after 20 s, and can then receive large messages again.
        expect_refusals(&cluster, "stalled", 200, "a message was not complete after 20s").await;
        let list = LockRequest::List {
            prefix: "x".repeat(200_000),
            waiting: false,
            after: None,
            limit: 1,
        };
        let answer = cluster.client("good").lock(list, CallOptions::default()).await;
        assert!(answer.is_ok(), "{answer:?}");
    }

    #[tokio::test]
    async fn connection_limits_and_handshake_and_idle_timeouts_are_enforced() {
        let lines = "MAX_CLIENTS=3\nMAX_UNGREETED=4\nGREET_TIMEOUT_MS=1000\nIDLE_TIMEOUT_MS=1500\n";
        let cluster = start(lines).await;
        let address = cluster.endpoints();
        let mut silent = Vec::new();
        for _ in 0..7 {
            silent.push(Raw::connect_without_handshake(&address).await.unwrap());
        }
        expect_refusals(
            &cluster,
            "evicted",
            3,
            "4 connections have not greeted yet (MAX_UNGREETED)",
        )
        .await;
        expect_refusals(&cluster, "silent", 4, "clients do not greet within 1s (GREET_TIMEOUT_MS)")
            .await;
        let mut seated = open_idle_connections(&address, 10).await;
        assert!(seated.len() <= 3, "{} have a seat", seated.len());
        expect_refusals(&cluster, "limit", 1, "the limit of 3 connections of clients is reached")
            .await;
        for raw in &mut seated {
            assert!(raw.read_until_closed().await.is_empty());
        }
        expect_refusals(&cluster, "stalled", 1, "no message since the greeting").await;
        cluster.dsctl(&["lock", "acquire", "a", "-o", "json"]).await.ok();
    }
}
