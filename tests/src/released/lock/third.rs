//! Converts lock requests to the form that format 3 clients send.

use dsync_core::lock::{Command, RequestKey, SessionId, Token};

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
            Command::Take { wants, waiting_ttl_ms, wait_ms, policy, line, .. }
                if self.chance(30) && !self.sessions.is_empty() =>
            {
                let session = self.pick(&self.sessions.clone());
                let self_renewing = self.chance(50);
                let max_hold_ms = self.pick(&[0, 0, 1_500]);
                let take = Command::TakeInSession {
                    wants,
                    waiting_ttl_ms,
                    wait_ms,
                    policy,
                    line,
                    self_renewing,
                    max_hold_ms,
                    note,
                };
                return (RequestKey::Session { session, seq: self.serial }, take);
            }
            Command::Take { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line } => {
                Command::TakeAndKeep {
                    wants,
                    owner,
                    meta,
                    ttl_ms,
                    waiting_ttl_ms,
                    wait_ms,
                    policy,
                    line,
                }
            }
            Command::Acquire { wants, owner, wait_ms, policy, age, max_hold_ms } => {
                let waiting_ttl_ms = self.pick(&[0, 1_000]);
                Command::AcquireWith {
                    wants,
                    owner,
                    wait_ms,
                    policy,
                    age,
                    max_hold_ms,
                    note,
                    waiting_ttl_ms,
                }
            }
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

    /// Picks a session that may hold a level of this grant: usually the original holder, and
    /// otherwise one that may have re-entered it.
    fn session_with_level(&mut self, token: Token) -> SessionId {
        let holder = self.held.iter().find(|held| held.token == token).map(|held| held.session);
        let other = self.pick_recent(&self.takers.clone()).map(|taker| taker.session);
        holder.filter(|_| self.chance(60)).or(other).unwrap_or(SessionId(1))
    }
}
