//! Commands on the bits of strings. Bit 0 is the highest bit of the first byte.

mod fields;

use std::ops::Range;

use super::arguments::parse_choice;
use super::{Answer, Arguments, exactly, is_keyword, leading};
use crate::cache::item::Expiry;
use crate::cache::keyspace::{Keyspace, Method};
use crate::cache::op::{Bytes, Key};
use crate::resp::number::{parse_integer_argument, parse_strict_integer, saturating_i64};
use crate::resp::reply::Reply;
use crate::resp::table::{Command, Keys, ONE};

pub(super) const ROWS: &[Command] = &[
    Command::write("setbit", 4, ONE, set),
    Command::read("getbit", 3, ONE, get),
    Command::read("bitcount", -2, ONE, count),
    Command::read("bitpos", -3, ONE, position),
    Command::write("bitop", -4, Keys::range(2, -1, 1), combine),
    Command::write("bitfield", -2, ONE, |keyspace, words| fields::run(keyspace, words, true)),
    Command::read("bitfield_ro", -2, ONE, |keyspace, words| fields::run(keyspace, words, false)),
];

fn open(keyspace: &mut Keyspace<'_>, name: &[u8]) -> Result<(Key, Option<Bytes>), Reply> {
    let key = keyspace.key(name)?;
    keyspace.string(&key).map(|value| (key, value))
}

/// Parses an offset in units of `width` bits.
fn parse_offset(text: &[u8], width: u8) -> Result<usize, Reply> {
    let offset = parse_strict_integer(text).and_then(|offset| offset.checked_mul(width.into()));
    let offset = offset.and_then(|offset| usize::try_from(u32::try_from(offset).ok()?).ok());
    offset.ok_or_else(|| Reply::error("bit offset is not an integer or out of range"))
}

fn bit(bytes: &[u8], at: usize) -> bool {
    bytes.get(at / 8).is_some_and(|byte| byte & 0x80 >> (at % 8) != 0)
}

const fn with_bit(byte: u8, at: usize, is_set: bool) -> u8 {
    if is_set { byte | 0x80 >> (at % 8) } else { byte & !(0x80 >> (at % 8)) }
}

fn get(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, at] = exactly(arguments)?;
    let at = parse_offset(at, 1)?;
    Ok(Reply::count(bit(open(keyspace, name)?.1.unwrap_or_default().as_slice(), at)))
}

fn set(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, at, wanted] = exactly(arguments)?;
    let at = parse_offset(at, 1)?;
    let wanted = parse_choice(wanted, ["0", "1"])
        .map_err(|_| Reply::error("bit is not an integer or out of range"))?;
    let (key, value) = open(keyspace, name)?;
    let value = value.unwrap_or_default();
    let before = value.as_slice().get(at / 8).copied();
    let after = with_bit(before.unwrap_or(0), at, wanted);
    if before != Some(after) {
        keyspace.patch(&key, at / 8, &[after])?;
    }
    Ok(Reply::count(bit(value.as_slice(), at)))
}

/// Converts the optional start, end and unit of a command to a range of bits.
fn parse_range(arguments: Arguments<'_>, bytes: usize) -> Result<Range<usize>, Reply> {
    let number =
        |at: usize, default| arguments.get(at).map_or(Ok(default), |it| parse_integer_argument(it));
    if arguments.len() > 3 {
        return Err(Reply::syntax_error());
    }
    let (from, to) = (number(0, 0)?, number(1, -1)?);
    let is_in_bits =
        arguments.get(2).map_or(Ok(false), |unit| parse_choice(unit, ["byte", "bit"]))?;
    let (length, unit) = if is_in_bits { (8 * bytes, 1) } else { (bytes, 8) };
    let place = |at: i64| {
        usize::try_from(if at < 0 { at.saturating_add(saturating_i64(length)) } else { at })
            .unwrap_or(0)
    };
    let end = place(to).saturating_add(1).min(length);
    Ok(place(from).min(end) * unit..end * unit)
}

