//! The beginning of a cluster, and restoring a backup into a running one.

use std::collections::BTreeMap;

use super::machine::LockMachine;
use super::merge::NAMELESS;
use super::snapshot::Snapshot;
use super::state::{Lock, LostGrant, State};
use super::{Batch, DEFAULT_LOCK_DELAY_MS, Mode, SessionId, Token};
use crate::compat::format::Rule;
use crate::protocol::fault::{Code, Fault};
use crate::protocol::name::Name;
use crate::protocol::unique_numbers::{Origin, Restore};
use crate::raft::LogPosition;
use crate::raft::moved;

/// Number of tokens and session ids to skip after a restore if the clock does not help: more than
/// can have been issued since the backup.
const RESTORE_GAP: u64 = 1 << 32;

impl Snapshot {
    /// Prepares a backup as the new state of the cluster: merged with the `running` state (see
    /// `merge.rs`), or replacing it by the rules of format 1.
    ///
    /// - The backup does not know the tokens and sessions issued after it was taken. So both
    ///   counters continue above `floor`, the [clock](crate::protocol::unique_numbers): another cluster may have
    ///   continued from that backup, and be lost. They skip at least 2^32 where that is
    ///   [not enough](Restore), and are never below those of `running`, which may have been
    ///   restored from the same backup before (L1).
    /// - Cluster time continues from `running`, and all times of the backup are shifted
    ///   accordingly. Every session of the backup gets a full lease, because its client may be
    ///   alive (L7).
    /// - Locks that `running` holds and the backup does not stay blocked until the lease of their
    ///   holder has expired, and at least for the default lock delay, like a lost grant (L2).
    ///   Running lock delays continue.
    /// - Index and term start again with the new log. Its first entry starts the grace period of a
    ///   new term. Time stands still until then, because the last entry may be old.
    ///
    /// # Errors
    /// `LimitReached` if the counters are exhausted.
    pub fn restored_from_backup(
        mut self,
        running: &LockMachine,
        floor: u64,
    ) -> Result<Self, Fault> {
        if self.version > running.latest_version() {
            return Err(Fault::new(
                Code::Incompatible,
                "the backup comes from a later version, and this cluster has not finished \
                 upgrading to that version",
            )
            .hint("see `dsctl cluster upgrade`"));
        }
        let restore = Restore { format: running.format, clock: floor, gap: RESTORE_GAP };
        let skip = |counter: u64, what: &str| {
            restore.after(counter).ok_or_else(|| {
                Fault::new(Code::LimitReached, format!("{what} {counter} is too large to restore"))
            })
        };
        let state = &mut self.state;
        let token = Token(skip(state.last_token.0, "token")?);
        let session = SessionId(skip(state.last_session.0, "session id")?);
        let token = token.max(running.state.last_token);
        let session = session.max(running.state.last_session);
        if running.format.has(Rule::RestoreMergesLocks) {
            let merged = std::mem::take(state).merge_with(running, (token, session));
            return Ok(Self::of(running.format, State { index: 0, term: 0, ..merged }));
        }
        (state.last_token, state.last_session) = (token, session);
        state.index = 0;
        state.term = 0;
        state.move_to(running.state.now_ms);
        for session in state.sessions.values_mut() {
            let full = state.now_ms.saturating_add(session.ttl_ms);
            session.expires_at_ms = session.expires_at_ms.max(full);
        }
        state.keep_out(running);
        Ok(self)
    }
}

impl LockMachine {
    /// Continues tokens and sessions above the base of the origin, and names the cluster, so that it
    /// can tell its own backups from those of others. Repeating this changes nothing.
    pub fn begin(&mut self, origin: Origin) {
        let state = &mut self.state;
        state.last_token = state.last_token.max(Token(origin.base));
        state.last_session = state.last_session.max(SessionId(origin.base));
        if state.history.name == 0 {
            state.history.name = origin.cluster.0;
        }
        if origin.cluster.format().has(Rule::LockHistory) {
            // All sessions that it has opened were opened under its name.
            state.history.taken_in.entry(NAMELESS).or_default();
        }
    }

    /// The machine after the log entry `at`, which restores a backup into this one; see
    /// [`restored_from_backup`](Snapshot::restored_from_backup).
    ///
    /// # Errors
    /// The errors of that function and of [`restore`](Self::restore).
    pub fn with_backup(
        &self,
        backup: Snapshot,
        at: LogPosition,
        floor: u64,
    ) -> Result<Self, Fault> {
        let mut running = self.outline();
        if self.format.has(Rule::RestoreAgesLeases) {
            // The time since the last entry has passed for the leases that run here. So there is
            // nothing left for `begin_at` to move.
            running.state.now_ms = running.state.now_ms.max(at.t_ms);
        }
        let mut machine = Self::restore(backup.restored_from_backup(&running, floor)?)?;
        machine.set_format(self.format);
        if self.format.has(Rule::RestoreMergesLocks) {
            // The first entry after a backup may move all times, which takes long for a large
            // state: this is the first one.
            machine.apply(at, &Batch::default());
        }
        Ok(machine)
    }

