//! Commands on keys of any type, and on whole databases.
//!
//! Outside of a transaction, the gateway lists keys page by page, and does not use these handlers.

use super::{Answer, Arguments, exactly};
use crate::cache::keyspace::Keyspace;
use crate::resp::number::saturating_i64;
use crate::resp::reply::Reply;
use crate::resp::request::{self, Listing, scan_reply};
use crate::resp::table::{ALL, Command, Intent, Kind, NONE, ONE};

pub(super) const ROWS: &[Command] = &[
    Command::write("del", -2, ALL, delete).with_intent(Intent::Remove),
    Command::write("unlink", -2, ALL, delete).with_intent(Intent::Remove),
    Command::read("exists", -2, ALL, exists),
    Command::read("touch", -2, ALL, exists),
    Command::read("type", 2, ONE, kind),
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

fn delete(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Answer {
    let keys = keyspace.keys(names)?;
    Ok(Reply::count(keys.iter().filter(|key| keyspace.delete(key)).count()))
}

fn evict(keyspace: &mut Keyspace<'_>, names: Arguments<'_>) -> Answer {
    for key in keyspace.keys(names)? {
        keyspace.evict_outdated(&key);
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
        Listing::Scan(_, pattern, _) => scan_reply(0, replies(keyspace.matching_keys(&pattern)?)),
        Listing::Count => Reply::count(keyspace.matching_keys(b"*")?.len()),
        Listing::Random => {
            let names = keyspace.matching_keys(b"*")?;
            names.get(keyspace.random_below(names.len())).map_or(Reply::Nil, Reply::bulk)
        }
        Listing::Flush { is_all } => {
            keyspace.flush(is_all);
            Reply::OK
        }
        Listing::Clear(_) => return Err(Reply::syntax_error()),
    })
}
