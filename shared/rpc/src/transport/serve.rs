//! The server side of an established connection: reads requests, and writes the replies of a
//! [`Service`].
//!
//! This file exports no generic entry point to tarpc's server, so that server is compiled once,
//! with this crate's optimization level.

use std::any::Any;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _, poll};
use serde::de::DeserializeOwned;
use tarpc::server::{BaseChannel, Channel as _, Config, Requests, Serve};
use tarpc::{ChannelError, ClientMessage, RequestName, Response, ServerError};
use tokio::time::Instant;
use tokio_util::codec::{Decoder, Encoder};
use tokio_util::sync::CancellationToken;

use super::{InFlightLimit, InboundBudget, PollCount, StallTimeouts, Transport};
use crate::api::{NodeRequest, NodeResponse};
use crate::codec::{Inbound, Reply, ServerCodec};
use crate::connection::{DEADLINE_SLACK, whole_steps};
use crate::net::Stream;
use crate::peer::{PeerRequest, PeerResponse};

/// How long a stopping node waits for the first request after a handshake.
///
/// That request is probably in transit, and without a reply its caller could not know that it was
/// not executed.
pub const FIRST_REQUEST: Duration = Duration::from_millis(250);

/// Answers the requests of one connection.
///
/// tarpc moves the request, the reply and the future several times, so all three are boxed.
pub trait Service<Req, Resp>: Sync {
    /// Answers a request whose caller waits until `until`. The future is dropped if the caller
    /// cancels the request.
    fn answer(&self, until: Instant, request: Box<Req>) -> BoxFuture<'_, Answered<Resp>>;

    /// Returns the reply if it is available without waiting, which saves the request a future, a
    /// timer and a span.
    fn answer_at_once(&self, _request: &Req) -> Option<Box<Resp>> {
        None
    }
}

/// A reply that is waiting to be written to the connection.
#[derive(Debug)]
pub struct Answered<Resp> {
    /// The reply.
    pub reply: Box<Resp>,
    /// The reply's reservation in the node's memory budget, held until the reply is about to be
    /// encoded.
    pub memory: Option<Arc<dyn Any + Send + Sync>>,
}

impl<Resp> From<Box<Resp>> for Answered<Resp> {
    fn from(reply: Box<Resp>) -> Self {
        Self { reply, memory: None }
    }
}

/// An accepted connection whose handshake has completed.
pub struct Link {
    /// The connection's socket.
    pub stream: Stream,
    /// The bytes that were already read after the handshake.
    pub leftover: BytesMut,
    /// How long the connection may make no progress.
    pub stall_timeouts: StallTimeouts,
    /// The memory budget in which long messages must reserve space.
    pub inbound_budget: Option<Arc<InboundBudget>>,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Link").field("pace", &self.stall_timeouts).finish_non_exhaustive()
    }
}

/// Limits of a connection.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Maximum size of a frame.
    pub frame_max: usize,
    /// Maximum number of requests in flight.
    pub in_flight: usize,
    /// How long requests in flight may take after the node has begun to stop.
    pub drain: Duration,
}

impl Link {
    /// Serves requests of clients until the connection ends, or until `stop` and the last reply. `busy` is called
    /// when the maximum number of requests is in flight.
    ///
    /// # Errors
    /// Why it ended: `UnexpectedEof` (closed by the peer), `InvalidData` (a frame that cannot be
    /// decoded), `TimedOut` (idle or stalled), or another network error.
    pub fn serve_client<'a>(
        self,
        service: &'a dyn Service<NodeRequest, NodeResponse>,
        room: ConnectionLimits,
        busy: &'a (dyn Fn() + Sync),
        stop: &'a CancellationToken,
    ) -> BoxFuture<'a, io::Result<()>> {
        serve(self, service, room, busy, stop).boxed()
    }

    /// Serves the requests of another node, like `serve_client`.
    ///
    /// # Errors
    /// Same as [`Self::serve_client`].
    pub fn serve_peer<'a>(
        self,
        service: &'a dyn Service<PeerRequest, PeerResponse>,
        room: ConnectionLimits,
        stop: &'a CancellationToken,
    ) -> BoxFuture<'a, io::Result<()>> {
        serve(self, service, room, &|| (), stop).boxed()
    }
}

