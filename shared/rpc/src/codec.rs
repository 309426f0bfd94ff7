//! Encoding of messages. A frame is the length of its body (four bytes, big-endian), the CRC-32C of
//! its body (four bytes), and the body in postcard format.
//!
//! A reply may be followed in its frame by [`ReplyFields`], which carry the cause of an error.
//!
//! Both directions have a limit:
//! - A request that is too large fails only for its caller, before anything is sent.
//! - A reply that is too large is replaced by a [`CausedFault`], and the connection stays open.
//! - A frame that announces a larger size is an error before any of it is stored, and so is a frame
//!   that cannot be decoded. But if at least its envelope can be decoded, only this request gets an
//!   error: it may be a new request of a later version.
//!
//! A frame with a wrong checksum is never decoded, and closes the connection. Corrupted bytes often
//! still decode to a different message, Raft trusts the messages of other nodes, and the 16-bit
//! checksum of TCP is too weak.
//!
//! `tokio-serde` would copy each message, and cannot handle messages that are too large or invalid.
//!
//! Deadlines are limited *before* tarpc's own types see them: `Instant::now() + u64::MAX seconds`
//! panics, and so does a timer of more than two years.

use std::borrow::Cow;
use std::io;
use std::marker::PhantomData;

use bytes::{Buf, BufMut, BytesMut};
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use postcard::ser_flavors::Flavor;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tarpc::{ClientMessage, Response, ServerError};
use tokio_util::codec::{Decoder, Encoder};

mod reply;
mod size;

pub use self::reply::Reply;
pub use self::size::Size;
use crate::api::ReplyFields;
use crate::transport::time_slice::consume_coop_budget_for_bytes;

/// Maximum frame size from and to clients.
pub const FRAME_MAX_CLIENT: usize = 1024 * 1024;
/// Maximum frame size between nodes.
pub const FRAME_MAX_PEER: usize = 16 * 1024 * 1024;
/// The size from which a message counts as long, so that the receiver may reserve memory before
/// reading it.
pub const LONG: usize = 64 * 1024;
/// Maximum number of names and other strings in a request. Even a full batch of jobs with the
/// shortest possible headers stays below this limit.
pub(crate) const TEXTS_MAX: usize = 400_000;
/// Maximum timeout of a request in seconds. Longer timeouts are reduced to this value.
pub const DEADLINE_MAX_S: u64 = 600;
/// Minimum timeout in nanoseconds, so that a handler can still return an answer that is ready.
pub const DEADLINE_MIN_NS: u32 = 10_000_000;

/// The result of decoding incoming bytes.
#[derive(Debug)]
pub enum Inbound<In, Out> {
    /// A complete message was decoded.
    Message(In),
    /// A reply to send immediately, such as the error for a request that cannot be decoded.
    Answer(Out),
    /// A message of more than [`LONG`] bytes has started to arrive. Contains the number of missing
    /// bytes. Nothing was taken from the buffer.
    Long(usize),
}

/// The codec of the connecting side: sends requests, receives replies.
#[derive(Debug)]
pub struct ClientCodec<Req, Resp> {
    frame_max: usize,
    kinds: PhantomData<fn(Req) -> Resp>,
}

/// The codec of the accepting side: receives requests, sends replies.
#[derive(Debug)]
pub struct ServerCodec<Req, Resp> {
    frame_max: usize,
    /// True if the current long message was already reported.
    reported: bool,
    kinds: PhantomData<fn(Req) -> Resp>,
}

impl<Req, Resp> ClientCodec<Req, Resp> {
    /// Creates a codec for frames of up to `frame_max` bytes.
    pub const fn new(frame_max: usize) -> Self {
        Self { frame_max, kinds: PhantomData }
    }
}

impl<Req, Resp> ServerCodec<Req, Resp> {
    /// Creates a codec for frames of up to `frame_max` bytes.
    pub const fn new(frame_max: usize) -> Self {
        Self { frame_max, reported: false, kinds: PhantomData }
    }
}

impl<Req: Serialize, Resp> Encoder<ClientMessage<Req>> for ClientCodec<Req, Resp> {
    type Error = io::Error;
    fn encode(&mut self, item: ClientMessage<Req>, to: &mut BytesMut) -> io::Result<()> {
        write_frame(&item, self.frame_max, to).map_err(|error| match error {
            PutError::TooLarge(size) => io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("the request has {size} bytes, the limit is {}", self.frame_max),
            ),
            PutError::Codec(error) => {
                invalid_data(format!("the request cannot be encoded: {error}"))
            }
        })
    }
}

impl<Req, Resp: DeserializeOwned + Reply> Decoder for ClientCodec<Req, Resp> {
    type Item = Inbound<Response<Resp>, ClientMessage<Req>>;
    type Error = io::Error;
    fn decode(&mut self, from: &mut BytesMut) -> io::Result<Option<Self::Item>> {
        let Some(frame) = next_frame(from, self.frame_max)? else { return Ok(None) };
        let decoded = verified_body(from, &frame).and_then(decode_response);
        from.advance(HEADER + frame.length);
        decoded.map(|message| Some(Inbound::Message(message)))
    }
}

