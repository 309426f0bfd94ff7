//! Commands on sorted sets. The handlers of blocking commands return at once, and the gateway waits.

mod combine;
mod ranges;

use std::collections::{BTreeMap, BTreeSet};

use self::combine::Operation;
use self::ranges::{By, Form};
use super::arguments::{MultiPop, Scan, parse_pop_count, parse_sample, random_ranks, to_u64};
use super::{Answer, Arguments, bulk, exactly, is_keyword, leading};
use crate::cache::collection::{Change, Score, SortedSet};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::{Bytes, Key};
use crate::resp::number::{format_double, is_out_of_range, parse_float_argument, parse_timeout};
use crate::resp::reply::Reply;
use crate::resp::table::{ALL_BUT_LAST, Command, Intent, NONE, ONE, TWO};

const ENDS: [&str; 2] = ["min", "max"];

pub(super) const ROWS: &[Command] = &[
    Command::write("zadd", -4, ONE, add),
    Command::write("zincrby", 4, ONE, |keyspace, words| {
        let [key, by, member] = exactly(words)?;
        add(keyspace, &[key, b"incr", by, member])
    }),
    Command::write("zrem", -3, ONE, remove).with_intent(Intent::Shrink),
    Command::write("zpopmin", -2, ONE, |keyspace, words| pop(keyspace, words, false))
        .with_intent(Intent::Shrink),
    Command::write("zpopmax", -2, ONE, |keyspace, words| pop(keyspace, words, true))
        .with_intent(Intent::Shrink),
    Command::write("bzpopmin", -3, ALL_BUT_LAST, |keyspace, words| pop_any(keyspace, words, false))
        .with_intent(Intent::Shrink),
    Command::write("bzpopmax", -3, ALL_BUT_LAST, |keyspace, words| pop_any(keyspace, words, true))
        .with_intent(Intent::Shrink),
    Command::write("zmpop", -4, NONE.and_counted(1), |keyspace, words| {
        pop_many(keyspace, &MultiPop::parse(words, ENDS)?)
    })
    .with_intent(Intent::Shrink),
    Command::write("bzmpop", -5, NONE.and_counted(2), |keyspace, words| {
        let ([timeout], rest) = leading(words)?;
        let pop = MultiPop::parse(rest, ENDS)?;
        parse_timeout(timeout).and_then(|_| pop_many(keyspace, &pop))
    })
    .with_intent(Intent::Shrink),
    Command::read("zcard", 2, ONE, |keyspace, words| {
        Ok(Reply::count(open(keyspace, words)?.1.len()))
    }),
    Command::read("zscore", 3, ONE, |keyspace, words| {
        Ok(scores(keyspace, words)?.pop().unwrap_or(Reply::Nil))
    }),
    Command::read("zmscore", -3, ONE, |keyspace, words| scores(keyspace, words).map(Reply::Array)),
    Command::read("zrank", 3, ONE, |keyspace, words| rank(keyspace, words, false)),
    Command::read("zrevrank", 3, ONE, |keyspace, words| rank(keyspace, words, true)),
    Command::read("zrandmember", -2, ONE, random),
    Command::read("zscan", -3, ONE, scan),
    Command::read("zrange", -4, ONE, |keyspace, words| ranges::read(keyspace, words, Form::Any)),
    Command::read("zrevrange", -4, ONE, |keyspace, words| {
        ranges::read(keyspace, words, Form::Backward(By::Rank))
    }),
    Command::read("zrangebyscore", -4, ONE, |keyspace, words| {
        ranges::read(keyspace, words, Form::Forward(By::Score))
    }),
    Command::read("zrevrangebyscore", -4, ONE, |keyspace, words| {
        ranges::read(keyspace, words, Form::Backward(By::Score))
    }),
    Command::read("zrangebylex", -4, ONE, |keyspace, words| {
        ranges::read(keyspace, words, Form::Forward(By::Member))
    }),
    Command::read("zrevrangebylex", -4, ONE, |keyspace, words| {
        ranges::read(keyspace, words, Form::Backward(By::Member))
    }),
    Command::write("zrangestore", -5, TWO, ranges::store),
    Command::read("zcount", 4, ONE, |keyspace, words| ranges::count(keyspace, words, By::Score)),
    Command::read("zlexcount", 4, ONE, |keyspace, words| {
        ranges::count(keyspace, words, By::Member)
    }),
    Command::write("zremrangebyrank", 4, ONE, |keyspace, words| {
        ranges::remove(keyspace, words, By::Rank)
    })
    .with_intent(Intent::Shrink),
    Command::write("zremrangebyscore", 4, ONE, |keyspace, words| {
        ranges::remove(keyspace, words, By::Score)
    })
    .with_intent(Intent::Shrink),
    Command::write("zremrangebylex", 4, ONE, |keyspace, words| {
        ranges::remove(keyspace, words, By::Member)
    })
    .with_intent(Intent::Shrink),
    Command::read("zunion", -3, NONE.and_counted(1), |keyspace, words| {
        Operation::Union.read(keyspace, words)
    }),
    Command::read("zinter", -3, NONE.and_counted(1), |keyspace, words| {
        Operation::Intersection.read(keyspace, words)
    }),
    Command::read("zdiff", -3, NONE.and_counted(1), |keyspace, words| {
        Operation::Difference.read(keyspace, words)
    }),
    Command::read("zintercard", -3, NONE.and_counted(1), combine::count_intersection),
    Command::write("zunionstore", -4, ONE.and_counted(2), |keyspace, words| {
        Operation::Union.store(keyspace, words)
    }),
    Command::write("zinterstore", -4, ONE.and_counted(2), |keyspace, words| {
        Operation::Intersection.store(keyspace, words)
    }),
    Command::write("zdiffstore", -4, ONE.and_counted(2), |keyspace, words| {
        Operation::Difference.store(keyspace, words)
    }),
];

