//! A fake service whose behavior tests select through their requests, and a real server around it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsd::server::{Call, Counters, Handlers, Identity, Limits, NodeHandler, PeerHandler, Server};
use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, KeyRequest, LockReply, LockRequest,
    NodeAnswer, QueueReply, QueueRequest, RequestHeader,
};
use dsync::net::{Listener, Net, Network, TcpNetwork};
use dsync::peer::{CacheAnswer, CacheCall, Destination, RaftCall, RaftReply};
use dsync::preamble::{ClientHello, Plane};
use dsync_core::lock::{LockView, Lookup, Outcome, Request, RequestKey, SessionId};
use dsync_core::node::{ClusterId, Hello, Role};
use dsync_core::problem::ExitReport;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Effect};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Counts of the request handlers, by how they ended.
#[derive(Debug, Default)]
pub struct HandlerCounts {
    /// The number of request handlers that have started.
    pub begun: AtomicU64,
    /// The number of request handlers that ran to completion.
    pub ended: AtomicU64,
    /// Handlers that were dropped before they finished.
    pub dropped: AtomicU64,
    /// The peak number of concurrent handlers.
    pub most: AtomicU64,
}

impl HandlerCounts {
    /// Waits until `done` returns true for these counts.
    pub async fn wait_until(&self, done: impl Fn(&Self) -> bool) {
        let check = async {
            while !done(self) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), check).await.expect("not in 30 s");
    }
}

struct Watch {
    seen: Arc<HandlerCounts>,
    ended: bool,
}

impl Watch {
    fn new(seen: &Arc<HandlerCounts>) -> Self {
        let begun = seen.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let over = seen.ended.load(Ordering::SeqCst) + seen.dropped.load(Ordering::SeqCst);
        seen.most.fetch_max(begun.saturating_sub(over), Ordering::SeqCst);
        Self { seen: Arc::clone(seen), ended: false }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let of = if self.ended { &self.seen.ended } else { &self.seen.dropped };
        of.fetch_add(1, Ordering::SeqCst);
    }
}

/// A fake service. `Get` of the lock `panic` panics, and of `unavailable` fails. `Await` sleeps,
/// `List` returns as many locks as requested, and `Do` is counted by key.
#[derive(Debug, Clone)]
pub struct Service {
    /// Counts of the request handlers.
    pub seen: Arc<HandlerCounts>,
    /// How often each request key was received.
    pub done: Arc<Mutex<BTreeMap<RequestKey, u32>>>,
    /// The node id and address that answers carry.
    pub who: Arc<Mutex<(String, String)>>,
}

impl Service {
    /// Creates a service that answers as the given node.
    pub fn new(node: &str, address: &str) -> Self {
        Self {
            seen: Arc::default(),
            done: Arc::default(),
            who: Arc::new(Mutex::new((node.to_owned(), address.to_owned()))),
        }
    }

    fn answer<T>(&self, result: Result<T, CausedFault>) -> NodeAnswer<T> {
        let (served_by, address) = self.who.lock().clone();
        NodeAnswer::new(served_by, address, result)
    }

    async fn decide(&self, request: LockRequest) -> Result<LockReply, CausedFault> {
        match request {
            LockRequest::Get { lock } if lock.as_str() == "panic" => {
                std::panic::panic_any("a test asked for it")
            }
            LockRequest::Get { lock } if lock.as_str() == "unavailable" => {
                Err(CausedFault::unavailable("no leader"))
            }
            LockRequest::Get { .. } => Ok(LockReply::Lock(None)),
            LockRequest::Await { wait_ms, .. } => {
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                Ok(LockReply::Lookup(Lookup::Unknown))
            }
            LockRequest::List { limit, .. } => {
                let view = LockView {
                    name: name(&"x".repeat(200)),
                    mode: None,
                    holders: Vec::new(),
                    waiters: Vec::new(),
                    delay: None,
                    more_holders: 0,
                    more_waiters: 0,
                };
                let count = usize::try_from(limit).expect("fits");
                Ok(LockReply::Locks { items: vec![view; count], more: false })
            }
            LockRequest::Do(Request { key, .. }) => {
                *self.done.lock().entry(key).or_default() += 1;
                Ok(LockReply::Outcome(Outcome::SessionOpened {
                    session: SessionId(1),
                    ttl_ms: 15_000,
                }))
            }
            LockRequest::KeepAlive { .. }
            | LockRequest::Validate { .. }
            | LockRequest::Holders { .. }
            | LockRequest::Skipped { .. }
            | LockRequest::WaitGraph
            | LockRequest::Sessions { .. }
            | LockRequest::Events { .. }
            | LockRequest::Holding { .. } => {
                Err(CausedFault::new(Code::InvalidArgument, "not in this test"))
            }
        }
    }
}

impl NodeHandler for Service {
    async fn lock(&self, _: Call, _: RequestHeader, request: LockRequest) -> NodeAnswer<LockReply> {
        let mut watch = Watch::new(&self.seen);
        let result = self.decide(request).await;
        watch.ended = true;
        self.answer(result)
    }

