//! Merges a backup with the running state. The merge restores what the cluster is missing, and
//! never takes a lock from a live client.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use super::levels::Renewer;
use super::mode_compatibility::Occupancy;
use super::session_replies::invalidate_lost_grants;
use super::state::{HeldGrant, Lock, RestoredFrom, Session, State};
use super::{Grant, LockMachine, Mode, Outcome, RequestKey, SessionId, Token};
use crate::compat::format::Format;
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// Marks all sessions of a backup as known to this cluster, so that missing ones count as ended.
const ALL_SESSIONS: SessionId = SessionId(u64::MAX);

/// The cluster name in a backup of format 1. A cluster that lists it among the sources of restored
/// backups cannot be the origin of such a backup.
pub(super) const NAMELESS: u64 = 0;

/// Grants in a backup that were not restored.
struct LostGrants {
    locks: BTreeMap<Token, BTreeSet<Name>>,
    format: Format,
}

impl LostGrants {
    /// Returns whether the grant was lost. After a merge, grants of different locks may have the
    /// same token, but earlier formats compare only the token.
    fn has(&self, lock: &Name, token: Token) -> bool {
        let locks = self.locks.get(&token);
        locks
            .is_some_and(|locks| !self.format.has(Replay::LostGrantsByLock) || locks.contains(lock))
    }
}

/// Restored sessions, with their new ids.
type RestoredSessions = BTreeMap<SessionId, SessionId>;

/// Sessions of a backup that an earlier restore already created. Those that the current restore
/// replaces map to their local id and the end of their lease.
type EarlierRestores = BTreeMap<SessionId, Option<(SessionId, u64)>>;

impl State {
    /// Merges this backup state with the state of the running machine. New tokens and session ids
    /// continue after `last`.
    /// - Live sessions keep their locks and their places in all queues. A session that exists in
    ///   both states keeps its current state: locks that it released since the backup do not come
    ///   back.
    /// - Sessions that ended in this cluster stay ended, even if an earlier restore had brought
    ///   them back.
    /// - Other sessions of the backup get a full lease, because their clients may be alive, and get
    ///   back their locks, unless these conflict with a live session or a lock delay. If the id of
    ///   such a session is in use here, it gets a new one; clients that know its tokens do not
    ///   notice.
    /// - If an older backup of the same cluster was restored before, this backup replaces the
    ///   sessions from that restore, except for those that were used since.
    /// - Requests that were waiting at the time of the backup are dropped: nobody waits for their
    ///   answers.
    pub(super) fn merge_with(mut self, running: &LockMachine, last: (Token, SessionId)) -> Self {
        let mut state = running.state.without_derived_data();
        (state.last_token, state.last_session) = last;
        let source = self.source_cluster(running.format);
        let known = self.last_session_known_in(&running.state, source);
        let earlier = state.replace_earlier_restores(&self);
        self.shift_time_to(state.now_ms);
        let mut restored_from = RestoredSessions::new();
        for (id, session) in std::mem::take(&mut self.sessions) {
            let (mut now, promised) = match earlier.get(&id) {
                Some(Some(replaced)) => *replaced,
                Some(None) => continue,
                None if id <= known => continue,
                None => (id, 0),
            };
            if state.sessions.contains_key(&now) {
                state.last_session.0 = state.last_session.0.saturating_add(1);
                now = state.last_session;
            }
            // A session that is scheduled to close has no live client, so it gets no new lease.
            let is_left =
                self.nesting.get(&id).is_some_and(|nesting| nesting.renewer == Renewer::Cluster);
            let full = state.now_ms.saturating_add(session.ttl_ms);
            let expires_at_ms = if is_left { session.expires_at_ms } else { full }.max(promised);
            state.sessions.insert(now, Session { expires_at_ms, ..session });
            restored_from.insert(id, now);
        }
        let waiting = state.total_permits_of_awaited_semaphores();
        let mut gone = LostGrants { locks: BTreeMap::new(), format: running.format };
        for (name, lock) in self.locks {
            let waited_for = waiting.get(&name).copied();
            let mut known = state.locks.remove(&name).unwrap_or_default();
            for token in known.merge_from(lock, &restored_from, waited_for) {
                gone.locks.entry(token).or_default().insert(name.clone());
            }
            if !(known.holders.is_empty() && known.lost.is_empty()) {
                state.locks.insert(name, known);
            }
        }
        for (id, mut nesting) in self.nesting {
            let Some(now) = restored_from.get(&id) else { continue };
            nesting.retain_entered(|lock, token| {
                let holds = |lock: &Lock| lock.holders.contains_key(&token);
                !gone.has(lock, token) && state.locks.get(lock).is_some_and(holds)
            });
            state.nesting.insert(*now, nesting);
        }
        let is_gone = |grant: &Grant| gone.has(&grant.lock, grant.token);
        for id in restored_from.values() {
            if let Some(session) = state.sessions.get_mut(id) {
                session.saved.invalidate_lost_grants(&is_gone);
            }
        }
        state.remembered.merge_from(self.remembered, |key, outcome| {
            let wanted =
                known == ALL_SESSIONS || remap_restored_outcome(key, outcome, &restored_from);
            invalidate_lost_grants(outcome, &is_gone);
            wanted
        });
        state.record_restored_sessions(&restored_from, self.history.name, self.index);
        state.record_source_clusters(
            self.history.taken_in.into_iter().chain([(source, self.last_session)]),
        );
        state
    }