/// Adapts a service to tarpc's `Serve` trait.
struct TarpcAdapter<'a, Req, Resp>(&'a dyn Service<Req, Resp>);

impl<Req: RequestName, Resp> Serve for TarpcAdapter<'_, Req, Resp> {
    type Req = Box<Req>;
    type Resp = Answered<Resp>;

    async fn serve(
        self,
        context: tarpc::context::Context,
        request: Box<Req>,
    ) -> Result<Answered<Resp>, ServerError> {
        Ok(self.0.answer(deadline_of(&context), request).await)
    }
}

/// A codec that bypasses tarpc for requests that the service can answer immediately.
struct Answering<'a, Req, Resp> {
    codec: ServerCodec<Box<Req>, Box<Resp>>,
    service: &'a dyn Service<Req, Resp>,
}

impl<Req: DeserializeOwned, Resp> Decoder for Answering<'_, Req, Resp> {
    type Item = Inbound<ClientMessage<Box<Req>>, Response<Answered<Resp>>>;
    type Error = io::Error;

    fn decode(&mut self, from: &mut BytesMut) -> io::Result<Option<Self::Item>> {
        let Some(inbound) = self.codec.decode(from)? else { return Ok(None) };
        let answer = |request_id, reply: Result<Box<Resp>, _>| {
            Inbound::Answer(Response { request_id, message: reply.map(Answered::from) })
        };
        Ok(Some(match inbound {
            Inbound::Message(ClientMessage::Request(request)) => {
                match self.service.answer_at_once(&request.message) {
                    Some(reply) => answer(request.id, Ok(reply)),
                    None => Inbound::Message(ClientMessage::Request(request)),
                }
            }
            Inbound::Message(other) => Inbound::Message(other),
            Inbound::Answer(Response { request_id, message }) => answer(request_id, message),
            Inbound::Long(bytes) => Inbound::Long(bytes),
        }))
    }
}

impl<Req, Resp: Reply> Encoder<Response<Answered<Resp>>> for Answering<'_, Req, Resp> {
    type Error = io::Error;

    fn encode(&mut self, reply: Response<Answered<Resp>>, to: &mut BytesMut) -> io::Result<()> {
        let message = reply.message.map(|answered| answered.reply);
        self.codec.encode(Response { request_id: reply.request_id, message }, to)
    }
}

async fn serve<Req: DeserializeOwned + RequestName, Resp: Reply>(
    link: Link,
    service: &dyn Service<Req, Resp>,
    room: ConnectionLimits,
    busy: &(dyn Fn() + Sync),
    stop: &CancellationToken,
) -> io::Result<()> {
    let turns = PollCount::default();
    let limit = InFlightLimit::new(room.in_flight);
    let codec = Answering { codec: ServerCodec::new(room.frame_max), service };
    let mut wire =
        Transport::new(link.stream, link.leftover, codec, link.stall_timeouts, turns.clone())
            .gated(Arc::clone(&limit));
    if let Some(inbound_budget) = link.inbound_budget {
        wire = wire.sharing(inbound_budget);
    }
    // The response buffer never fills up, because it has capacity for the replies to all requests
    // in flight.
    let config = Config { pending_response_buffer: room.in_flight };
    let channel = BaseChannel::new(config, wire);
    turns.drive(run(channel, service, &limit, busy, room, stop)).await
}

type Wire<'a, Req, Resp> = BaseChannel<
    Box<Req>,
    Answered<Resp>,
    Transport<Answering<'a, Req, Resp>, Response<Answered<Resp>>>,
>;