/// Returns each byte of a range with its offset in bits. Bits outside of the range are 0, and the
/// others are inverted unless `wanted` is set.
fn masked(bytes: &[u8], range: Range<usize>, wanted: bool) -> impl Iterator<Item = (usize, u8)> {
    let all = (0..).step_by(8).zip(bytes).take(range.end.div_ceil(8)).skip(range.start / 8);
    all.map(move |(at, byte): (usize, &u8)| {
        let head = 0xff_u8 >> range.start.saturating_sub(at);
        let tail = 0xff_u8 << (at + 8).saturating_sub(range.end);
        (at, head & tail & if wanted { *byte } else { !byte })
    })
}

fn count(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([name], range) = leading(arguments)?;
    let (_, Some(value)) = open(keyspace, name)? else { return Ok(Reply::Integer(0)) };
    let value = value.as_slice();
    match range {
        [_] | [_, _, _, _, ..] => return Err(Reply::syntax_error()),
        [from, to, ..]
            if (parse_integer_argument(to)?.saturating_add(1)..0)
                .contains(&parse_integer_argument(from)?) =>
        {
            return Ok(Reply::Integer(0));
        }
        _ => keyspace.spend_bytes(2 * value.len())?,
    }
    let bytes = masked(value, parse_range(range, value.len())?, true);
    Ok(Reply::count(bytes.map(|(_, byte)| byte.count_ones()).sum::<u32>()))
}

fn position(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([name, wanted], words) = leading(arguments)?;
    parse_integer_argument(wanted)?;
    let wanted = parse_choice(wanted, ["0", "1"])
        .map_err(|_| Reply::error("The bit argument must be 1 or 0."))?;
    let (_, Some(value)) = open(keyspace, name)? else {
        return Ok(Reply::Integer(-i64::from(wanted)));
    };
    let value = value.as_slice();
    keyspace.spend_bytes(2 * value.len())?;
    let range = parse_range(words, value.len())?;
    let found = masked(value, range.clone(), wanted).find(|(_, byte)| *byte != 0);
    let found = found.map(|(at, byte)| saturating_i64(at) + i64::from(byte.leading_zeros()));
    // Without an end, the string counts as followed by zeros.
    let beyond =
        (!wanted && words.len() < 2 && !range.is_empty()).then(|| saturating_i64(range.end));
    Ok(Reply::Integer(found.or(beyond).unwrap_or(-1)))
}

fn combine(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    type Operator = fn(u8, u8) -> u8;
    let ([word, target], names) = leading(arguments)?;
    let all: [(_, u8, Operator); 4] = [
        ("and", 0xff, |a, b| a & b),
        ("or", 0, |a, b| a | b),
        ("xor", 0, |a, b| a ^ b),
        ("not", 0, |_, b| !b),
    ];
    let (name, neutral, operator) = all
        .into_iter()
        .find(|(name, ..)| is_keyword(word, name))
        .ok_or_else(Reply::syntax_error)?;
    if name == "not" && names.len() > 1 {
        return Err(Reply::error("BITOP NOT must be called with a single source key."));
    }
    let target = keyspace.key(target)?;
    let values = names.iter().map(|name| Ok(open(keyspace, name)?.1.unwrap_or_default()));
    let values = values.collect::<Result<Vec<_>, Reply>>()?;
    let mut result =
        vec![neutral; values.iter().map(|value| value.as_slice().len()).max().unwrap_or(0)];
    for value in &values {
        keyspace.spend_bytes(4 * result.len())?;
        for (byte, other) in
            result.iter_mut().zip(value.as_slice().iter().chain(std::iter::repeat(&0)))
        {
            *byte = operator(*byte, *other);
        }
    }
    let length = result.len();
    if length == 0 {
        keyspace.delete(&target);
    } else {
        keyspace.set(&target, result.into(), Method::Overwrite, Expiry::Never);
    }
    Ok(Reply::count(length))
}
