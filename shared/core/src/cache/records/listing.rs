//! Selects and lists the keys of the store.

use std::ops::Bound;

use super::{Record, Records};
use crate::cache::collection::Collection;
use crate::cache::command::{KeyView, PAGE_BYTES, PAGE_MAX, Selector};
use crate::cache::op::Key;
use crate::cache::removal::{Removal, covers};
use crate::limits::tunable_limit;

/// Maximum number of expired keys that one request for a page skips.
static SKIPPED_KEYS_MAX: tunable_limit::TunableLimit =
    tunable_limit::TunableLimit::new("cache: keys passed over", 1, 4_096);

impl Records {
    /// Returns all records whose keys do not begin with `prefix`, and possibly a few that do.
    pub(in crate::cache) fn records_outside_prefix<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&Key>,
    ) -> Box<dyn Iterator<Item = (&'a Key, &'a Record)> + 'a> {
        let after = after.map_or("", Key::as_str);
        let end = format!("{prefix}{}", char::MAX);
        let before = self.by_key.range_from(Bound::Excluded(after));
        let behind = self.by_key.range_from(Bound::Excluded(after.max(end.as_str())));
        Box::new(before.take_while(move |(key, _)| key.as_str() < prefix).chain(behind))
    }

    /// Returns the records that match a selector, including expired ones, sorted by key.
    pub(in crate::cache) fn matching<'a>(
        &'a self,
        of: &'a Selector,
        after: Option<&Key>,
    ) -> Box<dyn Iterator<Item = (&'a Key, &'a Record)> + 'a> {
        match of {
            Selector::Prefix(prefix) => {
                let from = match after {
                    Some(after) if after.as_str() >= prefix.as_str() => {
                        Bound::Excluded(after.as_str())
                    }
                    Some(_) | None => Bound::Included(prefix.as_str()),
                };
                let all = self.by_key.range_from(from);
                Box::new(all.take_while(|(key, _)| key.as_str().starts_with(prefix.as_str())))
            }
            Selector::Tag(tag) => {
                let from = Bound::Excluded((tag.clone(), after.cloned()));
                let all = self.by_tag.range((from, Bound::Unbounded));
                let keys = all.map_while(move |(of, key)| key.as_ref().filter(|_| of == tag));
                Box::new(keys.filter_map(|key| self.by_key.get_key_value(key)))
            }
        }
    }

    /// Returns one page of `records`, and whether more follow.
    ///
    /// Skips the records that a removal in `hiding` covers. With `with_expired`, includes the
    /// records that are kept after they have expired.
    ///
    /// # Errors
    /// Returns the key to continue after, if the limit on skipped keys is reached before any key is
    /// found.
    pub(in crate::cache) fn page<'a>(
        &self,
        now: u64,
        records: impl Iterator<Item = (&'a Key, &'a Record)>,
        hiding: &[Removal],
        limit: u32,
    ) -> Result<(Vec<KeyView>, bool), Key> {
        let is_gone = |key: &Key, record: &Record| {
            self.has_expired(now, record)
                || covers(hiding, key.as_str(), &record.value.tags, record.version)
        };
        page(self, now, is_gone, records, limit)
    }
}

fn page<'a>(
    all: &Records,
    now: u64,
    is_gone: impl Fn(&Key, &Record) -> bool,
    records: impl Iterator<Item = (&'a Key, &'a Record)>,
    limit: u32,
) -> Result<(Vec<KeyView>, bool), Key> {
    let limit = usize::try_from(limit.clamp(1, PAGE_MAX)).unwrap_or(1);
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut over = 0;
    for (key, record) in records {
        if is_gone(key, record) {
            over += 1;
            if over < SKIPPED_KEYS_MAX.get() {
                continue;
            }
            return if keys.is_empty() { Err(key.clone()) } else { Ok((keys, true)) };
        }
        let tags: usize = record.value.tags.iter().map(|tag| tag.as_str().len()).sum();
        bytes += key.as_str().len() + tags;
        if keys.len() == limit || (bytes > PAGE_BYTES && !keys.is_empty()) {
            return Ok((keys, true));
        }
        keys.push(KeyView {
            key: key.clone(),
            version: record.version,
            bytes: u64::try_from(record.value.bytes.as_slice().len()).unwrap_or(u64::MAX)
                + record.collection.as_deref().map_or(0, Collection::data_bytes),
            collection: record.collection.as_deref().map(|it| (it.kind(), it.len())),
            ttl_ms: all.ttl_ms(now, record),
            tags: record.value.tags.clone(),
        });
    }
    Ok((keys, false))
}
