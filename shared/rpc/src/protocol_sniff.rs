//! Detects other protocols from the first bytes of a connection, without doing any I/O.

use dsync_core::redis::errors::NOT_REDIS;

use crate::preamble::MAGIC;

/// A protocol, detected by its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Redis.
    Redis,
    /// HTTP.
    Http,
    /// TLS.
    Tls,
    /// SSH.
    Ssh,
    /// A protocol that was not recognized.
    Other,
}

/// Returns whether `bytes` may be the start of a dsync handshake.
pub fn may_be_ours(bytes: &[u8]) -> bool {
    bytes.iter().zip(MAGIC.as_bytes()).all(|(a, b)| a == b)
}

/// Returns whether `bytes` look like the start of a TLS handshake.
pub fn begins_tls(bytes: &[u8]) -> bool {
    bytes.first() == Some(&0x16)
}

const METHODS: [&[u8]; 11] = [
    b"GET ",
    b"POST ",
    b"PUT ",
    b"HEAD ",
    b"DELETE ",
    b"OPTIONS ",
    b"PATCH ",
    b"CONNECT ",
    b"TRACE ",
    b"QUERY ",
    b"PRI ",
];

/// How much of the head of an HTTP request has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpHead {
    /// These are not the first bytes of an HTTP/1 request.
    No,
    /// More bytes are needed.
    Partial,
    /// The whole head has arrived, or the size limit was reached.
    Whole,
}

/// Finds the head of an HTTP/1 request of at most `limit` bytes. The HTTP/2 connection preface does
/// not count as one.
pub fn http_head(bytes: &[u8], limit: usize) -> HttpHead {
    let of_http_1 = |method: &&&[u8]| **method != b"PRI ";
    if !METHODS.iter().filter(of_http_1).any(|method| bytes.starts_with(method)) {
        let begins = METHODS.iter().filter(of_http_1).any(|method| method.starts_with(bytes));
        return if begins { HttpHead::Partial } else { HttpHead::No };
    }
    let line_ended = bytes.contains(&b'\n');
    if client_protocol(bytes) != Protocol::Http {
        // The Redis command `GET key` ends with its line. Until the line ends, the bytes may still
        // become an HTTP request.
        return if line_ended || bytes.len() >= limit { HttpHead::No } else { HttpHead::Partial };
    }
    let ended = bytes.windows(4).any(|four| four == b"\r\n\r\n")
        || bytes.windows(2).any(|two| two == b"\n\n");
    if ended || bytes.len() >= limit { HttpHead::Whole } else { HttpHead::Partial }
}

/// Detects the protocol of a client by its first bytes.
pub fn client_protocol(bytes: &[u8]) -> Protocol {
    const COMMANDS: [&[u8]; 8] =
        [b"PING", b"INFO", b"AUTH ", b"HELLO", b"SET ", b"QUIT", b"CLIENT ", b"COMMAND"];
    if let Some(method) = METHODS.iter().find(|method| bytes.starts_with(method)) {
        // `GET key` is an inline command of Redis; in HTTP, the target is a path, an address or
        // `*`.
        let target = bytes.get(method.len()..).unwrap_or_default();
        let line = target.split(|b| *b == b'\n').next().unwrap_or_default();
        let path = target.first().is_some_and(|b| matches!(b, b'/' | b'*'));
        let http = path || line.windows(6).any(|w| w == b" HTTP/");
        return if http { Protocol::Http } else { Protocol::Redis };
    }
    match bytes {
        [b'*', b'0'..=b'9', ..] => Protocol::Redis,
        [0x16, 0x03, ..] => Protocol::Tls,
        _ if bytes.starts_with(b"SSH-") => Protocol::Ssh,
        _ if COMMANDS
            .iter()
            .any(|c| bytes.get(..c.len()).is_some_and(|head| head.eq_ignore_ascii_case(c))) =>
        {
            Protocol::Redis
        }
        _ => Protocol::Other,
    }
}

/// Detects the protocol of a server by its reply to our handshake.
pub fn server_protocol(bytes: &[u8]) -> Protocol {
    let text = bytes.trim_ascii_start();
    let begins =
        |head: &[u8]| text.get(..head.len()).is_some_and(|start| start.eq_ignore_ascii_case(head));
    match bytes {
        [0x15 | 0x16, 0x03, ..] => Protocol::Tls,
        _ if begins(b"-ERR") || begins(b"-NOAUTH") || begins(b"-DENIED") || begins(b"-LOADING") => {
            Protocol::Redis
        }
        _ if begins(b"HTTP/") || begins(b"<!doctype") || begins(b"<html") => Protocol::Http,
        _ if begins(b"SSH-") => Protocol::Ssh,
        _ => Protocol::Other,
    }
}

