//! Tests the client over real sockets: finding nodes, retries, and error classification.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use async_trait::async_trait;
use dsd::server::Limits;
use dsync::api::{
    AdminReply, AdminRequest, Answer, LockReply, LockRequest, NodeResponse, RequestHeader,
};
use dsync::net::{Listener, Network, Stream, TcpNetwork};
use dsync::preamble::Plane;
use dsync::{CallOptions, Client, ClientConfig, NodeConnection};
use dsync_core::lock::{Command, Request, RequestKey};
use dsync_core::node::{ClusterId, Role};
use dsync_core::{Code, Effect, Fault};
use dsync_harness::wire::{TestServer, frame, name, net, spawn_canned_server, test_client_hello};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const LONG: Duration = Duration::from_secs(60);
/// The timeout of calls that must fail. It allows several attempts, even on a busy machine.
const SHORT: Duration = Duration::from_secs(3);

fn client(endpoints: &[&str]) -> Client {
    let config = ClientConfig {
        endpoints: endpoints.iter().map(ToString::to_string).collect(),
        connect_timeout: Duration::from_secs(5),
        name: String::new(),
    };
    Client::new(config, net())
}

fn with_timeout(timeout: Duration) -> CallOptions {
    CallOptions { timeout, ..CallOptions::default() }
}

async fn ping(client: &Client) -> Result<Answer<AdminReply>, Fault> {
    client.admin(AdminRequest::Ping, with_timeout(LONG)).await
}

fn get_request(lock: &str) -> LockRequest {
    LockRequest::Get { lock: name(lock) }
}

fn open_session_request(key: u128) -> LockRequest {
    let owner = name("me");
    LockRequest::Do(Request {
        key: RequestKey::Detached(key),
        first_outstanding: 0,
        command: Command::OpenSession { ttl_ms: 1, owner, meta: String::new(), ephemeral: false },
    })
}

