//! Replies, and their encoding in RESP2 and RESP3.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::number::{format_double, saturating_i64};
use crate::cache::op::{Bytes, VALUE_MAX};
use crate::cache::stream::Refusal;
use crate::{Code, Effect, Fault};

/// The version of the protocol on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Version {
    /// The default, until the client sends `HELLO 3`.
    #[default]
    Resp2,
    /// The version that has separate types for nulls, maps, sets and pushes.
    Resp3,
}

/// The answer to a command.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reply {
    /// The status `OK`.
    Ok,
    /// Another status.
    Status(Cow<'static, str>),
    /// An error, beginning with its code.
    Error(String),
    /// A number.
    Integer(i64),
    /// A bulk string.
    Bulk(Bytes),
    /// Human-readable text.
    Text(String),
    /// A missing value.
    Nil,
    /// A missing array.
    NilArray,
    /// A list.
    Array(Vec<Self>),
    /// A map, as alternating names and values.
    Map(Vec<Self>),
    /// A list without an order.
    Set(Vec<Self>),
    /// A message for a subscriber.
    Push(Vec<Self>),
    /// A list of pairs, as alternating elements. RESP3 sends each pair as a list.
    Pairs(Vec<Self>),
    /// A floating-point number, which RESP2 sends as a bulk string.
    Double(Double),
    /// A truth value, which RESP2 sends as 1 or 0.
    Boolean(bool),
    /// An integer of any size, which RESP2 sends as a bulk string.
    BigNumber(String),
}

/// A floating-point number that compares by its bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Double(u64);

impl Double {
    /// Wraps a number.
    pub const fn new(number: f64) -> Self {
        Self(number.to_bits())
    }

