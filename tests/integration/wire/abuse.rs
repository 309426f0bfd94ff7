//! Malicious or broken clients must not stop a node from serving well-behaved ones.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use dsd::server::Limits;
use dsync::NodeConnection;
use dsync::api::{AdminReply, AdminRequest, LockRequest, NodeRequest, NodeResponse, RequestHeader};
use dsync::dial::{self, Class};
use dsync::net::{Listener, Network, Stream, TcpNetwork};
use dsync::preamble::Plane;
use dsync_core::config::LimitsConfig;
use dsync_core::lock::RequestKey;
use dsync_harness::timeouts::assert_within;
use dsync_harness::wire::{
    Counting, Raw, TestServer, frame, name, net, raise_open_file_limit, request_frame,
    test_client_hello,
};
use tokio::io::AsyncWriteExt;

const LONG: Duration = Duration::from_secs(60);

async fn assert_serves(server: &TestServer) {
    let client =
        NodeConnection::open(&net(), &server.address, &test_client_hello(Plane::Client), LONG)
            .await;
    let reply =
        client.unwrap().admin(RequestHeader::default(), AdminRequest::Ping, LONG).await.unwrap();
    assert_eq!(reply.result, Ok(AdminReply::Pong));
}

fn ping() -> NodeRequest {
    NodeRequest::Admin { head: RequestHeader::default(), request: AdminRequest::Ping }
}

async fn wait_until(done: impl Fn() -> bool) {
    let check = async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(LONG, check).await.unwrap();
}

/// A client is still served while 2 000 other connections send nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_do_not_lock_out_other_clients() {
    raise_open_file_limit();
    // With this handshake timeout, connections are only closed to make room for new ones.
    let server = TestServer::start_with_limits(Limits {
        greet: LONG * 10,
        ungreeted: 256,
        ..Limits::default()
    })
    .await;
    let mut silent = Vec::new();
    for _ in 0..2_000 {
        silent.push(Raw::connect_without_handshake(&server.address).await.unwrap());
    }
    assert_serves(&server).await;
    wait_until(|| server.counters.read().accepted == 2_001).await;
    let counters = server.counters.read();
    assert!(counters.ungreeted <= 256 && counters.evicted >= 2_000 - 256, "{counters:?}");
    drop(silent);
    wait_until(|| server.counters.read().ungreeted == 0).await;
}

/// A listener that reports the same remote address for every connection.
struct RemoteListener(Box<dyn Listener>);

