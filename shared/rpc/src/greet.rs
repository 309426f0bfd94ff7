//! Reads the handshake line of a connection, for both clients and servers.

use std::io;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;

use crate::net::Stream;
use crate::preamble::LINE_MAX;
use crate::protocol_sniff::may_be_ours;

/// The result of reading a handshake line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Line {
    /// A dsync handshake line, including its terminator. Any following bytes stay in the buffer.
    Ours(BytesMut),
    /// The other side speaks another protocol. The received bytes are in the buffer.
    Foreign,
    /// The other side closed the connection in the middle of its line; the received bytes are in
    /// the buffer.
    Closed,
}

/// Reads until the line is complete or cannot be a dsync handshake. Limited by [`LINE_MAX`], not by
/// time.
///
/// # Errors
/// Any error of the connection.
///
/// # Cancel safety
/// The received bytes are in `buffer`.
pub async fn read_line(stream: &mut Stream, buffer: &mut BytesMut) -> io::Result<Line> {
    loop {
        if !may_be_ours(buffer) {
            return Ok(Line::Foreign);
        }
        let head = buffer.get(..LINE_MAX.min(buffer.len())).unwrap_or_default();
        if let Some(end) = head.iter().position(|byte| *byte == b'\n') {
            return Ok(Line::Ours(buffer.split_to(end + 1)));
        }
        if buffer.len() >= LINE_MAX {
            return Ok(Line::Foreign);
        }
        if stream.read_buf(buffer).await? == 0 {
            return Ok(Line::Closed);
        }
    }
}
