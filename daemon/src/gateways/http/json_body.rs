//! A response body that streams a JSON document.
//!
//! JSON escaping can expand one byte to six. To limit memory use, long strings are kept unescaped
//! and are escaped chunk by chunk as the client reads the response.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use serde_json::Value;

/// Maximum number of bytes of a string that are escaped in one chunk.
const CHUNK_BYTES: usize = 16 * 1024;

enum Part {
    Json(Vec<u8>),
    /// The unescaped contents of a string, and the offset of the first unsent byte.
    Text(String, usize),
}

/// A JSON response body whose long strings are escaped lazily.
#[derive(Default)]
pub(super) struct JsonBody {
    parts: VecDeque<Part>,
    /// Serialized JSON that follows `parts`.
    tail: Vec<u8>,
    /// The serialized length of the unsent data in `parts`, in bytes.
    length: usize,
}

impl JsonBody {
    pub(super) fn from_value(document: Value) -> Self {
        let mut body = Self { tail: Vec::with_capacity(512), ..Self::default() };
        body.add(document);
        body
    }

    /// Appends text that is already serialized as JSON.
    pub(super) fn add_raw(&mut self, json: &str) {
        self.tail.extend(json.as_bytes());
    }

    /// Appends a value.
    pub(super) fn add(&mut self, value: Value) {
        match value {
            Value::String(text) => self.add_text(text),
            Value::Array(items) => {
                self.add_raw("[");
                for (at, item) in items.into_iter().enumerate() {
                    self.add_raw(if at > 0 { "," } else { "" });
                    self.add(item);
                }
                self.add_raw("]");
            }
            Value::Object(fields) => {
                self.add_raw("{");
                for (at, (name, field)) in fields.into_iter().enumerate() {
                    self.add_raw(if at > 0 { "," } else { "" });
                    self.add_text(name);
                    self.add_raw(":");
                    self.add(field);
                }
                self.add_raw("}");
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {
                serde_json::to_writer(&mut self.tail, &value).unwrap_or_default();
            }
        }
    }

    fn add_text(&mut self, text: String) {
        let length: usize = text.bytes().map(escaped_length).fold(0, usize::wrapping_add);
        if text.len() <= CHUNK_BYTES && length <= text.len() * 3 / 2 + 128 {
            return serde_json::to_writer(&mut self.tail, &text).unwrap_or_default();
        }
        self.add_raw("\"");
        self.length += self.tail.len() + length;
        self.parts.extend([Part::Json(std::mem::take(&mut self.tail)), Part::Text(text, 0)]);
        self.add_raw("\"");
    }

    /// Returns the number of bytes that have not been sent yet.
    fn remaining_bytes(&self) -> usize {
        self.length + self.tail.len()
    }

    fn next_chunk(&mut self) -> Option<Bytes> {
        let Some(part) = self.parts.pop_front() else {
            return (!self.tail.is_empty()).then(|| std::mem::take(&mut self.tail).into());
        };
        let piece = match part {
            Part::Json(json) => Bytes::from(json),
            Part::Text(text, begin) => {
                let end = text.floor_char_boundary(begin + CHUNK_BYTES);
                let quoted = Bytes::from(serde_json::to_vec(text.get(begin..end)?).ok()?);
                if end < text.len() {
                    self.parts.push_front(Part::Text(text, end));
                }
                quoted.slice(1..quoted.len() - 1)
            }
        };
        self.length -= piece.len();
        Some(piece)
    }
}

const fn escaped_length(byte: u8) -> usize {
    match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        0..0x20 => 6,
        _ => 1,
    }
}

impl hyper::body::Body for JsonBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.next_chunk().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining_bytes() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(u64::try_from(self.remaining_bytes()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn streamed_body_equals_plain_json_and_has_the_announced_length() {
        let every: String = (0..=0x7f_u8).map(char::from).chain("é€𝄞".chars()).collect();
        let long = every.repeat(300);
        let zeros = "\0".repeat(100);
        let document =
            json!({"a": [1, -2.5, null, true, [], {}, "", every], &zeros: [zeros, long]});
        let mut body = JsonBody::from_value(document.clone());
        let announced = body.remaining_bytes();
        let pieces: Vec<_> = std::iter::from_fn(|| body.next_chunk()).collect();
        assert!(pieces.len() > 5 && pieces.iter().all(|piece| piece.len() <= 6 * CHUNK_BYTES));
        assert_eq!(pieces.concat(), document.to_string().as_bytes());
        assert_eq!(pieces.concat().len(), announced);
    }
}
