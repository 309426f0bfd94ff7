//! A node that runs out of file descriptors pauses accepting, and then recovers. The test needs its
//! own process, because the limit is per process.

use std::time::Duration;

use dsync::NodeConnection;
use dsync::api::{AdminReply, AdminRequest, RequestHeader};
use dsync::preamble::Plane;
use dsync_harness::wire::{Raw, TestServer, net, test_client_hello};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const LONG: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_node_backs_off_and_recovers_when_out_of_file_descriptors() {
    let server = TestServer::start().await;
    let before = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(80), maximum: before.maximum }).unwrap();
    // Client and server share this process, so connecting uses up the descriptors that accepting
    // needs.
    let mut held = Vec::new();
    loop {
        match Raw::connect_without_handshake(&server.address).await {
            Ok(raw) => held.push(raw),
            Err(error) => {
                assert_eq!(error.raw_os_error(), Some(24), "{error}");
                break;
            }
        }
    }
    let failing = async {
        while server.counters.read().accept_errors < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG, failing).await.unwrap();
    let at = tokio::time::Instant::now();
    let errors = server.counters.read().accept_errors;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let more = u128::from(server.counters.read().accept_errors - errors);
    assert!(more <= at.elapsed().as_millis() / 50 + 1, "{more} tries: it spins");
    drop(held);
    let client =
        NodeConnection::open(&net(), &server.address, &test_client_hello(Plane::Client), LONG)
            .await;
    let reply =
        client.unwrap().admin(RequestHeader::default(), AdminRequest::Ping, LONG).await.unwrap();
    assert_eq!(reply.result, Ok(AdminReply::Pong));
}
