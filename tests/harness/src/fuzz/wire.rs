//! Fuzz targets for input from the network.

use std::io;

use bytes::BytesMut;
use dsync::api::{NodeRequest, NodeResponse, ServiceRequest};
use dsync::codec::{ClientCodec, FRAME_MAX_CLIENT, ServerCodec};
use dsync::peer::{PeerRequest, PeerResponse};
use dsync::preamble::{ClientHello, LINE_MAX, MAGIC, parse_reply};
use dsync::protocol_sniff::{
    Protocol, answer, begins_tls, client_protocol, may_be_ours, server_protocol,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::codec::Decoder;

use crate::wire::frame;

/// Fuzzes the handshake lines of both sides. Whatever parses must encode to a single line that
/// parses again.
pub fn greetings(bytes: &[u8]) {
    if let Ok(hello) = ClientHello::parse(bytes)
        && let Ok(line) = hello.encode()
    {
        assert_one_line(&line);
        assert_eq!(ClientHello::parse(line.as_bytes()), Ok(hello));
    }
    match parse_reply(bytes) {
        Ok(Ok(greeting)) => {
            if let Ok(line) = greeting.encode() {
                assert_one_line(&line);
                assert_eq!(parse_reply(line.as_bytes()), Ok(Ok(greeting)));
            }
        }
        Ok(Err(refusal)) => {
            let line = refusal.encode();
            assert_one_line(&line);
            assert!(matches!(parse_reply(line.as_bytes()), Ok(Err(_))), "{line:?}");
        }
        Err(_) => {}
    }
}

fn assert_one_line(line: &str) {
    assert!(line.len() <= LINE_MAX, "{} bytes", line.len());
    let inside = line.strip_suffix("\r\n").expect("a line has an end");
    assert!(!inside.chars().any(char::is_control), "{line:?}");
}

/// Fuzzes protocol detection on the first bytes of a connection. The reply must be short, and well
/// formed in the detected protocol.
pub fn first_bytes(bytes: &[u8]) {
    server_protocol(bytes);
    let protocol = client_protocol(bytes);
    assert!(protocol != Protocol::Tls || begins_tls(bytes));
    assert!(
        !may_be_ours(bytes) || bytes.len() < MAGIC.len() || bytes.starts_with(MAGIC.as_bytes())
    );
    let told = answer(protocol, &String::from_utf8_lossy(bytes));
    assert!(!told.is_empty() && told.len() < 1_024, "{} bytes", told.len());
    match protocol {
        Protocol::Http => {
            let text = String::from_utf8(told).expect("text");
            let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");
            assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{head}");
        }
        Protocol::Tls => {}
        Protocol::Redis | Protocol::Ssh | Protocol::Other => {
            assert_one_line(&String::from_utf8(told).expect("text"));
        }
    }
}

/// The frame limit for fuzzing. The codec has no other limit, so a small one finds the same bugs at
/// a lower cost.
const FRAME_MAX: usize = 4_096;

/// Fuzzes the frame codecs of both sides of both planes. The buffer for an incomplete frame must
/// stay within the limit.
///
/// The first byte sets the chunk size, and whether the rest is raw frames or bodies that each get a
/// valid frame. If it is 255, the rest is one request of any length.
pub fn frames(bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else { return };
    if *first == u8::MAX {
        let mut codec = ServerCodec::<NodeRequest, NodeResponse>::new(FRAME_MAX_CLIENT);
        return drop(codec.decode(&mut frame(rest).as_slice().into()));
    }
    let piece = usize::from(first >> 1) * 8 + 1;
    let stream = if first & 1 == 0 { rest.to_vec() } else { frame_bodies(rest) };
    decode_in_chunks(&mut ServerCodec::<NodeRequest, NodeResponse>::new(FRAME_MAX), &stream, piece);
    decode_in_chunks(&mut ClientCodec::<NodeRequest, NodeResponse>::new(FRAME_MAX), &stream, piece);
    decode_in_chunks(&mut ServerCodec::<PeerRequest, PeerResponse>::new(FRAME_MAX), &stream, piece);
    decode_in_chunks(&mut ClientCodec::<PeerRequest, PeerResponse>::new(FRAME_MAX), &stream, piece);
}

/// Wraps length-prefixed bodies in frames with valid checksums.
fn frame_bodies(mut bodies: &[u8]) -> Vec<u8> {
    let mut stream = Vec::new();
    while let Some((length, rest)) = bodies.split_first() {
        let (body, after) = rest.split_at(rest.len().min(usize::from(*length)));
        stream.extend(frame(body));
        bodies = after;
    }
    stream
}

fn decode_in_chunks<D: Decoder<Error = io::Error>>(codec: &mut D, stream: &[u8], piece: usize) {
    let mut buffer = BytesMut::new();
    for piece in stream.chunks(piece) {
        buffer.extend_from_slice(piece);
        loop {
            let before = buffer.len();
            match codec.decode(&mut buffer) {
                Ok(Some(_)) => assert!(buffer.len() < before, "a message out of nothing"),
                Ok(None) => break,
                Err(_) => return,
            }
        }
        // A buffer that grows may double.
        let most = 2 * (FRAME_MAX + 8 + piece.len());
        assert!(buffer.capacity() <= most, "{} bytes for a frame", buffer.capacity());
    }
}

/// Fuzzes client requests and node responses. Whatever decodes must survive a round trip, and every
/// request must have a required right.
pub fn requests(bytes: &[u8]) {
    check_round_trip::<NodeResponse>(bytes);
    let Some(request) = check_round_trip::<NodeRequest>(bytes) else { return };
    match request {
        NodeRequest::Lock { request, .. } => request.rules(),
        NodeRequest::Admin { request, .. } => request.rules(),
        NodeRequest::Queue { request, .. } => request.rules(),
        NodeRequest::Cache { request, .. } => request.rules(),
    };
}

/// Fuzzes requests and responses between nodes. Whatever decodes must survive a round trip.
pub fn peer_requests(bytes: &[u8]) {
    check_round_trip::<PeerRequest>(bytes);
    check_round_trip::<PeerResponse>(bytes);
}

fn check_round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let value: T = postcard::from_bytes(bytes).ok()?;
    let written = postcard::to_stdvec(&value).expect("what was read can be written");
    let again: T = postcard::from_bytes(&written).expect("what was written can be read");
    assert_eq!(postcard::to_stdvec(&again).as_ref(), Ok(&written));
    Some(value)
}
