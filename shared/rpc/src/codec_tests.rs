use std::time::Duration;

use dsync_core::protocol::error::Cause;
use proptest::prelude::*;

use super::*;
use crate::api::{AdminRequest, LockReply, NodeAnswer, NodeRequest, NodeResponse, RequestHeader};

type Server = ServerCodec<NodeRequest, NodeResponse>;
type Client = ClientCodec<NodeRequest, NodeResponse>;

/// Wraps `body` in a frame with a valid checksum.
fn framed(body: &[u8]) -> BytesMut {
    let mut bytes = BytesMut::new();
    bytes.put_u32(u32::try_from(body.len()).unwrap());
    bytes.put_u32(crc32c::crc32c(body));
    bytes.extend_from_slice(body);
    bytes
}

/// Encodes a request frame with the given deadline.
fn request_bytes(seconds: u64, nanos: u32, message: &[u8]) -> BytesMut {
    let mut body = postcard::to_stdvec(&(0_u32, seconds, nanos)).unwrap();
    // Trace: 16 bytes of trace id, span id 0, unsampled. Then request id 7.
    body.extend_from_slice(&postcard::to_stdvec(&([0_u8; 16], 0_u64, 1_u32, 7_u64)).unwrap());
    body.extend_from_slice(message);
    framed(&body)
}

fn ping() -> Vec<u8> {
    let message =
        NodeRequest::Admin { head: RequestHeader::default(), request: AdminRequest::Ping };
    postcard::to_stdvec(&message).unwrap()
}

fn time_left(bytes: &mut BytesMut) -> Duration {
    match Server::new(1_024).decode(bytes).unwrap().unwrap() {
        Inbound::Message(ClientMessage::Request(request)) => {
            assert_eq!(request.id, 7);
            request
                .context
                .deadline
                .saturating_duration_since(tokio::time::Instant::now().into_std())
        }
        other @ (Inbound::Message(_) | Inbound::Answer(_) | Inbound::Long(_)) => {
            panic!("{other:?}")
        }
    }
}

#[test]
fn hostile_deadlines_are_clamped() {
    let longest = Duration::from_secs(DEADLINE_MAX_S);
    for (seconds, nanos) in [(u64::MAX, 0), (u64::MAX, u32::MAX), (94_608_000, 0), (601, 0)] {
        let left = time_left(&mut request_bytes(seconds, nanos, &ping()));
        assert!(left <= longest && left + Duration::from_secs(60) > longest, "{left:?}");
    }
    assert!(time_left(&mut request_bytes(0, 0, &ping())) <= Duration::from_millis(10));
    let left = time_left(&mut request_bytes(30, 5, &ping()));
    assert!(left <= Duration::from_secs(31), "{left:?}");
}

#[test]
fn incomplete_long_message_is_reported_once() {
    let mut codec = Server::new(FRAME_MAX_CLIENT);
    let text = postcard::to_stdvec(&(9_u8, "x".repeat(2 * LONG))).unwrap();
    let mut whole = request_bytes(5, 0, &text);
    for _ in 0..2 {
        let mut rest = whole.clone();
        let mut bytes = rest.split_to(10);
        assert!(
            matches!(codec.decode(&mut bytes), Ok(Some(Inbound::Long(length))) if length > LONG)
        );
        assert!(matches!(codec.decode(&mut bytes), Ok(None)));
        bytes.unsplit(rest);
        assert!(matches!(codec.decode(&mut bytes), Ok(Some(Inbound::Answer(_)))));
    }
    // A long message that has arrived completely needs no memory reservation.
    assert!(matches!(codec.decode(&mut whole), Ok(Some(Inbound::Answer(_)))));
}

#[test]
fn unknown_request_gets_an_error_reply_and_garbage_fails_decoding() {
    let mut codec = Server::new(1_024);
    for unknown in [&[9_u8, 1, 2, 3][..], &[]] {
        let mut bytes = request_bytes(5, 0, unknown);
        match codec.decode(&mut bytes).unwrap().unwrap() {
            Inbound::Answer(response) => {
                assert_eq!(response.request_id, 7);
                assert!(response.message.unwrap_err().detail.contains("cannot read the request"));
            }
            other @ (Inbound::Message(_) | Inbound::Long(_)) => panic!("{other:?}"),
        }
        assert!(bytes.is_empty(), "the frame is used up");
    }
    let mut trailing = ping();
    trailing.push(0);
    assert!(matches!(
        codec.decode(&mut request_bytes(5, 0, &trailing)).unwrap().unwrap(),
        Inbound::Answer(_)
    ));
    for garbage in [&[255, 255, 255][..], &[]] {
        let error = codec.decode(&mut framed(garbage)).unwrap_err();
        assert!(error.to_string().contains("cannot be decoded"), "{error}");
    }
}

