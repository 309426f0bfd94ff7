//! The one request for locks.

use serde::{Deserialize, Serialize};

use super::{Command, LockSpec, Policy};
use crate::format::{Format, Rule};
use crate::name::Name;
use crate::record::{OptionalFields, Record};

/// Requests one lock, or a group of which all or none are granted.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct Acquire {
    /// The locks, 1 to [`GROUP_MAX`](super::GROUP_MAX), each listed once.
    pub wants: Vec<LockSpec>,
    /// Who asks.
    pub requester: Requester,
    /// Maximum wait; with 0, the answer is `WouldBlock` instead of waiting.
    pub wait_ms: u64,
    /// What to do if the request would have to wait.
    pub policy: Policy,
    /// The grant ends after this time, however often it is renewed; 0: no limit.
    pub max_hold_ms: u64,
    /// The lease while the request waits, until a keep-alive has followed its grant: a free lock waits
    /// this long for a dead client. Only [`Requester::Owner`] may have 0, for the lease of its session.
    pub waiting_ttl_ms: u64,
    /// Any text that others can read with the grant, at most [`NOTE_MAX`](super::NOTE_MAX) bytes.
    #[record(tag = 1, since = 3)]
    pub note: String,
    /// It wounds only sessions with the description of its own, and waits for the others: a wound ends all waits
    /// of its victim, also those for locks that the caller has no right to.
    #[record(tag = 2, since = 4)]
    pub spares_others: bool,
}

/// Who requests locks, and in which session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Requester {
    /// An owner in the session of the request's key.
    Owner {
        /// The holder is identified by its session and this label.
        owner: Name,
        /// Age for wound-wait and wait-die, which is kept over retries; 0: that of the session.
        age: u64,
    },
    /// A take: a session with this single request, which ends with its last grant.
    Take {
        /// The session to open (detached key). `None`: the ephemeral session of the request's key, so
        /// that whoever knows the session can find the request.
        session: Option<NewSession>,
        /// Ids of the commands around this one, the outermost first, and its own last; at most
        /// [`LINE_MAX`](super::LINE_MAX). It can enter their locks, and while it waits, they wait too.
        line: Vec<u128>,
        /// Its client renews the session and closes it. If it shares a grant with others, no request
        /// with only the token releases or renews its level.
        self_renewing: bool,
    },
}

/// The session that a take opens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSession {
    /// Name of the owner.
    pub owner: Name,
    /// Any description, at most [`META_MAX`](super::META_MAX) bytes.
    pub meta: String,
    /// The lease from the grant on.
    pub ttl_ms: u64,
}

impl Acquire {
    /// A request that does not wait, and has no options.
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
        }
    }

    /// The session that it opens, if any.
    pub const fn new_session(&self) -> Option<&NewSession> {
        match &self.requester {
            Requester::Take { session, .. } => session.as_ref(),
            Requester::Owner { .. } => None,
        }
    }

    /// The first format that has a command with this meaning.
    pub(super) fn first_format(&self) -> Format {
        let has_options = self.max_hold_ms > 0 || !self.note.is_empty();
        self.since().max(match &self.requester {
            Requester::Owner { .. } if self.waiting_ttl_ms == 0 => Format::FIRST,
            Requester::Owner { .. } | Requester::Take { session: None, .. } => {
                Rule::AcquireOptions.since()
            }
            Requester::Take { .. } if has_options => Rule::TakeOptions.since(),
            Requester::Take { self_renewing: true, .. } => Rule::SelfRenewingTake.since(),
            Requester::Take { .. } => Rule::Take.since(),
        })
    }

    /// Approximate size of the parts that vary.
    pub(super) fn size(&self) -> usize {
        let wants: usize = self.wants.iter().map(|want| want.lock.as_str().len() + 12).sum();
        let session = self.new_session().map_or(0, |new| new.owner.as_str().len() + new.meta.len());
        let requester = match &self.requester {
            Requester::Owner { owner, .. } => owner.as_str().len(),
            Requester::Take { line, .. } => line.len() * 19,
        };
        wants + session + requester + self.optional_size()
    }
}

impl From<Acquire> for Command {
    fn from(request: Acquire) -> Self {
        Self::Lock(Box::new(request))
    }
}
