//! A cache line: one key at one node, and its pending operations.
//!
//! | | held | miss | writing |
//! |---|---|---|---|
//! | I | – | – | – |
//! | `IS_D`, `IM_D` | – | shared, exclusive | – |
//! | S | shared | – | – |
//! | `SM_D` | shared | exclusive | – |
//! | E | exclusive | – | – |
//! | `E_W` | exclusive | – | a change |
//! | M | exclusive, dirty | – | – |
//! | `M_F` | exclusive, dirty | – | the dirty value |
//!
//! Three rules are easy to overlook. `tests/suites/mutants` shows that the model checks each of
//! them:
//! - A pending miss remembers the highest grant number of all revocations it has seen. A grant with
//!   that number or a lower one is not kept.
//! - A reader that arrives after a revocation was acknowledged does not get an older grant's value.
//! - While a write of this node to the backing store is pending, local readers wait and revocations
//!   are not acknowledged, however long it takes, because the write may still take effect.
//!
//! # Source
//! V. Nagarajan et al., "A Primer on Memory Consistency and Cache Coherence" (2nd ed., 2020), the
//! directory protocols of chapter 8; C. Gray, D. Cheriton, "Leases" (SOSP 1989).

use std::collections::VecDeque;

use super::backing::SKIP;
use super::item::{GrantId, Item, Operation, RevokeKind, Right, Session};
pub use super::line_events::Env;
use super::line_events::{
    Change, Effect, Grant, LineState, Revocation, WaitError, Waiter, WritePolicy, WriteResult,
};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Cached<V> {
    right: Right,
    item: Item<V>,
    gid: GrantId,
    session: Session,
    /// When the value expires.
    until: Option<u64>,
    dirty: bool,
    /// The highest version that the backing store is guaranteed never to assign again.
    base: u64,
}