    /// Returns the number.
    pub const fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl Reply {
    /// The `OK` status.
    pub const OK: Self = Self::Ok;

    /// Returns whether the reply has a value or an element, rather than only numbers and statuses.
    pub(crate) fn has_data(&self) -> bool {
        if let Self::Array(all) | Self::Map(all) | Self::Set(all) | Self::Pairs(all) = self {
            return all.iter().any(Self::has_data);
        }
        matches!(self, Self::Bulk(_))
    }

    /// Creates a status other than `OK`.
    pub const fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text))
    }

    /// Creates an error with the generic code `ERR`, for a command that Redis would reject too.
    pub fn error(text: impl AsRef<str>) -> Self {
        Self::Error(format!("ERR {}", text.as_ref()))
    }

    /// Creates the error for a command that Redis would have run, but dsync does not.
    ///
    /// It has a code of its own, because phpredis returns `false` for `ERR` instead of throwing,
    /// and Laravel takes that for success.
    pub fn refusal(text: impl AsRef<str>) -> Self {
        Self::Error(format!("REFUSED {}", text.as_ref()))
    }

    /// Returns the text of a [refusal](Self::refusal), or `None` for any other reply.
    pub(crate) fn refusal_text(&self) -> Option<&str> {
        let Self::Error(line) = self else { return None };
        line.strip_prefix("REFUSED ")
    }

    /// Returns whether the reply is an [error](Self::error) or a [refusal](Self::refusal), rather
    /// than one about the caller's rights or the state of the cache.
    pub fn rejects_command(&self) -> bool {
        let Self::Error(line) = self else { return false };
        matches!(line.split_once(' '), Some(("ERR" | "REFUSED", _)))
    }

    /// Creates a bulk string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().into())
    }

    /// Creates an integer reply from a length or a count.
    pub fn count(number: impl TryInto<i64>) -> Self {
        Self::Integer(saturating_i64(number))
    }

    /// Creates a bulk string, or nil if there is no value.
    pub fn value(value: Option<Bytes>) -> Self {
        value.map_or(Self::Nil, Self::Bulk)
    }

    /// Creates a map with string keys.
    pub fn map<'a>(pairs: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        Self::Map(pairs.into_iter().flat_map(|(name, value)| [Self::bulk(name), value]).collect())
    }

    /// Creates a floating-point number.
    pub const fn double(number: f64) -> Self {
        Self::Double(Double::new(number))
    }

    pub(crate) fn wrong_type() -> Self {
        Self::Error("WRONGTYPE Operation against a key holding the wrong kind of value".to_owned())
    }

    pub(crate) fn syntax_error() -> Self {
        Self::error("syntax error")
    }

    pub(crate) fn not_an_integer() -> Self {
        Self::error("value is not an integer or out of range")
    }

    pub(crate) fn overflow_error() -> Self {
        Self::error("increment or decrement would overflow")
    }

    pub(crate) fn arity_error(command: &str) -> Self {
        Self::error(format!("wrong number of arguments for '{command}' command"))
    }

    pub(crate) fn unknown_subcommand(command: &str, given: &[u8]) -> Self {
        Self::error(format!(
            "unknown subcommand '{}'. Try {command} HELP.",
            argument_excerpt(given)
        ))
    }

    pub(crate) fn value_too_long(bytes: usize) -> Self {
        Self::refusal(format!("value is {bytes} bytes long: at most {VALUE_MAX} are allowed"))
    }

    /// Appends the encoded reply to `out`, except for the elements of a list. Those are returned,
    /// so that the caller can send a long list in parts.
    pub fn write_head(&self, version: Version, out: &mut Vec<u8>) -> &[Self] {
        let is_new = version == Version::Resp3;
        match self {
            Self::Ok => out.extend_from_slice(b"+OK\r\n"),
            Self::Status(text) => write_line(b'+', text, out),
            Self::Error(text) => write_line(b'-', text, out),
            Self::Integer(number) => write_header(b':', *number, out),
            Self::Bulk(bytes) => write_string(b'$', bytes.as_slice(), out),
            Self::Text(text) if is_new => write_string(b'=', format!("txt:{text}").as_bytes(), out),
            Self::Text(text) => write_string(b'$', text.as_bytes(), out),
            Self::Nil | Self::NilArray if is_new => out.extend_from_slice(b"_\r\n"),
            Self::Nil => write_header(b'$', -1, out),
            Self::NilArray => write_header(b'*', -1, out),
            Self::Map(all) if is_new => return write_list_header(b'%', all.len() / 2, all, out),
            Self::Set(all) if is_new => return write_list_header(b'~', all.len(), all, out),
            Self::Push(all) if is_new => return write_list_header(b'>', all.len(), all, out),
            Self::Double(number) if is_new => write_line(b',', &format_double(number.get()), out),
            Self::Double(number) => write_string(b'$', format_double(number.get()).as_bytes(), out),
            Self::Boolean(is) if is_new => write_line(b'#', if *is { "t" } else { "f" }, out),
            Self::Boolean(is) => write_header(b':', (*is).into(), out),
            Self::BigNumber(digits) if is_new => write_line(b'(', digits, out),
            Self::BigNumber(digits) => write_string(b'$', digits.as_bytes(), out),
            Self::Pairs(all) if is_new => {
                write_header(b'*', saturating_i64(all.len().div_ceil(2)), out);
                for pair in all.chunks(2) {
                    write_header(b'*', saturating_i64(pair.len()), out);
                    for element in pair {
                        element.write(version, out);
                    }
                }
            }
            Self::Array(all)
            | Self::Map(all)
            | Self::Set(all)
            | Self::Push(all)
            | Self::Pairs(all) => {
                return write_list_header(b'*', all.len(), all, out);
            }
        }
        &[]
    }

    /// Returns the approximate memory used by the reply, in bytes.
    pub fn bytes(&self) -> usize {
        self.size_with(size_of::<Self>())
    }

    /// Returns the approximate size of the reply on the wire, in bytes.
    pub fn size(&self) -> usize {
        self.size_with(8)
    }

    fn size_with(&self, overhead: usize) -> usize {
        overhead
            + match self {
                Self::Ok
                | Self::Integer(_)
                | Self::Nil
                | Self::NilArray
                | Self::Double(_)
                | Self::Boolean(_) => 0,
                Self::Status(text) => text.len(),
                Self::Error(text) | Self::Text(text) | Self::BigNumber(text) => text.len(),
                Self::Bulk(bytes) => bytes.as_slice().len(),
                Self::Array(all)
                | Self::Map(all)
                | Self::Set(all)
                | Self::Push(all)
                | Self::Pairs(all) => all.iter().map(|element| element.size_with(overhead)).sum(),
            }
    }

    /// Appends the whole encoded reply to `out`.
    pub fn write(&self, version: Version, out: &mut Vec<u8>) {
        for element in self.write_head(version, out) {
            element.write(version, out);
        }
    }
}

/// Combines the replies to the parts of a long command that was split.
#[derive(Debug, Default)]
pub struct ReplyCombiner {
    sum: Option<Reply>,
    differ: bool,
}

impl ReplyCombiner {
    /// Adds the reply to the next part.
    pub fn add(&mut self, next: Reply) {
        self.differ |= self.sum.as_ref().is_some_and(|sum| *sum != next);
        self.sum = Some(match (self.sum.take(), next) {
            (Some(Reply::Integer(sum)), Reply::Integer(more)) => {
                Reply::Integer(sum.saturating_add(more))
            }
            (Some(error @ Reply::Error(_)), _) => error,
            (_, next) => next,
        });
    }

    /// Returns the reply to the whole command. If only some parts failed, the error reports an
    /// unknown outcome instead of claiming that nothing was done.
    pub fn reply(self) -> Reply {
        match self.sum {
            Some(Reply::Error(why)) if self.differ => {
                Failure::Unknown(why).mark_partially_applied().reply()
            }
            sum => sum.unwrap_or(Reply::Nil),
        }
    }
}

/// Returns the first 128 bytes of a client's argument as text, for use in an error message.
pub(crate) fn argument_excerpt(word: &[u8]) -> String {
    String::from_utf8_lossy(word.get(..128).unwrap_or(word)).into_owned()
}

