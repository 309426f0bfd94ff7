//! Serves one connection of a Redis client: reads its commands, and writes their replies in order.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use dsync::net::Stream;
use dsync::transport::run_cooperatively;
use dsync_core::resp::blocking::BlockingPop;
use dsync_core::resp::frame::{Decoder, Frame, ProtocolError};
use dsync_core::resp::reply::{Failure, Reply, ReplyCombiner};
use dsync_core::resp::request::Request;
use dsync_core::resp::table::Intent;
use futures::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::WaitForCancellationFuture;

use super::RespState;
use super::pipeline::Work;
use super::session::Session;
use super::transaction::Queue;
use super::wire::Wire;
use crate::gateways::node::ScopedClient;
use crate::inbound::memory::{PATIENCE, Share};

/// Maximum time between the first and the last byte of a command, as in dsync's own protocol.
const COMMAND_READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Once a client has closed its side, a command that takes longer is given up.
const DISCONNECT_GRACE: Duration = Duration::from_millis(500);
/// Size in bytes at which a batch accepts no further commands.
const BATCH_BYTES: usize = 1024 * 1024;
/// Maximum number of commands in a batch.
const BATCH_COMMANDS: usize = 4_096;
/// The number of commands in a batch that need no memory reservation.
const UNTRACKED_COMMANDS_MAX: usize = 64;
/// Approximate memory overhead of each command in a batch.
const COMMAND_OVERHEAD_BYTES: usize = 512;
/// Approximate memory overhead of each command argument, held until the command is answered.
const ARGUMENT_OVERHEAD_BYTES: usize = 640;
/// Commands that need at most this many bytes skip the memory reservation. The total stays small
/// because the size of a batch is limited.
const UNTRACKED_BYTES_MAX: usize = 8 * 1024;

/// Cancelled when the node stops.
type Stop<'a, 'b> = Pin<&'a mut WaitForCancellationFuture<'b>>;

struct Connection {
    wire: Wire,
    decoder: Decoder,
    session: Session,
    /// Parsed commands that wait to be executed as one batch.
    batch: Vec<Work>,
    batch_bytes: usize,
    batch_memory: Share,
    /// The deadline for receiving the rest of a partial command.
    due: Option<Instant>,
    /// Local cache hits that have not been added to the metrics yet. `absent` is the number of
    /// those hits that found the key missing.
    hits: u64,
    absent: u64,
    /// Commands that have not been added to the count for `INFO` yet.
    commands: u64,
    parts: Option<Box<Parts>>,
}

/// The parts of a long command that have been read so far.
enum Parts {
    /// The parts were executed one by one, and this combines their replies.
    Executed(ReplyCombiner),
    Collected(Queue),
    /// A part of an atomic command was refused with this error, so no part runs.
    Refused(Reply),
}

/// Serves the commands on a connection until it ends; `head` was already read. When the node stops, the commands in
/// progress may finish.
///
/// # Errors
/// Returns I/O errors of the connection, `TimedOut` if the client was too slow, or `InvalidData` if
/// it violated the protocol.
pub(crate) async fn serve(stream: Stream, head: BytesMut, state: RespState) -> io::Result<()> {
    let wire = Wire::new(stream, head, Arc::clone(&state.common), state.limits.write_stall);
    let _presence = Arc::clone(&state.common.presence);
    let stop = state.stop.clone();
    let from = state.from;
    let (caller, callers) = watch::channel(None);
    let is_open = state.authenticator.is_open();
    let gone = wire.gone.clone();
    let mut connection = Connection {
        wire,
        decoder: Decoder::default(),
        batch_memory: state.memory.requests.new_reservation(),
        session: Session::new(state, caller, gone),
        batch: Vec::new(),
        batch_bytes: 0,
        due: None,
        hits: 0,
        absent: 0,
        commands: 0,
        parts: None,
    };
    connection.wire.is_writer = connection.session.is_writer();
    let stopped = pin!(stop.cancelled());
    let ended = tokio::select! {
        biased;
        () = token_invalidated(callers), if !is_open => {
            tracing::info!(%from, "disconnected: its token is no longer valid");
            Err(io::ErrorKind::PermissionDenied.into())
        }
        ended = connection.run(stopped) => ended,
    };
    connection.flush_hit_counts();
    // Skip the graceful close after other errors, to avoid waiting again for a client that does not
    // read.
    if ended.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::InvalidData) {
        connection.wire.close().await;
    }
    ended
}

