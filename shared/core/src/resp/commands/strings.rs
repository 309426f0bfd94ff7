//! Commands on strings and counters.

mod subsequence;

use std::ops::Range;

use super::expiry::{EX, PX, Unit};
use super::{Answer, Arguments, exactly, is_keyword, leading};
use crate::cache::item::Expiry;
use crate::cache::keyspace::{Keyspace, Method};
use crate::cache::op::{Bytes, Key};
use crate::resp::number::{self, parse_float_argument, parse_integer_argument, saturating_i64};
use crate::resp::reply::Reply;
use crate::resp::table::{ALL, Command, Intent, ONE, PAIRS, TWO};

pub(super) const ROWS: &[Command] = &[
    Command::read("get", 2, ONE, get),
    Command::read("mget", -2, ALL, get_many),
    Command::read("strlen", 2, ONE, length),
    Command::read("getrange", 4, ONE, get_range),
    Command::read("substr", 4, ONE, get_range),
    Command::read("lcs", -3, TWO, subsequence::longest),
    Command::write("set", -3, ONE, set).with_intent_from(set_intent),
    Command::write("setex", 4, ONE, |keyspace, words| set_expiring(keyspace, words, EX, "setex"))
        .with_intent(Intent::Replace),
    Command::write("psetex", 4, ONE, |keyspace, words| set_expiring(keyspace, words, PX, "psetex"))
        .with_intent(Intent::Replace),
    Command::write("getset", 3, ONE, get_and_set).with_intent(Intent::Replace),
    Command::write("mset", -3, PAIRS, set_many).with_intent(Intent::Replace),
    Command::write("setnx", 3, ONE, set_many_if_missing),
    Command::write("msetnx", -3, PAIRS, set_many_if_missing),
    Command::write("getdel", 2, ONE, get_and_delete).with_intent(Intent::Remove),
    Command::write("getex", -2, ONE, get_and_expire).with_intent(Intent::Shrink),
    Command::write("delex", -2, ONE, delete_if)
        .with_intent_from(|words| if words.len() == 1 { Intent::Remove } else { Intent::Shrink }),
    Command::write("incr", 2, ONE, |keyspace, words| add(keyspace, words, 1)),
    Command::write("decr", 2, ONE, |keyspace, words| add(keyspace, words, -1)),
    Command::write("incrby", 3, ONE, |keyspace, words| add(keyspace, words, 1)),
    Command::write("decrby", 3, ONE, |keyspace, words| add(keyspace, words, -1)),
    Command::write("incrbyfloat", 3, ONE, add_float),
    Command::write("append", 3, ONE, append),
    Command::write("setrange", 4, ONE, set_range),
];