#[async_trait]
impl Listener for RemoteListener {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        Ok((self.0.accept().await?.0, ([192, 0, 2, 1], 1).into()))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[tokio::test]
async fn connections_without_a_handshake_are_limited_per_address() {
    let config = LimitsConfig { ungreeted: 3, ungreeted_per_address: 2, ..LimitsConfig::default() };
    let listener = RemoteListener(TcpNetwork.listen("127.0.0.1:0").await.unwrap());
    let grace = Duration::from_secs(60);
    let limits = Limits { ungreeted_grace: grace, ..Limits::configured(&config) };
    let server = TestServer::start_on_listener(Box::new(listener), "node-1", limits);
    let silent = [(); 2].map(|()| Raw::connect_without_handshake(&server.address));
    let silent = futures::future::join_all(silent).await;
    wait_until(|| server.counters.read().ungreeted == 2).await;
    for _ in 0..5 {
        assert!(
            Raw::connect_without_handshake(&server.address)
                .await
                .unwrap()
                .read_until_closed()
                .await
                .is_empty()
        );
    }
    let counters = server.counters.read();
    assert_eq!((counters.refused, counters.evicted), (5, 0), "who has too many drives nobody out");
    drop(silent);
    wait_until(|| server.counters.read().ungreeted == 0).await;
    assert_serves(&server).await;
}

#[tokio::test]
async fn a_connection_is_closed_when_its_handshake_times_out() {
    let limits = Limits { greet: Duration::from_millis(100), ..Limits::default() };
    let server = TestServer::start_with_limits(limits).await;
    let mut silent = Raw::connect_without_handshake(&server.address).await.unwrap();
    let mut slow = Raw::connect_without_handshake(&server.address).await.unwrap();
    slow.send(b"DSYNC/1 plane=cli").await.unwrap();
    assert!(
        silent.read_until_closed().await.is_empty() && slow.read_until_closed().await.is_empty()
    );
    assert_eq!(server.counters.read().silent, 2);
}

/// Sends a request one byte at a time, and then drips a second one until the idle timeout.
#[tokio::test]
async fn a_slow_caller_is_served_and_an_idle_one_is_closed() {
    let limits = Limits { idle: Duration::from_secs(1), ..Limits::default() };
    let server = TestServer::start_with_limits(limits).await;
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    let message = postcard::to_stdvec(&ping()).unwrap();
    for byte in request_frame(1, (30, 0), &message) {
        raw.send(&[byte]).await.unwrap();
        tokio::task::yield_now().await;
    }
    assert_eq!(raw.read_reply().await.unwrap().request_id, 1);
    // Only a complete message resets the idle timeout, so a client that drips bytes counts as idle.
    let dripping = async {
        for byte in request_frame(2, (30, 0), &[0; 4_000]) {
            if raw.socket.write_all(&[byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG, dripping).await.unwrap();
    wait_until(|| server.counters.read().stalled == 1).await;
    assert_serves(&server).await;
}

/// A client that waits for a reply is not idle. Its idle timeout starts again after the reply.
#[tokio::test]
async fn a_client_waiting_for_a_reply_does_not_count_as_idle() {
    let idle = Duration::from_millis(500);
    let server = TestServer::start_with_limits(Limits { idle, ..Limits::default() }).await;
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    let wait_ms = u64::try_from(3 * idle.as_millis()).unwrap();
    let request = LockRequest::Await { key: RequestKey::Detached(1), wait_ms };
    raw.request(1, &NodeRequest::Lock { head: RequestHeader::default(), request }).await.unwrap();
    assert_eq!(raw.read_reply().await.unwrap().request_id, 1);
    raw.request(2, &ping()).await.unwrap();
    assert_eq!(raw.read_reply().await.unwrap().request_id, 2);
    assert!(raw.read_until_closed().await.is_empty());
    assert_eq!(server.counters.read().stalled, 1, "idle since then");
}

/// A partial message holds memory, so its timeout is shorter than the idle timeout.
#[tokio::test]
async fn a_connection_with_a_partial_message_times_out() {
    let server = TestServer::start_with_limits(Limits::default()).await;
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    raw.send(request_frame(1, (30, 0), &[0; 4_000]).split_at(2_000).0).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    tokio::time::pause();
    let begun = tokio::time::Instant::now();
    raw.read_until_closed().await;
    assert_within(begun.elapsed(), LONG);
    assert_eq!(server.counters.read().stalled, 1);
}

/// The idle timeout applies only to clients, not to connections between nodes.
#[tokio::test]
async fn idle_connections_between_nodes_stay_open() {
    let idle = Duration::from_millis(200);
    let server = TestServer::start_with_limits(Limits { idle, ..Limits::default() }).await;
    let mut nodes = Vec::new();
    for plane in [Plane::Peer, Plane::Bulk, Plane::Forward] {
        let mut raw = Raw::connect_without_handshake(&server.address).await.unwrap();
        let line = format!("DSYNC/1 plane={plane} id=node-2 ver=0.2.0 format=7\r\n");
        raw.send(line.as_bytes()).await.unwrap();
        assert!(raw.read_line().await.unwrap().starts_with("DSYNC/1 OK "), "{plane}");
        nodes.push(raw);
    }
    let mut client = Raw::connect_with_handshake(&server.address).await;
    assert!(client.read_until_closed().await.is_empty());
    tokio::time::sleep(5 * idle).await;
    let counters = server.counters.read();
    assert_eq!((counters.stalled, counters.peers, counters.clients), (1, 2, 1), "{counters:?}");
    nodes[2].request(1, &ping()).await.unwrap();
    assert_eq!(nodes[2].read_reply().await.unwrap().request_id, 1);
}

/// A client sends 10 000 requests and reads no reply. The node stops reading instead of buffering
/// replies, and then closes the stalled connection.
#[tokio::test]
async fn a_client_that_never_reads_replies_is_throttled_and_disconnected() {
    let limits = Limits { write_stall: Duration::from_millis(300), ..Limits::default() };
    let server = TestServer::start_with_limits(limits).await;
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    let list = LockRequest::List { prefix: String::new(), waiting: false, after: None, limit: 400 };
    let list = NodeRequest::Lock { head: RequestHeader::default(), request: list };
    let message = postcard::to_stdvec(&list).unwrap();
    let flood = async {
        for id in 0..10_000 {
            if raw.send(&request_frame(id, (30, 0), &message)).await.is_err() {
                break;
            }
        }
    };
    tokio::time::timeout(LONG, flood).await.unwrap();
    // The kernel's own timeout would come after 20 s.
    let stalled = wait_until(|| server.counters.read().stalled == 1);
    tokio::time::timeout(Duration::from_secs(15), stalled).await.unwrap();
    let begun = server.service.seen.begun.load(SeqCst);
    assert!(begun < 1_000, "{begun} of 10 000 were begun, 80 KB each");
    assert_serves(&server).await;
}

#[tokio::test]
async fn requests_in_flight_have_a_limit() {
    let server =
        TestServer::start_with_limits(Limits { in_flight_client: 8, ..Limits::default() }).await;
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    let wait = LockRequest::Await { key: RequestKey::Detached(1), wait_ms: 200 };
    let wait = NodeRequest::Lock { head: RequestHeader::default(), request: wait };
    for id in 0..20 {
        raw.request(id, &wait).await.unwrap();
    }
    for _ in 0..20 {
        raw.read_reply().await.unwrap();
    }
    let seen = &server.service.seen;
    assert_eq!(seen.most.load(SeqCst), 8);
    assert_eq!(seen.ended.load(SeqCst), 20, "the rest had its turn");
}

#[tokio::test]
async fn duplicate_request_ids_and_cancels_of_unknown_requests_are_ignored() {
    let server = TestServer::start().await;
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    let wait = LockRequest::Await { key: RequestKey::Detached(1), wait_ms: 300 };
    let wait = NodeRequest::Lock { head: RequestHeader::default(), request: wait };
    let wait = request_frame(1, (30, 0), &postcard::to_stdvec(&wait).unwrap());
    let cancel = postcard::to_stdvec(&(1_u32, [0_u8; 16], 0_u64, 1_u32, 99_u64)).unwrap();
    raw.send(&[wait.clone(), wait, frame(&cancel)].concat()).await.unwrap();
    assert_eq!(raw.read_reply().await.unwrap().request_id, 1);
    raw.request(2, &ping()).await.unwrap();
    assert_eq!(raw.read_reply().await.unwrap().request_id, 2);
    assert_eq!(server.service.seen.begun.load(SeqCst), 1);
}

/// Clients of other protocols get an error in their own protocol where possible.
#[tokio::test]
async fn clients_of_other_protocols_get_a_readable_error() {
    let server = TestServer::start_with_limits(Limits { resp: false, ..Limits::default() }).await;
    let cases: [(&[u8], &str); 9] = [
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP/1.1 400 Bad Request\r\n"),
        (b"*1\r\n$4\r\nPING\r\n", "-REFUSED this is dsd node-1, a dsync node, not Redis"),
        (b"INFO\r\n", "-REFUSED this is dsd node-1"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", "\u{15}\u{3}\u{1}"),
        (b"SSH-2.0-OpenSSH_9.6\r\n", "DSYNC/1 ERR malformed this is dsd node-1"),
        (b"DSYNC/7 plane=client id=a ver=1\r\n", "DSYNC/1 ERR version the peer uses version 7"),
        (
            b"DSYNC/1 plane=peer id=a ver=0.1.4 format=6\r\n",
            "DSYNC/1 ERR version a runs dsync 0.1.4, which is too old",
        ),
        (
            b"DSYNC/1 plane=client id=a ver=0.1.0\r\n",
            "DSYNC/1 ERR version a runs dsync 0.1.0, which is too old",
        ),
        (
            b"DSYNC/1 plane=king id=a ver=1\r\n",
            "DSYNC/1 ERR malformed unknown connection plane \"king\"",
        ),
    ];
    for (bytes, begin) in cases {
        let mut raw = Raw::connect_without_handshake(&server.address).await.unwrap();
        raw.send(bytes).await.unwrap();
        let said = raw.read_until_closed().await;
        let said = String::from_utf8_lossy(&said);
        assert!(said.starts_with(begin), "{said:?} to {}", bytes.escape_ascii());
    }
    let long = [b"DSYNC/1 plane=client id=".as_slice(), &vec![b'x'; 70_000]].concat();
    let mut raw = Raw::connect_without_handshake(&server.address).await.unwrap();
    let _sent = raw.send(&long).await;
    assert!(raw.read_until_closed().await.len() < 600);
    assert_eq!(server.counters.read().foreign, 6);
    assert_serves(&server).await;
}

#[tokio::test]
async fn clients_over_the_connection_limit_get_a_busy_error() {
    let server = TestServer::start_with_limits(Limits { clients: 2, ..Limits::default() }).await;
    let first = Raw::connect_with_handshake(&server.address).await;
    let _second = Raw::connect_with_handshake(&server.address).await;
    let report =
        dial::check(&net(), &server.address, &test_client_hello(Plane::Client), LONG).await;
    assert_eq!(report.class, Class::Busy.as_str());
    let told = "the limit of 2 connections of clients is reached";
    assert!(report.detail.contains(told), "{}", report.detail);
    for plane in [Plane::Forward, Plane::Peer, Plane::Bulk] {
        let report = dial::check(&net(), &server.address, &test_client_hello(plane), LONG).await;
        assert_eq!(report.class, "ok", "a node on {plane}");
    }
    drop(first);
    wait_until(|| server.counters.read().clients == 1).await;
    let report =
        dial::check(&net(), &server.address, &test_client_hello(Plane::Client), LONG).await;
    assert_eq!((report.class.as_str(), report.node.as_deref()), ("ok", Some("node-1")));
}

#[tokio::test]
async fn shutdown_lets_requests_in_flight_finish() {
    // The drain timeout outlasts the test, so shutdown must end because all requests are answered.
    let server =
        TestServer::start_with_limits(Limits { drain: LONG * 10, ..Limits::default() }).await;
    let client =
        NodeConnection::open(&net(), &server.address, &test_client_hello(Plane::Client), LONG)
            .await;
    let client = client.unwrap();
    let key = RequestKey::Detached(1);
    let wait = LockRequest::Await { key, wait_ms: 200 };
    let call = {
        let client = client.clone();
        tokio::spawn(async move { client.lock(RequestHeader::default(), wait, LONG).await })
    };
    let _silent = Raw::connect_without_handshake(&server.address).await.unwrap();
    server.service.seen.wait_until(|seen| seen.begun.load(SeqCst) == 1).await;
    let address = server.address.clone();
    tokio::time::timeout(LONG, server.finish()).await.unwrap();
    assert!(call.await.unwrap().unwrap().result.is_ok(), "it was answered");
    tokio::time::timeout(LONG, client.closed()).await.unwrap();
    let report = dial::check(&net(), &address, &test_client_hello(Plane::Client), LONG).await;
    assert_eq!(report.class, Class::Refused.as_str());
}

#[tokio::test]
async fn shutdown_drops_requests_that_exceed_the_drain_timeout() {
    let limits = Limits { drain: Duration::from_millis(100), ..Limits::default() };
    let server = TestServer::start_with_limits(limits).await;
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    let wait = LockRequest::Await { key: RequestKey::Detached(1), wait_ms: 600_000 };
    raw.request(1, &NodeRequest::Lock { head: RequestHeader::default(), request: wait })
        .await
        .unwrap();
    server.service.seen.wait_until(|seen| seen.begun.load(SeqCst) == 1).await;
    let seen = Arc::clone(&server.service.seen);
    tokio::time::timeout(LONG, server.finish()).await.unwrap();
    assert_eq!(seen.dropped.load(SeqCst), 1);
    assert!(raw.read_until_closed().await.is_empty());
}

/// Replies that become ready together are sent in one write.
#[tokio::test]
async fn pipelined_replies_are_batched_into_few_writes() {
    let writes = Arc::new(AtomicU64::new(0));
    let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let listener = Box::new(Counting::new(listener, Arc::clone(&writes)));
    let server = TestServer::start_on_listener(listener, "node-1", Limits::default());
    let mut raw = Raw::connect_with_handshake(&server.address).await;
    let before = writes.load(SeqCst);
    let get = LockRequest::Get { lock: name("a") };
    let get =
        postcard::to_stdvec(&NodeRequest::Lock { head: RequestHeader::default(), request: get });
    let get = get.unwrap();
    let all: Vec<u8> = (0..100).flat_map(|id| request_frame(id, (30, 0), &get)).collect();
    raw.send(&all).await.unwrap();
    for _ in 0..100 {
        let reply = raw.read_reply().await.unwrap();
        assert!(matches!(reply.message, Ok(NodeResponse::Lock(_))));
    }
    let writes = writes.load(SeqCst) - before;
    assert!(writes <= 10, "{writes} writes for 100 replies");
}