    /// Records the clusters whose backups were restored here, each with its highest known session
    /// id.
    fn record_source_clusters(&mut self, clusters: impl Iterator<Item = (u64, SessionId)>) {
        for (other, upto) in clusters {
            if other != NAMELESS && other != self.history.name {
                let known = self.history.taken_in.entry(other).or_default();
                *known = upto.max(*known);
            }
        }
    }

    /// Returns the name of the cluster that made this backup. An unnamed backup gets a name derived
    /// from its counters, so that it is recognized if it is restored again.
    fn source_cluster(&self, format: Format) -> u64 {
        if self.history.name != NAMELESS || !format.has(Replay::NamedBackupSources) {
            return self.history.name;
        }
        let counts = [self.index, self.term, self.now_ms, self.last_session.0, self.last_token.0];
        xxh3_64(counts.map(u64::to_le_bytes).as_flattened()) | 1
    }

    /// Returns the highest session id of this backup that `running` already knows. Sessions up to
    /// that id that are missing in `running` have ended.
    fn last_session_known_in(&self, running: &Self, source: u64) -> SessionId {
        let taken_in = &running.history.taken_in;
        let is_own = if self.history.name == NAMELESS {
            // Format 1 has no cluster names. Assume that the backup is from the running cluster if
            // that is possible, and if none of the running counters is behind the backup.
            let counts = |state: &Self| [state.index, state.last_session.0, state.last_token.0];
            !taken_in.contains_key(&NAMELESS)
                && counts(running).into_iter().zip(counts(self)).all(|(now, then)| now >= then)
        } else {
            source == running.history.name
        };
        if is_own { ALL_SESSIONS } else { taken_in.get(&source).copied().unwrap_or_default() }
    }

    /// Finds the sessions restored from earlier backups of the same cluster. If `backup` is newer,
    /// those that were not used since are removed with their grants, so that it can replace them.
    fn replace_earlier_restores(&mut self, backup: &Self) -> EarlierRestores {
        let marks = self.session_checksums();
        let cluster = backup.history.name;
        let is_same = |here: &SessionId, one: &RestoredFrom| {
            // A cluster without a name is recognised by its clients.
            let client = |session: &Session| (session.owner.clone(), session.meta.clone());
            let client_there = backup.sessions.get(&one.session).map(client);
            let is_nameless = one.cluster == 0 && client_there.is_some();
            one.cluster == cluster && cluster != 0
                || is_nameless && self.sessions.get(here).map(client) == client_there
        };
        let restored_from =
            self.history.restored_from.iter().filter(|(here, one)| is_same(here, one));
        let (replaced, kept): (Vec<_>, Vec<_>) =
            restored_from.map(|(here, one)| (*here, one.clone())).partition(|(here, one)| {
                one.index < backup.index && marks.get(here) == Some(&one.mark)
            });
        let gone: BTreeSet<SessionId> = replaced.iter().map(|(here, _)| *here).collect();
        let held = self.locks.iter().flat_map(|(name, lock)| {
            let left = lock.holders.iter().filter(|(_, held)| gone.contains(&held.session));
            left.map(move |(token, _)| (name.clone(), *token))
        });
        for (name, token) in held.collect::<Vec<_>>() {
            let Some(lock) = self.locks.get_mut(&name) else { continue };
            lock.holders.remove(&token);
            if lock.is_empty() {
                self.locks.remove(&name);
            }
        }
        let replaced = replaced.into_iter().map(|(here, one)| {
            self.nesting.remove(&here);
            self.waiting_leases.remove(&here);
            self.history.restored_from.remove(&here);
            let session = self.sessions.remove(&here);
            (one.session, session.map(|session| (here, session.expires_at_ms)))
        });
        let replaced: EarlierRestores = replaced.collect();
        kept.into_iter().map(|(_, one)| (one.session, None)).chain(replaced).collect()
    }

