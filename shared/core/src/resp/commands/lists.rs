//! Commands on lists. The handlers of blocking commands return at once, and the gateway waits.

use super::arguments::{
    MultiPop, magnitude, parse_at_least, parse_choice, parse_pop_count, resolve_ranks, to_u64,
};
use super::{Answer, Arguments, bulk, exactly, is_keyword, leading};
use crate::cache::collection::{Change, List};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::{Bytes, Key};
use crate::resp::number::{parse_integer_argument, parse_timeout};
use crate::resp::reply::Reply;
use crate::resp::table::{ALL_BUT_LAST, Command, Intent, NONE, ONE, TWO};

const LEFT: bool = false;
const RIGHT: bool = true;
const ENDS: [&str; 2] = ["left", "right"];

pub(super) const ROWS: &[Command] = &[
    Command::write("lpush", -3, ONE, |keyspace, words| push(keyspace, words, LEFT, true)),
    Command::write("rpush", -3, ONE, |keyspace, words| push(keyspace, words, RIGHT, true)),
    Command::write("lpushx", -3, ONE, |keyspace, words| push(keyspace, words, LEFT, false)),
    Command::write("rpushx", -3, ONE, |keyspace, words| push(keyspace, words, RIGHT, false)),
    Command::write("linsert", 5, ONE, insert),
    Command::write("lset", 4, ONE, replace),
    Command::write("lrem", 4, ONE, remove).with_intent(Intent::Shrink),
    Command::write("ltrim", 4, ONE, trim).with_intent(Intent::Shrink),
    Command::write("lpop", -2, ONE, |keyspace, words| pop(keyspace, words, LEFT, "lpop"))
        .with_intent(Intent::Shrink),
    Command::write("rpop", -2, ONE, |keyspace, words| pop(keyspace, words, RIGHT, "rpop"))
        .with_intent(Intent::Shrink),
    Command::write("blpop", -3, ALL_BUT_LAST, |keyspace, words| pop_any(keyspace, words, LEFT))
        .with_intent(Intent::Shrink),
    Command::write("brpop", -3, ALL_BUT_LAST, |keyspace, words| pop_any(keyspace, words, RIGHT))
        .with_intent(Intent::Shrink),
    Command::write("lmpop", -4, NONE.and_counted(1), |keyspace, words| {
        pop_many(keyspace, &MultiPop::parse(words, ENDS)?)
    })
    .with_intent(Intent::Shrink),
    Command::write("blmpop", -5, NONE.and_counted(2), |keyspace, words| {
        let ([timeout], rest) = leading(words)?;
        let pop = MultiPop::parse(rest, ENDS)?;
        parse_timeout(timeout).and_then(|_| pop_many(keyspace, &pop))
    })
    .with_intent(Intent::Shrink),
    Command::write("lmove", 5, TWO, move_between_ends),
    Command::write("blmove", 6, TWO, move_between_ends),
    Command::write("rpoplpush", 3, TWO, |keyspace, words| move_item(keyspace, words, RIGHT, LEFT)),
    Command::write("brpoplpush", 4, TWO, |keyspace, words| {
        let [_, _, timeout] = exactly(words)?;
        parse_timeout(timeout).and_then(|_| move_item(keyspace, words, RIGHT, LEFT))
    }),
    Command::read("llen", 2, ONE, |keyspace, words| {
        Ok(Reply::count(open(keyspace, words)?.1.len()))
    }),
    Command::read("lindex", 3, ONE, index),
    Command::read("lrange", 4, ONE, range),
    Command::read("lpos", -3, ONE, positions),
];

