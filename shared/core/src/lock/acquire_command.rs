//! The [`Acquire`] command, which represents every kind of request for locks.

use serde::{Deserialize, Serialize};

use super::{Command, LockSpec, Policy};
use crate::compat::record::{OptionalFields, Record};
use crate::protocol::name::Name;

/// Requests one lock, or a group of which all or none are granted.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Acquire {
    /// The locks, 1 to [`GROUP_MAX`](super::GROUP_MAX), each listed once.
    pub wants: Vec<LockSpec>,
    /// The owner and session that request the locks.
    pub requester: Requester,
    /// Maximum wait; with 0, the answer is `WouldBlock` instead of waiting.
    pub wait_ms: u64,
    /// What to do if the request would have to wait.
    pub policy: Policy,
    /// Maximum time that the grant can be held, regardless of renewals. 0 means no limit.
    pub max_hold_ms: u64,
    /// The lease that applies while the request is queued, and until the first keep-alive after the
    /// grant.
    ///
    /// It bounds how long a dead waiter can block the lock. 0 selects the session's lease, and is
    /// only allowed for [`Requester::Owner`].
    pub waiting_ttl_ms: u64,
    /// Free-form text shown with the grant, at most [`NOTE_MAX`](super::NOTE_MAX) bytes.
    #[record(tag = 1, since = 3)]
    pub note: String,
    /// Restricts wound-wait to holders whose session has the same description as the requester's.
    ///
    /// The request waits for all other holders, because wounding a holder ends all its waiting
    /// requests, including those for locks that the caller may not access.
    #[record(tag = 2, since = 4)]
    pub spares_others: bool,
    /// For a request that opens its session: if it has to wait, it is queued under the key
    /// [`RequestKey::only_request`](super::RequestKey::only_request), so that the session id is
    /// enough to resume the wait. Its own key then has the outcome `SessionOpened`.
    #[record(tag = 3, since = 7)]
    pub is_resumable: bool,
    /// If the key was granted or queued earlier, the answer is `Repeated` instead of `Taken` or
    /// `Waits`. So these two show that the lease is new, and the caller need not confirm it.
    #[record(tag = 4, since = 7)]
    pub reports_repetition: bool,
}

/// The owner and session on whose behalf locks are requested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Requester {
    /// An owner within the existing session that the request key names.
    Owner {
        /// The holder is identified by its session and this label.
        owner: Name,
        /// The request's age for wound-wait and wait-die, which is preserved across retries. 0
        /// selects the session's age.
        age: u64,
    },
    /// A request that has a session of its own, which ends with its last grant.
    Take {
        /// The session to open; the request key must then not name a session. With `None`, the
        /// request uses the existing ephemeral session that its key names.
        session: Option<NewSession>,
        /// For nested commands, such as one `dsctl lock run` inside another: the ids of the
        /// enclosing commands, outermost first, then this command's id; at most
        /// [`LINE_MAX`](super::LINE_MAX).
        ///
        /// The request can re-enter the locks of the enclosing commands, and they count as waiting
        /// while it waits.
        line: Vec<u128>,
        /// Whether the client renews and closes the session itself. If so, and nested commands
        /// share the grant, the fencing token alone cannot release or renew this session's hold.
        self_renewing: bool,
    },
}

/// The parameters of the session that [`Requester::Take`] opens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSession {
    /// Name of the owner.
    pub owner: Name,
    /// A free-form description of the session, at most [`META_MAX`](super::META_MAX) bytes.
    pub meta: String,
    /// The lease duration once the locks are granted.
    pub ttl_ms: u64,
}

impl Acquire {
    /// Creates a request that does not wait and has default options.
    pub fn new(wants: Vec<LockSpec>, requester: Requester) -> Self {
        Self {
            wants,
            requester,
            wait_ms: 0,
            policy: Policy::default(),
            max_hold_ms: 0,
            waiting_ttl_ms: 0,
            note: String::new(),
            spares_others: false,
            is_resumable: false,
            reports_repetition: false,
        }
    }

    /// Returns the session that this request opens, if any.
    pub const fn new_session(&self) -> Option<&NewSession> {
        match &self.requester {
            Requester::Take { session, .. } => session.as_ref(),
            Requester::Owner { .. } => None,
        }
    }

    /// Returns the approximate size of the variable-length fields in bytes.
    pub(super) fn size(&self) -> usize {
        let wants: usize = self.wants.iter().map(|want| want.lock.as_str().len() + 12).sum();
        let session = self.new_session().map_or(0, |new| new.owner.as_str().len() + new.meta.len());
        let requester = match &self.requester {
            Requester::Owner { owner, .. } => owner.as_str().len(),
            Requester::Take { line, .. } => line.len() * 19,
        };
        wants + session + requester + self.optional_fields_size()
    }
}

impl From<Acquire> for Command {
    fn from(request: Acquire) -> Self {
        Self::Acquire(Box::new(request))
    }
}
