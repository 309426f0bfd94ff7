//! The lock operations of a recorded session.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::{Acquire, Command, LockSpec, Lookup, Mode, Outcome, Requester, Token};
use tokio::time::Instant;

use super::session::{GIVE_UP, Session, name};
use crate::history::{Action, Answer, Edge, Granted, Invocation, ObservedHolder, Pending};

/// The longest duration of a single long poll.
const SLICE_MS: u64 = 2_000;

/// How a request waits for its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitMode {
    /// The longest wait, or 0 to fail at once if the lock is taken.
    pub wait_ms: u64,
    /// If set, the request is cancelled after it has waited this long.
    pub cancel_after_ms: Option<u64>,
    /// Whether to repeat the request after its answer, to check that the answer stays the same.
    pub ask_again: bool,
}

/// The session can no longer be used, because it has ended or an outcome stayed unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionEnded;

/// The grants of a completed request, or `None` if it was refused.
type Decided = Result<Option<Vec<Granted>>, SessionEnded>;

impl Session {
    /// Returns a unique owner label.
    pub fn new_owner(&self) -> String {
        format!("client-{}/{}.{}", self.number, self.id.0, self.next_seq())
    }

    /// Acquires the locks atomically, and waits for the outcome. Returns `None` if they were not
    /// granted.
    ///
    /// # Errors
    /// If the session can no longer be used.
    pub async fn acquire(
        &self,
        owner: &str,
        wants: &[(String, Mode)],
        way: WaitMode,
    ) -> Result<Option<Vec<Granted>>, SessionEnded> {
        let want = |(lock, mode): &(String, Mode)| LockSpec { lock: name(lock), mode: *mode };
        let command = Command::from(Acquire {
            wait_ms: way.wait_ms,
            ..Acquire::new(
                wants.iter().map(want).collect(),
                Requester::Owner { owner: name(owner), age: 0 },
            )
        });
        let asked = |(lock, mode): &(String, Mode)| crate::history::LockSpec {
            lock: lock.clone(),
            mode: *mode,
        };
        let action = Action::Acquire(wants.iter().map(asked).collect());
        self.send_and_record(owner, action, command, way).await
    }

    /// Converts a grant to another mode. Returns `None` if the conversion was refused.
    ///
    /// # Errors
    /// If the session can no longer be used, or no longer holds the lock.
    pub async fn convert(
        &self,
        owner: &str,
        held: &Granted,
        to: Mode,
        way: WaitMode,
    ) -> Result<Option<Granted>, SessionEnded> {
        let lock = name(&held.lock);
        let command = Command::Convert { lock, token: Token(held.token), to, wait_ms: way.wait_ms };
        let action = Action::Convert { lock: held.lock.clone(), token: held.token, to };
        let granted = self.send_and_record(owner, action, command, way).await?;
        Ok(granted.and_then(|grants| grants.into_iter().next()))
    }

    /// Releases a lock, or one re-entry level of it. Returns the number of remaining levels.
    ///
    /// # Errors
    /// If the session can no longer be used.
    pub async fn release(
        &self,
        owner: &str,
        held: &Granted,
        all: bool,
    ) -> Result<u32, SessionEnded> {
        let seq = self.next_seq();
        let action = Action::Release { lock: held.lock.clone(), token: held.token, all };
        let pending = self.record_call(seq, owner, action);
        let lock = name(&held.lock);
        let token = Some(Token(held.token));
        let command = Command::Release { lock, token, owner: None, all };
        let reply = self.send_with_retries(&self.request(seq, seq, command), GIVE_UP).await;
        let (answer, result) = match reply {
            Some(LockReply::Outcome(Outcome::Released { remaining, .. })) => {
                (Answer::Released { remaining }, Ok(remaining))
            }
            Some(LockReply::Outcome(Outcome::NotHolder { .. })) => {
                (Answer::NotHolder, Err(SessionEnded))
            }
            Some(LockReply::Outcome(Outcome::SessionExpired)) => {
                self.record_expiry();
                (Answer::NotHolder, Err(SessionEnded))
            }
            None => (Answer::Unknown, Err(SessionEnded)),
            Some(other) => panic!("a release was answered by {other:?}"),
        };
        self.recorder.record_answer(pending, answer);
        result
    }

    /// Reads the holders and waiters of a lock, and records them.
    pub async fn get(&self, lock: &str) {
        let action = Action::Get { lock: lock.to_owned() };
        let pending = self.record_call(self.next_seq(), "reader", action);
        let reply = self.send_with_retries(&LockRequest::Get { lock: name(lock) }, GIVE_UP).await;
        let answer = match reply {
            Some(LockReply::Lock(view)) => {
                let (holders, waiters) = view.map_or_default(|v| (v.holders, v.waiters));
                let seen = holders.iter().map(|h| ObservedHolder {
                    owner: h.owner.to_string(),
                    mode: h.mode,
                    count: h.count,
                });
                let waiting = waiters.iter().map(|w| w.owner.to_string()).collect();
                Answer::Holders(seen.collect(), waiting)
            }
            None => Answer::Unknown,
            Some(other) => panic!("a look at a lock was answered by {other:?}"),
        };
        self.recorder.record_answer(pending, answer);
    }

    /// Writes to the resource that the lock guards, and returns whether the token was accepted.
    pub fn write(&self, held: &Granted) -> bool {
        self.recorder.write(resource(&held.lock), held.token)
    }

