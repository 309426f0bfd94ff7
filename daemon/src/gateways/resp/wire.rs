//! Buffered I/O for one Redis connection, with memory limits and timeouts.
//!
//! Many clients send a whole pipeline before they read a reply. If the node stopped reading while
//! its replies are unread, both sides would wait forever. So the node reads ahead, as far as the
//! backlog has room.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use dsync::net::Stream;
use dsync::transport::InboundBudget;
use dsync_core::resp::reply::{Reply, Version};
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::common::{Backlog, Common};

/// Buffer size that a connection may use in each direction without reserving shared memory.
pub(super) const OWN_BYTES: usize = 64 * 1024;
/// The size in bytes of one read from the socket.
const READ_BYTES: usize = 16 * 1024;
/// The increment in which a connection reserves shared memory.
const GROWTH: usize = 256 * 1024;
/// How far to read ahead in a stalled pipeline to detect a disconnect. With a higher limit, a few
/// connections could use up all shared memory.
const STALLED_BYTES: usize = 2 * 1024 * 1024;
/// How long a client has to read the last reply.
const LINGER: Duration = Duration::from_secs(1);

/// A connection with its buffers.
pub(super) struct Wire {
    stream: Stream,
    common: Arc<Common>,
    /// Input that has been read but not executed yet.
    pub(super) input: BytesMut,
    /// The client has closed its side: nothing follows the input.
    pub(super) is_closed: bool,
    /// Cancelled when the client has given up. The remaining input is still read so that its
    /// deletes and unconditional writes reach the cache.
    pub(super) gone: CancellationToken,
    /// Replies that wait for [`send`](Self::send).
    pub(super) output: Vec<u8>,
    /// How much of the output was written.
    sent: usize,
    /// The memory reserved from `MAX_ARRIVING_BYTES` for the command that is being received.
    arriving: Option<OwnedSemaphorePermit>,
    backlog: Backlog,
    write_stall: Duration,
}

impl Wire {
    pub(super) fn new(
        stream: Stream,
        input: BytesMut,
        common: Arc<Common>,
        write_stall: Duration,
    ) -> Self {
        let output = Vec::new();
        let backlog = Backlog::default();
        let is_closed = false;
        let sent = 0;
        let arriving = None;
        let gone = CancellationToken::new();
        Self {
            stream,
            common,
            input,
            is_closed,
            gone,
            output,
            sent,
            arriving,
            backlog,
            write_stall,
        }
    }

