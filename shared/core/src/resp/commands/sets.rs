//! Commands on sets.

use std::collections::BTreeSet;

use super::arguments::{
    Scan, parse_at_least, parse_limit, parse_pop_count, parse_sample, random_ranks,
};
use super::{Answer, Arguments, bulk, exactly, leading};
use crate::cache::collection::{Change, Set};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::{Bytes, Key};
use crate::resp::number::saturating_i64;
use crate::resp::reply::Reply;
use crate::resp::table::{ALL, Command, Intent, NONE, ONE, TWO};

pub(super) const ROWS: &[Command] = &[
    Command::write("sadd", -3, ONE, add),
    Command::write("srem", -3, ONE, remove).with_intent(Intent::Shrink),
    Command::write("spop", -2, ONE, pop).with_intent(Intent::Shrink),
    Command::write("smove", 4, TWO, move_member),
    Command::read("scard", 2, ONE, |keyspace, words| {
        Ok(Reply::count(open(keyspace, words)?.1.len()))
    }),
    Command::read("sismember", 3, ONE, |keyspace, words| {
        Ok(contains(keyspace, words)?.pop().unwrap_or(Reply::Nil))
    }),
    Command::read("smismember", -3, ONE, |keyspace, words| {
        contains(keyspace, words).map(Reply::Array)
    }),
    Command::read("smembers", 2, ONE, members),
    Command::read("srandmember", -2, ONE, random),
    Command::read("sscan", -3, ONE, scan),
    Command::read("sinter", -2, ALL, |keyspace, words| combine(keyspace, words, intersection)),
    Command::read("sunion", -2, ALL, |keyspace, words| combine(keyspace, words, union)),
    Command::read("sdiff", -2, ALL, |keyspace, words| combine(keyspace, words, difference)),
    Command::read("sintercard", -3, NONE.and_counted(1), count_intersection),
    Command::write("sinterstore", -3, ALL, |keyspace, words| store(keyspace, words, intersection)),
    Command::write("sdiffstore", -3, ALL, |keyspace, words| store(keyspace, words, difference)),
    Command::write("sunionstore", -3, ALL, store_union),
];

