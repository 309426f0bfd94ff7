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
pub(super) struct State {
    /// Log index of the last entry applied.
    pub(super) index: u64,
    /// Its term.
    pub(super) term: u64,
    /// Cluster time.
    pub(super) now_ms: u64,
    /// Until this time, no grant is taken away by a deadline (T2).
    pub(super) no_expiry_before_ms: u64,
    /// The largest token issued so far.
    pub(super) last_token: Token,
    /// The largest session id issued so far.
    pub(super) last_session: SessionId,
    /// The largest ticket number issued so far.
    pub(super) last_ticket: TicketId,
    pub(super) sessions: Tree<SessionId, Session>,
    pub(super) locks: Tree<Name, Lock>,
    pub(super) tickets: Tree<TicketId, Ticket>,
    pub(super) remembered: DetachedReplies,
    /// Since format 2, stored after the rest.
    #[serde(skip)]
    pub(super) history: History,
    /// Since format 2, stored after that.
    #[serde(skip)]
    pub(super) nesting: Tree<SessionId, Nesting>,
    #[serde(skip)]
    #[record(tag = 1, since = 3)]
    pub(super) waiting_leases: Tree<SessionId, WaitingLease>,
}

/// Origin of the sessions, because different clusters use the same ids.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// Name of this cluster, derived from the random key of its first session; 0: no name yet.
    pub(super) name: u64,
    /// Other clusters whose backups were restored here, with their last sessions.
    pub(super) taken_in: BTreeMap<u64, SessionId>,
    /// Live sessions that such a backup brought; stored after the rest of the state.
    #[serde(skip)]
    pub(super) restored_from: Tree<SessionId, RestoredFrom>,
}

/// The origin of a session that a backup of another cluster brought.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoredFrom {
    /// Name of that cluster; 0: it had none.
    pub(super) cluster: u64,
    /// Its id there.
    pub(super) session: SessionId,
    /// Log index of the backup.
    pub(super) index: u64,
    /// A checksum of what it had after the restore; another one shows that it was used since.
    pub(super) mark: u64,
}

/// Number of a ticket: the order in which requests started to wait.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub(super) struct TicketId(pub(super) u64);

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(super) struct Session {
    pub(super) owner: Name,
    pub(super) meta: String,
    pub(super) ttl_ms: u64,
    pub(super) ephemeral: bool,
    pub(super) expires_at_ms: u64,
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
    /// Number of places in queues.
    #[serde(skip)]
    pub(super) positions: usize,
}

/// A lock that is held, delayed or waited for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Lock {
    pub(super) holders: Tree<Token, HeldGrant>,
    /// Lost grants, which block the lock until their lock delay is over.
    pub(super) lost: Tree<Token, LostGrant>,
    /// The waiters, in order.
    #[serde(skip)]
    pub(super) queue: BTreeMap<QueuePosition, Mode>,
    /// The occupancy by holders and lost grants.
    #[serde(skip)]
    pub(super) occupancy: Occupancy,
    /// The waiters at the head of the queue that could be granted.
    #[serde(skip)]
    pub(super) run: CompatiblePrefix,
    /// Number of users (holding, lost, waiting) with permits, and the total that they agree on.
    #[serde(skip)]
    pub(super) permit_users: usize,
    #[serde(skip)]
    pub(super) permits_of: u32,
}

/// A grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(super) struct HeldGrant {
    pub(super) session: SessionId,
    pub(super) owner: Name,
    pub(super) mode: Mode,
    pub(super) count: u32,
    /// Smaller is older.
    pub(super) age: u64,
    pub(super) hold_until_ms: Option<u64>,
    pub(super) wound: Option<Wound>,
    #[serde(skip)]
    #[record(tag = 1, since = 3)]
    pub(super) expired: Expired,
    #[serde(skip)]
    #[record(tag = 2, since = 3)]
    pub(super) note: GrantNote,
}

/// A grant that an older request wants to take.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wound {
    pub(super) by: Name,
    pub(super) until_ms: u64,
}

/// A grant that was taken away, not released.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LostGrant {
    pub(super) mode: Mode,
    pub(super) until_ms: u64,
    pub(super) reason: String,
}

/// A waiting request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(super) struct Ticket {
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
    pub(super) options: TicketOptions,
}

/// What a request of format 3 adds to its ticket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct TicketOptions {
    /// The note of its grants.
    pub(super) note: Box<str>,
    pub(super) lease: TicketLease,
}