impl<Req, Resp: Reply> Encoder<Response<Resp>> for ServerCodec<Req, Resp> {
    type Error = io::Error;
    fn encode(&mut self, mut item: Response<Resp>, to: &mut BytesMut) -> io::Result<()> {
        let mut fields = reply_fields_mut(&mut item).map_or_default(std::mem::take);
        fields.cause = reply_fault_mut(&mut item).and_then(|fault| fault.cause.take());
        let written = if fields == ReplyFields::default() {
            write_frame(&item, self.frame_max, to)
        } else {
            write_frame(&(&item, fields), self.frame_max, to)
        };
        let fault = match written {
            Ok(()) => return Ok(()),
            Err(PutError::TooLarge(size)) => CausedFault {
                effect: Effect::Done,
                ..CausedFault::new(
                    Code::LimitReached,
                    format!("the reply has {size} bytes, the limit is {}", self.frame_max),
                )
                .hint("request fewer results: use a smaller limit or a longer prefix")
            },
            Err(PutError::Codec(error)) => {
                CausedFault::new(Code::Internal, format!("the reply cannot be encoded: {error}"))
            }
        };
        let message = item.message.map(|reply| reply.with_fault(fault));
        let smaller = Response { request_id: item.request_id, message };
        write_frame(&smaller, self.frame_max, to)
            .map_err(|_| invalid_data("the error reply cannot be encoded".to_owned()))
    }
}

impl<Req: DeserializeOwned, Resp> Decoder for ServerCodec<Req, Resp> {
    type Item = Inbound<ClientMessage<Req>, Response<Resp>>;
    type Error = io::Error;
    fn decode(&mut self, from: &mut BytesMut) -> io::Result<Option<Self::Item>> {
        let Some(frame) = next_frame(from, self.frame_max)? else {
            let long = announced_length(from).filter(|length| *length > LONG && !self.reported);
            self.reported |= long.is_some();
            return Ok(long.map(|length| Inbound::Long(HEADER + length - from.len())));
        };
        self.reported = false;
        let decoded = verified_body(from, &frame).and_then(decode_request);
        from.advance(HEADER + frame.length);
        decoded.map(Some)
    }
}

/// Size of the length field.
const LENGTH: usize = 4;
/// Initial capacity for a frame.
const INITIAL_CAPACITY: usize = 8 * 1024;
/// Size of the header: length and checksum.
const HEADER: usize = LENGTH + 4;

/// The header of a frame.
struct Frame {
    length: usize,
    checksum: u32,
}

fn invalid_data(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Returns the body length that the next frame in `from` announces.
fn announced_length(from: &BytesMut) -> Option<usize> {
    let length = u32::from_be_bytes(*from.first_chunk::<LENGTH>()?);
    Some(usize::try_from(length).unwrap_or(usize::MAX))
}

/// Returns the header of the next frame once the whole frame has arrived. An oversized length is
/// rejected without waiting for the body.
fn next_frame(from: &mut BytesMut, max: usize) -> io::Result<Option<Frame>> {
    let Some(length) = announced_length(from) else { return Ok(None) };
    let checksum = from.get(LENGTH..).and_then(<[u8]>::first_chunk);
    let checksum = checksum.map(|bytes| u32::from_be_bytes(*bytes));
    if length > max {
        return Err(invalid_data(format!("a frame announces {length} bytes, the limit is {max}")));
    }
    match checksum {
        Some(checksum) if from.len() >= HEADER + length => Ok(Some(Frame { length, checksum })),
        _ => {
            // The announced length may be wrong, so the buffer grows only with the received data.
            from.reserve((HEADER + length - from.len()).min(from.len().max(INITIAL_CAPACITY)));
            Ok(None)
        }
    }
}

/// Returns the body of a frame after verifying its checksum.
fn verified_body<'a>(from: &'a BytesMut, frame: &Frame) -> io::Result<&'a [u8]> {
    let body = from.get(HEADER..HEADER + frame.length);
    let body = body.ok_or_else(|| invalid_data("a frame is truncated".to_owned()))?;
    consume_coop_budget_for_bytes(body.len());
    if crc32c::crc32c(body) == frame.checksum {
        Ok(body)
    } else {
        Err(invalid_data(
            "a frame was corrupted on its way: its checksum does not match".to_owned(),
        ))
    }
}

/// Decodes a value that must use all bytes.
fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    reject_trailing_bytes(postcard::take_from_bytes(bytes))
}

fn reject_trailing_bytes<T>(decoded: postcard::Result<(T, &[u8])>) -> io::Result<T> {
    match decoded {
        Ok((value, [])) => Ok(value),
        Err(postcard::Error::SerializeBufferFull) => {
            Err(invalid_data(format!("the message contains more than {TEXTS_MAX} strings")))
        }
        Ok((_, rest)) => Err(invalid_data(format!("a frame has {} extra bytes", rest.len()))),
        Err(error) => Err(undecodable_frame_error(&error)),
    }
}

