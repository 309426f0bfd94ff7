//! Serves one connection after its greeting until it ends.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use dsync::api::{Answer, Head, NodeRequest, NodeResponse, ServiceRequest};
use dsync::codec::{Reply, ServerCodec};
use dsync::connection::{DEADLINE_SLACK, whole_steps};
use dsync::net::Stream;
use dsync::peer::{PeerRequest, PeerResponse};
use dsync::preamble::Plane;
use dsync::transport::{Arrivals, Gate, Pace, Transport, Turns};
use dsync_core::logs::NodeEvent;
use dsync_core::{Code, Effect, Fault};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, SinkExt, StreamExt};
use serde::de::DeserializeOwned;
use tarpc::server::{BaseChannel, Channel, Config, Requests, Serve};
use tarpc::{ChannelError, RequestName, Response, ServerError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::access::NodeAccess;
use super::counters::{Counters, Gauge, count};
use super::greeting::Identity;
use super::handler::{Call, Caller, NodeHandler, PeerHandler};
use crate::telemetry::ADMIN;

/// A connection after its greeting.
pub(super) struct Link {
    pub(super) stream: Stream,
    pub(super) leftover: BytesMut,
    pub(super) pace: Pace,
    /// Long messages wait here for memory.
    pub(super) arrivals: Option<Arc<Arrivals>>,
}

/// Limits of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    pub(super) frame_max: usize,
    pub(super) in_flight: usize,
    pub(super) drain: Duration,
}

/// Serves requests until the connection ends, or until `stop` and the last reply. `busy` is called
/// when the maximum number of requests is in flight.
///
/// # Errors
/// Why it ended: `UnexpectedEof` (closed by the peer), `InvalidData` (a frame that cannot be
/// decoded), `TimedOut` (idle or stalled), or another network error.
pub(super) async fn serve<S>(
    link: Link,
    service: S,
    room: Room,
    busy: impl Fn(),
    stop: &CancellationToken,
) -> io::Result<()>
where
    S: Serve + Clone,
    S::Req: DeserializeOwned + RequestName,
    S::Resp: Reply,
{
    let turns = Turns::default();
    let gate = Gate::new(room.in_flight);
    let codec = ServerCodec::<S::Req, S::Resp>::new(room.frame_max);
    let mut wire = Transport::new(link.stream, link.leftover, codec, link.pace, turns.clone())
        .gated(Arc::clone(&gate));
    if let Some(arrivals) = link.arrivals {
        wire = wire.sharing(arrivals);
    }
    // Never full, because it has room for the replies to all requests in flight.
    let config = Config { pending_response_buffer: room.in_flight };
    let channel = BaseChannel::new(config, wire);
    turns.drive(run(channel, service, (gate, busy), room, stop)).await
}

type Wire<Req, Resp> = BaseChannel<Req, Resp, Transport<ServerCodec<Req, Resp>, Response<Resp>>>;

async fn run<S>(
    channel: Wire<S::Req, S::Resp>,
    service: S,
    (gate, busy): (Arc<Gate>, impl Fn()),
    room: Room,
    stop: &CancellationToken,
) -> io::Result<()>
where
    S: Serve + Clone,
    S::Req: DeserializeOwned + RequestName,
    S::Resp: Reply,
{
    let mut requests = pin!(channel.requests());
    let mut running = FuturesUnordered::new();
    let mut stopped = pin!(stop.cancelled());
    loop {
        tokio::select! {
            biased;
            // Checked first: a client that always sends another request must not delay a stop.
            () = &mut stopped => break,
            next = requests.next() => match next {
                Some(Ok(request)) => {
                    let (pass, service) = (gate.enter(), service.clone());
                    if gate.in_flight() >= room.in_flight {
                        busy();
                    }
                    let gate = Arc::clone(&gate);
                    running.push(async move {
                        gate.writable().await;
                        request.execute(service).await;
                        drop(pass);
                    });
                }
                Some(Err(error)) => return Err(into_io(error)),
                None => return Ok(()),
            },
            Some(()) = running.next(), if !running.is_empty() => {}
        }
    }
    gate.close();
    let last = async {
        poll_fn(|cx| finish(&mut requests, &mut running, cx)).await?;
        requests.as_mut().channel_pin_mut().close().await.map_err(into_io)
    };
    finish_within(room.drain, last).await
}

