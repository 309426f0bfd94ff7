//! Redis keys, which are any bytes in one of 16 databases, as keys of the cache, which are texts.
//!
//! In database 0, a key that the cache accepts is itself, unless it begins with `~`. Other such keys are `~DB:KEY`.
//! All remaining ones are `~DB=` and their bytes in hexadecimal, which keeps their order and their prefixes.

use std::fmt::Write as _;

use super::reply::Reply;
use crate::cache::op::{KEY_MAX, Key};

/// Number of databases.
pub const DATABASES: u8 = 16;
/// How the names begin that are not their Redis keys.
pub const ESCAPE: &str = "~";

/// The prefixes of all such names in a database.
pub fn escaped(db: u8) -> [String; 2] {
    [format!("~{db}:"), format!("~{db}=")]
}

/// The name in the cache of a key that is text. It is not checked: the cache has no other.
pub fn name_of_text<'a>(db: u8, key: &'a str, buffer: &'a mut String) -> &'a str {
    if db == 0 && !key.starts_with('~') {
        return key;
    }
    buffer.clear();
    write!(buffer, "~{db}:{key}").unwrap_or_default();
    buffer
}

fn name_of_bytes(db: u8, key: &[u8]) -> String {
    key.iter().fold(format!("~{db}="), |mut name, byte| {
        write!(name, "{byte:02x}").unwrap_or_default();
        name
    })
}

fn as_text(key: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(key).ok()?;
    (!text.is_empty() && !text.chars().any(char::is_control)).then_some(text)
}

/// The key of the cache for a Redis key.
///
/// # Errors
/// It is too long.
pub fn stored(db: u8, key: &[u8]) -> Result<Key, Reply> {
    let mut buffer = String::new();
    let (name, each) = if let Some(text) = as_text(key) {
        (name_of_text(db, text, &mut buffer), 1)
    } else {
        buffer = name_of_bytes(db, key);
        (buffer.as_str(), 2)
    };
    Key::parse("key", name).map_err(|_| {
        let most = (KEY_MAX - (name.len() - each * key.len())) / each;
        Reply::error(format!("key is {} bytes long: at most {most} are possible", key.len()))
    })
}

/// The database and the Redis key that a key of the cache stands for; `None`: another client has chosen a name with
/// `~` that stands for none.
pub fn original(name: &str) -> Option<(u8, Vec<u8>)> {
    let Some(rest) = name.strip_prefix('~') else { return Some((0, name.into())) };
    let (number, rest) = rest.split_at(rest.find([':', '='])?);
    let db = number.parse().ok().filter(|db| *db < DATABASES)?;
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let key: Vec<u8> = match rest.as_bytes().split_first()? {
        (b':', text) => text.into(),
        (_, digits) => digits.chunks(2).map(byte).collect::<Option<_>>()?,
    };
    stored(db, &key).is_ok_and(|again| again.as_str() == name).then_some((db, key))
}

/// Prefixes of the names in the cache among which are all keys of a database that begin so: sorted, and without
/// overlap.
pub fn prefixes(db: u8, begin: &[u8]) -> Vec<String> {
    // A prefix may end within a character.
    let text = begin.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let of_texts = name_of_text(db, text, &mut String::new()).to_owned();
    let mut all = vec![of_texts, name_of_bytes(db, begin)];
    all.retain(|prefix| prefix.len() <= KEY_MAX);
    all.sort_unstable();
    all.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    all
}
