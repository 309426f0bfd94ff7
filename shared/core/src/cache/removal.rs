//! Removals of many keys. The backing store remembers each until it is done, so it outlives its caller and its node.
//!
//! A removal covers the values that were in its scope when the store recorded it: those up to a version. One node
//! deletes them one by one. Meanwhile the store takes no change that builds on such a value, and nodes that know of the
//! removal serve none: both make the node delete it first.

use serde::{Deserialize, Serialize};

use super::command::Selector;
use super::op::{KEY_MAX, Tag};
use super::view::View;
use crate::name::Name;

/// Maximum number of removals that the store remembers: the reply to each heartbeat has them all.
pub const REMOVALS_MAX: usize = 64;

/// Some keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Scope {
    pub(super) any: Vec<Selector>,
    pub(super) outside: Option<String>,
}

impl Scope {
    /// The keys of any of the selectors, and all that do not have the prefix `outside`.
    pub fn new(mut any: Vec<Selector>, outside: Option<String>) -> Self {
        let has_no_keys =
            |prefix: &str| prefix.len() > KEY_MAX || prefix.contains(char::is_control);
        if outside.as_deref().is_some_and(has_no_keys) {
            return Self { any: vec![Selector::Prefix(String::new())], outside: None };
        }
        any.retain(|of| !matches!(of, Selector::Prefix(prefix) if has_no_keys(prefix)));
        Self { any, outside }
    }

    /// Whether a key with these tags is among them.
    pub fn has(&self, key: &str, tags: &[Tag]) -> bool {
        self.outside.as_ref().is_some_and(|prefix| !key.starts_with(prefix))
            || self.any.iter().any(|of| of.has(key, tags))
    }

    /// The listings that have all of them, and perhaps others.
    pub fn listings(&self) -> Vec<Selector> {
        if self.outside.is_some() {
            vec![Selector::Prefix(String::new())]
        } else {
            self.any.clone()
        }
    }
}

/// A removal that is not done yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Removal {
    /// A repetition of its request has the same.
    pub id: u64,
    /// The node that has begun it.
    pub by: Name,
    /// Its keys.
    pub scope: Scope,
    /// The last version that it takes.
    pub up_to: u64,
}

impl Removal {
    /// The node that carries it out.
    pub fn worker<'a>(&self, view: &'a View) -> Option<&'a Name> {
        view.member(&self.by).or(view.members.first()).map(|member| &member.node)
    }
}

/// Whether one of these removals takes this version of a key.
pub fn covers(removals: &[Removal], key: &str, tags: &[Tag], version: u64) -> bool {
    removals.iter().any(|removal| version <= removal.up_to && removal.scope.has(key, tags))
}
