//! The marks that the store keeps for a key besides its value: its fence, and the load in
//! progress.
//!
//! Both outlive the value, so they are kept apart from it, and are never evicted.
//!
//! # Fences
//! The fence of a key is the largest fencing token that any change has supplied. It is kept while
//! the key exists, and for [`FENCE_MS`] after that.
//!
//! # Loads
//! A client that finds a key missing may claim it, and gets a *ticket*, a number that is never used
//! again. Only the holder of the ticket can fill the key. Every attempt to change the key ends the
//! load, even a delete of the missing key, because the source of the value may have changed. An
//! invalidation cannot find missing keys, so the store remembers it instead, and refuses any fill
//! that it covers.
//!
//! # Source
//! R. Nishtala et al., "Scaling Memcache at Facebook" (NSDI 2013), section 3.2.1.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::command::{Selector, WriteId};
use super::cost;
use super::edit::{Edit, EditKind};
use super::op::{Key, Outcome, Value};
use crate::collections::tree::Tree;

/// How long a fence outlives its key, in milliseconds: an hour.
pub const FENCE_MS: u64 = 3_600_000;
/// Maximum lease of a load, in milliseconds: an hour.
pub const LOAD_LEASE_MAX_MS: u64 = 3_600_000;
/// Number of distinct invalidations that are remembered. If more happen during a load, its result
/// is not stored.
pub const INVALIDATIONS_MAX: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fence {
    token: u64,
    /// When the fence expires, or `None` if its key exists and does not expire.
    until: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    pub(crate) ticket: u64,
    /// The request that claimed the load. A retry of that request gets the same ticket.
    pub(crate) holder: WriteId,
    pub(crate) until: u64,
}

/// The fence and the load of one key. The default has neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) fence: Option<Fence>,
    pub(crate) load: Option<Load>,
}

impl Mark {
    /// Checks an edit against the key's fence and load, and updates both. `is_invalidated` returns
    /// whether an invalidation since the given ticket covers the key with the given value.
    ///
    /// # Errors
    /// Returns the reason for refusing the edit. The caller must store the mark even then.
    pub(crate) fn pass(
        &mut self,
        edit: &Edit,
        is_invalidated: impl Fn(u64, &Value) -> bool,
    ) -> Result<(), Outcome> {
        if let (Some(token), Some(fence)) = (edit.fence, self.fence)
            && token < fence.token
        {
            return Err(Outcome::StaleFence(fence.token));
        }
        match &edit.kind {
            EditKind::Fill { value, ticket, .. } => {
                let is_mine = self.load.take_if(|load| load.ticket == *ticket).is_some();
                if !is_mine || is_invalidated(*ticket, value) {
                    return Err(Outcome::Superseded);
                }
            }
            // A touch only extends the time to live. It does not imply that the source has changed,
            // so the load continues.
            EditKind::Touch => {}
            EditKind::Set(_)
            | EditKind::Store(_)
            | EditKind::Delete
            | EditKind::Remove { .. }
            | EditKind::Increment(_) => {
                self.load = None;
            }
        }
        if let Some(token) = edit.fence {
            self.fence = Some(Fence { token, until: None });
        }
        Ok(())
    }

    /// Sets the fence to expire `FENCE_MS` after the key ends at `end`, or never if `end` is
    /// `None`.
    pub(crate) fn set_fence_expiry_after_key(&mut self, end: Option<u64>) {
        if let Some(fence) = &mut self.fence {
            fence.until = end.map(|end| end.saturating_add(FENCE_MS));
        }
    }

