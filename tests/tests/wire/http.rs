//! HTTP connections that break.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use dsd::server::Limits;
use dsync::net::{Listener, Network, Stream, TcpNetwork};
use dsync_tests::process::web::{Web, ask};
use dsync_tests::wire::{Locks, Service, TestServer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The first client of this listener is gone when it is answered.
struct FirstIsDeaf {
    inner: Box<dyn Listener>,
    others: AtomicBool,
}

#[async_trait]
impl Listener for FirstIsDeaf {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, from) = self.inner.accept().await?;
        let hears = self.others.swap(true, Ordering::SeqCst);
        Ok(if hears { (stream, from) } else { (Box::new(Deaf(stream)), from) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// Nothing can be written to it.
struct Deaf(Stream);

impl AsyncRead for Deaf {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Deaf {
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

/// Nobody knows its token, so that nobody could release it.
#[tokio::test]
async fn a_grant_that_nobody_heard_of_is_released() {
    let inner = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let listener = Box::new(FirstIsDeaf { inner, others: AtomicBool::new(false) });
    let address = listener.local_addr().unwrap().to_string();
    let locks = Locks::default();
    let service = Service::new("node-1", &address);
    let _server = TestServer::serving(listener, Limits::default(), service, locks);
    let mut deaf = Web::open(&address).await;
    deaf.ask("POST /v1/lock/acquire/a?ttl=1h", &[], b"").await;
    assert!(deaf.answer().await.is_none(), "nothing can be written to it");
    let free = async {
        while ask(&address, "POST /v1/lock/acquire/a?ttl=1h", b"").await.status != 200 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), free).await.expect("it is held");
    // This one was heard of, and stays when its client goes.
    ask(&address, "POST /v1/lock/acquire/a", b"").await.expect(423);
}
