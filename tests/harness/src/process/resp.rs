//! A minimal Redis client for tests, which returns replies as raw protocol text.

use std::time::Duration;

use dsync::net::Stream;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// How long a reply may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A RESP connection to one node.
#[expect(missing_debug_implementations, reason = "a stream has nothing to show")]
pub struct Resp(BufReader<Stream>);

/// Encodes a command as a RESP array.
pub fn frame<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Vec<u8> {
    let bulk = |word: W| {
        // A node takes a nameless client that sends `EXEC` in capitals for phpredis, and closes
        // its connection instead of sending an error.
        let word: &[u8] = if word.as_ref() == b"EXEC" { b"exec" } else { word.as_ref() };
        [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat()
    };
    let bulks: Vec<Vec<u8>> = words.into_iter().map(bulk).collect();
    [format!("*{}\r\n", bulks.len()).into_bytes(), bulks.concat()].concat()
}

impl Resp {
    /// Connects to `address`, with TLS if the [`Access`](super::Access) of a cluster was entered.
    pub async fn open(address: &str) -> Self {
        Self(BufReader::new(super::net().connect(address, PATIENCE).await.expect("it listens")))
    }

    /// Like [`Self::open`], but returns `None` if the node is down.
    pub async fn try_open(address: &str) -> Option<Self> {
        Some(Self(BufReader::new(super::net().connect(address, PATIENCE).await.ok()?)))
    }

    /// Sends raw bytes. Returns false if the node has closed the connection.
    pub async fn send(&mut self, bytes: &[u8]) -> bool {
        self.0.write_all(bytes).await.is_ok() && self.0.flush().await.is_ok()
    }

    /// Closes the sending side of the connection.
    pub async fn half_close(&mut self) {
        self.0.shutdown().await.expect("the connection is open");
    }

    /// Sends a command whose arguments are separated by spaces, and returns the reply.
    pub async fn ask(&mut self, command: &str) -> String {
        self.call(command.split(' ')).await
    }

    /// Sends a command with arbitrary arguments, and returns the reply.
    pub async fn call<W: AsRef<[u8]>>(&mut self, words: impl IntoIterator<Item = W>) -> String {
        self.send(&frame(words)).await;
        self.reply().await
    }

    /// Sends commands at once, and reads their replies.
    pub async fn pipeline<C: AsRef<str>>(&mut self, commands: &[C]) -> Vec<String> {
        let frames = commands.iter().flat_map(|command| frame(command.as_ref().split(' ')));
        self.send(&frames.collect::<Vec<u8>>()).await;
        let mut replies = Vec::new();
        for _ in commands {
            replies.push(self.reply().await);
        }
        replies
    }

    /// Asserts the reply to each command, one after the other.
    pub async fn expect(&mut self, dialogue: &[(&str, &str)]) {
        for (command, reply) in dialogue {
            assert_eq!(self.ask(command).await, *reply, "{command}");
        }
    }

    /// Reads the next reply, with its lines joined by spaces and binary data escaped. Returns an
    /// empty string if the connection has closed.
    pub async fn reply(&mut self) -> String {
        let lines =
            tokio::time::timeout(PATIENCE, self.read_reply_lines()).await.expect("a reply in time");
        lines.unwrap_or_default().join(" ")
    }

    async fn read_reply_lines(&mut self) -> Option<Vec<String>> {
        let mut lines = Vec::new();
        let mut left = 1;
        while left > 0 {
            let mut line = String::new();
            self.0.read_line(&mut line).await.ok()?;
            let (kind, number) = line.trim_end().split_at_checked(1)?;
            let kind = kind.to_owned();
            let number = number.parse::<usize>();
            lines.push(line.strip_suffix("\r\n")?.to_owned());
            left -= 1;
            match (kind.as_str(), number) {
                ("*" | "~" | ">", Ok(elements)) => left += elements,
                ("%", Ok(pairs)) => left += 2 * pairs,
                ("$" | "=", Ok(length)) => {
                    let mut bytes = vec![0; length + 2];
                    self.0.read_exact(&mut bytes).await.ok()?;
                    lines.push(bytes.strip_suffix(b"\r\n")?.escape_ascii().to_string());
                }
                _ => {}
            }
        }
        Some(lines)
    }
}
