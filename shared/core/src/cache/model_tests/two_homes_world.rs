//! One home in each of two epochs: the second starts while the first may still answer. The nodes
//! are also the homes, so one crash ends both. A value may have expired by the clock of the backing
//! store, and separately by that of a node. Replies of the backing store may be lost, or say that
//! nothing was done.

mod leases;
mod message;
mod recent;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) use self::message::Message;
use self::recent::RecentAct;
use super::super::backing::OneKey;
use super::super::command::Writer;
use super::super::directory::{HomeEffect, HomeRequest, Request, Sequences};
use super::super::item::{GrantId, Item, Right, Session};
use super::super::line::{Env, Line};
use super::super::line_events::{Change, Effect, Grant, Revocation, WritePolicy, WriteResult};
use super::world::{Home as Entry, InfallibleJournal, KeyLine, Node, Touch};

/// The state of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct NodeState {
    pub(super) epoch: u64,
    /// Whether the node's membership lease is valid.
    pub(super) own: bool,
    /// Whether the node has restarted and is not in any view yet.
    pub(super) new: bool,
    pub(super) session: Option<Session>,
    /// Whether the session's lease is valid by the node's clock.
    pub(super) live: bool,
    pub(super) line: KeyLine,
    pub(super) ids: u64,
    pub(super) asked: Option<u64>,
    /// For each pending reader, the lowest rank that it may return.
    pub(super) readers: BTreeMap<u64, u64>,
    pub(super) now: u64,
}

/// The key's home in one epoch. It runs on the node `host`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Home {
    pub(super) host: Node,
    pub(super) serving: bool,
    pub(super) gone: bool,
    entry: Entry,
    /// The item that the home has most recently written or read.
    recent: Option<Item<()>>,
    numbers: Sequences,
    pub(super) sessions: BTreeMap<Node, Session>,
    generations: BTreeMap<Node, u64>,
    asked: BTreeMap<u64, (Node, u64, Option<Session>)>,
    requests: u64,
}

/// The backing store's reply to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Said {
    Done(u64),
    Not,
    Fenced,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) backing: OneKey<Node, (), ()>,
    pub(super) view: u64,
    pub(super) homes: [Home; 2],
    pub(super) nodes: Vec<NodeState>,
    pub(super) net: BTreeSet<Message>,
    pub(super) used: Budget,
    /// The highest rank that was returned to any client.
    pub(super) seen: u64,
    pub(super) bad: Option<&'static str>,
}

/// A count for each kind of event, used both as a limit and as a tally.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) executes: u8,
    pub(super) requests: u8,
    pub(super) crashes: u8,
    pub(super) lapses: u8,
    pub(super) views: u8,
    /// Expiries of the value, at the backing store or at a node.
    pub(super) expiries: u8,
    /// The number of replies from the backing store that are lost.
    pub(super) lost: u8,
    /// Writes that the backing store refuses because it is full.
    pub(super) full: u8,
    /// Reads that the backing store does not answer.
    pub(super) unread: u8,
    /// Reads that a home answers with its recent item.
    pub(super) recalls: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Act {
    Read(Node),
    /// A direct read of the backing store, which bypasses the cache lines.
    Direct(Node),
    Write(Node),
    Execute(Node),
    Open(Node),
    OwnOver(Node),
    OwnBack(Node),
    Lapse(Node),
    Renewed(Node),
    Over(Node),
    CountedOut(Node),
    Evict(Node),
    Crash(Node),
    Change,
    Adopt(Node),
    Ready,
    Expire,
    Tick(Node),
    Deliver(Message),
    AnswerLost(Message),
    Full(Message),
    Unread(u64),
    Recent(RecentAct),
    /// Delivers the message, and leaves a duplicate in the network.
    Twice(Message),
}

/// A deliberately wrong assumption about the environment, which the checker must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrong {
    /// The second home serves while leases of the first epoch may still be valid.
    NoWait,
    /// A duplicate of a write arrives after the write was answered.
    LateCopies,
    /// Nodes read the backing store directly, although values may expire.
    DirectOfExpiring,
}

#[derive(Debug, Clone)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) most: Budget,
    /// Whether nodes without a session read the backing store directly.
    pub(super) direct: bool,
    pub(super) wrong: Option<Wrong>,
}

