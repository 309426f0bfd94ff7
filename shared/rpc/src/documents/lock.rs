//! Locks, grants, waits and events.

use dsync_core::lock::{
    CycleStep, Event, EventKind, Grant, Holder, LockView, SessionId, Token, Waiter,
};
use serde_json::Value;

use super::Document;
use super::ids::{long, mode};

/// A lock that was taken.
#[derive(Debug, Clone)]
pub struct Taken<'a> {
    pub grant: &'a Grant,
    pub owner: &'a str,
    pub session: SessionId,
    pub ttl_ms: u64,
    pub expires_in_ms: u64,
    pub served_by: &'a str,
}

/// Of `lock acquire`.
pub fn taken(taken: &Taken<'_>) -> Document {
    let fields = object!({
        "name": taken.grant.lock,
        "mode": mode(taken.grant.mode),
        "owner": taken.owner,
        "session": long(taken.session.0),
        "token": long(taken.grant.token.0),
        "ttl_ms": taken.ttl_ms,
        "expires_in_ms": taken.expires_in_ms,
        "served_by": taken.served_by,
    });
    Document::new("LockGrant", fields)
}

/// Of `lock release`.
pub fn released(name: &str, token: Token, remaining: u32) -> Document {
    let token = long(token.0);
    let fields = object!({"name": name, "released": true, "token": token, "remaining": remaining});
    Document::new("LockRelease", fields)
}

/// Of `lock force-release`.
pub fn forced(name: &str, token: Token, reason: &str) -> Document {
    let token = long(token.0);
    let fields = object!({"name": name, "released": true, "token": token, "reason": reason});
    Document::new("LockForceRelease", fields)
}

/// Of `lock raise-token`.
pub fn token_raised(last: Token) -> Document {
    Document::new("LockToken", object!({"last_token": long(last.0)}))
}

/// Of `lock renew`.
pub fn renewed(name: &str, token: Token, session: SessionId, expires_in_ms: u64) -> Document {
    let fields = object!({
        "name": name,
        "token": long(token.0),
        "session": long(session.0),
        "expires_in_ms": expires_in_ms,
    });
    Document::new("LockRenewal", fields)
}

/// Of `lock convert`.
pub fn converted(grant: &Grant) -> Document {
    let (mode, token) = (mode(grant.mode), long(grant.token.0));
    Document::new("LockConversion", object!({"name": grant.lock, "mode": mode, "token": token}))
}

/// Of `lock validate`, when the token holds.
pub fn valid(name: &str, by: &Holder) -> Document {
    Document::new("LockValidation", object!({"name": name, "valid": true})).and(holder(by))
}

fn holder(holder: &Holder) -> Value {
    object!({
        "owner": holder.owner,
        "session": long(holder.session.0),
        "mode": mode(holder.mode),
        "token": long(holder.token.0),
        "expires_in_ms": holder.expires_in_ms,
    })
}

fn waiter(waiter: &Waiter) -> Value {
    object!({
        "owner": waiter.owner,
        "session": long(waiter.session.0),
        "mode": mode(waiter.mode),
        "position": waiter.position,
        "waiting_ms": waiter.waiting_ms,
        "upgrade": waiter.upgrade,
        "group": waiter.group,
    })
}

/// Of `lock list`.
pub fn list(locks: &[LockView]) -> Document {
    let summary = |lock: &LockView| {
        object!({
            "name": lock.name,
            "mode": lock.mode.map(mode),
            "holders": holders(lock),
            "waiters": waiters(lock),
            "owners": lock.holders.iter().map(|holder| &holder.owner).collect::<Vec<_>>(),
            "delayed_until_ms": lock.delay.as_ref().map(|delay| delay.remaining_ms),
        })
    };
    Document::list("LockList", "LockSummary", locks.iter().map(summary))
}

/// All who hold, those who are not named included.
pub fn holders(lock: &LockView) -> u64 {
    u64::try_from(lock.holders.len()).unwrap_or(u64::MAX) + u64::from(lock.more_holders)
}

/// All who wait, those who are not named included.
pub fn waiters(lock: &LockView) -> u64 {
    u64::try_from(lock.waiters.len()).unwrap_or(u64::MAX) + u64::from(lock.more_waiters)
}

/// Of `lock show`.
pub fn show(lock: &LockView) -> Document {
    let counted = |one: &Holder| super::joined(holder(one), object!({"count": one.count}));
    let fields = object!({
        "name": lock.name,
        "mode": lock.mode.map(mode),
        "holders": lock.holders.iter().map(counted).collect::<Value>(),
        "waiters": lock.waiters.iter().map(waiter).collect::<Value>(),
        "delayed_until_ms": lock.delay.as_ref().map(|delay| delay.remaining_ms),
        "delay_reason": lock.delay.as_ref().map(|delay| &delay.reason),
        "more_holders": lock.more_holders,
        "more_waiters": lock.more_waiters,
    });
    Document::new("Lock", fields)
}

/// Of `lock deadlocks`: who waits for whom; `more` when not all of it fits.
pub fn waits(steps: &[CycleStep], more: bool) -> Document {
    Document::list("LockWaitGraph", "LockWait", steps.iter().map(step)).and(object!({"more": more}))
}

/// A cycle in one line: `a waits for x behind b, b waits for y behind a`. Waiters of one name, such as
/// the commands of one user, have their sessions with them.
pub fn cycle(steps: &[CycleStep]) -> String {
    let shares_name = |one: &CycleStep| {
        steps.iter().any(|step| step.waiter == one.waiter && step.session != one.session)
    };
    let words = |step: &CycleStep| {
        let session = if shares_name(step) {
            format!(" (session {})", step.session.0)
        } else {
            String::new()
        };
        format!("{}{session} waits for {} behind {}", step.waiter, step.lock, step.holder)
    };
    steps.iter().map(words).collect::<Vec<_>>().join(", ")
}

fn step(step: &CycleStep) -> Value {
    object!({
        "waiter": step.waiter,
        "session": long(step.session.0),
        "lock": step.lock,
        "holder": step.holder,
    })
}

/// One of `lock list --watch`.
pub fn event(event: &Event) -> Document {
    let (what, fields) = match &event.kind {
        EventKind::Granted { grant, owner, session } => (
            "granted",
            object!({
                "name": grant.lock, "mode": mode(grant.mode), "owner": owner,
                "session": long(session.0), "token": long(grant.token.0),
            }),
        ),
        EventKind::Released { lock, token, owner, why } => (
            "released",
            object!({"name": lock, "owner": owner, "token": long(token.0), "why": why}),
        ),
        EventKind::Revoke { lock, token, session, by, grace_ms } => (
            "revoke",
            object!({
                "name": lock, "token": long(token.0), "session": long(session.0), "by": by,
                "grace_ms": grace_ms,
            }),
        ),
        EventKind::SessionExpired { session, owner } => {
            ("session-expired", object!({"session": long(session.0), "owner": owner}))
        }
        EventKind::Deadlock(steps) => {
            ("deadlock", object!({"cycle": steps.iter().map(step).collect::<Value>()}))
        }
    };
    let head = object!({"event": what, "index": long(event.index), "at_ms": event.at_ms});
    Document::new("LockEvent", head).and(fields)
}
