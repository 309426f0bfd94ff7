//! Saved outcomes of requests that have no live session: requests with detached keys, and the last
//! requests of ephemeral sessions. They are limited in number and in age.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::memory::outcome_bytes;
use super::{Outcome, RequestKey};
use crate::collections::tree::Tree;
use crate::limits::tunable_limit::TunableLimit;

/// How long the outcome of a request without a live session is kept. After that, a retry counts as
/// a new request.
pub const REMEMBER_MS: u64 = 10 * 60 * 1000;
/// Maximum number of saved outcomes without a live session. The oldest are deleted first.
pub static REMEMBER_MAX: TunableLimit = TunableLimit::new("lock: remembered answers", 64, 100_000);

/// The outcomes, indexed by key and by age.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct DetachedReplies {
    by_key: Tree<RequestKey, (u64, Outcome)>,
    #[serde(skip)]
    by_age: BTreeSet<(u64, RequestKey)>,
    /// The estimated memory use of the outcomes indexed by `by_age`, in bytes.
    #[serde(skip)]
    memory: u64,
}

impl DetachedReplies {
    /// Saves an outcome; replaces an earlier one of the same key.
    pub(super) fn store(&mut self, now_ms: u64, key: RequestKey, outcome: Outcome) {
        self.memory += outcome_bytes(&outcome);
        if let Some((since, earlier)) = self.by_key.insert(key, (now_ms, outcome)) {
            self.memory = self.memory.saturating_sub(outcome_bytes(&earlier));
            self.by_age.remove(&(since, key));
        }
        self.by_age.insert((now_ms, key));
    }

    /// Returns the outcome of a request, if it is still saved.
    pub(super) fn get(&self, key: &RequestKey) -> Option<&Outcome> {
        self.by_key.get(key).map(|(_, outcome)| outcome)
    }

    /// Deletes expired outcomes, and the oldest ones while the capacity is exceeded.
    pub(super) fn prune(&mut self, now_ms: u64) {
        while let Some((since, key)) = self.by_age.first().copied() {
            let old = since.saturating_add(REMEMBER_MS) <= now_ms;
            if !old && self.by_age.len() <= REMEMBER_MAX.get() {
                break;
            }
            self.by_age.pop_first();
            if let Some((_, outcome)) = self.by_key.remove(&key) {
                self.memory = self.memory.saturating_sub(outcome_bytes(&outcome));
            }
        }
    }

    /// Returns the estimated memory use of all stored outcomes, in bytes.
    pub(super) const fn memory(&self) -> u64 {
        self.memory
    }

    /// Returns the number of saved outcomes.
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    #[cfg(test)]
    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        self.by_key.is_shared_with(&other.by_key)
    }

    /// Returns a copy without the index by age.
    pub(super) fn clone_without_index(&self) -> Self {
        Self { by_key: self.by_key.clone(), ..Self::default() }
    }

    /// Adds the `wanted` outcomes of another state, unless their keys exist here. Call
    /// [`reindex`](Self::reindex) afterwards.
    pub(super) fn merge_from(
        &mut self,
        other: Self,
        wanted: impl Fn(&RequestKey, &mut Outcome) -> bool,
    ) {
        (self.by_age, self.memory) = (BTreeSet::new(), 0);
        for (key, (since, mut outcome)) in other.by_key {
            if wanted(&key, &mut outcome) && !self.by_key.contains_key(&key) {
                self.by_key.insert(key, (since, outcome));
            }
        }
    }

    /// Changes the time of every outcome. Call [`reindex`](Self::reindex) afterwards.
    pub(super) fn shift_times(&mut self, moved: impl Fn(u64) -> u64) {
        (self.by_age, self.memory) = (BTreeSet::new(), 0);
        for (since, _) in self.by_key.values_mut() {
            *since = moved(*since);
        }
    }

    /// Rebuilds the index by age.
    pub(super) fn reindex(&mut self) {
        self.by_age = self.by_key.iter().map(|(key, (since, _))| (*since, *key)).collect();
        self.memory = self.by_key.values().map(|(_, outcome)| outcome_bytes(outcome)).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::{Grant, Mode, Token};
    use crate::protocol::name::Name;

    #[test]
    fn outcomes_are_pruned_by_age_and_by_count() {
        let mut kept = DetachedReplies::default();
        let key = |n: usize| RequestKey::Detached(n.try_into().unwrap());
        kept.store(0, key(0), Outcome::Timeout);
        kept.store(5, key(0), Outcome::Cancelled);
        kept.store(6, key(1), Outcome::Timeout);
        kept.prune(REMEMBER_MS + 4);
        assert_eq!(kept.get(&key(0)), Some(&Outcome::Cancelled), "kept anew at 5");
        kept.prune(REMEMBER_MS + 5);
        assert_eq!((kept.get(&key(0)), kept.len()), (None, 1));
        for n in 2..REMEMBER_MAX.get() + 10 {
            kept.store(7, key(n), Outcome::Timeout);
        }
        kept.prune(8);
        assert_eq!((kept.len(), kept.get(&key(1))), (REMEMBER_MAX.get(), None));
    }

    #[test]
    fn memory_estimate_includes_all_grants_of_an_outcome() {
        let lock = Name::parse("lock", &"x".repeat(100)).unwrap();
        let grant = Grant { lock, mode: Mode::Exclusive, token: Token(1), count: 1 };
        let mut kept = DetachedReplies::default();
        kept.store(0, RequestKey::Detached(1), Outcome::Timeout);
        kept.store(0, RequestKey::Detached(1), Outcome::Granted(vec![grant; 64]));
        assert!(kept.memory() > 6_400);
        let mut read = kept.clone_without_index();
        read.reindex();
        assert_eq!(read, kept);
        kept.prune(REMEMBER_MS);
        assert_eq!(kept.memory(), 0);
    }
}