/// Returns the position of an item in the key's history. An expired value ranks just after the same
/// version before it expired.
pub(super) fn rank(item: &Item<()>) -> u64 {
    2 * item.version + u64::from(item.value.is_none())
}

impl NodeState {
    pub(super) fn usable_session(&self) -> Option<Session> {
        self.session.filter(|_| self.own && self.live)
    }

    pub(super) fn current_right(&self) -> Option<Right> {
        self.line.readable(self.now, self.usable_session()).map(|(_, right)| right)
    }
}

impl Home {
    fn new(host: Node, epoch: u64) -> Self {
        Self {
            host,
            serving: epoch == 1,
            gone: false,
            entry: Entry::default(),
            recent: None,
            numbers: Sequences::new(epoch),
            sessions: BTreeMap::new(),
            generations: BTreeMap::new(),
            asked: BTreeMap::new(),
            requests: 0,
        }
    }
}

/// Returns the index of an epoch's home in `World::homes`.
pub(super) fn home_index(epoch: u64) -> usize {
    usize::from(epoch > 1)
}

impl World {
    /// Returns the lowest rank that a read which begins now may return.
    pub(super) fn lowest_readable(&self) -> u64 {
        self.seen.max(2 * self.backing.item().version)
    }

    pub(super) fn home(&self, epoch: u64) -> &Home {
        &self.homes[home_index(epoch)]
    }

    /// Returns whether the home of `epoch` accepts requests.
    pub(super) fn is_home_serving(&self, epoch: u64) -> bool {
        let home = self.home(epoch);
        let host = &self.nodes[home.host];
        home.serving && !home.gone && host.own && host.epoch == epoch
    }

    fn end_home(&mut self, epoch: u64) {
        let host = self.home(epoch).host;
        let gone = Home { gone: true, serving: false, ..Home::new(host, epoch) };
        self.homes[home_index(epoch)] = gone;
    }
}

impl Setup {
    pub(super) fn initial_state(&self) -> World {
        let at = NodeState {
            epoch: 1,
            own: true,
            new: false,
            session: None,
            live: false,
            line: Line::default(),
            ids: 0,
            asked: None,
            readers: BTreeMap::new(),
            now: 0,
        };
        let mut backing = OneKey::default();
        backing.gate.take_over(1, 0);
        World {
            backing,
            view: 1,
            homes: [Home::new(0, 1), Home::new(1, 2)],
            nodes: vec![at; self.nodes],
            net: BTreeSet::new(),
            used: Budget::default(),
            seen: 0,
            bad: None,
        }
    }

