//! Reads the arguments of commands on keys.

use super::batch::{Gather, KeyCommand};
use super::keys::encode_cache_key;
use super::number::{parse_float_argument, parse_integer_argument};
use super::reply::{Reply, argument_excerpt};
use super::step::{End, IfTtl, SetReply, Step, When};
use crate::cache::op::{Bytes, VALUE_MAX};

const SECONDS: i64 = 1_000;
const MILLISECONDS: i64 = 1;

/// Parses a command whose arguments include keys. `now_ms` is the time since 1970.
pub(super) fn parse_key_command(
    name: &str,
    arguments: &[&[u8]],
    db: u8,
    now_ms: i64,
) -> Result<KeyCommand, Reply> {
    let each = |step: Step, gather| {
        let steps = arguments.iter().map(|key| Ok((encode_cache_key(db, key)?, step.clone())));
        Ok(KeyCommand { steps: steps.collect::<Result<_, Reply>>()?, gather })
    };
    let pairs = |step: fn(&[u8]) -> Result<Step, Reply>, gather| {
        let steps = arguments.chunks(2).map(|pair| match pair {
            [key, bytes] => Ok((encode_cache_key(db, key)?, step(bytes)?)),
            _ => Err(Reply::arity_error(name)),
        });
        Ok(KeyCommand { steps: steps.collect::<Result<_, Reply>>()?, gather })
    };
    match (name, arguments) {
        ("mget", _) => each(Step::Get, Gather::List),
        ("exists" | "touch", _) => each(Step::Exists, Gather::Sum),
        ("del" | "unlink", _) => each(Step::Delete(When::Always), Gather::Sum),
        ("mset", _) => {
            pairs(|bytes| set(bytes, When::Always, End::Never, SetReply::Status), Gather::Status)
        }
        ("msetnx", [_, _, _, ..]) => {
            pairs(|bytes| parse_value(bytes).and(Ok(Step::Exists)), Gather::NoneSet)
        }
        (_, [key, rest @ ..]) => {
            let step = parse_step(name, rest, now_ms)?;
            Ok(KeyCommand { steps: vec![(encode_cache_key(db, key)?, step)], gather: Gather::Only })
        }
        (_, []) => Err(Reply::arity_error(name)),
    }
}

/// Parses a single-key command into a step, from the arguments after the key.
pub(super) fn parse_step(name: &str, arguments: &[&[u8]], now_ms: i64) -> Result<Step, Reply> {
    let clock = Clock { name, now_ms };
    Ok(match (name, arguments) {
        ("get", []) => Step::Get,
        ("set", [bytes, options @ ..]) => return parse_set_options(bytes, options, clock),
        ("setex" | "psetex", [time, bytes]) => {
            let option: &[u8] = if name == "setex" { b"ex" } else { b"px" };
            return set(
                bytes,
                When::Always,
                clock.parse_positive_expiry(option, time)?,
                SetReply::Status,
            );
        }
        ("setnx" | "msetnx", [bytes]) => {
            return set(bytes, When::Absent, End::Never, SetReply::Number);
        }
        ("getset", [bytes]) => return set(bytes, When::Always, End::Never, SetReply::Previous),
        ("getdel", []) => Step::Take,
        ("getex", []) => Step::GetAndExpire(End::Kept),
        ("getex", [option]) if is_keyword(option, "persist") => Step::GetAndExpire(End::Never),
        ("getex", [option, time]) => Step::GetAndExpire(clock.parse_positive_expiry(option, time)?),
        ("del" | "unlink" | "delex", []) => Step::Delete(When::Always),
        ("delex", [option, bytes]) => {
            Step::Delete(parse_comparison(option, bytes).ok_or_else(Reply::syntax_error)?)
        }
        ("incr", []) => Step::Add(1),
        ("decr", []) => Step::Add(-1),
        ("incrby", [by]) => Step::Add(parse_integer_argument(by)?),
        ("decrby", [by]) => {
            let by = parse_integer_argument(by)?.checked_neg();
            Step::Add(by.ok_or_else(|| Reply::error("decrement would overflow"))?)
        }
        ("incrbyfloat", [by]) => Step::AddFloat(parse_float_argument(by)?.to_bits()),
        ("append", [bytes]) => Step::Append(parse_value(bytes)?),
        ("strlen", []) => Step::Length,
        ("getrange" | "substr", [from, to]) => {
            Step::Range(parse_integer_argument(from)?, parse_integer_argument(to)?)
        }
        ("setrange", [at, bytes]) => {
            let at = usize::try_from(parse_integer_argument(at)?);
            Step::Overwrite(
                at.map_err(|_| Reply::error("offset is out of range"))?,
                parse_value(bytes)?,
            )
        }
        ("expire" | "pexpire" | "expireat" | "pexpireat", [time, options @ ..]) => {
            let unit = if name.starts_with('p') { MILLISECONDS } else { SECONDS };
            let conditions = parse_expire_conditions(options)?;
            Step::Expire(
                clock.end(parse_integer_argument(time)?, unit, name.ends_with("at"))?,
                conditions,
            )
        }
        ("ttl", []) => Step::TimeLeft(SECONDS),
        ("pttl", []) => Step::TimeLeft(MILLISECONDS),
        ("expiretime", []) => Step::EndTime(SECONDS),
        ("pexpiretime", []) => Step::EndTime(MILLISECONDS),
        ("persist", []) => Step::Persist,
        ("type", []) => Step::Type,
        _ => return Err(Reply::syntax_error()),
    })
}