/// A condition on the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum When<'a> {
    Always,
    /// `NX`.
    Absent,
    /// `XX`.
    Present,
    /// `IFEQ`.
    Equal(&'a [u8]),
    /// `IFNE`.
    Different(&'a [u8]),
}

impl<'a> When<'a> {
    fn comparison(option: &[u8], value: &'a [u8]) -> Option<Self> {
        let equal = is_keyword(option, "ifeq").then_some(Self::Equal(value));
        equal.or_else(|| is_keyword(option, "ifne").then_some(Self::Different(value)))
    }

    fn holds(self, keyspace: &mut Keyspace<'_>, key: &Key) -> Result<bool, Reply> {
        let mut is = |value| Ok(keyspace.string(key)?.is_some_and(|it| it.as_slice() == value));
        match self {
            Self::Always => Ok(true),
            Self::Equal(value) => is(value),
            Self::Different(value) => is(value).map(|is_equal| !is_equal),
            Self::Absent | Self::Present => Ok(keyspace.exists(key) == (self == Self::Present)),
        }
    }
}

/// The options of `SET`.
struct SetOptions<'a> {
    when: When<'a>,
    returns_previous: bool,
    keeps_ttl: bool,
    time: Option<(Unit, &'a [u8])>,
}

impl<'a> SetOptions<'a> {
    fn parse(mut options: Arguments<'a>) -> Result<Self, Reply> {
        let mut all =
            Self { when: When::Always, returns_previous: false, keeps_ttl: false, time: None };
        while let [option, rest @ ..] = options {
            options = rest;
            // An option may be repeated, but not contradicted.
            if is_keyword(option, "nx") && matches!(all.when, When::Always | When::Absent) {
                all.when = When::Absent;
            } else if is_keyword(option, "xx") && matches!(all.when, When::Always | When::Present) {
                all.when = When::Present;
            } else if is_keyword(option, "get") {
                all.returns_previous = true;
            } else if is_keyword(option, "keepttl") && all.time.is_none() {
                all.keeps_ttl = true;
            } else {
                let ([argument], rest) = leading(options)?;
                options = rest;
                match (When::comparison(option, argument), Unit::of_option(option)) {
                    (Some(comparison), _) if all.when == When::Always => all.when = comparison,
                    (_, Some(unit)) if !all.keeps_ttl && all.time.is_none_or(|it| it.0 == unit) => {
                        all.time = Some((unit, argument));
                    }
                    _ => return Err(Reply::syntax_error()),
                }
            }
        }
        Ok(all)
    }
}

fn set_intent(arguments: Arguments<'_>) -> Intent {
    match SetOptions::parse(arguments.get(2..).unwrap_or_default()) {
        Ok(SetOptions { when: When::Always | When::Present, .. }) => Intent::Replace,
        Ok(_) | Err(_) => Intent::Edit,
    }
}

fn set(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([name, value], options) = leading(arguments)?;
    let SetOptions { when, returns_previous, keeps_ttl, time } = SetOptions::parse(options)?;
    let expiry = match time {
        Some((unit, time)) => unit.parse_positive(time, keyspace.wall_ms(), "set")?,
        None if keeps_ttl => Expiry::Kept,
        None => Expiry::Never,
    };
    let key = keyspace.key(name)?;
    let previous = returns_previous.then(|| keyspace.string(&key)).transpose()?;
    let is_set = when.holds(keyspace, &key)?;
    let method = match when {
        When::Always | When::Present => Method::Overwrite,
        When::Absent => Method::Take,
        When::Equal(_) | When::Different(_) => Method::Edit,
    };
    if is_set {
        keyspace.set(&key, value.into(), method, expiry);
    } else if !keyspace.exists(&key) {
        keyspace.forget(&key);
    }
    Ok(previous.map_or(if is_set { Reply::OK } else { Reply::Nil }, Reply::value))
}

fn set_expiring(
    keyspace: &mut Keyspace<'_>,
    words: Arguments<'_>,
    unit: Unit,
    command: &str,
) -> Answer {
    let [name, time, value] = exactly(words)?;
    let expiry = unit.parse_positive(time, keyspace.wall_ms(), command)?;
    let key = keyspace.key(name)?;
    keyspace.set(&key, value.into(), Method::Overwrite, expiry);
    Ok(Reply::OK)
}

fn get_and_set(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, value] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    let previous = keyspace.string(&key)?;
    keyspace.set(&key, value.into(), Method::Overwrite, Expiry::Never);
    Ok(Reply::value(previous))
}

fn parse_pairs(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    command: &str,
) -> Result<Vec<(Key, Bytes)>, Reply> {
    keyspace.spend(arguments.len())?;
    let pair = |pair: &[&[u8]]| match pair {
        [name, value] => Ok((keyspace.key(name)?, (*value).into())),
        _ => Err(Reply::arity_error(command)),
    };
    arguments.chunks(2).map(pair).collect()
}

fn set_many(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    for (key, value) in parse_pairs(keyspace, arguments, "mset")? {
        keyspace.set(&key, value, Method::Overwrite, Expiry::Never);
    }
    Ok(Reply::OK)
}

