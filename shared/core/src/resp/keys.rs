//! Maps Redis keys (arbitrary bytes in one of 16 databases) to cache keys (strings).
//!
//! In database 0, a key that the cache accepts is stored unchanged, unless it begins with `~`.
//! Other text keys become `~DB:KEY`. All remaining keys become `~DB=` and their bytes in
//! hexadecimal, which preserves their order and their prefixes. A key whose name would be too long
//! is shortened to a prefix, `#` and the key's SHA-256, and its record keeps the whole name.

use std::borrow::Cow;
use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

use super::reply::Reply;
use crate::access::hex;
use crate::cache::op::{KEY_MAX, Key};
use crate::protocol::name::has_control_character;

/// Number of databases.
pub const DATABASES: u8 = 16;
/// Maximum length of a Redis key.
pub(super) const LONG_KEY_MAX: usize = 64 * 1024;
/// Length of the prefix that is kept when a text key is shortened. Binary keys keep half as much.
const KEPT_BYTES: usize = 880;

/// The first character of every cache key that differs from its Redis key.
const ESCAPE: &str = "~";

/// Returns the prefixes of all escaped cache keys of a database.
fn escaped_key_prefixes(db: u8) -> [String; 2] {
    [format!("~{db}:"), format!("~{db}=")]
}

/// Returns the cache key for a Redis key that is text. The result is not validated, because an
/// invalid name simply matches no key in the cache.
pub fn cache_key_for_text<'a>(db: u8, key: &'a str, buffer: &'a mut String) -> &'a str {
    if db == 0 && !key.starts_with('~') {
        return key;
    }
    buffer.clear();
    write!(buffer, "~{db}:{key}").unwrap_or_default();
    buffer
}

fn cache_key_for_bytes(db: u8, key: &[u8]) -> String {
    let mut name = format!("~{db}=");
    name.reserve(2 * key.len());
    let digits = key.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    name.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
    name
}

fn as_text(key: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(key).ok()?;
    (!text.is_empty() && !has_control_character(text)).then_some(text)
}

/// Returns the cache key for a Redis key.
///
/// # Errors
/// Fails if the key is too long.
pub fn encode_cache_key(db: u8, key: &[u8]) -> Result<Key, Reply> {
    if key.len() > LONG_KEY_MAX {
        return Err(key_too_long());
    }
    let shortened = || to_cache_key(db, &shorten_with_hash(key));
    to_cache_key(db, key).or_else(shortened).ok_or_else(key_too_long)
}

/// Returns whether `key` is the shortened form of the Redis key `name`.
pub(crate) fn is_shortened(name: &[u8], key: &Key) -> bool {
    name.len() > KEPT_BYTES / 2
        && decode_cache_key(key.as_str()).is_some_and(|(_, it)| *it != *name)
}

pub(super) fn key_too_long() -> Reply {
    Reply::refusal(format!("the key is too long: at most {LONG_KEY_MAX} bytes are allowed"))
}

/// Returns the cache key for a Redis key that needs neither hexadecimal digits nor a hash. In
/// database 0, this usually allocates nothing.
pub fn plain_cache_key<'a>(db: u8, key: &'a [u8], buffer: &'a mut String) -> Option<&'a str> {
    let text = as_text(key).filter(|text| text.len() <= KEY_MAX)?;
    Some(cache_key_for_text(db, text, buffer)).filter(|name| name.len() <= KEY_MAX)
}

fn to_cache_key(db: u8, key: &[u8]) -> Option<Key> {
    if key.len() > KEY_MAX {
        return None;
    }
    match as_text(key) {
        Some(text) => Key::parse("key", cache_key_for_text(db, text, &mut String::new())).ok(),
        None => Key::parse("key", &cache_key_for_bytes(db, key)).ok(),
    }
}

/// Shortens a key to a prefix and a hash. The hash must be collision-resistant, because keys are
/// often URLs chosen by untrusted users.
fn shorten_with_hash(key: &[u8]) -> Vec<u8> {
    let kept = as_text(key).map_or(KEPT_BYTES / 2, |text| text.floor_char_boundary(KEPT_BYTES));
    [key.get(..kept).unwrap_or(key), b"#", hex(&Sha256::digest(key)).as_bytes()].concat()
}

