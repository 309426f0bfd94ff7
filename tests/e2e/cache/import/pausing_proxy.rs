//! A proxy in front of Redis that holds the import at chosen steps.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The operations at which to pause, each with the number of its calls that may still pass.
type Pauses = Arc<Mutex<VecDeque<(&'static str, usize)>>>;

/// At a pause, Redis executes the call, but its connection gets no further reply.
pub(super) struct PausingProxy {
    port: u16,
    paused: mpsc::Receiver<()>,
    task: JoinHandle<()>,
}

impl PausingProxy {
    pub(super) async fn start(redis_port: u16, pauses: &[(&'static str, usize)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let pauses: Pauses = Arc::new(Mutex::new(pauses.iter().copied().collect()));
        let (notify, paused) = mpsc::channel(1);
        let task = tokio::spawn(async move {
            while let Ok((node, _)) = listener.accept().await {
                tokio::spawn(forward(node, redis_port, Arc::clone(&pauses), notify.clone()));
            }
        });
        Self { port, paused, task }
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) async fn wait_for_pause(&mut self) {
        let paused = tokio::time::timeout(Duration::from_secs(60), self.paused.recv()).await;
        assert_eq!(paused, Ok(Some(())), "the import did not reach its next step");
    }
}

impl Drop for PausingProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Forwards one connection until either side closes it.
async fn forward(
    mut node: TcpStream,
    redis_port: u16,
    pauses: Pauses,
    notify: mpsc::Sender<()>,
) -> io::Result<()> {
    let mut redis = TcpStream::connect(("127.0.0.1", redis_port)).await?;
    let (mut request, mut reply) = (Vec::with_capacity(1 << 16), Vec::with_capacity(1 << 16));
    let mut is_paused = false;
    loop {
        tokio::select! {
            read = node.read_buf(&mut request) => {
                if read? == 0 {
                    return Ok(());
                }
                is_paused |= reaches_pause(&pauses, &request);
                redis.write_all(&request).await?;
                request.clear();
            }
            read = redis.read_buf(&mut reply) => {
                if read? == 0 {
                    return Ok(());
                }
                if is_paused {
                    notify.send(()).await.map_err(io::Error::other)?;
                    break;
                }
                node.write_all(&reply).await?;
                reply.clear();
            }
        }
    }
    let (mut discard_request, mut discard_reply) = (tokio::io::sink(), tokio::io::sink());
    tokio::select! {
        closed = tokio::io::copy(&mut node, &mut discard_request) => closed.map(drop),
        closed = tokio::io::copy(&mut redis, &mut discard_reply) => closed.map(drop),
    }
}

/// The importer sends one short call at a time, so a call arrives in one piece.
fn reaches_pause(pauses: &Pauses, request: &[u8]) -> bool {
    let mut pauses = pauses.lock().unwrap();
    let Some((operation, passes)) = pauses.front_mut() else { return false };
    if !String::from_utf8_lossy(request).contains(&format!("\r\n{operation}\r\n")) {
        return false;
    }
    if *passes > 0 {
        *passes -= 1;
        return false;
    }
    pauses.pop_front();
    true
}
