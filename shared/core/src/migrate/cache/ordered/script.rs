//! Replays the scripts of well-known lock, cache and rate limiter libraries, which format 6 logged
//! by their meaning instead of their effects.

mod counter;

use serde::{Deserialize, Serialize};

pub use self::counter::Counter;
use super::number::{parse_integer_argument, saturating_i64};
use super::parse::parse_step;
use super::step::Slot;
use crate::cache::op::Bytes;
use crate::resp::reply::Reply;

/// A command or an option that a script uses. Append only: the variant's number is stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Word {
    /// `DEL` or `UNLINK`.
    Del,
    /// `PERSIST`.
    Persist,
    /// `PTTL`.
    Pttl,
    /// `EXPIRE`.
    Expire,
    /// `PEXPIRE`.
    Pexpire,
    /// The option `EX`.
    Ex,
    /// The option `PX`.
    Px,
}

impl Word {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Del => "del",
            Self::Persist => "persist",
            Self::Pttl => "pttl",
            Self::Expire => "expire",
            Self::Pexpire => "pexpire",
            Self::Ex => "ex",
            Self::Px => "px",
        }
    }
}

/// What a script does to its key. The key is *owned* if it holds the first argument. Append only:
/// the variant's number is stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Meaning {
    /// Runs this command on an owned key, with the second argument if it takes one. Returns the
    /// command's reply, or 0 if the key is not owned.
    IfOwned(Word),
    /// Like `IfOwned`, but returns `OK` or nil.
    StatusIfOwned(Word),
    /// Deletes an owned key. Returns -1 if the key is missing, and 0 if it has another owner.
    ReleaseOrMissing,
    /// Renews an owned key, unless the time is not positive.
    RenewIfPositive,
    /// Renews an owned key for the given seconds, or removes its expiry if they are not positive.
    RenewOrPersist,
    /// Renews an owned key, or takes a missing one.
    RenewOrTake,
    /// Adds to the time to live of an owned key, or replaces it. If the flag is set, a new time
    /// that is not positive is ignored.
    Extend(bool),
    /// Returns the remaining milliseconds of an owned key, or 0. If the flag is set, returns nil
    /// for a key that is not owned.
    TimeLeft(bool),
    /// Sets an owned key again, with a TTL in milliseconds. Returns 1 or 0.
    SetAgain,
    /// Acquires a missing key with a TTL in milliseconds. Returns 1 or 0.
    Take,
    /// Acquires a key that is missing, or whose value begins with the same token of the given
    /// length. Returns `OK` or nil.
    TakeOrReenter,
    /// Sets a missing key, with this option for its TTL. Returns `OK` or nil.
    Add(Word),
    /// Stores the first argument if the key holds the second, optionally with a TTL. Returns `OK`
    /// or 0.
    Swap,
    /// Runs `INCRBY`. If the flag is set, returns nil for a missing key instead.
    Increment(bool),
    /// Adds to the time to live of an owned key.
    Prolong,
    /// Returns the key's `PTTL` if it holds the caller's lock token, and otherwise this number.
    TimeLeftOr(i64),
    /// Acquires a missing key with a TTL in milliseconds. Returns `OK` or nil.
    TakeWithStatus,
    /// Renews an owned key, or acquires a missing key if the third argument is `yes`. Returns `OK`
    /// or nil.
    TakeOrSetAgain,
    /// Returns the results of `GET` and `PTTL`.
    ValueAndTime,
    /// Increments a rate limiter's counter.
    Count(Counter),
}

impl Meaning {
    pub(super) const fn may_store_value(self) -> bool {
        matches!(
            self,
            Self::RenewOrTake
                | Self::Take
                | Self::TakeOrReenter
                | Self::Add(_)
                | Self::Swap
                | Self::Increment(_)
                | Self::TakeWithStatus
                | Self::TakeOrSetAgain
                | Self::Count(_)
        )
    }
}

