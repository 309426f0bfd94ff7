//! The transport of an established connection, with features that tarpc expects from it.
//!
//! - When the other side closes the connection, this is an *error*: tarpc then stops the handlers
//!   of that client; after a clean end, it would let them continue.
//! - A flush waits for one turn of the scheduler, so that replies that become ready together are
//!   sent in one write. The reply to the last request in flight is flushed immediately.
//! - Nothing is read while [`InFlightLimit`] reports too many requests in flight, or while too much data
//!   waits to be sent. So TCP slows down a client that sends faster than it reads, and the node's
//!   memory does not fill up. Requests that were already read but not started wait too:
//!   [`InFlightLimit::writable`].
//! - If many connections send long messages at the same time, they wait for space: [`InboundBudget`]. A
//!   message keeps its space until it is answered.
//! - A connection is closed if the peer reads almost nothing for [`StallTimeouts::write_stall`], or sends no
//!   message for [`StallTimeouts::idle`]. A peer with an idle limit must also not leave a message
//!   incomplete, because this uses memory.

mod backpressure;
mod inbound_budget;
pub mod serve;
mod step_timer;
pub(crate) mod time_slice;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::BytesMut;
use futures::Sink;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until};
use tokio_util::codec::{Decoder, Encoder, Framed, FramedParts};

pub use self::backpressure::{InFlightLimit, Permit};
pub use self::inbound_budget::InboundBudget;
use self::inbound_budget::Share;
pub use self::step_timer::measure_cpu_time;
pub use self::time_slice::run_cooperatively;
use crate::codec::Inbound;
use crate::net::Stream;

/// Size of the write buffer.
const BUFFER: usize = 64 * 1024;
/// Initial size of a buffer. It grows if more is read or written at once; most connections never
/// need this.
const INITIAL_BUFFER_SIZE: usize = 8 * 1024;

/// Minimum amount of data that a peer must accept within [`StallTimeouts::write_stall`], if there is that
/// much to send.
const ACCEPTED_MIN: usize = 64 * 1024;

/// Maximum time between the first and the last byte of a message.
const WHOLE: Duration = Duration::from_secs(20);

/// How long a connection may make no progress.
#[derive(Debug, Clone, Copy)]
pub struct StallTimeouts {
    /// Maximum time in which the peer accepts less than 64 KiB of waiting data.
    pub write_stall: Duration,
    /// The maximum time without a message, or `None` for no limit.
    pub idle: Option<Duration>,
}

impl Default for StallTimeouts {
    fn default() -> Self {
        Self { write_stall: Duration::from_secs(10), idle: None }
    }
}

/// Counts how often the scheduler has run the task of a connection.
#[derive(Debug, Clone, Default)]
pub struct PollCount(Arc<AtomicU64>);

impl PollCount {
    /// Runs `future`, which contains the connection, and counts how often it is polled.
    pub async fn drive<F: Future>(self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(move |cx| {
            self.0.fetch_add(1, Ordering::Relaxed);
            future.as_mut().poll(cx)
        })
        .await
    }

    fn now(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// An established connection. Its task must run in [`PollCount::drive`] of the same `turns`.
#[derive(Debug)]
pub struct Transport<C, Out> {
    framed: Framed<WriteTimeoutStream, C>,
    gate: Option<Arc<InFlightLimit>>,
    share: Option<Share>,
    turns: PollCount,
    flush: Flush,
    answer: Option<Out>,
    idle: Option<Idle>,
    /// The waker of the reader, while reading is paused until the write buffer drains.
    held: Option<Waker>,
    /// Whether the write buffer has grown larger than most connections need.
    oversized: bool,
    ended: bool,
}

/// The state of a flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flush {
    Clean,
    /// Data was written since the last flush.
    Due,
    /// The flush was requested during the given poll of the task, and waits for the next poll.
    Deferred(u64),
    Running,
}

impl<C, Out> Transport<C, Out> {
    /// Wraps a stream. `leftover` contains the bytes that were already read after the handshake.
    pub fn new(
        stream: Stream,
        leftover: BytesMut,
        codec: C,
        stall_timeouts: StallTimeouts,
        turns: PollCount,
    ) -> Self
    where
        C: Encoder<Out>,
    {
        let mut parts = FramedParts::new::<Out>(
            WriteTimeoutStream::new(stream, stall_timeouts.write_stall),
            codec,
        );
        parts.read_buf = leftover;
        parts.read_buf.reserve(INITIAL_BUFFER_SIZE);
        parts.write_buf.reserve(INITIAL_BUFFER_SIZE);
        let mut framed = Framed::from_parts(parts);
        framed.set_backpressure_boundary(BUFFER);
        Self {
            framed,
            gate: None,
            share: None,
            turns,
            flush: Flush::Clean,
            answer: None,
            idle: stall_timeouts.idle.map(Idle::new),
            held: None,
            oversized: false,
            ended: false,
        }
    }

