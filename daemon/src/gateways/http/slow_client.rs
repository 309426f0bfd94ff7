//! A connection that ends if its client is too slow, and knows whether an answer could be sent.
//!
//! A client may be silent between requests for `IDLE_TIMEOUT_MS`; once a request has begun, its head must be
//! there within `GREET_TIMEOUT_MS`, and its body within [`WHOLE`]. While a request is being answered the
//! client has nothing to say, and only its end counts.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use dsync::net::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::rollback::Rollback;
use crate::server::Limits;

/// Maximum time between the first and the last byte of a request, as in dsync's own protocol.
pub(super) const WHOLE: Duration = Duration::from_secs(20);
/// Minimum amount that a client must accept within `WRITE_STALL_MS`, if there is that much to send.
const ACCEPTED_MIN: usize = 64 * 1024;

/// What the connection waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The next request.
    Idle,
    /// The rest of its head.
    Head,
    /// Its body.
    Body,
    /// The node.
    Working,
    /// The answer was made, and is being sent.
    Sending,
}

/// The state that a connection shares with its requests.
#[derive(Debug)]
pub(super) struct Progress {
    /// The phase, and the number of phases so far.
    phase: Mutex<(Phase, u64)>,
    /// What must be undone if the answers so far cannot be sent.
    unheard: Mutex<Vec<Rollback>>,
    /// A time limit has ended the connection.
    overdue: AtomicBool,
    /// A request was answered before all of it was read.
    early: AtomicBool,
}

impl Progress {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            phase: Mutex::new((Phase::Idle, 0)),
            unheard: Mutex::default(),
            overdue: AtomicBool::new(false),
            early: AtomicBool::new(false),
        })
    }

    fn phase(&self) -> Phase {
        self.phase.lock().0
    }

    fn enter(&self, phase: Phase) {
        let mut now = self.phase.lock();
        *now = (phase, now.1 + 1);
    }

    /// The head of a request is complete.
    pub(super) fn has_begun(&self) {
        self.enter(Phase::Body);
    }

    /// A request is complete, and being answered.
    pub(super) fn is_whole(&self) {
        self.enter(Phase::Working);
    }

    /// An answer was made; `rollback` if it cannot be sent.
    pub(super) fn is_answered(&self, rollback: Option<Rollback>) {
        if self.phase() == Phase::Body {
            self.early.store(true, Ordering::Relaxed);
        }
        self.unheard.lock().extend(rollback);
        self.enter(Phase::Sending);
    }

    /// Everything was sent. What the client does with it is its own matter: many end a connection in ways that
    /// look like a failure once they have what they want.
    fn is_sent(&self) {
        std::mem::take(&mut *self.unheard.lock()).into_iter().for_each(Rollback::disarm);
        if self.phase() == Phase::Sending {
            self.enter(Phase::Idle);
        }
    }

    /// The connection has ended. An answer that is not sent by now never will be.
    pub(super) fn end(&self) {
        drop(std::mem::take(&mut *self.unheard.lock()));
    }

    /// Why the connection ended.
    pub(super) fn why(&self, error: &hyper::Error) -> io::Error {
        let late = self.overdue.load(Ordering::Relaxed);
        io::Error::new(
            if late { io::ErrorKind::TimedOut } else { io::ErrorKind::Other },
            error.to_string(),
        )
    }
}

/// The stream of a connection.
pub(super) struct TimeoutStream {
    stream: Stream,
    /// What was read before.
    head: BytesMut,
    progress: Arc<Progress>,
    limits: Limits,
    /// Number of the phase for which the time is taken.
    timed: u64,
    /// When the client is too late in that phase.
    late: Pin<Box<Sleep>>,
    /// Until when the client must accept more.
    stalled: Option<Pin<Box<Sleep>>>,
    accepted: usize,
    /// The client knows that nothing follows.
    shut: bool,
}

impl TimeoutStream {
    pub(super) fn new(
        stream: Stream,
        head: BytesMut,
        limits: &Limits,
        progress: Arc<Progress>,
    ) -> Self {
        let late = Box::pin(sleep_until(Instant::now() + limits.idle));
        let (limits, timed) = (*limits, 0);
        Self {
            stream,
            head,
            progress,
            limits,
            timed,
            late,
            stalled: None,
            accepted: 0,
            shut: false,
        }
    }

    /// Ready if the client has been silent for too long.
    fn poll_overdue(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let (phase, number) = *self.progress.phase.lock();
        let limit = match phase {
            Phase::Idle => self.limits.idle,
            Phase::Head => self.limits.greet,
            Phase::Body => WHOLE,
            Phase::Working | Phase::Sending => return Poll::Pending,
        };
        if self.timed != number {
            self.timed = number;
            self.late.as_mut().reset(Instant::now() + limit);
        }
        ready!(self.late.as_mut().poll(cx));
        self.progress.overdue.store(true, Ordering::Relaxed);
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the client is silent"))
    }

    /// Reads and forgets the rest of a request that was answered before its end. If the connection ended
    /// with unread bytes, the system would reset it, and the client might never read its answer.
    fn poll_rest(&mut self, cx: &mut Context<'_>) -> Poll<()> {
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

    /// Notes bytes from the client.
    fn has_read(&self, count: usize) {
        if count > 0 && self.progress.phase() == Phase::Idle {
            self.progress.enter(Phase::Head);
        }
    }

    /// Fails if the client accepts almost nothing for a while.
    fn watch<T>(&mut self, cx: &mut Context<'_>, sent: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(result) = sent {
            self.stalled = None;
            return Poll::Ready(result);
        }
        let (limit, accepted) = (self.limits.write_stall, &mut self.accepted);
        let stalled = self.stalled.get_or_insert_with(|| {
            *accepted = 0;
            Box::pin(sleep_until(Instant::now() + limit))
        });
        ready!(stalled.as_mut().poll(cx));
        self.progress.overdue.store(true, Ordering::Relaxed);
        let why = "the client does not read its answer";
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
    }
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
            self.has_read(count);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        match Pin::new(&mut self.stream).poll_read(cx, buffer) {
            Poll::Pending => self.poll_overdue(cx).map(Err),
            Poll::Ready(Ok(())) => {
                self.has_read(buffer.filled().len() - before);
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
            // Single bytes are not enough progress.
            self.accepted = self.accepted.saturating_add(*count);
            if self.stalled.is_some() && self.accepted < ACCEPTED_MIN {
                return written;
            }
        }
        self.watch(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        let flushed = ready!(self.watch(cx, flushed));
        if flushed.is_ok() {
            self.progress.is_sent();
            // From now on the client may be silent, and nothing but its time limit wakes the connection.
            if let Poll::Ready(late) = self.poll_overdue(cx) {
                return Poll::Ready(Err(late));
            }
        }
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.shut {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.shut = true;
            self.late.as_mut().reset(Instant::now() + WHOLE);
        }
        if self.progress.early.load(Ordering::Relaxed) {
            ready!(self.poll_rest(cx));
        }
        Poll::Ready(Ok(()))
    }
}