    /// Records the sessions that were restored from a backup that `cluster` made at log index
    /// `index`.
    fn record_restored_sessions(
        &mut self,
        restored_from: &RestoredSessions,
        cluster: u64,
        index: u64,
    ) {
        for (session, now) in restored_from {
            let one = RestoredFrom { cluster, session: *session, index, mark: 0 };
            self.history.restored_from.insert(*now, one);
        }
        let marks = self.session_checksums();
        for now in restored_from.values() {
            if let (Some(one), Some(mark)) =
                (self.history.restored_from.get_mut(now), marks.get(now))
            {
                one.mark = *mark;
            }
        }
    }

    /// Returns a checksum for each restored session. It changes when the session is used, and is
    /// omitted while the session has a waiting request.
    fn session_checksums(&self) -> BTreeMap<SessionId, u64> {
        let restored_from = self.history.restored_from.keys();
        let decided = |id: &SessionId| Some((*id, self.sessions.get(id)?.saved.decided_count()));
        let mut marks: BTreeMap<_, _> = restored_from.filter_map(decided).collect();
        for (token, held) in self.locks.values().flat_map(|lock| lock.holders.iter()) {
            if let Some(mark) = marks.get_mut(&held.session) {
                *mark = mark.wrapping_add(held.checksum(*token));
            }
        }
        for ticket in self.tickets.values() {
            marks.remove(&ticket.session);
        }
        marks
    }
}

impl HeldGrant {
    /// Returns a checksum of the grant, which changes when it is re-entered, converted or wounded.
    fn checksum(&self, token: Token) -> u64 {
        let (take, of) = match self.mode {
            Mode::Exclusive => (0, 0),
            Mode::Shared => (0, 1),
            Mode::Permits { take, of } => (take, of),
        };
        let wound = u64::from(self.wound.is_some());
        let numbers = [token.0, self.count.into(), take.into(), of.into(), wound];
        xxh3_64(numbers.map(u64::to_le_bytes).as_flattened())
    }
}

/// Returns whether to keep a saved outcome from another cluster. An outcome that names a session is
/// kept only if the session was restored, and is updated with its new id.
fn remap_restored_outcome(
    key: &RequestKey,
    outcome: &mut Outcome,
    restored_from: &RestoredSessions,
) -> bool {
    match (key, outcome) {
        (RequestKey::Session { .. }, _) => false,
        (
            RequestKey::Detached(_),
            Outcome::SessionOpened { session, .. } | Outcome::Taken { session, .. },
        ) => restored_from.get(session).map(|now| *session = *now).is_some(),
        (RequestKey::Detached(_), _) => true,
    }
}

impl Lock {
    /// Restores the grants of restored sessions, as far as they do not conflict with the current
    /// state. Returns the tokens that are no longer valid.
    fn merge_from(
        &mut self,
        backup: Self,
        restored_from: &RestoredSessions,
        waited_for: Option<u32>,
    ) -> Vec<Token> {
        let mut gone = Vec::new();
        for (token, held) in backup.holders {
            let Some(session) = restored_from.get(&held.session).copied() else { continue };
            let agrees =
                |of| self.modes().filter_map(Mode::permits_of).chain(waited_for).all(|n| n == of);
            let mut taken = Occupancy::default();
            self.modes().for_each(|mode| taken.add(mode));
            let fits = taken.fits(held.mode) && held.mode.permits_of().is_none_or(agrees);
            let is_free = !self.lost.contains_key(&token) && !self.holders.contains_key(&token);
            if fits && is_free {
                // Clear the wound, because the older request that wanted the lock no longer exists.
                self.holders.insert(token, HeldGrant { session, wound: None, ..held });
            } else {
                gone.push(token);
            }
        }
        gone
    }

    pub(crate) fn modes(&self) -> impl Iterator<Item = Mode> {
        self.holders.values().map(|h| h.mode).chain(self.lost.values().map(|l| l.mode))
    }
}