impl<V> Cached<V> {
    /// Returns the version of the next local change.
    fn next_version(&self) -> u64 {
        self.item.version.max(self.base).saturating_add(1)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Miss {
    request: u64,
    right: Right,
    session: Session,
    /// The highest grant number of any revocation since the miss started.
    floor: Option<GrantId>,
    /// Readers that joined before the first revocation.
    early: Vec<Waiter>,
    /// Readers that joined after a revocation, or while the session of the miss was not valid.
    late: Vec<Waiter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PendingWrite {
    id: u64,
    session: Session,
    waiter: Option<Waiter>,
    /// The version of the dirty value, if this write flushes one.
    flush: Option<u64>,
}

/// The state of one key at one node. In the default state, the node has no copy and nothing is
/// pending.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Line<V, O> {
    held: Option<Cached<V>>,
    miss: Option<Miss>,
    writing: Option<PendingWrite>,
    /// Readers that wait for the pending write.
    behind: Vec<Waiter>,
    changes: VecDeque<(Waiter, O)>,
    held_up: Vec<Revocation>,
}

impl<V, O> Default for Line<V, O> {
    fn default() -> Self {
        Self {
            held: None,
            miss: None,
            writing: None,
            behind: Vec::new(),
            changes: VecDeque::new(),
            held_up: Vec::new(),
        }
    }
}

type Effects<V, O> = Vec<Effect<V, O>>;

impl<V: Clone, O: Operation<Value = V>> Line<V, O> {
    /// Reads the key locally.
    pub fn read(&mut self, env: &mut Env<'_>, waiter: Waiter) -> Effects<V, O> {
        let mut out = Vec::new();
        self.serve_reader(env, waiter, &mut out);
        out
    }

    /// Changes the key locally.
    pub fn change(&mut self, env: &mut Env<'_>, waiter: Waiter, change: O) -> Effects<V, O> {
        let mut out = Vec::new();
        self.changes.push_back((waiter, change));
        self.process_changes(env, &mut out);
        out
    }

    /// Handles a grant.
    pub fn granted(&mut self, env: &mut Env<'_>, grant: Grant<V>) -> Effects<V, O> {
        let mut out = Vec::new();
        let Some(miss) = self.miss.take_if(|miss| miss.request == grant.request) else {
            return out;
        };
        // The line may still have a dirty value from an earlier session.
        self.lapse(env, &mut out);
        let revoked = miss.floor.is_some_and(|floor| grant.gid <= floor);
        let keeps = !revoked && env.session == Some(grant.session);
        let read = |waiter| Effect::Read { waiter, item: grant.item.clone(), until: grant.until };
        out.extend(miss.early.into_iter().map(read));
        if keeps {
            let Grant { right, item, gid, session, until, after, .. } = grant;
            let base = after.max(item.version);
            for &waiter in &miss.late {
                out.push(Effect::Read { waiter, item: item.clone(), until });
            }
            self.held = Some(Cached { right, item, gid, session, until, dirty: false, base });
        } else {
            for waiter in miss.late {
                self.serve_reader(env, waiter, &mut out);
            }
        }
        // Fail instead of retrying, because two nodes could otherwise take the key from each other
        // forever.
        if revoked && miss.right == Right::Exclusive {
            self.fail_changes(WaitError::Contended, &mut out);
        }
        self.process_changes(env, &mut out);
        out
    }

    /// Handles a request that was refused or got no reply.
    pub fn refused(&mut self, env: &mut Env<'_>, request: u64) -> Effects<V, O> {
        let Some(miss) = self.miss.take_if(|miss| miss.request == request) else {
            return Vec::new();
        };
        let readers = miss.early.into_iter().chain(miss.late);
        let mut out: Effects<V, O> =
            readers.map(|waiter| Effect::Fail { waiter, why: WaitError::NoGrant }).collect();
        if miss.right == Right::Exclusive {
            self.fail_changes(WaitError::NoGrant, &mut out);
        } else {
            self.process_changes(env, &mut out);
        }
        out
    }

    /// Handles a revocation by the home. If there is no [`Effect::Acknowledge`] now, it follows
    /// later, with the result of the pending write, or never, if the session has ended.
    pub fn revoke(&mut self, env: &mut Env<'_>, revocation: Revocation) -> Effects<V, O> {
        let mut out = Vec::new();
        if env.session == Some(revocation.session) {
            self.held_up.push(revocation);
            self.settle_revocations(env, &mut out);
            self.process_changes(env, &mut out);
        }
        out
    }

    /// Handles the result of a write to the backing store.
    pub fn written(
        &mut self,
        env: &mut Env<'_>,
        id: u64,
        written: WriteResult<V, O::Outcome>,
    ) -> Effects<V, O> {
        let mut out = Vec::new();
        let Some(writing) = self.writing.take_if(|writing| writing.id == id) else { return out };
        let same = |held: &&mut Cached<V>| held.session == writing.session;
        match written {
            WriteResult::Done { item, outcome, until } => {
                if let (Some(waiter), Some(outcome)) = (writing.waiter, outcome) {
                    out.push(Effect::Changed { waiter, outcome, version: item.version });
                }
                if let Some(held) = self.held.as_mut().filter(same) {
                    held.base = held.base.max(item.version);
                    (held.item, held.until, held.dirty) = (item, until, false);
                }
            }
            WriteResult::Not(outcome) => {
                let version = self.held.as_ref().map_or(0, |held| held.item.version);
                let told = |waiter| Effect::Changed { waiter, outcome, version };
                out.extend(writing.waiter.map(told));
                // A held value is still dirty. A value that was dropped at the end of its session
                // is lost.
                if self.held.as_ref().is_none_or(|held| held.session != writing.session) {
                    let lost = |version| Effect::Lost { version, certain: true };
                    out.extend(writing.flush.map(lost));
                }
            }
            WriteResult::Fenced | WriteResult::Unknown => {
                let unknown = matches!(written, WriteResult::Unknown);
                let why = if unknown { WaitError::Unknown } else { WaitError::Fenced };
                if let Some(waiter) = writing.waiter {
                    out.push(Effect::Fail { waiter, why });
                }
                self.held.take_if(|held| held.session == writing.session);
                out.extend(
                    writing.flush.map(|version| Effect::Lost { version, certain: !unknown }),
                );
            }
        }
        self.settle_revocations(env, &mut out);
        for waiter in std::mem::take(&mut self.behind) {
            self.serve_reader(env, waiter, &mut out);
        }
        self.process_changes(env, &mut out);
        out
    }

    /// Writes the dirty value to the backing store, if there is one.
    pub fn flush(&mut self, env: &mut Env<'_>) -> Effects<V, O> {
        let mut out = Vec::new();
        self.start_flush(env, &mut out);
        out
    }

    /// Gives up the line. Returns true if it can be removed. A dirty line is written back first;
    /// call this again later.
    pub fn evict(&mut self, env: &mut Env<'_>) -> (bool, Effects<V, O>) {
        let mut out = Vec::new();
        self.lapse(env, &mut out);
        self.start_flush(env, &mut out);
        let idle = self.miss.is_none() && self.writing.is_none() && self.changes.is_empty();
        if idle {
            self.held = None;
        }
        (idle, out)
    }

    /// Handles the end of a session by dropping the value that was granted in it.
    pub fn session_over(&mut self, env: &mut Env<'_>) -> Effects<V, O> {
        let mut out = Vec::new();
        self.lapse(env, &mut out);
        out
    }

    /// Removes a waiter that has given up. Returns false if the pending write belongs to this
    /// waiter. That write still continues.
    pub fn forget(&mut self, waiter: Waiter) -> bool {
        self.behind.retain(|one| *one != waiter);
        self.changes.retain(|(one, _)| *one != waiter);
        if let Some(miss) = &mut self.miss {
            miss.early.retain(|one| *one != waiter);
            miss.late.retain(|one| *one != waiter);
        }
        let writing = self.writing.as_mut();
        writing.and_then(|writing| writing.waiter.take_if(|one| *one == waiter)).is_none()
    }

    /// Returns the item that can be read locally now.
    pub fn readable(&self, now: u64, session: Option<Session>) -> Option<(&Item<V>, Right)> {
        let changing = self.writing.as_ref().is_some_and(|one| one.flush.is_none());
        if changing && self.is_writing(session) {
            return None;
        }
        self.held(now, session).map(|held| (&held.item, held.right))
    }

    /// Returns the line's protocol state, for reports.
    pub fn state(&self) -> LineState {
        match (&self.held, &self.miss, &self.writing) {
            (_, _, Some(PendingWrite { flush: Some(_), .. })) => LineState::Mf,
            (_, _, Some(_)) => LineState::Ew,
            (Some(_), Some(Miss { right: Right::Exclusive, .. }), None) => LineState::SmD,
            (_, Some(Miss { right: Right::Exclusive, .. }), None) => LineState::ImD,
            (_, Some(Miss { right: Right::Shared, .. }), None) => LineState::IsD,
            (Some(held), None, None) if held.dirty => LineState::M,
            (Some(Cached { right: Right::Exclusive, .. }), None, None) => LineState::E,
            (Some(Cached { right: Right::Shared, .. }), None, None) => LineState::S,
            (None, None, None) => LineState::I,
        }
    }

    /// Returns the held value with its grant, session and expiry, even if it may not be read now.
    pub fn kept(&self) -> Option<(&Item<V>, GrantId, Session, Option<u64>)> {
        self.held.as_ref().map(|held| (&held.item, held.gid, held.session, held.until))
    }

    /// Returns whether `request` is still waiting for the home's reply.
    pub fn awaits(&self, request: u64) -> bool {
        self.miss.as_ref().is_some_and(|miss| miss.request == request)
    }

    /// Returns whether the write `id` is still waiting for the backing store's reply.
    pub fn awaits_write(&self, id: u64) -> bool {
        self.pending_write_id() == Some(id)
    }

    /// Returns the id of the write that is waiting for the backing store's reply, if any.
    pub fn pending_write_id(&self) -> Option<u64> {
        self.writing.as_ref().map(|writing| writing.id)
    }

    /// Returns whether the value is not in the backing store yet.
    pub fn is_dirty(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.dirty)
    }

    /// Returns whether the value was acknowledged here and may not be in the backing store.
    pub fn owes(&self) -> bool {
        self.is_dirty() || self.is_flushing()
    }

    /// Returns whether a dirty value is being written to the backing store.
    pub fn is_flushing(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| writing.flush.is_some())
    }

