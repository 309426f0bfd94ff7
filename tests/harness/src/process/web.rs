//! A minimal HTTP client that works directly on the bytes of a connection.

use std::fmt::Write as _;
use std::io;
use std::time::Duration;

use dsync::net::Stream;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A timeout that is longer than any response may take.
const PATIENCE: Duration = Duration::from_secs(45);

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Answer {
    /// The status.
    pub status: u16,
    /// The headers, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Answer {
    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("no JSON: {e}\n{self:?}"))
    }

    /// Returns the value of a header, or an empty string if it is missing.
    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(known, _)| known == name);
        found.map_or_default(|(_, value)| value.as_str())
    }

    /// Asserts the status, and returns the body as JSON.
    ///
    /// # Panics
    /// If the status differs.
    pub fn expect(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.text());
        if self.body.is_empty() { Value::Null } else { self.json() }
    }
}

/// A connection to a node.
#[expect(missing_debug_implementations, reason = "a stream has nothing to show")]
pub struct Web {
    stream: Stream,
    read: Vec<u8>,
    address: String,
}

impl Web {
    /// Connects to a node without TLS.
    pub async fn open(address: &str) -> Self {
        Self::try_open(address).await.expect("the node listens")
    }

    /// Connects to a node that may be down.
    ///
    /// # Errors
    /// If the node is not listening.
    pub async fn try_open(address: &str) -> io::Result<Self> {
        Ok(Self::from_stream(Box::new(TcpStream::connect(address).await?), address))
    }

    /// Connects with TLS, to a cluster whose [`Access`](super::Access) was entered.
    pub async fn open_tls(address: &str) -> Self {
        Self::from_stream(
            super::net().connect(address, PATIENCE).await.expect("a handshake"),
            address,
        )
    }

    fn from_stream(stream: Stream, address: &str) -> Self {
        Self { stream, read: Vec::new(), address: address.to_owned() }
    }

    /// Closes the sending side of the connection.
    pub async fn half_close(&mut self) {
        self.stream.shutdown().await.expect("the connection is open");
    }

    /// Sends raw bytes, and ignores errors because the node may have closed the connection.
    pub async fn send(&mut self, bytes: &[u8]) {
        drop(self.stream.write_all(bytes).await);
        drop(self.stream.flush().await);
    }

    /// Sends a request.
    pub async fn send_request(&mut self, line: &str, headers: &[(&str, &str)], body: &[u8]) {
        let mut head = format!("{line} HTTP/1.1\r\nHost: {}\r\n", self.address);
        for (name, value) in headers {
            write!(head, "{name}: {value}\r\n").expect("text can grow");
        }
        if !body.is_empty() {
            write!(head, "Content-Length: {}\r\n", body.len()).expect("text can grow");
        }
        head.push_str("\r\n");
        self.send(&[head.as_bytes(), body].concat()).await;
    }

    /// Reads the next response. Returns `None` if the node closes the connection.
    pub async fn read_response(&mut self) -> Option<Answer> {
        let end = loop {
            if let Some(end) = self.read.windows(4).position(|four| four == b"\r\n\r\n") {
                break end + 4;
            }
            self.read_more().await?;
        };
        let head = String::from_utf8(self.read.drain(..end).collect()).expect("a head of text");
        let mut lines = head.lines();
        let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok());
        let header = |line: &str| {
            let (name, value) = line.split_once(": ")?;
            Some((name.to_lowercase(), value.to_owned()))
        };
        let headers: Vec<_> = lines.filter_map(header).collect();
        let mut answer = Answer { status: status.expect("a status"), headers, body: Vec::new() };
        let length: usize = answer.header("content-length").parse().unwrap_or(0);
        while self.read.len() < length {
            self.read_more().await.expect("the whole body");
        }
        answer.body = self.read.drain(..length).collect();
        Some(answer)
    }

    /// Reads more bytes into the buffer. Returns `None` at the end of the stream.
    async fn read_more(&mut self) -> Option<()> {
        let mut piece = vec![0; 64 * 1024];
        let read =
            timeout(PATIENCE, self.stream.read(&mut piece)).await.expect("an answer in time");
        let count = read.ok().filter(|count| *count > 0)?;
        self.read.extend_from_slice(piece.get(..count).expect("what was read"));
        Some(())
    }

    /// Reads a streaming response up to and including `word`, and returns that text.
    pub async fn read_until(&mut self, word: &str) -> String {
        loop {
            let text = String::from_utf8_lossy(&self.read).into_owned();
            if let Some(at) = text.find(word) {
                self.read.drain(..at + word.len());
                return text.split_at(at + word.len()).0.to_owned();
            }
            self.read_more()
                .await
                .unwrap_or_else(|| panic!("{word:?} does not come after {text:?}"));
        }
    }

    /// Waits until the connection closes, and returns the remaining text.
    pub async fn end(mut self) -> String {
        while self.read_more().await.is_some() {}
        String::from_utf8_lossy(&self.read).into_owned()
    }
}

/// Sends one request on a new connection.
pub async fn ask(address: &str, line: &str, body: &[u8]) -> Answer {
    ask_with(address, line, &[], body).await
}

/// Sends one request with extra headers on a new connection.
pub async fn ask_with(address: &str, line: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    let mut web = Web::open(address).await;
    web.send_request(line, headers, body).await;
    web.read_response().await.expect("an answer")
}
