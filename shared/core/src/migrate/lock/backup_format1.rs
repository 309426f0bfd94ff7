//! The restore of format 1, in which a backup replaces the running state.

use crate::lock::state::{LostGrant, State};
use crate::lock::{DEFAULT_LOCK_DELAY_MS, LockMachine, Mode, SessionId, Token};
use crate::protocol::name::Name;

impl State {
    /// Prepares this backup to replace the state of `running`, with these counters.
    pub(crate) fn replace_running(&mut self, running: &LockMachine, counters: (Token, SessionId)) {
        (self.last_token, self.last_session) = counters;
        self.index = 0;
        self.term = 0;
        self.shift_time_to(running.state.now_ms);
        for session in self.sessions.values_mut() {
            let full = self.now_ms.saturating_add(session.ttl_ms);
            session.expires_at_ms = session.expires_at_ms.max(full);
        }
        self.block_running_grants(running);
    }

    /// Temporarily blocks the locks that are held or in their lock delay in `running`. Both states
    /// must have the same cluster time.
    fn block_running_grants(&mut self, running: &LockMachine) {
        let permits = self.total_permits_of_awaited_semaphores();
        for (name, lock) in &running.state.locks {
            let mut out = Vec::new();
            let here = self.locks.get(name);
            for (token, held) in &lock.holders {
                let same = here.and_then(|here| here.holders.get(token));
                if same.is_some_and(|same| {
                    same.owner_key() == held.owner_key() && same.mode == held.mode
                }) {
                    continue;
                }
                let lease = running.lease_left(held.session).max(DEFAULT_LOCK_DELAY_MS);
                let until_ms = self.now_ms.saturating_add(lease);
                let reason = format!("held by {} when a backup was restored", held.owner);
                out.push((*token, LostGrant { mode: held.mode, until_ms, reason }));
            }
            out.extend(lock.lost.iter().map(|(token, lost)| (*token, lost.clone())));
            for (token, lost) in out {
                self.add_lost_grant(name, token, lost, permits.get(name).copied());
            }
        }
    }

    /// Adds a lost grant, with a new token if another cluster issued the same one.
    fn add_lost_grant(
        &mut self,
        name: &Name,
        mut token: Token,
        mut lost: LostGrant,
        waited_for: Option<u32>,
    ) {
        let last_token = &mut self.last_token;
        self.locks.update_or_default(name.clone(), |lock| {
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