/// Waits for the last answers on a connection of a stopping node, and drops those that are late.
pub(crate) async fn finish_within<T>(
    drain: Duration,
    last: impl Future<Output = Result<(), T>>,
) -> Result<(), T> {
    tokio::time::timeout(drain, last).await.unwrap_or_else(|_| {
        tracing::warn!("a request had no answer {drain:?} after this node began to stop");
        Ok(())
    })
}

/// Ready when every request in flight was answered, or when the connection has ended.
fn finish<Req, Resp, F>(
    requests: &mut Pin<&mut Requests<Wire<Req, Resp>>>,
    running: &mut FuturesUnordered<F>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>>
where
    Req: DeserializeOwned,
    Resp: Reply,
    F: Future<Output = ()>,
{
    while let Poll::Ready(Some(())) = running.poll_next_unpin(cx) {}
    // No more requests are read. This only sends the replies.
    match requests.poll_next_unpin(cx) {
        Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(into_io(error))),
        Poll::Ready(None) => return Poll::Ready(Ok(())),
        Poll::Ready(Some(Ok(_))) => cx.waker().wake_by_ref(),
        Poll::Pending => {}
    }
    let done = running.is_empty() && requests.channel().in_flight_requests() == 0;
    if done { Poll::Ready(Ok(())) } else { Poll::Pending }
}

fn into_io(error: ChannelError<io::Error>) -> io::Error {
    let (ChannelError::Read(source)
    | ChannelError::Ready(source)
    | ChannelError::Write(source)
    | ChannelError::Flush(source)
    | ChannelError::Close(source)) = error;
    io::Error::new(source.kind(), source.to_string())
}

/// What the requests of one connection share.
#[derive(Debug, Clone)]
pub(super) struct Scope {
    pub(super) caller: Arc<Caller>,
    pub(super) identity: Arc<Identity>,
    pub(super) counters: Arc<Counters>,
}

impl Scope {
    pub(super) fn call(&self, deadline: Instant) -> Call {
        Call { caller: Arc::clone(&self.caller), deadline }
    }

    /// Refuses requests that the caller's role does not allow, and writes the audit log.
    fn allow(&self, head: &Head, request: &impl ServiceRequest) -> Result<(), Fault> {
        let (has, needs) = (self.caller.admission.right, request.rules().needs);
        if has >= needs {
            // Forwarded requests were already logged by the first node.
            if self.caller.plane == Plane::Client
                && let Some(action) = request.audit()
            {
                tracing::info!(
                    target: ADMIN,
                    event = %NodeEvent::AdminAction,
                    who = %self.caller.admission.who,
                    caller = %self.caller.id,
                    address = %self.caller.address,
                    request = format!("{:032x}", head.request_id),
                    "admin action: {action}"
                );
            }
            return Ok(());
        }
        count(&self.counters.denied);
        let text = format!("this needs a token with role {needs}; the token used has role {has}");
        let hint = format!("ask the cluster's operator for one: `dsctl token show --role {needs}`");
        Err(Fault::new(Code::Denied, text).hint(hint))
    }

    /// Runs a handler: counts it, and answers the request if it panics.
    async fn guard<T>(
        &self,
        what: &str,
        request_id: Option<u128>,
        handler: impl Future<Output = T>,
        failed: impl FnOnce(Fault) -> T,
    ) -> T {
        count(&self.counters.requests);
        let _in_flight = Gauge::up(&self.counters.in_flight);
        let mut dropped = CountDrop { counters: &self.counters, armed: true };
        let result = AssertUnwindSafe(handler).catch_unwind().await;
        dropped.armed = false;
        result.unwrap_or_else(|panic| {
            count(&self.counters.panics);
            let request = request_id.map(|id| format!("{id:032x}"));
            let why = panic_text(&*panic);
            tracing::error!(
                what,
                request,
                caller = %self.caller.id,
                connection = self.caller.connection,
                "a handler panicked: {why}"
            );
            failed(panic_fault(what, request.as_deref()))
        })
    }

