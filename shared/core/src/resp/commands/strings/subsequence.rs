//! `LCS`: the longest common subsequence of two strings.

use crate::cache::keyspace::Keyspace;
use crate::resp::commands::arguments::magnitude;
use crate::resp::commands::{Answer, Arguments, is_keyword, leading};
use crate::resp::number::parse_integer_argument;
use crate::resp::reply::Reply;

#[derive(Default)]
struct Options {
    only_length: bool,
    with_positions: bool,
    with_run_lengths: bool,
    shortest_run: usize,
}

impl Options {
    fn parse(mut words: Arguments<'_>) -> Result<Self, Reply> {
        let mut all = Self::default();
        while let [word, rest @ ..] = words {
            words = rest;
            match rest {
                [length, rest @ ..] if is_keyword(word, "minmatchlen") => {
                    all.shortest_run = magnitude(parse_integer_argument(length)?.max(0));
                    words = rest;
                }
                _ if is_keyword(word, "len") => all.only_length = true,
                _ if is_keyword(word, "idx") => all.with_positions = true,
                _ if is_keyword(word, "withmatchlen") => all.with_run_lengths = true,
                _ => return Err(Reply::syntax_error()),
            }
        }
        if all.only_length && all.with_positions {
            let text = "If you want both the length and indexes, please just use IDX.";
            return Err(Reply::error(text));
        }
        Ok(all)
    }
}

/// Returns the positions of the subsequence's bytes in both strings, the last byte first.
fn common_positions(one: &[u8], other: &[u8]) -> Vec<[usize; 2]> {
    // For each pair of prefixes, whether shortening `one` keeps a longer subsequence than
    // shortening `other`. The lengths themselves are only needed for one row.
    let mut shortens_one = Vec::with_capacity(one.len() * other.len());
    let mut lengths = vec![0_usize; other.len()];
    for byte in one {
        let (mut left, mut diagonal) = (0, 0);
        for (length, other_byte) in lengths.iter_mut().zip(other) {
            let above = *length;
            shortens_one.push(above > left);
            *length = if byte == other_byte { diagonal + 1 } else { above.max(left) };
            (left, diagonal) = (*length, above);
        }
    }
    let mut positions = Vec::new();
    let mut ends = [one.len(), other.len()];
    while let [Some(row), Some(column)] = ends.map(|end| end.checked_sub(1)) {
        ends = if one.get(row) == other.get(column) {
            positions.push([row, column]);
            [row, column]
        } else if shortens_one.get(row * other.len() + column) == Some(&true) {
            [row, column + 1]
        } else {
            [row + 1, column]
        };
    }
    positions
}

pub(super) fn longest(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([one, other], options) = leading(arguments)?;
    let (one, other) = (keyspace.key(one)?, keyspace.key(other)?);
    let (Ok(one), Ok(other)) = (keyspace.string(&one), keyspace.string(&other)) else {
        return Err(Reply::error("The specified keys must contain string values"));
    };
    let (one, other) = (one.unwrap_or_default(), other.unwrap_or_default());
    let (one, other) = (one.as_slice(), other.as_slice());
    let options = Options::parse(options)?;
    keyspace.spend((one.len() + 1).saturating_mul(other.len() + 1) / 4)?;
    let positions = common_positions(one, other);
    let length = Reply::count(positions.len());
    if options.only_length {
        return Ok(length);
    }
    if !options.with_positions {
        let bytes = positions.iter().rev().filter_map(|[at, _]| one.get(*at).copied());
        return Ok(Reply::bulk(bytes.collect::<Vec<_>>()));
    }
    let describe = |run: &[[usize; 2]]| {
        let range = |at: usize| Reply::Array([at, at + run.len() - 1].map(Reply::count).into());
        let mut parts = Vec::from(run.last()?.map(range));
        parts.extend(options.with_run_lengths.then(|| Reply::count(run.len())));
        (run.len() >= options.shortest_run).then_some(Reply::Array(parts))
    };
    let runs = positions.chunk_by(|later, earlier| *later == earlier.map(|at| at + 1));
    Ok(Reply::map([
        ("matches", Reply::Array(runs.filter_map(describe).collect())),
        ("len", length),
    ]))
}
