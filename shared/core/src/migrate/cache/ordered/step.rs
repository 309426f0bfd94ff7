//! What commands do to one key.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::number::{self, saturating_i64};
use super::script::ScriptCall;
use crate::cache::op::{Bytes, TTL_STORED_MAX_MS, VALUE_MAX};
use crate::resp::reply::Reply;

/// When a key expires after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum End {
    /// The expiry stays unchanged.
    Kept,
    /// The key never expires.
    Never,
    /// The key expires after this many milliseconds.
    In(i64),
    /// The key expires at this time, in milliseconds since 1970.
    At(i64),
}

impl End {
    /// Returns the time to live that this expiry sets, if any. It is 0 if the time has passed.
    pub(super) fn ttl_ms(self, now_ms: i64) -> Option<u64> {
        let ms = match self {
            Self::Kept | Self::Never => return None,
            Self::In(ms) => ms,
            Self::At(at) => at.saturating_sub(now_ms),
        };
        Some(u64::try_from(ms).unwrap_or(0).min(TTL_STORED_MAX_MS))
    }

    /// Returns the absolute expiry time, if the client has given one.
    const fn absolute_expiry_ms(self) -> Option<i64> {
        if let Self::At(at) = self { Some(at) } else { None }
    }
}

/// A condition on the value.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum When {
    /// No condition.
    Always,
    /// `NX`.
    Absent,
    /// `XX`.
    Present,
    /// `IFEQ`.
    Equal(Bytes),
    /// `IFNE`.
    Different(Bytes),
}

/// The form of the reply to a command that sets a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SetReply {
    /// The reply is `OK` if the value was set, and nil otherwise.
    Status,
    /// The reply is 1 if the value was set, and 0 otherwise.
    Number,
    /// The reply is the key's previous value.
    Previous,
}

/// A condition on the time to live. A key without one counts as having an infinite time to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum IfTtl {
    /// `NX`.
    None,
    /// `XX`.
    Some,
    /// `GT`.
    Shorter,
    /// `LT`.
    Longer,
}

/// The part of a command that applies to one key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Step {
    /// `GET`.
    Get,
    /// `EXISTS`.
    Exists,
    /// `STRLEN`.
    Length,
    /// `TYPE`.
    Type,
    /// `GETRANGE`.
    Range(i64, i64),
    /// `TTL` and `PTTL`. The number is the unit of the reply, in milliseconds.
    TimeLeft(i64),
    /// `EXPIRETIME` and `PEXPIRETIME`. The number is the unit of the reply, in milliseconds.
    EndTime(i64),
    /// `SET` and its older forms.
    Set(Bytes, When, End, SetReply),
    /// A write that is refused as too large, with its size in bytes. The value that it would have
    /// replaced is now stale, and is removed if it is evictable.
    TooLong(usize),
    /// `DEL` and `DELEX`.
    Delete(When),
    /// `GETDEL`.
    Take,
    /// `GETEX`.
    GetAndExpire(End),
    /// `INCRBY`.
    Add(i64),
    /// `INCRBYFLOAT`, with the bits of an `f64`.
    AddFloat(u64),
    /// `APPEND`.
    Append(Bytes),
    /// `SETRANGE`.
    Overwrite(usize, Bytes),
    /// `EXPIRE`.
    Expire(End, Vec<IfTtl>),
    /// `PERSIST`.
    Persist,
    /// `EVAL`.
    Script(ScriptCall),
}

/// How much the steps so far have modified a key. Each variant implies the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Written {
    #[default]
    Nothing,
    /// The value was changed, and keeps its tags.
    Edited,
    /// The value was set or deleted.
    Replaced,
}

/// The working copy of a key while steps are applied to it.
#[derive(Debug, Clone, Default)]
pub(super) struct Slot {
    pub(super) value: Option<Bytes>,
    pub(super) ttl_ms: Option<u64>,
    /// When the key expires, if a client has set an absolute time.
    pub(super) moment: Option<i64>,
    /// The current time, in milliseconds since 1970.
    pub(super) now_ms: i64,
    pub(super) written: Written,
    pub(super) has_new_end: bool,
    /// Whether the key was set on condition that it was missing, as a lock is.
    pub(super) is_taken: bool,
    /// The total size of all values that were computed, in bytes.
    pub(super) computed: usize,
}