    /// Returns whether the line has no value and nothing pending, so that it can be removed.
    pub fn is_empty(&self) -> bool {
        self.held.is_none() && self.miss.is_none() && self.writing.is_none()
    }

    fn held(&self, now: u64, session: Option<Session>) -> Option<&Cached<V>> {
        let fresh = |held: &&Cached<V>| held.until.is_none_or(|until| now < until);
        self.held.as_ref().filter(|held| session == Some(held.session)).filter(fresh)
    }

    fn is_writing(&self, session: Option<Session>) -> bool {
        self.writing.as_ref().is_some_and(|writing| session == Some(writing.session))
    }

    /// Answers a reader, or queues it.
    fn serve_reader(&mut self, env: &mut Env<'_>, waiter: Waiter, out: &mut Effects<V, O>) {
        if let Some((item, _)) = self.readable(env.now, env.session) {
            let until = self.held.as_ref().and_then(|held| held.until);
            out.push(Effect::Read { waiter, item: item.clone(), until });
        } else if self.is_writing(env.session) {
            // No miss may start now: its grant could be older than the pending write.
            self.behind.push(waiter);
        } else if let Some(miss) = &mut self.miss {
            let of_session = env.session == Some(miss.session);
            let early = of_session && miss.floor.is_none();
            if early { miss.early.push(waiter) } else { miss.late.push(waiter) }
        } else {
            self.request_line(env, Right::Shared, out, Some(waiter));
        }
    }

    fn request_line(
        &mut self,
        env: &mut Env<'_>,
        right: Right,
        out: &mut Effects<V, O>,
        reader: Option<Waiter>,
    ) {
        let Some(session) = env.session else {
            out.extend(reader.map(|waiter| Effect::Fail { waiter, why: WaitError::NoLease }));
            return;
        };
        let request = env.id();
        let early = reader.into_iter().collect();
        self.miss = Some(Miss { request, right, session, floor: None, early, late: Vec::new() });
        out.push(Effect::Ask { request, right, session });
    }

