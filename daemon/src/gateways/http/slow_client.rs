//! Times out slow clients, and tracks whether a response was written.
//!
//! A connection may be idle between requests for `IDLE_TIMEOUT_MS`. Once a request has begun, its
//! head must arrive within `GREET_TIMEOUT_MS`, and its body within [`BODY_TIMEOUT`]. While the node
//! handles a request no read timeout applies; only a disconnect matters.

use std::any::Any;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use dsync::net::Stream;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};

use super::rollback::Rollback;
use crate::inbound::Limits;
use crate::inbound::arrival::ArrivalWatch;
use crate::inbound::movable::MovableStream;

/// Maximum time between the first and the last byte of a request, as in dsync's own protocol.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(20);
/// Minimum amount that a client must accept within `WRITE_STALL_MS`, if there is that much to send.
const ACCEPTED_MIN: usize = 64 * 1024;
/// How long after a response a stopping node waits for the client's next request. If it closed the
/// connection while that is on its way, the client could not tell whether it was executed.
const NEXT_REQUEST_GRACE: Duration = Duration::from_millis(500);

/// What the connection waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Waiting for the next request.
    Idle,
    /// Waiting for the rest of the request line and headers.
    Head,
    /// Waiting for the request body.
    Body,
    /// Waiting for the node to handle the request.
    Working,
    /// Sending a response that is an endless stream.
    Streaming,
    /// Sending a complete response.
    Sending,
}

/// The state that a connection shares with its requests.
#[derive(Debug)]
pub(super) struct Progress {
    /// The phase, and a counter of phase changes.
    phase: Mutex<(Phase, u64)>,
    /// Rollbacks of the responses that are not written yet.
    pending_rollbacks: Mutex<Vec<Rollback>>,
    /// Whether a timeout has ended the connection.
    overdue: AtomicBool,
    /// Whether a request was answered before all of it was read.
    early: AtomicBool,
    /// Whether the client had closed its side when the latest bytes were read.
    closed: AtomicBool,
    /// When the latest bytes were read, and the longest time that any part of their request may
    /// have waited in the socket.
    last_read: Mutex<(Instant, Duration)>,
    /// When the latest response was written.
    last_response: Mutex<Instant>,
}

impl Progress {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            phase: Mutex::new((Phase::Idle, 0)),
            pending_rollbacks: Mutex::default(),
            overdue: AtomicBool::new(false),
            early: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            last_read: Mutex::new((Instant::now(), Duration::ZERO)),
            last_response: Mutex::new(Instant::now()),
        })
    }

    fn phase(&self) -> Phase {
        self.phase.lock().0
    }

    fn enter_phase(&self, phase: Phase) {
        let mut now = self.phase.lock();
        *now = (phase, now.1 + 1);
    }

    /// Records that the head of a request has arrived.
    pub(super) fn mark_head_received(&self) {
        self.enter_phase(Phase::Body);
    }

    /// Records that the whole request has arrived.
    pub(super) fn mark_request_received(&self) {
        self.enter_phase(Phase::Working);
    }

    /// Whether the client had closed its side when the last bytes of its request were read.
    pub(super) fn is_abandoned(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Returns how long the request that was just received may have been waiting in this node. The
    /// time that a slow client took to send it does not count.
    pub(super) fn request_delay(&self) -> Duration {
        let (read_at, waited) = *self.last_read.lock();
        waited + read_at.elapsed()
    }

    /// Records that bytes were read which did not arrive before `earliest`.
    fn record_arrival(&self, earliest: Instant) {
        let continues = matches!(self.phase(), Phase::Head | Phase::Body);
        let now = Instant::now();
        let mut last_read = self.last_read.lock();
        let earlier_parts = if continues { last_read.1 } else { Duration::ZERO };
        *last_read = (now, earlier_parts.max(now - earliest));
    }

    /// Records that the response is ready. `rollback` runs if it cannot be written.
    pub(super) fn mark_response_ready(&self, rollback: Option<Rollback>) {
        if self.phase() == Phase::Body {
            self.early.store(true, Ordering::Relaxed);
        }
        self.pending_rollbacks.lock().extend(rollback);
        self.enter_phase(Phase::Sending);
    }

    /// Records that the response is a stream, which lasts until the client disconnects.
    pub(super) fn mark_stream_ready(&self) {
        self.enter_phase(Phase::Streaming);
    }

    /// Whether a request has begun, and nothing of its response was sent.
    pub(super) fn owes_response(&self) -> bool {
        matches!(self.phase(), Phase::Head | Phase::Body | Phase::Working)
    }

    /// Returns the time until which the client is likely to send another request.
    pub(super) fn busy_until(&self) -> Instant {
        match self.phase() {
            Phase::Idle => *self.last_response.lock() + NEXT_REQUEST_GRACE,
            Phase::Head | Phase::Body | Phase::Working | Phase::Sending => {
                Instant::now() + NEXT_REQUEST_GRACE
            }
            Phase::Streaming => Instant::now(),
        }
    }

    /// Disarms the rollbacks once all responses are written. A later reset is ignored, because many
    /// clients close a connection abruptly once they have their response.
    fn mark_responses_written(&self) {
        std::mem::take(&mut *self.pending_rollbacks.lock()).into_iter().for_each(Rollback::disarm);
        if self.phase() == Phase::Sending {
            *self.last_response.lock() = Instant::now();
            self.enter_phase(Phase::Idle);
        }
    }

    /// Runs the rollbacks of unwritten responses. Called when the connection has ended.
    pub(super) fn end(&self) {
        drop(std::mem::take(&mut *self.pending_rollbacks.lock()));
    }

    /// Converts the error that ended the connection into an I/O error, of kind `TimedOut` after a
    /// timeout.
    pub(super) fn to_io_error(&self, error: &hyper::Error) -> io::Error {
        let late = self.overdue.load(Ordering::Relaxed);
        io::Error::new(
            if late { io::ErrorKind::TimedOut } else { io::ErrorKind::Other },
            error.to_string(),
        )
    }
}

