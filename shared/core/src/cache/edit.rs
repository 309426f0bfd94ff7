//! A change of a key with all its options, and its effect on the value.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::item::{Changed, Expiry, Item};
use super::op::{
    Action, Bytes, Condition, Outcome, TAGS_MAX, TTL_MAX_MS, TTL_STORED_MAX_MS, VALUE_MAX, Value,
};
use crate::{Code, Fault};

/// A change of a key in its most general form. Every [`Action`] can be expressed as an `Edit`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Edit {
    /// What happens to the value.
    pub kind: EditKind,
    /// The condition on the key.
    pub condition: Condition,
    /// What happens to the time to live.
    pub expiry: Expiry,
    /// A fencing token: the change is refused if the key has seen a larger one.
    pub fence: Option<u64>,
}

/// What an [`Edit`] does to the value. Append only: the variant's number is stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EditKind {
    /// Sets the value.
    Set(Value),
    /// Deletes the key.
    Delete,
    /// Adds to the decimal number that the key holds; a missing key counts as 0.
    Increment(i64),
    /// Keeps the value and assigns a new version. The key must exist.
    Touch,
    /// Stores the result of a load, unless the key has changed since the load began.
    Fill {
        /// The value.
        value: Value,
        /// Identifies the load.
        ticket: u64,
        /// How long the value is kept after it has expired, for readers who wait for the next load.
        stale_ms: u64,
    },
    /// Sets the value like `Set`. Only old logs contain this.
    Store(Value),
    /// Deletes the key unless it was created or overwritten after version `up_to`, which makes the
    /// edit safe to delay or repeat. Since format 4.
    #[doc(hidden)]
    Remove {
        /// The highest version to delete. A later increment, touch or conditional write builds on
        /// the old value, so it does not protect the key.
        #[doc(hidden)]
        up_to: u64,
        /// If true, deletes the key only if it may be evicted.
        #[doc(hidden)]
        if_evictable: bool,
    },
}

impl Edit {
    /// Creates an edit without a condition or a fence. An edit that stores a new value has no
    /// expiry, and other edits keep the time to live.
    pub const fn new(kind: EditKind) -> Self {
        let expiry = match kind {
            EditKind::Set(_) | EditKind::Store(_) | EditKind::Fill { .. } => Expiry::Never,
            EditKind::Delete
            | EditKind::Remove { .. }
            | EditKind::Increment(_)
            | EditKind::Touch => Expiry::Kept,
        };
        Self { kind, condition: Condition::Always, expiry, fence: None }
    }

    /// Returns whether this is an unconditional write, whose value does not depend on the old one.
    pub(crate) fn is_unconditional_write(&self) -> bool {
        matches!(self.kind, EditKind::Set(_) | EditKind::Store(_))
            && self.condition == Condition::Always
    }

    /// Returns whether this edit is a `Delete` or a `Remove`.
    #[doc(hidden)]
    pub const fn deletes(&self) -> bool {
        matches!(self.kind, EditKind::Delete | EditKind::Remove { .. })
    }

    /// Returns the edit's effect on `item` and its outcome. The store checks fences,
    /// tickets and the limits of `Remove` separately.
    pub fn apply(&self, item: &Item<Value>) -> (Changed<Value>, Outcome) {
        if !self.condition.holds(item) {
            return (Changed::Not, Outcome::Unmet(item.value.is_some().then_some(item.version)));
        }
        match (&self.kind, &item.value) {
            (EditKind::Set(value) | EditKind::Store(value) | EditKind::Fill { value, .. }, _)
            | (EditKind::Touch, Some(value)) => (Changed::To(value.clone()), Outcome::Set),
            (EditKind::Touch, None) => (Changed::Not, Outcome::Unmet(None)),
            (EditKind::Delete | EditKind::Remove { .. }, None) => {
                (Changed::Not, Outcome::Deleted(false))
            }
            (EditKind::Delete | EditKind::Remove { .. }, Some(_)) => {
                (Changed::Gone, Outcome::Deleted(true))
            }
            (EditKind::Increment(by), value) => add(value.as_ref(), *by),
        }
    }
}

impl Action {
    /// Converts the action to the equivalent `Edit`.
    #[doc(hidden)]
    pub fn edit(&self) -> Edit {
        match self {
            Self::Set { value, condition, ttl_ms } => Edit {
                condition: *condition,
                expiry: ttl_ms.map_or(Expiry::Never, Expiry::After),
                ..Edit::new(EditKind::Set(value.clone()))
            },
            Self::Delete { condition } => {
                Edit { condition: *condition, ..Edit::new(EditKind::Delete) }
            }
            Self::Increment { by } => Edit::new(EditKind::Increment(*by)),
            Self::Edit(edit) => Edit::clone(edit),
        }
    }

