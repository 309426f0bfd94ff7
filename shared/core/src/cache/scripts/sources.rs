//! The sources of the scripts that `EVALSHA` can run. They are part of the replicated state.

use serde::{Deserialize, Serialize};

use crate::cache::op::Bytes;
use crate::collections::tree::Tree;

/// Maximum memory of all sources.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a source besides its text.
const OVERHEAD: usize = 320;

/// A change of the sources. It is stored in the log, so it is append only.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::cache) enum SourceChange {
    /// Adds or replaces a source. `is_loaded` means that it comes from `SCRIPT LOAD`.
    Keep {
        digest: String,
        source: Bytes,
        is_loaded: bool,
    },
    Drop {
        digest: String,
    },
    DropAll,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    source: Bytes,
    is_loaded: bool,
    /// The position among the sources of its kind, oldest first.
    number: u64,
}

/// The sources by their digests. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "Tree<String, Stored>", into = "Tree<String, Stored>")]
pub(in crate::cache) struct Sources {
    by_digest: Tree<String, Stored>,
    /// The digests of each kind, by their numbers.
    evaluated: Tree<u64, String>,
    loaded: Tree<u64, String>,
    bytes: usize,
}

impl From<Tree<String, Stored>> for Sources {
    fn from(by_digest: Tree<String, Stored>) -> Self {
        let mut sources = Self::default();
        for (digest, stored) in &by_digest {
            sources.insert(digest.clone(), stored.clone());
        }
        sources
    }
}

impl From<Sources> for Tree<String, Stored> {
    fn from(sources: Sources) -> Self {
        sources.by_digest
    }
}

impl Sources {
    /// Returns a source, and whether it comes from `SCRIPT LOAD`.
    pub(in crate::cache) fn get(&self, digest: &str) -> Option<(Bytes, bool)> {
        self.by_digest.get(digest).map(|stored| (stored.source.clone(), stored.is_loaded))
    }

    pub(in crate::cache) fn bytes(&self) -> u64 {
        self.bytes.try_into().unwrap_or(u64::MAX)
    }

    /// Returns the sources to drop so that a new one fits, or `None` if it cannot be kept.
    ///
    /// Sources from `EVAL` go first, and never displace loaded ones: a program that builds a new
    /// source for each call must not break those that load theirs once.
    pub(in crate::cache) fn victims(&self, length: usize, is_loaded: bool) -> Option<Vec<String>> {
        let mut excess = (self.bytes + length + OVERHEAD).saturating_sub(BYTES_MAX);
        let mut candidates =
            self.evaluated.values().chain(self.loaded.values().take_while(|_| is_loaded));
        let mut victims = Vec::new();
        while excess > 0 {
            let digest = candidates.next()?;
            excess = excess.saturating_sub(self.by_digest.get(digest)?.cost());
            victims.push(digest.clone());
        }
        Some(victims)
    }

    pub(in crate::cache) fn apply(&mut self, change: &SourceChange) {
        match change {
            SourceChange::Keep { digest, source, is_loaded } => {
                self.remove(digest);
                let (source, number) = (source.clone(), self.next_number(*is_loaded));
                self.insert(digest.clone(), Stored { source, is_loaded: *is_loaded, number });
            }
            SourceChange::Drop { digest } => self.remove(digest),
            SourceChange::DropAll => *self = Self::default(),
        }
    }

    fn next_number(&mut self, is_loaded: bool) -> u64 {
        let last = self.order_mut(is_loaded).last_key_value();
        last.map_or(0, |(number, _)| number.saturating_add(1))
    }

    const fn order_mut(&mut self, is_loaded: bool) -> &mut Tree<u64, String> {
        if is_loaded { &mut self.loaded } else { &mut self.evaluated }
    }

    fn insert(&mut self, digest: String, stored: Stored) {
        self.bytes += stored.cost();
        self.order_mut(stored.is_loaded).insert(stored.number, digest.clone());
        self.by_digest.insert(digest, stored);
    }

    fn remove(&mut self, digest: &str) {
        if let Some(stored) = self.by_digest.remove(digest) {
            self.bytes -= stored.cost();
            self.order_mut(stored.is_loaded).remove(&stored.number);
        }
    }
}

impl Stored {
    fn cost(&self) -> usize {
        self.source.as_slice().len() + OVERHEAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUARTER: usize = BYTES_MAX / 4 - OVERHEAD;

    fn with(all: &[(&str, bool)]) -> Sources {
        let mut sources = Sources::default();
        for (digest, is_loaded) in all {
            let (digest, source) = ((*digest).to_owned(), vec![0; QUARTER].into());
            sources.apply(&SourceChange::Keep { digest, source, is_loaded: *is_loaded });
        }
        sources
    }

    #[test]
    fn evaluated_sources_are_dropped_first_and_never_displace_loaded_ones() {
        let sources = with(&[("z", true), ("y", false), ("x", true), ("w", false)]);
        assert_eq!(sources.victims(1, false).unwrap(), ["y"]);
        assert_eq!(sources.victims(3 * QUARTER, true).unwrap(), ["y", "w", "z"]);
        assert_eq!(sources.victims(3 * QUARTER, false), None);
    }

    #[test]
    fn a_snapshot_keeps_the_order() {
        let mut sources = with(&[("z", false), ("y", false), ("z", true), ("x", false)]);
        sources.apply(&SourceChange::Drop { digest: "x".to_owned() });
        let bytes = postcard::to_stdvec(&sources).unwrap();
        assert_eq!(postcard::from_bytes::<Sources>(&bytes).unwrap(), sources);
    }
}