    /// Returns the mark without a fence or load that has expired.
    pub(super) fn unexpired(self, now: u64) -> Self {
        Self {
            fence: self.fence.filter(|fence| fence.until.is_none_or(|until| until > now)),
            load: self.load.filter(|load| load.until > now),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns when both the fence and the load will have expired, or `None` if the fence never
    /// expires.
    fn expires_at(&self) -> Option<u64> {
        let fence = self.fence.map_or(Some(0), |fence| fence.until)?;
        Some(fence.max(self.load.map_or(0, |load| load.until)))
    }
}

/// The marks of all keys. Only `by_key` is stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Marks {
    pub(crate) by_key: Tree<Key, Mark>,
    due: BTreeSet<(u64, Key)>,
    bytes: u64,
}

impl Marks {
    /// Creates the collection from stored marks, with all times shifted.
    pub(crate) fn rebuild(by_key: Tree<Key, Mark>, moved: impl Fn(u64) -> u64) -> Self {
        let mut all = Self::default();
        for (key, Mark { fence, load }) in by_key {
            let fence = fence.map(|fence| Fence { until: fence.until.map(&moved), ..fence });
            let load = load.map(|load| Load { until: moved(load.until), ..load });
            all.put(&key, Mark { fence, load });
        }
        all
    }

    /// Ends all loads, and keeps the fences.
    pub(crate) fn end_loads(&mut self) {
        for (key, mark) in self.by_key.clone() {
            self.put(&key, Mark { load: None, ..mark });
        }
    }

    /// Returns the memory used by all marks.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the mark of a key, without a fence or load that has expired.
    pub(crate) fn get(&self, now: u64, key: &Key) -> Mark {
        self.by_key.get(key).copied().unwrap_or_default().unexpired(now)
    }

    /// Returns whether a mark has expired, and waits for the sweep.
    pub(super) fn has_expired(&self, now: u64) -> bool {
        self.due.first().is_some_and(|(due, _)| *due <= now)
    }

    /// Returns the memory that the key's mark uses now, and the memory that it would use as `mark`.
    pub(crate) fn current_and_new_size(&self, key: &Key, mark: &Mark) -> (u64, u64) {
        let size = |is_there: bool| if is_there { cost::mark_bytes(key) } else { 0 };
        (size(self.by_key.contains_key(key)), size(!mark.is_empty()))
    }

    /// Stores the mark of a key.
    pub(crate) fn put(&mut self, key: &Key, mark: Mark) {
        if let Some(before) = self.by_key.remove(key) {
            self.bytes = self.bytes.saturating_sub(cost::mark_bytes(key));
            if let Some(due) = before.expires_at() {
                self.due.remove(&(due, key.clone()));
            }
        }
        if !mark.is_empty() {
            self.bytes = self.bytes.saturating_add(cost::mark_bytes(key));
            self.due.extend(mark.expires_at().map(|due| (due, key.clone())));
            self.by_key.insert(key.clone(), mark);
        }
    }

    /// Removes one fully expired mark. Returns false if there is none.
    pub(crate) fn sweep_one(&mut self, now: u64) -> bool {
        let Some((_, key)) = self.due.first().filter(|(due, _)| *due <= now) else { return false };
        self.put(&key.clone(), Mark::default());
        true
    }
}

/// The most recent invalidations, each with the value that the version counter had when it began.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Invalidations {
    /// The version and selector of each invalidation, oldest first.
    latest: Vec<(u64, Selector)>,
    /// The version of the last invalidation that was forgotten.
    floor: u64,
}

impl Invalidations {
    /// Remembers an invalidation.
    pub(crate) fn record(&mut self, version: u64, of: &Selector) {
        self.latest.retain(|(_, known)| known != of);
        self.latest.push((version, of.clone()));
        if self.latest.len() > INVALIDATIONS_MAX {
            self.floor = self.floor.max(self.latest.remove(0).0);
        }
    }

    /// Invalidates all tickets up to `version`, because changes that ended their loads may have
    /// been lost.
    pub(crate) fn invalidate_tickets_up_to(&mut self, version: u64) {
        self.floor = version;
    }

    /// Returns whether an invalidation since `ticket` may cover the key with this value.
    pub(crate) fn may_cover_key_since(&self, ticket: u64, key: &Key, value: &Value) -> bool {
        let mut since = self.latest.iter().rev().take_while(|(version, _)| *version >= ticket);
        self.floor >= ticket || since.any(|(_, of)| of.matches(key.as_str(), &value.tags))
    }
}
