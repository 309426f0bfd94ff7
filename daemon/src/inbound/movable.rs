//! A stream wrapper for connections that can move between tokio runtimes.

use std::any::Any;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use dsync::net::Stream;
use dsync::net::local::move_to_current_runtime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that registers its socket with the current runtime after each move. Otherwise every
/// event on the socket would wake the previous thread first.
pub(crate) struct MovableStream {
    pub(crate) stream: Stream,
    pub(crate) has_moved: Arc<AtomicBool>,
}

impl MovableStream {
    /// Returns the stream inside a `MovableStream`, or any other stream as it is.
    pub(crate) fn inner(stream: &Stream) -> &Stream {
        let any: &dyn Any = &**stream;
        any.downcast_ref::<Self>().map_or(stream, |movable| &movable.stream)
    }

    fn stream_on_current_runtime(&mut self) -> Pin<&mut Stream> {
        if self.has_moved.load(Ordering::Relaxed) {
            self.has_moved.store(false, Ordering::Relaxed);
            move_to_current_runtime(&mut self.stream);
        }
        Pin::new(&mut self.stream)
    }
}

impl AsyncRead for MovableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream_on_current_runtime().poll_read(cx, buffer)
    }
}

impl AsyncWrite for MovableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream_on_current_runtime().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream_on_current_runtime().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_on_current_runtime().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream_on_current_runtime().poll_shutdown(cx)
    }
}