/// Builds the error reply for a client of another protocol, in that protocol if possible. A node
/// with a secret does not reveal its name.
pub fn answer(protocol: Protocol, node: &str) -> Vec<u8> {
    let node: String = node.chars().filter(|c| !c.is_control()).take(64).collect();
    let what = match node.as_str() {
        "" => "this is a dsync node".to_owned(),
        node => format!("this is dsd {node}, a dsync node"),
    };
    match protocol {
        Protocol::Http => {
            let body =
                format!("{what}: it supports HTTP/1.1, and requires HTTPS if it has a secret.\n");
            format!(
                "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\n\
                 Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
                body.len()
            )
            .into_bytes()
        }
        Protocol::Redis => {
            let name = if node.is_empty() { String::new() } else { format!("dsd {node}, ") };
            format!(
                "-REFUSED this is {name}{NOT_REDIS}; it answers Redis clients only with RESP=true\r\n"
            )
            .into_bytes()
        }
        // A fatal alert: protocol_version.
        Protocol::Tls => vec![0x15, 0x03, 0x01, 0x00, 0x02, 0x02, 0x46],
        Protocol::Ssh | Protocol::Other => {
            format!("{MAGIC}1 ERR malformed {what}; a connection begins with {MAGIC}1 plane=…\r\n")
                .into_bytes()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_protocol_is_detected_from_the_first_bytes() {
        let cases: [(&[u8], Protocol); 13] = [
            (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", Protocol::Http),
            (b"PRI * HTTP/2.0\r\n", Protocol::Http),
            (b"CONNECT a:1 HTTP/1.1\r\n", Protocol::Http),
            (b"TRACE / HTTP/1.1\r\n", Protocol::Http),
            (b"GET key\r\n", Protocol::Redis),
            (b"*1\r\n$4\r\nPING\r\n", Protocol::Redis),
            (b"ping\r\n", Protocol::Redis),
            (b"INFO\r\n", Protocol::Redis),
            (b"\x16\x03\x01\x02\x00", Protocol::Tls),
            (b"SSH-2.0-OpenSSH_9.6\r\n", Protocol::Ssh),
            (b"\0\0\0\0", Protocol::Other),
            (b"", Protocol::Other),
            (b"PUT", Protocol::Other),
        ];
        for (bytes, want) in cases {
            assert_eq!(client_protocol(bytes), want, "{}", bytes.escape_ascii());
            assert!(!answer(want, "node-1").is_empty());
        }
    }

    #[test]
    fn http_head_is_classified_as_whole_partial_or_not_http() {
        use HttpHead::{No, Partial, Whole};
        let cases: [(&[u8], HttpHead); 13] = [
            (b"", Partial),
            (b"G", Partial),
            (b"GET ", Partial),
            (b"GET /v1", Partial),
            (b"GET http://a/ HTTP/1.1\r\n", Partial),
            (b"GET / HTTP/1.1\r\nHost: a\r\n", Partial),
            (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", Whole),
            (b"POST / HTTP/1.0\n\nbody", Whole),
            (b"GET key", Partial),
            (b"GET key\r\n", No),
            (b"PRI * HTTP/2.0\r\n\r\n", No),
            (b"PING\r\n", No),
            (b"*1\r\n", No),
        ];
        for (bytes, want) in cases {
            assert_eq!(http_head(bytes, 100), want, "{}", bytes.escape_ascii());
        }
        let endless = [b"GET /", &[b'x'; 100][..]].concat();
        assert_eq!(http_head(&endless, 100), Whole, "it is refused for its size");
    }

    #[test]
    fn server_protocol_is_detected_from_its_reply() {
        let cases: [(&[u8], Protocol); 6] = [
            (b"-ERR unknown command 'DSYNC/1'\r\n", Protocol::Redis),
            (b"-NOAUTH Authentication required.\r\n", Protocol::Redis),
            (b"HTTP/1.1 400 Bad Request\r\n", Protocol::Http),
            (b"\x15\x03\x03\x00\x02\x02\x32", Protocol::Tls),
            (b"SSH-2.0-OpenSSH_9.6\r\n", Protocol::Ssh),
            (b"220 mail.example.org ESMTP\r\n", Protocol::Other),
        ];
        for (bytes, want) in cases {
            assert_eq!(server_protocol(bytes), want, "{}", bytes.escape_ascii());
        }
    }
}
