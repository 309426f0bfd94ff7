//! A JSON document as the body of a response.
//!
//! An escape takes up to six bytes for one. So long texts stay as they are until the client has read what comes before
//! them, and are escaped piece by piece.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use serde_json::Value;

/// The length of text that is escaped at once.
const PIECE: usize = 16 * 1024;

enum Part {
    Json(Vec<u8>),
    /// The inside of a string, from this position on.
    Text(String, usize),
}

/// The body.
#[derive(Default)]
pub(super) struct JsonBody {
    parts: VecDeque<Part>,
    /// What follows them.
    last: Vec<u8>,
    /// The length of the parts, as JSON.
    length: usize,
}

impl JsonBody {
    pub(super) fn of(document: Value) -> Self {
        let mut body = Self { last: Vec::with_capacity(512), ..Self::default() };
        body.add(document);
        body
    }

    /// Appends text that is JSON already.
    pub(super) fn add_raw(&mut self, json: &str) {
        self.last.extend(json.as_bytes());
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
                serde_json::to_writer(&mut self.last, &value).unwrap_or_default();
            }
        }
    }

    fn add_text(&mut self, text: String) {
        let length: usize = text.bytes().map(escaped_length).fold(0, usize::wrapping_add);
        if text.len() <= PIECE && length <= text.len() * 3 / 2 + 128 {
            return serde_json::to_writer(&mut self.last, &text).unwrap_or_default();
        }
        self.add_raw("\"");
        self.length += self.last.len() + length;
        self.parts.extend([Part::Json(std::mem::take(&mut self.last)), Part::Text(text, 0)]);
        self.add_raw("\"");
    }

    /// The bytes that are still to come.
    fn left(&self) -> usize {
        self.length + self.last.len()
    }

    fn next_piece(&mut self) -> Option<Bytes> {
        let Some(part) = self.parts.pop_front() else {
            return (!self.last.is_empty()).then(|| std::mem::take(&mut self.last).into());
        };
        let piece = match part {
            Part::Json(json) => Bytes::from(json),
            Part::Text(text, begin) => {
                let end = (0..=text.len().min(begin + PIECE))
                    .rev()
                    .find(|end| text.is_char_boundary(*end))?;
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
        Poll::Ready(self.next_piece().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.left() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(u64::try_from(self.left()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn it_is_the_usual_json_with_the_length_that_was_announced() {
        let every: String = (0..=0x7f_u8).map(char::from).chain("é€𝄞".chars()).collect();
        let (long, zeros) = (every.repeat(300), "\0".repeat(100));
        let document =
            json!({"a": [1, -2.5, null, true, [], {}, "", every], &zeros: [zeros, long]});
        let mut body = JsonBody::of(document.clone());
        let announced = body.left();
        let pieces: Vec<_> = std::iter::from_fn(|| body.next_piece()).collect();
        assert!(pieces.len() > 5 && pieces.iter().all(|piece| piece.len() <= 6 * PIECE));
        assert_eq!(pieces.concat(), document.to_string().as_bytes());
        assert_eq!(pieces.concat().len(), announced);
    }
}