/// A known script, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ScriptCall {
    pub(crate) meaning: Meaning,
    pub(crate) arguments: Vec<Bytes>,
}

/// The key and the arguments of a running script.
struct Run<'a> {
    slot: &'a mut Slot,
    arguments: &'a [Bytes],
}

impl ScriptCall {
    pub(super) fn run(&self, slot: &mut Slot) -> Result<Reply, Reply> {
        Run { slot, arguments: &self.arguments }.run(self.meaning)
    }
}

impl<'a> Run<'a> {
    fn run(mut self, meaning: Meaning) -> Result<Reply, Reply> {
        let needs_first = !matches!(meaning, Meaning::Count(_) | Meaning::ValueAndTime);
        let first = if needs_first { self.argument(1)? } else { &[] };
        let is_missing = self.slot.value.is_none();
        if !is_missing
            && self.slot.bytes() == first
            && let Some(reply) = self.run_as_lock_owner(meaning)?
        {
            return Ok(reply);
        }
        Ok(match meaning {
            Meaning::ReleaseOrMissing if is_missing => Reply::Integer(-1),
            Meaning::RenewOrTake | Meaning::Take if is_missing => self.acquire_lock(first)?,
            Meaning::TakeOrSetAgain if !self.argument_equals(3, b"yes") => Reply::Nil,
            Meaning::TakeOrSetAgain | Meaning::TakeWithStatus if is_missing => {
                self.acquire_lock(first).and(Ok(Reply::OK))?
            }
            Meaning::TimeLeftOr(number) => Reply::Integer(number),
            Meaning::ValueAndTime => {
                Reply::Array(vec![self.call("get", &[])?, self.call("pttl", &[])?])
            }
            Meaning::Count(counter) => self.run_counter(counter)?,
            Meaning::TakeOrReenter => self.take_or_reenter(first)?,
            Meaning::Add(unit) if is_missing => {
                self.call("set", &[first, unit.as_str().as_bytes(), self.argument(2)?])?
            }
            Meaning::Swap if !is_missing && self.slot.bytes() == self.argument(2)? => {
                match self.arguments {
                    [_, _, unit, time] => {
                        self.call("set", &[first, unit.as_slice(), time.as_slice()])?
                    }
                    _ => self.call("set", &[first])?,
                }
            }
            Meaning::Increment(true) if is_missing => Reply::Nil,
            Meaning::Increment(_) => self.call("incrby", &[first])?,
            Meaning::StatusIfOwned(_)
            | Meaning::TimeLeft(true)
            | Meaning::Add(_)
            | Meaning::TakeOrSetAgain
            | Meaning::TakeWithStatus => Reply::Nil,
            Meaning::IfOwned(_)
            | Meaning::ReleaseOrMissing
            | Meaning::RenewIfPositive
            | Meaning::RenewOrPersist
            | Meaning::RenewOrTake
            | Meaning::Extend(_)
            | Meaning::Prolong
            | Meaning::TimeLeft(false)
            | Meaning::SetAgain
            | Meaning::Take
            | Meaning::Swap => Reply::Integer(0),
        })
    }

