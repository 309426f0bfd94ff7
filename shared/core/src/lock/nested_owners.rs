//! Lock owners that span several sessions, as when one `dsctl lock run` runs inside another.
//!
//! Each [`Take`](super::Requester::Take) request carries the id of its client command and the ids
//! of the enclosing commands.
//! - A command can re-enter a lock that an enclosing command holds, and gets the same token.
//!   Sibling commands take turns in it (`turns.rs`), and compete for all other locks.
//! - While a command waits, its enclosing commands count as waiting too, so that a deadlock across
//!   several commands is detected.
//! - Each command that shares a grant has a separate hold on it (a "level") with its own lease. See
//!   `levels.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::grant::EndReason;
use super::levels::Renewer;
use super::machine::{LockMachine, Step};
use super::state::{Session, TicketId};
use super::{Grant, SessionId, Token};
use crate::collections::tree::Tree;
use crate::compat::format::Format;
use crate::compat::record::Record;
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// The additional state of a session that belongs to a `Take` request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct Nesting {
    /// The ids of the enclosing commands, outermost first, followed by this command's id.
    pub(super) ancestors: Vec<u128>,
    /// The lease duration that applies after the grant, or 0 once that lease has begun.
    ttl_ms: u64,
    /// Grants of other sessions that this session has re-entered.
    entered: Tree<Name, Token>,
    #[serde(skip)]
    #[record(tag = 1, since = 3)]
    pub(crate) renewer: Renewer,
    /// Whether the session's request set a maximum hold time.
    #[serde(skip)]
    #[record(tag = 2, since = 3)]
    pub(crate) has_max_hold: bool,
    /// Exclusive grants that the session entered with a shared request.
    #[serde(skip)]
    #[record(tag = 3, since = 7)]
    pub(super) sharing: Tree<Name, Token>,
}

/// Returns the owner id for a user-supplied name, as in `dsctl lock acquire --id`.
pub fn owner_id(name: &str) -> u128 {
    xxh3_128(name.as_bytes())
}

/// The indexes of [`Nesting`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct NestingIndex {
    /// Sessions, indexed by the id of their own command.
    own: BTreeMap<u128, BTreeSet<SessionId>>,
    /// Sessions, indexed by the ids of their own and all enclosing commands.
    inside: BTreeMap<u128, BTreeSet<SessionId>>,
    /// For each grant, the other sessions that have re-entered it.
    reentrants: BTreeMap<(Token, Option<Name>), BTreeSet<SessionId>>,
    /// Whether grants are identified by their token alone, as in format 2.
    by_token_alone: bool,
}

impl NestingIndex {
    /// Builds the indexes for these sessions.
    pub(super) fn from_sessions(sessions: &Tree<SessionId, Nesting>, format: Format) -> Self {
        let mut nested = Self { by_token_alone: !format.has(Replay::Levels), ..Self::default() };
        for (id, nesting) in sessions {
            nested.add(*id, nesting);
        }
        nested
    }

    /// Returns the index key of a grant. After a restore from another cluster, grants of two locks
    /// can have the same token.
    fn key(&self, lock: &Name, token: Token) -> (Token, Option<Name>) {
        (token, (!self.by_token_alone).then(|| lock.clone()))
    }

    /// Records that a session has re-entered a grant. Returns false if it had already done so.
    fn add_reentrant(&mut self, lock: &Name, token: Token, session: SessionId) -> bool {
        let key = self.key(lock, token);
        self.reentrants.entry(key).or_default().insert(session)
    }

    fn remove_reentrant(&mut self, lock: &Name, token: Token, session: SessionId) {
        let key = self.key(lock, token);
        remove_from_index(&mut self.reentrants, &key, session);
    }

    fn add(&mut self, session: SessionId, nesting: &Nesting) {
        for id in &nesting.ancestors {
            self.inside.entry(*id).or_default().insert(session);
        }
        if let Some(own) = nesting.ancestors.last() {
            self.own.entry(*own).or_default().insert(session);
        }
        for (lock, token) in &nesting.entered {
            self.add_reentrant(lock, *token, session);
        }
    }

