//! Inputs and effects of a cache line.

use serde::{Deserialize, Serialize};

use super::item::{GrantId, Item, Operation, RevokeKind, Right, Session};

/// A waiting caller, identified by a number that the caller chose.
pub type Waiter = u64;

/// When changes are written to the backing store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum WritePolicy {
    /// Changes are written before they are acknowledged (write-through).
    #[default]
    Through,
    /// Changes are written some time after they are acknowledged (write-back).
    Back,
}

/// A pending write to the backing store.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Change<V, O> {
    /// A change that the backing store evaluates.
    Apply(O),
    /// The dirty value.
    Put(Item<V>),
}

/// A home node's request that a node give up or downgrade its cache line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Revocation {
    /// Id for the acknowledgement.
    pub id: u64,
    /// The session that the revocation applies to.
    pub session: Session,
    /// All grants up to this one are revoked.
    pub upto: GrantId,
    /// Whether the node keeps read access or loses the line completely.
    pub take: RevokeKind,
}

/// A home node's reply that gives a node the right to cache a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Grant<V> {
    /// Id of the request that the grant answers.
    pub request: u64,
    /// The granted right.
    pub right: Right,
    /// The item at the time of the grant.
    pub item: Item<V>,
    /// Number of the grant.
    pub gid: GrantId,
    /// The session that the grant belongs to.
    pub session: Session,
    /// When the value expires, by the clock of the receiving node.
    pub until: Option<u64>,
    /// The node must assign versions above this number to its changes.
    pub after: u64,
}

/// The journal in which a node records dirty keys before it acknowledges their changes.
pub trait DirtyJournal: std::fmt::Debug {
    /// Records that values from this version on may not be in the backing store. Returns false if
    /// the journal cannot be written, so that the change must be written through.
    fn dirty(&mut self, version: u64) -> bool;
}

/// Why a waiting caller got no result. Nothing was changed, except perhaps with `Unknown`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WaitError {
    /// The node has no lease.
    NoLease,
    /// The home did not answer, or is no longer the home.
    NoGrant,
    /// The right to write was revoked before its grant arrived: other nodes want the key too.
    Contended,
    /// The backing store refused the write: the right to write was revoked or given up.
    Fenced,
    /// The backing store refused a repeated write: the first attempt may have been executed.
    Unknown,
}

/// An action that a line requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Effect<V, O: Operation> {
    /// Request the key from its home, in this session.
    Ask {
        /// Id that the grant refers to.
        request: u64,
        /// The requested right.
        right: Right,
        /// The session in which the line is requested.
        session: Session,
    },
    /// Write to the backing store with the right of this session, and retry until it answers.
    Write {
        /// Id by which repetitions are recognised.
        id: u64,
        /// What to write.
        change: Change<V, O>,
        /// The session that authorizes the write.
        session: Session,
    },
    /// Answer a read.
    Read {
        /// The caller.
        waiter: Waiter,
        /// The item.
        item: Item<V>,
        /// When the item expires.
        until: Option<u64>,
    },
    /// Answer a change.
    Changed {
        /// The caller.
        waiter: Waiter,
        /// The outcome.
        outcome: O::Outcome,
        /// The version of the key after the change.
        version: u64,
    },
    /// Answer a caller with a failure.
    Fail {
        /// The caller.
        waiter: Waiter,
        /// The reason.
        why: WaitError,
    },
    /// Acknowledge a revocation.
    Acknowledge {
        /// Id of the revocation.
        id: u64,
        /// Whether the node keeps read access.
        kept: bool,
    },
    /// An acknowledged change is lost or may be lost (only with write-back).
    Lost {
        /// Version of the lost value.
        version: u64,
        /// True if the change is certainly lost, and false if that is unknown.
        certain: bool,
    },
}

/// The result of a write to the backing store.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum WriteResult<V, Out> {
    /// The write was executed, now or earlier.
    Done {
        /// The item after the write.
        item: Item<V>,
        /// The outcome; `None` for a dirty value.
        outcome: Option<Out>,
        /// When the value expires, by the clock of this node.
        until: Option<u64>,
    },
    /// The write was not executed, for this reason. The item and the right to write are unchanged.
    Not(Out),
    /// The right to write had been revoked.
    Fenced,
    /// An earlier attempt got no reply, and meanwhile the right to write was revoked.
    Unknown,
}

/// The state of a line, with the names of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LineState {
    /// Invalid: no value.
    I,
    /// Shared: readable; other nodes may have copies.
    S,
    /// Exclusive: readable and writable; no other node has a copy.
    E,
    /// Modified: changed, and not in the backing store yet.
    M,
    /// The line has been requested for reading, and the grant has not arrived yet.
    IsD,
    /// The line has been requested for writing, and the grant has not arrived yet.
    ImD,
    /// The line is shared, and the node is waiting for the right to write.
    SmD,
    /// A change is being written to the backing store.
    Ew,
    /// The modified value is being written to the backing store.
    Mf,
}

impl LineState {
    /// All states.
    pub const ALL: [Self; 9] =
        [Self::I, Self::S, Self::E, Self::M, Self::IsD, Self::ImD, Self::SmD, Self::Ew, Self::Mf];

    /// Returns the state's name in JSON and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::I => "I",
            Self::S => "S",
            Self::E => "E",
            Self::M => "M",
            Self::IsD => "IS_D",
            Self::ImD => "IM_D",
            Self::SmD => "SM_D",
            Self::Ew => "E_W",
            Self::Mf => "M_F",
        }
    }
}

/// Inputs for each step of a line.
#[derive(Debug)]
pub struct Env<'a> {
    /// The node's clock, in milliseconds.
    pub now: u64,
    /// The node's session with the key's home, if the lease of the session and the node's own
    /// lease are valid.
    pub session: Option<Session>,
    /// Generator of ids for requests and writes, unique for this run of the node.
    pub ids: &'a mut u64,
    /// When changes are written to the backing store.
    pub policy: WritePolicy,
    /// The journal of dirty keys.
    pub noting: &'a mut dyn DirtyJournal,
}

impl Env<'_> {
    pub(super) fn id(&mut self) -> u64 {
        *self.ids += 1;
        *self.ids
    }
}
