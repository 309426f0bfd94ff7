//! Arguments that the commands of several types share: counts, ranges and the options of scans.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Arguments, is_keyword, leading};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::Key;
use crate::resp::glob;
use crate::resp::number::{
    parse_integer_argument, parse_strict_integer, parse_within, saturating_i64,
};
use crate::resp::reply::{Reply, argument_excerpt};
use crate::resp::request::check_pattern;

/// A scan returns a collection of at most this many elements in one page, as Redis does.
const WHOLE_SCAN_MAX: usize = 128;
/// Maximum number of elements that one page of a scan examines.
const PAGE_MAX: usize = 10_000;

pub(super) fn to_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

/// Converts the magnitude of a number to a count.
pub(super) fn magnitude(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

/// Parses a number of at least `least`, and fails with this message for anything else.
pub(super) fn parse_at_least(text: &[u8], least: i64, message: &str) -> Result<usize, Reply> {
    let number = parse_strict_integer(text).filter(|number| *number >= least);
    number.map(magnitude).ok_or_else(|| Reply::error(message))
}

/// Parses the optional count of a pop.
pub(super) fn parse_pop_count(arguments: Arguments<'_>) -> Result<Option<usize>, Reply> {
    match arguments {
        [] => Ok(None),
        [count] => parse_at_least(count, 0, "value is out of range, must be positive").map(Some),
        _ => Err(Reply::syntax_error()),
    }
}

/// Converts inclusive positions to a range. A negative position counts from the end.
pub(super) fn resolve_ranks(length: usize, from: i64, to: i64) -> Range<usize> {
    let place = |at: i64| if at < 0 { at.saturating_add(saturating_i64(length)) } else { at };
    let end = usize::try_from(place(to).saturating_add(1)).unwrap_or(0).min(length);
    usize::try_from(place(from)).unwrap_or(0).min(end)..end
}

/// The arguments of `LMPOP` and `ZMPOP`.
pub(super) struct MultiPop<'a> {
    pub(super) names: Arguments<'a>,
    /// Whether the second of the two ends is wanted.
    pub(super) is_last: bool,
    pub(super) count: usize,
}

impl<'a> MultiPop<'a> {
    pub(super) fn parse(arguments: Arguments<'a>, ends: [&str; 2]) -> Result<Self, Reply> {
        let ([count], rest) = leading(arguments)?;
        let count = parse_at_least(count, 1, "numkeys should be greater than 0")?;
        let (names, rest) = rest.split_at_checked(count).ok_or_else(Reply::syntax_error)?;
        let ([end], options) = leading(rest)?;
        let is_last = parse_choice(end, ends)?;
        let count = match options {
            [] => 1,
            [option, count, rest @ ..] if is_keyword(option, "count") => {
                let count = parse_at_least(count, 1, "count should be greater than 0")?;
                rest.is_empty().then_some(count).ok_or_else(Reply::syntax_error)?
            }
            _ => return Err(Reply::syntax_error()),
        };
        Ok(Self { names, is_last, count })
    }
}

/// Returns whether a word is the second of two keywords.
pub(super) fn parse_choice(word: &[u8], [first, second]: [&str; 2]) -> Result<bool, Reply> {
    let is_valid = is_keyword(word, first) || is_keyword(word, second);
    is_valid.then(|| is_keyword(word, second)).ok_or_else(Reply::syntax_error)
}

/// Parses the `LIMIT` of `SINTERCARD` and `ZINTERCARD`.
pub(super) fn parse_limit(options: Arguments<'_>) -> Result<usize, Reply> {
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [name, limit] if is_keyword(name, "limit") => {
                parse_at_least(limit, 0, "LIMIT can't be negative")?
            }
            _ => return Err(Reply::syntax_error()),
        };
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

/// Parses the count of a command that picks at random, and its optional keyword.
pub(super) fn parse_sample(
    arguments: Arguments<'_>,
    keyword: &str,
) -> Result<Option<(i64, bool)>, Reply> {
    let Some((count, rest)) = arguments.split_first() else { return Ok(None) };
    if keyword.is_empty() && !rest.is_empty() {
        return Err(Reply::syntax_error());
    }
    let count = parse_within(count, -i64::MAX, i64::MAX)?;
    let has_keyword = match rest {
        [] => false,
        [word] if is_keyword(word, keyword) => true,
        _ => return Err(Reply::syntax_error()),
    };
    if has_keyword && count.abs() > i64::MAX / 2 {
        return Err(Reply::error("value is out of range"));
    }
    Ok(Some((count, has_keyword)))
}

