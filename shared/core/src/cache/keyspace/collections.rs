//! Gives the handlers of Redis commands access to collections.
//!
//! A collection that a handler gets is a cheap copy, which later changes do not affect. A key that
//! is missing looks like an empty collection, and a collection that becomes empty is deleted.

use std::sync::Arc;

use super::{Change, Keyspace, Method};
use crate::cache::collection::{self, Collection, Hash, Kind, List, Set, SortedSet};
use crate::cache::effect::Content;
use crate::cache::item::Expiry;
use crate::cache::op::Key;
use crate::cache::records::LastWrite;
use crate::resp::reply::Reply;

/// Removing this many adjacent elements of a list is as much work as one other change.
const RANGE_ELEMENTS_PER_CHANGE: usize = 16;

impl Keyspace<'_> {
    /// Returns the reply to `TYPE`.
    pub(crate) fn type_name(&mut self, key: &Key) -> &'static str {
        self.record(key).map_or("none", |record| record.kind().map_or("string", Kind::as_str))
    }

    /// Returns the memory that a key uses, or `None` if it is missing.
    pub(crate) fn memory_bytes(&mut self, key: &Key) -> Option<u64> {
        self.record(key).map(|record| record.cost(key))
    }

    /// Returns the collection of a key, or `None` if the key is missing.
    ///
    /// # Errors
    /// The key holds a string.
    pub(crate) fn collection(&mut self, key: &Key) -> Result<Option<Arc<Collection>>, Reply> {
        self.spend(0)?;
        self.record(key).map(|it| it.collection.clone().ok_or_else(Reply::wrong_type)).transpose()
    }

    fn typed<T: Clone + Default>(
        &mut self,
        key: &Key,
        select: fn(&Collection) -> Option<&T>,
    ) -> Result<T, Reply> {
        self.spend(0)?;
        let Some(record) = self.record(key) else { return Ok(T::default()) };
        record.collection.as_deref().and_then(select).cloned().ok_or_else(Reply::wrong_type)
    }

    pub(crate) fn hash(&mut self, key: &Key) -> Result<Hash, Reply> {
        self.typed(key, Collection::as_hash)
    }

    pub(crate) fn members(&mut self, key: &Key) -> Result<Set, Reply> {
        self.typed(key, Collection::as_set)
    }

    pub(crate) fn sorted_set(&mut self, key: &Key) -> Result<SortedSet, Reply> {
        self.typed(key, Collection::as_sorted_set)
    }

    pub(crate) fn list(&mut self, key: &Key) -> Result<List, Reply> {
        self.typed(key, Collection::as_list)
    }

    /// Changes the collection of a key, whose type the caller has checked. A change without
    /// elements does nothing, so that it does not disturb a `WATCH`.
    pub(crate) fn edit(&mut self, key: &Key, change: collection::Change) -> Result<(), Reply> {
        let before = self.collection(key)?.map(|it| (it.kind(), it.len()));
        let mut count = change.element_count();
        if count == 0 || (before.is_none() && change.creates().is_none()) {
            return Ok(());
        }
        self.totals.drained += usize::from(!change.adds_data());
        self.totals.produced += usize::from(change.creates() == Some(Kind::List));
        if let (Some((kind, length)), collection::Change::RemoveRanks { start, .. }) =
            (before, &change)
        {
            if *start == 0 && count >= length {
                self.delete(key);
                return Ok(());
            }
            count =
                count.min(length) / if kind == Kind::List { RANGE_ELEMENTS_PER_CHANGE } else { 1 };
        }
        self.totals.changes += count.saturating_sub(1);
        self.check_size();
        self.spend(4 * count)?;
        let (content, last) = (Content::Edit(change), LastWrite::default());
        self.write(key, Change { content, method: Method::Edit, expiry: Expiry::Kept, last });
        if self.collection(key)?.is_some_and(|collection| collection.is_empty()) {
            self.delete(key);
        }
        Ok(())
    }

    /// Gives the key `to` the content of the key `from`, in constant time. With `with_ttl` it also
    /// gets the time to live, and otherwise none. Returns false if `from` is missing.
    pub(crate) fn copy(&mut self, from: &Key, to: &Key, with_ttl: bool) -> bool {
        let source = self.held(from);
        if source.value.is_none() {
            return false;
        }
        let moment = source.moment.and_then(|at| at.try_into().ok()).map(Expiry::At);
        let expiry = moment.or(source.ttl_ms.map(Expiry::After)).filter(|_| with_ttl);
        let (content, last) = (Content::Copy(from.clone()), LastWrite::default());
        let expiry = expiry.unwrap_or(Expiry::Never);
        self.write(to, Change { content, method: Method::Overwrite, expiry, last });
        true
    }
}