    /// Runs the script on a key that the caller owns. Returns `None` if the script has no special
    /// case for an owned key.
    fn run_as_lock_owner(&mut self, meaning: Meaning) -> Result<Option<Reply>, Reply> {
        let one = Reply::Integer(1);
        Ok(Some(match meaning {
            Meaning::IfOwned(name) => self.call_with_ttl(name.as_str())?,
            Meaning::StatusIfOwned(name) => self.call_with_ttl(name.as_str()).and(Ok(Reply::OK))?,
            Meaning::ReleaseOrMissing => self.call("del", &[])?,
            Meaning::RenewIfPositive if !self.has_positive_ttl()? => one,
            Meaning::RenewIfPositive | Meaning::RenewOrTake => self.call_with_ttl("pexpire")?,
            Meaning::RenewOrPersist if self.has_positive_ttl()? => self.call_with_ttl("expire")?,
            Meaning::RenewOrPersist => self.call("persist", &[]).and(Ok(one))?,
            Meaning::SetAgain => self.renew_ttl_with_set_validation()?,
            Meaning::TakeOrSetAgain => self.renew_ttl_with_set_validation().and(Ok(Reply::OK))?,
            Meaning::Extend(if_positive) => {
                self.extend(self.argument_equals(3, b"0"), if_positive)?
            }
            Meaning::Prolong => self.extend(true, false)?,
            Meaning::TimeLeft(_) => Reply::count(self.slot.ttl_ms.unwrap_or(0)),
            Meaning::TimeLeftOr(_) => self.call("pttl", &[])?,
            Meaning::Take
            | Meaning::TakeWithStatus
            | Meaning::TakeOrReenter
            | Meaning::Add(_)
            | Meaning::Swap
            | Meaning::Increment(_)
            | Meaning::ValueAndTime
            | Meaning::Count(_) => return Ok(None),
        }))
    }

    /// Returns `ARGV[number]`. Arguments are numbered from 1, as in Lua.
    fn argument(&self, number: usize) -> Result<&'a [u8], Reply> {
        let missing = || Reply::error(format!("the script needs ARGV[{number}]"));
        self.arguments.get(number - 1).map(Bytes::as_slice).ok_or_else(missing)
    }

    fn argument_equals(&self, number: usize, word: &[u8]) -> bool {
        self.argument(number).is_ok_and(|argument| argument == word)
    }

    fn has_positive_ttl(&self) -> Result<bool, Reply> {
        Ok(parse_integer_argument(self.argument(2)?)? > 0)
    }

    fn call(&mut self, name: &str, arguments: &[&[u8]]) -> Result<Reply, Reply> {
        self.slot.apply(&parse_step(name, arguments, self.slot.now_ms)?)
    }

    fn call_with_ttl(&mut self, name: &str) -> Result<Reply, Reply> {
        if name.ends_with("expire") {
            return self.call(name, &[self.argument(2)?]);
        }
        self.call(name, &[])
    }

    fn acquire_lock(&mut self, value: &[u8]) -> Result<Reply, Reply> {
        self.call("set", &[value, b"px", self.argument(2)?])?;
        self.slot.is_taken = true;
        Ok(Reply::Integer(1))
    }

    /// Emulates a `SET` of the same value as a renewal of the key's TTL. The TTL argument is
    /// validated as `SET` would validate it.
    fn renew_ttl_with_set_validation(&mut self) -> Result<Reply, Reply> {
        parse_step("set", &[b"", b"px", self.argument(2)?], self.slot.now_ms)?;
        self.call_with_ttl("pexpire")
    }

    fn extend(&mut self, adds: bool, if_positive: bool) -> Result<Reply, Reply> {
        let Some(left) = self.slot.ttl_ms else { return Ok(Reply::Integer(0)) };
        let ms = parse_integer_argument(self.argument(2)?)?.saturating_add(if adds {
            saturating_i64(left)
        } else {
            0
        });
        if if_positive && ms <= 0 {
            return Ok(Reply::Integer(1));
        }
        self.call("pexpire", &[ms.to_string().as_bytes()])
    }

    fn take_or_reenter(&mut self, value: &[u8]) -> Result<Reply, Reply> {
        let length = usize::try_from(parse_integer_argument(self.argument(2)?)?).unwrap_or(0);
        let is_same = self.slot.bytes().iter().take(length).eq(value.iter().take(length));
        if self.slot.value.is_some() && !(is_same && length > 0) {
            return Ok(Reply::Nil);
        }
        self.call("set", &[value])?;
        self.slot.is_taken = true;
        self.call("pexpire", &[self.argument(3)?]).and(Ok(Reply::OK))
    }
}
