//! Reads the arguments of the commands that the known scripts call.

use super::number::parse_integer_argument;
use super::step::{End, SetReply, Step, When};
use crate::cache::op::VALUE_MAX;
use crate::resp::reply::Reply;

const SECONDS: i64 = 1_000;
const MILLISECONDS: i64 = 1;

/// Parses a single-key command into a step, from the arguments after the key.
pub(super) fn parse_step(name: &str, arguments: &[&[u8]], now_ms: i64) -> Result<Step, Reply> {
    let clock = Clock { name, now_ms };
    Ok(match (name, arguments) {
        ("get", []) => Step::Get,
        ("set", [bytes]) => set(bytes, When::Always, End::Never),
        ("set", [bytes, option, time]) => {
            let step = parse_comparison(option, time).map(|when| set(bytes, when, End::Never));
            step.map_or_else(
                || {
                    clock
                        .parse_positive_expiry(option, time)
                        .map(|end| set(bytes, When::Always, end))
                },
                Ok,
            )?
        }
        ("del", []) => Step::Delete(When::Always),
        ("incrby", [by]) => Step::Add(parse_integer_argument(by)?),
        ("expire" | "pexpire", [time]) => {
            let unit = if name.starts_with('p') { MILLISECONDS } else { SECONDS };
            Step::Expire(clock.end(parse_integer_argument(time)?, unit, false)?, Vec::new())
        }
        ("pttl", []) => Step::TimeLeft(MILLISECONDS),
        ("persist", []) => Step::Persist,
        _ => return Err(Reply::syntax_error()),
    })
}

fn parse_comparison(option: &[u8], bytes: &[u8]) -> Option<When> {
    let equal = option.eq_ignore_ascii_case(b"ifeq").then(|| When::Equal(bytes.into()));
    equal.or_else(|| option.eq_ignore_ascii_case(b"ifne").then(|| When::Different(bytes.into())))
}

fn set(bytes: &[u8], when: When, end: End) -> Step {
    if bytes.len() > VALUE_MAX {
        return Step::TooLong(bytes.len());
    }
    Step::Set(bytes.into(), when, end, SetReply::Status)
}

/// Parses the expiry times in a command.
#[derive(Clone, Copy)]
struct Clock<'a> {
    name: &'a str,
    now_ms: i64,
}

impl Clock<'_> {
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
        let (unit, is_moment) = match option.to_ascii_lowercase().as_slice() {
            b"ex" => (SECONDS, false),
            b"px" => (MILLISECONDS, false),
            b"exat" => (SECONDS, true),
            b"pxat" => (MILLISECONDS, true),
            _ => return Err(Reply::syntax_error()),
        };
        match parse_integer_argument(time)? {
            ..=0 => Err(self.invalid_time_error()),
            time => self.end(time, unit, is_moment),
        }
    }
}
