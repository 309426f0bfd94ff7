//! Commands on a range of a sorted set, by rank, by score or by member.

use std::ops::Range;

use super::{Scored, list_reply, open, owned, replace};
use crate::cache::collection::{Change, SortedSet};
use crate::cache::keyspace::Keyspace;
use crate::resp::commands::arguments::{resolve_ranks, to_u64};
use crate::resp::commands::{Answer, Arguments, exactly, is_keyword, leading};
use crate::resp::number::{parse_integer_argument, parse_lenient_float};
use crate::resp::reply::Reply;

/// What the ends of a range are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Member,
}

/// The kind and the direction of a command's range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The options decide both.
    Any,
    Forward(By),
    Backward(By),
}

/// A position between two members.
enum Cut<'a> {
    Start,
    End,
    /// Before the members with this score, or after them if the flag is set.
    Score(f64, bool),
    /// Before this member, or after it if the flag is set.
    Member(&'a [u8], bool),
}

impl<'a> Cut<'a> {
    fn parse(text: &'a [u8], by: By, is_max: bool) -> Result<Self, Reply> {
        match (by, text) {
            (By::Member, b"-") => Ok(Self::Start),
            (By::Member, b"+") => Ok(Self::End),
            (By::Member, [b'[', member @ ..]) => Ok(Self::Member(member, is_max)),
            (By::Member, [b'(', member @ ..]) => Ok(Self::Member(member, !is_max)),
            (By::Member, _) => Err(Reply::error("min or max not valid string range item")),
            (By::Score | By::Rank, _) => {
                let exclusive = text.strip_prefix(b"(");
                let score = parse_lenient_float(exclusive.unwrap_or(text));
                let score = score.ok_or_else(|| Reply::error("min or max is not a float"))?;
                Ok(Self::Score(score, is_max != exclusive.is_some()))
            }
        }
    }

    /// Returns the number of members before this position.
    fn rank(&self, set: &SortedSet) -> usize {
        match *self {
            Self::Start => 0,
            Self::End => set.len(),
            Self::Score(at, is_after) => {
                set.partition_point(
                    |score, _| if is_after { score.get() <= at } else { score.get() < at },
                )
            }
            // With different scores the members are not sorted. A search by rank then still gives
            // the same result at every node, whatever the shape of its tree.
            Self::Member(at, is_after) => {
                let (mut low, mut high) = (0, set.len());
                while low < high {
                    let middle = low.midpoint(high);
                    let member = set.nth(middle).map_or(at, |(member, _)| member.as_slice());
                    if member < at || (is_after && member == at) {
                        low = middle + 1;
                    } else {
                        high = middle;
                    }
                }
                low
            }
        }
    }
}

enum Ends<'a> {
    Ranks(i64, i64),
    Cuts(Cut<'a>, Cut<'a>),
}

impl<'a> Ends<'a> {
    fn parse(min: &'a [u8], max: &'a [u8], by: By) -> Result<Self, Reply> {
        if by == By::Rank {
            return Ok(Self::Ranks(parse_integer_argument(min)?, parse_integer_argument(max)?));
        }
        Ok(Self::Cuts(Cut::parse(min, by, false)?, Cut::parse(max, by, true)?))
    }

    /// Returns the ranks in ascending order. With `is_reversed`, given ranks count from the end.
    fn ranks(&self, set: &SortedSet, is_reversed: bool) -> Range<usize> {
        match self {
            Self::Ranks(from, to) => {
                let range = resolve_ranks(set.len(), *from, *to);
                if is_reversed { set.len() - range.end..set.len() - range.start } else { range }
            }
            Self::Cuts(min, max) => {
                let end = max.rank(set);
                min.rank(set).min(end)..end
            }
        }
    }
}

/// The arguments of `ZRANGE` after the key.
struct Query<'a> {
    ends: Ends<'a>,
    is_reversed: bool,
    with_scores: bool,
    /// The offset and the count of `LIMIT`.
    limit: (i64, i64),
}

