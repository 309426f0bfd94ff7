//! Exercises `Replay::VictimLimit` and `Replay::ExpiryBudget` with a crowd of readers.

use dsync_core::lock::{
    Acquire, Command, LockMachine, LockSpec, Mode, Outcome, Policy, Request, RequestKey, Requester,
    SessionId,
};

use super::name;
use super::refusals::batch;
use crate::released::script::Script;

/// With `LOCKS`, they hold more grants than one request may preempt or one entry may end.
const READERS: u128 = 160;
const LOCKS: usize = 64;
const TTL_MS: u64 = 60_000;
/// Keeps the request ids apart from those of other scripts.
const FIRST_ID: u128 = 1_000_000;

pub(super) fn exceed_budgets(script: &mut Script<'_, LockMachine>) {
    let writer = open_session(script, FIRST_ID);
    for reader in 1..=READERS {
        let session = open_session(script, FIRST_ID + reader);
        acquire(script, session, Mode::Shared, Policy::WoundWait);
    }
    let outcome = acquire(script, writer, Mode::Exclusive, Policy::WoundWait);
    script.require("too many victims are refused", matches!(outcome, Outcome::LimitReached(_)));

    script.advance_time(2 * TTL_MS);
    let events = [(); 3].map(|()| script.apply(&batch(Vec::new())).events.len());
    script.require("expiries are spread over entries", events[0] > 1_000 && events[1] > 1_000);
}

fn open_session(script: &mut Script<'_, LockMachine>, id: u128) -> SessionId {
    let (owner, meta) = (name("crowd"), String::new());
    let command = Command::OpenSession { ttl_ms: TTL_MS, owner, meta, ephemeral: false };
    let outcome = send(script, RequestKey::Detached(id), command);
    let opened =
        if let Outcome::SessionOpened { session, .. } = outcome { Some(session) } else { None };
    opened.expect("the session is opened")
}

fn acquire(
    script: &mut Script<'_, LockMachine>,
    session: SessionId,
    mode: Mode,
    policy: Policy,
) -> Outcome {
    let want = |number| LockSpec { lock: name(&format!("crowded-{number}")), mode };
    let command = Command::from(Acquire {
        wait_ms: 1_000,
        policy,
        ..Acquire::new(
            (0..LOCKS).map(want).collect(),
            Requester::Owner { owner: name(&format!("owner-{}", session.0)), age: 0 },
        )
    });
    send(script, RequestKey::Session { session, seq: 1 }, command)
}

fn send(script: &mut Script<'_, LockMachine>, key: RequestKey, command: Command) -> Outcome {
    let request = Request { key, first_outstanding: 0, command };
    script.apply(&batch(vec![request])).outcomes.pop().expect("each request has an outcome")
}
