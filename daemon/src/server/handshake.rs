//! The handshake of a new connection.

use std::time::Duration;

use bytes::BytesMut;
use dsync::greet::{Line, read_line};
use dsync::net::Stream;
use dsync::preamble::{ClientHello, Malformed, Refusal, format_of, role_of};
use dsync::protocol_sniff::{self, HttpHead, Protocol};
use dsync::secure::{Acceptor, TlsError};
use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_core::redis::errors::TLS_REQUIRED;
use dsync_core::resp::table::is_redis;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::gateways::http::HEAD_MAX;
use crate::gateways::resp;
use crate::inbound::Identity;

/// The parsed handshake message of a caller.
pub(super) struct Hail {
    pub(super) hello: ClientHello,
    /// The data format version that the caller announced.
    pub(super) format: Format,
    /// The role that the caller wants to reach, if the caller is a node with all roles.
    pub(super) role: Option<Role>,
}

/// The result of reading a connection's first message.
pub(super) enum HandshakeResult {
    /// A valid handshake message, and the bytes that were read after it. The client waits for
    /// [`send_welcome`].
    Hail(Hail, BytesMut),
    /// The head of an HTTP request, and what was read after it.
    Http(BytesMut),
    /// The beginning of a Redis command, and what was read after it.
    Resp(BytesMut),
    /// The client uses an unsupported protocol, and has been sent an error.
    Foreign(Protocol),
    /// This node has refused the handshake, and has sent the refusal to the client.
    Refused(Refusal),
    /// The connection was closed, or broke.
    Gone,
}

/// The answer to clients that do not use TLS although the cluster requires it.
const CLOSED: &str = "this cluster requires TLS and a token";

/// Reads the first bytes of a connection. Returns `None` if it was closed.
pub(super) async fn read_first_bytes(stream: &mut Stream) -> Option<BytesMut> {
    let mut head = BytesMut::with_capacity(1_024);
    (stream.read_buf(&mut head).await.ok()? > 0).then_some(head)
}

/// Does the TLS handshake, which begins with `head`. A client that does not use TLS is told to use it, and gets no other
/// information.
///
/// # Cancel safety
/// The connection is closed.
pub(super) async fn accept_tls(
    acceptor: &Acceptor,
    head: BytesMut,
    mut stream: Stream,
) -> Result<Stream, HandshakeResult> {
    if protocol_sniff::begins_tls(&head) {
        return acceptor.accept(head, stream).await.map_err(|error| {
            // A hang-up is not a refusal: `dsctl` often exits while it is still connecting to the
            // leader.
            if Acceptor::is_hang_up(&error) {
                return HandshakeResult::Gone;
            }
            HandshakeResult::Refused(Refusal::new("tls", TlsError::explain(&error)))
        });
    }
    if protocol_sniff::may_be_ours(&head) {
        let refusal = Refusal::new("denied", CLOSED);
        refuse(&mut stream, &refusal).await;
        return Err(HandshakeResult::Refused(refusal));
    }
    let protocol = protocol_sniff::client_protocol(&head);
    let answer = if protocol != Protocol::Http && is_redis(&head) == Some(true) {
        resp::refuse(TLS_REQUIRED)
    } else {
        protocol_sniff::answer(protocol, "")
    };
    send_and_close(&mut stream, &answer).await;
    Err(HandshakeResult::Foreign(protocol))
}

/// Maximum length of the empty lines before the first request.
const BLANKS_MAX: usize = 8;

/// Returns whether the connection begins with an HTTP request head, reading more bytes as needed.
async fn is_http(stream: &mut Stream, buffer: &mut BytesMut) -> std::io::Result<bool> {
    loop {
        // Empty lines before a request are allowed (RFC 9112, section 2.2).
        let blanks = buffer.iter().take(BLANKS_MAX).take_while(|byte| b"\r\n".contains(byte));
        let request = buffer.get(blanks.count()..).unwrap_or_default();
        match protocol_sniff::http_head(request, HEAD_MAX) {
            HttpHead::No => return Ok(false),
            HttpHead::Whole => return Ok(true),
            HttpHead::Partial if stream.read_buf(buffer).await? == 0 => return Ok(false),
            HttpHead::Partial => {}
        }
    }
}

/// Returns whether the connection begins with a Redis command, reading more bytes as needed.
async fn is_resp(stream: &mut Stream, buffer: &mut BytesMut) -> std::io::Result<bool> {
    loop {
        match is_redis(buffer) {
            Some(is_redis) => return Ok(is_redis),
            None if buffer.len() > HEAD_MAX || stream.read_buf(buffer).await? == 0 => {
                return Ok(false);
            }
            None => {}
        }
    }
}

