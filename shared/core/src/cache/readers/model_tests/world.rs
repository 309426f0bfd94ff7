//! Three nodes, of which one asks for leases. The log holds only committed entries, and node 0
//! leads at first.

use crate::cache::readers::{
    Grant, Grantor, Inheritance, LeaseLengths, Reader, Report, ReportReply, SentRequest, Time, Wish,
};
use crate::cache::stream::SenderId;
use crate::node::RaftId;

const NODES: [RaftId; 3] = [0, 1, 2];
/// A default lease is valid after one tick, and over after two.
const TICK_MS: u64 = 300;

/// How often each event can still happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) requests: u8,
    pub(super) reports: u8,
    pub(super) releases: u8,
    pub(super) elections: u8,
    pub(super) removals: u8,
    pub(super) restarts: u8,
    pub(super) ticks: u8,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) reader: RaftId,
    pub(super) lease_ms: u64,
    pub(super) budget: Budget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Write,
    Request,
    Report,
    Release,
    Elect,
    Remove,
    Restart,
    Tick,
    Apply(RaftId),
    InstallSnapshot(RaftId),
    /// Delivers the message at this position, or advances its handling by one step. If the message
    /// is for a leader, the given node receives it.
    Deliver(usize, RaftId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Entry {
    term: u64,
    /// Whether the reader is a member from this entry on.
    has_reader: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct Node {
    applied: u64,
    /// The last term in which the node was elected.
    elected_in: u64,
    grantor: Option<Grantor>,
    members_changed_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Message {
    Sent(Report, Option<SentRequest>),
    /// The leader of this term has recorded the holder, and has yet to confirm its leadership.
    Admitted(u64, Option<SentRequest>),
    Reply(ReportReply, Option<SentRequest>),
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) budget: Budget,
    /// The highest index that any leader has ever declared stable.
    pub(super) stable: u64,
    now: u64,
    log: Vec<Entry>,
    leader: RaftId,
    nodes: [Node; 3],
    sender: SenderId,
    reader: Reader,
    /// The messages, each with the incarnation of the reader that it belongs to.
    messages: Vec<(u64, Message)>,
}

fn to_index(number: u64) -> usize {
    usize::try_from(number).unwrap()
}

impl World {
    pub(super) fn new(setup: &Setup) -> Self {
        let sender = SenderId { node: setup.reader, incarnation: 1 };
        let now = 10_000;
        let mut nodes = NODES.map(|_| Node { applied: 1, ..Node::default() });
        let mut grantor = Grantor::new(1, 0, None, now);
        grantor.record_applied(1, 1, now);
        (nodes[0].elected_in, nodes[0].grantor) = (1, Some(grantor));
        let log = vec![Entry { term: 1, has_reader: true }];
        let reader = Reader::new(sender);
        let budget = setup.budget;
        let messages = Vec::new();
        Self { budget, stable: 0, now, log, leader: 0, nodes, sender, reader, messages }
    }

    pub(super) fn can_read(&self) -> bool {
        self.reader.lease_time(self.now).is_some()
    }

    pub(super) fn applied(&self, node: RaftId) -> u64 {
        self.nodes[to_index(node)].applied
    }

    pub(super) fn is_all_stable(&self) -> bool {
        self.stable == self.last_index()
    }

    fn last_index(&self) -> u64 {
        u64::try_from(self.log.len()).unwrap()
    }

    fn entry(&self, index: u64) -> Entry {
        self.log[to_index(index) - 1]
    }

    pub(super) fn actions(&self, setup: &Setup) -> Vec<Action> {
        let left = self.budget;
        let events = [
            (left.writes, Action::Write),
            (left.requests, Action::Request),
            (left.reports, Action::Report),
            (left.releases, Action::Release),
            (left.elections, Action::Elect),
            (left.removals, Action::Remove),
            (left.restarts, Action::Restart),
            (left.ticks, Action::Tick),
        ];
        let mut all: Vec<_> = events.into_iter().filter(|it| it.0 > 0).map(|it| it.1).collect();
        let matters =
            |node: &RaftId| *node == setup.reader || self.nodes[to_index(*node)].elected_in > 0;
        for node in NODES.into_iter().filter(matters) {
            if self.applied(node) < self.last_index() {
                all.extend([Action::Apply(node), Action::InstallSnapshot(node)]);
            }
            all.extend((0..self.messages.len()).map(|at| Action::Deliver(at, node)));
        }
        all
    }

    pub(super) fn step(&mut self, setup: &Setup, action: Action) {
        let last = self.entry(self.last_index());
        let applied = self.applied(setup.reader);
        match action {
            Action::Write => {
                self.budget.writes -= 1;
                self.log.push(last);
            }
            Action::Request => {
                self.budget.requests -= 1;
                let (report, sent) = self.reader.request_lease(applied, setup.lease_ms, self.now);
                self.send(report, Some(sent));
            }
            Action::Report => {
                self.budget.reports -= 1;
                // To the leader, the reply to an append has the same effect as this report.
                self.send(self.reader.stable_index_request(applied, applied), None);
            }
            Action::Release => {
                self.budget.releases -= 1;
                let report = self.reader.release(applied, self.now);
                self.send(report, None);
            }
            Action::Elect => {
                self.budget.elections -= 1;
                self.leader = 1 - self.leader;
                self.nodes[to_index(self.leader)].elected_in = last.term + 1;
                self.log.push(Entry { term: last.term + 1, ..last });
            }
            Action::Remove => {
                self.budget.removals -= 1;
                self.log.push(Entry { has_reader: false, ..last });
            }
            Action::Restart => {
                self.budget.restarts -= 1;
                self.sender.incarnation += 1;
                self.reader = Reader::new(self.sender);
                self.nodes[to_index(setup.reader)] = Node { applied: 1, ..Node::default() };
            }
            Action::Tick => {
                self.budget.ticks -= 1;
                self.now += TICK_MS;
            }
            Action::Apply(node) => self.apply(setup, node, self.applied(node) + 1),
            Action::InstallSnapshot(node) => self.apply(setup, node, self.last_index()),
            Action::Deliver(at, node) => self.deliver(setup, at, node),
        }
        self.reader.record_applied(self.applied(setup.reader));
        for grantor in self.nodes.iter_mut().filter_map(|node| node.grantor.as_mut()) {
            self.stable = self.stable.max(grantor.stable(self.now));
        }
    }

    fn send(&mut self, report: Report, sent: Option<SentRequest>) {
        self.messages.push((self.sender.incarnation, Message::Sent(report, sent)));
    }

    fn apply(&mut self, setup: &Setup, id: RaftId, index: u64) {
        let before = self.entry(self.applied(id));
        let entry = self.entry(index);
        let node = &mut self.nodes[to_index(id)];
        node.applied = index;
        if before.has_reader != entry.has_reader {
            node.members_changed_at = self.now;
        }
        if entry.term == node.elected_in && before.term < entry.term {
            let members: Vec<_> =
                NODES.into_iter().filter(|it| entry.has_reader || *it != setup.reader).collect();
            let mut lengths = LeaseLengths::default();
            lengths.record(self.sender, setup.lease_ms);
            let members_changed_at = node.members_changed_at;
            let inherited =
                Inheritance { members: &members, members_changed_at, lengths: &lengths };
            let mut grantor = Grantor::new(entry.term, id, Some(inherited), self.now);
            // The other nodes never have a lease. They release it at once, so that waiting for them
            // cannot hide a bug.
            for node in NODES.into_iter().filter(|node| *node != setup.reader) {
                let wish = Wish::Release { number: 1, term: entry.term };
                let sender = SenderId { node, incarnation: 1 };
                grantor.record_report(&Report { sender, applied: 0, wish });
            }
            node.grantor = Some(grantor);
        }
        if let Some(grantor) = &mut node.grantor {
            grantor.record_applied(entry.term, index, self.now);
        }
    }

    fn deliver(&mut self, setup: &Setup, at: usize, id: RaftId) {
        let (incarnation, message) = self.messages[at];
        let last = self.entry(self.last_index());
        let is_confirmed = id == self.leader && self.applied(id) == self.last_index();
        let index = self.applied(id);
        let grantor = self.nodes[to_index(id)].grantor.as_mut();
        let reply = |term, grant| ReportReply { term, stable: 0, grant };
        self.messages[at].1 = match (message, grantor) {
            (Message::Sent(report, sent), Some(grantor)) => {
                grantor.record_report(&report);
                if grantor.admit(&report, setup.lease_ms, self.now) {
                    Message::Admitted(grantor.term(), sent)
                } else {
                    Message::Reply(reply(grantor.term(), None), sent)
                }
            }
            (Message::Admitted(term, sent), _) if is_confirmed && term == last.term => {
                let grant = Grant { index, lease_ms: setup.lease_ms, time: Time::default() };
                Message::Reply(reply(term, last.has_reader.then_some(grant)), sent)
            }
            (Message::Reply(reply, sent), _) if incarnation == self.sender.incarnation => {
                self.reader.record_reply(sent, &reply);
                Message::Done
            }
            (unchanged, _) => unchanged,
        };
    }
}
