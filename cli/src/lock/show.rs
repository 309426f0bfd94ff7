//! `dsctl lock show`, which prints a lock and, with `--watch`, then streams its events.

use std::collections::BTreeSet;

use clap::Args;
use dsync_core::lock::{Event, EventKind, LockView, SessionId};
use dsync_core::protocol::name::Name;
use dsync_ops::Answer as _;
use dsync_ops::lock::service::find;
use dsync_ops::lock::{self, Lock};

use super::watch::{Watched, print_state_and_follow_events};
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::Execute;

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Show {
    #[command(flatten)]
    verb: lock::Show,
    /// Keep running, and print events as they happen
    #[arg(long)]
    watch: bool,
}

impl Execute for Show {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if !self.watch {
            return self.verb.execute(ctx).await;
        }
        print_state_and_follow_events(
            ctx,
            LockWithSessions { name: self.verb.name, sessions: BTreeSet::new(), has_listed: false },
        )
        .await
    }
}

/// One lock, and the sessions that hold it or wait for it.
struct LockWithSessions {
    name: Name,
    sessions: BTreeSet<SessionId>,
    has_listed: bool,
}

impl LockWithSessions {
    /// Records the current holders and waiters.
    fn record_sessions(&mut self, lock: Option<&LockView>) {
        let Some(lock) = lock else { return };
        self.sessions.extend(lock.holders.iter().map(|holder| holder.session));
        self.sessions.extend(lock.waiters.iter().map(|waiter| waiter.session));
    }
}

impl Watched for LockWithSessions {
    async fn print_state(&mut self, ctx: &Ctx) -> Result<()> {
        let found = find(ctx, &self.name).await?;
        // When listing again after missed events, show a free lock explicitly. Printing nothing
        // would suggest that the previous holder still has it.
        let free = std::mem::replace(&mut self.has_listed, true).then(|| LockView {
            name: self.name.clone(),
            mode: None,
            holders: Vec::new(),
            waiters: Vec::new(),
            delay: None,
            more_holders: 0,
            more_waiters: 0,
        });
        let Some(lock) = found.or(free) else { return Ok(()) };
        ctx.out.show_next(&Lock::fetch_details(ctx, &lock).await.view())
    }

    fn wants(&mut self, event: &Event) -> bool {
        match &event.kind {
            EventKind::Granted { grant, session, .. } if grant.lock == self.name => {
                self.sessions.insert(*session);
                true
            }
            EventKind::Granted { .. } => false,
            EventKind::Released { lock, .. } | EventKind::Revoke { lock, .. } => *lock == self.name,
            EventKind::SessionExpired { session, .. } => self.sessions.remove(session),
            EventKind::Deadlock(steps) => steps.iter().any(|step| step.lock == self.name),
        }
    }

    /// There is no event for a new waiter, so the lock is read again.
    async fn refresh(&mut self, ctx: &Ctx) -> Result<()> {
        self.record_sessions(find(ctx, &self.name).await?.as_ref());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::{CycleStep, Grant, Holder, Mode, Token};

    use super::*;

    fn name(text: &str) -> Name {
        Name::parse("name", text).unwrap()
    }

    fn event(kind: EventKind) -> Event {
        Event { index: 1, at_ms: 1, kind }
    }

    #[test]
    fn watch_selects_only_events_about_the_lock_or_its_sessions() {
        let mut concerned =
            LockWithSessions { name: name("x"), sessions: BTreeSet::new(), has_listed: false };
        let expired = |session| {
            event(EventKind::SessionExpired { session: SessionId(session), owner: name("a@x") })
        };
        let granted = |lock, session| {
            let grant = Grant { lock: name(lock), mode: Mode::Shared, token: Token(1), count: 1 };
            event(EventKind::Granted { grant, owner: name("a@x"), session: SessionId(session) })
        };
        let deadlock = |lock| {
            let waiter = name("a@x");
            let holder = name("b@x");
            let step = CycleStep { waiter, session: SessionId(1), lock: name(lock), holder };
            event(EventKind::Deadlock(vec![step]))
        };
        let holder = Holder {
            owner: name("a@x"),
            session: SessionId(7),
            mode: Mode::Shared,
            token: Token(1),
            count: 1,
            expires_in_ms: 1,
        };
        concerned.record_sessions(Some(&LockView {
            name: name("x"),
            mode: Some(Mode::Shared),
            holders: vec![holder],
            waiters: Vec::new(),
            delay: None,
            more_holders: 0,
            more_waiters: 0,
        }));
        assert!(concerned.wants(&expired(7)) && !concerned.wants(&expired(7)));
        assert!(concerned.wants(&granted("x", 8)) && !concerned.wants(&granted("y", 9)));
        assert!(concerned.wants(&expired(8)) && !concerned.wants(&expired(9)));
        assert!(concerned.wants(&deadlock("x")) && !concerned.wants(&deadlock("y")));
    }
}