/// Waits until the token from the latest `AUTH` is revoked or expires.
async fn token_invalidated(mut callers: watch::Receiver<Option<ScopedClient>>) {
    loop {
        let ended = callers.borrow_and_update().as_ref().map(ScopedClient::token_invalidated);
        tokio::select! {
            biased;
            Ok(()) = callers.changed() => {}
            Some(()) = OptionFuture::from(ended) => return,
            else => return,
        }
    }
}

impl Connection {
    async fn run(&mut self, mut stop: Stop<'_, '_>) -> io::Result<()> {
        while !self.session.ends {
            let frame = match self.decoder.decode(&self.wire.input) {
                Ok(frame) => frame,
                Err(error) => return Box::pin(self.refuse(error)).await,
            };
            if !matches!(frame, Frame::Partial(_) | Frame::Cut(_)) {
                self.due = None;
            }
            self.commands += u64::from(matches!(frame, Frame::Command(_)));
            match frame {
                Frame::Command(length) if self.try_answer_get_locally(length) => {
                    if self.wire.must_send() {
                        self.send().await?;
                    }
                }
                // Box the slow path, so that the future of the loop for local hits stays small.
                Frame::Command(length) => {
                    run_cooperatively(Box::pin(self.handle_command(length, true)).as_mut()).await?;
                }
                Frame::Part(length) => {
                    run_cooperatively(Box::pin(self.handle_command(length, false)).as_mut())
                        .await?;
                }
                Frame::Cut(bytes) => self.wire.discard_input(bytes),
                Frame::Skip(length) => {
                    self.wire.consume(length);
                    // The buffer may hold millions of empty lines.
                    tokio::task::coop::consume_budget().await;
                }
                Frame::TooLong(length, refusal) => {
                    self.wire.consume(length);
                    let request = self.session.refuse_oversized_command(refusal);
                    Box::pin(self.batch_or_execute(request, 0, None)).await?;
                }
                Frame::Partial(_) if !self.batch.is_empty() => {
                    Box::pin(self.extend_or_run_batch()).await?;
                }
                Frame::Partial(length) => self.receive(length, stop.as_mut()).await?,
            }
        }
        Ok(())
    }

    /// Answers a `GET` from this node's replica; false if that is not possible.
    fn try_answer_get_locally(&mut self, length: usize) -> bool {
        let key = self.decoder.arguments(&self.wire.input).key_of_get();
        let Some(hit) = key
            .filter(|_| self.batch.is_empty())
            .and_then(|key| self.session.read_from_local_cache(key))
        else {
            return false;
        };
        self.absent += u64::from(hit.0.is_none());
        self.wire.add_value(hit.0, self.session.client.version);
        self.wire.consume(length);
        self.hits += 1;
        true
    }

    /// Sends the replies. Also checks for a shutdown, because a slow reader may always have more
    /// commands buffered.
    async fn send(&mut self) -> io::Result<()> {
        self.wire.send().await?;
        self.flush_hit_counts();
        if !self.wire.input.is_empty() {
            self.end_if_stopping();
        }
        Ok(())
    }

    /// Ends the session if the node is stopping. Otherwise a shutdown is only noticed while waiting
    /// for input.
    fn end_if_stopping(&mut self) {
        self.session.ends |= self.session.state.stop.is_cancelled();
    }

    fn flush_hit_counts(&mut self) {
        if let commands @ 1.. = std::mem::take(&mut self.commands) {
            self.session.state.common.commands.fetch_add(commands, Ordering::Relaxed);
            self.session
                .state
                .memory
                .meter
                .count(commands, std::mem::take(&mut self.wire.received));
        }
        if let (Some(node), 1..) = (&self.session.node, self.hits) {
            self.session
                .state
                .common
                .lookups
                .add([self.hits - self.absent, std::mem::take(&mut self.absent)]);
            node.access.count_hits(std::mem::take(&mut self.hits));
        }
    }

    async fn handle_command(&mut self, length: usize, is_last_part: bool) -> io::Result<()> {
        let (request, memory) = self.parse_command(length).await?;
        if is_last_part {
            self.wire.consume(length);
            if self.parts.is_none() {
                return self.batch_or_execute(request, length, memory).await;
            }
        }
        Box::pin(self.execute_command_part(request, length, is_last_part)).await
    }

