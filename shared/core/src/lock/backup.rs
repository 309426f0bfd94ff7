//! Initializes the counters of a new cluster, and restores a backup into a running cluster.

use std::collections::BTreeMap;

use super::machine::LockMachine;
use super::merge::NAMELESS;
use super::snapshot::Snapshot;
use super::state::{Lock, State};
use super::{Batch, SessionId, Token};
use crate::migrate::Replay;
use crate::protocol::fault::{Code, Fault};
use crate::protocol::name::Name;
use crate::protocol::unique_numbers::{Origin, Restore};
use crate::raft::LogPosition;
use crate::raft::timestamp_shifter;

/// Number of tokens and session ids to skip after a restore if the clock does not help: more than
/// can have been issued since the backup.
const RESTORE_GAP: u64 = 1 << 32;

impl Snapshot {
    /// Prepares a backup as the new state of the cluster: merged with the `running` state (see
    /// `merge.rs`).
    ///
    /// - The backup does not know the tokens and sessions issued after it was taken. So both
    ///   counters continue above `floor`, the [clock](crate::protocol::unique_numbers): another
    ///   cluster may have continued from that backup, and be lost. They skip at least 2^32 where
    ///   that is [not enough](Restore), and are never below those of `running`, which may have been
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
            restore.counter_after_restore(counter).ok_or_else(|| {
                Fault::new(Code::LimitReached, format!("{what} {counter} is too large to restore"))
            })
        };
        let state = &mut self.state;
        let token = Token(skip(state.last_token.0, "token")?);
        let session = SessionId(skip(state.last_session.0, "session id")?);
        let token = token.max(running.state.last_token);
        let session = session.max(running.state.last_session);
        if !running.format.has(Replay::RestoreMergesLocks) {
            state.replace_running(running, (token, session));
            return Ok(self);
        }
        let merged = std::mem::take(state).merge_with(running, (token, session));
        Ok(Self::from_state(running.format, State { index: 0, term: 0, ..merged }))
    }
}

impl LockMachine {
    /// Raises the token and session counters to the base of `origin`, and names the cluster so that
    /// it can distinguish its own backups from those of other clusters. This is idempotent.
    pub fn initialize_from_origin(&mut self, origin: Origin) {
        let state = &mut self.state;
        state.last_token = state.last_token.max(Token(origin.base));
        state.last_session = state.last_session.max(SessionId(origin.base));
        if state.history.name == 0 {
            state.history.name = origin.cluster.0;
        }
        if origin.cluster.format().has(Replay::LockHistory) {
            // This cluster had a name before its first session, so an unnamed backup cannot be its
            // own.
            state.history.taken_in.entry(NAMELESS).or_default();
        }
    }

    /// Returns the machine that results from restoring `backup` at the log entry `at`. See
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
        let mut running = self.clone_without_indexes();
        if self.format.has(Replay::RestoreAgesLeases) {
            // The time since the last entry counts against the leases of the running cluster.
            // Advancing the clock here also leaves nothing for `start_clock_at` to shift.
            running.state.now_ms = running.state.now_ms.max(at.t_ms);
        }
        let mut machine = Self::restore(backup.restored_from_backup(&running, floor)?)?;
        machine.set_format(self.format);
        if self.format.has(Replay::RestoreMergesLocks) {
            // The first entry after a restore may shift all times, which is slow for a large state.
            // Apply that entry now, as part of the restore.
            machine.apply(at, &Batch::default());
        }
        Ok(machine)
    }

    /// Counts the locks that have a grant which does not exist in `before`.
    pub fn locks_granted_since(&self, before: &Self) -> usize {
        let is_new = |(name, lock): &(&Name, &Lock)| {
            let known = before.state.locks.get(*name);
            let is_known = |token| known.is_some_and(|known| known.holders.contains_key(token));
            lock.holders.iter().any(|(token, _)| !is_known(token))
        };
        self.state.locks.iter().filter(is_new).count()
    }

    /// Returns a copy without indexes, which is cheap even for a large state. It contains
    /// everything that [`restored_from_backup`](Snapshot::restored_from_backup) needs.
    #[must_use]
    pub fn clone_without_indexes(&self) -> Self {
        Self { state: self.state.frozen(), format: self.format, ..Self::default() }
    }

    /// Shifts the clock of a restored backup to the time of the first entry after the restore. The
    /// previous entry may be old, and nothing in the backup may expire immediately.
    pub(super) fn start_clock_at(&mut self, now_ms: u64) {
        if now_ms <= self.state.now_ms || self.state.sessions.len() + self.state.locks.len() == 0 {
            return;
        }
        let mut state = self.state.without_derived_data();
        state.shift_time_to(now_ms);
        *self = Self { state, format: self.format, ..Self::default() };
        self.reindex();
    }
}

impl State {
    /// Sets the cluster time to `now_ms`, and shifts all times by the same difference.
    pub(crate) fn shift_time_to(&mut self, now_ms: u64) {
        let before_ms = self.now_ms;
        let moved = timestamp_shifter(self.now_ms, now_ms);
        self.now_ms = now_ms;
        self.no_expiry_before_ms = moved(self.no_expiry_before_ms);
        for session in self.sessions.values_mut() {
            session.expires_at_ms = moved(session.expires_at_ms);
        }
        for lock in self.locks.values_mut() {
            for held in lock.holders.values_mut() {
                held.hold_until_ms = held.hold_until_ms.map(moved);
                held.note.shift_time(before_ms, now_ms);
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
        self.remembered.shift_times(moved);
    }

    /// Returns, for each semaphore with waiters, the total number of permits that they agree on.
    pub(crate) fn total_permits_of_awaited_semaphores(&self) -> BTreeMap<Name, u32> {
        let wants = self.tickets.values().flat_map(|ticket| &ticket.wants);
        wants.filter_map(|w| Some((w.want.lock.clone(), w.want.mode.permits_of()?))).collect()
    }
}

#[cfg(test)]
#[path = "backup_tests.rs"]
mod tests;
