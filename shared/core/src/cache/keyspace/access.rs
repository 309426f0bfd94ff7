//! Runs Redis commands, and gives their handlers access to keys and strings.

use std::sync::Arc;

use super::{Change, Keyspace, Method, Stop};
use crate::cache::effect::{Cause, Content};
use crate::cache::item::{Expiry, Held};
use crate::cache::op::{Bytes, Key, VALUE_MAX, Value};
use crate::cache::records::LastWrite;
use crate::cache::stream::{Refusal, Transaction, Watch, WriteResult};
use crate::cache::uses::hash_of;
use crate::compat::format::Rule;
use crate::problem::is_probe_name;
use crate::resp::call::Call;
use crate::resp::keys::{encode_cache_key, is_shortened};
use crate::resp::reply::Reply;
use crate::resp::table::Command;

/// Maximum size of the replies of a transaction.
pub(crate) const REPLIES_MAX: usize = 8 << 20;

impl Keyspace<'_> {
    /// Runs the commands of a transaction. As in Redis, a command's error undoes nothing.
    pub(in crate::cache) fn run(&mut self, transaction: &Transaction) -> WriteResult {
        self.rights.clone_from(&transaction.rights);
        if transaction.watched.iter().any(|watch| self.has_changed(watch)) {
            return WriteResult::WatchFailed;
        }
        let mut replies = Vec::with_capacity(transaction.calls.len());
        let mut bytes = 0;
        for call in transaction.calls.iter() {
            let reply = self.execute(call);
            bytes += reply.size();
            if bytes > REPLIES_MAX {
                self.stop(Stop::Refused(Refusal::RepliesTooLong));
            }
            if self.stop.is_some() {
                break;
            }
            replies.push(reply);
        }
        WriteResult::Replies(replies)
    }

    /// Runs one command in its database.
    pub(crate) fn execute(&mut self, call: &Call) -> Reply {
        self.db = call.db();
        let words: Vec<&[u8]> = call.words().collect();
        self.call(call.command(), words.get(1..).unwrap_or_default())
    }

    /// Returns the database of the current command.
    pub(crate) const fn db(&self) -> u8 {
        self.db
    }

    /// Runs one command in the current database.
    pub(crate) fn call(&mut self, command: &Command, arguments: &[&[u8]]) -> Reply {
        (self.is_writing, self.command_start) = (!command.is_read(), self.read_keys.len());
        let bytes = arguments.iter().map(|word| word.len() + 64).sum();
        let reply = self.spend_bytes(bytes).and_then(|()| command.run(self, arguments));
        self.check_size();
        reply.unwrap_or_else(|error| error)
    }

    fn has_changed(&mut self, Watch { key, version, existed }: &Watch) -> bool {
        let now = self.record(key).map(|record| record.version);
        if *existed || now.is_some() {
            return !*existed || now != Some(*version);
        }
        // The key may have been created, and have expired or been removed since.
        let is_newer = self.stored(key).as_ref().is_some_and(|it| it.record.version > *version);
        is_newer
            || self.source.read(|machine| machine.records.removed.of(key).existed) > *version
            || self.spend(self.removed.len() / 64).is_err()
            || self.removed.iter().any(|(removed, it)| it.existed > *version && removed == key)
    }

    /// Returns the cache key for a name in the current database.
    ///
    /// # Errors
    /// The name is too long or reserved, or the token does not permit it.
    pub(crate) fn key(&mut self, name: &[u8]) -> Result<Key, Reply> {
        self.key_in(self.db, name)
    }

    /// Like [`Self::key`], for any database.
    pub(crate) fn key_in(&mut self, db: u8, name: &[u8]) -> Result<Key, Reply> {
        let key = encode_cache_key(db, name)?;
        if !self.may_use(&key) {
            let why = format!("this token is not for the key {key}");
            self.stop(Stop::Refused(Refusal::Denied(why)));
        }
        self.spend(0)?;
        if self.is_writing && is_probe_name(key.as_str()) {
            let text = format!("the name {key} is reserved for `dsctl doctor` (use another name)");
            return Err(Reply::refusal(text));
        }
        if self.is_writing && is_shortened(name, &key) && self.format.has(Rule::WholeKeyNames) {
            self.names.insert(key.clone(), Arc::new(name.into()));
        }
        Ok(key)
    }

    /// Returns the cache keys for several names. See [`Self::key`].
    pub(crate) fn keys(&mut self, names: &[&[u8]]) -> Result<Vec<Key>, Reply> {
        self.spend(names.len())?;
        names.iter().map(|name| self.key(name)).collect()
    }

    pub(super) fn may_use(&self, key: &Key) -> bool {
        let is_within = |all: &[String]| all.iter().any(|prefix| key.as_str().starts_with(prefix));
        self.rights.prefixes.as_deref().is_none_or(is_within)
    }

    /// Counts the work of putting elements into a reply. If they cannot fit, the transaction is
    /// refused before the reply is built.
    pub(crate) fn spend_on_reply(&mut self, elements: usize) -> Result<(), Reply> {
        if elements > REPLIES_MAX / Reply::Nil.size() {
            self.stop(Stop::Refused(Refusal::RepliesTooLong));
        }
        self.spend(elements / 2)
    }

    /// Returns the Unix time in milliseconds. It stands still during a transaction.
    pub(crate) const fn wall_ms(&self) -> u64 {
        self.setup.wall_ms
    }

    /// Returns the next of a sequence of random numbers.
    pub(crate) fn random(&mut self) -> u64 {
        self.setup.seed = self.setup.seed.wrapping_add(1);
        hash_of(0, &self.setup.seed)
    }

    /// Returns a random number below `end`, or 0 if that is 0.
    pub(crate) fn random_below(&mut self, end: usize) -> usize {
        usize::try_from(self.random() >> 32).unwrap_or(0).checked_rem(end).unwrap_or(0)
    }

    pub(crate) fn exists(&mut self, key: &Key) -> bool {
        self.record(key).is_some()
    }

    /// Returns a key with its version and its time to live.
    pub(crate) fn held(&mut self, key: &Key) -> Held {
        let Some(record) = self.record(key).cloned() else {
            return Held { version: self.totals.version, ..Held::default() };
        };
        Held {
            kind: record.kind(),
            version: record.version,
            ttl_ms: self.time_left(&record),
            moment: record.until.filter(|_| record.is_moment).and_then(|at| at.try_into().ok()),
            value: Some(record.value),
        }
    }

    /// Returns the string of a key.
    ///
    /// # Errors
    /// The key holds a collection.
    pub(crate) fn string(&mut self, key: &Key) -> Result<Option<Bytes>, Reply> {
        self.spend(0)?;
        let Some(record) = self.record(key) else { return Ok(None) };
        record
            .collection
            .is_none()
            .then(|| Some(record.value.bytes.clone()))
            .ok_or_else(Reply::wrong_type)
    }

    /// Sets a key to a string. A value that builds on the previous one keeps its tags.
    pub(crate) fn set(&mut self, key: &Key, bytes: Bytes, method: Method, expiry: Expiry) {
        if expiry == Expiry::After(0) {
            self.delete(key);
            return;
        }
        let is_edit = method == Method::Edit && expiry == Expiry::Kept;
        let tags = is_edit.then(|| Some(self.record(key)?.value.tags.clone())).flatten();
        let content = Content::Value(Value { bytes, tags: tags.unwrap_or_default() });
        self.write(key, Change { content, method, expiry, last: LastWrite::default() });
    }

    /// Overwrites a part of a string, which is created or extended as needed. Returns its length.
    pub(crate) fn patch(&mut self, key: &Key, at: usize, part: &[u8]) -> Result<usize, Reply> {
        let before = self.string(key)?.map_or(0, |value| value.as_slice().len());
        let length = at.saturating_add(part.len()).max(before);
        if length > VALUE_MAX {
            return Err(Reply::refusal(format!(
                "string exceeds maximum allowed size: {length} bytes, at most {VALUE_MAX} are allowed"
            )));
        }
        // Every replica copies the string too, on its event loop, so this costs more than a copy.
        self.spend_bytes(4 * length)?;
        self.totals.changes += length / 4_096;
        let (content, expiry) = (Content::Patch(at, part.into()), Expiry::Kept);
        self.write(
            key,
            Change { content, method: Method::Edit, expiry, last: LastWrite::default() },
        );
        Ok(length)
    }

    /// Changes the time to live of a key, and returns whether the key existed. A time of 0 deletes
    /// the key.
    pub(crate) fn expire(&mut self, key: &Key, expiry: Expiry) -> bool {
        if expiry == Expiry::After(0) {
            return self.delete(key);
        }
        let Some(record) = self.record(key) else { return false };
        if expiry != Expiry::Kept && (expiry != Expiry::Never || record.until.is_some()) {
            let (content, method) = (Content::Same, Method::Touch);
            self.write(key, Change { content, method, expiry, last: LastWrite::default() });
        }
        true
    }

    /// Drops what is left of a missing key whose source has changed: its stale value and its load.
    pub(crate) fn forget(&mut self, key: &Key) {
        self.remove(key, Cause::Expired);
        self.cancel_load(key);
    }

    /// Deletes a key, and returns whether it existed.
    pub(crate) fn delete(&mut self, key: &Key) -> bool {
        self.delete_for(key, None)
    }
}
