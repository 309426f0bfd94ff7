//! Commands on keys of any type, and on whole databases.
//!
//! Outside of a transaction, the gateway lists keys page by page, with [`PAGE`].

use super::{Answer, Arguments, exactly, is_keyword, leading};
use crate::cache::keyspace::Keyspace;
use crate::resp::client::parse_database;
use crate::resp::number::{parse_integer_argument, saturating_i64};
use crate::resp::reply::Reply;
use crate::resp::request::{self, Listing, scan_reply};
use crate::resp::table::{ALL, Command, Intent, Keys, Kind, NONE, ONE, TWO};

pub(super) const ROWS: &[Command] = &[
    Command::write("del", -2, ALL, delete).with_intent(Intent::Remove),
    Command::write("unlink", -2, ALL, delete).with_intent(Intent::Remove),
    Command::read("exists", -2, ALL, exists),
    Command::read("touch", -2, ALL, exists),
    Command::read("type", 2, ONE, kind),
    Command::read("memory", -2, Keys::range(2, 2, 1), memory),
    Command::write("rename", 3, TWO, |keyspace, words| {
        rename(keyspace, words, true).and(Ok(Reply::OK))
    }),
    Command::write("renamenx", 3, TWO, |keyspace, words| rename(keyspace, words, false)),
    Command::write("copy", -3, TWO, copy),
    Command::write("move", 3, ONE, move_to_database),
    Command::read("watch", -2, ALL, watch).with_kind(Kind::Other),
    Command::read("keys", 2, NONE, |keyspace, words| list(keyspace, "keys", words)),
    Command::read("scan", -2, NONE, |keyspace, words| list(keyspace, "scan", words)),
    Command::read("randomkey", 1, NONE, |keyspace, words| list(keyspace, "randomkey", words)),
    Command::read("dbsize", 1, NONE, |keyspace, words| list(keyspace, "dbsize", words)),
    Command::write("flushdb", -1, NONE, |keyspace, words| list(keyspace, "flushdb", words))
        .with_kind(Kind::Flush)
        .with_intent(Intent::Remove),
    Command::write("flushall", -1, NONE, |keyspace, words| list(keyspace, "flushall", words))
        .with_kind(Kind::Flush)
        .with_intent(Intent::Remove),
];

/// Takes the place of a write that was refused before it reached the leader.
pub(super) const EVICT: Command =
    Command::write("dsync.evict", -2, ALL, evict).with_intent(Intent::Replace);

/// Takes a pattern, the last cache key of the previous page, and optionally a type. Replies with the
/// last cache key of this page or nil, and the names.
pub(super) const PAGE: Command = Command::read("dsync.page", -3, NONE, page);
/// Replies like `DBSIZE`, or with nil if the keys must be listed.
pub(super) const COUNT: Command = Command::read("dsync.count", 1, NONE, |keyspace, _| {
    Ok(keyspace.key_count().map_or(Reply::Nil, Reply::count))
});

fn page(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [pattern, after, wanted_type @ ..] = arguments else { return Err(Reply::syntax_error()) };
    let after = std::str::from_utf8(after).map_err(|_| Reply::syntax_error())?;
    let pattern = request::check_pattern(pattern)?;
    let (names, last) = keyspace.page(&pattern, wanted_type.first().copied(), after)?;
    let last = last.map_or(Reply::Nil, |key| Reply::bulk(key.as_str()));
    Ok(Reply::Array(vec![last, Reply::Array(names)]))
}

