//! Converts lock requests to the form that format 3 clients send.

use dsync_core::lock::{Acquire, Command, RequestKey, Requester, SessionId, Token};

use super::Locks;

const NOTES: [&str; 3] = ["", "10.0.0.7:8080", "größe"];

impl Locks {
    /// Returns the request that a format 3 client sends instead of this one.
    pub(super) fn convert_to_format_3(
        &mut self,
        key: RequestKey,
        old: Command,
    ) -> (RequestKey, Command) {
        let note = self.pick(&NOTES).to_owned();
        let command = match old {
            Command::Acquire(ask) => return self.add_acquire_options(key, *ask, note),
            Command::Release { lock, token: Some(token), .. } => {
                Command::ReleaseLevel { lock, token, session: self.session_with_level(token) }
            }
            Command::Renew { lock, token, ttl_ms } => {
                Command::RenewLevel { lock, token, session: self.session_with_level(token), ttl_ms }
            }
            Command::CloseSession => {
                Command::CloseLater { after_ms: self.pick(&[0, 500, 6_000]), meta: note }
            }
            other => other,
        };
        (key, command)
    }

    fn add_acquire_options(
        &mut self,
        mut key: RequestKey,
        mut ask: Acquire,
        note: String,
    ) -> (RequestKey, Command) {
        match &mut ask.requester {
            Requester::Take { session, self_renewing, .. }
                if self.chance(30) && !self.sessions.is_empty() =>
            {
                let existing = self.pick(&self.sessions.clone());
                key = RequestKey::Session { session: existing, seq: self.serial };
                (*session, *self_renewing) = (None, self.chance(50));
                ask.max_hold_ms = self.pick(&[0, 0, 1_500]);
                ask.note = note;
            }
            Requester::Take { self_renewing, .. } => *self_renewing = true,
            Requester::Owner { .. } => {
                ask.waiting_ttl_ms = self.pick(&[0, 1_000]);
                ask.note = note;
            }
        }
        (key, ask.into())
    }

    /// Picks a session that may hold a level of this grant: usually the original holder, and
    /// otherwise one that may have re-entered it.
    fn session_with_level(&mut self, token: Token) -> SessionId {
        let holder = self.held.iter().find(|held| held.token == token).map(|held| held.session);
        let other = self.pick_recent(&self.takers.clone()).map(|taker| taker.session);
        holder.filter(|_| self.chance(60)).or(other).unwrap_or(SessionId(1))
    }
}
