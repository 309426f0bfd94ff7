//! Commands on hashes.

use std::collections::BTreeSet;

use super::arguments::{Scan, parse_sample, random_ranks};
use super::{Answer, Arguments, bulk, exactly, leading};
use crate::cache::collection::{Change, Hash};
use crate::cache::keyspace::Keyspace;
use crate::cache::op::{Bytes, Key};
use crate::resp::number::{
    self, parse_float_argument, parse_integer_argument, parse_strict_integer,
};
use crate::resp::reply::Reply;
use crate::resp::table::{Command, Intent, ONE};

pub(super) const ROWS: &[Command] = &[
    Command::write("hset", -4, ONE, |keyspace, words| set(keyspace, words, "hset")),
    Command::write("hmset", -4, ONE, |keyspace, words| {
        set(keyspace, words, "hmset").and(Ok(Reply::OK))
    }),
    Command::write("hsetnx", 4, ONE, set_if_missing),
    Command::write("hincrby", 4, ONE, add),
    Command::write("hincrbyfloat", 4, ONE, add_float),
    Command::write("hdel", -3, ONE, delete).with_intent(Intent::Shrink),
    Command::read("hget", 3, ONE, |keyspace, words| field(keyspace, words).map(Reply::value)),
    Command::read("hexists", 3, ONE, |keyspace, words| {
        Ok(Reply::count(field(keyspace, words)?.is_some()))
    }),
    Command::read("hstrlen", 3, ONE, |keyspace, words| {
        Ok(Reply::count(field(keyspace, words)?.map_or(0, |value| value.as_slice().len())))
    }),
    Command::read("hmget", -3, ONE, get_many),
    Command::read("hlen", 2, ONE, |keyspace, words| {
        Ok(Reply::count(open(keyspace, words)?.1.len()))
    }),
    Command::read("hgetall", 2, ONE, |keyspace, words| {
        Ok(Reply::Map(whole(keyspace, words)?.iter().flat_map(pair).collect()))
    }),
    Command::read("hkeys", 2, ONE, |keyspace, words| {
        Ok(Reply::Array(whole(keyspace, words)?.iter().map(|(name, _)| bulk(name)).collect()))
    }),
    Command::read("hvals", 2, ONE, |keyspace, words| {
        Ok(Reply::Array(whole(keyspace, words)?.iter().map(|(_, value)| bulk(value)).collect()))
    }),
    Command::read("hrandfield", -2, ONE, random),
    Command::read("hscan", -3, ONE, scan),
];

fn pair((name, value): (&Bytes, &Bytes)) -> [Reply; 2] {
    [bulk(name), bulk(value)]
}

/// Returns the key and the hash that the first argument names.
fn open(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<(Key, Hash), Reply> {
    let ([name], _) = leading(arguments)?;
    let key = keyspace.key(name)?;
    keyspace.hash(&key).map(|hash| (key, hash))
}

/// Returns a hash that the command reads completely.
fn whole(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Hash, Reply> {
    let (_, hash) = open(keyspace, arguments)?;
    keyspace.spend_on_reply(hash.len()).and(Ok(hash))
}

fn field(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Result<Option<Bytes>, Reply> {
    let [_, name] = exactly(arguments)?;
    Ok(open(keyspace, arguments)?.1.get(name).cloned())
}

fn get_many(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (_, hash) = open(keyspace, arguments)?;
    keyspace.spend(arguments.len())?;
    Ok(Reply::Array(
        arguments.iter().skip(1).map(|name| Reply::value(hash.get(name).cloned())).collect(),
    ))
}

fn set(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, command: &str) -> Answer {
    let ([_], words) = leading(arguments)?;
    let (pairs, []) = words.as_chunks::<2>() else { return Err(Reply::arity_error(command)) };
    let (key, before) = open(keyspace, arguments).map(|(key, hash)| (key, hash.len()))?;
    let fields = pairs.iter().map(|[name, value]| ((*name).into(), (*value).into())).collect();
    keyspace.edit(&key, Change::SetFields(fields))?;
    Ok(Reply::count(keyspace.hash(&key)?.len().saturating_sub(before)))
}

fn set_one(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    name: &[u8],
    value: &[u8],
) -> Result<(), Reply> {
    let key = keyspace.key(key)?;
    keyspace.edit(&key, Change::SetFields(vec![(name.into(), value.into())]))
}

fn set_if_missing(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [key, name, value] = exactly(arguments)?;
    if field(keyspace, &[key, name])?.is_some() {
        return Ok(Reply::Integer(0));
    }
    set_one(keyspace, key, name, value).and(Ok(Reply::Integer(1)))
}

fn add(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [key, name, by] = exactly(arguments)?;
    let by = parse_integer_argument(by)?;
    let now =
        field(keyspace, &[key, name])?.map_or(Some(0), |it| parse_strict_integer(it.as_slice()));
    let now = now.ok_or_else(|| Reply::error("hash value is not an integer"))?;
    let sum = now.checked_add(by).ok_or_else(Reply::overflow_error)?;
    set_one(keyspace, key, name, sum.to_string().as_bytes()).and(Ok(Reply::Integer(sum)))
}

fn add_float(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [key, name, by] = exactly(arguments)?;
    let by = parse_float_argument(by)?;
    if by.is_infinite() {
        return Err(Reply::error("value is NaN or Infinity"));
    }
    let now =
        field(keyspace, &[key, name])?.map_or(Ok(0.0), |it| parse_float_argument(it.as_slice()));
    let sum =
        number::format_float_sum(now.map_err(|_| Reply::error("hash value is not a float"))?, by)?;
    set_one(keyspace, key, name, sum.as_bytes()).map(|()| Reply::bulk(sum))
}

fn delete(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (key, hash) = open(keyspace, arguments)?;
    keyspace.spend(arguments.len())?;
    let names: BTreeSet<_> = arguments.iter().skip(1).filter(|name| hash.contains(name)).collect();
    drop(hash);
    keyspace.edit(&key, Change::Remove(names.iter().map(|name| (**name).into()).collect()))?;
    Ok(Reply::count(names.len()))
}

fn random(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let sample = parse_sample(leading::<1>(arguments)?.1, "withvalues")?;
    let (_, hash) = open(keyspace, arguments)?;
    let ranks = random_ranks(keyspace, hash.len(), sample.map_or(1, |(count, _)| count))?;
    let mut fields = ranks.into_iter().filter_map(|rank| hash.nth(rank));
    Ok(match sample {
        None => fields.next().map_or(Reply::Nil, |(name, _)| bulk(name)),
        Some((_, false)) => Reply::Array(fields.map(|(name, _)| bulk(name)).collect()),
        Some((_, true)) => Reply::Pairs(fields.flat_map(pair).collect()),
    })
}

fn scan(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (scan, hash) = Scan::open(keyspace, arguments, open)?;
    let page = if Scan::is_whole(hash.len()) {
        (0, hash.iter().collect())
    } else {
        hash.scan(scan.cursor, scan.count)
    };
    scan.reply(keyspace, page, |(name, _)| name.as_slice(), pair)
}