/// A connection's stream, with read and write timeouts.
pub(super) struct TimeoutStream {
    stream: Stream,
    /// Bytes that were read to detect the protocol.
    head: BytesMut,
    arrivals: ArrivalWatch,
    progress: Arc<Progress>,
    limits: Limits,
    /// The value of the phase change counter when the read deadline was set.
    timed: u64,
    /// The read deadline.
    late: Pin<Box<Sleep>>,
    /// The write deadline.
    stalled: Option<Pin<Box<Sleep>>>,
    accepted: usize,
    /// Whether the write side of the stream has been shut down.
    shut: bool,
}

impl TimeoutStream {
    pub(super) fn new(
        stream: Stream,
        head: BytesMut,
        arrivals: ArrivalWatch,
        limits: &Limits,
        progress: Arc<Progress>,
    ) -> Self {
        let late = Box::pin(sleep_until(Instant::now() + limits.idle));
        let limits = *limits;
        let timed = 0;
        Self {
            stream,
            head,
            arrivals,
            progress,
            limits,
            timed,
            late,
            stalled: None,
            accepted: 0,
            shut: false,
        }
    }

    /// Returns a timeout error once the read deadline of the current phase has passed.
    fn poll_read_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let (phase, number) = *self.progress.phase.lock();
        let limit = match phase {
            Phase::Idle => self.limits.idle,
            Phase::Head => self.limits.greet,
            Phase::Body => BODY_TIMEOUT,
            Phase::Working | Phase::Streaming | Phase::Sending => return Poll::Pending,
        };
        if self.timed != number {
            self.timed = number;
            self.late.as_mut().reset(Instant::now() + limit);
        }
        ready!(self.late.as_mut().poll(cx));
        self.progress.overdue.store(true, Ordering::Relaxed);
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for the client"))
    }

    /// Reads and discards the rest of a request that was answered before its end. If the connection
    /// ended with unread bytes, the system would reset it, and the client might never read its
    /// answer.
    fn poll_discard_input(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut space = [0; 8 * 1024];
        loop {
            let mut buffer = ReadBuf::new(&mut space);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return self.late.as_mut().poll(cx),
            }
        }
    }

    /// Updates the phase after `count` bytes were read, and checks whether the client has closed
    /// its side.
    fn record_read(&self, count: usize) {
        if count > 0 {
            self.progress.record_arrival(self.arrivals.earliest());
        }
        if count > 0 && self.progress.phase() == Phase::Idle {
            self.progress.enter_phase(Phase::Head);
        }
        if count > 0 && self.head.is_empty() && is_closed_by_client(&self.stream) {
            self.progress.closed.store(true, Ordering::Relaxed);
        }
    }

    /// Passes on the result of a write, or fails if the client has accepted almost nothing for the
    /// stall timeout.
    fn check_write_stall<T>(
        &mut self,
        cx: &mut Context<'_>,
        sent: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(result) = sent {
            self.stalled = None;
            return Poll::Ready(result);
        }
        let limit = self.limits.write_stall;
        let accepted = &mut self.accepted;
        let stalled = self.stalled.get_or_insert_with(|| {
            *accepted = 0;
            Box::pin(sleep_until(Instant::now() + limit))
        });
        ready!(stalled.as_mut().poll(cx));
        self.progress.overdue.store(true, Ordering::Relaxed);
        let why = "the client is not reading the response";
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
    }
}

/// Peeks at the socket to check whether the client has closed its side.
///
/// A read would not detect this on a new connection, because the runtime may not have received the
/// socket's readiness events yet. With TLS, it has received them during the handshake.
fn is_closed_by_client(stream: &Stream) -> bool {
    let stream: &dyn Any = &**MovableStream::inner(stream);
    stream.downcast_ref::<TcpStream>().is_some_and(|socket| {
        match SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]) {
            Ok(count) => count == 0,
            Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
        }
    })
}

impl AsyncRead for TimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.head.is_empty() {
            let count = self.head.len().min(buffer.remaining());
            buffer.put_slice(self.head.get(..count).unwrap_or_default());
            self.head.advance(count);
            self.record_read(count);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Pending => {
                self.arrivals.record_pending(cx);
                self.poll_read_timeout(cx).map(Err)
            }
            Poll::Ready(Ok(())) => {
                self.record_read(buffer.filled().len() - before);
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
        }
    }
}

impl AsyncWrite for TimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if let Poll::Ready(Ok(count)) = &written {
            // Do not reset the stall timer for a client that accepts only a few bytes at a time.
            self.accepted = self.accepted.saturating_add(*count);
            if self.stalled.is_some() && self.accepted < ACCEPTED_MIN {
                return written;
            }
        }
        self.check_write_stall(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        let flushed = ready!(self.check_write_stall(cx, flushed));
        if flushed.is_ok() {
            self.progress.mark_responses_written();
            // Arm the idle timer now, because nothing else wakes the connection if the client stays
            // silent.
            if let Poll::Ready(late) = self.poll_read_timeout(cx) {
                return Poll::Ready(Err(late));
            }
        }
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.shut {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.shut = true;
            self.late.as_mut().reset(Instant::now() + BODY_TIMEOUT);
        }
        if self.progress.early.load(Ordering::Relaxed) {
            ready!(self.poll_discard_input(cx));
        }
        Poll::Ready(Ok(()))
    }
}
