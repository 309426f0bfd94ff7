//! Bulk removals of keys. The store records each removal until it is finished, so that it
//! survives the loss of its caller or its node.
//!
//! A removal covers the values in its scope up to the version at which it was recorded. The store
//! hides them at once, and deletes some of them with each log entry.

use serde::{Deserialize, Serialize};

use super::command::Selector;
use super::op::{KEY_MAX, Tag};
use crate::protocol::name::Name;

/// Maximum number of pending removals. It is small because every read checks them all.
pub const REMOVALS_MAX: usize = 64;

/// The set of keys that a removal applies to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Scope {
    pub(super) any: Vec<Selector>,
    pub(super) outside: Option<String>,
}

impl Scope {
    /// Creates a scope of the keys that match a selector in `any` or lack the prefix `outside`.
    pub fn new(mut any: Vec<Selector>, outside: Option<String>) -> Self {
        let has_no_keys =
            |prefix: &str| prefix.len() > KEY_MAX || prefix.contains(char::is_control);
        if outside.as_deref().is_some_and(has_no_keys) {
            return Self { any: vec![Selector::Prefix(String::new())], outside: None };
        }
        any.retain(|of| !matches!(of, Selector::Prefix(prefix) if has_no_keys(prefix)));
        Self { any, outside }
    }

    /// Returns whether a key with these tags is in the scope.
    pub fn contains(&self, key: &str, tags: &[Tag]) -> bool {
        self.outside.as_ref().is_some_and(|prefix| !key.starts_with(prefix))
            || self.any.iter().any(|of| of.matches(key, tags))
    }

    /// Returns the total length of the scope's prefixes and tags.
    pub(super) fn size(&self) -> usize {
        self.any.iter().map(Selector::size).sum::<usize>()
            + self.outside.as_deref().map_or(0, str::len)
    }

    /// Returns selectors that together match every key in the scope, and possibly other keys.
    pub fn covering_selectors(&self) -> Vec<Selector> {
        if self.outside.is_some() {
            vec![Selector::Prefix(String::new())]
        } else {
            self.any.clone()
        }
    }
}

/// A bulk removal of keys that has not finished yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Removal {
    /// Identifies the removal. A retry of the request uses the same id.
    pub id: u64,
    /// The node that started the removal.
    pub by: Name,
    /// The keys to remove.
    pub scope: Scope,
    /// The highest version that the removal covers.
    pub up_to: u64,
}

/// Returns whether any of `removals` covers this version of `key`.
pub fn covers(removals: &[Removal], key: &str, tags: &[Tag], version: u64) -> bool {
    removals.iter().any(|removal| version <= removal.up_to && removal.scope.contains(key, tags))
}