fn delete(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Answer {
    let keys = keyspace.keys(names)?;
    Ok(Reply::count(keys.iter().filter(|key| keyspace.delete(key)).count()))
}

fn evict(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Answer {
    for key in keyspace.keys(names)? {
        keyspace.evict_outdated_now(&key);
    }
    Ok(Reply::OK)
}

fn exists(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Answer {
    let keys = keyspace.keys(names)?;
    Ok(Reply::count(keys.iter().filter(|key| keyspace.exists(key)).count()))
}

fn kind(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name] = exactly(arguments)?;
    let key = keyspace.key(name)?;
    Ok(Reply::status(keyspace.type_name(&key)))
}

/// Answers `MEMORY USAGE`. The size is a running total, so `SAMPLES` changes nothing.
fn memory(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let ([subcommand], rest) = leading(arguments)?;
    if !is_keyword(subcommand, "usage") {
        return Err(Reply::unknown_subcommand("MEMORY", subcommand));
    }
    let (name, options) = rest.split_first().ok_or_else(|| Reply::arity_error("memory|usage"))?;
    for option in options.chunks(2) {
        match option {
            [word, count] if is_keyword(word, "samples") && parse_integer_argument(count)? >= 0 => {
            }
            _ => return Err(Reply::syntax_error()),
        }
    }
    let key = keyspace.key(name)?;
    Ok(keyspace.memory_bytes(&key).map_or(Reply::Nil, Reply::count))
}

fn rename(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>, replaces: bool) -> Answer {
    let [from, to] = exactly(arguments)?;
    let (from, to) = (keyspace.key(from)?, keyspace.key(to)?);
    if !keyspace.exists(&from) {
        return Err(Reply::error("no such key"));
    }
    let moves = from != to && (replaces || !keyspace.exists(&to));
    Ok(Reply::count(moves && keyspace.copy(&from, &to, true) && keyspace.delete(&from)))
}

/// Copies a key, and returns whether it did. `db` is the database of the copy, if it is another one.
fn copy_key(
    keyspace: &mut Keyspace<'_>,
    [from, to]: [&[u8]; 2],
    db: Option<u8>,
    replaces: bool,
) -> Result<bool, Reply> {
    let from = keyspace.key(from)?;
    let to = if let Some(db) = db { keyspace.key_in(db, to)? } else { keyspace.key(to)? };
    if from == to {
        return Err(Reply::error("source and destination objects are the same"));
    }
    Ok((replaces || !keyspace.exists(&to)) && keyspace.copy(&from, &to, true))
}

fn copy(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let (names, mut options) = leading(arguments)?;
    let (mut db, mut replaces) = (None, false);
    loop {
        match options {
            [] => return copy_key(keyspace, names, db, replaces).map(Reply::count),
            [word, rest @ ..] if is_keyword(word, "replace") => (replaces, options) = (true, rest),
            [word, number, rest @ ..] if is_keyword(word, "db") => {
                (db, options) = (Some(parse_database(number)?), rest);
            }
            _ => return Err(Reply::syntax_error()),
        }
    }
}

fn move_to_database(keyspace: &mut Keyspace<'_>, arguments: Arguments<'_>) -> Answer {
    let [name, db] = exactly(arguments)?;
    if copy_key(keyspace, [name, name], Some(parse_database(db)?), false)? {
        return delete(keyspace, &[name]);
    }
    Ok(Reply::Integer(0))
}

/// Tells the gateway the version of each key. That of a missing key has its bits inverted.
fn watch(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Answer {
    let keys = keyspace.keys(names)?;
    let version = |key| {
        let held = keyspace.held(key);
        let version = saturating_i64(held.version);
        Reply::Integer(if held.value.is_some() { version } else { !version })
    };
    Ok(Reply::Array(keys.iter().map(version).collect()))
}

fn list(keyspace: &mut Keyspace<'_>, name: &str, arguments: Arguments<'_>) -> Answer {
    let replies = |names: Vec<Vec<u8>>| names.into_iter().map(Reply::bulk).collect();
    Ok(match request::parse_listing(name, arguments)? {
        Listing::Keys(pattern) => Reply::Array(replies(keyspace.matching_keys(&pattern)?)),
        // A scan may return a key twice, so returning all of them is correct for any cursor.
        Listing::Scan(_, pattern, _, wanted) => {
            let mut names = keyspace.matching_keys(&pattern)?;
            if let Some(wanted) = wanted {
                names.retain(|name| {
                    keyspace.key(name).is_ok_and(|key| keyspace.type_name(&key) == wanted)
                });
            }
            scan_reply(0, replies(names))
        }
        Listing::Count => match keyspace.key_count() {
            Some(count) => Reply::count(count),
            None => Reply::count(keyspace.matching_keys(b"*")?.len()),
        },
        Listing::Random => {
            let names = keyspace.matching_keys(b"*")?;
            names.get(keyspace.random_below(names.len())).map_or(Reply::Nil, Reply::bulk)
        }
        Listing::Flush { is_all } => {
            keyspace.flush(is_all);
            Reply::OK
        }
    })
}