/// Flips each bit of the checksum and the body, in both a request and a reply.
#[test]
fn an_altered_frame_is_never_decoded() {
    let altered = |error: io::Error| {
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(error.to_string().starts_with("a frame was corrupted on its way"), "{error}");
    };
    let request = request_bytes(5, 0, &ping());
    let mut reply = BytesMut::new();
    let answer = NodeAnswer::new(
        "n1".into(),
        "a:1".into(),
        Ok(LockReply::Locks { items: Vec::new(), more: false }),
    );
    let response = Response { request_id: 3, message: Ok(NodeResponse::Lock(answer)) };
    Server::new(1_000).encode(response, &mut reply).unwrap();
    for bit in LENGTH * 8..request.len() * 8 {
        let mut bytes = request.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        altered(Server::new(1_000).decode(&mut bytes).unwrap_err());
    }
    for bit in LENGTH * 8..reply.len() * 8 {
        let mut bytes = reply.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        altered(Client::new(1_000).decode(&mut bytes).unwrap_err());
    }
    // A shorter length fails the checksum. A longer one would only make the decoder wait for more
    // bytes.
    let mut bytes = request;
    bytes[LENGTH - 1] -= 1;
    altered(Server::new(1_000).decode(&mut bytes).unwrap_err());
}

/// Other programs may rely on this frame layout.
#[test]
fn frame_header_holds_the_length_and_crc32c_of_the_body() {
    let message = Response {
        request_id: 7,
        message: Err(ServerError::new(io::ErrorKind::Other, String::new())),
    };
    let mut bytes = BytesMut::new();
    Server::new(100).encode(message, &mut bytes).unwrap();
    let body = bytes.split_off(8);
    assert_eq!(bytes[..4], u32::try_from(body.len()).unwrap().to_be_bytes());
    assert_eq!(bytes[4..], crc32c::crc32c(&body).to_be_bytes());
    // The standard check value confirms that the checksum is CRC-32C.
    assert_eq!(crc32c::crc32c(b"123456789"), 0xe306_9283);
}

#[test]
fn frame_size_limit_is_inclusive() {
    let mut codec = Server::new(100);
    let mut whole = request_bytes(5, 0, &ping());
    let mut half = whole.split_to(10);
    assert!(codec.decode(&mut half).unwrap().is_none());
    half.unsplit(whole);
    assert!(codec.decode(&mut half).unwrap().is_some());
    for claim in [101, u32::MAX] {
        let mut bytes = BytesMut::new();
        bytes.put_u32(claim);
        assert!(codec.decode(&mut bytes).is_err());
        assert!(bytes.capacity() < 10_000, "nothing is kept for a frame that is refused");
    }
    let mut bytes = BytesMut::new();
    bytes.put_u32(100);
    assert!(codec.decode(&mut bytes).unwrap().is_none(), "the limit itself is allowed");
}

fn error_frame(fault: CausedFault) -> BytesMut {
    let answer = NodeAnswer::new("n1".into(), "a:1".into(), Err(fault));
    let response = Response { request_id: 3, message: Ok(NodeResponse::Lock(answer)) };
    let mut bytes = BytesMut::new();
    Server::new(1_000).encode(response, &mut bytes).unwrap();
    bytes
}

fn decode_cause(mut frame: BytesMut) -> Option<Cause> {
    let decoded = Client::new(1_000).decode(&mut frame).unwrap().unwrap();
    let Inbound::Message(mut response) = decoded else { panic!("{decoded:?}") };
    reply_fault_mut(&mut response).unwrap().cause().cloned()
}

fn cut_off_cause() -> Cause {
    Cause::CutOff { node: "n1".into() }
}