/// Returns an address on which nothing listens.
async fn unused_address() -> String {
    TcpNetwork.listen("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string()
}

#[tokio::test]
async fn a_dead_endpoint_is_skipped() {
    let server = TestServer::start().await;
    let client = client(&[&unused_address().await, &server.address]);
    for _ in 0..3 {
        assert_eq!(ping(&client).await.unwrap().served_by, "node-1");
    }
    assert_eq!(server.counters.read().accepted, 1, "one connection carries all");
}

#[tokio::test]
async fn a_connect_error_lists_why_each_endpoint_failed() {
    let redis =
        spawn_canned_server(b"-ERR unknown command 'DSYNC/1', with args beginning with: \r\n")
            .await;
    let dead = unused_address().await;
    let bad = "no-port";
    let fault = ping(&client(&[&dead, &redis, bad]).fail_fast()).await.unwrap_err();
    assert_eq!(
        (fault.code, fault.effect, fault.retryable),
        (Code::Unavailable, Effect::None, true)
    );
    for part in
        [format!("{dead}: connection refused"), format!("{redis}: Redis"), "has no :port".into()]
    {
        assert!(fault.message.contains(&part), "{fault} should say {part}");
    }
    let fault = ping(&client(&[])).await.unwrap_err();
    assert_eq!(fault.code, Code::InvalidArgument);
}

/// Other kinds of servers and incompatible versions are identified without waiting for the timeout.
#[tokio::test]
async fn incompatible_servers_are_identified_in_the_error() {
    let cases: [(&[u8], Code, &str); 9] = [
        (
            b"-NOAUTH Authentication required.\r\n",
            Code::Incompatible,
            "Redis answers at this address",
        ),
        (
            b"HTTP/1.1 400 Bad Request\r\n\r\n",
            Code::Incompatible,
            "an HTTP server answers at this address",
        ),
        (&[0x15, 3, 1, 0, 2, 2, 0x46], Code::Incompatible, "a TLS server answers at this address"),
        (b"SSH-2.0-OpenSSH_9.6\r\n", Code::Incompatible, "an SSH server answers at this address"),
        (b"220 mail.example.org ESMTP\r\n", Code::Incompatible, "an unknown program"),
        (b"DSYNC/2 OK id=a\r\n", Code::Incompatible, "version 2 of the greeting"),
        (
            b"DSYNC/1 OK id=a role=lock cluster=- proto=2..3 ver=9.0.0\r\n",
            Code::Incompatible,
            "too new: it supports protocols 2 to 3",
        ),
        (
            b"DSYNC/1 OK id=a role=lock cluster=- proto=0..0 ver=0.0.1\r\n",
            Code::Incompatible,
            "too old: it supports protocols 0 to 0",
        ),
        (
            b"DSYNC/1 OK id=a role=lock cluster=- proto=1..1 ver=0.1.4 format=6\r\n",
            Code::Incompatible,
            "a runs dsync 0.1.4, which is too old",
        ),
    ];
    for (bytes, code, words) in cases {
        let address = spawn_canned_server(bytes).await;
        let client = client(&[&address]);
        let fault = tokio::time::timeout(LONG / 2, ping(&client)).await.unwrap().unwrap_err();
        assert_eq!(fault.code, code, "{fault}");
        assert!(fault.message.contains(words) && !fault.retryable, "{fault} should say {words}");
    }
}

#[tokio::test]
async fn errors_distinguish_a_silent_server_from_one_that_hangs_up() {
    let silent = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let mut config = client(&[&address]).config().clone();
    config.connect_timeout = Duration::from_millis(100);
    let fault = ping(&Client::new(config, net()).fail_fast()).await.unwrap_err();
    assert!(fault.message.contains("did not answer within 100 ms"), "{fault}");
    let closing = spawn_canned_server(b"").await;
    let fault = ping(&client(&[&closing]).fail_fast()).await.unwrap_err();
    assert!(fault.message.contains("closed without an answer"), "{fault}");
}

/// A frozen node accepts connections but never answers, so the client dials the next endpoint in
/// parallel.
#[tokio::test]
async fn a_fail_fast_client_does_not_wait_for_a_silent_endpoint() {
    let silent = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let server = TestServer::start().await;
    let mut config = client(&[&address, &server.address]).config().clone();
    // Make the connect timeout longer than the call, so that no attempt times out.
    config.connect_timeout = 2 * LONG;
    let client = Client::new(config, net()).fail_fast();
    assert_eq!(ping(&client).await.unwrap().served_by, "node-1");
    assert_eq!(ping(&client).await.unwrap().served_by, "node-1");
    assert_eq!(server.counters.read().accepted, 1, "the connection stays in use");
}

/// The second call waits for the first one's connection attempt, and then has too little time left
/// for its own.
#[tokio::test]
async fn concurrent_calls_report_the_same_error_for_a_silent_endpoint() {
    let silent = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let client = client(&[&silent.local_addr().unwrap().to_string()]).fail_fast();
    let call = |ms| client.admin(AdminRequest::Ping, with_timeout(Duration::from_millis(ms)));
    let (first, second) = tokio::join!(call(400), call(600));
    assert_eq!(first.unwrap_err().message, second.unwrap_err().message);
}

/// A network that resolves every name to these addresses.
#[derive(Debug)]
struct FixedResolver(Vec<String>);

#[async_trait]
impl Network for FixedResolver {
    async fn connect(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        TcpNetwork.connect(address, timeout).await
    }

    async fn addresses(&self, _: &str) -> io::Result<Vec<String>> {
        Ok(self.0.clone())
    }

    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        TcpNetwork.listen(address).await
    }

    fn boot_time(&self) -> Duration {
        TcpNetwork.boot_time()
    }
}

/// One of the name's addresses accepts connections but never answers, like a frozen node.
#[tokio::test]
async fn every_address_of_a_name_is_tried() {
    let silent = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let server = TestServer::start().await;
    let addresses = vec![
        unused_address().await,
        silent.local_addr().unwrap().to_string(),
        server.address.clone(),
    ];
    let mut config = client(&["cluster:1"]).config().clone();
    config.connect_timeout = Duration::from_secs(1);
    let client = Client::new(config, Arc::new(FixedResolver(addresses))).fail_fast();
    assert_eq!(ping(&client).await.unwrap().served_by, "node-1");
}