/// Computes the members of a combination of sets.
type Operation = fn(&mut Keyspace<'_>, Vec<Set>) -> Result<Vec<Bytes>, Reply>;

/// Returns the key and the set that the first argument names.
fn open(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<(Key, Set), Reply> {
    let ([name], _) = leading(arguments)?;
    let key = keyspace.key(name)?;
    keyspace.members(&key).map(|set| (key, set))
}

fn open_all(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Result<Vec<Set>, Reply> {
    keyspace.keys(names)?.iter().map(|key| keyspace.members(key)).collect()
}

/// Returns the key, and the different members among the arguments that are in its set, or are not.
fn select(
    keyspace: &mut Keyspace<'_>,
    arguments: Arguments<'_>,
    are_in: bool,
) -> Result<(Key, Vec<Bytes>), Reply> {
    let (key, set) = open(keyspace, arguments)?;
    keyspace.spend(arguments.len())?;
    let members: BTreeSet<_> =
        arguments.iter().skip(1).filter(|it| set.contains(it) == are_in).collect();
    Ok((key, members.into_iter().map(|member| (*member).into()).collect()))
}

fn add(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (key, members) = select(keyspace, arguments, false)?;
    let count = Reply::count(members.len());
    keyspace.edit(&key, Change::AddMembers(members)).and(Ok(count))
}

fn remove(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (key, members) = select(keyspace, arguments, true)?;
    let count = Reply::count(members.len());
    keyspace.edit(&key, Change::Remove(members)).and(Ok(count))
}

fn pop(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let count = parse_pop_count(leading::<1>(arguments)?.1)?;
    let (key, set) = open(keyspace, arguments)?;
    let ranks = random_ranks(keyspace, set.len(), count.map_or(1, saturating_i64))?;
    let members: Vec<Bytes> = ranks.into_iter().filter_map(|rank| set.nth(rank).cloned()).collect();
    drop(set);
    let mut replies: Vec<_> = members.iter().map(bulk).collect();
    keyspace.edit(&key, Change::Remove(members))?;
    Ok(if count.is_some() { Reply::Set(replies) } else { replies.pop().unwrap_or(Reply::Nil) })
}

fn move_member(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [from, to, member] = exactly(arguments)?;
    let (_, source) = open(keyspace, &[from])?;
    if source.is_empty() {
        return Ok(Reply::Integer(0));
    }
    open(keyspace, &[to])?;
    let is_member = source.contains(member);
    if is_member && from != to {
        remove(keyspace, &[from, member])?;
        add(keyspace, &[to, member])?;
    }
    Ok(Reply::count(is_member))
}

fn contains(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Vec<Reply>, Reply> {
    let (_, set) = open(keyspace, arguments)?;
    keyspace.spend(arguments.len())?;
    Ok(arguments.iter().skip(1).map(|member| Reply::count(set.contains(member))).collect())
}

fn members(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (_, set) = open(keyspace, arguments)?;
    keyspace.spend_on_reply(set.len())?;
    Ok(Reply::Set(set.iter().map(bulk).collect()))
}

fn random(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let count = parse_sample(leading::<1>(arguments)?.1, "")?.map(|(count, _)| count);
    let (_, set) = open(keyspace, arguments)?;
    let ranks = random_ranks(keyspace, set.len(), count.unwrap_or(1))?;
    let mut members = ranks.into_iter().filter_map(|rank| set.nth(rank).map(bulk));
    Ok(if count.is_some() {
        Reply::Array(members.collect())
    } else {
        members.next().unwrap_or(Reply::Nil)
    })
}

fn scan(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (scan, set) = Scan::open(keyspace, arguments, open)?;
    let page = if Scan::is_whole(set.len()) {
        (0, set.iter().collect())
    } else {
        set.scan(scan.cursor, scan.count)
    };
    scan.reply(keyspace, page, |member| member.as_slice(), |member| [bulk(member)])
}

/// Returns at most `limit` members of the first set that are in all the others, or in none.
fn filter(
    keyspace: &mut Keyspace<'_>,
    sets: &[Set],
    are_in: bool,
    limit: usize,
) -> Result<Vec<Bytes>, Reply> {
    let Some((first, others)) = sets.split_first() else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for member in first.iter() {
        if found.len() == limit {
            break;
        }
        keyspace.spend(sets.len())?;
        keyspace.spend_bytes(sets.len() * member.as_slice().len())?;
        if others.iter().all(|other| other.contains(member.as_slice()) == are_in) {
            found.push(member.clone());
        }
    }
    Ok(found)
}

fn intersection(keyspace: &mut Keyspace<'_>, mut sets: Vec<Set>) -> Result<Vec<Bytes>, Reply> {
    sets.sort_by_key(Set::len);
    filter(keyspace, &sets, true, usize::MAX)
}

#[expect(clippy::needless_pass_by_value, reason = "all operations have one signature")]
fn difference(keyspace: &mut Keyspace<'_>, sets: Vec<Set>) -> Result<Vec<Bytes>, Reply> {
    filter(keyspace, &sets, false, usize::MAX)
}

#[expect(clippy::needless_pass_by_value, reason = "all operations have one signature")]
fn union(keyspace: &mut Keyspace<'_>, sets: Vec<Set>) -> Result<Vec<Bytes>, Reply> {
    keyspace.spend(sets.iter().map(|set| 2 * set.len()).sum())?;
    let members: BTreeSet<&Bytes> = sets.iter().flat_map(Set::iter).collect();
    Ok(members.into_iter().cloned().collect())
}

fn combine(keyspace: &mut Keyspace<'_>, names: Arguments<'_>, operation: Operation) -> Answer {
    let sets = open_all(keyspace, names)?;
    Ok(Reply::Set(operation(keyspace, sets)?.into_iter().map(Reply::Bulk).collect()))
}

fn count_intersection(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([count], rest) = leading(arguments)?;
    let count = parse_at_least(count, 1, "numkeys should be greater than 0")?;
    let too_many = || Reply::error("Number of keys can't be greater than number of args");
    let (names, options) = rest.split_at_checked(count).ok_or_else(too_many)?;
    let limit = parse_limit(options)?;
    let mut sets = open_all(keyspace, names)?;
    sets.sort_by_key(Set::len);
    Ok(Reply::count(filter(keyspace, &sets, true, limit)?.len()))
}

fn store(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, operation: Operation) -> Answer {
    let ([target], names) = leading(arguments)?;
    let target = keyspace.key(target)?;
    let sets = open_all(keyspace, names)?;
    let members = operation(keyspace, sets)?;
    let count = Reply::count(members.len());
    keyspace.delete(&target);
    keyspace.edit(&target, Change::AddMembers(members)).and(Ok(count))
}

/// Shares the largest set, and logs only the other members.
fn store_union(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([target], names) = leading(arguments)?;
    let target = keyspace.key(target)?;
    let mut sets: Vec<_> =
        keyspace.keys(names)?.into_iter().zip(open_all(keyspace, names)?).collect();
    sets.sort_by_key(|(_, set)| set.len());
    let (source, largest) = sets.pop().ok_or_else(Reply::syntax_error)?;
    let mut others = union(keyspace, sets.into_iter().map(|(_, set)| set).collect())?;
    others.retain(|member| !largest.contains(member.as_slice()));
    let count = Reply::count(largest.len() + others.len());
    if !keyspace.copy(&source, &target, false) {
        keyspace.delete(&target);
    }
    keyspace.edit(&target, Change::AddMembers(others)).and(Ok(count))
}