    fn remove(&mut self, session: SessionId, nesting: &Nesting) {
        for id in &nesting.ancestors {
            remove_from_index(&mut self.inside, id, session);
            remove_from_index(&mut self.own, id, session);
        }
        for (lock, token) in &nesting.entered {
            self.remove_reentrant(lock, *token, session);
        }
    }
}

/// Removes a value from the set of `key`, and the set once it is empty.
pub(super) fn remove_from_index<K: Ord, V: Ord + Copy>(
    index: &mut BTreeMap<K, BTreeSet<V>>,
    key: &K,
    value: V,
) {
    if let Some(values) = index.get_mut(key) {
        values.remove(&value);
        if values.is_empty() {
            index.remove(key);
        }
    }
}

impl Nesting {
    /// Creates the state for a request with these command ids and this lease duration.
    pub(super) fn new(line: &[u128], ttl_ms: u64) -> Self {
        Self { ancestors: line.to_vec(), ttl_ms, ..Self::default() }
    }

    /// Drops entries whose grants no longer exist.
    pub(super) fn retain_entered(&mut self, exists: impl Fn(&Name, Token) -> bool) {
        let entered = std::mem::take(&mut self.entered);
        self.entered = entered.into_iter().filter(|(lock, token)| exists(lock, *token)).collect();
    }

    /// Returns whether the session may depend on grants of others.
    pub(crate) fn has_ancestors(&self) -> bool {
        !self.ancestors.is_empty()
    }

    /// Returns the grants that the session holds or has re-entered.
    pub(super) fn levels<'a>(
        &'a self,
        session: &'a Session,
    ) -> impl Iterator<Item = (&'a Name, &'a Token)> {
        session.grants.values().chain([&self.entered]).flatten()
    }

    /// Returns the id of the session's own command.
    pub(super) fn own_id(&self) -> Option<u128> {
        self.ancestors.last().copied()
    }

    /// Returns whether the requested lease has replaced the short lease for waiting.
    pub(super) fn has_lease_begun(&self) -> bool {
        self.ttl_ms == 0
    }

    /// Records that the client has exited and no longer renews the session.
    pub(super) fn mark_closed_by_cluster(&mut self) {
        (self.renewer, self.ttl_ms) = (Renewer::Cluster, 0);
    }
}

impl LockMachine {
    /// Registers the session of a `Take`. Returns the age of its owner, which is the age of the
    /// owner's oldest session.
    pub(super) fn register_nesting(&mut self, session: SessionId, nesting: Nesting) -> u64 {
        self.nested.add(session, &nesting);
        self.state.nesting.insert(session, nesting);
        self.enclosing_sessions(session).min().map_or(session, |oldest| oldest.min(session)).0
    }

    /// Starts the lease that a `Take` requested. This waits for the first keep-alive after the
    /// grant, because the client may have died while the request was queued.
    pub(super) fn begin_lease(&mut self, id: SessionId) {
        if let Some(nesting) = self.state.nesting.get(&id)
            && nesting.ttl_ms > 0
            && let Some(session) = self.state.sessions.get_mut(&id)
            && session.tickets.is_empty()
        {
            session.ttl_ms = nesting.ttl_ms;
            self.change_nesting(id, |nesting| nesting.ttl_ms = 0);
        }
    }

    fn change_nesting(&mut self, id: SessionId, change: impl FnOnce(&mut Nesting)) {
        let Some(nesting) = self.state.nesting.get_mut(&id) else { return };
        change(nesting);
        if *nesting == Nesting::default() {
            self.state.nesting.remove(&id);
        }
    }

    /// Returns the sessions of the commands that enclose this session's command.
    fn enclosing_sessions(&self, session: SessionId) -> impl Iterator<Item = SessionId> {
        let ancestors =
            self.state.nesting.get(&session).map_or_default(|nesting| nesting.ancestors.as_slice());
        let sessions = ancestors.iter().filter_map(move |id| self.nested.own.get(id)).flatten();
        sessions.copied().filter(move |other| *other != session)
    }