/// Returns the database and the Redis key that a cache key stands for. Returns `None` if a
/// non-Redis client chose a name with `~` that maps to no Redis key.
pub fn decode_cache_key(name: &str) -> Option<(u8, Cow<'_, [u8]>)> {
    let Some(rest) = name.strip_prefix('~') else { return Some((0, name.as_bytes().into())) };
    let (number, rest) = rest.split_at(rest.find([':', '='])?);
    let db = number.parse().ok().filter(|db| *db < DATABASES)?;
    if let Some(text) = rest.strip_prefix(':') {
        let is_canonical = number.len() == 1 + usize::from(db > 9);
        let needs_escape = if db == 0 { text.starts_with(ESCAPE) } else { !text.is_empty() };
        return (is_canonical && needs_escape).then(|| (db, text.as_bytes().into()));
    }
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let key: Vec<u8> = rest.as_bytes().get(1..)?.chunks(2).map(byte).collect::<Option<_>>()?;
    encode_cache_key(db, &key).is_ok_and(|again| again.as_str() == name).then(|| (db, key.into()))
}

/// Returns sorted, non-overlapping prefixes of cache keys that cover all Redis keys of database
/// `db` that start with `begin`.
pub fn prefixes(db: u8, begin: &[u8]) -> Vec<String> {
    // A shortened key has only this much of its name, and a prefix may end within a character.
    let begin = begin.get(..KEPT_BYTES / 2).unwrap_or(begin);
    let text = begin.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let of_texts = cache_key_for_text(db, text, &mut String::new()).to_owned();
    let mut all = vec![of_texts, cache_key_for_bytes(db, begin)];
    all.sort_unstable();
    all.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    all
}

/// Returns the prefixes of the cache keys that a token with the prefixes `own` may use. They also
/// cover the Redis keys that begin with the same text, but are stored in hexadecimal.
pub fn with_binary_prefixes(own: &[String]) -> Vec<String> {
    let binary = |prefix: &String| {
        let Some(rest) = prefix.strip_prefix(ESCAPE) else {
            return Some(cache_key_for_bytes(0, prefix.as_bytes()));
        };
        let (number, begin) = rest.split_once(':')?;
        let db = (0..DATABASES).find(|db| db.to_string() == number)?;
        // Database 0 escapes only the text keys that begin with the escape character.
        let begin = if db == 0 && begin.is_empty() { ESCAPE } else { begin };
        (db > 0 || begin.starts_with(ESCAPE)).then(|| cache_key_for_bytes(db, begin.as_bytes()))
    };
    own.iter().cloned().chain(own.iter().filter_map(binary)).collect()
}

/// Returns the prefixes of the keys that a flush of a database, or of all, removes for a token with
/// the prefixes `own`. The flush also removes all keys that lack the second value as a prefix.
pub fn flush_scope(db: Option<u8>, own: Option<&[String]>) -> (Vec<String>, Option<String>) {
    let mut wanted = db.map_or_else(|| vec![String::new()], |db| escaped_key_prefixes(db).to_vec());
    // Database 0 has no common prefix, so its keys are selected by excluding the escape prefix.
    let is_first = db == Some(0);
    let Some(own) = own else { return (wanted, is_first.then(|| ESCAPE.to_owned())) };
    wanted.extend(own.iter().filter(|own| is_first && !own.starts_with(ESCAPE)).cloned());
    let both = wanted.iter().flat_map(|wanted| intersect_prefixes(wanted, own));
    (both.map(str::to_owned).collect(), None)
}

/// Returns the intersection of the prefix `wanted` with `prefixes`, as sorted prefixes that do not
/// overlap.
pub fn intersect_prefixes<'a>(wanted: &'a str, prefixes: &'a [String]) -> Vec<&'a str> {
    let both = |own: &'a String| {
        let own = own.as_str();
        if own.starts_with(wanted) { Some(own) } else { wanted.starts_with(own).then_some(wanted) }
    };
    let mut all: Vec<&str> = prefixes.iter().filter_map(both).collect();
    all.sort_unstable();
    all.dedup_by(|later, earlier| later.starts_with(*earlier));
    all
}

/// Returns the database of a cache key, judging only by how the name begins.
pub(crate) fn database_of(name: &str) -> Option<u8> {
    let Some(rest) = name.strip_prefix('~') else { return Some(0) };
    let (number, _) = rest.split_once([':', '='])?;
    number.parse().ok().filter(|db| *db < DATABASES)
}

#[cfg(test)]
mod tests {
    /// Stored keys have this name, so it must never change.
    #[test]
    fn a_long_key_ends_with_its_sha256() {
        let name = super::encode_cache_key(0, &[b'k'; 2_000]).unwrap();
        let hash = "1c8123314be794fecd4622dd336c932c8c1592f8e3aa12eebf2e98aba92efd11";
        assert_eq!(name.as_str(), format!("{}#{hash}", "k".repeat(880)));
    }
}