#[tokio::test]
async fn the_client_refuses_a_node_of_another_cluster() {
    let (ours, theirs) = (TestServer::start().await, TestServer::start().await);
    theirs.cluster.send_replace(Some(ClusterId(8)));
    let expecting = client(&[&theirs.address]).expect_cluster(Role::Lock, ClusterId(7));
    let fault = ping(&expecting).await.unwrap_err();
    assert_eq!(fault.code, Code::WrongCluster);
    assert!(fault.message.contains("cluster 0000000000000008"), "{fault}");
    // Without an expected cluster, the client sticks to the first cluster that it reaches.
    let client = client(&[&ours.address, &theirs.address]);
    assert!(ping(&client).await.is_ok());
    ours.finish().await;
    let fault = client.admin(AdminRequest::Ping, with_timeout(SHORT)).await;
    assert!(fault.unwrap_err().message.contains("cluster 0000000000000008"));
}

#[tokio::test]
async fn the_client_learns_to_contact_the_leader_directly() {
    let follower = TestServer::start().await;
    let leader = TestServer::start_with_node_id("leader").await;
    let answers_of = |server: &TestServer| server.service.seen.begun.load(SeqCst);
    *follower.service.who.lock() = ("leader".into(), leader.address.clone());
    let client = client(&[&follower.address]);
    let reach = async {
        while answers_of(&leader) == 0 {
            client.lock(get_request("a"), with_timeout(LONG)).await.unwrap().result.unwrap();
        }
    };
    tokio::time::timeout(LONG, reach).await.unwrap();
    let by_follower = answers_of(&follower);
    client.lock(get_request("a"), with_timeout(LONG)).await.unwrap().result.unwrap();
    assert_eq!(answers_of(&follower), by_follower);
    // When the leader dies, the client falls back to its endpoint within the same call.
    leader.finish().await;
    *follower.service.who.lock() = ("node-1".into(), follower.address.clone());
    assert_eq!(
        client.lock(get_request("a"), with_timeout(LONG)).await.unwrap().served_by,
        "node-1"
    );
}

#[tokio::test]
async fn a_leader_address_that_is_dead_or_has_another_node_is_not_used() {
    let follower = TestServer::start().await;
    let other = TestServer::start_with_node_id("other").await;
    let client = client(&[&follower.address]);
    for address in [unused_address().await, other.address.clone()] {
        *follower.service.who.lock() = ("leader".into(), address);
        for _ in 0..50 {
            assert!(
                client.lock(get_request("a"), with_timeout(LONG)).await.unwrap().result.is_ok()
            );
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    assert_eq!(other.service.seen.begun.load(SeqCst), 0);
}

#[tokio::test]
async fn a_request_that_was_not_executed_is_retried_until_the_timeout() {
    let server = TestServer::start().await;
    let client = client(&[&server.address]);
    let answer = client.lock(get_request("unavailable"), with_timeout(SHORT)).await.unwrap();
    let fault = answer.result.unwrap_err();
    assert_eq!((fault.code, fault.effect), (Code::Unavailable, Effect::None));
    assert!(server.service.seen.begun.load(SeqCst) > 2);
}

/// The error from the one reachable node takes precedence over connection errors from the others.
#[tokio::test]
async fn an_error_from_a_node_takes_precedence_over_connection_errors() {
    let server = TestServer::start().await;
    let (dead, gone) = (unused_address().await, unused_address().await);
    let client = client(&[&server.address, &dead, &gone]);
    let told = client.lock(get_request("unavailable"), with_timeout(SHORT)).await;
    let fault = told.and_then(|answer| answer.result).unwrap_err();
    assert_eq!((fault.code, fault.effect), (Code::Unavailable, Effect::None));
    assert!(fault.message.starts_with("no leader"), "{fault}");
}

/// If a node receives a command and dies before replying, the client retries at another node with
/// the same key.
#[tokio::test]
async fn a_request_with_an_unknown_outcome_is_retried_with_the_same_key() {
    let deaf = server_that_closes_after_handshake().await;
    let server = TestServer::start().await;
    let client = client(&[&deaf, &server.address]);
    let answer = client.lock(open_session_request(77), with_timeout(LONG)).await.unwrap();
    assert!(matches!(answer.result, Ok(LockReply::Outcome(_))));
    assert_eq!(server.service.done.lock().get(&RequestKey::Detached(77)), Some(&1));
}

#[tokio::test]
async fn an_unknown_outcome_error_includes_the_request_id() {
    let deaf = server_that_closes_after_handshake().await;
    let client = client(&[&deaf]);
    let options = CallOptions { request_id: 0xfeed, ..with_timeout(SHORT) };
    let fault = client.lock(open_session_request(1), options).await.unwrap_err();
    assert_eq!((fault.effect, fault.retryable), (Effect::Unknown, true));
    assert!(fault.message.contains("feed"), "{fault}");
    // A request that is not idempotent is not retried.
    let request = AdminRequest::RaftReplace { node: "a".into() };
    let fault = client.admin(request, with_timeout(LONG)).await.unwrap_err();
    assert_eq!(fault.effect, Effect::Unknown);
}

const GREETING: &[u8] = b"DSYNC/1 OK id=deaf role=lock cluster=- proto=1..1 ver=0.2.0 format=7\r\n";

async fn server_that_closes_after_handshake() -> String {
    spawn_canned_server(GREETING).await
}

#[tokio::test]
async fn a_reply_of_another_service_leaves_the_outcome_unknown() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        let pong = Answer {
            served_by: "deaf".into(),
            address: String::new(),
            result: Ok(AdminReply::Pong),
        };
        // Encode the reply to the first request as tarpc would.
        let reply =
            postcard::to_stdvec(&(0_u64, Ok::<_, ()>(NodeResponse::Admin(pong.into())))).unwrap();
        for bytes in [GREETING, &frame(&reply)] {
            assert!(socket.read(&mut [0; 512]).await.unwrap() > 0);
            socket.write_all(bytes).await.unwrap();
        }
        socket
    };
    let calling = async {
        let node = NodeConnection::open(&net(), &address, &test_client_hello(Plane::Client), LONG)
            .await
            .unwrap();
        node.lock(RequestHeader::default(), open_session_request(1), LONG).await.unwrap_err()
    };
    let (_socket, error) = tokio::join!(serving, calling);
    assert!(error.to_string().contains("another kind of request"), "{error}");
    assert!(!error.not_executed());
}