    /// Number of locks with a grant that they do not have in `before`.
    pub fn locks_granted_since(&self, before: &Self) -> usize {
        let is_new = |(name, lock): &(&Name, &Lock)| {
            let known = before.state.locks.get(*name);
            let is_known = |token| known.is_some_and(|known| known.holders.contains_key(token));
            lock.holders.iter().any(|(token, _)| !is_known(token))
        };
        self.state.locks.iter().filter(is_new).count()
    }

    /// A copy without indexes, which is cheap even for a large state: all that
    /// [`restored_from_backup`](Snapshot::restored_from_backup) needs.
    #[must_use]
    pub fn outline(&self) -> Self {
        Self { state: self.state.frozen(), format: self.format, ..Self::default() }
    }

    /// Starts the time of a restored backup with the first entry after it: the previous entry may
    /// be old, and nothing in the backup may expire immediately.
    pub(super) fn begin_at(&mut self, now_ms: u64) {
        if now_ms <= self.state.now_ms || self.state.sessions.len() + self.state.locks.len() == 0 {
            return;
        }
        let mut state = self.state.canonical();
        state.move_to(now_ms);
        *self = Self { state, format: self.format, ..Self::default() };
        self.reindex();
    }
}

impl State {
    /// Sets the cluster time to `now_ms`, and shifts all times by the same difference.
    pub(super) fn move_to(&mut self, now_ms: u64) {
        let before_ms = self.now_ms;
        let moved = moved(self.now_ms, now_ms);
        self.now_ms = now_ms;
        self.no_expiry_before_ms = moved(self.no_expiry_before_ms);
        for session in self.sessions.values_mut() {
            session.expires_at_ms = moved(session.expires_at_ms);
        }
        for lock in self.locks.values_mut() {
            for held in lock.holders.values_mut() {
                held.hold_until_ms = held.hold_until_ms.map(moved);
                held.note.move_time(before_ms, now_ms);
                if let Some(wound) = &mut held.wound {
                    wound.until_ms = moved(wound.until_ms);
                }
            }
            for lost in lock.lost.values_mut() {
                lost.until_ms = moved(lost.until_ms);
            }
        }
        for ticket in self.tickets.values_mut() {
            ticket.since_ms = moved(ticket.since_ms);
            ticket.until_ms = moved(ticket.until_ms);
        }
        for lease in self.waiting_leases.values_mut() {
            lease.until_ms = moved(lease.until_ms);
        }
        self.remembered.move_times(moved);
    }

    /// Blocks the locks that `running` holds or has just lost for a while. Both states have the
    /// same cluster time.
    fn keep_out(&mut self, running: &LockMachine) {
        let permits = self.permits_waited_for();
        for (name, lock) in &running.state.locks {
            let mut out = Vec::new();
            let here = self.locks.get(name);
            for (token, held) in &lock.holders {
                let same = here.and_then(|here| here.holders.get(token));
                if same.is_some_and(|same| same.who() == held.who() && same.mode == held.mode) {
                    continue;
                }
                let lease = running.lease_left(held.session).max(DEFAULT_LOCK_DELAY_MS);
                let until_ms = self.now_ms.saturating_add(lease);
                let reason = format!("held by {} when a backup was restored", held.owner);
                out.push((*token, LostGrant { mode: held.mode, until_ms, reason }));
            }
            out.extend(lock.lost.iter().map(|(token, lost)| (*token, lost.clone())));
            for (token, lost) in out {
                self.lose(name, token, lost, permits.get(name).copied());
            }
        }
    }

    /// The number of permits on which the waiters of a lock agree.
    pub(super) fn permits_waited_for(&self) -> BTreeMap<Name, u32> {
        let wants = self.tickets.values().flat_map(|ticket| &ticket.wants);
        wants.filter_map(|w| Some((w.want.lock.clone(), w.want.mode.permits_of()?))).collect()
    }

    /// Adds a lost grant, with a new token if another cluster issued the same one.
    fn lose(
        &mut self,
        name: &Name,
        mut token: Token,
        mut lost: LostGrant,
        waited_for: Option<u32>,
    ) {
        let last_token = &mut self.last_token;
        self.locks.change(name.clone(), |lock| {
            if let Some(known) = lock.lost.get_mut(&token)
                && known.mode == lost.mode
            {
                known.until_ms = known.until_ms.max(lost.until_ms);
                return;
            }
            if lock.holders.contains_key(&token) || lock.lost.contains_key(&token) {
                *last_token = Token(last_token.0.saturating_add(1));
                token = *last_token;
            }
            // All users of a lock must agree on the number of permits; a different number blocks
            // all of them.
            let differs = |of| {
                let mut numbers = lock.modes().filter_map(Mode::permits_of).chain(waited_for);
                numbers.any(|other| other != of)
            };
            if lost.mode.permits_of().is_some_and(differs) {
                lost.mode = Mode::Exclusive;
            }
            lock.lost.insert(token, lost);
        });
    }
}

#[cfg(test)]
#[path = "backup_tests.rs"]
mod tests;