    /// Handles a part of a long command. A bare `DEL` runs part by part, and the parts of any other
    /// command are collected, so that it is atomic.
    async fn execute_command_part(
        &mut self,
        request: Request,
        length: usize,
        is_last: bool,
    ) -> io::Result<()> {
        self.run_batch().await?;
        let mut parts = self.parts.take().unwrap_or_else(|| {
            let is_delete =
                matches!(&request, Request::Keys(call) if call.intent() == Intent::Remove);
            let is_error = matches!(request, Request::Answer(Reply::Error(_)));
            let is_collected = is_error
                || (matches!(request, Request::Keys(_) | Request::Refused(..)) && !is_delete);
            Box::new(if is_collected {
                Parts::Collected(Queue::default())
            } else {
                Parts::Executed(ReplyCombiner::default())
            })
        });
        if let Request::Answer(refusal) = &request
            && matches!(&*parts, Parts::Collected(queue) if queue.is_open())
        {
            *parts = Parts::Refused(refusal.clone());
        }
        match &mut *parts {
            Parts::Refused(_) => {}
            Parts::Collected(queue) => {
                drop(queue.push(request, length, true, &self.session.state.common));
            }
            Parts::Executed(combiner) => {
                let is_out = self.session.begin_commands();
                let replies =
                    run_watching_client(&mut self.wire, is_out, self.session.execute(request))
                        .await?;
                if replies.is_empty() && is_last {
                    // An outage closes the connection. The sum of the earlier parts would look like
                    // a success.
                    return Ok(());
                }
                for reply in replies {
                    combiner.add(reply);
                }
            }
        }
        self.session.multi.is_within_command = !is_last;
        if !is_last {
            self.parts = Some(parts);
            return self.reply(&[]).await;
        }
        match *parts {
            Parts::Collected(queue) => {
                self.batch.push(queue.into_command());
                self.run_batch().await
            }
            Parts::Executed(combiner) => self.reply(&[combiner.reply()]).await,
            Parts::Refused(refusal) => self.reply(&[refusal]).await,
        }
    }