/// Returns the key and the list that the first argument names.
fn open(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<(Key, List), Reply> {
    let ([name], _) = leading(arguments)?;
    let key = keyspace.key(name)?;
    keyspace.list(&key).map(|list| (key, list))
}

/// Adds items to one end, one after the other, and returns the new length.
fn put(keyspace: &mut Keyspace<'_>, key: &Key, mut items: Vec<Bytes>, end: bool) -> Answer {
    let length = keyspace.list(key)?.len();
    let count = Reply::count(length + items.len());
    if end == LEFT {
        items.reverse();
    }
    let at = if end == LEFT { 0 } else { to_u64(length) };
    keyspace.edit(key, Change::Insert { at, items }).and(Ok(count))
}

/// Removes up to `count` items from one end, and returns them in that order.
fn take(
    keyspace: &mut Keyspace<'_>,
    key: &Key,
    count: usize,
    end: bool,
) -> Result<Vec<Bytes>, Reply> {
    let list = keyspace.list(key)?;
    let count = count.min(list.len());
    keyspace.spend_on_reply(count)?;
    let (start, items) = if end == LEFT {
        (0, list.iter_from(0).take(count).cloned().collect())
    } else {
        (list.len() - count, list.iter_back_from(usize::MAX).take(count).cloned().collect())
    };
    drop(list);
    keyspace
        .edit(key, Change::RemoveRanks { start: to_u64(start), count: to_u64(count) })
        .and(Ok(items))
}

fn push(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, end: bool, creates: bool) -> Answer {
    let ([name], items) = leading(arguments)?;
    let key = keyspace.key(name)?;
    if !creates && !keyspace.exists(&key) {
        return Ok(Reply::Integer(0));
    }
    put(keyspace, &key, items.iter().map(|item| (*item).into()).collect(), end)
}

fn pop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, end: bool, command: &str) -> Answer {
    let ([name], count) = leading(arguments)?;
    if count.len() > 1 {
        return Err(Reply::arity_error(command));
    }
    let count = parse_pop_count(count)?;
    let key = keyspace.key(name)?;
    let exists = keyspace.exists(&key);
    let mut items = take(keyspace, &key, count.unwrap_or(1), end)?;
    Ok(match count {
        None => Reply::value(items.pop()),
        Some(_) if exists => Reply::Array(items.into_iter().map(Reply::Bulk).collect()),
        Some(_) => Reply::NilArray,
    })
}

/// Pops from the first list that has items, and replies with its name and with `wrap(items)`.
fn pop_first(
    keyspace: &mut Keyspace<'_>,
    pop: &MultiPop<'_>,
    wrap: fn(Vec<Reply>) -> Reply,
) -> Answer {
    for (name, key) in pop.names.iter().zip(keyspace.keys(pop.names)?) {
        let items = take(keyspace, &key, pop.count, pop.is_last)?;
        if !items.is_empty() {
            return Ok(Reply::Array(vec![
                Reply::bulk(name),
                wrap(items.into_iter().map(Reply::Bulk).collect()),
            ]));
        }
    }
    Ok(Reply::NilArray)
}

fn pop_any(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, end: bool) -> Answer {
    let (timeout, names) = arguments.split_last().ok_or_else(Reply::syntax_error)?;
    parse_timeout(timeout)?;
    pop_first(keyspace, &MultiPop { names, is_last: end, count: 1 }, |mut items| {
        items.pop().unwrap_or(Reply::Nil)
    })
}

fn pop_many(keyspace: &mut Keyspace<'_>, pop: &MultiPop<'_>) -> Answer {
    pop_first(keyspace, pop, Reply::Array)
}

fn move_between_ends(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([_, _, from, to], timeout) = leading(arguments)?;
    let (from, to) = (parse_choice(from, ENDS)?, parse_choice(to, ENDS)?);
    timeout.first().map(|timeout| parse_timeout(timeout)).transpose()?;
    move_item(keyspace, arguments, from, to)
}

fn move_item(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    from: bool,
    to: bool,
) -> Answer {
    let ([_, target], _) = leading(arguments)?;
    let (source, list) = open(keyspace, arguments)?;
    let Some(item) = list.get(if from == LEFT { 0 } else { list.len().saturating_sub(1) }).cloned()
    else {
        return Ok(Reply::Nil);
    };
    drop(list);
    let target = keyspace.key(target)?;
    if source != target || from != to {
        // The push comes first, so that a list that is rotated keeps its time to live.
        put(keyspace, &target, vec![item.clone()], to)?;
        take(keyspace, &source, 1, from)?;
    }
    Ok(Reply::Bulk(item))
}

/// Converts a position that may count from the end.
fn resolve_index(list: &List, text: &[u8]) -> Result<Option<usize>, Reply> {
    let at = parse_integer_argument(text)?;
    let at = if at < 0 { list.len().checked_sub(magnitude(at)) } else { Some(magnitude(at)) };
    Ok(at.filter(|at| *at < list.len()))
}

fn index(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [_, at] = exactly(arguments)?;
    let (_, list) = open(keyspace, arguments)?;
    if list.is_empty() {
        return Ok(Reply::Nil);
    }
    Ok(resolve_index(&list, at)?.and_then(|at| list.get(at)).map_or(Reply::Nil, bulk))
}

fn replace(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [_, at, item] = exactly(arguments)?;
    let (key, list) = open(keyspace, arguments)?;
    if list.is_empty() {
        return Err(Reply::error("no such key"));
    }
    let at = resolve_index(&list, at)?.ok_or_else(|| Reply::error("index out of range"))?;
    drop(list);
    keyspace.edit(&key, Change::Replace { at: to_u64(at), item: item.into() }).and(Ok(Reply::OK))
}