type Scored = (Bytes, Score);
type Pairs<'a> = &'a [[&'a [u8]; 2]];

/// Returns the key and the sorted set that the first argument names.
fn open(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<(Key, SortedSet), Reply> {
    let ([name], _) = leading(arguments)?;
    let key = keyspace.key(name)?;
    keyspace.sorted_set(&key).map(|set| (key, set))
}

fn owned((member, score): (&Bytes, Score)) -> Scored {
    (member.clone(), score)
}

fn pair((member, score): Scored) -> [Reply; 2] {
    [Reply::Bulk(member), Reply::double(score.get())]
}

fn list_reply(members: impl IntoIterator<Item = Scored>, with_scores: bool) -> Reply {
    if with_scores {
        return Reply::Pairs(members.into_iter().flat_map(pair).collect());
    }
    Reply::Array(members.into_iter().map(|(member, _)| Reply::Bulk(member)).collect())
}

/// Replaces a key by a sorted set of different members, and returns their number.
fn replace(keyspace: &mut Keyspace<'_>, key: &Key, members: Vec<Scored>) -> Answer {
    let count = Reply::count(members.len());
    keyspace.delete(key);
    keyspace.edit(key, Change::SetScores(members)).and(Ok(count))
}

fn parse_score(text: &[u8]) -> Result<Score, Reply> {
    let score = parse_float_argument(text).ok().filter(|number| !is_out_of_range(text, *number));
    score.and_then(Score::new).ok_or_else(|| Reply::error("value is not a valid float"))
}

/// Returns which of `NX`, `XX`, `GT`, `LT`, `CH` and `INCR` are given, and the scores and members.
fn parse_add(mut words: Arguments<'_>) -> Result<([bool; 6], Pairs<'_>), Reply> {
    let mut flags = [false; 6];
    while let [word, rest @ ..] = words
        && let Some((flag, _)) = flags
            .iter_mut()
            .zip(["nx", "xx", "gt", "lt", "ch", "incr"])
            .find(|(_, name)| is_keyword(word, name))
    {
        (*flag, words) = (true, rest);
    }
    let (pairs @ [_, ..], []) = words.as_chunks::<2>() else { return Err(Reply::syntax_error()) };
    let [nx, xx, gt, lt, _, incr] = flags;
    let clash = if nx && xx {
        "XX and NX options at the same time are not compatible"
    } else if (nx && (gt || lt)) || (gt && lt) {
        "GT, LT, and/or NX options at the same time are not compatible"
    } else if incr && pairs.len() > 1 {
        "INCR option supports a single increment-element pair"
    } else {
        return Ok((flags, pairs));
    };
    Err(Reply::error(clash))
}

fn add(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([nx, xx, gt, lt, ch, incr], pairs) = parse_add(leading::<1>(arguments)?.1)?;
    keyspace.spend(pairs.len())?;
    let given: Vec<_> =
        pairs.iter().map(|[score, _]| parse_score(score)).collect::<Result<_, _>>()?;
    let (key, set) = open(keyspace, arguments)?;
    let mut changed = BTreeMap::new();
    let (mut count, mut last) = (0, None);
    for ([_, member], mut score) in pairs.iter().zip(given) {
        let before = changed.get(member).copied().or_else(|| set.score(member));
        if if before.is_some() { nx } else { xx } {
            continue;
        }
        if let Some(before) = before.filter(|_| incr) {
            let not_a_number = || Reply::error("resulting score is not a number (NaN)");
            score = Score::new(before.get() + score.get()).ok_or_else(not_a_number)?;
        }
        if before.is_some_and(|before| (gt && score <= before) || (lt && score >= before)) {
            continue;
        }
        last = Some(score);
        if before != Some(score) {
            count += i64::from(ch || before.is_none());
            changed.insert(*member, score);
        }
    }
    drop(set);
    keyspace.edit(
        &key,
        Change::SetScores(
            changed.into_iter().map(|(member, score)| (member.into(), score)).collect(),
        ),
    )?;
    Ok(if incr {
        last.map_or(Reply::Nil, |score| Reply::double(score.get()))
    } else {
        Reply::Integer(count)
    })
}

fn remove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (key, set) = open(keyspace, arguments)?;
    keyspace.spend(arguments.len())?;
    let members: BTreeSet<_> =
        arguments.iter().skip(1).filter(|it| set.score(it).is_some()).collect();
    drop(set);
    keyspace
        .edit(&key, Change::Remove(members.iter().map(|member| (**member).into()).collect()))?;
    Ok(Reply::count(members.len()))
}

/// Removes up to `count` members from one end, and returns them in that order.
fn take(
    keyspace: &mut Keyspace<'_>,
    key: &Key,
    count: usize,
    is_max: bool,
) -> Result<Vec<Scored>, Reply> {
    let set = keyspace.sorted_set(key)?;
    let count = count.min(set.len());
    keyspace.spend_on_reply(count)?;
    let start = if is_max { set.len() - count } else { 0 };
    let members = ranges::members(&set, start..start + count, is_max);
    drop(set);
    keyspace
        .edit(key, Change::RemoveRanks { start: to_u64(start), count: to_u64(count) })
        .and(Ok(members))
}

fn pop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, is_max: bool) -> Answer {
    let ([name], count) = leading(arguments)?;
    let count = parse_pop_count(count)?;
    let key = keyspace.key(name)?;
    let replies =
        take(keyspace, &key, count.unwrap_or(1), is_max)?.into_iter().flat_map(pair).collect();
    Ok(if count.is_some() { Reply::Pairs(replies) } else { Reply::Array(replies) })
}

/// Pops from the first set that has members, and replies with its name and with `wrap(members)`.
fn pop_first(
    keyspace: &mut Keyspace<'_>,
    pop: &MultiPop<'_>,
    wrap: fn(Vec<Scored>) -> Vec<Reply>,
) -> Answer {
    for (name, key) in pop.names.iter().zip(keyspace.keys(pop.names)?) {
        let members = take(keyspace, &key, pop.count, pop.is_last)?;
        if !members.is_empty() {
            return Ok(Reply::Array(
                [Reply::bulk(name)].into_iter().chain(wrap(members)).collect(),
            ));
        }
    }
    Ok(Reply::NilArray)
}

fn pop_any(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, is_max: bool) -> Answer {
    let (timeout, names) = arguments.split_last().ok_or_else(Reply::syntax_error)?;
    parse_timeout(timeout)?;
    let pop = MultiPop { names, is_last: is_max, count: 1 };
    pop_first(keyspace, &pop, |members| members.into_iter().flat_map(pair).collect())
}

fn pop_many(keyspace: &mut Keyspace<'_>, pop: &MultiPop<'_>) -> Answer {
    pop_first(keyspace, pop, |members| {
        vec![Reply::Array(members.into_iter().map(|one| Reply::Array(pair(one).into())).collect())]
    })
}

fn scores(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Vec<Reply>, Reply> {
    let (_, set) = open(keyspace, arguments)?;
    keyspace.spend(arguments.len())?;
    let score =
        |member: &&[u8]| set.score(member).map_or(Reply::Nil, |score| Reply::double(score.get()));
    Ok(arguments.iter().skip(1).map(score).collect())
}

fn rank(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, is_reversed: bool) -> Answer {
    let [_, member] = exactly(arguments)?;
    let (_, set) = open(keyspace, arguments)?;
    let rank = set.rank(member).map(|rank| if is_reversed { set.len() - 1 - rank } else { rank });
    Ok(rank.map_or(Reply::Nil, Reply::count))
}

fn random(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let sample = parse_sample(leading::<1>(arguments)?.1, "withscores")?;
    let (_, set) = open(keyspace, arguments)?;
    let ranks = random_ranks(keyspace, set.len(), sample.map_or(1, |(count, _)| count))?;
    let mut members = ranks.into_iter().filter_map(|rank| set.nth(rank));
    Ok(match sample {
        None => members.next().map_or(Reply::Nil, |(member, _)| bulk(member)),
        Some((_, with_scores)) => list_reply(members.map(owned), with_scores),
    })
}

fn scan(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (scan, set) = Scan::open(keyspace, arguments, open)?;
    let page = if Scan::is_whole(set.len()) {
        (0, set.iter_from(0).collect())
    } else {
        set.scan(scan.cursor, scan.count)
    };
    let replies =
        |(member, score): (&Bytes, Score)| [bulk(member), Reply::bulk(format_double(score.get()))];
    scan.reply(keyspace, page, |(member, _)| member.as_slice(), replies)
}