    /// Runs one step of a node's line and performs its effects. Returns `None` if that exceeds the
    /// budget.
    fn step_line(
        &self,
        world: &mut World,
        node: Node,
        gives_up: bool,
        step: impl FnOnce(&mut KeyLine, &mut Env<'_>) -> Vec<Effect<(), Touch>>,
    ) -> Option<()> {
        let at = &mut world.nodes[node];
        let session = if gives_up { at.session } else { at.usable_session() };
        let policy = WritePolicy::Through;
        let now = at.now;
        let ids = &mut at.ids;
        let noting = &mut InfallibleJournal;
        let effects = step(&mut at.line, &mut Env { now, session, ids, policy, noting });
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
                Effect::Write { id, session, .. } => {
                    world.net.insert(Message::Write { node, id, session, again: false });
                }
                Effect::Read { waiter, item, .. } => {
                    let least = world.nodes[node].readers.remove(&waiter);
                    if least.is_some_and(|least| rank(&item) < least) {
                        world.bad = Some("a stale read");
                    }
                    world.seen = world.seen.max(rank(&item));
                }
                Effect::Changed { version, .. } => world.seen = world.seen.max(2 * version),
                Effect::Fail { waiter, .. } => drop(world.nodes[node].readers.remove(&waiter)),
                Effect::Acknowledge { id, kept } => {
                    let epoch = world.nodes[node].session.map_or(0, |session| session.epoch);
                    let item = self.item_for_acknowledgement(world, node).filter(|_| kept);
                    world.net.insert(Message::Acknowledge { node, id, kept, epoch, item });
                }
                Effect::Lost { .. } => world.bad = Some("something is lost"),
            }
        }
        Some(())
    }

    /// Runs one step of a home, and sends the resulting messages.
    fn step_home(
        world: &mut World,
        epoch: u64,
        step: impl FnOnce(
            &mut Entry,
            &mut Sequences,
            &dyn Fn(&Node) -> Option<Session>,
        ) -> Vec<HomeEffect<Node, (), Touch>>,
    ) {
        let home = &mut world.homes[home_index(epoch)];
        if home.gone {
            return;
        }
        let sessions = home.sessions.clone();
        let live = |node: &Node| sessions.get(node).copied();
        let mut todo: VecDeque<_> = step(&mut home.entry, &mut home.numbers, &live).into();
        home.recent.take_if(|_| home.entry.may_have_write_in_flight());
        while let Some(effect) = todo.pop_front() {
            let message = match effect {
                HomeEffect::Revoke { from: node, session, id, upto, take } => {
                    Message::Revoke { node, revocation: Revocation { id, session, upto, take } }
                }
                HomeEffect::Fence { node, session } => Message::HomeFences { epoch, node, session },
                HomeEffect::Read { .. } => Message::HomeReads { epoch },
                HomeEffect::Execute { request, .. } => Message::HomeWrites { epoch, request },
                HomeEffect::Grant { request, right, item, gid } => {
                    let Some((node, request, Some(session))) = home.asked.remove(&request) else {
                        continue;
                    };
                    Message::Granted { node, request, right, item, gid, session }
                }
                HomeEffect::Refuse { request } | HomeEffect::Cleared { request } => {
                    home.asked.remove(&request);
                    continue;
                }
            };
            world.net.insert(message);
        }
    }

    fn submit_request_to_home(
        world: &mut World,
        epoch: u64,
        asks: (Node, u64, Option<Session>),
        want: HomeRequest<Touch>,
    ) {
        let home = &mut world.homes[home_index(epoch)];
        home.requests += 1;
        let id = home.requests;
        home.asked.insert(id, asks);
        let by = asks.2.map(|session| (asks.0, session));
        Self::step_home(world, epoch, |entry, numbers, live| {
            entry.on_request(numbers, &live, Request { id, by, want })
        });
    }

    fn deliver(&self, world: &mut World, message: &Message) -> Option<()> {
        world.net.remove(message);
        match message.clone() {
            Message::Get { node, request, right, session } => {
                let epoch = session.epoch;
                if world.is_home_serving(epoch)
                    && world.home(epoch).sessions.get(&node) == Some(&session)
                {
                    let asks = (node, request, Some(session));
                    Self::submit_request_to_home(world, epoch, asks, HomeRequest::Line(right));
                }
            }
            Message::Execute { epoch } => {
                if world.is_home_serving(epoch) {
                    Self::submit_request_to_home(
                        world,
                        epoch,
                        (0, 0, None),
                        HomeRequest::Execute(Touch),
                    );
                }
            }
            Message::Revoke { node, revocation } => {
                if world.nodes[node].session == Some(revocation.session) {
                    self.step_line(world, node, true, |line, env| line.revoke(env, revocation))?;
                }
            }
            Message::Acknowledge { node, id, kept, epoch, item } => {
                let entry = &mut world.homes[home_index(epoch)].entry;
                if let Some(item) = item.filter(|it| entry.record_version(&node, id, it.version)) {
                    self.remember_item(world, epoch, item);
                }
                Self::step_home(world, epoch, |entry, _, _| {
                    entry.on_revocation_ack(&node, id, kept)
                });
            }
            Message::Granted { node, request, right, item, gid, session } => {
                let until = (self.most.expiries > 0).then(|| world.nodes[node].now + 1);
                let after = item.version;
                let grant = Grant { request, right, item, gid, session, until, after };
                self.step_line(world, node, false, |line, env| line.granted(env, grant))?;
            }
            Message::Write { node, id, session, again } => {
                let said =
                    Self::write_to_backing_store(world, &Writer::Holder(node, session), (node, id));
                let said = if said == Said::Fenced && again { Said::Unknown } else { said };
                world.net.insert(Message::Written { node, id, said });
            }
            Message::Written { node, id, said } => {
                let until = (self.most.expiries > 0).then(|| world.nodes[node].now + 1);
                let item = |version| Item { version, value: Some(()) };
                let written = match said {
                    Said::Done(version) => {
                        WriteResult::Done { item: item(version), outcome: Some(()), until }
                    }
                    Said::Not => WriteResult::Not(()),
                    Said::Fenced => WriteResult::Fenced,
                    Said::Unknown => WriteResult::Unknown,
                };
                self.step_line(world, node, false, |line, env| line.written(env, id, written))?;
            }
            Message::HomeReads { epoch } => {
                let item = world.backing.item().clone();
                self.remember_item(world, epoch, item.clone());
                Self::step_home(world, epoch, |entry, numbers, live| {
                    entry.on_store_read(numbers, &live, &item)
                });
            }
            Message::HomeWrites { epoch, request } => {
                let by = (self.nodes + home_index(epoch), request);
                if let Said::Done(version) =
                    Self::write_to_backing_store(world, &Writer::Home(epoch), by)
                {
                    world.seen = world.seen.max(2 * version);
                    self.remember_item(world, epoch, Item { version, value: Some(()) });
                }
                Self::step_home(world, epoch, |entry, numbers, live| {
                    entry.on_change_executed(numbers, &live)
                });
            }
            Message::HomeFences { epoch, node, session } => {
                if world.backing.gate.fence(&(), &node, session, 0) {
                    Self::step_home(world, epoch, |entry, _, _| {
                        entry.on_session_fenced(&node, session)
                    });
                }
            }
        }
        Some(())
    }

    fn write_to_backing_store(world: &mut World, by: &Writer<Node>, id: (Node, u64)) -> Said {
        match world.backing.write(by, id, &Change::Apply(Touch)) {
            WriteResult::Done { item, .. } => Said::Done(item.version),
            WriteResult::Fenced | WriteResult::Unknown | WriteResult::Not(()) => Said::Fenced,
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are of leases")]
    pub(super) fn step(&self, world: &mut World, act: Act) -> Option<()> {
        match act {
            Act::Read(node) => {
                let least = world.lowest_readable();
                let readers = &mut world.nodes[node].readers;
                // A pending reader with at least this lower bound already checks everything that a
                // new reader would.
                if readers.values().any(|known| *known >= least) {
                    return None;
                }
                let waiter = (1..100).find(|number| !readers.contains_key(number))?;
                readers.insert(waiter, least);
                self.step_line(world, node, false, |line, env| line.read(env, waiter))?;
            }
            Act::Direct(_) => world.seen = world.seen.max(rank(world.backing.item())),
            Act::Write(node) => {
                world.used.writes += 1;
                self.step_line(world, node, false, |line, env| line.change(env, 0, Touch))?;
            }
            Act::Execute(node) => {
                world.used.executes += 1;
                let epoch = world.nodes[node].epoch;
                world.net.insert(Message::Execute { epoch });
            }
            Act::Evict(node) => {
                self.step_line(world, node, false, |line, env| line.evict(env).1)?;
            }
            Act::Expire => {
                world.used.expiries += 1;
                world.backing.expire();
            }
            Act::Tick(node) => {
                world.used.expiries += 1;
                world.nodes[node].now += 1;
            }
            Act::Deliver(message) => self.deliver(world, &message)?,
            Act::Twice(message) => {
                world.used.lost += 1;
                self.deliver(world, &message)?;
                world.net.insert(message);
            }
            Act::AnswerLost(Message::Write { node, id, session, .. }) => {
                world.used.lost += 1;
                world.net.remove(&Message::Write { node, id, session, again: false });
                Self::write_to_backing_store(world, &Writer::Holder(node, session), (node, id));
                world.net.insert(Message::Write { node, id, session, again: true });
            }
            Act::AnswerLost(Message::HomeWrites { epoch, request }) => {
                world.used.lost += 1;
                Self::write_to_backing_store(
                    world,
                    &Writer::Home(epoch),
                    (self.nodes + home_index(epoch), request),
                );
            }
            Act::Full(message) => {
                world.used.full += 1;
                world.net.remove(&message);
                let Message::Write { node, id, .. } = message else { return None };
                world.net.insert(Message::Written { node, id, said: Said::Not });
            }
            Act::Unread(epoch) => {
                world.used.unread += 1;
                world.net.remove(&Message::HomeReads { epoch });
                Self::step_home(world, epoch, |entry, numbers, live| {
                    entry.on_store_read_failed(numbers, &live)
                });
            }
            Act::Recent(act) => self.apply_recent_item_action(world, act)?,
            other => Self::step_lease(world, &other)?,
        }
        Some(())
    }
}
