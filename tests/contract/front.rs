//! A proxy in front of one node, which can answer in the node's place and records what it receives.

use std::io;
use std::sync::Arc;

use dsync_harness::process::namespace::Remote;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// What the proxy answers during maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// Status 302, which leads to [`Self::Html`].
    Redirect,
    /// A web page with status 200.
    Html,
    /// A JSON object with status 200.
    Json,
    /// A web page with status 503.
    Unavailable,
    /// A web page with status 410, which from a node would mean that a lease has expired.
    Gone,
}

impl Page {
    fn response(self, request: &str) -> String {
        let html = "<html>Back soon</html>";
        let (head, body) = match self {
            Self::Redirect if !request.starts_with("GET /maintenance ") => {
                ("302 Found\r\nLocation: /maintenance", html)
            }
            Self::Redirect | Self::Html => ("200 OK\r\nContent-Type: text/html", html),
            Self::Json => ("200 OK\r\nContent-Type: application/json", r#"{"maintenance":true}"#),
            Self::Unavailable => ("503 Service Unavailable", html),
            Self::Gone => ("410 Gone", html),
        };
        let length = body.len();
        format!("HTTP/1.1 {head}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
    }
}

#[derive(Debug)]
pub(crate) struct Front {
    pub(crate) address: String,
    page: Page,
    /// The page that is being shown, or `None` while requests are forwarded.
    shown: watch::Sender<Option<Page>>,
    received: Arc<Mutex<String>>,
    accepting: JoinHandle<()>,
}

impl Front {
    pub(crate) async fn start(page: Page, node: String) -> Self {
        let listener = TcpListener::bind((Remote::NEAR, 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (shown, watcher) = watch::channel(None);
        let received = Arc::<Mutex<String>>::default();
        let record = Arc::clone(&received);
        let accepting = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                let record = Arc::clone(&record);
                connections.spawn(serve(client, node.clone(), watcher.clone(), record));
            }
        });
        Self { address, page, shown, received, accepting }
    }

    /// Closes the forwarded connections, and answers all further requests with the page.
    pub(crate) fn begin_maintenance(&self) {
        self.shown.send_replace(Some(self.page));
    }

    pub(crate) fn end_maintenance(&self) {
        self.shown.send_replace(None);
    }

    /// Returns the first bytes of every connection that got the page.
    pub(crate) fn received(&self) -> String {
        self.received.lock().clone()
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn serve(
    mut client: TcpStream,
    node: String,
    mut shown: watch::Receiver<Option<Page>>,
    received: Arc<Mutex<String>>,
) -> io::Result<()> {
    let page = *shown.borrow_and_update();
    let Some(page) = page else {
        let mut node = TcpStream::connect(node).await?;
        return tokio::select! {
            copied = copy_bidirectional(&mut client, &mut node) => copied.map(drop),
            _ = shown.changed() => Ok(()),
        };
    };
    let mut request = Vec::with_capacity(16 * 1024);
    client.read_buf(&mut request).await?;
    let request = String::from_utf8_lossy(&request);
    received.lock().push_str(&request);
    client.write_all(page.response(&request).as_bytes()).await?;
    client.shutdown().await?;
    // Closing a socket with unread input would reset it, and the client might miss the page.
    copy(&mut client, &mut sink()).await.map(drop)
}
