//! Commands that read and set times to live.

use super::{Answer, Arguments, exactly, is_keyword, leading};
use crate::cache::item::Expiry;
use crate::cache::keyspace::Keyspace;
use crate::cache::op::TTL_STORED_MAX_MS;
use crate::resp::number::{parse_integer_argument, parse_strict_integer, saturating_i64};
use crate::resp::reply::{Reply, argument_excerpt};
use crate::resp::table::{Command, Intent, ONE};

pub(super) const ROWS: &[Command] = &[
    Command::write("expire", -3, ONE, |keyspace, words| expire(keyspace, words, EX))
        .with_intent_from(expire_intent),
    Command::write("pexpire", -3, ONE, |keyspace, words| expire(keyspace, words, PX))
        .with_intent_from(expire_intent),
    Command::write("expireat", -3, ONE, |keyspace, words| expire(keyspace, words, EXAT))
        .with_intent(Intent::Expire),
    Command::write("pexpireat", -3, ONE, |keyspace, words| expire(keyspace, words, PXAT))
        .with_intent(Intent::Expire),
    Command::write("persist", 2, ONE, persist).with_intent(Intent::Shrink),
    Command::read("ttl", 2, ONE, |keyspace, words| time_left(keyspace, words, EX)),
    Command::read("pttl", 2, ONE, |keyspace, words| time_left(keyspace, words, PX)),
    Command::read("expiretime", 2, ONE, |keyspace, words| time_left(keyspace, words, EXAT)),
    Command::read("pexpiretime", 2, ONE, |keyspace, words| time_left(keyspace, words, PXAT)),
];

/// How a command states a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Unit {
    /// The option of `SET` and the form of `EXPIRE` that use this unit.
    option: &'static str,
    command: &'static str,
    milliseconds: i64,
    /// Whether the time counts from 1970 instead of from now.
    is_moment: bool,
}

pub(super) const EX: Unit =
    Unit { option: "ex", command: "expire", milliseconds: 1_000, is_moment: false };
pub(super) const PX: Unit =
    Unit { option: "px", command: "pexpire", milliseconds: 1, is_moment: false };
const EXAT: Unit = Unit { option: "exat", command: "expireat", is_moment: true, ..EX };
const PXAT: Unit = Unit { option: "pxat", command: "pexpireat", is_moment: true, ..PX };

impl Unit {
    pub(super) fn of_option(option: &[u8]) -> Option<Self> {
        [EX, PX, EXAT, PXAT].into_iter().find(|unit| is_keyword(option, unit.option))
    }

    /// Parses the time of a command that sets a value, which must be positive.
    pub(super) fn parse_positive(
        self,
        time: &[u8],
        now_ms: u64,
        command: &str,
    ) -> Result<Expiry, Reply> {
        let time = Some(parse_integer_argument(time)?).filter(|time| *time > 0);
        let expiry = time.and_then(|time| self.expiry(time, now_ms));
        expiry.map(|(expiry, _)| expiry).ok_or_else(|| invalid_time_error(command))
    }

    /// Returns the expiry for a time and the milliseconds until then, or `None` on overflow. A time
    /// that has passed gives `After(0)`.
    fn expiry(self, time: i64, now_ms: u64) -> Option<(Expiry, u64)> {
        let (ms, now) = (time.checked_mul(self.milliseconds)?, saturating_i64(now_ms));
        let at = if self.is_moment { ms } else { ms.checked_add(now)? };
        let left = u64::try_from(at.saturating_sub(now)).unwrap_or(0).min(TTL_STORED_MAX_MS);
        let moment = u64::try_from(at).ok().filter(|at| *at <= TTL_STORED_MAX_MS);
        let moment = moment.filter(|_| self.is_moment && left > 0);
        Some((moment.map_or(Expiry::After(left), Expiry::At), left))
    }
}

fn invalid_time_error(command: &str) -> Reply {
    Reply::error(format!("invalid expire time in '{command}' command"))
}

fn expire_intent(arguments: Arguments<'_>) -> Intent {
    match arguments {
        [_, time] if parse_strict_integer(time).is_some_and(|time| time <= 0) => Intent::Remove,
        _ => Intent::Expire,
    }
}

fn expire(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, unit: Unit) -> Answer {
    let ([name, time], options) = leading(arguments)?;
    let [nx, xx, gt, lt] = parse_conditions(options)?;
    let expiry = unit.expiry(parse_integer_argument(time)?, keyspace.wall_ms());
    let (expiry, new_ms) = expiry.ok_or_else(|| invalid_time_error(unit.command))?;
    let key = keyspace.key(name)?;
    // A key without a time to live counts as having an infinite one.
    let ttl_ms = keyspace.held(&key).ttl_ms;
    let is_refused = (nx && ttl_ms.is_some())
        || (xx && ttl_ms.is_none())
        || (gt && ttl_ms.is_none_or(|ttl_ms| ttl_ms >= new_ms))
        || (lt && ttl_ms.is_some_and(|ttl_ms| ttl_ms <= new_ms));
    Ok(Reply::count(!is_refused && keyspace.expire(&key, expiry)))
}

/// Returns which of `NX`, `XX`, `GT` and `LT` are given.
fn parse_conditions(options: Arguments<'_>) -> Result<[bool; 4], Reply> {
    let words = ["nx", "xx", "gt", "lt"];
    if let Some(other) = options.iter().find(|it| !words.iter().any(|word| is_keyword(it, word))) {
        return Err(Reply::error(format!("Unsupported option {}", argument_excerpt(other))));
    }
    let given @ [nx, xx, gt, lt] = words.map(|word| options.iter().any(|it| is_keyword(it, word)));
    let clash = if nx && (xx || gt || lt) {
        "NX and XX, GT or LT"
    } else if gt && lt {
        "GT and LT"
    } else {
        return Ok(given);
    };
    Err(Reply::error(format!("{clash} options at the same time are not compatible")))
}

fn persist(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    Ok(Reply::count(keyspace.held(&key).ttl_ms.is_some() && keyspace.expire(&key, Expiry::Never)))
}

fn time_left(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, unit: Unit) -> Answer {
    let [name] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    let held = keyspace.held(&key);
    let Some(ttl_ms) = held.ttl_ms else {
        return Ok(Reply::Integer(if held.value.is_some() { -1 } else { -2 }));
    };
    let end = || held.moment.unwrap_or_else(|| saturating_i64(keyspace.wall_ms() + ttl_ms));
    let ms = if unit.is_moment { end() } else { saturating_i64(ttl_ms) };
    Ok(Reply::Integer(ms.saturating_add(unit.milliseconds / 2) / unit.milliseconds))
}