    /// Has a request of a client answered, if its caller has the right to it.
    pub(super) async fn answer<R: ServiceRequest, F: Future<Output = Answer<R::Reply>>>(
        &self,
        what: &str,
        head: Head,
        request: R,
        handle: impl FnOnce(Head, R) -> F,
    ) -> Answer<R::Reply> {
        if let Err(fault) = self.allow(&head, &request) {
            return self.refuse(fault);
        }
        let id = Some(head.request_id);
        self.guard(what, id, handle(head, request), |fault| self.refuse(fault)).await
    }

    fn refuse<T>(&self, fault: Fault) -> Answer<T> {
        Answer {
            served_by: self.identity.node.clone(),
            address: self.identity.address.clone(),
            result: Err(fault),
        }
    }
}

/// When the caller stops waiting.
#[expect(clippy::disallowed_types, reason = "tarpc counts its deadlines on std's clock")]
fn deadline_of(context: &tarpc::context::Context) -> Instant {
    let left = context.deadline.saturating_duration_since(std::time::Instant::now());
    Instant::now() + time_asked_for(left)
}

/// The caller's timeout, calculated from the remaining time on the wire. The time of the transfer
/// is added back, because it must not influence a simulation run that is repeated.
fn time_asked_for(left: Duration) -> Duration {
    // Clients other than dsync's may send less than the slack.
    whole_steps(left.checked_sub(DEADLINE_SLACK).unwrap_or(left))
}

fn panic_fault(what: &str, request: Option<&str>) -> Fault {
    let name = request.map(|id| format!(" (request {id})")).unwrap_or_default();
    Fault {
        effect: Effect::Unknown,
        ..Fault::new(Code::Internal, format!("the node failed while processing {what}{name}"))
            .hint("this is a bug in dsync; the node's log has the details")
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("(no text)")
}

/// Counts a handler that is dropped before it has answered.
struct CountDrop<'a> {
    counters: &'a Counters,
    armed: bool,
}

impl Drop for CountDrop<'_> {
    fn drop(&mut self) {
        if self.armed {
            count(&self.counters.dropped);
        }
    }
}

/// Serves requests of clients.
#[derive(Clone)]
pub(super) struct NodeService<N> {
    pub(super) handler: N,
    pub(super) scope: Scope,
}

impl<N: NodeHandler> Serve for NodeService<N> {
    // tarpc moves the request, the reply and this future several times, so all three are small: what
    // is large stays in its box.
    type Req = Box<NodeRequest>;
    type Resp = Box<NodeResponse>;

    async fn serve(
        self,
        context: tarpc::context::Context,
        request: Box<NodeRequest>,
    ) -> Result<Box<NodeResponse>, ServerError> {
        let until = deadline_of(&context);
        Ok(Box::new(match *request {
            NodeRequest::Lock { head, request } => {
                NodeResponse::Lock(self.lock(until, head, request).await)
            }
            NodeRequest::Admin { head, request } => {
                NodeResponse::Admin(self.admin(until, head, request).await)
            }
            NodeRequest::Queue { head, request } => {
                NodeResponse::Queue(self.queue(until, head, request).await)
            }
            NodeRequest::Cache { head, request } => {
                NodeResponse::Cache(self.cache(until, head, request).await)
            }
        }))
    }
}

/// Serves requests of nodes.
#[derive(Clone)]
pub(super) struct PeerService<P> {
    pub(super) handler: P,
    pub(super) scope: Scope,
}

impl<P: PeerHandler> Serve for PeerService<P> {
    type Req = PeerRequest;
    type Resp = PeerResponse;

    async fn serve(
        self,
        context: tarpc::context::Context,
        request: PeerRequest,
    ) -> Result<PeerResponse, ServerError> {
        let Self { handler, scope } = &self;
        let call = scope.call(deadline_of(&context));
        Ok(match request {
            PeerRequest::Hello { from } => {
                let handled = handler.hello(call, from);
                PeerResponse::Hello(scope.guard("hello", None, handled, Err).await)
            }
            PeerRequest::Raft { to, call: request } => {
                let handled = handler.raft(call, to, request);
                PeerResponse::Raft(scope.guard("raft", None, handled, Err).await)
            }
            PeerRequest::Cache { from, call: request } => {
                let handled = handler.cache(call, from, request);
                PeerResponse::Cache(scope.guard("cache", None, handled, Err).await)
            }
            PeerRequest::Ends { words } => {
                let handled = handler.ends(call, words);
                PeerResponse::Ends(scope.guard("ends", None, handled, Err).await)
            }
        })
    }
}