fn undecodable_frame_error(error: &postcard::Error) -> io::Error {
    invalid_data(format!("a frame cannot be decoded: {error}"))
}

/// Decodes a reply and its optional fields. If the reply is an error, also restores its cause.
fn decode_response<Resp: DeserializeOwned + Reply>(bytes: &[u8]) -> io::Result<Response<Resp>> {
    let (mut response, rest) =
        postcard::take_from_bytes(bytes).map_err(|error| undecodable_frame_error(&error))?;
    let mut fields = if rest.is_empty() { ReplyFields::default() } else { decode_exact(rest)? };
    if let Some(fault) = reply_fault_mut(&mut response) {
        fault.cause = fields.cause.take();
    }
    if let Some(place) = reply_fields_mut(&mut response) {
        *place = fields;
    }
    Ok(response)
}

fn reply_fields_mut<Resp: Reply>(response: &mut Response<Resp>) -> Option<&mut ReplyFields> {
    response.message.as_mut().ok()?.fields_mut()
}

fn reply_fault_mut<Resp: Reply>(response: &mut Response<Resp>) -> Option<&mut CausedFault> {
    response.message.as_mut().ok()?.fault_mut()
}

/// Decodes a request and limits its deadline; for an unknown request, decodes at least its id.
fn decode_request<Req: DeserializeOwned, Resp>(
    bytes: &[u8],
) -> io::Result<Inbound<ClientMessage<Req>, Response<Resp>>> {
    let bytes = clamp_deadline(bytes);
    reject_trailing_bytes(size::decode(&bytes, TEXTS_MAX)).map(Inbound::Message).or_else(|error| {
        let Ok((Envelope::Request { id, .. }, _)) = postcard::take_from_bytes(&bytes) else {
            return Err(error);
        };
        let detail = format!("this node cannot read the request: {error}");
        let refused = ServerError::new(io::ErrorKind::InvalidData, detail);
        Ok(Inbound::Answer(Response { request_id: id, message: Err(refused) }))
    })
}

/// The part of [`ClientMessage`] before its payload.
#[derive(Deserialize)]
enum Envelope {
    Request {
        #[expect(dead_code, reason = "only its place counts")]
        context: tarpc::context::Context,
        id: u64,
    },
}

/// Limits the deadline of a message. A request starts with variant 0 and the seconds and
/// nanoseconds until its deadline; other messages are unchanged.
fn clamp_deadline(bytes: &[u8]) -> Cow<'_, [u8]> {
    let Ok(((0_u32, seconds, nanos), rest)) = postcard::take_from_bytes::<(u32, u64, u32)>(bytes)
    else {
        return Cow::Borrowed(bytes);
    };
    let clamped: (u64, u32) = if seconds > DEADLINE_MAX_S {
        (DEADLINE_MAX_S, 0)
    } else if seconds == 0 && nanos < DEADLINE_MIN_NS {
        (0, DEADLINE_MIN_NS)
    } else {
        return Cow::Borrowed(bytes);
    };
    match postcard::to_extend(&(0_u32, clamped), Vec::with_capacity(bytes.len() + 8)) {
        Ok(mut head) => {
            head.extend_from_slice(rest);
            Cow::Owned(head)
        }
        Err(_) => Cow::Borrowed(&[]),
    }
}

enum PutError {
    TooLarge(usize),
    Codec(postcard::Error),
}

/// Appends a frame with `item`; if this fails, `to` is unchanged.
fn write_frame<T: Serialize>(item: &T, max: usize, to: &mut BytesMut) -> Result<(), PutError> {
    let start = to.len();
    to.put_bytes(0, HEADER);
    let error = match postcard::serialize_with_flavor(item, Into { to, size: 0, max }) {
        Ok(size) if size <= max => {
            consume_coop_budget_for_bytes(size);
            if let Some((header, body)) =
                to.get_mut(start..).and_then(<[u8]>::split_first_chunk_mut::<HEADER>)
            {
                let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
                let whole = u64::from(length) << 32 | u64::from(crc32c::crc32c(body));
                *header = whole.to_be_bytes();
            }
            return Ok(());
        }
        Ok(size) => PutError::TooLarge(size),
        Err(error) => PutError::Codec(error),
    };
    to.truncate(start);
    Err(error)
}

/// A serializer output that writes to a buffer. Beyond `max` it only counts bytes, so that the
/// error can report the full size.
struct Into<'a> {
    to: &'a mut BytesMut,
    size: usize,
    max: usize,
}

impl Flavor for Into<'_> {
    type Output = usize;

    // This method is not inlined, because its code would be duplicated for every field of every
    // message.
    #[inline(never)]
    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        self.size = self.size.saturating_add(data.len());
        if self.size <= self.max {
            self.to.extend_from_slice(data);
        }
        Ok(())
    }

    fn try_push(&mut self, data: u8) -> postcard::Result<()> {
        self.try_extend(&[data])
    }

    fn finalize(self) -> postcard::Result<usize> {
        Ok(self.size)
    }
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
