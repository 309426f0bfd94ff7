//! The data of the lock machine. Fields marked `skip` are either serialized separately (see
//! `snapshot.rs`), or rebuilt from the other fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::detached_replies::DetachedReplies;
use super::levels::Expired;
use super::mode_compatibility::Occupancy;
use super::nested_owners::Nesting;
use super::notes::GrantNote;
use super::session_replies::SessionReplies;
use super::waiting_lease::WaitingLease;
use super::{LockSpec, Mode, RequestKey, SessionId, Token};
use crate::collections::tree::Tree;
use crate::compat::record::Record;
use crate::protocol::name::Name;

/// The replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct State {
    /// Log index of the last entry applied.
    pub(crate) index: u64,
    /// Term of the last entry applied.
    pub(crate) term: u64,
    /// The cluster time of the last entry applied, in milliseconds.
    pub(crate) now_ms: u64,
    /// Until this time, no grant expires, even if its deadline has passed (rule T2 in
    /// `lock/mod.rs`).
    pub(super) no_expiry_before_ms: u64,
    /// The largest token issued so far.
    pub(crate) last_token: Token,
    /// The largest session id issued so far.
    pub(crate) last_session: SessionId,
    /// The largest ticket number issued so far.
    pub(super) last_ticket: TicketId,
    pub(crate) sessions: Tree<SessionId, Session>,
    pub(crate) locks: Tree<Name, Lock>,
    pub(crate) tickets: Tree<TicketId, Ticket>,
    pub(super) remembered: DetachedReplies,
    /// Records which cluster each session came from. Added in format 2, and serialized after the
    /// other fields.
    #[serde(skip)]
    pub(super) history: History,
    /// The nesting state of each session. Added in format 2, and serialized after `history`.
    #[serde(skip)]
    pub(crate) nesting: Tree<SessionId, Nesting>,
    #[serde(skip)]
    #[record(tag = 1, since = 3)]
    pub(crate) waiting_leases: Tree<SessionId, WaitingLease>,
}

/// Tracks which cluster each session came from, because different clusters use the same ids.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// The name of this cluster, taken from its origin or derived from the random key of its first
    /// session. 0 means that it has no name yet.
    pub(super) name: u64,
    /// Other clusters whose backups were restored here, with their last sessions.
    pub(super) taken_in: BTreeMap<u64, SessionId>,
    /// Live sessions that were restored from another cluster's backup. Serialized after the rest of
    /// the state.
    #[serde(skip)]
    pub(super) restored_from: Tree<SessionId, RestoredFrom>,
}

/// The origin of a session that was restored from another cluster's backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoredFrom {
    /// The name of the source cluster, or 0 if it had none.
    pub(super) cluster: u64,
    /// The id of the session in the source cluster.
    pub(super) session: SessionId,
    /// Log index of the backup.
    pub(super) index: u64,
    /// A checksum of the session's state after the restore. A mismatch shows that the session has
    /// been used since.
    pub(super) mark: u64,
}

/// Number of a ticket: the order in which requests started to wait.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub(crate) struct TicketId(pub(super) u64);

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct Session {
    pub(super) owner: Name,
    pub(crate) meta: String,
    pub(crate) ttl_ms: u64,
    pub(super) ephemeral: bool,
    pub(crate) expires_at_ms: u64,
    pub(super) saved: SessionReplies,
    /// Grants, by owner label.
    #[serde(skip)]
    pub(super) grants: Tree<Name, Tree<Name, Token>>,
    /// Number of grants.
    #[serde(skip)]
    pub(super) held: usize,
    /// Waiting requests, by owner label.
    #[serde(skip)]
    pub(super) tickets: Tree<Name, TicketId>,
    /// The number of positions that the session's requests occupy in lock queues.
    #[serde(skip)]
    pub(super) positions: usize,
}

/// A lock that is held, delayed or waited for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Lock {
    pub(crate) holders: Tree<Token, HeldGrant>,
    /// Lost grants, which block the lock until their lock delay is over.
    pub(crate) lost: Tree<Token, LostGrant>,
    /// The waiters, in order.
    #[serde(skip)]
    pub(super) queue: BTreeMap<QueuePosition, Mode>,
    /// How much of the lock its holders and lost grants occupy.
    #[serde(skip)]
    pub(super) occupancy: Occupancy,
    /// The waiters at the head of the queue that could be granted.
    #[serde(skip)]
    pub(super) run: CompatiblePrefix,
    /// The number of holders, lost grants and waiters that use permits. They all agree on the total
    /// in `permits_of`.
    #[serde(skip)]
    pub(super) permit_users: usize,
    #[serde(skip)]
    pub(super) permits_of: u32,
}