impl Step {
    /// Returns whether this step never changes its key.
    pub const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Get
                | Self::Exists
                | Self::Length
                | Self::Type
                | Self::Range(..)
                | Self::TimeLeft(_)
                | Self::EndTime(_)
        )
    }

    /// Returns whether this step can store a value, and so can need more room.
    pub const fn may_store_value(&self) -> bool {
        if let Self::Script(call) = self {
            return call.meaning.may_store_value();
        }
        matches!(
            self,
            Self::Set(..)
                | Self::Add(_)
                | Self::AddFloat(_)
                | Self::Append(_)
                | Self::Overwrite(..)
        )
    }

    /// Returns whether this step only removes a value. A removal cannot make the cache stale, no
    /// matter how late it is applied.
    pub const fn is_removal(&self) -> bool {
        matches!(self, Self::Delete(When::Always) | Self::Take | Self::TooLong(_))
            || matches!(self, Self::Expire(End::In(..=0), conditions) if conditions.is_empty())
    }

    /// Returns whether the client expects this step to remove or replace any existing value.
    pub const fn replaces_or_removes_value(&self) -> bool {
        self.is_removal() || matches!(self, Self::Set(_, When::Always | When::Present, ..))
    }
}

impl SetReply {
    fn into_reply(self, is_set: bool, previous: Option<Bytes>) -> Reply {
        match self {
            Self::Status if is_set => Reply::OK,
            Self::Status => Reply::Nil,
            Self::Number => Reply::count(is_set),
            Self::Previous => Reply::value(previous),
        }
    }
}

impl Slot {
    /// Applies a step, and returns its reply. A step that fails changes nothing.
    pub(super) fn apply(&mut self, step: &Step) -> Result<Reply, Reply> {
        let previous = self.value.clone();
        Ok(match step {
            Step::Get => Reply::value(previous),
            Step::TooLong(bytes) => {
                let text = format!("value is {bytes} bytes long: at most {VALUE_MAX} are allowed");
                return Err(Reply::error(text));
            }
            Step::Exists => Reply::count(previous.is_some()),
            Step::Length => Reply::count(self.bytes().len()),
            Step::Type => Reply::status(if previous.is_some() { "string" } else { "none" }),
            Step::Range(from, to) => Reply::bulk(
                self.bytes()
                    .get(resolve_byte_range(self.bytes().len(), *from, *to))
                    .unwrap_or_default(),
            ),
            Step::TimeLeft(unit) => self.ttl_reply(*unit, self.ttl_ms.map(saturating_i64)),
            Step::EndTime(unit) => {
                let end =
                    |ttl| self.moment.unwrap_or(self.now_ms.saturating_add(saturating_i64(ttl)));
                self.ttl_reply(*unit, self.ttl_ms.map(end))
            }
            Step::Set(value, when, end, reply) => {
                let is_set = self.meets_condition(when);
                if is_set {
                    (self.value, self.written) = (Some(value.clone()), Written::Replaced);
                    self.is_taken = *when == When::Absent;
                    self.expire(*end);
                }
                reply.into_reply(is_set, previous)
            }
            Step::Delete(when) => Reply::count(self.meets_condition(when) && self.delete()),
            Step::Take => {
                self.delete();
                Reply::value(previous)
            }
            Step::GetAndExpire(end) => {
                self.expire(*end);
                Reply::value(previous)
            }
            Step::Add(by) => {
                let now = previous
                    .map_or(Ok(0), |value| number::parse_integer_argument(value.as_slice()))?;
                let sum = now.checked_add(*by).ok_or_else(Reply::overflow_error)?;
                self.store_edited_value(sum.to_string().into_bytes())?;
                Reply::Integer(sum)
            }
            Step::AddFloat(by) => {
                let now = previous
                    .map_or(Ok(0.0), |value| number::parse_float_argument(value.as_slice()))?;
                self.store_edited_value(
                    number::format_float_sum(now, f64::from_bits(*by))?.into_bytes(),
                )?;
                Reply::value(self.value.clone())
            }
            Step::Append(more) => self.append(more.as_slice())?,
            Step::Overwrite(at, part) => self.overwrite(*at, part.as_slice())?,
            Step::Expire(end, conditions) => {
                let ttl_ms = end.ttl_ms(self.now_ms).unwrap_or(u64::MAX);
                let holds =
                    conditions.iter().all(|condition| self.meets_ttl_condition(*condition, ttl_ms));
                Reply::count(holds && self.expire(*end))
            }
            Step::Persist => Reply::count(self.ttl_ms.is_some() && self.expire(End::Never)),
            Step::Script(call) => {
                let mut trial = self.clone();
                let reply = call.run(&mut trial)?;
                *self = trial;
                reply
            }
        })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.value.as_ref().map_or(&[], Bytes::as_slice)
    }