#[test]
fn error_cause_is_transmitted_independently_of_the_message() {
    let frame = error_frame(CausedFault::unavailable("any words").because(cut_off_cause()));
    assert!(frame.ends_with(&[1, 1, 5, 1, 1, 2, b'n', b'1']), "{frame:?}");
    assert_eq!(decode_cause(frame), Some(cut_off_cause()));
}

#[test]
fn cause_is_not_inferred_from_the_message() {
    let frame = error_frame(CausedFault::unavailable(cut_off_cause().to_string()));
    assert_eq!(decode_cause(frame), None);
}

#[test]
fn a_cause_of_a_later_version_is_skipped() {
    let mut body = error_frame(CausedFault::unavailable("any words")).split_off(HEADER);
    // Two fields: a cause with the number 100, and one with the tag 2.
    body.extend_from_slice(&[2, 1, 2, 1, 100, 2, 1, 7]);
    assert_eq!(decode_cause(framed(&body)), None);
}

#[test]
fn a_reply_that_is_too_large_becomes_a_fault() {
    let answer = |items| {
        NodeResponse::Lock(NodeAnswer::new(
            "n1".into(),
            "a:1".into(),
            Ok(LockReply::Events(crate::api::EventPage { items, next_index: 1, gap: false })),
        ))
    };
    let event = dsync_core::lock::Event {
        index: 1,
        at_ms: 1,
        kind: dsync_core::lock::EventKind::SessionExpired {
            session: dsync_core::lock::SessionId(1),
            owner: dsync_core::protocol::name::Name::parse("owner", &"x".repeat(200)).unwrap(),
        },
    };
    let mut bytes = BytesMut::from(&b"before"[..]);
    let response = Response { request_id: 3, message: Ok(answer(vec![event.into(); 10])) };
    Server::new(1_000).encode(response, &mut bytes).unwrap();
    assert!(bytes.starts_with(b"before"));
    bytes.advance(6);
    match Client::new(1_000).decode(&mut bytes).unwrap().unwrap() {
        Inbound::Message(Response { request_id: 3, message: Ok(NodeResponse::Lock(answer)) }) => {
            let fault = answer.result.unwrap_err();
            assert_eq!((fault.code, fault.effect), (Code::LimitReached, Effect::Done));
            assert!(fault.message.contains("the limit is 1000"), "{fault}");
            assert_eq!(answer.served_by, "n1");
        }
        other @ (Inbound::Message(_) | Inbound::Answer(_) | Inbound::Long(_)) => {
            panic!("{other:?}")
        }
    }
}

#[test]
fn oversized_request_leaves_the_write_buffer_unchanged() {
    let head = RequestHeader { target: Some("x".repeat(200)), ..RequestHeader::default() };
    let message = NodeRequest::Admin { head, request: AdminRequest::Ping };
    let request = tarpc::Request { context: tarpc::context::current(), id: 1, message };
    let mut bytes = BytesMut::from(&b"before"[..]);
    let error = Client::new(100).encode(ClientMessage::Request(request), &mut bytes).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    assert_eq!(&bytes[..], b"before");
}

proptest! {
    #[test]
    fn decoding_arbitrary_bytes_never_panics(
        bytes in prop::collection::vec(any::<u8>(), 0..300),
        seconds in any::<u64>(), nanos in any::<u32>(),
    ) {
        let mut raw = BytesMut::from(&bytes[..]);
        drop(Server::new(1_024).decode(&mut raw));
        drop(Client::new(1_024).decode(&mut BytesMut::from(&bytes[..])));
        drop(Server::new(1_024).decode(&mut request_bytes(seconds, nanos, &bytes)));
        drop(Server::new(1_024).decode(&mut framed(&bytes)));
        drop(Client::new(1_024).decode(&mut framed(&bytes)));
    }

    /// Inserts length fields of up to 2^64-1 at various positions of a message.
    #[test]
    fn huge_length_fields_do_not_crash_the_decoder(claim in prop::sample::select(vec![1_u64 << 32, 1 << 40, u64::MAX]), at in 0_usize..40) {
        let body = request_bytes(5, 0, &ping()).split_off(HEADER);
        let (before, after) = body.split_at(at.min(body.len() - 1));
        let claim = postcard::to_stdvec(&claim).unwrap();
        let hostile = [before, &claim, after].concat();
        drop(Server::new(1_024).decode(&mut framed(&hostile)));
    }
}