/// A grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct HeldGrant {
    pub(crate) session: SessionId,
    pub(crate) owner: Name,
    pub(crate) mode: Mode,
    pub(crate) count: u32,
    /// The age for wound-wait and wait-die. A smaller number is older.
    pub(super) age: u64,
    pub(super) hold_until_ms: Option<u64>,
    pub(super) wound: Option<Wound>,
    #[serde(skip)]
    #[record(tag = 1, since = 3)]
    pub(crate) expired: Expired,
    #[serde(skip)]
    #[record(tag = 2, since = 3)]
    pub(crate) note: GrantNote,
    /// Whether the grant was requested with wound-wait, so that an older request may preempt it.
    #[serde(skip)]
    #[record(tag = 3, since = 7)]
    pub(super) is_preemptible: bool,
}

/// Marks a grant that an older request will preempt under the wound-wait policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wound {
    pub(super) by: Name,
    pub(super) until_ms: u64,
}

/// A grant that was taken away, not released.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostGrant {
    pub(crate) mode: Mode,
    pub(crate) until_ms: u64,
    pub(crate) reason: String,
}

/// A waiting request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct Ticket {
    pub(super) key: RequestKey,
    pub(super) session: SessionId,
    pub(super) owner: Name,
    pub(super) wants: Vec<TicketLock>,
    pub(super) since_ms: u64,
    pub(super) until_ms: u64,
    pub(super) age: u64,
    pub(super) max_hold_ms: u64,
    #[serde(skip)]
    #[record(tag = 1, since = 3)]
    pub(crate) options: TicketOptions,
}

/// The ticket fields that were added in format 3.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct TicketOptions {
    /// The note to attach to the request's grants.
    pub(super) note: Box<str>,
    pub(super) lease: TicketLease,
}

/// The lease that keeps a waiting request alive, if the request's key belongs to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum TicketLease {
    /// The request uses the lease of its session.
    #[default]
    Session,
    /// The request has a short lease in addition to the lease of its session.
    Short,
    /// The request uses the lease of its session, which is short until the grant.
    Take,
}

/// One lock of a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TicketLock {
    pub(super) want: LockSpec,
    pub(super) status: TicketStatus,
}

/// How a ticket relates to one of its locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TicketStatus {
    /// The ticket waits in the queue.
    Queued,
    /// The ticket waits at the head of the queue to upgrade its owner's grant.
    Upgrade,
    /// The ticket's owner already holds the lock, and will re-enter it.
    Held,
    /// The ticket waits in the queue, and takes the lock from younger holders by wound-wait. Added
    /// in format 2.
    Wounding,
}

/// Place in a queue: upgrades first, then by ticket number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct QueuePosition {
    /// False for upgrades, so that they are sorted first.
    pub(super) ordinary: bool,
    pub(super) ticket: TicketId,
}

/// The longest head of a queue whose members could all hold the lock together with the holders.
/// Granting one of them does not affect the others, so one pass over a queue is enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct CompatiblePrefix {
    /// The last queue position in the prefix.
    pub(super) end: Option<QueuePosition>,
    /// The combined occupancy of the holders and the waiters in the prefix.
    pub(super) occupancy: Occupancy,
}

impl State {
    /// Returns a cheap copy that can be serialized while the original changes. It may contain
    /// derived data.
    pub(super) fn frozen(&self) -> Self {
        Self {
            sessions: self.sessions.clone(),
            locks: self.locks.clone(),
            tickets: self.tickets.clone(),
            remembered: self.remembered.clone_without_index(),
            history: self.history.clone(),
            nesting: self.nesting.clone(),
            waiting_leases: self.waiting_leases.clone(),
            ..*self
        }
    }

    /// Returns a copy without derived data.
    pub(super) fn without_derived_data(&self) -> Self {
        let session = |s: &Session| Session {
            owner: s.owner.clone(),
            meta: s.meta.clone(),
            saved: s.saved.clone(),
            grants: Tree::default(),
            held: 0,
            tickets: Tree::default(),
            positions: 0,
            ..*s
        };
        let lock =
            |l: &Lock| Lock { holders: l.holders.clone(), lost: l.lost.clone(), ..Lock::default() };
        Self {
            sessions: self.sessions.iter().map(|(id, s)| (*id, session(s))).collect(),
            locks: self.locks.iter().map(|(name, l)| (name.clone(), lock(l))).collect(),
            ..self.frozen()
        }
    }
}

impl Session {
    /// Returns the token with which an owner holds a lock.
    pub(super) fn token(&self, owner: &Name, lock: &Name) -> Option<Token> {
        self.grants.get(owner)?.get(lock).copied()
    }

