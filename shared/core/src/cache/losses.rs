//! Changes that a node has lost or may have lost, and the notes from which it can list them after
//! a crash.
//!
//! A node with write-back appends notes to a file: that a key becomes dirty (before the change is
//! acknowledged), that the backing store has the value, and which changes were lost. After a
//! restart, the notes give the list of lost changes. Keys that are dirty at the end of the notes
//! may also be lost.
//!
//! # Limits
//! At most [`LOST_MAX`] certain losses, and as many uncertain ones; the oldest are dropped.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::protocol::name::Name;

/// A key in the journal. Long keys are never dirty, so that every client can read the list of
/// losses.
type Key = Name;

/// Maximum number of remembered losses, for certain and uncertain ones each.
pub const LOST_MAX: usize = 10_000;
/// Number of notes after which the file may be compacted.
const NOTES_MIN: usize = 10_000;

/// An acknowledged change that is lost or may be lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostKey {
    /// The key.
    pub key: Name,
    /// For a certain loss, the lost version. For a key of the node itself, the first version that
    /// may be lost. Otherwise the version that the node got with its grant; 0 if the key did not
    /// exist.
    pub version: u64,
    /// When the loss was detected, in milliseconds since 1970, by the clock of the reporting node.
    pub at_ms: u64,
    /// NODE_ID of the node that held the key.
    pub node: String,
    /// True if the change never reached the backing store; false if it is unknown whether it did,
    /// or whether there was a change.
    pub certain: bool,
}

/// A record in the write-back journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Note {
    /// The key is dirty: values from this version on may not be in the backing store.
    Dirty(Key, u64),
    /// The backing store has the value.
    Clean(Key),
    /// The value is lost, or may be lost.
    Lost(LostKey),
}

/// The dirty and lost keys that result from replaying all records of the write-back journal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Losses {
    dirty: BTreeMap<Key, u64>,
    certain: VecDeque<LostKey>,
    possible: VecDeque<LostKey>,
}

impl Losses {
    /// Applies a note. Returns false if it changes nothing.
    pub fn apply_note(&mut self, note: &Note) -> bool {
        match note {
            Note::Dirty(key, version) => self.dirty.insert(key.clone(), *version) != Some(*version),
            Note::Clean(key) => self.dirty.remove(key).is_some(),
            Note::Lost(lost) => {
                // The key may be dirty again, with a later version.
                let dirty = self.dirty.get(&lost.key);
                if dirty.is_some_and(|first| *first <= lost.version) {
                    self.dirty.remove(&lost.key);
                }
                let list = if lost.certain { &mut self.certain } else { &mut self.possible };
                list.push_back(lost.clone());
                if list.len() > LOST_MAX {
                    list.pop_front();
                }
                true
            }
        }
    }

    /// Returns the number of dirty keys.
    pub fn dirty_key_count(&self) -> usize {
        self.dirty.len()
    }

    /// Marks all dirty keys as possibly lost, because the process that wrote the notes has ended.
    /// Returns their number.
    pub fn mark_dirty_keys_possibly_lost(&mut self, node: &str, at_ms: u64) -> usize {
        let dirty = std::mem::take(&mut self.dirty);
        let count = dirty.len();
        for (key, version) in dirty {
            let node = node.to_owned();
            self.apply_note(&Note::Lost(LostKey { key, version, at_ms, node, certain: false }));
        }
        count
    }

    /// Returns the certain losses, followed by the possible ones.
    pub fn all(&self) -> impl Iterator<Item = &LostKey> {
        self.certain.iter().chain(&self.possible)
    }

    /// Returns the shortest list of notes that reproduces this state.
    pub fn notes(&self) -> impl Iterator<Item = Note> {
        let lost = self.all().cloned().map(Note::Lost);
        lost.chain(self.dirty.iter().map(|(key, version)| Note::Dirty(key.clone(), *version)))
    }

    /// Returns whether a file with `written` notes is worth compacting.
    pub fn should_compact(&self, written: usize) -> bool {
        let least = self.dirty.len() + self.certain.len() + self.possible.len();
        written > NOTES_MIN.max(least.saturating_mul(4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Name::parse("key", text).unwrap()
    }

    fn lost(text: &str, version: u64, certain: bool) -> LostKey {
        LostKey { key: key(text), version, at_ms: 9, node: "n".to_owned(), certain }
    }

    #[test]
    fn keys_dirty_at_the_end_of_the_journal_count_as_possibly_lost() {
        let mut losses = Losses::default();
        let dirty = |text, version| Note::Dirty(key(text), version);
        for note in [dirty("a", 1), dirty("b", 2), dirty("c", 3), Note::Clean(key("a"))] {
            assert!(losses.apply_note(&note));
        }
        assert!(!losses.apply_note(&Note::Clean(key("a"))) && !losses.apply_note(&dirty("b", 2)));
        assert!(losses.apply_note(&dirty("b", 5)), "written meanwhile, and dirty again");
        assert!(losses.apply_note(&Note::Lost(lost("c", 4, true))), "it is not dirty any more");
        losses.apply_note(&Note::Lost(lost("b", 3, true)));
        let mut again = Losses::default();
        for note in losses.notes() {
            again.apply_note(&note);
        }
        assert_eq!(again, losses);
        assert_eq!(again.mark_dirty_keys_possibly_lost("n", 9), 1);
        let all: Vec<LostKey> = again.all().cloned().collect();
        assert_eq!(all, [lost("c", 4, true), lost("b", 3, true), lost("b", 5, false)]);
        assert_eq!((again.mark_dirty_keys_possibly_lost("n", 10), again.notes().count()), (0, 3));
    }

    #[test]
    fn certain_and_possible_losses_are_capped_separately() {
        let mut losses = Losses::default();
        losses.apply_note(&Note::Lost(lost("a", 1, true)));
        for version in 0..=10_000 {
            losses.apply_note(&Note::Lost(lost("b", version, false)));
        }
        assert_eq!(losses.all().count(), 1 + LOST_MAX);
        let versions: Vec<u64> = losses.all().take(2).map(|one| one.version).collect();
        assert_eq!(versions, [1, 1], "what is certain stays");
        assert!(!losses.should_compact(40_004) && losses.should_compact(40_005));
        assert!(!Losses::default().should_compact(NOTES_MIN));
    }
}