    /// Pauses reading while `gate` is at its limit or closed.
    #[must_use]
    pub fn gated(mut self, gate: Arc<InFlightLimit>) -> Self {
        self.gate = Some(gate);
        self
    }

    /// Makes long messages wait until they can reserve memory in `inbound_budget`.
    #[must_use]
    pub fn sharing(mut self, inbound_budget: Arc<InboundBudget>) -> Self {
        self.share = Some(Share::of(inbound_budget));
        self
    }
}

// No field is structurally pinned.
impl<C, Out> Unpin for Transport<C, Out> {}

impl<C, In, Out> futures::Stream for Transport<C, Out>
where
    C: Decoder<Item = Inbound<In, Out>, Error = io::Error>
        + Encoder<Out, Error = io::Error>
        + Unpin,
{
    type Item = io::Result<In>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let Some(gate) = &this.gate {
            // The previous request has taken its memory reservation by now, or never will, so
            // release any that is left.
            gate.store_reservation(None);
        }
        loop {
            if this.answer.is_some() {
                ready!(Pin::new(&mut this.framed).poll_ready(cx))?;
                if let Some(answer) = this.answer.take() {
                    Pin::new(&mut this.framed).start_send(answer)?;
                    this.on_write_buffered();
                }
            }
            if let Some(gate) = &this.gate {
                ready!(gate.poll_open(cx));
                // If a client does not read its replies, stop reading its requests, so that more
                // replies do not accumulate.
                if this.framed.write_buffer().len() >= BUFFER {
                    this.held = Some(cx.waker().clone());
                    return Poll::Pending;
                }
            }
            match this.share.as_mut().map(|share| share.poll_reservation(cx)) {
                // The time limit also applies while a message waits. Otherwise many clients with
                // unfinished messages would be admitted a few at a time, and block all others.
                Some(Poll::Pending) => return this.poll_overdue(cx).map(|error| Some(Err(error))),
                // Reserve all of it at once: a buffer that grows step by step is copied again and
                // again.
                Some(Poll::Ready(Some(bytes))) => this.framed.read_buffer_mut().reserve(bytes),
                Some(Poll::Ready(None)) | None => {}
            }
            match Pin::new(&mut this.framed).poll_next(cx) {
                Poll::Ready(Some(Ok(Inbound::Answer(answer)))) => {
                    this.on_message_complete();
                    this.answer = Some(answer);
                }
                Poll::Ready(Some(Ok(Inbound::Message(message)))) => {
                    this.on_message_complete();
                    return Poll::Ready(Some(Ok(message)));
                }
                Poll::Ready(Some(Ok(Inbound::Long(bytes)))) => {
                    if let Some(share) = &mut this.share {
                        share.request_reservation(bytes);
                    }
                }
                Poll::Ready(None) if !this.ended => {
                    this.ended = true;
                    let error = io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "the peer has closed the connection",
                    );
                    return Poll::Ready(Some(Err(error)));
                }
                Poll::Ready(end) => {
                    this.ended = true;
                    return Poll::Ready(end.and_then(Result::err).map(Err));
                }
                Poll::Pending => return this.poll_overdue(cx).map(|error| Some(Err(error))),
            }
        }
    }
}

impl<C, Out> Transport<C, Out> {
    /// Returns an error once the connection has been idle, or a message has been incomplete, for
    /// too long.
    fn poll_overdue(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let Some(idle) = &mut self.idle else { return Poll::Pending };
        idle.record_partial_message(!self.framed.read_buffer().is_empty());
        // A peer that waits for an answer is not idle.
        if self.gate.as_ref().is_some_and(|gate| gate.in_flight() > 0) {
            idle.last = Instant::now();
        }
        ready!(idle.poll(cx));
        let why = match idle.begun {
            Some(_) => format!("a message was not complete after {WHOLE:?}"),
            None => format!("no message for {:?}", idle.limit),
        };
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, why))
    }

    fn on_message_complete(&mut self) {
        if let Some(idle) = &mut self.idle {
            idle.last = Instant::now();
            idle.begun = None;
        }
        let room = self.share.as_mut().and_then(Share::end);
        let long = room.is_some();
        if let Some(gate) = &self.gate {
            gate.store_reservation(room);
        }
        if long && self.framed.read_buffer().is_empty() {
            *self.framed.read_buffer_mut() = BytesMut::with_capacity(INITIAL_BUFFER_SIZE);
        }
    }

    fn on_write_buffered(&mut self) {
        if self.flush == Flush::Clean {
            self.flush = Flush::Due;
        }
        // Writing a message restarts the idle timeout.
        if let Some(idle) = &mut self.idle {
            idle.last = Instant::now();
        }
        let waiting = self.framed.write_buffer().len();
        self.oversized |= waiting > 2 * BUFFER;
        if let Some(gate) = self.gate.as_ref().filter(|_| waiting >= BUFFER) {
            gate.set_full(true);
        }
    }

    /// Resumes reading if the write buffer has drained enough. Called after each write.
    fn resume_reading_if_drained(&mut self) {
        if self.framed.write_buffer().len() >= BUFFER {
            return;
        }
        if let Some(gate) = &self.gate {
            gate.set_full(false);
        }
        if let Some(held) = self.held.take() {
            held.wake();
        }
    }
}

