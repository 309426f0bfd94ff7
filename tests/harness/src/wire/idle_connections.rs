//! Opens many connections that complete the handshake and then stay idle.

use std::time::Duration;

use super::Raw;

/// Opens connections until there are `most` or the node is full, and returns those that it
/// accepted.
///
/// # Panics
/// If the node answers the handshake with anything but `OK` or `busy`.
pub async fn open_idle_connections(address: &str, most: usize) -> Vec<Raw> {
    let mut seated = Vec::new();
    while seated.len() < most {
        match try_connect(address).await {
            Some(raw) => seated.push(raw),
            None => break,
        }
    }
    seated
}

/// Opens one more connection. Returns `None` if the node replies that it is busy.
async fn try_connect(address: &str) -> Option<Raw> {
    let mut raw = Raw::connect_without_handshake(address).await.expect("connect");
    raw.send(b"DSYNC/1 plane=client id=crowd ver=0.2.0 format=7\r\n").await.expect("send");
    let line = tokio::time::timeout(Duration::from_secs(60), raw.read_line()).await;
    let line = line.expect("an answer within a minute").expect("an answer");
    if line.starts_with("DSYNC/1 OK ") {
        return Some(raw);
    }
    assert!(line.starts_with("DSYNC/1 ERR busy "), "{line}");
    None
}
