//! Operations on many keys: listings, flushes and invalidations.

use std::borrow::Cow;
use std::ops::{Bound, Range};

use super::{Keyspace, QUICK_WORK, Setup, Stop};
use crate::cache::collection::Kind;
use crate::cache::command::{PAGE_BYTES, Selector};
use crate::cache::effect::Effect;
use crate::cache::executor::Pace;
use crate::cache::op::{Key, Value};
use crate::cache::records::Record;
use crate::cache::removal::{REMOVALS_MAX, Removal, Scope};
use crate::cache::stream::Refusal;
use crate::problem::is_probe_name;
use crate::protocol::name::Name;
use crate::resp::reply::Reply;
use crate::resp::{glob, keys};

/// Maximum number of names in a page.
const PAGE_NAMES: usize = 1_000;

impl Keyspace<'_> {
    /// Returns the names of the keys of the current database that match a pattern, and that the
    /// token may use.
    pub(crate) fn matching_keys(&mut self, pattern: &[u8]) -> Result<Vec<Vec<u8>>, Reply> {
        self.lists_keys = true;
        // A copy, so that a long listing does not hold the machine's lock.
        let applied = self.source.read(|machine| machine.records.by_key.clone());
        let changed: Vec<_> = self.entries.iter().map(|(key, _)| key.clone()).collect();
        let mut found = Vec::new();
        for prefix in self.prefixes_for(pattern) {
            let has_prefix = |key: &&Key| key.as_str().starts_with(&prefix);
            self.spend(changed.len())?;
            let new = changed.iter().filter(has_prefix).filter(|key| applied.get(*key).is_none());
            let old = applied.keys_from(Bound::Included(&prefix)).take_while(has_prefix);
            for key in old.chain(new) {
                let changed = self.entries.get(key).map(|entry| entry.record.clone());
                let record = if self.entries.contains_key(key) {
                    changed.as_ref()
                } else {
                    applied.get(key)
                };
                if let Some(name) = self.name_if_matching(key, record, pattern)? {
                    found.push((key.clone(), name.into_owned()));
                }
            }
        }
        found.sort();
        Ok(found.into_iter().map(|(_, name)| name).collect())
    }

    /// Like [`Self::matching_keys`], but only for the next few cache keys behind `after`, and without
    /// the changes of this run. Also returns the last key that it has examined, if more follow.
    pub(crate) fn page(
        &mut self,
        pattern: &[u8],
        wanted_type: Option<&[u8]>,
        after: &str,
    ) -> Result<(Vec<Reply>, Option<Key>), Reply> {
        self.lists_keys = true;
        let applied = self.source.read(|machine| machine.records.by_key.clone());
        let end = self.work + QUICK_WORK / 2;
        let has_type = |record: &&Record| {
            let name = record.kind().map_or("string", Kind::as_str);
            wanted_type.is_none_or(|wanted| wanted == name.as_bytes())
        };
        let (mut names, mut bytes, mut last) = (Vec::new(), 0, None::<&Key>);
        for prefix in self.prefixes_for(pattern) {
            let from =
                if after < &*prefix { Bound::Included(&*prefix) } else { Bound::Excluded(after) };
            for key in applied.keys_from(from).take_while(|key| key.as_str().starts_with(&prefix)) {
                if names.len() == PAGE_NAMES || self.work >= end || bytes > PAGE_BYTES {
                    return Ok((names, last.cloned()));
                }
                last = Some(key);
                let record = applied.get(key).filter(has_type);
                if let Some(name) = self.name_if_matching(key, record, pattern)? {
                    bytes += name.len();
                    names.push(Reply::bulk(name));
                }
            }
        }
        Ok((names, None))
    }

    /// Returns the sorted prefixes of the cache keys that may match, and that the token may use.
    fn prefixes_for(&self, pattern: &[u8]) -> Vec<String> {
        let all = keys::prefixes(self.db, &glob::literal_prefix(pattern));
        let Some(own) = &self.rights.prefixes else { return all };
        all.iter().flat_map(|it| keys::intersect_prefixes(it, own)).map(str::to_owned).collect()
    }

    /// Returns the Redis name of a key of the current database that exists and matches a pattern.
    fn name_if_matching<'k>(
        &mut self,
        key: &'k Key,
        record: Option<&'k Record>,
        pattern: &[u8],
    ) -> Result<Option<Cow<'k, [u8]>>, Reply> {
        self.work += 1;
        let record = record.filter(|record| self.absence(key, record).is_none());
        let name = keys::decode_cache_key(key.as_str()).filter(|(db, _)| *db == self.db);
        let Some((record, (_, name))) = record.zip(name) else {
            return self.spend(0).and(Ok(None));
        };
        let name = record.name.as_deref().map_or(name, |whole| whole.as_slice().into());
        self.spend_bytes(pattern.len() * name.len())?;
        Ok((glob::matches(pattern, &name) && !is_probe_name(key.as_str())).then_some(name))
    }

    /// Returns the number of keys in the current database, or `None` if only a listing can tell.
    /// A value that is kept after it has expired counts.
    pub(crate) fn key_count(&mut self) -> Option<usize> {
        let Setup { now, clocks, is_read_only, pace, .. } = self.setup;
        // A slow read runs on a copy of the state that has no counters.
        let has_counters = !(is_read_only && pace == Pace::Slow);
        if !has_counters || self.rights.prefixes.is_some() || !self.removals.is_empty() {
            return None;
        }
        self.lists_keys = true;
        let is_of_db = |key: &&Key| keys::database_of(key.as_str()) == Some(self.db);
        let is_listed = |key: &&Key| is_of_db(key) && !is_probe_name(key.as_str());
        let (count, work) = self.source.read(|machine| {
            let records = &machine.records;
            let due: Vec<_> = records.due_keys(now, clocks).take(QUICK_WORK).collect();
            let is_unchanged = |key: &&Key| !self.entries.contains_key(key);
            let expired = due.iter().copied().filter(is_listed).filter(is_unchanged).count();
            // The keys of the overlay are counted as it has them, instead of as they were applied.
            let changed = || self.entries.iter().filter(|(key, _)| is_listed(key));
            let before = changed().filter(|(key, _)| records.by_key.get(*key).is_some()).count();
            let after = changed().filter_map(|(_, it)| it.as_ref()).filter(|it| !self.is_due(it));
            let unlisted = expired + before + machine.probe_keys().filter(is_of_db).count();
            let all = usize::try_from(records.databases.keys(self.db)).ok()? + after.count();
            let work = due.len() + self.entries.iter().count();
            (due.len() < QUICK_WORK).then_some((all.checked_sub(unlisted)?, work))
        })?;
        self.work += work / 2;
        Some(count)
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
        self.hide(id, by, scope, false, None);
    }

    /// Hides the keys in a scope, unless the removal with this id has begun already. With `up_to`,
    /// spares the values with a higher version.
    pub(in crate::cache) fn hide(
        &mut self,
        id: u64,
        by: Name,
        scope: Scope,
        is_counted: bool,
        up_to: Option<u64>,
    ) {
        let (is_known, replaceable) =
            self.source.read(|it| (it.knows_removal(id), it.replaceable_removal(&scope)));
        if is_known || self.removals.iter().any(|removal| removal.id == id) {
            return;
        }
        let of_this_run = self.effects.iter().rev().find_map(|effect| {
            let Effect::Hide { removal, is_counted: false, .. } = effect else { return None };
            (removal.scope == scope).then_some(removal.id)
        });
        let replaces = of_this_run.or(replaceable).filter(|_| !is_counted && up_to.is_none());
        // The overlay keeps replaced removals for an undo, and every lookup checks them all.
        if self.removals.len() >= REMOVALS_MAX && (replaces.is_none() || of_this_run.is_some()) {
            return if self.checkpoint.removals > 0 {
                self.stop(Stop::Interrupted);
            } else {
                self.abort(format!("it flushes more than {REMOVALS_MAX} times"));
            };
        }
        let bytes = scope.size();
        let up_to = self.totals.version.min(up_to.unwrap_or(u64::MAX));
        let removal = Removal { id, by, scope, up_to };
        // A write that knows a higher version than `up_to` has then arrived after the removal.
        self.totals.version += 1;
        self.removals.push(removal.clone());
        self.log(Effect::Hide { removal, is_counted, replaces }, bytes);
    }

    /// Returns whether a flush or an invalidation that has begun in these versions may cover a key
    /// with this value.
    pub(in crate::cache) fn is_invalidated(
        &self,
        versions: Range<u64>,
        key: &Key,
        value: &Value,
    ) -> bool {
        let covers = |it: &Removal| {
            versions.contains(&it.up_to) && it.scope.contains(key.as_str(), &value.tags)
        };
        self.removals.iter().any(covers)
            || self
                .source
                .read(|it| it.invalidations.may_cover_key_since(versions.start, key, value))
    }
}
