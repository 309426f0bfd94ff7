//! Cache membership of a node: its own lease, the live nodes, view changes, and when the node may
//! serve as a home.
//!
//! - Every third of the lease, a node writes a heartbeat to the backing store and reads the view.
//!   While this is still the view that the node uses, its lease is renewed, counted from the time
//!   of the request. So after a view change, no lease of an earlier epoch is renewed, and all of
//!   them have expired one lease later.
//! - A node whose heartbeat does not change for a lease plus margin is removed. If this happens by
//!   mistake, it does no harm. When a node starts, existing heartbeats may be from dead nodes:
//!   except for members, they count only after they change.
//! - A home serves in a new epoch once every member has confirmed that it uses the new view and the
//!   excluded nodes have been [silent](super::silence) for a lease, or all earlier leases have
//!   expired. Then the backing store refuses writes of earlier epochs.
//! - If the backing store has lost acknowledged data, it is unknown which leases are still valid.
//!   Then all known nodes count as silent, and a node that knows nothing also waits for their
//!   longest lease. So all nodes should have the same lease if the backing store can lose data.

use std::collections::BTreeSet;

use super::session::with_margin;
use super::silence::Silence;
use super::snapshot::RAFT_RUN;
use super::view::{
    HeartbeatReply, Member, ORDERED_RUN, View, next_view, next_view_after_store_mismatch,
    view_without,
};
use crate::collections::vec_map::{VecMap, VecSet};
use crate::protocol::name::Name;

/// An action for the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipAction {
    /// Use this view from now on, and drop everything that earlier views granted.
    Adopt(View),
    /// Ask these members whether they use the view.
    Prepare(Vec<Member>),
    /// Fence off earlier epochs in the backing store, then call [`Membership::on_takeover_confirmed`].
    TakeOver(u64),
    /// Replace the stored view that has this epoch with the given view.
    Replace(u64, View),
}

/// The last heartbeat of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Heartbeat {
    incarnation: u64,
    count: u64,
    /// When this heartbeat was first seen, or `None` if it may be old.
    since: Option<u64>,
}

/// What a node knows about the membership.
#[derive(Debug, Clone)]
pub struct Membership {
    me: Member,
    view: View,
    /// When this node first saw the view in the backing store.
    seen_at: u64,
    /// Whether the last read found this view in the backing store, and the same run of the store.
    current: bool,
    /// When the node's own lease in the epoch of the view expires.
    until: u64,
    /// Members that use the view.
    ready: BTreeSet<Name>,
    /// Whether earlier epochs are fenced off.
    taken_over: bool,
    /// When the fence was last requested.
    asked_at: Option<u64>,
    /// Heartbeats of other runs, including those with the name of this node.
    heartbeats: VecMap<Name, (Member, Heartbeat)>,
    silence: Silence,
    /// The epoch in which the store reports that a member has taken over, which proves that all
    /// earlier leases have ended.
    served: Option<u64>,
    /// The number of reads of the backing store so far.
    store_reads: u64,
    /// The time since which a new view has been needed, if one is needed.
    wanted: Option<u64>,
    leaving: bool,
}

impl Membership {
    /// Creates the state of a node that has just started.
    pub fn new(me: Member) -> Self {
        Self {
            me,
            view: View::default(),
            seen_at: 0,
            current: false,
            until: 0,
            ready: BTreeSet::new(),
            taken_over: false,
            asked_at: None,
            heartbeats: VecMap::new(),
            silence: Silence::default(),
            served: None,
            store_reads: 0,
            wanted: None,
            leaving: false,
        }
    }

    /// Returns the view that this node uses.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the member that represents this process.
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// Returns when the node's own lease in this epoch ends, or 0 if it has no lease.
    pub fn lease_end(&self) -> u64 {
        self.until
    }

    /// Returns the current epoch, or `None` if the node's lease is not valid.
    pub fn epoch(&self, now: u64) -> Option<u64> {
        (now < self.until).then_some(self.view.epoch)
    }

    /// Returns the epoch in which this node may serve as a home.
    pub fn serving_epoch(&self, now: u64) -> Option<u64> {
        self.epoch(now).filter(|_| self.taken_over)
    }

    /// Returns the address of another live process with the same NODE_ID.
    pub fn duplicate_node(&self, now: u64) -> Option<&str> {
        let (member, life) = self.heartbeats.get(&self.me.node)?;
        let other = member.address != self.me.address;
        (other && is_fresh(member, life, now)).then_some(member.address.as_str())
    }

    /// Returns whether `node` is this node, or has a recent heartbeat.
    pub fn is_live(&self, node: &Name, now: u64) -> bool {
        *node == self.me.node
            || self.heartbeats.get(node).is_some_and(|(member, life)| is_fresh(member, life, now))
    }