/// Picks ranks below `length` at random: `count` different ones, or `-count` that may repeat.
pub(super) fn random_ranks(
    keyspace: &mut Keyspace<'_>,
    length: usize,
    count: i64,
) -> Result<Vec<usize>, Reply> {
    let wanted =
        if count < 0 && length > 0 { magnitude(count) } else { magnitude(count).min(length) };
    keyspace.spend(wanted.saturating_mul(4))?;
    if count < 0 {
        return Ok((0..wanted).map(|_| keyspace.random_below(length)).collect());
    }
    if wanted == length {
        return Ok((0..length).collect());
    }
    // A partial Fisher-Yates shuffle, which stores only the positions that it has swapped.
    let mut swapped = BTreeMap::new();
    let pick = |first: usize| {
        let at = first + keyspace.random_below(length - first);
        let replacement = swapped.get(&first).copied().unwrap_or(first);
        swapped.insert(at, replacement).unwrap_or(at)
    };
    Ok((0..wanted).map(pick).collect())
}

/// Parses a cursor as C's `strtoul` does, which accepts an empty text and wraps a negative number.
fn parse_cursor(text: &[u8]) -> Result<u64, Reply> {
    let text = if text.is_empty() { "0".to_owned() } else { argument_excerpt(text) };
    let cursor = text.parse::<u64>().or_else(|_| text.parse().map(i64::cast_unsigned));
    cursor.map_err(|_| Reply::error("invalid cursor"))
}

/// The arguments of `HSCAN`, `SSCAN` and `ZSCAN` after the key.
pub(super) struct Scan {
    pub(super) cursor: u64,
    pub(super) count: usize,
    pattern: Option<Vec<u8>>,
}

impl Scan {
    /// Parses the arguments and opens the collection. As in Redis, the options are ignored if the
    /// key is missing.
    pub(super) fn open<T>(
        keyspace: &mut Keyspace<'_>,
        arguments: Arguments<'_>,
        open: impl FnOnce(&mut Keyspace<'_>, Arguments<'_>) -> Result<(Key, T), Reply>,
    ) -> Result<(Self, T), Reply> {
        let ([_, cursor], options) = leading(arguments)?;
        let mut scan = Self { cursor: parse_cursor(cursor)?, count: 10, pattern: None };
        let (key, collection) = open(keyspace, arguments)?;
        let options = if keyspace.exists(&key) { options } else { &[] };
        for option in options.chunks(2) {
            match option {
                [name, text] if is_keyword(name, "match") => {
                    scan.pattern = Some(check_pattern(text)?);
                }
                [name, count]
                    if is_keyword(name, "count") && parse_integer_argument(count)? > 0 =>
                {
                    scan.count = magnitude(parse_integer_argument(count)?).min(PAGE_MAX);
                }
                _ => return Err(Reply::syntax_error()),
            }
        }
        Ok((scan, collection))
    }

    /// Returns whether a collection of this length is returned in one page, in its usual order.
    pub(super) const fn is_whole(length: usize) -> bool {
        length <= WHOLE_SCAN_MAX
    }

    /// Builds the reply from the next cursor and the elements of a page, each with its name.
    pub(super) fn reply<'a, T, R: IntoIterator<Item = Reply>>(
        &self,
        keyspace: &mut Keyspace<'_>,
        (cursor, page): (u64, Vec<T>),
        name: impl Fn(&T) -> &'a [u8],
        replies: impl Fn(T) -> R,
    ) -> Result<Reply, Reply> {
        keyspace.spend(page.len())?;
        let mut found = Vec::new();
        for element in page {
            if let Some(pattern) = &self.pattern {
                keyspace.spend_bytes(pattern.len() * name(&element).len())?;
                if !glob::matches(pattern, name(&element)) {
                    continue;
                }
            }
            found.extend(replies(element));
        }
        Ok(crate::resp::request::scan_reply(cursor, found))
    }
}
