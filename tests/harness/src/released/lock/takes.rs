//! Generates the requests of shell commands, which take their locks with one request and are often
//! nested.

use dsync_core::lock::{
    Acquire, Command, LINE_MAX, LockSpec, NewSession, Outcome, Request, RequestKey, Requester,
    SessionId,
};
use rand::RngExt;

use super::Locks;

/// The metadata of sessions. In format 2, the first two kinds keep their re-entry levels until they
/// end.
const LABELS: [&str; 4] =
    ["dsctl lock run", "dsctl lock acquire --keepalive", "dsctl lock acquire", "http"];
/// Number of shell commands that are remembered for later requests.
const TAKERS: usize = 6;

/// A shell command whose `Take` has created or joined a session.
#[derive(Debug, Clone)]
pub(super) struct Taker {
    pub(super) session: SessionId,
    key: RequestKey,
    line: Vec<u128>,
    wants: Vec<LockSpec>,
}

impl Locks {
    /// Returns a request of a shell command: either its `Take` or a later request.
    pub(super) fn shell_request(&mut self) -> (RequestKey, Command) {
        let detached = self.detached_key();
        let seq = self.serial;
        let taker = self.pick_recent(&self.takers.clone());
        let kind = self.rng.random_range(0..100);
        let Some(taker) = taker.clone().filter(|_| kind >= 60) else {
            return (detached, self.random_take_command(taker));
        };
        let in_session = RequestKey::Session { session: taker.session, seq };
        match kind {
            60..=69 => (in_session, Command::CloseSession),
            70..=74 => (detached, Command::Cancel { target: taker.key }),
            _ => {
                let is_wanted = |lock| taker.wants.iter().any(|want| want.lock == lock);
                let mut grants = self.held.clone();
                grants.retain(|held| is_wanted(held.lock.clone()));
                let kind = self.rng.random_range(69..100);
                match self.pick_recent(&grants) {
                    Some(held) => (detached, self.command_on_grant(held, kind)),
                    None => (in_session, Command::CloseSession),
                }
            }
        }
    }

    fn random_take_command(&mut self, around: Option<Taker>) -> Command {
        let around = around.filter(|_| self.chance(75));
        let mut line = around.as_ref().map_or_default(|one| one.line.clone());
        match self.rng.random_range(0..100) {
            // Reuse the ids of the enclosing command, or use none.
            0..=19 => {}
            20 => line.extend((0..=LINE_MAX).map(|_| self.rng.random::<u128>())),
            _ => line.push(self.rng.random_range(1..1_000)),
        }
        let again = around.map(|one| one.wants).filter(|_| self.chance(55));
        Command::from(Acquire {
            waiting_ttl_ms: self.pick(&[1_000, 3_000]),
            wait_ms: self.pick(&[0, 200, 1_000, 5_000, 5_000]),
            policy: self.random_policy(),
            ..Acquire::new(
                again.unwrap_or_else(|| self.random_lock_specs()),
                Requester::Take {
                    session: Some(NewSession {
                        owner: self.random_owner(),
                        meta: self.pick(&LABELS).to_owned(),
                        ttl_ms: self.pick(&[1_000, 2_000, 4_000, 9_000]),
                    }),
                    line,
                    self_renewing: false,
                },
            )
        })
    }

    /// Remembers a command that holds its locks, or waits for them.
    pub(super) fn remember_taker(&mut self, request: &Request, outcome: &Outcome) {
        let Command::Acquire(ask) = &request.command else { return };
        let Requester::Take { line, .. } = &ask.requester else { return };
        let (Outcome::Taken { session, .. } | Outcome::Waits { session, .. }) = outcome else {
            return;
        };
        if self.takers.iter().all(|one| one.session != *session) {
            let line = line.clone();
            let wants = ask.wants.clone();
            self.takers.push(Taker { session: *session, key: request.key, line, wants });
        }
        let surplus = self.takers.len().saturating_sub(TAKERS);
        self.takers.drain(..surplus);
    }
}