fn set_many_if_missing(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let pairs = parse_pairs(keyspace, arguments, "msetnx")?;
    if pairs.iter().any(|(key, _)| keyspace.exists(key)) {
        return Ok(Reply::Integer(0));
    }
    for (key, value) in pairs {
        keyspace.set(&key, value, Method::Take, Expiry::Never);
    }
    Ok(Reply::Integer(1))
}

fn get(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    keyspace.string(&key).map(Reply::value)
}

fn get_many(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Answer {
    let keys = keyspace.keys(names)?;
    let value = |key| Reply::value(keyspace.string(key).unwrap_or_default());
    Ok(Reply::Array(keys.iter().map(value).collect()))
}

fn length(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    Ok(Reply::count(keyspace.string(&key)?.map_or(0, |value| value.as_slice().len())))
}

fn get_range(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, from, to] = exactly(arguments)?;
    let (from, to) = (parse_integer_argument(from)?, parse_integer_argument(to)?);
    let key = keyspace.key(name)?;
    let value = keyspace.string(&key)?.unwrap_or_default();
    let value = value.as_slice();
    let part = value.get(resolve_byte_range(value.len(), from, to)).unwrap_or_default();
    keyspace.spend_bytes(part.len())?;
    Ok(Reply::bulk(part))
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

fn get_and_delete(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    let previous = keyspace.string(&key)?;
    keyspace.delete(&key);
    Ok(Reply::value(previous))
}

fn get_and_expire(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([name], options) = leading(arguments)?;
    let expiry = match options {
        [] => Expiry::Kept,
        _ if options.iter().all(|option| is_keyword(option, "persist")) => Expiry::Never,
        [option, time] => {
            let unit = Unit::of_option(option).ok_or_else(Reply::syntax_error)?;
            unit.parse_positive(time, keyspace.wall_ms(), "getex")?
        }
        _ => return Err(Reply::syntax_error()),
    };
    let key = keyspace.key(name)?;
    let previous = keyspace.string(&key)?;
    keyspace.expire(&key, expiry);
    Ok(Reply::value(previous))
}

fn delete_if(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([name], options) = leading(arguments)?;
    let when = match options {
        [] => When::Always,
        [option, value] => When::comparison(option, value).ok_or_else(Reply::syntax_error)?,
        _ => return Err(Reply::syntax_error()),
    };
    let key = keyspace.key(name)?;
    Ok(Reply::count(when.holds(keyspace, &key)? && keyspace.delete(&key)))
}

fn add(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, sign: i64) -> Answer {
    let ([name], by) = leading(arguments)?;
    let by = by.first().map_or(Ok(1), |by| parse_integer_argument(by))?.checked_mul(sign);
    let by = by.ok_or_else(|| Reply::error("decrement would overflow"))?;
    let key = keyspace.key(name)?;
    let now = keyspace.string(&key)?.map_or(Ok(0), |it| parse_integer_argument(it.as_slice()))?;
    let sum = now.checked_add(by).ok_or_else(Reply::overflow_error)?;
    keyspace.set(&key, sum.to_string().as_bytes().into(), Method::Edit, Expiry::Kept);
    Ok(Reply::Integer(sum))
}

fn add_float(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, by] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    let now = keyspace.string(&key)?.map_or(Ok(0.0), |it| parse_float_argument(it.as_slice()))?;
    let sum = Bytes::from(number::format_float_sum(now, parse_float_argument(by)?)?.as_bytes());
    keyspace.set(&key, sum.clone(), Method::Edit, Expiry::Kept);
    Ok(Reply::Bulk(sum))
}

fn append(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, more] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    let length = keyspace.string(&key)?.map_or(0, |value| value.as_slice().len());
    keyspace.patch(&key, length, more).map(Reply::count)
}

fn set_range(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, at, part] = exactly(arguments)?;
    let at = usize::try_from(parse_integer_argument(at)?);
    let at = at.map_err(|_| Reply::error("offset is out of range"))?;
    if part.is_empty() {
        return length(keyspace, &[name]);
    }
    let key = keyspace.key(name)?;
    keyspace.patch(&key, at, part).map(Reply::count)
}
