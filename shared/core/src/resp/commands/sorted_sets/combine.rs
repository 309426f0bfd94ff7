//! Unions, intersections and differences of sorted sets. A plain set has the score 1.

use std::collections::BTreeMap;

use super::{Scored, list_reply, parse_score, replace};
use crate::cache::collection::{Score, Set, SortedSet};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::Bytes;
use crate::resp::commands::arguments::{magnitude, parse_limit};
use crate::resp::commands::{Answer, Arguments, is_keyword, leading};
use crate::resp::number::parse_integer_argument;
use crate::resp::reply::Reply;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// One of the combined keys. One of its sets is empty.
struct Source {
    sorted: SortedSet,
    plain: Set,
    weight: f64,
}

fn zero_if_nan(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

impl Source {
    fn len(&self) -> usize {
        self.sorted.len() + self.plain.len()
    }

    fn iter(&self) -> impl Iterator<Item = (&Bytes, f64)> {
        let sorted = self.sorted.iter_from(0).map(|(member, score)| (member, score.get()));
        let all = sorted.chain(self.plain.iter().map(|member| (member, 1.0)));
        all.map(|(member, score)| (member, zero_if_nan(score * self.weight)))
    }

    fn score(&self, member: &Bytes) -> Option<f64> {
        let plain = || self.plain.contains(member.as_slice()).then_some(1.0);
        let score = self.sorted.score(member.as_slice()).map(Score::get).or_else(plain)?;
        Some(score * self.weight)
    }
}

/// Opens the keys that follow their number, and returns them with the options after them.
fn open_sources<'a>(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'a>,
    command: &str,
) -> Result<(Vec<Source>, Arguments<'a>), Reply> {
    let ([count], rest) = leading(arguments)?;
    let count = parse_integer_argument(count)?;
    if count < 1 {
        return Err(Reply::error(format!(
            "at least 1 input key is needed for '{command}' command"
        )));
    }
    let (names, options) =
        rest.split_at_checked(magnitude(count)).ok_or_else(Reply::syntax_error)?;
    let mut sources = Vec::with_capacity(names.len());
    for key in keyspace.keys(names)? {
        sources.push(match keyspace.members(&key) {
            Ok(plain) => Source { sorted: SortedSet::default(), plain, weight: 1.0 },
            Err(_) => {
                Source { sorted: keyspace.sorted_set(&key)?, plain: Set::default(), weight: 1.0 }
            }
        });
    }
    Ok((sources, options))
}

type Aggregate = fn(f64, f64) -> f64;

const SUM: Aggregate = |one, other| zero_if_nan(one + other);

fn parse_aggregate(word: &[u8]) -> Result<Aggregate, Reply> {
    let all: [(_, Aggregate); 3] = [("sum", SUM), ("min", f64::min), ("max", f64::max)];
    let found = all.into_iter().find(|(name, _)| is_keyword(word, name));
    found.map(|(_, aggregate)| aggregate).ok_or_else(Reply::syntax_error)
}

impl Operation {
    pub(super) fn read(self, keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
        let (mut members, with_scores) = self.run(keyspace, arguments, false)?;
        members.sort_unstable_by(|one, other| (one.1, &one.0).cmp(&(other.1, &other.0)));
        Ok(list_reply(members, with_scores))
    }

    pub(super) fn store(self, keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
        let ([target], rest) = leading(arguments)?;
        let target = keyspace.key(target)?;
        let (members, _) = self.run(keyspace, rest, true)?;
        replace(keyspace, &target, members)
    }

    /// Returns the members, and whether the reply includes their scores.
    fn run(
        self,
        keyspace: &mut Keyspace<'_>,
        arguments: Arguments<'_>,
        stores: bool,
    ) -> Result<(Vec<Scored>, bool), Reply> {
        let name = match self {
            Self::Union => "zunion",
            Self::Intersection => "zinter",
            Self::Difference => "zdiff",
        };
        let command = format!("{name}{}", if stores { "store" } else { "" });
        let (mut sources, mut options) = open_sources(keyspace, arguments, &command)?;
        let (mut aggregate, mut with_scores) = (SUM, false);
        while let [option, rest @ ..] = options {
            let has_weights = self != Self::Difference;
            options = if has_weights && is_keyword(option, "weights") {
                let (weights, rest) =
                    rest.split_at_checked(sources.len()).ok_or_else(Reply::syntax_error)?;
                for (source, weight) in sources.iter_mut().zip(weights) {
                    source.weight = parse_score(weight)
                        .map(Score::get)
                        .map_err(|_| Reply::error("weight value is not a float"))?;
                }
                rest
            } else if has_weights && is_keyword(option, "aggregate") {
                let ([word], rest) = leading(rest)?;
                aggregate = parse_aggregate(word)?;
                rest
            } else if !stores && is_keyword(option, "withscores") {
                with_scores = true;
                rest
            } else {
                return Err(Reply::syntax_error());
            };
        }
        Ok((self.combine(keyspace, sources, aggregate, usize::MAX)?, with_scores))
    }

    fn combine(
        self,
        keyspace: &mut Keyspace<'_>,
        mut sources: Vec<Source>,
        aggregate: Aggregate,
        limit: usize,
    ) -> Result<Vec<Scored>, Reply> {
        if self != Self::Difference {
            sources.sort_by_key(Source::len);
        }
        let scored = |(member, score): (&Bytes, f64)| Some((member.clone(), Score::new(score)?));
        if self == Self::Union {
            keyspace.spend(sources.iter().map(|source| 3 * source.len()).sum())?;
            let mut all = BTreeMap::new();
            for (member, score) in sources.iter().flat_map(Source::iter) {
                all.entry(member).and_modify(|sum| *sum = aggregate(*sum, score)).or_insert(score);
            }
            return Ok(all.into_iter().filter_map(scored).collect());
        }
        let Some((first, others)) = sources.split_first() else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for (member, score) in first.iter() {
            keyspace.spend(sources.len())?;
            keyspace.spend_bytes(sources.len() * member.as_slice().len())?;
            let score = if self == Self::Difference {
                others.iter().all(|other| other.score(member).is_none()).then_some(score)
            } else {
                others
                    .iter()
                    .try_fold(score, |sum, other| Some(aggregate(sum, other.score(member)?)))
            };
            found.extend(score.and_then(|score| scored((member, score))));
            if found.len() == limit {
                break;
            }
        }
        Ok(found)
    }
}

pub(super) fn count_intersection(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (sources, options) = open_sources(keyspace, arguments, "zintercard")?;
    let limit = parse_limit(options)?;
    Ok(Reply::count(Operation::Intersection.combine(keyspace, sources, SUM, limit)?.len()))
}
