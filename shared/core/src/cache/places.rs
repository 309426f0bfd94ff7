//! The Redis databases and prefixes in which the operator has declared every key a cached value.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::op::Key;
use super::records::{Record, Traits};
use crate::resp::keys::{DATABASES, database_of, with_binary_prefixes};

/// Maximum number of prefixes, because every write checks them all.
const PREFIXES_MAX: usize = 64;

/// A set of Redis databases and key prefixes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Places {
    /// The numbers of the databases.
    pub databases: BTreeSet<u8>,
    /// The prefixes of cache keys.
    pub prefixes: BTreeSet<String>,
}

impl Places {
    /// Parses a list such as `1,pages/`, in which a number names a database.
    ///
    /// # Errors
    /// See [`Self::check`].
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut places = Self::default();
        for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            if item.bytes().all(|byte| byte.is_ascii_digit()) {
                places.databases.insert(item.parse().map_err(|_| no_database(item))?);
            } else {
                places.prefixes.insert(item.to_owned());
            }
        }
        places.check().and(Ok(places))
    }

    /// Checks a declaration.
    ///
    /// # Errors
    /// A database does not exist, no key can have a prefix, or there are too many prefixes.
    pub fn check(&self) -> Result<(), String> {
        if let Some(db) = self.databases.range(DATABASES..).next() {
            return Err(no_database(db));
        }
        if self.prefixes.len() > PREFIXES_MAX {
            return Err(format!("at most {PREFIXES_MAX} prefixes can be declared"));
        }
        if let Some(pattern) = self.prefixes.iter().find(|it| it.ends_with('*')) {
            return Err(format!("{pattern:?} is a pattern, but a prefix has no `*` at its end"));
        }
        let check = |prefix: &String| Key::parse("prefix", prefix).map(drop);
        self.prefixes.iter().try_for_each(check).map_err(|fault| fault.message)
    }

    /// Returns the places that both sets have.
    pub(super) fn intersection(&self, other: &Self) -> Self {
        Self {
            databases: &self.databases & &other.databases,
            prefixes: &self.prefixes & &other.prefixes,
        }
    }

    /// Returns whether there is neither a database nor a prefix.
    pub fn is_empty(&self) -> bool {
        self.databases.is_empty() && self.prefixes.is_empty()
    }
}

fn no_database(number: impl fmt::Display) -> String {
    format!("there is no database {number}: the last one is {}", DATABASES - 1)
}

/// Formats the places as [`Places::parse`] reads them.
impl fmt::Display for Places {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.databases.iter().map(u8::to_string).chain(self.prefixes.iter().cloned());
        f.write_str(&all.collect::<Vec<_>>().join(","))
    }
}

/// Places in the form in which keys are matched against them. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Matcher {
    /// A bit for each database.
    pub(super) databases: u16,
    pub(super) prefixes: Arc<[String]>,
}

impl Matcher {
    pub(super) fn new(places: &Places) -> Self {
        let databases = places.databases.range(..DATABASES).fold(0, |bits, db| bits | 1 << db);
        let prefixes: Vec<_> = places.prefixes.iter().cloned().collect();
        Self { databases, prefixes: with_binary_prefixes(&prefixes).into() }
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        let key = key.as_str();
        (self.databases != 0 && database_of(key).is_some_and(|db| self.databases >> db & 1 == 1))
            || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns whether a key is a cached value, if these are the declared places.
    pub(super) fn is_cached(&self, key: &Key, record: &Record, traits: Traits) -> bool {
        record.was_written_as_cached(traits) || self.contains(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::keys::encode_cache_key;

    #[test]
    fn a_list_names_databases_by_number_and_everything_else_as_a_prefix() {
        let places = Places::parse(" 1, pages/ ,15,,~2:tmp").unwrap();
        assert_eq!(places.to_string(), "1,15,pages/,~2:tmp");
        let matcher = Matcher::new(&places);
        let contains = |db, name: &[u8]| matcher.contains(&encode_cache_key(db, name).unwrap());
        assert!(contains(1, b"any") && contains(15, b"\xff") && contains(2, b"tmp1"));
        assert!(contains(0, b"pages/a") && contains(0, b"pages/\xff"));
        assert!(!contains(0, b"1") && !contains(2, b"pages/a") && !contains(0, b"~1:any"));
    }

    #[test]
    fn unknown_databases_and_impossible_prefixes_are_refused() {
        let many: Vec<_> = (0..=PREFIXES_MAX).map(|n| format!("p{n}")).collect();
        for list in ["16", "1,999", "pages/*", "a\u{1}b", &many.join(",")] {
            assert!(Places::parse(list).is_err(), "{list}");
        }
        assert!(Places { prefixes: [String::new()].into(), ..Places::default() }.check().is_err());
    }
}