    /// Returns the value that this action sets, if any.
    #[doc(hidden)]
    pub fn value(&self) -> Option<&Value> {
        match self {
            Self::Set { value, .. } => Some(value),
            Self::Delete { .. } | Self::Increment { .. } => None,
            Self::Edit(edit) => match &edit.kind {
                EditKind::Set(value) | EditKind::Store(value) | EditKind::Fill { value, .. } => {
                    Some(value)
                }
                EditKind::Delete
                | EditKind::Remove { .. }
                | EditKind::Increment(_)
                | EditKind::Touch => None,
            },
        }
    }
}

/// Uses an equivalent plain variant if there is one, because it is smaller and needs no box.
impl From<Edit> for Action {
    fn from(edit: Edit) -> Self {
        let Edit { kind, condition, expiry, fence } = edit;
        match (kind, condition, expiry, fence) {
            (EditKind::Set(value), _, Expiry::Never, None) => {
                Self::Set { value, condition, ttl_ms: None }
            }
            (EditKind::Set(value), _, Expiry::After(ms), None) => {
                Self::Set { value, condition, ttl_ms: Some(ms) }
            }
            (EditKind::Delete, _, _, None) => Self::Delete { condition },
            (EditKind::Increment(by), Condition::Always, Expiry::Kept, None) => {
                Self::Increment { by }
            }
            (kind, ..) => Self::Edit(Box::new(Edit { kind, condition, expiry, fence })),
        }
    }
}

/// Adds `by` to the decimal number in `value`. A missing value counts as 0.
pub(super) fn add(value: Option<&Value>, by: i64) -> (Changed<Value>, Outcome) {
    let now = match value {
        None => Some(0),
        Some(value) => parse_integer(value.bytes.as_slice()),
    };
    let Some(now) = now else { return (Changed::Not, Outcome::NotANumber) };
    let Some(sum) = now.checked_add(by) else { return (Changed::Not, Outcome::Overflow) };
    let bytes = Bytes::from(sum.to_string().into_bytes());
    let tags = value.map_or_default(|value| Arc::clone(&value.tags));
    (Changed::To(Value { bytes, tags }), Outcome::Number(sum))
}

/// Parses a decimal number in canonical form: no plus sign and no leading zeros.
fn parse_integer(bytes: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(bytes).ok()?;
    text.parse::<i64>().ok().filter(|number| number.to_string() == text)
}

/// Checks an operation for invalid values.
///
/// # Errors
/// `InvalidArgument` or `LimitReached`; the message has the value and the limit.
pub fn check(action: &Action) -> Result<(), Fault> {
    check_with_ttl_limit(action, TTL_MAX_MS)
}

/// Like [`check`], but for use on a node, which accepts times to live of up to
/// [`TTL_STORED_MAX_MS`].
///
/// # Errors
/// See [`check`].
pub fn check_stored(action: &Action) -> Result<(), Fault> {
    check_with_ttl_limit(action, TTL_STORED_MAX_MS)
}

fn check_with_ttl_limit(action: &Action, ttl_max_ms: u64) -> Result<(), Fault> {
    let bad = |text: String, hint: &str| Err(Fault::new(Code::InvalidArgument, text).hint(hint));
    if let Some(value) = action.value() {
        let bytes = value.bytes.as_slice().len();
        let tags = value.tags.len();
        if bytes > VALUE_MAX {
            let text = format!("the value has {bytes} bytes, the limit is {VALUE_MAX}");
            return Err(Fault::new(Code::LimitReached, text)
                .hint("store the value elsewhere and cache a reference to it"));
        }
        if tags > TAGS_MAX {
            return bad(
                format!("the key has {tags} tags, the limit is {TAGS_MAX}"),
                "use fewer tags, or give the keys a common prefix",
            );
        }
    }
    let edit = action.edit();
    if let EditKind::Fill { stale_ms, .. } = edit.kind
        && stale_ms > TTL_MAX_MS
    {
        let text =
            format!("the maximum age of a stale value is {stale_ms} ms, the limit is {TTL_MAX_MS}");
        return bad(text, "set the maximum age to roughly the duration of one load");
    }
    match edit.expiry {
        Expiry::After(0) | Expiry::AfterIfNone(0) => bad(
            "the time to live is 0".to_owned(),
            "use at least 1 ms, or omit the time to live for a key that does not expire",
        ),
        Expiry::After(ttl) | Expiry::AfterIfNone(ttl) if ttl > ttl_max_ms => bad(
            format!("the time to live is {ttl} ms, the limit is {ttl_max_ms} ms"),
            "omit the time to live for a key that does not expire",
        ),
        Expiry::At(moment) if moment > TTL_STORED_MAX_MS => bad(
            format!(
                "the expiry time is {moment} (Unix time in ms), the limit is {TTL_STORED_MAX_MS}"
            ),
            "omit the expiry time for a key that does not expire",
        ),
        Expiry::At(_)
        | Expiry::Kept
        | Expiry::Never
        | Expiry::After(_)
        | Expiry::AfterIfNone(_) => Ok(()),
    }
}
