//! The environment of the protocol: network, leases, crashes, and the check of each read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::backing::{OneKey, SKIP};
use super::super::command::Writer;
use super::super::directory::{Entry, HomeEffect, HomeRequest, Request, Sequences};
use super::super::item::{Changed, GrantId, Item, Operation, Right, Session};
use super::super::line::{Env, Line};
use super::super::line_events::{
    Change, DirtyJournal, Effect, Grant, Revocation, WritePolicy, WriteResult,
};
use super::super::session::HomeSessions;
use super::sessions::Lease;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Touch;

impl Operation for Touch {
    type Value = ();
    type Outcome = ();

    fn apply(&self, _: &Item<()>) -> (Changed<()>, ()) {
        (Changed::To(()), ())
    }
}

/// An arbitrary lease length. The sessions need one, but time never advances in this model.
pub(super) const LEASE: u64 = 1;

pub(super) type Node = usize;
pub(super) type KeyLine = Line<(), Touch>;
pub(super) type Home = Entry<Node, Touch>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct NodeState {
    pub(super) session: Option<Session>,
    /// Whether the session's lease has expired. A renewal may still arrive.
    pub(super) lapsed: bool,
    /// The number of the session request in flight. `opened` counts all such requests.
    pub(super) opening: Option<u64>,
    pub(super) opened: u64,
    pub(super) line: KeyLine,
    pub(super) ids: u64,
    /// The id of the line request in flight.
    pub(super) asked: Option<u64>,
    /// For each pending reader, the key's version when the read began.
    pub(super) readers: BTreeMap<u64, u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Message {
    Get { node: Node, request: u64, right: Right, session: Session },
    Execute { node: Node, epoch: u64 },
    Revoke { node: Node, revocation: Revocation },
    Acknowledge { node: Node, id: u64, kept: bool, epoch: u64 },
    Granted { node: Node, request: u64, right: Right, items: Items, gid: GrantId, session: Session },
    Write { node: Node, id: u64, session: Session, put: Option<u64>, base: u64 },
    Written { node: Node, id: u64, version: Option<u64>, put: bool },
    Lease(Node, Lease),
}

/// The version of the key, and that of the backing store.
pub(super) type Items = (u64, u64);

/// A journal of dirty keys that never fails.
#[derive(Debug)]
pub(super) struct InfallibleJournal;

impl DirtyJournal for InfallibleJournal {
    fn dirty(&mut self, _: u64) -> bool {
        true
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) backing: OneKey<Node, (), ()>,
    pub(super) epoch: u64,
    pub(super) ready: bool,
    pub(super) home: Home,
    pub(super) numbers: Sequences,
    pub(super) sessions: HomeSessions<Node>,
    /// The sender of each request that the home is serving.
    pub(super) asked: BTreeMap<u64, (Node, u64, Option<Session>)>,
    pub(super) requests: u64,
    pub(super) nodes: Vec<NodeState>,
    pub(super) net: BTreeSet<Message>,
    pub(super) used: Budget,
    /// Highest version that was acknowledged to a writer.
    pub(super) acknowledged: u64,
    /// All versions that were acknowledged to writers. Only used with write-back.
    pub(super) told: BTreeSet<u64>,
    pub(super) told_lost: bool,
    /// Whether a node lost its right to write while it had a dirty value. Only used with
    /// write-back.
    pub(super) may_lose: bool,
    pub(super) bad: Option<&'static str>,
}

/// A count for each kind of event, used both as a limit and as a tally.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) executes: u8,
    pub(super) requests: u8,
    pub(super) crashes: u8,
    pub(super) home_moves: u8,
    pub(super) expiries: u8,
    /// Session requests that travel through the network. With a limit of 0, all are answered at
    /// once.
    pub(super) opens: u8,
    pub(super) renewals: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Act {
    Read(Node),
    Write(Node),
    Execute(Node),
    Open(Node),
    Renew(Node),
    LeaseOver(Node),
    CountedOut(Node),
    Evict(Node),
    Flush(Node),
    TimeOut(Node),
    Crash(Node),
    HomeMoves,
    Adopt(Node),
    HomeReady,
    Deliver(Message),
}

/// A deliberately wrong assumption about the environment, which the checker must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrong {
    /// The home ends an unresponsive session although its lease may still be valid.
    NoLease,
    /// A new home serves while leases of the old home may still be valid.
    NoWait,
    /// The backing store checks only the version of a write, and does not fence the writer.
    VersionOnly,
    /// A node keeps using its old session while it requests a new one.
    NotGivenUp,
}