/// Which lease a request with a session's key has while it waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum TicketLease {
    /// That of its session.
    #[default]
    Session,
    /// A short one beside that of its session.
    Short,
    /// That of its session, which is short until the grant.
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
    /// It waits in the queue.
    Queued,
    /// It waits at the head of the queue, to upgrade the grant of its owner.
    Upgrade,
    /// Its owner already holds the lock, and will re-enter it.
    Held,
    /// It waits in the queue, and takes the lock from younger holders by wound-wait. Since format
    /// 2.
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
    /// Its last place.
    pub(super) end: Option<QueuePosition>,
    /// The occupancy by the holders and the run together.
    pub(super) occupancy: Occupancy,
}

impl State {
    /// A cheap copy, to be serialised while the original changes. It may contain derived data.
    pub(super) fn frozen(&self) -> Self {
        Self {
            sessions: self.sessions.clone(),
            locks: self.locks.clone(),
            tickets: self.tickets.clone(),
            remembered: self.remembered.canonical(),
            history: self.history.clone(),
            nesting: self.nesting.clone(),
            waiting_leases: self.waiting_leases.clone(),
            ..*self
        }
    }

    /// A copy without derived data.
    pub(super) fn canonical(&self) -> Self {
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
    /// The token with which an owner holds a lock.
    pub(super) fn token(&self, owner: &Name, lock: &Name) -> Option<Token> {
        self.grants.get(owner)?.get(lock).copied()
    }

    /// Records a grant, or its new token.
    pub(super) fn note_grant(&mut self, owner: &Name, lock: &Name, token: Token) {
        let known = self.grants.change(owner.clone(), |locks| locks.insert(lock.clone(), token));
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

    /// True if it has no grants and waits for nothing.
    pub(super) fn is_idle(&self) -> bool {
        self.grants.is_empty() && self.tickets.is_empty()
    }
}

impl TicketStatus {
    /// True if it does not depend on a grant of its owner.
    pub(super) fn is_ordinary(self) -> bool {
        matches!(self, Self::Queued | Self::Wounding)
    }

    /// The place in the queue, if there is one.
    pub(super) fn position(self, ticket: TicketId) -> Option<QueuePosition> {
        match self {
            Self::Queued | Self::Wounding => Some(QueuePosition { ordinary: true, ticket }),
            Self::Upgrade => Some(QueuePosition { ordinary: false, ticket }),
            Self::Held => None,
        }
    }
}

impl Ticket {
    /// The locks in whose queues it waits, with mode and place.
    pub(super) fn positions(
        &self,
        id: TicketId,
    ) -> impl Iterator<Item = (&Name, Mode, QueuePosition)> {
        self.wants
            .iter()
            .filter_map(move |w| Some((&w.want.lock, w.want.mode, w.status.position(id)?)))
    }

    /// True when it is an upgrade.
    pub(super) fn is_upgrade(&self) -> bool {
        self.wants.iter().any(|w| w.status == TicketStatus::Upgrade)
    }

    /// True when it is the request of a `Take`.
    pub(super) fn is_take(&self) -> bool {
        self.options.lease == TicketLease::Take
            || matches!(self.key, RequestKey::Detached(_)) && !self.is_upgrade()
    }

    /// The waiter: (session, owner label).
    pub(super) fn who(&self) -> (SessionId, &Name) {
        (self.session, &self.owner)
    }
}

impl HeldGrant {
    /// The holder: (session, owner label).
    pub(super) fn who(&self) -> (SessionId, &Name) {
        (self.session, &self.owner)
    }
}

impl Lock {
    /// True if the lock can be removed.
    pub(super) fn is_empty(&self) -> bool {
        self.holders.is_empty() && self.lost.is_empty() && self.queue.is_empty()
    }

    /// True if a new request need not wait: it is compatible with all holders and waiters, as if
    /// these were holders.
    pub(super) fn open_to(&self, mode: Mode) -> bool {
        let whole = self.queue.last_key_value().is_none_or(|(last, _)| self.run.end >= Some(*last));
        whole && self.run.occupancy.fits(mode)
    }

    /// Recalculates the run.
    pub(super) fn refresh_run(&mut self) {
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

    /// Counts a user, so that all agree on the number of permits.
    pub(super) fn count_user(&mut self, mode: Mode) {
        if let Some(of) = mode.permits_of() {
            self.permit_users += 1;
            self.permits_of = of;
        }
    }

    /// Removes a user from that count.
    pub(super) fn uncount_user(&mut self, mode: Mode) {
        if mode.permits_of().is_some() {
            self.permit_users = self.permit_users.saturating_sub(1);
            if self.permit_users == 0 {
                self.permits_of = 0;
            }
        }
    }

    /// The number of permits in use, if `mode` has a different one.
    pub(super) fn disagrees_on_permits(&self, mode: Mode) -> Option<u32> {
        let of = mode.permits_of()?;
        (self.permit_users > 0 && self.permits_of != of).then_some(self.permits_of)
    }
}