impl<'a> Query<'a> {
    fn parse(arguments: Arguments<'a>, form: Form, stores: bool) -> Result<Self, Reply> {
        let ([first, second], mut options) = leading(arguments)?;
        let mut by =
            if let Form::Forward(by) | Form::Backward(by) = form { Some(by) } else { None };
        let mut is_reversed = matches!(form, Form::Backward(_));
        let (mut with_scores, mut limit) = (false, (0, -1));
        while let [option, rest @ ..] = options {
            options = rest;
            match rest {
                [offset, count, rest @ ..] if is_keyword(option, "limit") => {
                    (limit, options) =
                        ((parse_integer_argument(offset)?, parse_integer_argument(count)?), rest);
                }
                _ if is_keyword(option, "withscores") && !stores => with_scores = true,
                _ if is_keyword(option, "rev") && form == Form::Any && !is_reversed => {
                    is_reversed = true;
                }
                _ if is_keyword(option, "byscore") && by.is_none() => by = Some(By::Score),
                _ if is_keyword(option, "bylex") && by.is_none() => by = Some(By::Member),
                _ => return Err(Reply::syntax_error()),
            }
        }
        let by = by.unwrap_or(By::Rank);
        if by == By::Rank && limit.1 != -1 {
            return Err(Reply::error(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if by == By::Member && with_scores {
            return Err(Reply::error(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (min, max) =
            if is_reversed && by != By::Rank { (second, first) } else { (first, second) };
        let limit = if by == By::Rank { (0, -1) } else { limit };
        Ok(Self { ends: Ends::parse(min, max, by)?, is_reversed, with_scores, limit })
    }

    fn run(&self, keyspace: &mut Keyspace<'_>, set: &SortedSet) -> Result<Vec<Scored>, Reply> {
        let range = self.ends.ranks(set, self.is_reversed);
        let [offset, count] =
            <[i64; 2]>::from(self.limit).map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        let offset = offset.min(range.len());
        let count = count.min(range.len() - offset);
        let start =
            if self.is_reversed { range.end - offset - count } else { range.start + offset };
        keyspace.spend_on_reply(count)?;
        Ok(members(set, start..start + count, self.is_reversed))
    }
}

/// Returns the members with these ranks.
pub(super) fn members(set: &SortedSet, ranks: Range<usize>, is_reversed: bool) -> Vec<Scored> {
    let mut members = Vec::with_capacity(ranks.len());
    members.extend(set.iter_from(ranks.start).take(ranks.len()).map(owned));
    if is_reversed {
        members.reverse();
    }
    members
}

pub(super) fn read(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, form: Form) -> Answer {
    let query = Query::parse(leading::<1>(arguments)?.1, form, false)?;
    let (_, set) = open(keyspace, arguments)?;
    Ok(list_reply(query.run(keyspace, &set)?, query.with_scores))
}

pub(super) fn store(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([target, source], rest) = leading(arguments)?;
    let query = Query::parse(rest, Form::Any, true)?;
    let target = keyspace.key(target)?;
    let (_, set) = open(keyspace, &[source])?;
    let members = query.run(keyspace, &set)?;
    replace(keyspace, &target, members)
}

pub(super) fn count(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, by: By) -> Answer {
    let [_, min, max] = exactly(arguments)?;
    let ends = Ends::parse(min, max, by)?;
    Ok(Reply::count(ends.ranks(&open(keyspace, arguments)?.1, false).len()))
}

pub(super) fn remove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, by: By) -> Answer {
    let [_, min, max] = exactly(arguments)?;
    let ends = Ends::parse(min, max, by)?;
    let (key, ranks) =
        open(keyspace, arguments).map(|(key, set)| (key, ends.ranks(&set, false)))?;
    keyspace.edit(
        &key,
        Change::RemoveRanks { start: to_u64(ranks.start), count: to_u64(ranks.len()) },
    )?;
    Ok(Reply::count(ranks.len()))
}