    /// Returns the grants that an owner or its enclosing commands hold or have re-entered. None of
    /// them can be released while the owner waits.
    pub(super) fn owner_and_enclosing_grants<'a>(
        &'a self,
        session: SessionId,
        owner: &Name,
    ) -> impl Iterator<Item = &'a Tree<Name, Token>> {
        let entered = move |id| self.state.nesting.get(&id).map(|nesting| &nesting.entered);
        let own = self.state.sessions.get(&session).and_then(|session| session.grants.get(owner));
        let others = self.enclosing_sessions(session).flat_map(move |id| {
            let grants = self.state.sessions.get(&id).into_iter();
            grants.flat_map(|session| session.grants.values()).chain(entered(id))
        });
        own.into_iter().chain(entered(session)).chain(others)
    }

    /// Returns the token with which an owner, or one of its enclosing commands, holds a lock.
    pub(super) fn held_token(
        &self,
        session: SessionId,
        owner: &Name,
        lock: &Name,
    ) -> Option<Token> {
        self.owner_and_enclosing_grants(session, owner).find_map(|grants| grants.get(lock)).copied()
    }

    /// Re-enters a grant one level deeper. A session can enter another session's grant only once.
    pub(super) fn enter(&mut self, session: SessionId, lock: &Name, token: Token) -> Option<Grant> {
        let held = self.held(lock, token)?;
        let holder = held.session;
        let mode = held.mode;
        let count = held.count;
        if holder == session {
            return self.reenter_grant(lock, token);
        }
        if !self.nested.add_reentrant(lock, token, session) {
            return Some(Grant { lock: lock.clone(), mode, token, count });
        }
        self.change_nesting(session, |nesting| {
            nesting.entered.insert(lock.clone(), token);
        });
        self.reenter_grant(lock, token)
    }

    /// Returns the waiting requests of commands nested in the levels of a grant, excluding the
    /// holder's session. The grant cannot be released before they end.
    pub(super) fn nested_tickets(
        &self,
        holder: SessionId,
        lock: &Name,
        token: Token,
    ) -> Vec<TicketId> {
        let mut sessions: BTreeSet<SessionId> = self.reentrants(lock, token).collect();
        let reentrants = sessions.iter().filter(|_| self.format.has(Replay::NestedDeadlocks));
        let levels = reentrants.chain([&holder]).filter_map(|id| self.state.nesting.get(id));
        let owners: BTreeSet<u128> = levels.filter_map(Nesting::own_id).collect();
        sessions.extend(owners.iter().filter_map(|id| self.nested.inside.get(id)).flatten());
        sessions.remove(&holder);
        self.tickets_in(&sessions).collect()
    }

    /// Returns the waiting requests of the commands with this id, and of the commands nested in
    /// them.
    pub(super) fn tickets_with_command_id(&self, owner: u128) -> impl Iterator<Item = TicketId> {
        self.nested.inside.get(&owner).into_iter().flat_map(|sessions| self.tickets_in(sessions))
    }

    fn tickets_in(&self, sessions: &BTreeSet<SessionId>) -> impl Iterator<Item = TicketId> {
        let sessions = sessions.iter().filter_map(|id| self.state.sessions.get(id));
        sessions.flat_map(|session| session.tickets.values()).copied()
    }

    /// Returns the sessions that have entered a grant.
    pub(crate) fn reentrants(&self, lock: &Name, token: Token) -> impl Iterator<Item = SessionId> {
        self.nested.reentrants.get(&self.nested.key(lock, token)).into_iter().flatten().copied()
    }

    /// Returns whether a session has command ids, so that its owner may span several sessions.
    pub(super) fn has_ancestors(&self, session: SessionId) -> bool {
        self.state.nesting.get(&session).is_some_and(Nesting::has_ancestors)
    }

    /// Returns whether a session has entered a grant of another one.
    pub(super) fn is_reentrant(&self, session: SessionId) -> bool {
        self.state.nesting.get(&session).is_some_and(|nesting| !nesting.entered.is_empty())
    }

    /// Leaves the grants that an ended session had entered.
    pub(super) fn leave_reentered_grants(
        &mut self,
        step: &mut Step,
        session: SessionId,
        ended: &Session,
    ) {
        let Some(nesting) = self.state.nesting.get(&session) else { return };
        for lock in nesting.levels(ended).map(|(lock, _)| lock) {
            self.schedule_recheck_for_level_change(step, session, lock);
        }
        let Some(nesting) = self.state.nesting.remove(&session) else { return };
        self.nested.remove(session, &nesting);
        if !self.format.has(Replay::Levels) {
            for (lock, token) in nesting.entered {
                self.release_one_or_all(step, &lock, token, false, &EndReason::released());
            }
            return;
        }
        nesting.entered.iter().for_each(|(lock, token)| self.decrement_level_count(lock, *token));
    }

    /// Transfers a grant to a re-entrant session after the holder has released its level. Returns
    /// false if there is no such session.
    pub(crate) fn pass_to_reentrant(&mut self, step: &mut Step, lock: &Name, token: Token) -> bool {
        let Some(held) = self.held(lock, token) else { return false };
        let holder = held.session;
        let owner = held.owner.clone();
        let passed = self.transfer_grant(lock, token);
        if passed && let Some(session) = self.state.sessions.get_mut(&holder) {
            session.forget_grant(&owner, lock);
            step.maybe_idle.insert(holder);
            self.end_dependent_request(step, holder, &owner, lock, None);
            self.schedule_recheck_for_level_change(step, holder, lock);
        }
        passed
    }

    /// Removes all re-entrant sessions from a grant that has ended.
    pub(super) fn drop_reentrants(&mut self, step: &mut Step, lock: &Name, token: Token) {
        for reentrant in self.reentrants(lock, token).collect::<Vec<_>>() {
            self.leave_grant(step, lock, token, reentrant);
        }
    }

    /// Removes a session from a grant that it has re-entered.
    pub(crate) fn leave_grant(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
        reentrant: SessionId,
    ) {
        self.nested.remove_reentrant(lock, token, reentrant);
        self.schedule_recheck_for_level_change(step, reentrant, lock);
        self.change_nesting(reentrant, |nesting| {
            nesting.entered.remove(lock);
        });
        step.maybe_idle.insert(reentrant);
    }

    /// Transfers a grant to the oldest session that has re-entered it. Returns false if there is
    /// none.
    pub(super) fn transfer_grant(&mut self, lock: &Name, token: Token) -> bool {
        let reentrants = self.nested.reentrants.get(&self.nested.key(lock, token));
        let count = reentrants.map_or(0, BTreeSet::len);
        let heir = reentrants.and_then(BTreeSet::first);
        let heir = heir.and_then(|id| Some((*id, self.state.sessions.get(id)?)));
        let Some((heir, owner)) = heir.map(|(id, session)| (id, session.owner.clone())) else {
            return false;
        };
        let Some(held) = self.held_grant_mut(lock, token) else { return false };
        held.session = heir;
        held.owner = owner.clone();
        held.count = u32::try_from(count).unwrap_or(u32::MAX);
        self.nested.remove_reentrant(lock, token, heir);
        self.change_nesting(heir, |nesting| {
            nesting.entered.remove(lock);
        });
        if let Some(session) = self.state.sessions.get_mut(&heir) {
            session.record_grant(&owner, lock, token);
        }
        true
    }

    /// Updates the re-entrant sessions after a conversion has given their grant a new token.
    pub(super) fn update_reentrant_tokens(&mut self, lock: &Name, old: Token, new: Token) {
        let old = self.nested.key(lock, old);
        let key = self.nested.key(lock, new);
        let Some(reentrants) = self.nested.reentrants.remove(&old) else { return };
        for reentrant in &reentrants {
            self.change_nesting(*reentrant, |nesting| {
                nesting.entered.insert(lock.clone(), new);
            });
        }
        self.nested.reentrants.insert(key, reentrants);
    }
}