    /// Handles a read of the backing store that was sent at `sent` and answered by `now`.
    pub fn on_store_read(
        &mut self,
        sent: u64,
        now: u64,
        reply: &HeartbeatReply,
    ) -> Vec<MembershipAction> {
        let mut actions = Vec::new();
        self.record_heartbeats(now, reply);
        self.adopt(now, &reply.view, &mut actions);
        let before = self.current;
        self.current = reply.view == self.view && reply.run == self.view.run;
        if self.current && !before {
            // Another node may have reported the view too early or too late; this read is reliable.
            self.seen_at = now;
        }
        let news = reply.news.as_ref().filter(|_| self.current);
        self.silence.observe(now, &self.view, news.map_or(&[], |news| &news.stamps));
        self.served = (news.is_some() && !self.view.is_anew()).then_some(reply.serving);
        if self.current && self.is_member() && !self.leaving {
            self.until = self.until.max(sent + self.me.lease_ms);
        }
        self.propose_view(sent, now, reply, &mut actions);
        self.take_over_if_safe(now, &mut actions);
        actions
    }

    /// Handles a view that another node uses or reported. It may not be the newest one, so it
    /// gives no lease.
    pub fn on_peer_view(&mut self, now: u64, view: &View) -> Vec<MembershipAction> {
        let mut actions = Vec::new();
        self.adopt(now, view, &mut actions);
        actions
    }

    /// Handles the confirmation that a member uses the view with this epoch.
    pub fn ready(&mut self, now: u64, node: &Name, epoch: u64) -> Vec<MembershipAction> {
        let mut actions = Vec::new();
        if epoch == self.view.epoch {
            self.ready.insert(node.clone());
            self.take_over_if_safe(now, &mut actions);
        }
        actions
    }

    /// Starts the takeover of the current epoch if that has become safe by `now`.
    pub fn tick(&mut self, now: u64) -> Vec<MembershipAction> {
        let mut actions = Vec::new();
        self.take_over_if_safe(now, &mut actions);
        actions
    }

    /// Handles the confirmation that epochs before this one are fenced off.
    pub fn on_takeover_confirmed(&mut self, epoch: u64) {
        self.taken_over |= epoch == self.view.epoch;
    }

    /// Returns when [`tick`](Self::tick) should be called next.
    pub fn next_tick(&self) -> Option<u64> {
        let due = self
            .asked_at
            .map_or(self.earliest_safe_takeover_time(), |at| at + self.retry_interval());
        let waits = self.current && self.is_member() && !self.leaving;
        (waits && !self.taken_over).then_some(due)
    }

    /// Gives up the lease because the node is stopping. If the node is a member, returns the
    /// current epoch and the view without the node. It must have dropped all its lines.
    pub fn leave(&mut self, now: u64) -> Option<(u64, View)> {
        self.leaving = true;
        self.until = 0;
        if !self.is_member() {
            return None;
        }
        let settled = now >= self.all_over() && (self.taken_over || !self.view.is_anew());
        Some((self.view.epoch, view_without(&self.view, &self.me, settled)))
    }

    fn is_member(&self) -> bool {
        self.view.has(&self.me.node, self.me.incarnation)
    }

    /// Returns the time between two attempts to take over or to replace the view.
    fn retry_interval(&self) -> u64 {
        self.me.lease_ms / 3 + 1
    }

    /// Returns the time by which all leases of earlier epochs have expired.
    fn all_over(&self) -> u64 {
        self.seen_at + with_margin(self.view.longest_lease())
    }

    /// Returns the earliest time by which all nodes are known to have stopped using earlier views.
    fn earliest_safe_takeover_time(&self) -> u64 {
        if self.served == Some(self.view.epoch) {
            return 0;
        }
        let ready = |one: &Member| *one == self.me || self.ready.contains(&one.node);
        let early =
            self.silence.last_lease_end(&self.view).filter(|_| self.view.members.iter().all(ready));
        early.unwrap_or(u64::MAX).min(self.all_over())
    }

    /// Records the heartbeats in `reply`. A node counts as alive if its heartbeat changes.
    fn record_heartbeats(&mut self, now: u64, reply: &HeartbeatReply) {
        for beat in reply.beats.iter().filter(|beat| !is_same_run(&beat.member, &self.me)) {
            let member = &beat.member;
            let known = self.heartbeats.get(&member.node);
            let same = known.is_some_and(|(_, life)| {
                (life.incarnation, life.count) == (member.incarnation, beat.count)
            });
            if same {
                continue;
            }
            // Two processes with the same name overwrite each other's heartbeats. Only they can
            // detect this; all others treat them as the member, as long as either is alive.
            let hidden = reply.view.member(&member.node).filter(|one| {
                let apart = !is_same_run(one, member) && one.address != member.address;
                apart && member.node != self.me.node
            });
            let heartbeats =
                self.store_reads > 0 || hidden.is_some() || reply.view.members.contains(member);
            let since = heartbeats.then_some(now);
            let life = Heartbeat { incarnation: member.incarnation, count: beat.count, since };
            let member = hidden.unwrap_or(member);
            self.heartbeats.insert(member.node.clone(), (member.clone(), life));
        }
        self.store_reads += 1;
    }

