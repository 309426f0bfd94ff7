//! Operations on many keys: listings within a transaction, flushes and invalidations.

use std::ops::Bound;

use super::{Keyspace, Stop};
use crate::cache::command::Selector;
use crate::cache::effect::Effect;
use crate::cache::op::{Key, Value};
use crate::cache::removal::{REMOVALS_MAX, Removal, Scope};
use crate::cache::stream::Refusal;
use crate::doctor::is_probe_name;
use crate::protocol::name::Name;
use crate::resp::reply::Reply;
use crate::resp::{glob, keys};

impl Keyspace<'_> {
    /// Returns the names of the keys of the current database that match a pattern, and that the
    /// token may use.
    pub(crate) fn matching_keys(&mut self, pattern: &[u8]) -> Result<Vec<Vec<u8>>, Reply> {
        self.lists_keys = true;
        let mut names = Vec::new();
        for prefix in keys::prefixes(self.db, &glob::literal_prefix(pattern)) {
            for key in self.keys_with_prefix(&prefix)? {
                let Some((db, name)) = keys::decode_cache_key(key.as_str()) else { continue };
                self.spend_bytes(pattern.len() * name.len())?;
                let is_visible =
                    db == self.db && self.may_use(&key) && !is_probe_name(key.as_str());
                if is_visible && glob::matches(pattern, &name) {
                    names.push(name);
                }
            }
        }
        Ok(names)
    }

    /// Returns the keys with a prefix that exist.
    fn keys_with_prefix(&mut self, prefix: &str) -> Result<Vec<Key>, Reply> {
        // A copy, so that a long listing does not hold the machine's lock.
        let applied = self.source.read(|machine| machine.records.by_key.clone());
        let mut found = Vec::new();
        let all = applied.range_from::<str>(Bound::Included(prefix));
        for (key, record) in all.take_while(|(key, _)| key.as_str().starts_with(prefix)) {
            self.spend(1)?;
            if !self.entries.contains_key(key) && self.absence(key, record).is_none() {
                found.push(key.clone());
            }
        }
        self.spend(self.entries.len())?;
        for (key, entry) in self.entries.iter().filter(|(key, _)| key.as_str().starts_with(prefix))
        {
            if entry.as_ref().is_some_and(|entry| self.absence(key, &entry.record).is_none()) {
                found.push(key.clone());
            }
        }
        found.sort();
        Ok(found)
    }

    /// Removes the keys of the current database, or of all, as far as the token may use them.
    pub(crate) fn flush(&mut self, is_all: bool) {
        if !self.rights.may_flush {
            let why = "flushing requires an admin token".to_owned();
            return self.stop(Stop::Refused(Refusal::Denied(why)));
        }
        let db = (!is_all).then_some(self.db);
        let (prefixes, outside) = keys::flush_scope(db, self.rights.prefixes.as_deref());
        let scope = Scope::new(prefixes.into_iter().map(Selector::Prefix).collect(), outside);
        let (id, Ok(by)) = (self.random(), Name::parse("node", "transaction")) else { return };
        self.hide(id, by, scope, false);
    }

    /// Hides the keys in a scope, unless the removal with this id has begun already.
    pub(in crate::cache) fn hide(&mut self, id: u64, by: Name, scope: Scope, is_counted: bool) {
        let (is_known, replaceable) =
            self.source.read(|it| (it.knows_removal(id), it.replaceable_removal(&scope)));
        if is_known || self.removals.iter().any(|removal| removal.id == id) {
            return;
        }
        let of_this_run = self.effects.iter().rev().find_map(|effect| {
            let Effect::Hide { removal, is_counted: false, .. } = effect else { return None };
            (removal.scope == scope).then_some(removal.id)
        });
        let replaces = of_this_run.or(replaceable).filter(|_| !is_counted);
        // The overlay keeps replaced removals for an undo, and every lookup checks them all.
        if self.removals.len() >= REMOVALS_MAX && (replaces.is_none() || of_this_run.is_some()) {
            return if self.checkpoint.removals > 0 {
                self.stop(Stop::Interrupted);
            } else {
                self.abort(format!("it flushes more than {REMOVALS_MAX} times"));
            };
        }
        let bytes = scope.size();
        let removal = Removal { id, by, scope, up_to: self.totals.version };
        self.removals.push(removal.clone());
        self.log(Effect::Hide { removal, is_counted, replaces }, bytes);
    }

    /// Returns whether an invalidation since a load began may cover its key with this value.
    pub(in crate::cache) fn is_invalidated(&self, ticket: u64, key: &Key, value: &Value) -> bool {
        let covers =
            |it: &Removal| it.up_to >= ticket && it.scope.contains(key.as_str(), &value.tags);
        self.removals.iter().any(covers)
            || self.source.read(|it| it.invalidations.may_cover_key_since(ticket, key, value))
    }
}
