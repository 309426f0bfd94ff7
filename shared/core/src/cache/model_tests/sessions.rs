//! Sessions that are opened, renewed and ended by messages that may arrive late.
//!
//! The model has no clock. A node's lease can end at any moment. A home never expires a session
//! while the node could still use it, or could use it because of a reply that is still on its way:
//! the lease counts from the time of the request, so such a reply arrives too late.

use super::super::directory::{Entry, Sequences};
use super::super::item::Session;
use super::super::line::Line;
use super::super::session::{HomeSessions, OpenResult};
use super::world::{LEASE, Message, Node, NodeState, Setup, World, Wrong};

/// A session message between a node and its home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Lease {
    Open { number: u64, epoch: u64 },
    Opened { number: u64, session: Session },
    Renew(Session),
    Renewed(Session),
}

impl NodeState {
    /// Returns the node's session if its lease is still valid.
    pub(super) fn live(&self) -> Option<Session> {
        self.session.filter(|_| !self.lapsed)
    }
}

impl Setup {
    /// Returns whether session requests travel through the network. Otherwise they are answered at
    /// once.
    fn has_session_messages(&self) -> bool {
        self.most.opens > 0
    }

    pub(super) fn may_open(&self, world: &World, node: Node) -> bool {
        let may = !self.has_session_messages() || world.used.opens < self.most.opens;
        may && world.ready && world.nodes[node].live().is_none()
    }

    /// Makes a node request a session, after giving up its earlier session and the line granted in
    /// it.
    pub(super) fn open(&self, world: &mut World, node: Node) {
        let epoch = world.epoch;
        if self.wrong != Some(Wrong::NotGivenUp) {
            self.give_up_session(world, node);
        }
        let at = &mut world.nodes[node];
        at.opened += 1;
        let number = at.opened;
        if self.has_session_messages() {
            world.used.opens += 1;
            at.opening = Some(number);
            world.net.insert(Message::Lease(node, Lease::Open { number, epoch }));
        } else if let Some(session) = self.open_at_home(world, node, number) {
            world.nodes[node].session = Some(session);
        }
    }

    fn give_up_session(&self, world: &mut World, node: Node) {
        if world.nodes[node].session.is_some() {
            self.end_session(world, node);
        }
    }

    /// Opens a session at the home. Returns `None` if the home refuses the request.
    fn open_at_home(&self, world: &mut World, node: Node, number: u64) -> Option<Session> {
        let opening = world.sessions.open(&node, (0, number), 0);
        let OpenResult::Opened { session, ended } = opening else { return None };
        if let Some(ended) = ended {
            self.step_home(world, |home, _, _| home.on_session_end(&node, ended));
        }
        Some(session)
    }

    /// Expires a node's lease. If the model has renewals, one that is in flight may revive the
    /// lease.
    pub(super) fn expire_lease(&self, world: &mut World, node: Node) {
        world.used.expiries += 1;
        if self.most.renewals > 0 {
            world.nodes[node].lapsed = true;
        } else {
            self.end_session(world, node);
        }
    }

    pub(super) fn expire_session_at_home(&self, world: &mut World, node: Node) -> Option<()> {
        if self.wrong == Some(Wrong::NoLease) {
            world.used.expiries += 1;
        }
        let session = world.sessions.live(&node)?;
        world.sessions.end(&node, session);
        world.net.retain(|message| {
            !matches!(message, Message::Lease(to, Lease::Opened { session: of, .. } | Lease::Renewed(of))
                if (*to, *of) == (node, session))
        });
        self.step_home(world, |home, _, _| home.on_session_end(&node, session));
        Some(())
    }

    pub(super) fn renew(world: &mut World, node: Node) -> Option<()> {
        world.used.renewals += 1;
        let session = world.nodes[node].live()?;
        world.net.insert(Message::Lease(node, Lease::Renew(session)));
        Some(())
    }

    /// Delivers a session message.
    pub(super) fn deliver_session_message(&self, world: &mut World, node: Node, lease: Lease) {
        let at = &mut world.nodes[node];
        let answer = match lease {
            Lease::Open { number, epoch } => {
                let serves = world.ready && epoch == world.epoch;
                let opened = serves.then(|| self.open_at_home(world, node, number)).flatten();
                opened.map(|session| Lease::Opened { number, session })
            }
            Lease::Renew(session) => {
                let renewed = world.ready && world.sessions.renew(&node, session, 0);
                renewed.then_some(Lease::Renewed(session))
            }
            Lease::Opened { number, session } => {
                if at.opening == Some(number) {
                    (at.opening, at.session, at.lapsed) = (None, Some(session), false);
                }
                None
            }
            Lease::Renewed(session) => {
                at.lapsed &= at.session != Some(session);
                None
            }
        };
        world.net.extend(answer.map(|answer| Message::Lease(node, answer)));
    }

    pub(super) fn crash(world: &mut World, node: Node) {
        world.used.crashes += 1;
        let dirty = world.nodes[node].line.is_dirty();
        world.told_lost |= dirty;
        world.may_lose |= dirty;
        let at = &mut world.nodes[node];
        (at.session, at.line, at.asked) = (None, Line::default(), None);
        (at.lapsed, at.opening) = (false, None);
        at.readers.clear();
    }
}

impl World {
    /// Moves the key to a new home, which starts with an empty directory in the next epoch.
    pub(super) fn move_home(&mut self) {
        self.used.home_moves += 1;
        self.epoch += 1;
        self.ready = false;
        (self.home, self.numbers) = (Entry::default(), Sequences::new(self.epoch));
        self.sessions = HomeSessions::new(self.epoch, LEASE);
        self.asked.clear();
        for at in &mut self.nodes {
            (at.opening, at.opened) = (None, 0);
        }
    }

    /// Returns false for a session message that its recipient would ignore.
    pub(super) fn can_have_effect(&self, node: Node, lease: Lease) -> bool {
        match lease {
            Lease::Open { number, epoch } => {
                let opening = self.sessions.clone().open(&node, (0, number), 0);
                epoch == self.epoch && opening != OpenResult::Late
            }
            Lease::Opened { number, .. } => self.nodes[node].opening == Some(number),
            Lease::Renew(session) => {
                session.epoch == self.epoch && self.sessions.clone().renew(&node, session, 0)
            }
            Lease::Renewed(session) => self.nodes[node].session == Some(session),
        }
    }
}