    /// Parses the decoded command, and reserves memory for it if it is large.
    async fn parse_command(&mut self, length: usize) -> io::Result<(Request, Option<Share>)> {
        let bytes =
            self.decoder.arguments(&self.wire.input).count() * ARGUMENT_OVERHEAD_BYTES + 2 * length;
        let memory =
            (bytes > UNTRACKED_BYTES_MAX).then(|| self.batch_memory.account().new_reservation());
        if let Some(memory) = memory.as_ref().filter(|memory| !memory.try_grow(bytes)) {
            self.run_batch().await?;
            let growing = memory.grow(bytes, usize::MAX, PATIENCE);
            let has_room = memory.try_grow(bytes)
                || Box::pin(run_watching_client(&mut self.wire, false, growing)).await?;
            if !has_room {
                return Ok((self.session.refuse(Failure::OutOfMemory.reply()), None));
            }
        }
        let words = self.decoder.arguments(&self.wire.input).to_vec();
        // Reject HTTP, because a web page can make a browser send a request whose body contains
        // Redis commands.
        let is_web =
            |name: &[u8]| [&b"post"[..], b"host:"].iter().any(|it| name.eq_ignore_ascii_case(it));
        if words.first().is_some_and(|name| is_web(name)) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the client sent HTTP, not RESP",
            ));
        }
        Ok((
            self.session.parse_and_record_refusal(&words, length, self.decoder.discarded_length()),
            memory,
        ))
    }

    async fn batch_or_execute(
        &mut self,
        request: Request,
        length: usize,
        memory: Option<Share>,
    ) -> io::Result<()> {
        if let (true, Request::Keys(call)) = (self.batch.is_empty(), &request)
            && let Some(reply) = self.session.run_at_once(call)
        {
            return self.reply(&[reply]).await;
        }
        if let Request::Keys(call) = &request
            && let Some(pop) = BlockingPop::parse(call)
        {
            return Box::pin(self.block(pop)).await;
        }
        let work = self.session.work_for(request);
        // Send a reply that is already known at once. Starting a batch with it would keep later
        // reads from being answered directly from the replica.
        if let (true, Ok(Work::Reply(reply))) = (self.batch.is_empty(), &work) {
            return self.reply(std::slice::from_ref(reply)).await;
        }
        if !(work.is_ok() && self.batch_has_room()) {
            self.run_batch().await?;
            self.drain_pipeline_after_late_write().await?;
        }
        if self.session.ends {
            return Ok(());
        }
        let request = match work {
            Ok(work) => return self.add_to_batch(work, length, memory).await,
            Err(request) => request,
        };
        let is_out = self.session.begin_commands();
        let replies =
            run_watching_client(&mut self.wire, is_out, Box::pin(self.session.execute(request)))
                .await?;
        self.reply(&replies).await?;
        self.drain_buffered_input_after_late_write().await
    }

    async fn block(&mut self, pop: BlockingPop) -> io::Result<()> {
        self.run_batch().await?;
        self.drain_pipeline_after_late_write().await?;
        self.flush_hit_counts();
        super::blocking::serve(&mut self.wire, &mut self.session, pop).await
    }

    async fn add_to_batch(
        &mut self,
        work: Work,
        length: usize,
        memory: Option<Share>,
    ) -> io::Result<()> {
        let bytes = length + work.extra_bytes();
        let mut ends = work.ends_group();
        self.batch.push(work);
        self.batch_bytes += bytes;
        if let Some(memory) = &memory {
            self.batch_memory.join(memory);
        } else if self.batch.len() > UNTRACKED_COMMANDS_MAX {
            ends |= !self.batch_memory.try_grow(2 * bytes + COMMAND_OVERHEAD_BYTES);
        }
        if ends {
            self.run_batch().await?;
            self.drain_buffered_input_after_late_write().await?;
        }
        Ok(())
    }

    /// Reads more commands of a long pipeline into the batch, so that the pipeline needs few log
    /// entries. Runs the batch if there are none, or if it is full.
    async fn extend_or_run_batch(&mut self) -> io::Result<()> {
        let is_deep = self.batch.len() > UNTRACKED_COMMANDS_MAX || !self.wire.input.is_empty();
        if is_deep && self.batch_has_room() && self.wire.read_available().await? {
            return Ok(());
        }
        self.run_batch().await?;
        self.drain_buffered_input_after_late_write().await
    }

    fn batch_has_room(&self) -> bool {
        self.batch.len() < BATCH_COMMANDS && self.batch_bytes < BATCH_BYTES
    }

    /// Ends the connection if a write has an unknown outcome. The rest of its pipeline goes to the
    /// cache as late writes, which the cache finishes without the client. Otherwise the write could
    /// take effect without the commands that follow it.
    async fn drain_pipeline_after_late_write(&mut self) -> io::Result<()> {
        if self.session.has_late_write && !self.wire.gone.is_cancelled() {
            self.wire.send().await?;
            self.wire.is_closed = true;
            self.wire.gone.cancel();
            self.session.ends = false;
        }
        Ok(())
    }

    async fn drain_buffered_input_after_late_write(&mut self) -> io::Result<()> {
        if self.wire.input.is_empty() {
            self.session.has_late_write &= self.wire.gone.is_cancelled();
            return Ok(());
        }
        self.drain_pipeline_after_late_write().await
    }

    async fn run_batch(&mut self) -> io::Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let is_out = self.session.begin_commands();
        // Box this large future. Otherwise every command would copy its storage three times.
        let replies =
            run_watching_client(&mut self.wire, is_out, Box::pin(self.session.run(batch))).await?;
        self.reply(&replies).await?;
        self.batch_memory.shrink_to(0);
        Ok(())
    }

    async fn reply(&mut self, replies: &[Reply]) -> io::Result<()> {
        for reply in replies {
            self.wire.reply(reply, self.session.client.version).await?;
        }
        self.session.reply_memory.shrink_to(0);
        self.deliver_messages().await?;
        // The command may have been `AUTH`, which changes the client's rights.
        self.wire.is_writer = self.session.is_writer();
        self.end_if_stopping();
        Ok(())
    }

    async fn deliver_messages(&mut self) -> io::Result<()> {
        if self.session.listener.is_active() {
            Box::pin(self.session.deliver_messages(&mut self.wire)).await?;
        }
        Ok(())
    }

    async fn refuse(&mut self, error: ProtocolError) -> io::Result<()> {
        self.run_batch().await?;
        self.reply(&[error.reply()]).await?;
        Err(io::Error::new(io::ErrorKind::InvalidData, error.0))
    }

    /// Sends the replies, and waits for more of a partial command, which has at least `length`
    /// bytes.
    async fn receive(&mut self, length: usize, mut stop: Stop<'_, '_>) -> io::Result<()> {
        self.deliver_messages().await?;
        self.send().await?;
        if self.wire.input.len() >= length || self.session.ends {
            return Ok(());
        }
        if self.wire.is_closed {
            self.session.ends = true;
            return Ok(());
        }
        self.wire.release_buffers(length);
        if self.wire.input.is_empty() && self.session.waits_without_timer() {
            return self.wait_for_input(stop.as_mut()).await;
        }
        Box::pin(self.receive_with_timeout(length, stop)).await
    }

    /// Waits for input, for a published message, or for the node to stop.
    async fn wait_for_input(&mut self, mut stop: Stop<'_, '_>) -> io::Result<()> {
        poll_fn(|cx| {
            if stop.as_mut().poll(cx).is_ready() {
                self.session.ends = true;
                return Poll::Ready(Ok(()));
            }
            // Input comes first, so that a stream of messages cannot starve it.
            if self.wire.poll_receive(cx)?.is_ready() {
                return Poll::Ready(Ok(()));
            }
            self.session.listener.poll_ready(cx).map(Ok)
        })
        .await
    }

    /// Waits for input with a timeout. Used within a partial command, before `AUTH`, and while
    /// subscribed to events.
    async fn receive_with_timeout(&mut self, length: usize, stop: Stop<'_, '_>) -> io::Result<()> {
        let now = Instant::now();
        if self.wire.input.is_empty() {
            let is_stranger = self.session.node.is_none();
            let idle = self.session.state.limits.idle;
            let until = if is_stranger { now + idle } else { self.session.sentinel.next_poll() };
            match tokio::time::timeout_at(until, self.wait_for_input(stop)).await {
                Ok(more) => return more,
                Err(late) if is_stranger => return Err(late.into()),
                Err(_) => {}
            }
            let events = self.session.poll_sentinel_events().await;
            return self.reply(&events).await;
        }
        let due = *self.due.get_or_insert(now + COMMAND_READ_TIMEOUT);
        let receiving = async {
            if length > self.wire.input_capacity() {
                let Some(node) = &self.session.node else {
                    return Err("large commands are not allowed before AUTH");
                };
                let budget = self
                    .session
                    .state
                    .intake
                    .budget_for_right(node.access.caller().admission.right);
                if !self.wire.make_room(length, &budget).await {
                    return Err("the node has no memory available for another large command");
                }
            }
            Ok(self.wait_for_input(stop).await)
        };
        let why = match tokio::time::timeout_at(due, receiving).await {
            Ok(Ok(more)) => return more,
            Ok(Err(why)) => why.to_owned(),
            Err(_) => {
                format!("the rest of the command did not arrive within {COMMAND_READ_TIMEOUT:?}")
            }
        };
        self.refuse(ProtocolError(why)).await
    }
}

/// Runs `work` while watching for the client to disconnect.
///
/// A client that gives up closes its connection and continues on another node. Applying its change
/// after this node recovers would undo later changes. But scripts close their side as soon as they
/// have sent everything, so work that finishes within [`DISCONNECT_GRACE`] is still done. After
/// that, `work` continues only to pass its deletes and unconditional writes to the cache.
///
/// `is_out` means that the node cannot serve and may just have been paused. In that case no work is
/// done for a client that has disconnected.
async fn run_watching_client<T>(
    wire: &mut Wire,
    is_out: bool,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    let mut work = pin!(work);
    let begun = Instant::now();
    if !is_out && let Poll::Ready(done) = futures::poll!(work.as_mut()) {
        return Ok(done);
    }
    let abandoned = async {
        wire.wait_for_client_close(if is_out { begun } else { begun + DISCONNECT_GRACE }).await?;
        if !is_out {
            sleep_until(begun + DISCONNECT_GRACE).await;
            wire.gone.cancel();
            std::future::pending::<()>().await;
        }
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the client closed the connection"))
    };
    tokio::select! {
        biased;
        abandoned = abandoned => abandoned,
        done = work => Ok(done),
    }
}
