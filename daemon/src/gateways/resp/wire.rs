//! Buffered I/O for one Redis connection, with memory limits and timeouts.
//!
//! Many clients send a whole pipeline before they read a reply. If the node stopped reading while
//! its replies are unread, both sides would wait forever. So the node reads ahead, as far as the
//! backlog has room.
//!
//! Clients keep thousands of pooled connections, so an idle one holds no buffer, and a busy one owns
//! only [`OWN_BYTES`] in each direction. Anything more comes from the pools in [`Common`]:
//!
//! | need | when the pool is empty |
//! |---|---|
//! | a large input buffer, held until its commands are answered | a long command waits, and a pipeline is read in small parts |
//! | memory for unsent replies | replies are sent in small parts |
//! | the backlog, for input that cannot be executed yet | the node stops reading ahead |

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use dsync::net::Stream;
use dsync::transport::InboundBudget;
use dsync_core::cache::op::Bytes;
use dsync_core::resp::reply::{Reply, Version};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::common::{Backlog, Common, OutputShare};

/// Buffer size that a connection may use in each direction without reserving shared memory.
pub(super) const OWN_BYTES: usize = 8 * 1024;
/// The size of a large input buffer, and the amount of output that is sent without waiting for more.
const LARGE_BYTES: usize = 64 * 1024;
/// The size in bytes of one read from the socket, unless the input has more spare capacity.
const READ_BYTES: usize = 16 * 1024;
/// The increment in which a connection reserves shared memory.
const GROWTH: usize = 64 * 1024;
/// The most that the encoding adds to a value: its type, its length and two line ends.
const FRAMING_BYTES: usize = 32;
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
    /// A value that follows the output, but for whose copy the node had no memory.
    deferred: Option<Bytes>,
    /// The bytes that were read, and have not been added to the client's usage yet.
    pub(super) received: usize,
    /// How much of the output was written.
    sent: usize,
    output_share: OutputShare,
    /// Whether the client may take a large input buffer. Only writers do, so that other clients
    /// cannot make them wait.
    pub(super) is_writer: bool,
    large_buffer: Option<OwnedSemaphorePermit>,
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
        Self {
            stream,
            common,
            received: input.len(),
            input,
            is_closed: false,
            gone: CancellationToken::new(),
            output: Vec::new(),
            deferred: None,
            sent: 0,
            output_share: OutputShare::default(),
            is_writer: false,
            large_buffer: None,
            arriving: None,
            backlog: Backlog::default(),
            write_stall,
        }
    }

    /// Removes a command from the input, and frees the memory that it needed.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.input.advance(bytes);
        if self.input.len() < self.buffer_size() && self.has_extra_memory() {
            self.shrink_input();
            (self.arriving, self.backlog) = (None, Backlog::default());
        }
    }

    /// Frees the buffers before the connection waits for a command of at least `length` bytes. All
    /// earlier commands must have been answered.
    pub(super) fn release_buffers(&mut self, length: usize) {
        if self.output.is_empty() {
            (self.output, self.output_share) = Default::default();
        }
        if self.input.is_empty() {
            (self.input, self.large_buffer) = Default::default();
        } else if length <= OWN_BYTES && self.large_buffer.take().is_some() {
            self.shrink_input();
        }
    }

    fn shrink_input(&mut self) {
        self.input = BytesMut::from(&self.input[..]);
    }

    /// Removes bytes from within a command.
    pub(super) fn discard_input(&mut self, bytes: Range<usize>) {
        self.input.copy_within(bytes.end.., bytes.start);
        self.input.truncate(self.input.len() - bytes.len());
    }

    /// Returns how many bytes of input the connection may currently buffer.
    pub(super) fn input_capacity(&self) -> usize {
        let arriving = self.arriving.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        self.buffer_size() + arriving + self.backlog.bytes()
    }

    const fn buffer_size(&self) -> usize {
        if self.large_buffer.is_some() { LARGE_BYTES } else { OWN_BYTES }
    }

    fn has_extra_memory(&self) -> bool {
        self.arriving.is_some() || self.backlog.bytes() > 0
    }

    /// Takes a large input buffer if the connection has none, and one is free. Returns whether it
    /// took one.
    fn try_take_large_buffer(&mut self) -> bool {
        if !self.is_writer || self.large_buffer.is_some() {
            return false;
        }
        self.large_buffer = Arc::clone(&self.common.large_buffers).try_acquire_owned().ok();
        self.large_buffer.is_some()
    }

    /// Reserves memory for a command of this length, or returns false if none is available. Only a
    /// connection without extra memory waits, and always for the large buffer first, so that
    /// connections cannot deadlock.
    pub(super) async fn make_room(&mut self, length: usize, budget: &InboundBudget) -> bool {
        if !self.has_extra_memory() {
            if self.is_writer && self.large_buffer.is_none() {
                let buffers = Arc::clone(&self.common.large_buffers);
                self.large_buffer = buffers.acquire_owned().await.ok();
            }
            if length > self.buffer_size() {
                self.arriving = budget.space(length + LARGE_BYTES).await;
            }
        }
        self.grow(length.saturating_sub(self.input_capacity()))
    }

    fn grow(&mut self, by: usize) -> bool {
        self.backlog.grow_to(self.backlog.bytes() + by.next_multiple_of(GROWTH), &self.common)
    }

    /// Reads more input, up to the input capacity, or detects the end of the stream.
    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_read(cx, self.input_capacity())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, capacity: usize) -> Poll<io::Result<()>> {
        let most = capacity.saturating_sub(self.input.len()).max(1);
        let read = if self.input.capacity() - self.input.len() >= most.min(READ_BYTES) {
            ready!(pin!(self.stream.read_buf(&mut (&mut self.input).limit(most))).poll(cx))
        } else {
            // Read into the stack, so that a connection that waits for input allocates nothing.
            let mut stack = [const { MaybeUninit::uninit() }; READ_BYTES];
            let mut buffer = ReadBuf::uninit(stack.split_at_mut(most.min(READ_BYTES)).0);
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer));
            self.input.extend_from_slice(buffer.filled());
            read.map(|()| buffer.filled().len())
        };
        let read = read.or_else(|error| self.mark_gone_on_disconnect_error(error).and(Ok(0)))?;
        self.common.traffic.add([read, 0]);
        self.received += read;
        self.is_closed = read == 0;
        Poll::Ready(Ok(()))
    }

    /// Reads what the socket already has, until [`LARGE_BYTES`] are buffered, and returns whether
    /// there was anything. Never waits.
    ///
    /// Reads nothing without a large buffer. That limits the number of connections that collect a
    /// large batch at the same time.
    pub(super) async fn read_available(&mut self) -> io::Result<bool> {
        let is_new_buffer = self.try_take_large_buffer();
        if self.large_buffer.is_none() {
            return Ok(false);
        }
        let before = self.input.len();
        poll_fn(|cx| Poll::Ready(self.fill_buffer(cx))).await?;
        let has_read = self.input.len() > before;
        if is_new_buffer && !has_read {
            self.large_buffer = None;
        }
        Ok(has_read)
    }

    /// Reads available input until the buffer is full, and changes to a large one if possible.
    fn fill_buffer(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.is_closed
            && self.input.len() < LARGE_BYTES
            && (self.input.len() < self.buffer_size() || self.try_take_large_buffer())
            && self.poll_read(cx, self.buffer_size())?.is_ready()
        {}
        Ok(())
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
    /// `stalled` on, the buffer may grow into the backlog.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn wait_for_client_close(&mut self, stalled: Instant) -> io::Result<()> {
        let mut timer = None;
        poll_fn(|cx| {
            self.fill_buffer(cx)?;
            if !self.is_closed && self.input.len() >= self.buffer_size() {
                if Instant::now() < stalled {
                    let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(stalled)));
                    ready!(timer.as_mut().poll(cx));
                }
                self.read_ahead(cx, STALLED_BYTES)?;
            }
            if self.is_closed { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    /// Makes room in the output for a value of `bytes` bytes. Returns false if the node has no
    /// memory for that.
    fn reserve_output(&mut self, bytes: usize) -> bool {
        let more = bytes + FRAMING_BYTES;
        let shared = (self.output.len() + more).saturating_sub(OWN_BYTES);
        let has_room = self.output_share.grow_to(shared.next_multiple_of(GROWTH), &self.common);
        if has_room {
            self.output.reserve(more);
        }
        has_room
    }

    /// Adds the reply to a `GET` without waiting. Check [`must_send`](Self::must_send) afterwards.
    pub(super) fn add_value(&mut self, value: Option<Bytes>, version: Version) {
        let bytes = value.as_ref().map_or(0, |value| value.as_slice().len());
        if self.reserve_output(bytes) || value.is_none() {
            Reply::value(value).write(version, &mut self.output);
        } else {
            self.deferred = value;
        }
    }

    /// Returns whether the replies must be sent before another one is added.
    pub(super) fn must_send(&mut self) -> bool {
        self.deferred.is_some() || self.output.len() >= LARGE_BYTES || !self.reserve_output(0)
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
            level = match bulk_bytes(next) {
                Some(value) if !self.reserve_output(value.len()) => {
                    Box::pin(self.send_in_parts(value)).await?;
                    &[]
                }
                Some(_) | None => next.write_head(version, &mut self.output),
            };
            if !rest.is_empty() {
                outer.push(rest);
            }
            if self.must_send() {
                self.send().await?;
            }
        }
    }

    /// Adds a bulk string without copying more than [`OWN_BYTES`] of it at a time.
    async fn send_in_parts(&mut self, value: &[u8]) -> io::Result<()> {
        self.send_output().await?;
        self.output.extend_from_slice(format!("${}\r\n", value.len()).as_bytes());
        for (index, part) in value.chunks(OWN_BYTES - FRAMING_BYTES).enumerate() {
            if index > 0 {
                self.send_output().await?;
            }
            self.output.extend_from_slice(part);
        }
        self.output.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Sends the replies.
    ///
    /// # Errors
    /// `TimedOut`: the client neither reads nor sends.
    pub(super) async fn send(&mut self) -> io::Result<()> {
        if let Some(value) = self.deferred.take() {
            Box::pin(self.send_in_parts(value.as_slice())).await?;
        }
        self.send_output().await
    }

    async fn send_output(&mut self) -> io::Result<()> {
        if self.output.is_empty() {
            return Ok(());
        }
        let mut stall = None;
        poll_fn(|cx| {
            if self.poll_send(cx)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            self.return_large_buffer();
            self.read_ahead(cx, usize::MAX)?;
            let moved = self.sent + self.input.len();
            stall.take_if(|(before, _)| moved >= *before + LARGE_BYTES);
            let (_, over) = stall.get_or_insert_with(|| (moved, Box::pin(sleep(self.write_stall))));
            ready!(over.as_mut().poll(cx));
            let why = "the client does not read its replies (WRITE_STALL_MS)";
            Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
        })
        .await
    }

    /// Gives up the large buffer, and moves its input to the backlog if necessary. Otherwise clients
    /// that do not read their replies could block the long commands of all others.
    fn return_large_buffer(&mut self) {
        if self.large_buffer.is_some()
            && (self.input.len() + LARGE_BYTES <= self.input_capacity() + OWN_BYTES
                || self.grow(LARGE_BYTES - OWN_BYTES))
        {
            self.large_buffer = None;
            if self.input.len() <= OWN_BYTES {
                self.shrink_input();
            }
        }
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
        if self.output.capacity() > 2 * LARGE_BYTES {
            (self.output, self.output_share) = Default::default();
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the output and closes. Closing with unread input would reset the connection, and lose the last reply.
    pub(super) async fn close(mut self) {
        if self.send().await.is_err() {
            return;
        }
        self.consume(self.input.len());
        self.release_buffers(0);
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

/// Returns the content of a bulk string, the only kind of reply that can be long by itself.
fn bulk_bytes(reply: &Reply) -> Option<&[u8]> {
    if let Reply::Bulk(bytes) = reply { Some(bytes.as_slice()) } else { None }
}