#[tokio::test]
async fn many_calls_share_few_connections_and_are_not_blocked_by_long_polls() {
    let server =
        TestServer::start_with_limits(Limits { in_flight_client: 128, ..Limits::default() }).await;
    let client = client(&[&server.address]);
    let wait = || LockRequest::Await { key: RequestKey::Detached(1), wait_ms: 60_000 };
    let waits: Vec<_> = (0..500)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.lock(wait(), with_timeout(LONG)).await })
        })
        .collect();
    server.service.seen.wait_until(|seen| seen.begun.load(SeqCst) == 500).await;
    let calls = (0..500).map(|_| ping(&client));
    assert!(futures::future::join_all(calls).await.into_iter().all(|answer| answer.is_ok()));
    let open = server.counters.read().clients;
    assert!(open <= 12, "{open} connections");
    waits.iter().for_each(tokio::task::JoinHandle::abort);
    server.service.seen.wait_until(|seen| seen.dropped.load(SeqCst) == 500).await;
}

#[tokio::test]
async fn a_restarted_node_is_found_again() {
    let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = TestServer::start_on_listener(listener, "node-1", Limits::default());
    let client = client(&[&address]);
    assert!(ping(&client).await.is_ok());
    server.finish().await;
    let again = {
        let client = client.clone();
        let address = address.clone();
        tokio::join!(async move { ping(&client).await }, async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            let listener = TcpNetwork.listen(&address).await.unwrap();
            TestServer::start_on_listener(listener, "node-1", Limits::default())
        })
    };
    assert!(again.0.is_ok());
    drop(Arc::new(again.1));
}

/// Some programs start a runtime for each call, and some tests share one client between runtimes.
#[test]
fn a_client_keeps_working_after_its_first_runtime_is_dropped() {
    let serving = tokio::runtime::Runtime::new().unwrap();
    let server = serving.block_on(TestServer::start());
    let client = client(&[&server.address]);
    for _ in 0..2 {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let answer = runtime.block_on(ping(&client));
        assert!(answer.is_ok(), "{answer:?}");
    }
}