/// Writes a status or error line. Line breaks become spaces, because an error may quote client
/// input.
fn write_line(kind: u8, text: &str, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(text.bytes().map(|byte| if b"\r\n".contains(&byte) { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

fn write_header(kind: u8, number: i64, out: &mut Vec<u8>) {
    out.push(kind);
    if number < 0 {
        out.push(b'-');
    }
    let begin = out.len();
    let mut rest = number.unsigned_abs();
    loop {
        out.push(b'0' + u8::try_from(rest % 10).unwrap_or(0));
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    out.split_at_mut(begin).1.reverse();
    out.extend_from_slice(b"\r\n");
}

fn write_string(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    write_header(kind, saturating_i64(bytes.len()), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn write_list_header<'a>(
    kind: u8,
    length: usize,
    all: &'a [Reply],
    out: &mut Vec<u8>,
) -> &'a [Reply] {
    write_header(kind, saturating_i64(length), out);
    all
}

/// Why the cache did not execute a step. Libraries use the error code to decide whether to retry.
/// No code is `ERR`: see [`Reply::refusal`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Nothing was done, and another try may succeed.
    Unavailable(String),
    /// Nothing was done, because the node currently has no memory for the reply.
    OutOfMemory,
    /// Nothing was done, because the client's pending replies would exceed this many bytes.
    TooLong(usize),
    /// The step may have been executed.
    Unknown(String),
    /// Nothing was done: the store has no room, for this reason.
    Full(String),
    /// Nothing was done, because the token does not permit access to this key.
    Denied(String),
    /// Nothing was done, and a retry will not help.
    Refused(String),
}

impl From<crate::protocol::error::CausedFault> for Failure {
    fn from(fault: crate::protocol::error::CausedFault) -> Self {
        Fault::from(fault).into()
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        if fault.effect != Effect::None {
            Self::Unknown(fault.message)
        } else if fault.code == Code::Denied {
            Self::Denied(fault.message)
        } else if fault.code == Code::LimitReached {
            Self::Full(fault.message)
        } else if fault.retryable || fault.code == Code::Unavailable {
            Self::Unavailable(fault.message)
        } else {
            let hint = fault.hint.map_or_default(|hint| format!(" ({hint})"));
            Self::Refused(format!("{}{hint}", fault.message))
        }
    }
}

/// Redis' own words for a full cache, which some libraries look for.
const MAXMEMORY: &str = "used memory > 'maxmemory'.";

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let full = |why: &str| Self::Full(why.to_owned());
        match refusal {
            Refusal::Full { .. } => full(&format!(
                "{MAXMEMORY} The policy is to evict nothing: see `dsctl cache policy`"
            )),
            Refusal::NoRoom(_)
            | Refusal::PinsFull
            | Refusal::LastingFull
            | Refusal::ExemptFull(_) => {
                full(&format!("{MAXMEMORY} {}", crate::cache::eviction::FULL_OF_DATA))
            }
            Refusal::NodesFull => full(
                "the disks or the memory of the nodes are nearly full: run `dsctl doctor cluster health`",
            ),
            Refusal::TooManyRequests | Refusal::Expired => Self::OutOfMemory,
            Refusal::RepliesTooLong => Self::TooLong(crate::cache::keyspace::REPLIES_MAX),
            Refusal::Aborted(why) => Self::Refused(format!("command not executed: {why}")),
            Refusal::Denied(why) => Self::Denied(why),
            Refusal::ScriptFlushes => Self::Denied("flushing requires an admin token".to_owned()),
        }
    }
}

impl Failure {
    /// Returns the error reply for the client.
    pub fn reply(&self) -> Reply {
        Reply::Error(self.text())
    }

    /// Converts this to an unknown outcome, for a command that may have changed some of its other
    /// keys.
    #[must_use]
    pub fn mark_partially_applied(self) -> Self {
        let why = if let Self::Unknown(why) = self { why } else { self.text() };
        Self::Unknown(format!("the command may have been applied to some of the keys: {why}"))
    }

    /// Adapts this failure to a read, which has no effect, so that an unknown outcome becomes
    /// `Unavailable`.
    #[must_use]
    pub fn for_read_command(self) -> Self {
        if let Self::Unknown(why) = self { Self::Unavailable(why) } else { self }
    }

    /// Returns whether the cache is not answering, so that further steps would wait in vain.
    pub const fn is_outage(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Unknown(_))
    }

    fn text(&self) -> String {
        match self {
            Self::Unavailable(why) => format!("MASTERDOWN {why}"),
            Self::OutOfMemory => {
                "TRYAGAIN the node has no memory for this command: nothing was done".to_owned()
            }
            Self::TooLong(most) => {
                format!(
                    "REFUSED command not executed: the replies are too long, at most {most} bytes are allowed"
                )
            }
            Self::Unknown(why) => format!("UNCERTAIN outcome unknown: {why}"),
            Self::Full(why) => format!("OOM command not allowed when {why}"),
            Self::Denied(why) => format!("NOPERM {why}"),
            Self::Refused(why) => format!("REFUSED {why}"),
        }
    }
}
