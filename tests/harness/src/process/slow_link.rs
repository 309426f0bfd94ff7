//! A proxy that limits the bandwidth toward a server, for all connections together.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

/// A running bandwidth-limiting proxy. Dropping it closes its connections.
#[derive(Debug)]
pub struct SlowLink {
    /// The port on which the proxy listens.
    pub port: u16,
    accepting: JoinHandle<()>,
}

impl SlowLink {
    /// Starts a proxy to the local port `target`.
    ///
    /// # Errors
    /// If no port is free.
    pub async fn start(target: u16, bytes_a_second: u32) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let free_at = Arc::new(Mutex::new(Instant::now()));
        let accepting = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward_connection(
                    client,
                    target,
                    bytes_a_second,
                    Arc::clone(&free_at),
                ));
            }
        });
        Ok(Self { port, accepting })
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn forward_connection(
    mut client: TcpStream,
    target: u16,
    rate: u32,
    free_at: Arc<Mutex<Instant>>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", target)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let there = async {
        let mut piece = Vec::with_capacity(16 * 1024);
        while let count @ 1.. = from_client.read_buf(&mut piece).await? {
            let takes = Duration::from_secs(count.try_into().map_err(io::Error::other)?) / rate;
            let arrival = {
                let mut free_at = free_at.lock();
                *free_at = Instant::now().max(*free_at) + takes;
                *free_at
            };
            sleep_until(arrival).await;
            to_server.write_all(&piece).await?;
            piece.clear();
        }
        Ok(())
    };
    tokio::select! {
        ended = there => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}