    /// Records that `owner` holds `lock` with `token`, replacing any earlier token.
    pub(super) fn record_grant(&mut self, owner: &Name, lock: &Name, token: Token) {
        let known =
            self.grants.update_or_default(owner.clone(), |locks| locks.insert(lock.clone(), token));
        if known.is_none() {
            self.held += 1;
        }
    }

    /// Removes a grant.
    pub(super) fn forget_grant(&mut self, owner: &Name, lock: &Name) {
        let Some(of_owner) = self.grants.get_mut(owner) else { return };
        if of_owner.remove(lock).is_some() {
            self.held = self.held.saturating_sub(1);
        }
        if of_owner.is_empty() {
            self.grants.remove(owner);
        }
    }

    /// Returns whether the session has no grants and no waiting requests.
    pub(super) fn is_idle(&self) -> bool {
        self.grants.is_empty() && self.tickets.is_empty()
    }
}

impl TicketStatus {
    /// Returns whether the ticket queues normally, without depending on a grant of its owner.
    pub(super) fn is_ordinary(self) -> bool {
        matches!(self, Self::Queued | Self::Wounding)
    }

    /// Returns the ticket's position in the lock's queue, or `None` if it does not queue for the
    /// lock.
    pub(super) fn position(self, ticket: TicketId) -> Option<QueuePosition> {
        match self {
            Self::Queued | Self::Wounding => Some(QueuePosition { ordinary: true, ticket }),
            Self::Upgrade => Some(QueuePosition { ordinary: false, ticket }),
            Self::Held => None,
        }
    }
}

impl Ticket {
    /// Returns the locks that the ticket is queued for, each with the mode and the queue position.
    pub(super) fn positions(
        &self,
        id: TicketId,
    ) -> impl Iterator<Item = (&Name, Mode, QueuePosition)> {
        self.wants
            .iter()
            .filter_map(move |w| Some((&w.want.lock, w.want.mode, w.status.position(id)?)))
    }

    /// Returns whether the ticket upgrades a shared grant.
    pub(super) fn is_upgrade(&self) -> bool {
        self.wants.iter().any(|w| w.status == TicketStatus::Upgrade)
    }

    /// Returns whether the ticket belongs to a `Take` request.
    pub(super) fn is_take(&self) -> bool {
        self.options.lease == TicketLease::Take
            || matches!(self.key, RequestKey::Detached(_)) && !self.is_upgrade()
    }

    /// Returns the session and the owner label of the waiter.
    pub(super) fn owner_key(&self) -> (SessionId, &Name) {
        (self.session, &self.owner)
    }
}

impl HeldGrant {
    /// Returns the session and the owner label of the holder.
    pub(crate) fn owner_key(&self) -> (SessionId, &Name) {
        (self.session, &self.owner)
    }
}

impl Lock {
    /// Returns whether the lock can be removed.
    pub(super) fn is_empty(&self) -> bool {
        self.holders.is_empty() && self.lost.is_empty() && self.queue.is_empty()
    }

    /// Returns whether a new request can be granted immediately. It must be compatible with all
    /// holders, and with all waiters as if they were holders.
    pub(super) fn open_to(&self, mode: Mode) -> bool {
        let whole = self.queue.last_key_value().is_none_or(|(last, _)| self.run.end >= Some(*last));
        whole && self.run.occupancy.fits(mode)
    }

    /// Recalculates the compatible prefix of the queue.
    pub(super) fn recompute_compatible_prefix(&mut self) {
        let mut run = CompatiblePrefix { end: None, occupancy: self.occupancy };
        for (position, mode) in &self.queue {
            if position.ordinary && run.occupancy.fits(*mode) {
                run.occupancy.add(*mode);
            } else if !position.ordinary && run.occupancy == Occupancy::ONE_SHARER {
                run.occupancy = Occupancy::EXCLUSIVE;
            } else {
                break;
            }
            run.end = Some(*position);
        }
        self.run = run;
    }

    /// Counts a holder or waiter that uses permits, so that later requests can be checked against
    /// its total.
    pub(super) fn add_permit_user(&mut self, mode: Mode) {
        if let Some(of) = mode.permits_of() {
            self.permit_users += 1;
            self.permits_of = of;
        }
    }

    /// Removes a holder or waiter from the count of permit users.
    pub(super) fn remove_permit_user(&mut self, mode: Mode) {
        if mode.permits_of().is_some() {
            self.permit_users = self.permit_users.saturating_sub(1);
            if self.permit_users == 0 {
                self.permits_of = 0;
            }
        }
    }

    /// Returns the lock's total number of permits if `mode` specifies a different total.
    pub(super) fn conflicting_permit_total(&self, mode: Mode) -> Option<u32> {
        let of = mode.permits_of()?;
        (self.permit_users > 0 && self.permits_of != of).then_some(self.permits_of)
    }
}
