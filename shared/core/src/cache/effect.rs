//! What the log holds of writes: their effects, which replicas apply without deciding anything.
//!
//! So commands, eviction and the rule for late writes can change without a new format. The types
//! here are stored, and their enums are append only.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::collection::{Change, Collection};
use super::command::WriteId;
use super::marks::Mark;
use super::op::{Bytes, Key, Outcome, VALUE_MAX, Value};
use super::pops::Pop;
use super::records::{LastWrite, Record, Traits};
use super::removal::Removal;
use super::scripts::SourceChange;
use super::stream::SenderId;
use crate::node::RaftId;
use crate::resp::pubsub::Message;

/// The state for which effects were computed. They are not applied to any other, as after a restore
/// or a change of leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Guard {
    pub(super) term: u64,
    /// The index of the machine's last entry.
    pub(super) index: u64,
    /// The version counter.
    pub(super) version: u64,
}

/// The encoded effects of one run of the executor, or a part of them. The machine buffers the
/// parts, and applies them with the last one. Any other entry in between discards them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Piece {
    pub(super) guard: Guard,
    /// The number of earlier pieces.
    pub(super) number: usize,
    pub(super) is_last: bool,
    pub(super) bytes: Bytes,
}

/// The effects of one run of the executor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Effects {
    /// The version counter after them.
    pub(super) version: u64,
    /// The offset of Unix time from cluster time.
    pub(super) clock: u64,
    pub(super) list: Vec<Effect>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Effect {
    /// Creates or changes a key.
    Write {
        key: Key,
        content: Content,
        stamp: Stamp,
    },
    Remove {
        key: Key,
        cause: Cause,
    },
    /// Sets the fence and the load of a key.
    Mark {
        key: Key,
        mark: Mark,
    },
    /// Begins a flush or an invalidation, and ends an earlier one of the same keys.
    Hide {
        removal: Removal,
        is_counted: bool,
        replaces: Option<u64>,
    },
    /// Keeps the outcome of a change, and the version of its key, for a retry.
    Remember {
        id: WriteId,
        outcome: Outcome,
        version: u64,
    },
    /// Keeps the encoded results of a batch for a resend.
    Results {
        sender: SenderId,
        number: u64,
        accepted_ms: u64,
        results: Bytes,
    },
    /// Emits a message, which each node delivers to its subscribers. It changes no state.
    Publish(Message),
    /// Keeps or drops the sources of scripts.
    Script(SourceChange),
    /// Gives a shortened key that has just been written its whole name. Since format 8.
    Name {
        key: Key,
        name: Arc<Bytes>,
    },
    /// Records or ends a provisional pop. Since format 8.
    Pop {
        id: u64,
        pop: Option<Pop>,
    },
}

/// The new content of a key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Content {
    /// This string.
    Value(Value),
    /// The previous string, or an empty one, with bytes overwritten from an offset on. A gap is
    /// filled with zeros.
    Patch(usize, Bytes),
    /// The previous content.
    Same,
    /// The previous collection, or an empty one, with this change.
    Edit(Change),
    /// The content of another key, which both keys then share.
    Copy(Key),
}

/// Why a key is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cause {
    /// A client has deleted it, with this request if it has an id. The key may have been missing.
    Deleted(Option<LastWrite>),
    Expired,
    Evicted,
    /// A flush or an invalidation covers it.
    Hidden,
}

/// The attributes of a key besides its content. See [`Record`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) version: u64,
    pub(super) until: Option<u64>,
    pub(super) is_moment: bool,
    pub(super) last: LastWrite,
    pub(super) set_at: u64,
    pub(super) value_at: u64,
    pub(super) accepted_ms: u64,
    pub(super) sender: RaftId,
    pub(super) is_marked: bool,
    pub(super) traits: Traits,
}

impl Content {
    /// Returns a record with this content, given the key's previous record or the one to copy, or
    /// `None` if the key does not exist afterwards. The executor and the machine both call this.
    pub(super) fn apply(&self, before: Option<Record>) -> Option<Record> {
        match self {
            Self::Value(value) => Some(Record { value: value.clone(), ..Record::default() }),
            Self::Patch(at, part) => {
                let mut record = before.unwrap_or_default();
                let end = at.saturating_add(part.as_slice().len());
                if end <= VALUE_MAX {
                    let mut bytes = record.value.bytes.as_slice().to_vec();
                    bytes.resize(bytes.len().max(end), 0);
                    bytes.splice(*at..end, part.as_slice().iter().copied());
                    record.value.bytes = bytes.into();
                }
                Some(record)
            }
            Self::Same | Self::Copy(_) => before,
            Self::Edit(change) => {
                let mut record = before.unwrap_or_default();
                let new = || change.creates().map(|kind| Arc::new(Collection::new(kind)));
                let mut collection = record.collection.take().or_else(new)?;
                Arc::make_mut(&mut collection).apply(change);
                Some(Record { collection: Some(collection), ..record })
            }
        }
    }

    /// Returns the approximate size in the log.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Value(value) => {
                let tags: usize = value.tags.iter().map(|tag| tag.as_str().len()).sum();
                value.bytes.as_slice().len() + tags
            }
            Self::Patch(_, part) => part.as_slice().len(),
            Self::Same => 0,
            Self::Edit(change) => change.size(),
            Self::Copy(key) => key.as_str().len(),
        }
    }

    /// Returns whether the content brings data that a node with a full disk must refuse.
    pub(super) fn adds_data(&self) -> bool {
        match self {
            Self::Value(_) | Self::Patch(..) => true,
            Self::Edit(change) => change.adds_data(),
            Self::Same | Self::Copy(_) => false,
        }
    }
}

impl Stamp {
    pub(super) fn apply(&self, record: &mut Record) {
        record.name = None;
        record.version = self.version;
        record.until = self.until;
        record.is_moment = self.is_moment;
        record.last = self.last;
        record.set_at = self.set_at;
        record.value_at = self.value_at;
        record.accepted_ms = self.accepted_ms;
        record.sender = self.sender;
        record.is_marked = self.is_marked;
    }
}