/// Detects HTTP and the Redis protocol. Clients of any other protocol get an error and are
/// disconnected.
async fn detect_other_protocol(
    stream: &mut Stream,
    mut buffer: BytesMut,
    node: &str,
    answers_resp: bool,
) -> std::io::Result<HandshakeResult> {
    if is_http(stream, &mut buffer).await? {
        return Ok(HandshakeResult::Http(buffer));
    }
    let mut protocol = protocol_sniff::client_protocol(&buffer);
    if protocol != Protocol::Http && is_resp(stream, &mut buffer).await? {
        if answers_resp {
            return Ok(HandshakeResult::Resp(buffer));
        }
        protocol = Protocol::Redis;
    }
    send_and_close(stream, &protocol_sniff::answer(protocol, node)).await;
    Ok(HandshakeResult::Foreign(protocol))
}

/// Reads the handshake message, or the beginning of another protocol. `buffer` holds the bytes that
/// were already read.
///
/// # Cancel safety
/// Not cancel safe: if the future is dropped, the stream must be dropped too.
pub(super) async fn receive(
    stream: &mut Stream,
    mut buffer: BytesMut,
    node: &str,
    answers_resp: bool,
) -> HandshakeResult {
    buffer.reserve(1_024);
    match read_line(stream, &mut buffer).await {
        Err(_) => HandshakeResult::Gone,
        Ok(Line::Closed) if buffer.is_empty() => HandshakeResult::Gone,
        Ok(Line::Closed | Line::Foreign) => {
            let told = detect_other_protocol(stream, buffer, node, answers_resp).await;
            told.unwrap_or(HandshakeResult::Gone)
        }
        Ok(Line::Ours(line)) => match parse(&line) {
            Ok(hail) => HandshakeResult::Hail(hail, buffer),
            Err(error) => {
                let code =
                    if matches!(error, Malformed::Version(_)) { "version" } else { "malformed" };
                let refusal = Refusal::new(code, error.to_string());
                refuse(stream, &refusal).await;
                HandshakeResult::Refused(refusal)
            }
        },
    }
}

fn parse(line: &[u8]) -> Result<Hail, Malformed> {
    Ok(Hail { hello: ClientHello::parse(line)?, format: format_of(line)?, role: role_of(line)? })
}

/// Accepts the handshake by sending this node's identity.
pub(super) async fn send_welcome(stream: &mut Stream, identity: &Identity) -> std::io::Result<()> {
    let line = identity.greeting().encode().map_err(std::io::Error::other)?;
    stream.write_all(line.as_bytes()).await?;
    stream.flush().await
}

/// Sends a refusal as the handshake response, and closes the connection.
pub(super) async fn refuse(stream: &mut Stream, refusal: &Refusal) {
    send_and_close(stream, refusal.encode().as_bytes()).await;
}

/// Refuses a client over the connection limit, without waiting until it has read that: such clients
/// must not hold the handshake slots of others.
pub(super) async fn refuse_busy(stream: &mut Stream, answer: &[u8]) {
    let talk = async {
        stream.write_all(answer).await?;
        stream.shutdown().await
    };
    if !matches!(tokio::time::timeout(REFUSAL_LINGER, talk).await, Ok(Ok(()))) {
        tracing::debug!("could not send the reason to a refused client");
    }
}

/// How long a client has to read a refusal.
const REFUSAL_LINGER: Duration = Duration::from_millis(500);
/// Maximum number of bytes that are read and discarded from a refused client before its connection
/// is closed.
const DISCARD_BYTES_MAX: usize = 64 * 1024;

/// Sends a last message, then closes the connection so that it arrives: closing a socket with
/// unread data resets the connection, and the client would lose the message.
async fn send_and_close(stream: &mut Stream, bytes: &[u8]) {
    let talk = async {
        stream.write_all(bytes).await?;
        stream.shutdown().await?;
        let mut sink = vec![0; 4_096];
        let mut left = DISCARD_BYTES_MAX;
        while left > 0 {
            match stream.read(&mut sink).await? {
                0 => break,
                n => left = left.saturating_sub(n),
            }
        }
        Ok::<(), std::io::Error>(())
    };
    // The connection ends here, whether the message was received or not.
    if !matches!(tokio::time::timeout(REFUSAL_LINGER, talk).await, Ok(Ok(()))) {
        tracing::debug!("a refused client closed the connection before the reason was sent");
    }
}