    /// Removes a command from the input, and frees the memory that it needed.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.input.advance(bytes);
        if self.input.len() < OWN_BYTES && self.input_capacity() > OWN_BYTES {
            self.input = BytesMut::from(&self.input[..]);
            (self.arriving, self.backlog) = (None, Backlog::default());
        }
    }

    /// Removes bytes from within a command.
    pub(super) fn discard_input(&mut self, bytes: Range<usize>) {
        self.input.copy_within(bytes.end.., bytes.start);
        self.input.truncate(self.input.len() - bytes.len());
    }

    /// Returns how many bytes of input the connection may currently buffer.
    pub(super) fn input_capacity(&self) -> usize {
        let arriving = self.arriving.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        OWN_BYTES + arriving + self.backlog.bytes()
    }

    /// Reserves memory for a command of this length, or returns false if none is available. Only a
    /// connection that holds no shared memory waits for it.
    pub(super) async fn make_room(&mut self, length: usize, budget: &InboundBudget) -> bool {
        if self.input_capacity() == OWN_BYTES {
            self.arriving = budget.space(length + OWN_BYTES).await;
        }
        self.grow(length.saturating_sub(self.input_capacity()))
    }

    fn grow(&mut self, by: usize) -> bool {
        self.backlog.grow_to(self.backlog.bytes() + by.next_multiple_of(GROWTH), &self.common)
    }

    /// Reads more input, up to the input capacity, or detects the end of the stream.
    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        let most = self.input_capacity().saturating_sub(self.input.len()).max(1);
        let mut room = (&mut self.input).limit(most);
        let read = ready!(pin!(self.stream.read_buf(&mut room)).poll(cx));
        let read = read.or_else(|error| self.mark_gone_on_disconnect_error(error).and(Ok(0)))?;
        self.common.traffic.add([read, 0]);
        self.is_closed = read == 0;
        Poll::Ready(Ok(()))
    }

    /// Marks the client as gone if `error` indicates a disconnect. Returns any other error.
    fn mark_gone_on_disconnect_error(&self, error: io::Error) -> io::Result<()> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        if ![BrokenPipe, ConnectionReset, UnexpectedEof].contains(&error.kind()) {
            return Err(error);
        }
        self.gone.cancel();
        Ok(())
    }

    /// Reads available input until `most` bytes are buffered or memory runs out.
    fn read_ahead(&mut self, cx: &mut Context<'_>, most: usize) -> io::Result<()> {
        while !self.is_closed
            && self.input.len() < most
            && (self.input.len() < self.input_capacity() || self.grow(1))
            && self.poll_receive(cx)?.is_ready()
        {}
        Ok(())
    }

    /// Waits until the client has closed its side of the connection.
    ///
    /// The close is only detected if all input before it fits in the buffer. From the instant
    /// `stalled` on, the buffer may grow into shared memory.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn wait_for_client_close(&mut self, stalled: Instant) -> io::Result<()> {
        let mut timer = None;
        poll_fn(|cx| {
            self.read_ahead(cx, OWN_BYTES)?;
            if !self.is_closed && self.input.len() >= OWN_BYTES {
                ready!(
                    timer.get_or_insert_with(|| Box::pin(sleep_until(stalled))).as_mut().poll(cx)
                );
                self.read_ahead(cx, STALLED_BYTES)?;
            }
            if self.is_closed { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    /// Adds a reply. A long one is sent in parts, so that it is never in memory as a whole.
    pub(super) async fn reply(&mut self, reply: &Reply, version: Version) -> io::Result<()> {
        let mut level = std::slice::from_ref(reply);
        let mut outer = Vec::new();
        loop {
            let Some((next, rest)) = level.split_first() else {
                let Some(rest) = outer.pop() else { return Ok(()) };
                level = rest;
                continue;
            };
            level = next.write_head(version, &mut self.output);
            if !rest.is_empty() {
                outer.push(rest);
            }
            if self.output.len() >= OWN_BYTES {
                self.send().await?;
            }
        }
    }

    /// Sends the output.
    ///
    /// # Errors
    /// `TimedOut`: the client neither reads nor sends.
    pub(super) async fn send(&mut self) -> io::Result<()> {
        if self.output.is_empty() {
            return Ok(());
        }
        let mut stall = None;
        poll_fn(|cx| {
            if self.poll_send(cx)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            self.read_ahead(cx, usize::MAX)?;
            let moved = self.sent + self.input.len();
            stall.take_if(|(before, _)| moved >= *before + OWN_BYTES);
            let (_, over) = stall.get_or_insert_with(|| (moved, Box::pin(sleep(self.write_stall))));
            ready!(over.as_mut().poll(cx));
            let why = "the client does not read its replies (WRITE_STALL_MS)";
            Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
        })
        .await
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest @ [_, ..]) = self.output.get(self.sent..) {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !(self.is_closed && self.gone.is_cancelled()) {
            ready!(self.poll_write(cx))
                .or_else(|error| self.mark_gone_on_disconnect_error(error))?;
        }
        self.common.traffic.add([0, std::mem::take(&mut self.sent)]);
        self.output.clear();
        self.output.shrink_to(2 * OWN_BYTES);
        Poll::Ready(Ok(()))
    }

    /// Sends the output and closes. Closing with unread input would reset the connection, and lose the last reply.
    pub(super) async fn close(mut self) {
        if self.send().await.is_err() {
            return;
        }
        self.consume(self.input.len());
        let linger = async {
            self.stream.shutdown().await?;
            while !self.is_closed {
                self.input.clear();
                poll_fn(|cx| self.poll_receive(cx)).await?;
            }
            io::Result::Ok(())
        };
        drop(timeout(LINGER, linger).await);
    }
}
