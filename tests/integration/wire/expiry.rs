//! The expiry of a request is translated to the clock of the node that receives it.

use std::time::Duration;

use dsd::server::Limits;
use dsync::NodeConnection;
use dsync::api::{Expiry, QueueRequest, RequestHeader};
use dsync::preamble::Plane;
use dsync_core::protocol::error::Cause;
use dsync_core::protocol::name::Name;
use dsync_core::queue::Command;
use dsync_harness::wire::{TestServer, net, test_client_hello};
use tokio::time::Instant;

const HOUR: Duration = Duration::from_secs(3_600);

async fn is_refused_as_expired(node: &NodeConnection, expiry: Expiry) -> bool {
    let queue = Name::parse("queue", "q").unwrap();
    let resume = QueueRequest::Do { queue, command: Command::Resume, wait_ms: 0, durability: None };
    let head = RequestHeader { expiry, ..RequestHeader::default() };
    let answer = node.send(head, resume, Duration::from_secs(30)).await.unwrap();
    answer.result.is_err_and(|fault| fault.cause() == Some(&Cause::Expired))
}

#[tokio::test]
async fn after_an_hour_of_silence_only_expired_requests_are_refused() {
    let server =
        TestServer::start_with_limits(Limits { idle: 9 * HOUR, ..Limits::default() }).await;
    let hello = test_client_hello(Plane::Client);
    let node = NodeConnection::open(&net(), &server.address, &hello, HOUR).await.unwrap();
    assert!(!is_refused_as_expired(&node, Expiry::Unset).await);
    for has_expired in [false, true] {
        let expiry =
            if has_expired { Expiry::At(Instant::now() + HOUR / 2) } else { Expiry::Unset };
        tokio::time::pause();
        tokio::time::advance(HOUR).await;
        tokio::time::resume();
        assert_eq!(is_refused_as_expired(&node, expiry).await, has_expired);
    }
}
