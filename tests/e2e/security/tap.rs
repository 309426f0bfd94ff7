//! A network that lets a test write on the socket beneath an encrypted connection.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use dsync::net::{Listener, Network, Stream};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// A network that keeps a second handle to the most recently connected socket.
#[derive(Debug, Default)]
pub(super) struct Tap(Mutex<Option<TcpStream>>);

impl Tap {
    /// Writes `bytes` directly to the most recently connected socket, bypassing TLS.
    pub(super) async fn write(&self, bytes: &[u8]) {
        let mut socket = self.0.lock().take().unwrap();
        socket.write_all(bytes).await.unwrap();
    }
}

#[async_trait]
impl Network for Tap {
    async fn connect(&self, address: &str, _: Duration) -> io::Result<Stream> {
        let socket = TcpStream::connect(address).await?.into_std()?;
        *self.0.lock() = Some(TcpStream::from_std(socket.try_clone()?)?);
        Ok(Box::new(TcpStream::from_std(socket)?))
    }

    async fn listen(&self, _: &str) -> io::Result<Box<dyn Listener>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn boot_time(&self) -> Duration {
        Duration::ZERO
    }
}