    fn adopt(&mut self, now: u64, view: &View, actions: &mut Vec<MembershipAction>) {
        if view.epoch <= self.view.epoch {
            return;
        }
        // A node that is neither a member of the new view nor listed as silent has left
        // voluntarily, so its last heartbeat must not add it again.
        let left = self.view.members.iter().filter(|one| !view.members.contains(one));
        for one in left.filter(|one| !view.silent.contains(one)) {
            if let Some((_, life)) =
                self.heartbeats.get_mut(&one.node).filter(|(member, _)| is_same_run(member, one))
            {
                life.since = None;
            }
        }
        // A member's heartbeat may be missing because the backing store has a new leader: allow it
        // one lease to send one.
        for one in view.members.iter().filter(|one| one.node != self.me.node) {
            let known = self.heartbeats.get(&one.node);
            if known.is_none_or(|(member, life)| {
                !is_same_run(member, one) && !is_fresh(member, life, now)
            }) {
                let life = Heartbeat { incarnation: one.incarnation, count: 0, since: Some(now) };
                self.heartbeats.insert(one.node.clone(), (one.clone(), life));
            }
        }
        self.silence.switch_view(&self.view, view);
        self.view = view.clone();
        (self.seen_at, self.until, self.taken_over) = (now, 0, false);
        self.current = false;
        self.asked_at = None;
        self.ready.clear();
        self.wanted = None;
        actions.push(MembershipAction::Adopt(view.clone()));
        if self.is_member() {
            let me = &self.me;
            let others = view.members.iter().filter(|member| *member != me).cloned().collect();
            actions.push(MembershipAction::Prepare(others));
        }
    }

    fn take_over_if_safe(&mut self, now: u64, actions: &mut Vec<MembershipAction>) {
        let asked = self.asked_at.is_some_and(|at| now < at + self.retry_interval());
        // A view that was only reported by others may belong to a backing store that no longer
        // exists.
        if self.taken_over || asked || !self.current || !self.is_member() || self.leaving {
            return;
        }
        if now >= self.earliest_safe_takeover_time() {
            self.asked_at = Some(now);
            actions.push(MembershipAction::TakeOver(self.view.epoch));
        }
    }

    /// Proposes a new view if one is needed. The first of the live nodes proposes immediately, the
    /// others later, one after the other; the backing store accepts one of them.
    fn propose_view(
        &mut self,
        sent: u64,
        now: u64,
        reply: &HeartbeatReply,
        actions: &mut Vec<MembershipAction>,
    ) {
        if self.leaving || self.duplicate_node(now).is_some() {
            return;
        }
        // The backing store has lost its data, or its reply is outdated. In the latter case it
        // rejects the proposal.
        let forgotten = !self.current;
        // Nothing is known about the time after the request was sent, so a late answer removes no
        // node.
        let mut live: VecSet<Member> = self
            .heartbeats
            .values()
            .filter(|(member, life)| is_fresh(member, life, sent))
            .map(|(member, _)| member.clone())
            .collect();
        live.retain(|member| member.node != self.me.node);
        live.insert(self.me.clone());
        // Keep members that may still have a lease. A new leader of the store cannot yet prove that
        // a node has been silent, and excluding the node now would stop all homes.
        for one in &self.view.members {
            let may_have_lease = self.silence.lease_end(one).is_some_and(|end| sent < end);
            if may_have_lease && live.iter().all(|other| other.node != one.node) {
                live.insert(one.clone());
            }
        }
        let members: VecSet<Member> = self.view.members.iter().cloned().collect();
        if live == members && !forgotten {
            self.wanted = None;
            return;
        }
        let since = *self.wanted.get_or_insert(now);
        // If the view has this node's name at another address, propose at once. The other nodes
        // cannot tell the two processes apart, so only this node can act.
        let mine = self.view.member(&self.me.node);
        let alone = mine.is_some_and(|one| one.address != self.me.address);
        let before =
            live.iter().position(|member| *member == self.me).filter(|_| !alone).unwrap_or(0);
        let turn = u64::try_from(before).unwrap_or(u64::MAX).saturating_mul(self.retry_interval());
        if now >= since.saturating_add(turn) {
            // The first home that serves skips the unknown versions of earlier epochs.
            let served = !self.view.is_anew() || reply.serving == self.view.epoch;
            let settled = now >= self.all_over() && served;
            let next = if forgotten && reply.view == self.view && reply.run == ORDERED_RUN {
                // The backing store has lost no data. Its run changed only because its format was
                // raised.
                View { run: reply.run.clone(), ..next_view(&self.view, &live, settled) }
            } else if forgotten {
                let keeps = [RAFT_RUN, ORDERED_RUN].contains(&reply.run.as_str());
                next_view_after_store_mismatch(&self.view, &reply.view, &reply.run, &live, keeps)
            } else {
                next_view(&self.view, &live, settled)
            };
            actions.push(MembershipAction::Replace(reply.view.epoch, next));
        }
    }
}

/// Returns whether a heartbeat is recent enough that the member's lease may still be valid.
fn is_fresh(member: &Member, life: &Heartbeat, now: u64) -> bool {
    life.since.is_some_and(|since| now < since + with_margin(member.lease_ms))
}

fn is_same_run(one: &Member, other: &Member) -> bool {
    (&one.node, one.incarnation) == (&other.node, other.incarnation)
}