impl<C, Out> Sink<Out> for Transport<C, Out>
where
    C: Encoder<Out, Error = io::Error> + Unpin,
{
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ready = Pin::new(&mut self.framed).poll_ready(cx);
        self.resume_reading_if_drained();
        ready
    }

    fn start_send(mut self: Pin<&mut Self>, item: Out) -> io::Result<()> {
        Pin::new(&mut self.framed).start_send(item)?;
        self.on_write_buffered();
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let now = self.turns.now();
        let is_last = self.gate.as_ref().is_some_and(|gate| gate.in_flight() == 0);
        match self.flush {
            Flush::Clean | Flush::Running => {}
            Flush::Due | Flush::Deferred(_) if is_last => self.flush = Flush::Running,
            Flush::Due => {
                self.flush = Flush::Deferred(now);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Flush::Deferred(turn) if turn == now => return Poll::Pending,
            Flush::Deferred(_) => self.flush = Flush::Running,
        }
        let flushed = Pin::new(&mut self.framed).poll_flush(cx);
        self.resume_reading_if_drained();
        ready!(flushed)?;
        self.flush = Flush::Clean;
        if std::mem::take(&mut self.oversized) {
            *self.framed.write_buffer_mut() = BytesMut::with_capacity(INITIAL_BUFFER_SIZE);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.framed).poll_close(cx)
    }
}

/// Tracks the idle timeout of a connection, and the timeout for completing a partly received
/// message.
#[derive(Debug)]
struct Idle {
    limit: Duration,
    last: Instant,
    begun: Option<Instant>,
    sleep: Pin<Box<Sleep>>,
}

impl Idle {
    fn new(limit: Duration) -> Self {
        let last = Instant::now();
        Self { limit, last, begun: None, sleep: Box::pin(sleep_until(last + limit)) }
    }

    /// Records whether a part of a message has arrived.
    fn record_partial_message(&mut self, part: bool) {
        if part && self.begun.is_none() {
            self.begun = Some(Instant::now());
        } else if !part {
            self.begun = None;
        }
    }

    fn end(&self) -> Instant {
        let idle = self.last + self.limit;
        self.begun.map_or(idle, |begun| idle.min(begun + WHOLE))
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let end = self.end();
        if end < self.sleep.deadline() {
            self.sleep.as_mut().reset(end);
        }
        loop {
            ready!(self.sleep.as_mut().poll(cx));
            let end = self.end();
            if end <= Instant::now() {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(end);
        }
    }
}

/// A stream whose writes fail if the peer accepts almost nothing for a while.
struct WriteTimeoutStream {
    stream: Stream,
    limit: Duration,
    stalled: Option<Pin<Box<Sleep>>>,
    /// The number of bytes that the peer has accepted since the stall began.
    accepted: usize,
}

impl std::fmt::Debug for WriteTimeoutStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Paced").field("stalled", &self.stalled.is_some()).finish_non_exhaustive()
    }
}

impl WriteTimeoutStream {
    fn new(stream: Stream, limit: Duration) -> Self {
        Self { stream, limit, stalled: None, accepted: 0 }
    }

    fn enforce_stall_timeout<T>(
        &mut self,
        cx: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.stalled = None;
            return result;
        }
        let limit = self.limit;
        let accepted = &mut self.accepted;
        let stalled = self.stalled.get_or_insert_with(|| {
            *accepted = 0;
            Box::pin(sleep(limit))
        });
        ready!(stalled.as_mut().poll(cx));
        let why = format!("the peer accepted only {accepted} bytes within {limit:?}");
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
    }
}

impl AsyncRead for WriteTimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for WriteTimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        if let Poll::Ready(Ok(count)) = &written {
            // Require a minimum amount of progress, so that a peer that accepts single bytes still
            // times out.
            self.accepted = self.accepted.saturating_add(*count);
            if self.accepted < ACCEPTED_MIN {
                return written;
            }
        }
        self.enforce_stall_timeout(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.enforce_stall_timeout(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
