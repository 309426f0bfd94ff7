//! A command with its arguments, in the form in which nodes send it to the leader.

use std::fmt;
use std::hash::{Hash, Hasher};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::keys::encode_cache_key;
use super::table::{self, Command, Intent, Kind};
use crate::cache::op::{Bytes, Key};

/// The bytes of the length before each word.
const LENGTH_BYTES: usize = 4;

/// A command on keys. Cheap to clone.
#[derive(Clone)]
pub struct Call {
    command: &'static Command,
    db: u8,
    /// The name and the arguments, each after its length.
    words: Bytes,
}

impl Call {
    /// Creates a call of a command in a database. `words` begins with the command's name.
    pub fn new(db: u8, words: &[&[u8]]) -> Self {
        let length = words.iter().map(|word| LENGTH_BYTES + word.len()).sum();
        let mut bytes = Vec::with_capacity(length);
        for word in words {
            bytes.extend_from_slice(&u32::try_from(word.len()).unwrap_or(u32::MAX).to_le_bytes());
            bytes.extend_from_slice(word);
        }
        Self::from_encoded(db, bytes.into())
    }

    fn from_encoded(db: u8, words: Bytes) -> Self {
        let name = split_words(words.as_slice()).next().unwrap_or_default();
        Self { command: table::find_for_call(name), db, words }
    }

    /// Returns the command's row in the table.
    pub const fn command(&self) -> &'static Command {
        self.command
    }

    /// Returns the selected database.
    pub const fn db(&self) -> u8 {
        self.db
    }

    /// Returns the name and the arguments.
    pub fn words(&self) -> impl Iterator<Item = &[u8]> {
        split_words(self.words.as_slice())
    }

    fn arguments(&self) -> Vec<&[u8]> {
        self.words().skip(1).collect()
    }

    /// Returns the size in bytes.
    pub fn size(&self) -> usize {
        self.words.as_slice().len()
    }

    /// Returns whether the command never changes a key.
    pub const fn is_read(&self) -> bool {
        self.command.is_read()
    }

    /// Returns whether the command flushes a database.
    pub fn is_flush(&self) -> bool {
        self.command.kind == Kind::Flush
    }

    /// Returns what the command means to do to its keys.
    pub fn intent(&self) -> Intent {
        self.command.intent(|| self.arguments())
    }

    /// Returns the number of keys that the arguments name.
    pub fn key_count(&self) -> usize {
        if self.command.has_one_key() { 1 } else { self.command.key_names(&self.arguments()).len() }
    }

    /// Returns the valid keys that the arguments name.
    pub fn keys(&self) -> Vec<Key> {
        let encode = |name| encode_cache_key(self.db, name).ok();
        if self.command.has_one_key() {
            return self.words().nth(1).and_then(encode).into_iter().collect();
        }
        self.command.key_names(&self.arguments()).into_iter().filter_map(encode).collect()
    }

    /// Returns this call, or one that is refused if this one runs a script.
    pub(crate) fn without_script(&self) -> Self {
        if self.command.runs_script() {
            Self::new(self.db, &[b"dsync.withheld"])
        } else {
            self.clone()
        }
    }

    /// Returns the call that evicts the cached values that this one outdates, if there are any.
    pub fn eviction(&self) -> Option<Self> {
        self.command.eviction(self.db, &self.arguments())
    }
}

fn split_words(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk::<LENGTH_BYTES>()?;
        let (word, after) = after.split_at_checked(u32::from_le_bytes(*length).try_into().ok()?)?;
        rest = after;
        Some(word)
    })
}

/// Omits the arguments, because they contain values.
impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {:?} in database {}", self.command.name, self.words, self.db)
    }
}

impl PartialEq for Call {
    fn eq(&self, other: &Self) -> bool {
        (self.db, &self.words) == (other.db, &other.words)
    }
}

impl Eq for Call {}

impl Hash for Call {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.db, &self.words).hash(state);
    }
}

impl Serialize for Call {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (self.db, &self.words).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Call {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Deserialize::deserialize(from).map(|(db, words)| Self::from_encoded(db, words))
    }
}