    fn record_call(&self, seq: u64, owner: &str, action: Action) -> Pending {
        let client = self.number;
        let session = self.id.0;
        self.recorder.record_call(Invocation { client, session, request: seq, owner, action })
    }

    /// Sends a command that may have to wait, waits for its outcome, and records the answer.
    async fn send_and_record(
        &self,
        owner: &str,
        action: Action,
        command: Command,
        way: WaitMode,
    ) -> Decided {
        let seq = self.next_seq();
        let pending = self.record_call(seq, owner, action);
        let request = self.request(seq, seq, command);
        let Some(outcome) = self.wait_for_outcome(pending, seq, &request, way).await else {
            self.recorder.record_answer(pending, Answer::Unknown);
            return Err(SessionEnded);
        };
        let over = matches!(outcome, Outcome::SessionExpired);
        if over {
            self.record_expiry();
        }
        let answer = answer_of(outcome);
        let granted =
            if let Answer::Granted(grants) = &answer { Some(grants.clone()) } else { None };
        let lost = over || answer == Answer::NotHolder;
        self.recorder.record_answer(pending, answer);
        if lost {
            return Err(SessionEnded);
        }
        if way.ask_again
            && let Some(LockReply::Outcome(again)) = self.send_with_retries(&request, GIVE_UP).await
            && again != Outcome::SessionExpired
        {
            self.recorder.record_repeated_answer(pending, answer_of(again));
        }
        Ok(granted)
    }

    /// Retries and polls until the request is decided. Returns `None` if the outcome stays unknown.
    async fn wait_for_outcome(
        &self,
        pending: Pending,
        seq: u64,
        request: &LockRequest,
        way: WaitMode,
    ) -> Option<Outcome> {
        let deadline = Instant::now() + GIVE_UP + Duration::from_millis(way.wait_ms);
        let mut cancel_at = None;
        let mut waits = false;
        loop {
            let now = Instant::now();
            if now >= deadline {
                return None;
            }
            if waits && cancel_at.is_some_and(|at| at <= now) {
                return self.cancel(pending, seq).await;
            }
            let slice = cancel_at.map_or(SLICE_MS, |at| millis(at - now).min(SLICE_MS));
            let wait_ms = way.wait_ms.min(slice).max(1);
            let await_it = LockRequest::Await { key: self.key(seq), wait_ms };
            let ask = if waits { &await_it } else { request };
            match self.send_with_retries(ask, deadline - now).await? {
                LockReply::Outcome(Outcome::Queued { .. })
                | LockReply::Lookup(Lookup::Pending { .. }) => {
                    self.recorder.queued(pending);
                    waits = true;
                    if let (None, Some(after)) = (cancel_at, way.cancel_after_ms) {
                        cancel_at = Some(Instant::now() + Duration::from_millis(after));
                    }
                }
                LockReply::Outcome(outcome) | LockReply::Lookup(Lookup::Done(outcome)) => {
                    return Some(outcome);
                }
                LockReply::Lookup(Lookup::Unknown) => waits = false,
                other => panic!("{request:?} was answered by {other:?}"),
            }
        }
    }

    /// Cancels the request `target`, and returns its outcome.
    async fn cancel(&self, pending: Pending, target: u64) -> Option<Outcome> {
        self.recorder.record_withdrawal(pending);
        let command = Command::Cancel { target: self.key(target) };
        let request = self.request(self.next_seq(), target, command);
        match self.send_with_retries(&request, GIVE_UP).await? {
            LockReply::Outcome(outcome) => Some(outcome),
            other => panic!("a withdrawal was answered by {other:?}"),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts the outcome of an acquire or a conversion into an answer for the history.
fn answer_of(outcome: Outcome) -> Answer {
    let granted = |grant: dsync_core::lock::Grant| Granted {
        lock: grant.lock.to_string(),
        mode: grant.mode,
        token: grant.token.0,
        count: grant.count,
    };
    match outcome {
        Outcome::Granted(grants) => Answer::Granted(grants.into_iter().map(granted).collect()),
        Outcome::Converted(grant) => Answer::Granted(vec![granted(grant)]),
        Outcome::WouldBlock { holders, .. } => {
            Answer::WouldBlock(sorted(holders.iter().map(|h| h.owner.to_string()).collect()))
        }
        Outcome::Deadlock(steps) => {
            let edge = |step: &dsync_core::lock::CycleStep| Edge {
                waiter: step.waiter.to_string(),
                lock: step.lock.to_string(),
                holder: step.holder.to_string(),
            };
            Answer::Deadlock(steps.iter().map(edge).collect())
        }
        Outcome::Timeout => Answer::Timeout,
        Outcome::Cancelled => Answer::Cancelled,
        Outcome::Queued { .. } => Answer::Waits,
        Outcome::NotHolder { .. } => Answer::NotHolder,
        Outcome::Wounded { .. } | Outcome::LimitReached(_) | Outcome::SessionExpired => {
            Answer::NotGranted
        }
        other => panic!("a request for a lock was answered by {other:?}"),
    }
}

fn sorted(mut names: Vec<String>) -> Vec<String> {
    names.sort();
    names
}

/// Returns the number of the resource that a lock guards.
fn resource(lock: &str) -> u64 {
    lock.bytes().fold(0, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(u64::from(byte)))
}