    fn meets_condition(&self, when: &When) -> bool {
        match when {
            When::Always => true,
            When::Absent => self.value.is_none(),
            When::Present => self.value.is_some(),
            When::Equal(value) => self.value.as_ref() == Some(value),
            When::Different(value) => self.value.as_ref() != Some(value),
        }
    }

    fn meets_ttl_condition(&self, condition: IfTtl, new_ms: u64) -> bool {
        match condition {
            IfTtl::None => self.ttl_ms.is_none(),
            IfTtl::Some => self.ttl_ms.is_some(),
            IfTtl::Shorter => self.ttl_ms.is_some_and(|ttl| ttl < new_ms),
            IfTtl::Longer => self.ttl_ms.is_none_or(|ttl| ttl > new_ms),
        }
    }

    fn ttl_reply(&self, unit: i64, ms: Option<i64>) -> Reply {
        let without = if self.value.is_some() { -1 } else { -2 };
        Reply::Integer(ms.map_or(without, |ms| ms.saturating_add(unit / 2) / unit.max(1)))
    }

    /// Deletes the key, and returns whether it existed.
    fn delete(&mut self) -> bool {
        let existed = self.value.take().is_some();
        (self.ttl_ms, self.moment) = (None, None);
        (self.written, self.has_new_end) = (Written::Replaced, true);
        existed
    }

    /// Sets the expiry of the key, and returns whether the key existed.
    fn expire(&mut self, end: End) -> bool {
        let ttl_ms = end.ttl_ms(self.now_ms);
        if ttl_ms == Some(0) {
            return self.delete();
        }
        if self.value.is_none() {
            return false;
        }
        if end != End::Kept && (ttl_ms.is_some() || self.ttl_ms.is_some()) {
            (self.ttl_ms, self.moment, self.has_new_end) = (ttl_ms, end.absolute_expiry_ms(), true);
        }
        true
    }

    /// Stores an edited value, and returns its length as a reply.
    fn store_edited_value(&mut self, value: Vec<u8>) -> Result<Reply, Reply> {
        let length = value.len();
        if length > VALUE_MAX {
            return Err(string_too_long_error(length));
        }
        self.computed += length;
        (self.value, self.written) = (Some(value.into()), self.written.max(Written::Edited));
        Ok(Reply::count(length))
    }

    fn append(&mut self, more: &[u8]) -> Result<Reply, Reply> {
        // Check before copying, because a step that fails is not counted in `computed`.
        let length = self.bytes().len() + more.len();
        if length > VALUE_MAX {
            return Err(string_too_long_error(length));
        }
        self.store_edited_value([self.bytes(), more].concat())
    }

    fn overwrite(&mut self, at: usize, part: &[u8]) -> Result<Reply, Reply> {
        if part.is_empty() {
            return Ok(Reply::count(self.bytes().len()));
        }
        let end = at.saturating_add(part.len());
        if end > VALUE_MAX {
            return Err(string_too_long_error(end));
        }
        let mut value = self.bytes().to_vec();
        value.resize(value.len().max(end), 0);
        value.splice(at..end, part.iter().copied());
        self.store_edited_value(value)
    }
}

fn string_too_long_error(bytes: usize) -> Reply {
    Reply::error(format!(
        "string exceeds maximum allowed size: {bytes} bytes, at most {VALUE_MAX} are allowed"
    ))
}

/// Converts the offsets of `GETRANGE` to a range. Both offsets are inclusive, and a negative one
/// counts from the last byte.
fn resolve_byte_range(length: usize, from: i64, to: i64) -> Range<usize> {
    if to < from && from < 0 {
        return 0..0;
    }
    let place = |at: i64| {
        let at = if at < 0 { at.saturating_add(saturating_i64(length)) } else { at };
        usize::try_from(at).unwrap_or(0)
    };
    place(from)..length.min(place(to).saturating_add(1))
}
