//! The work items that a home's directory produces for its node to execute.

use dsync_core::cache::command::CommandResult;
use dsync_core::cache::item::Session;
use dsync_core::cache::line_events::Revocation;
use dsync_core::cache::merge::Merged;
use dsync_core::cache::op::{Key, Outcome};
use dsync_core::protocol::name::Name;

/// An operation that a home executes in the backing store once no node has a copy of the key.
#[derive(Debug, Clone)]
pub(crate) enum Task {
    /// Applies a change to the key.
    Change(Merged),
    /// Evicts the key if it has this version.
    Evict(u64),
}

/// Work for a key that is valid only in one epoch.
#[derive(Debug)]
pub(crate) struct HomeWork {
    pub(crate) epoch: u64,
    pub(crate) key: Key,
    pub(crate) what: WorkKind,
}

/// The action that a `HomeWork` item requests.
#[derive(Debug)]
pub(crate) enum WorkKind {
    /// Revoke the cache line of a node.
    Revoke { from: Name, revocation: Revocation },
    /// Fence off a session: the backing store must refuse its writes.
    Fence { node: Name, session: Session },
    /// Read the key from the backing store.
    Read,
    /// Execute a task in the backing store.
    Execute { request: u64, task: Task },
}

/// The answer of the backing store to a change.
#[derive(Debug)]
pub(crate) enum Executed {
    /// The change was executed, now or earlier.
    Done(Outcome, u64),
    /// The change was not executed, for the given reason.
    Not(String),
    /// The change may have been executed, or may still be.
    Unknown,
}

impl Executed {
    /// Converts the store's result of a write. Returns `None` if the result has no outcome, as when
    /// the writer was fenced off.
    pub(crate) fn from_result(done: &CommandResult) -> Option<Self> {
        match done {
            CommandResult::Written { item, outcome, .. } => {
                Some(Self::Done((*outcome)?, item.version))
            }
            &CommandResult::Full { used, limit } => {
                Some(Self::Done(Outcome::Full { used, limit }, 0))
            }
            &CommandResult::NoRoom(bytes) => Some(Self::Done(Outcome::NoRoom(bytes), 0)),
            CommandResult::Fenced
            | CommandResult::Is(_)
            | CommandResult::Evicted(_)
            | CommandResult::Claimed(_)
            | CommandResult::Batch(_) => None,
        }
    }
}