    /// Starts the next change, or requests the right to write.
    fn process_changes(&mut self, env: &mut Env<'_>, out: &mut Effects<V, O>) {
        while !self.changes.is_empty() && self.writing.is_none() && self.miss.is_none() {
            let Some(session) = env.session else {
                return self.fail_changes(WaitError::NoLease, out);
            };
            let held = self.held(env.now, env.session).filter(|h| h.right == Right::Exclusive);
            let Some(held) = held else {
                return self.request_line(env, Right::Exclusive, out, None);
            };
            // After a loss the store skips only `SKIP` versions, so assign no more than that
            // locally.
            let some_left = held.next_version() <= held.base.saturating_add(SKIP);
            let may_wait = env.policy == WritePolicy::Back && held.until.is_none() && some_left;
            let back = |(_, change): &(Waiter, O)| may_wait && change.may_wait(&held.item);
            if self.changes.front().is_some_and(back) && self.change_locally(env, out) {
                continue;
            }
            if self.is_dirty() {
                // The backing store evaluates the change, so it must have the current value first.
                return self.start_flush(env, out);
            }
            let Some((waiter, change)) = self.changes.pop_front() else { return };
            let id = env.id();
            self.writing = Some(PendingWrite { id, session, waiter: Some(waiter), flush: None });
            out.push(Effect::Write { id, change: Change::Apply(change), session });
        }
    }

    /// Executes the next change locally. Returns false and changes nothing if the journal cannot
    /// record the change.
    fn change_locally(&mut self, env: &mut Env<'_>, out: &mut Effects<V, O>) -> bool {
        let (Some(held), Some((waiter, change))) = (&mut self.held, self.changes.front()) else {
            return false;
        };
        let (changed, outcome) = change.apply(&held.item);
        let version = held.next_version();
        if let Some(item) = changed.resulting_item(version) {
            if !held.dirty && !env.noting.dirty(version) {
                return false;
            }
            (held.item, held.dirty) = (item, true);
        }
        out.push(Effect::Changed { waiter: *waiter, outcome, version: held.item.version });
        self.changes.pop_front();
        true
    }

    fn fail_changes(&mut self, why: WaitError, out: &mut Effects<V, O>) {
        let changes = std::mem::take(&mut self.changes);
        out.extend(changes.into_iter().map(|(waiter, _)| Effect::Fail { waiter, why }));
    }

    fn start_flush(&mut self, env: &mut Env<'_>, out: &mut Effects<V, O>) {
        if self.writing.is_some() {
            return;
        }
        let Some(held) = self.held.as_ref().filter(|held| held.dirty) else { return };
        let id = env.id();
        let session = held.session;
        let item = held.item.clone();
        let flush = Some(item.version);
        self.writing = Some(PendingWrite { id, session, waiter: None, flush });
        out.push(Effect::Write { id, change: Change::Put(item), session });
    }

    /// Acknowledges the revocations that can be acknowledged now.
    fn settle_revocations(&mut self, env: &mut Env<'_>, out: &mut Effects<V, O>) {
        self.lapse(env, out);
        let mut waits = Vec::new();
        for revocation in std::mem::take(&mut self.held_up) {
            if env.session != Some(revocation.session) {
                continue;
            }
            let touched = self.held.as_ref().is_some_and(|held| held.gid <= revocation.upto);
            if touched && self.held.as_ref().is_some_and(|held| held.dirty) {
                self.start_flush(env, out);
            }
            if self.is_writing(env.session) {
                waits.push(revocation);
                continue;
            }
            let mut kept = false;
            match (revocation.take, &mut self.held) {
                (RevokeKind::Downgrade, Some(held)) if touched => {
                    held.right = Right::Shared;
                    kept = true;
                }
                (RevokeKind::Invalidate, held) if touched => *held = None,
                (RevokeKind::Downgrade | RevokeKind::Invalidate, _) => {}
            }
            if let Some(miss) = &mut self.miss {
                miss.floor = miss.floor.max(Some(revocation.upto));
            }
            out.push(Effect::Acknowledge { id: revocation.id, kept });
        }
        self.held_up = waits;
    }

    /// Drops the held value if its session is no longer valid, and reports a dirty value as lost. A
    /// value that is being flushed is not reported, because the write may still succeed.
    fn lapse(&mut self, env: &Env<'_>, out: &mut Effects<V, O>) {
        let flushing = self.is_flushing();
        if let Some(held) = self.held.take_if(|held| env.session != Some(held.session))
            && held.dirty
            && !flushing
        {
            out.push(Effect::Lost { version: held.item.version, certain: true });
        }
    }
}
