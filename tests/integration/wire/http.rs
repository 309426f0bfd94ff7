//! Tests of HTTP connections that break during a request.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use dsd::server::Limits;
use dsync::net::{Listener, Network, Stream, TcpNetwork};
use dsync_harness::process::web::{Web, ask};
use dsync_harness::wire::{Locks, Service, TestServer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A listener whose first connection fails on every write, as if the client had disconnected.
struct FirstConnectionUnwritable {
    inner: Box<dyn Listener>,
    others: AtomicBool,
}

#[async_trait]
impl Listener for FirstConnectionUnwritable {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, from) = self.inner.accept().await?;
        let hears = self.others.swap(true, Ordering::SeqCst);
        Ok(if hears { (stream, from) } else { (Box::new(Unwritable(stream)), from) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// A stream that can be read, but fails on every write.
struct Unwritable(Stream);

impl AsyncRead for Unwritable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Unwritable {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// The client never received the token, so it could not release the lock itself.
#[tokio::test]
async fn a_lock_is_released_if_its_grant_cannot_be_sent_to_the_client() {
    let inner = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let listener = Box::new(FirstConnectionUnwritable { inner, others: AtomicBool::new(false) });
    let address = listener.local_addr().unwrap().to_string();
    let locks = Locks::default();
    let service = Service::new("node-1", &address);
    let _server = TestServer::start_with_handler(listener, Limits::default(), service, locks);
    let mut deaf = Web::open(&address).await;
    deaf.send_request("POST /v1/lock/acquire/a?ttl=1h", &[], b"").await;
    assert!(deaf.read_response().await.is_none(), "nothing can be written to it");
    let free = async {
        while ask(&address, "POST /v1/lock/acquire/a?ttl=1h", b"").await.status != 200 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), free).await.expect("it is held");
    // The second grant reached its client, so the lock stays held after that client disconnects.
    ask(&address, "POST /v1/lock/acquire/a", b"").await.expect(423);
}