/// Returns whether `argument` equals `word`, ignoring ASCII case.
pub(super) fn is_keyword(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

fn parse_value(bytes: &[u8]) -> Result<Bytes, Reply> {
    if bytes.len() > VALUE_MAX { Err(Reply::value_too_long(bytes.len())) } else { Ok(bytes.into()) }
}

fn set(bytes: &[u8], when: When, end: End, reply: SetReply) -> Result<Step, Reply> {
    if bytes.len() > VALUE_MAX && matches!(when, When::Always | When::Present) {
        return Ok(Step::TooLong(bytes.len()));
    }
    Ok(Step::Set(parse_value(bytes)?, when, end, reply))
}

fn parse_comparison(option: &[u8], bytes: &[u8]) -> Option<When> {
    let equal = is_keyword(option, "ifeq").then(|| When::Equal(bytes.into()));
    equal.or_else(|| is_keyword(option, "ifne").then(|| When::Different(bytes.into())))
}

/// Parses the expiry times in a command.
#[derive(Clone, Copy)]
struct Clock<'a> {
    name: &'a str,
    now_ms: i64,
}

impl Clock<'_> {
    /// Returns the unit of an option such as `EX`, and whether its time is absolute.
    fn parse_expiry_option(option: &[u8]) -> Option<(i64, bool)> {
        let all = [
            ("ex", SECONDS, false),
            ("px", MILLISECONDS, false),
            ("exat", SECONDS, true),
            ("pxat", MILLISECONDS, true),
        ];
        all.into_iter().find(|(word, ..)| is_keyword(option, word)).map(|(_, unit, at)| (unit, at))
    }

    fn invalid_time_error(self) -> Reply {
        Reply::error(format!("invalid expire time in '{}' command", self.name))
    }

    fn end(self, time: i64, unit: i64, is_moment: bool) -> Result<End, Reply> {
        let ms = time.checked_mul(unit).ok_or_else(|| self.invalid_time_error())?;
        if is_moment {
            return Ok(End::At(ms));
        }
        ms.checked_add(self.now_ms).map(|_| End::In(ms)).ok_or_else(|| self.invalid_time_error())
    }

    fn parse_positive_expiry(self, option: &[u8], time: &[u8]) -> Result<End, Reply> {
        let (unit, is_moment) =
            Self::parse_expiry_option(option).ok_or_else(Reply::syntax_error)?;
        match parse_integer_argument(time)? {
            ..=0 => Err(self.invalid_time_error()),
            time => self.end(time, unit, is_moment),
        }
    }
}

fn parse_set_options(bytes: &[u8], mut options: &[&[u8]], clock: Clock<'_>) -> Result<Step, Reply> {
    let mut when = When::Always;
    let mut reply = SetReply::Status;
    let mut keeps = false;
    let mut time = None::<(&[u8], &[u8])>;
    while let [option, rest @ ..] = options {
        options = rest;
        // An option may be repeated, but not contradicted.
        if is_keyword(option, "nx") && matches!(when, When::Always | When::Absent) {
            when = When::Absent;
        } else if is_keyword(option, "xx") && matches!(when, When::Always | When::Present) {
            when = When::Present;
        } else if is_keyword(option, "get") {
            reply = SetReply::Previous;
        } else if is_keyword(option, "keepttl") && time.is_none() {
            keeps = true;
        } else {
            let [argument, rest @ ..] = options else { return Err(Reply::syntax_error()) };
            options = rest;
            let is_free = !keeps && time.is_none_or(|(it, _)| it.eq_ignore_ascii_case(option));
            match parse_comparison(option, argument) {
                Some(comparison) if when == When::Always => when = comparison,
                None if is_free && Clock::parse_expiry_option(option).is_some() => {
                    time = Some((option, argument));
                }
                _ => return Err(Reply::syntax_error()),
            }
        }
    }
    let without = if keeps { End::Kept } else { End::Never };
    let end =
        time.map_or(Ok(without), |(option, time)| clock.parse_positive_expiry(option, time))?;
    set(bytes, when, end, reply)
}

fn parse_expire_conditions(options: &[&[u8]]) -> Result<Vec<IfTtl>, Reply> {
    let words =
        [("nx", IfTtl::None), ("xx", IfTtl::Some), ("gt", IfTtl::Shorter), ("lt", IfTtl::Longer)];
    let mut all = Vec::new();
    for option in options {
        let Some((_, condition)) = words.iter().find(|(word, _)| is_keyword(option, word)) else {
            return Err(Reply::error(format!("Unsupported option {}", argument_excerpt(option))));
        };
        if !all.contains(condition) {
            all.push(*condition);
        }
    }
    let clash = if all.contains(&IfTtl::None) && all.len() > 1 {
        "NX and XX, GT or LT"
    } else if all.contains(&IfTtl::Shorter) && all.contains(&IfTtl::Longer) {
        "GT and LT"
    } else {
        return Ok(all);
    };
    Err(Reply::error(format!("{clash} options at the same time are not compatible")))
}
