//! `BITFIELD`: integers of any width at any offset of a string.

use super::{bit, open, parse_offset, with_bit};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::Key;
use crate::resp::commands::{Answer, Arguments, is_keyword, leading};
use crate::resp::number::{parse_integer_argument, parse_strict_integer};
use crate::resp::reply::Reply;

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: u8,
    offset: usize,
}

impl Field {
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, Reply> {
        let invalid = || {
            Reply::error(
                "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            )
        };
        let (letter @ (b'i' | b'u'), digits) = kind.split_first().ok_or_else(invalid)? else {
            return Err(invalid());
        };
        let is_signed = *letter == b'i';
        let width = parse_strict_integer(digits).and_then(|width| u8::try_from(width).ok());
        let width = width
            .filter(|width| (1..=63 + u8::from(is_signed)).contains(width))
            .ok_or_else(invalid)?;
        let (text, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |index| (index, width));
        Ok(Self { is_signed, width, offset: parse_offset(text, unit)? })
    }

    fn end(self) -> usize {
        self.offset + usize::from(self.width)
    }

    /// Returns the number that the field holds after `number` is stored, if it can be.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        let span = 1_i128 << self.width;
        let least = if self.is_signed { -span / 2 } else { 0 };
        match overflow {
            Overflow::Wrap => Some((number - least).rem_euclid(span) + least),
            Overflow::Saturate => Some(number.clamp(least, least + span - 1)),
            Overflow::Fail => (least..least + span).contains(&number).then_some(number),
        }
    }

    fn read(self, bytes: &[u8]) -> i128 {
        let unsigned = (self.offset..self.end())
            .fold(0, |number, at| number << 1 | i128::from(bit(bytes, at)));
        self.fit(unsigned, Overflow::Wrap).unwrap_or(0)
    }

    fn write(
        self,
        keyspace: &mut Keyspace<'_>,
        key: &Key,
        bytes: &[u8],
        number: i128,
    ) -> Result<(), Reply> {
        let byte = |index: usize| {
            let bits = (8 * index).max(self.offset)..(8 * index + 8).min(self.end());
            let before = bytes.get(index).copied().unwrap_or(0);
            bits.fold(before, |byte, at| {
                with_bit(byte, at, number >> (self.end() - 1 - at) & 1 == 1)
            })
        };
        let part: Vec<u8> = (self.offset / 8..self.end().div_ceil(8)).map(byte).collect();
        keyspace.patch(key, self.offset / 8, &part).map(drop)
    }
}

fn parse(mut words: Arguments<'_>) -> Result<Vec<(Field, Action)>, Reply> {
    let (mut all, mut overflow) = (Vec::new(), Overflow::Wrap);
    while let [word, rest @ ..] = words {
        words = match rest {
            [kind, offset, rest @ ..] if is_keyword(word, "get") => {
                all.push((Field::parse(kind, offset)?, Action::Get));
                rest
            }
            [kind, offset, number, rest @ ..]
                if is_keyword(word, "set") || is_keyword(word, "incrby") =>
            {
                let action = if is_keyword(word, "set") { Action::Set } else { Action::Add };
                all.push((
                    Field::parse(kind, offset)?,
                    action(parse_integer_argument(number)?, overflow),
                ));
                rest
            }
            [mode, rest @ ..] if is_keyword(word, "overflow") => {
                let modes = [
                    ("wrap", Overflow::Wrap),
                    ("sat", Overflow::Saturate),
                    ("fail", Overflow::Fail),
                ];
                let found = modes.into_iter().find(|(name, _)| is_keyword(mode, name));
                overflow = found.ok_or_else(|| Reply::error("Invalid OVERFLOW type specified"))?.1;
                rest
            }
            _ => return Err(Reply::syntax_error()),
        };
    }
    Ok(all)
}

pub(super) fn run(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    may_write: bool,
) -> Answer {
    let ([name], words) = leading(arguments)?;
    let all = parse(words)?;
    let writes = all.iter().filter(|(_, action)| !matches!(action, Action::Get));
    let end = writes.map(|(field, _)| field.end().div_ceil(8)).max();
    if end.is_some() && !may_write {
        return Err(Reply::error("BITFIELD_RO only supports the GET subcommand"));
    }
    let (key, value) = open(keyspace, name)?;
    // The string grows first, so that the command fails before it has changed a field.
    if let Some(end) = end.filter(|end| *end > value.map_or(0, |value| value.as_slice().len())) {
        keyspace.patch(&key, end, &[])?;
    }
    let mut replies = Vec::with_capacity(all.len());
    for (field, action) in all {
        let value = keyspace.string(&key)?.unwrap_or_default();
        let before = field.read(value.as_slice());
        let after = match action {
            Action::Get => Some(before),
            Action::Set(number, overflow) if field.is_signed => field.fit(number.into(), overflow),
            Action::Set(number, overflow) => field.fit(number.cast_unsigned().into(), overflow),
            Action::Add(by, overflow) => field.fit(before + i128::from(by), overflow),
        };
        if let Some(after) = after.filter(|after| *after != before) {
            field.write(keyspace, &key, value.as_slice(), after)?;
        }
        let shown =
            after.map(|after| if matches!(action, Action::Set(..)) { before } else { after });
        replies.push(shown.map_or(Reply::Nil, Reply::count));
    }
    Ok(Reply::Array(replies))
}
