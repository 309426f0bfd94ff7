//! Fuzz targets that send HTTP, SQS and Redis requests to the real server. It is backed by the lock
//! and queue state machines without a log, and by a fake cache in which every key exists.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsd::server::{Call, Limits, NodeHandler};
use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, Changed, Durability, GetResult, KeyRequest,
    LockReply, LockRequest, NodeAnswer, QueueReply, QueueRequest, RequestHeader, Source,
};
use dsync::net::{Listener, Stream};
use dsync_core::cache::op::{Outcome, Value};
use dsync_core::compat::format::Format;
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::LogPosition;
use dsync_core::{Code, lock, queue};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;

use crate::wire::{Service, TestServer};

#[derive(Clone)]
struct Machines(Arc<Mutex<(lock::LockMachine, queue::QueueMachine, u64)>>);

impl Machines {
    fn new() -> Self {
        let mut locks = lock::LockMachine::default();
        let mut queues = queue::QueueMachine::default();
        locks.set_format(Format::LATEST);
        queues.set_format(Format::LATEST);
        Self(Arc::new(Mutex::new((locks, queues, 0))))
    }
}

fn node_answer<T>(result: Result<T, CausedFault>) -> NodeAnswer<T> {
    NodeAnswer::new("node".to_owned(), String::new(), result)
}

fn unsupported_request_error<T>() -> Result<T, CausedFault> {
    Err(CausedFault::new(Code::NotFound, "not in this test"))
}

fn next_position(index: &mut u64) -> LogPosition {
    *index += 1;
    LogPosition { index: *index, term: 1, t_ms: *index }
}

impl NodeHandler for Machines {
    async fn lock(&self, _: Call, _: RequestHeader, request: LockRequest) -> NodeAnswer<LockReply> {
        let LockRequest::Do(request) = request else {
            return node_answer(unsupported_request_error());
        };
        let (locks, _, index) = &mut *self.0.lock();
        let batch = lock::Batch { requests: vec![request], ..lock::Batch::default() };
        let outcome = locks.apply(next_position(index), &batch).outcomes.pop();
        node_answer(outcome.map(LockReply::Outcome).map_or_else(unsupported_request_error, Ok))
    }

    async fn admin(&self, _: Call, _: RequestHeader, _: AdminRequest) -> NodeAnswer<AdminReply> {
        node_answer(unsupported_request_error())
    }

    async fn queue(
        &self,
        _: Call,
        _: RequestHeader,
        request: QueueRequest,
    ) -> NodeAnswer<QueueReply> {
        let (_, queues, index) = &mut *self.0.lock();
        node_answer(match request {
            QueueRequest::Do { queue, command, .. } => {
                queue::check(&command).map_err(Into::into).and_then(|()| {
                    let batch = queue::Batch { requests: vec![queue::Request { queue, command }] };
                    let outcome = queues.apply(next_position(index), &batch).outcomes.pop();
                    outcome.map_or_else(unsupported_request_error, |outcome| {
                        Ok(QueueReply::Outcome { outcome, durability: Durability::Quorum })
                    })
                })
            }
            QueueRequest::Read(query) => {
                let seen = queues.query(*index, &query);
                Ok(QueueReply::Seen { seen, owner: None, store: "raft".to_owned() })
            }
            QueueRequest::Ring { .. }
            | QueueRequest::Schedule { .. }
            | QueueRequest::Clock
            | QueueRequest::Explain(_)
            | QueueRequest::AckAndPop(_) => unsupported_request_error(),
        })
    }

    async fn cache(
        &self,
        _: Call,
        _: RequestHeader,
        request: CacheRequest,
    ) -> NodeAnswer<CacheReply> {
        let CacheRequest::Key(request) = request else {
            return node_answer(unsupported_request_error());
        };
        node_answer(if let KeyRequest::Get { keys, .. } = &request {
            let value = Some(Value { bytes: b"17"[..].into(), ..Value::default() });
            let got = GetResult { value, version: 1, from: Source::Shared, ttl_ms: Some(9) };
            Ok(CacheReply::Read(vec![got; keys.len()]))
        } else if let KeyRequest::Do { changes } = &request {
            Ok(CacheReply::Done(vec![
                Ok(Changed { outcome: Outcome::Set, version: 2 });
                changes.len()
            ]))
        } else {
            unsupported_request_error()
        })
    }
}

/// A listener that accepts in-memory pipes instead of sockets.
struct Pipes(tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>);

#[async_trait]
impl Listener for Pipes {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let pipe = self.0.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?;
        Ok((Box::new(pipe), self.local_addr()?))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }
}

/// Sends each message to one node on a separate connection, and passes the start of each reply to
/// `check`.
pub(super) fn send_to_server(messages: impl Iterator<Item = Vec<u8>>, check: fn(&[u8])) {
    const KEPT: u64 = 64 * 1024;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().expect("a runtime").block_on(async {
        let (connect, accept) = mpsc::channel(1);
        let listener = Box::new(Pipes(accept.into()));
        let peers = Service::new("node", "");
        let server =
            TestServer::start_with_handler(listener, Limits::default(), peers, Machines::new());
        for message in messages {
            let (ours, theirs) = tokio::io::duplex(64 * 1024);
            connect.send(theirs).await.expect("the server runs");
            let (mut from, mut to) = tokio::io::split(ours);
            let mut reply = Vec::new();
            let read = async {
                (&mut from).take(KEPT).read_to_end(&mut reply).await?;
                tokio::io::copy(&mut from, &mut tokio::io::sink()).await
            };
            let both = async { tokio::join!(to.write_all(&message), read) };
            drop(tokio::time::timeout(Duration::from_secs(1), both).await);
            check(&reply);
        }
        assert_eq!(server.counters.read().panics, 0);
    });
}

/// Sends the NUL-separated HTTP requests in `bytes`. Each consists of its head lines, an empty line
/// and a body.
fn send_http_requests(bytes: &[u8], head: fn(&str) -> String) {
    let request = |bytes: &[u8]| {
        let end = bytes.windows(2).position(|two| two == b"\n\n").unwrap_or(bytes.len());
        let lines = bytes.get(..end).unwrap_or_default();
        let body = bytes.get(end + 2..).unwrap_or_default();
        let lines = String::from_utf8_lossy(lines);
        let mut lines = lines.lines();
        let first = head(lines.next().unwrap_or_default());
        let last = format!("Connection: close\r\nContent-Length: {}\r\n\r\n", body.len());
        let all: Vec<_> = [&*first].into_iter().chain(lines).chain([&*last]).collect();
        [all.join("\r\n").as_bytes(), body].concat()
    };
    send_to_server(bytes.split(|byte| *byte == 0).take(16).map(request), |reply| {
        let text = String::from_utf8_lossy(reply);
        assert!(!text.contains("failed while answering"), "{text}");
    });
}

/// Fuzzes the HTTP gateway. The first line of each request is its method and path.
pub fn http_requests(bytes: &[u8]) {
    send_http_requests(bytes, |line| format!("{line} HTTP/1.1"));
}

/// Fuzzes the SQS gateway. The first line of each request is its action.
pub fn sqs_requests(bytes: &[u8]) {
    send_http_requests(bytes, |action| {
        format!("POST / HTTP/1.1\r\nX-Amz-Target: AmazonSQS.{action}")
    });
}