    async fn admin(
        &self,
        call: Call,
        _: RequestHeader,
        request: AdminRequest,
    ) -> NodeAnswer<AdminReply> {
        let pong = request == AdminRequest::Ping;
        let who = format!("{} on {}", call.caller.id, call.caller.plane);
        self.answer(Ok(if pong { AdminReply::Pong } else { AdminReply::Done(who) }))
    }

    async fn queue(&self, _: Call, _: RequestHeader, _: QueueRequest) -> NodeAnswer<QueueReply> {
        self.answer(Err(CausedFault::new(Code::InvalidArgument, "not in this test")))
    }

    async fn cache(&self, _: Call, _: RequestHeader, _: CacheRequest) -> NodeAnswer<CacheReply> {
        self.answer(Err(CausedFault::new(Code::InvalidArgument, "not in this test")))
    }

    fn cache_at_once(
        &self,
        _: &RequestHeader,
        request: &CacheRequest,
    ) -> Option<NodeAnswer<CacheReply>> {
        let CacheRequest::Key(KeyRequest::Get { keys, .. }) = request else { return None };
        let key = keys.first()?.as_str();
        assert_ne!(key, "panic", "as asked");
        (key == "hit").then(|| self.answer(Ok(CacheReply::Read(Vec::new()))))
    }
}

impl PeerHandler for Service {
    async fn hello(&self, _: Call, from: Hello) -> Result<Hello, CausedFault> {
        Ok(from)
    }

    async fn raft(&self, _: Call, to: Destination, _: RaftCall) -> Result<RaftReply, CausedFault> {
        if to.to == 0 {
            return Err(CausedFault {
                effect: Effect::None,
                ..CausedFault::new(Code::Conflict, "not me")
            });
        }
        Ok(RaftReply::Appended)
    }

    async fn exits(&self, _: Call, _: ExitReport) -> Result<(), CausedFault> {
        Ok(())
    }

    async fn cache(&self, _: Call, _: ClusterId, _: CacheCall) -> Result<CacheAnswer, CausedFault> {
        Err(CausedFault::new(Code::InvalidArgument, "not in this test"))
    }
}

/// The real server around [`Service`].
#[derive(Debug)]
pub struct TestServer {
    /// The address on which the server listens.
    pub address: String,
    /// The server's counters.
    pub counters: Arc<Counters>,
    /// The fake service behind the server.
    pub service: Service,
    /// Cancel this token to stop the server.
    pub stop: CancellationToken,
    /// Sets the cluster id that the server reports.
    pub cluster: watch::Sender<Option<ClusterId>>,
    task: Option<JoinHandle<()>>,
}

impl TestServer {
    /// Starts a server on a free port.
    pub async fn start() -> Self {
        Self::start_with_limits(Limits::default()).await
    }

    /// Starts a server with the given limits.
    pub async fn start_with_limits(limits: Limits) -> Self {
        let listener = TcpNetwork.listen("127.0.0.1:0").await.expect("listen");
        Self::start_on_listener(listener, "node-1", limits)
    }

    /// Starts a server with the given node id.
    pub async fn start_with_node_id(node: &str) -> Self {
        let listener = TcpNetwork.listen("127.0.0.1:0").await.expect("listen");
        Self::start_on_listener(listener, node, Limits::default())
    }

    /// Starts a server on the given listener.
    pub fn start_on_listener(listener: Box<dyn Listener>, node: &str, limits: Limits) -> Self {
        let address = listener.local_addr().expect("address").to_string();
        let service = Service::new(node, &address);
        Self::start_with_handler(listener, limits, service.clone(), service)
    }

    /// Starts a server whose client requests go to `handler`.
    pub fn start_with_handler<N: NodeHandler>(
        listener: Box<dyn Listener>,
        limits: Limits,
        service: Service,
        handler: N,
    ) -> Self {
        let address = listener.local_addr().expect("address").to_string();
        let (cluster, receiver) = watch::channel(Some(ClusterId(7)));
        let identity = Identity {
            node: service.who.lock().0.clone(),
            role: Role::Lock,
            address: address.clone(),
            names: Vec::new(),
            public_address: None,
            version: "0.1.0".to_owned(),
            cluster: receiver,
        };
        let counters = Arc::<Counters>::default();
        let stop = CancellationToken::new();
        let counted = Arc::clone(&counters);
        let server = Server {
            listener,
            listening_since: tokio::time::Instant::now(),
            identity,
            limits,
            counters: counted,
            security: None,
            roles: Vec::new(),
            overflow: None,
            mixed: None,
        };
        let handlers = Handlers { node: handler, peer: service.clone() };
        let task = Some(tokio::spawn(server.run(handlers, stop.clone())));
        Self { address, counters, service, stop, cluster, task }
    }

    /// Stops the server, and waits until it has exited.
    pub async fn finish(mut self) {
        self.stop.cancel();
        if let Some(task) = self.task.take() {
            task.await.expect("the server ends");
        }
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// Returns a client handshake for the given plane.
pub fn test_client_hello(plane: Plane) -> ClientHello {
    ClientHello { plane, id: "test".to_owned(), version: "0.1.0".to_owned(), auth: None }
}

/// Parses a name that is known to be valid.
pub fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a name")
}

/// Returns the real TCP network.
pub fn net() -> Net {
    Arc::new(TcpNetwork)
}
