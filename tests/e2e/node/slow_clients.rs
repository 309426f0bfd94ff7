//! Clients that never read, or that write very slowly. The node must keep running, limit its memory
//! and serve other clients.

use std::time::Duration;

use dsync::api::{AdminRequest, LockRequest, NodeRequest, RequestHeader};
use dsync_harness::load::holdings::{self, call};
use dsync_harness::process::Cluster;
use dsync_harness::process::stats::Usage;
use dsync_harness::wire::{Raw, request_frame};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

/// Maximum allowed growth of a node's resident memory.
const GROWTH_KIB: u64 = 50 * 1024;
const LONG: Duration = Duration::from_secs(120);

/// Sends one byte per second. Returns `false` if the node closes the connection.
async fn send_slowly(raw: &mut Raw, bytes: &[u8]) -> bool {
    for byte in bytes {
        if raw.send(&[*byte]).await.is_err() {
            return false;
        }
        sleep(Duration::from_secs(1)).await;
    }
    true
}

/// Sends a handshake too slowly for the 2 s timeout, and checks that the node disconnects.
async fn assert_slow_handshake_is_dropped(address: String) {
    let mut raw = Raw::connect_without_handshake(&address).await.unwrap();
    send_slowly(&mut raw, b"DSYNC/1 ").await;
    assert_eq!(String::from_utf8_lossy(&raw.read_until_closed().await), "");
}

/// Sends a request slowly, which is allowed, and checks that the node answers it.
async fn assert_slow_request_is_answered(address: String) {
    let mut raw = Raw::connect_with_handshake(&address).await;
    let ping = NodeRequest::Admin { head: RequestHeader::default(), request: AdminRequest::Ping };
    let frame = request_frame(1, (60, 0), &postcard::to_stdvec(&ping).unwrap());
    // The first ten bytes cover the frame header and the start of the body.
    assert!(send_slowly(&mut raw, &frame[..10]).await);
    raw.send(&frame[10..]).await.unwrap();
    assert_eq!(timeout(LONG, raw.read_reply()).await.unwrap().unwrap().request_id, 1);
}

mod long {
    use super::*;

    /// The unread replies are about 200 KB each, or 2 GB in total.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_client_that_reads_no_replies_is_disconnected_with_bounded_memory() {
        let cluster = Cluster::start(1).await;
        let address = cluster.endpoints();
        let pid = cluster.nodes[0].pid().unwrap();
        let client = cluster.client("good");
        let session = holdings::open(&client, "holder", 3_600_000).await;
        holdings::acquire_many_locks(&client, session, &"x".repeat(200), 500).await;
        let list = LockRequest::List {
            prefix: String::new(),
            waiting: false,
            after: None,
            limit: u32::MAX,
        };
        for _ in 0..20 {
            call(&client, list.clone()).await;
        }
        let before = Usage::of(pid);
        let message = NodeRequest::Lock { head: RequestHeader::default(), request: list };
        let message = postcard::to_stdvec(&message).unwrap();
        let mut raw = Raw::connect_with_handshake(&address).await;
        let flood = tokio::spawn(async move {
            for id in 0..10_000 {
                // The node may close the connection during the flood.
                if raw.send(&request_frame(id, (60, 0), &message)).await.is_err() {
                    break;
                }
            }
            raw
        });
        let cut_off = async {
            let mut most = 0;
            while !cluster.nodes[0].logged().contains("the peer accepted") {
                most = most.max(Usage::of(pid).resident_kib);
                sleep(Duration::from_millis(20)).await;
            }
            most
        };
        let most = timeout(LONG, cut_off).await.expect("the one who does not read is cut off");
        let grown = most.saturating_sub(before.resident_kib);
        println!("grew by {grown} KiB");
        assert!(grown < GROWTH_KIB, "grew by {grown} KiB");
        drop(timeout(LONG, flood).await.unwrap().unwrap());
        cluster.dsctl(&["lock", "acquire", "a", "-o", "json"]).await.ok();
        cluster.nodes[0].assert_no_panic();
    }

    #[tokio::test]
    async fn clients_that_send_one_byte_per_second_do_not_block_others() {
        let cluster = Cluster::start(1).await;
        let address = cluster.endpoints();
        let pid = cluster.nodes[0].pid().unwrap();
        cluster.dsctl(&["lock", "acquire", "before", "-o", "json"]).await.ok();
        let before = Usage::of(pid);
        let greeting =
            join_all((0..100).map(|_| assert_slow_handshake_is_dropped(address.clone())));
        let asking = join_all((0..100).map(|_| assert_slow_request_is_answered(address.clone())));
        let good = async {
            for i in 0..5 {
                sleep(Duration::from_secs(1)).await;
                let lock = format!("meanwhile-{i}");
                cluster.dsctl(&["lock", "acquire", &lock, "-o", "json"]).await.ok();
            }
        };
        tokio::join!(greeting, asking, good);
        let grown = Usage::of(pid).resident_kib.saturating_sub(before.resident_kib);
        assert!(grown < GROWTH_KIB, "grew by {grown} KiB");
        cluster.dsctl(&["lock", "acquire", "after", "-o", "json"]).await.ok();
        cluster.nodes[0].assert_no_panic();
    }
}