fn range(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [_, from, to] = exactly(arguments)?;
    let (from, to) = (parse_integer_argument(from)?, parse_integer_argument(to)?);
    let (_, list) = open(keyspace, arguments)?;
    let range = resolve_ranks(list.len(), from, to);
    keyspace.spend_on_reply(range.len())?;
    Ok(Reply::Array(list.iter_from(range.start).take(range.len()).map(bulk).collect()))
}

fn trim(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [_, from, to] = exactly(arguments)?;
    let (from, to) = (parse_integer_argument(from)?, parse_integer_argument(to)?);
    let (key, length) = open(keyspace, arguments).map(|(key, list)| (key, list.len()))?;
    let kept =
        Some(resolve_ranks(length, from, to)).filter(|kept| !kept.is_empty()).unwrap_or(0..0);
    keyspace.edit(
        &key,
        Change::RemoveRanks { start: to_u64(kept.end), count: to_u64(length - kept.end) },
    )?;
    keyspace
        .edit(&key, Change::RemoveRanks { start: 0, count: to_u64(kept.start) })
        .and(Ok(Reply::OK))
}

/// How to search a list for an item.
#[derive(Clone, Copy)]
struct Search {
    from: bool,
    /// The number of matches to skip, and the most to return.
    skip: usize,
    count: usize,
    /// The most items to compare.
    examined: usize,
}

impl Search {
    const FIRST: Self = Self { from: LEFT, skip: 0, count: 1, examined: usize::MAX };

    fn run(
        self,
        keyspace: &mut Keyspace<'_>,
        list: &List,
        wanted: &[u8],
    ) -> Result<Vec<usize>, Reply> {
        let items: Box<dyn Iterator<Item = _>> = if self.from == LEFT {
            Box::new((0..list.len()).zip(list.iter_from(0)))
        } else {
            Box::new((0..list.len()).rev().zip(list.iter_back_from(usize::MAX)))
        };
        let mut found = Vec::new();
        for (at, item) in items.take(self.examined) {
            keyspace.spend(1)?;
            keyspace.spend_bytes(item.as_slice().len().min(wanted.len()))?;
            found.extend((item.as_slice() == wanted).then_some(at));
            if found.len() >= self.skip.saturating_add(self.count) {
                break;
            }
        }
        Ok(found.split_off(self.skip.min(found.len())))
    }
}

const fn all_if_zero(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

fn insert(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [_, side, pivot, item] = exactly(arguments)?;
    let is_after = parse_choice(side, ["before", "after"])?;
    let (key, list) = open(keyspace, arguments)?;
    let Some(at) = Search::FIRST.run(keyspace, &list, pivot)?.pop() else {
        return Ok(Reply::Integer(if list.is_empty() { 0 } else { -1 }));
    };
    let change =
        Change::Insert { at: to_u64(at + usize::from(is_after)), items: vec![item.into()] };
    keyspace.edit(&key, change).and(Ok(Reply::count(list.len() + 1)))
}

fn remove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [_, count, item] = exactly(arguments)?;
    let count = parse_integer_argument(count)?;
    let (key, list) = open(keyspace, arguments)?;
    let search = Search { from: count < 0, count: all_if_zero(magnitude(count)), ..Search::FIRST };
    let mut positions: Vec<_> =
        search.run(keyspace, &list, item)?.into_iter().map(to_u64).collect();
    drop(list);
    positions.sort_unstable();
    let count = Reply::count(positions.len());
    keyspace.edit(&key, Change::RemovePositions(positions)).and(Ok(count))
}

fn positions(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([_, item], options) = leading(arguments)?;
    let (mut search, mut has_count) = (Search::FIRST, false);
    for option in options.chunks(2) {
        match option {
            [name, rank] if is_keyword(name, "rank") => {
                let rank = parse_rank(rank)?;
                (search.from, search.skip) = (rank < 0, magnitude(rank) - 1);
            }
            [name, count] if is_keyword(name, "count") => {
                search.count = all_if_zero(parse_at_least(count, 0, "COUNT can't be negative")?);
                has_count = true;
            }
            [name, most] if is_keyword(name, "maxlen") => {
                search.examined = all_if_zero(parse_at_least(most, 0, "MAXLEN can't be negative")?);
            }
            _ => return Err(Reply::syntax_error()),
        }
    }
    let (_, list) = open(keyspace, arguments)?;
    let mut found = search.run(keyspace, &list, item)?.into_iter().map(Reply::count);
    Ok(if has_count { Reply::Array(found.collect()) } else { found.next().unwrap_or(Reply::Nil) })
}

fn parse_rank(text: &[u8]) -> Result<i64, Reply> {
    match parse_integer_argument(text)? {
        0 => Err(Reply::error(
            "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
             negative to start from the end of the list",
        )),
        i64::MIN => Err(Reply::error("value is out of range")),
        rank => Ok(rank),
    }
}