async fn run<Req: DeserializeOwned + RequestName, Resp: Reply>(
    channel: Wire<'_, Req, Resp>,
    service: &dyn Service<Req, Resp>,
    limit: &Arc<InFlightLimit>,
    busy: &(dyn Fn() + Sync),
    room: ConnectionLimits,
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut requests = pin!(channel.requests());
    let mut running = FuturesUnordered::new();
    let mut stopped = pin!(stop.cancelled());
    let mut first_by = Some(Instant::now() + FIRST_REQUEST);
    loop {
        tokio::select! {
            biased;
            // Check for a stop first, so that a client that keeps sending requests cannot delay it.
            () = &mut stopped, if first_by.is_none() => break,
            () = wait_for_stop(stop, first_by), if first_by.is_some() => break,
            next = requests.next() => match next {
                Some(Ok(request)) => {
                    first_by = None;
                    let pass = limit.enter();
                    if limit.in_flight() >= room.in_flight {
                        busy();
                    }
                    running.push(async move {
                        limit.writable().await;
                        request.execute(TarpcAdapter(service)).await;
                        drop(pass);
                    });
                    // Start the request before the next one is decoded. Only its handler charges it
                    // to a memory budget, and decoded it may take thirty times its length.
                    while poll!(running.next()) == Poll::Ready(Some(())) {}
                }
                Some(Err(error)) => return Err(channel_error_to_io(error)),
                None => return Ok(()),
            },
            Some(()) = running.next(), if !running.is_empty() => {}
        }
    }
    limit.close();
    let last = async {
        poll_fn(|cx| finish(&mut requests, &mut running, cx)).await?;
        requests.as_mut().channel_pin_mut().close().await.map_err(channel_error_to_io)
    };
    finish_within(room.drain, last).await
}

/// Waits until the node begins to stop, but at least until `earliest`.
async fn wait_for_stop(stop: &CancellationToken, earliest: Option<Instant>) {
    stop.cancelled().await;
    tokio::time::sleep_until(earliest.unwrap_or_else(Instant::now)).await;
}

/// Waits for the last answers on a connection of a stopping node, and drops those that are late.
///
/// # Errors
/// Returns the error of `last`.
pub async fn finish_within<T>(
    drain: Duration,
    last: impl Future<Output = Result<(), T>>,
) -> Result<(), T> {
    tokio::time::timeout(drain, last).await.unwrap_or_else(|_| {
        // Keep this log target, because operators may search for it or name it in `LOG_LEVEL`.
        tracing::warn!(
            target: "dsd::server::serve",
            "a request had no answer {drain:?} after this node began to stop"
        );
        Ok(())
    })
}

/// Polls until every request in flight has been answered, or the connection has ended.
fn finish<Req, Resp, F>(
    requests: &mut Pin<&mut Requests<Wire<'_, Req, Resp>>>,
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
        Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(channel_error_to_io(error))),
        Poll::Ready(None) => return Poll::Ready(Ok(())),
        Poll::Ready(Some(Ok(_))) => cx.waker().wake_by_ref(),
        Poll::Pending => {}
    }
    let done = running.is_empty() && requests.channel().in_flight_requests() == 0;
    if done { Poll::Ready(Ok(())) } else { Poll::Pending }
}

fn channel_error_to_io(error: ChannelError<io::Error>) -> io::Error {
    let (ChannelError::Read(source)
    | ChannelError::Ready(source)
    | ChannelError::Write(source)
    | ChannelError::Flush(source)
    | ChannelError::Close(source)) = error;
    io::Error::new(source.kind(), source.to_string())
}

/// Returns the time at which the caller stops waiting.
#[expect(clippy::disallowed_types, reason = "tarpc counts its deadlines on std's clock")]
fn deadline_of(context: &tarpc::context::Context) -> Instant {
    let left = context.deadline.saturating_duration_since(std::time::Instant::now());
    Instant::now() + requested_timeout(left)
}

/// Recovers the caller's timeout from the time left until the deadline on the wire. Rounding up
/// removes the transfer time, which must not influence a repeated simulation run.
fn requested_timeout(left: Duration) -> Duration {
    // Clients other than dsync's may send less than the slack.
    whole_steps(left.checked_sub(DEADLINE_SLACK).unwrap_or(left))
}