#[derive(Debug, Clone)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) policy: WritePolicy,
    pub(super) most: Budget,
    pub(super) wrong: Option<Wrong>,
}

impl Setup {
    pub(super) fn initial_state(&self) -> World {
        let at = NodeState {
            session: None,
            lapsed: false,
            opening: None,
            opened: 0,
            line: Line::default(),
            ids: 0,
            asked: None,
            readers: BTreeMap::new(),
        };
        let mut backing = OneKey::default();
        backing.gate.take_over(1, 0);
        World {
            backing,
            epoch: 1,
            ready: true,
            home: Entry::default(),
            numbers: Sequences::new(1),
            sessions: HomeSessions::new(1, LEASE),
            asked: BTreeMap::new(),
            requests: 0,
            nodes: vec![at; self.nodes],
            net: BTreeSet::new(),
            used: Budget::default(),
            acknowledged: 0,
            told: BTreeSet::new(),
            told_lost: false,
            may_lose: false,
            bad: None,
        }
    }

    /// Returns how many versions to skip when some may be lost.
    fn versions_to_skip(&self) -> u64 {
        if self.policy == WritePolicy::Back { SKIP } else { 0 }
    }

    /// Runs one step of a node's line and performs its effects. Returns `None` if that exceeds the
    /// budget.
    fn step_line(
        &self,
        world: &mut World,
        node: Node,
        step: impl FnOnce(&mut KeyLine, &mut Env<'_>) -> Vec<Effect<(), Touch>>,
    ) -> Option<()> {
        let session = world.nodes[node].live();
        self.step_line_in_session(world, node, session, step)
    }

    /// Like `step_line`, but with the given session instead of the node's live session.
    fn step_line_in_session(
        &self,
        world: &mut World,
        node: Node,
        session: Option<Session>,
        step: impl FnOnce(&mut KeyLine, &mut Env<'_>) -> Vec<Effect<(), Touch>>,
    ) -> Option<()> {
        let base = world.readable_version_at(node);
        let at = &mut world.nodes[node];
        let ids = &mut at.ids;
        let noting = &mut InfallibleJournal;
        let mut env = Env { now: 0, session, ids, policy: self.policy, noting };
        let effects = step(&mut at.line, &mut env);
        for effect in effects {
            match effect {
                Effect::Ask { request, right, session } => {
                    world.used.requests += 1;
                    if world.used.requests > self.most.requests {
                        return None;
                    }
                    world.nodes[node].asked = Some(request);
                    world.net.insert(Message::Get { node, request, right, session });
                }
                Effect::Write { id, change, session } => {
                    let put = match change {
                        Change::Apply(Touch) => None,
                        Change::Put(item) => Some(item.version),
                    };
                    let base = base.unwrap_or(0);
                    world.net.insert(Message::Write { node, id, session, put, base });
                }
                Effect::Read { waiter, item, .. } => {
                    // A write-back node that lost its lease may have lost its writes, so an older
                    // version is then allowed.
                    if let Some(least) = world.nodes[node].readers.remove(&waiter)
                        && item.version < least
                        && !world.may_lose
                    {
                        world.bad = Some("a stale read");
                    }
                }
                Effect::Changed { version, .. } => self.acknowledge(world, version),
                Effect::Fail { waiter, .. } => drop(world.nodes[node].readers.remove(&waiter)),
                Effect::Acknowledge { id, kept } => {
                    let epoch = world.epoch;
                    world.net.insert(Message::Acknowledge { node, id, kept, epoch });
                }
                Effect::Lost { .. } => world.told_lost = true,
            }
        }
        Some(())
    }

    /// Records that a version was acknowledged. With write-back, also checks that none is
    /// acknowledged twice.
    fn acknowledge(&self, world: &mut World, version: u64) {
        world.acknowledged = world.acknowledged.max(version);
        if self.policy == WritePolicy::Back && !world.told.insert(version) {
            world.bad = Some("a version is given twice");
        }
    }

    /// Runs one step of the home and performs its effects.
    pub(super) fn step_home(
        &self,
        world: &mut World,
        step: impl FnOnce(
            &mut Home,
            &mut Sequences,
            &dyn Fn(&Node) -> Option<Session>,
        ) -> Vec<HomeEffect<Node, (), Touch>>,
    ) {
        let sessions = world.sessions.clone();
        let live = |node: &Node| sessions.live(node);
        let mut todo: VecDeque<_> = step(&mut world.home, &mut world.numbers, &live).into();
        while let Some(effect) = todo.pop_front() {
            match effect {
                HomeEffect::Revoke { from: node, session, id, upto, take } => {
                    let revocation = Revocation { id, session, upto, take };
                    world.net.insert(Message::Revoke { node, revocation });
                }
                HomeEffect::Fence { node, session } => {
                    world.backing.gate.fence(&(), &node, session, self.versions_to_skip());
                    todo.extend(world.home.on_session_fenced(&node, session));
                }
                HomeEffect::Read { .. } => {
                    let item = world.backing.item().clone();
                    todo.extend(world.home.on_store_read(&mut world.numbers, &live, &item));
                }
                HomeEffect::Execute { request, change } => {
                    let by = Writer::Home(world.epoch);
                    let change = Change::Apply(change);
                    let written = world.backing.write(&by, (usize::MAX, request), &change);
                    if let WriteResult::Done { item, .. } = written {
                        self.acknowledge(world, item.version);
                    }
                    todo.extend(world.home.on_change_executed(&mut world.numbers, &live));
                }
                HomeEffect::Grant { request, right, item, gid } => {
                    let Some((node, request, Some(session))) = world.asked.remove(&request) else {
                        continue;
                    };
                    let items = (item.version, world.backing.gate.latest_version());
                    let granted = Message::Granted { node, request, right, items, gid, session };
                    world.net.insert(granted);
                }
                HomeEffect::Refuse { request } | HomeEffect::Cleared { request } => {
                    world.asked.remove(&request);
                }
            }
        }
    }

    fn submit_request_to_home(
        &self,
        world: &mut World,
        node: Node,
        request: u64,
        want: HomeRequest<Touch>,
        session: Option<Session>,
    ) {
        world.requests += 1;
        let id = world.requests;
        world.asked.insert(id, (node, request, session));
        let by = session.map(|session| (node, session));
        self.step_home(world, |home, numbers, live| {
            home.on_request(numbers, &live, Request { id, by, want })
        });
    }

    fn deliver(&self, world: &mut World, message: &Message) -> Option<()> {
        world.net.remove(message);
        match *message {
            Message::Get { node, request, right, session } => {
                if world.ready && world.sessions.live(&node) == Some(session) {
                    self.submit_request_to_home(
                        world,
                        node,
                        request,
                        HomeRequest::Line(right),
                        Some(session),
                    );
                }
            }
            Message::Execute { node, epoch } => {
                if world.ready && epoch == world.epoch {
                    self.submit_request_to_home(world, node, 0, HomeRequest::Execute(Touch), None);
                }
            }
            Message::Revoke { node, revocation } => {
                // An expired lease may still be renewed, so the node must give up the line even
                // then.
                let session = world.nodes[node].session;
                self.step_line_in_session(world, node, session, |line, env| {
                    line.revoke(env, revocation)
                })?;
            }
            Message::Acknowledge { node, id, kept, epoch } => {
                if epoch == world.epoch {
                    self.step_home(world, |home, _, _| home.on_revocation_ack(&node, id, kept));
                }
            }
            Message::Granted { node, request, right, items: (version, after), gid, session } => {
                let item = Item { version, value: Some(()) };
                let grant = Grant { request, right, item, gid, session, until: None, after };
                self.step_line(world, node, |line, env| line.granted(env, grant))?;
            }
            Message::Write { node, id, session, put, base } => {
                let version = self.write_to_backing_store(world, (node, id), session, put, base);
                let put = put.is_some();
                world.net.insert(Message::Written { node, id, version, put });
            }
            Message::Written { node, id, version, put } => {
                let written = version.map_or(WriteResult::Fenced, |version| WriteResult::Done {
                    item: Item { version, value: Some(()) },
                    outcome: (!put).then_some(()),
                    until: None,
                });
                self.step_line(world, node, |line, env| line.written(env, id, written))?;
            }
            Message::Lease(node, lease) => self.deliver_session_message(world, node, lease),
        }
        Some(())
    }

    fn write_to_backing_store(
        &self,
        world: &mut World,
        id: (Node, u64),
        session: Session,
        put: Option<u64>,
        base: u64,
    ) -> Option<u64> {
        let change = put
            .map_or(Change::Apply(Touch), |version| Change::Put(Item { version, value: Some(()) }));
        let by = if self.wrong == Some(Wrong::VersionOnly) {
            if base != world.backing.item().version {
                return None;
            }
            Writer::Home(world.epoch)
        } else {
            Writer::Holder(id.0, session)
        };
        match world.backing.write(&by, id, &change) {
            WriteResult::Done { item, .. } => Some(item.version),
            WriteResult::Fenced | WriteResult::Unknown | WriteResult::Not(()) => None,
        }
    }

    pub(super) fn end_session(&self, world: &mut World, node: Node) {
        let line = &world.nodes[node].line;
        world.may_lose |= line.is_dirty() || line.is_flushing();
        (world.nodes[node].session, world.nodes[node].lapsed) = (None, false);
        let done = self.step_line(world, node, KeyLine::session_over);
        debug_assert!(done.is_some(), "it asks for nothing");
    }

    pub(super) fn step(&self, world: &mut World, act: Act) -> Option<()> {
        match act {
            Act::Read(node) => {
                let least = world.lowest_readable();
                // A pending reader with at least this lower bound already checks everything that a
                // new reader would.
                let readers = &mut world.nodes[node].readers;
                if readers.values().any(|known| *known >= least) {
                    return None;
                }
                let waiter = (1..100).find(|number| !readers.contains_key(number))?;
                readers.insert(waiter, least);
                self.step_line(world, node, |line, env| line.read(env, waiter))?;
            }
            Act::Write(node) => {
                world.used.writes += 1;
                self.step_line(world, node, |line, env| line.change(env, 0, Touch))?;
            }
            Act::Execute(node) => {
                world.used.executes += 1;
                let epoch = world.epoch;
                world.net.insert(Message::Execute { node, epoch });
            }
            Act::Open(node) => self.open(world, node),
            Act::Renew(node) => Self::renew(world, node)?,
            Act::LeaseOver(node) => self.expire_lease(world, node),
            Act::Adopt(node) => self.end_session(world, node),
            Act::CountedOut(node) => self.expire_session_at_home(world, node)?,
            Act::Evict(node) => self.step_line(world, node, |line, env| line.evict(env).1)?,
            Act::Flush(node) => self.step_line(world, node, KeyLine::flush)?,
            Act::TimeOut(node) => {
                let request = world.nodes[node].asked.take()?;
                self.step_line(world, node, |line, env| line.refused(env, request))?;
            }
            Act::Crash(node) => Self::crash(world, node),
            Act::HomeMoves => world.move_home(),
            Act::HomeReady => {
                world.ready = true;
                world.backing.gate.take_over(world.epoch, self.versions_to_skip());
            }
            Act::Deliver(message) => self.deliver(world, &message)?,
        }
        Some(())
    }
}

impl World {
    /// Returns the lowest version that a read which begins now may return.
    pub(super) fn lowest_readable(&self) -> u64 {
        let dirty = (0..self.nodes.len()).filter(|node| self.nodes[*node].line.is_dirty());
        let dirty = dirty.filter_map(|node| self.readable_version_at(node)).max().unwrap_or(0);
        self.backing.item().version.max(dirty)
    }

    pub(super) fn readable_version_at(&self, node: Node) -> Option<u64> {
        let at = &self.nodes[node];
        at.line.readable(0, at.live()).map(|(item, _)| item.version)
    }

    /// Removes the messages that their recipients would ignore, to keep the state space small.
    pub(super) fn prune(&mut self) {
        let mut net = std::mem::take(&mut self.net);
        net.retain(|message| match message {
            Message::Get { node, session, .. } => {
                self.sessions.live(node) == Some(*session) && session.epoch == self.epoch
            }
            Message::Revoke { node, revocation } => {
                self.nodes[*node].session == Some(revocation.session)
            }
            Message::Acknowledge { node, id, kept, epoch } => {
                let mut home = self.home.clone();
                home.on_revocation_ack::<()>(node, *id, *kept);
                *epoch == self.epoch && home != self.home
            }
            Message::Granted { node, request, .. } => self.nodes[*node].line.awaits(*request),
            Message::Written { node, id, .. } => self.nodes[*node].line.awaits_write(*id),
            Message::Execute { epoch, .. } => *epoch == self.epoch,
            Message::Write { .. } => true,
            Message::Lease(node, lease) => self.can_have_effect(*node, *lease),
        });
        self.net = net;
        for at in &mut self.nodes {
            at.asked = at.asked.filter(|request| at.line.awaits(*request));
        }
    }
}
