//! The state of the model: two nodes, the copies of their batches in the network, and the machine.

use std::hash::{Hash, Hasher};

use crate::cache::command::{Command, CommandResult, Query, QueryResult};
use crate::cache::eviction::Policy;
use crate::cache::machine::{BackingMachine, Batch};
use crate::cache::op::Key;
use crate::cache::stream::{BatchResult, Outbox, SenderId, Ticket, Transaction, Write, WriteBatch};
use crate::limits::tunable_limit::override_limits_from_seed;
use crate::raft::LogPosition;
use crate::resp::step::{End, SetReply, Step, When};

const TTL_MS: i64 = 1_000;

pub(super) fn key(name: &str) -> Key {
    Key::parse("key", name).unwrap()
}

fn raft_id(node: usize) -> u64 {
    u64::try_from(node).unwrap() + 1
}

/// How often each fault may still happen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Faults {
    /// Additional copies of batches.
    pub(super) copies: u8,
    pub(super) elections: u8,
    pub(super) restarts: u8,
    pub(super) restores: u8,
    pub(super) departures: u8,
    pub(super) expiries: u8,
    /// `EXPIRE` commands of other clients.
    pub(super) renewals: u8,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Setup {
    /// Each request with its node, in the order of submission.
    pub(super) requests: Vec<(usize, Vec<Write>)>,
    pub(super) faults: Faults,
    /// Whether each request waits until the previous one is answered or abandoned.
    pub(super) is_one_client: bool,
    pub(super) sets_ttl: bool,
    /// The seed of the tunable limits, or 0 for their normal values.
    pub(super) limits: u64,
}

impl Setup {
    /// Returns the letters that a request appends.
    pub(super) fn letters(&self, request: usize) -> impl Iterator<Item = u8> {
        let first: usize = self.requests[..request].iter().map(|(_, writes)| writes.len()).sum();
        (0..).skip(first).take(self.requests[request].1.len())
    }

    pub(super) fn node_of(&self, letter: u8) -> usize {
        let request = (0..self.requests.len()).find(|at| self.letters(*at).any(|it| it == letter));
        self.requests[request.unwrap()].0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Caller {
    Waits(Ticket),
    Answered,
    Withdrawn,
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// The next request arrives. The flag says whether its node's replica lags.
    Submit(bool),
    Send(usize),
    /// The leader executes this copy, which stays in the network. The flag says whether its reply
    /// reaches the node.
    Deliver(usize, bool),
    Withdraw(usize),
    Abandon(usize),
    Elect,
    Restart(usize),
    Restore,
    Expire,
    Renew,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Node {
    outbox: Outbox,
    /// The sender and number of the batch that the node waits for.
    sent: Option<(SenderId, u64)>,
}

impl Node {
    fn new(node: usize, incarnation: u64) -> Self {
        let sender = SenderId { node: raft_id(node), incarnation };
        Self { outbox: Outbox::new(sender), sent: None }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Machine(BackingMachine);

impl Hash for Machine {
    fn hash<H: Hasher>(&self, state: &mut H) {
        postcard::to_stdvec(&self.0.take_snapshot()).unwrap().hash(state);
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    machine: Machine,
    nodes: [Node; 2],
    network: Vec<WriteBatch>,
    pub(super) callers: Vec<Caller>,
    /// The letters that were appended so far, including those lost to expiry or a restore.
    pub(super) history: Vec<u8>,
    left: Faults,
    term: u64,
    cluster_ms: u64,
    /// The clock of all nodes. It advances with each request.
    now_ms: u64,
}

impl World {
    pub(super) fn new(setup: &Setup) -> Self {
        let mut world = Self {
            machine: Machine(BackingMachine::new()),
            nodes: [Node::new(0, 1), Node::new(1, 1)],
            network: Vec::new(),
            callers: Vec::new(),
            history: Vec::new(),
            left: setup.faults,
            term: 1,
            cluster_ms: 0,
            now_ms: 0,
        };
        world.apply(vec![Command::SetPolicy { policy: Policy::Evict, if_none: false }]);
        world.apply(vec![Command::Open]);
        let empty =
            Step::Set([].as_slice().into(), When::Always, End::In(TTL_MS), SetReply::Status);
        world.run_for_other_client(1, vec![(key("a"), empty.clone()), (key("b"), empty)]);
        world
    }

    pub(super) fn value(&self, name: &str) -> Option<Vec<u8>> {
        let QueryResult::Item { item, .. } =
            self.machine.0.execute_query(0, &Query::Get(key(name)))
        else {
            return None;
        };
        Some(item.value?.bytes.as_slice().to_vec())
    }

    pub(super) fn has_value_without_ttl(&self, name: &str) -> bool {
        let found = self.machine.0.execute_query(0, &Query::Get(key(name)));
        matches!(found, QueryResult::Item { item, ttl_ms: None, .. } if item.value.is_some())
    }

    pub(super) fn execution_count(&self, letter: u8) -> usize {
        self.history.iter().map(|it| usize::from(*it == letter)).sum()
    }

    pub(super) fn is_finished(&self, setup: &Setup) -> bool {
        self.callers.len() == setup.requests.len()
            && self.nodes.iter().all(|node| node.outbox.is_empty())
    }

    pub(super) fn actions(&self, setup: &Setup) -> Vec<Action> {
        let mut all = Vec::new();
        let left = self.left;
        let is_blocked =
            setup.is_one_client && matches!(self.callers.last(), Some(Caller::Waits(_)));
        if self.callers.len() < setup.requests.len() && !is_blocked {
            all.push(Action::Submit(false));
            all.extend(
                (setup.is_one_client && !self.callers.is_empty()).then_some(Action::Submit(true)),
            );
        }
        for (at, node) in self.nodes.iter().enumerate() {
            let may_send = node.sent.is_none() || left.copies > 0;
            all.extend(may_send.then_some(Action::Send(at)));
            all.extend((left.restarts > 0 && node.sent.is_some()).then_some(Action::Restart(at)));
        }
        all.extend(
            (0..self.network.len()).flat_map(|at| [true, false].map(|it| Action::Deliver(at, it))),
        );
        for at in (0..self.callers.len()).filter(|at| matches!(self.callers[*at], Caller::Waits(_)))
        {
            all.extend((left.departures > 0).then_some(Action::Abandon(at)));
            all.extend(
                (left.departures > 0 && !setup.is_one_client).then_some(Action::Withdraw(at)),
            );
        }
        let faults = [
            (left.elections, Action::Elect),
            (left.restores, Action::Restore),
            (left.expiries, Action::Expire),
            (left.renewals, Action::Renew),
        ];
        all.extend(faults.into_iter().filter(|(left, _)| *left > 0).map(|(_, action)| action));
        all
    }

    pub(super) fn step(&mut self, setup: &Setup, action: Action) {
        let _limits = (setup.limits > 0).then(|| override_limits_from_seed(setup.limits));
        match action {
            Action::Submit(lags) => {
                let (node, writes) = setup.requests[self.callers.len()].clone();
                let known = if lags { 0 } else { self.machine.0.latest_version() };
                self.now_ms += 1;
                self.callers.push(Caller::Waits(self.nodes[node].outbox.submit(
                    writes,
                    known,
                    self.now_ms,
                )));
            }
            Action::Send(node) => self.send(node),
            Action::Deliver(copy, is_answered) => self.deliver(setup, copy, is_answered),
            Action::Withdraw(request) | Action::Abandon(request) => {
                self.disconnect_caller(setup, request, action == Action::Withdraw(request));
            }
            Action::Elect => {
                (self.term, self.left.elections) = (self.term + 1, self.left.elections - 1);
            }
            Action::Restart(node) => {
                self.left.restarts -= 1;
                self.nodes[node] = Node::new(node, 2);
                self.end_callers(setup, node, |_| true, Caller::Gone);
            }
            Action::Restore => {
                self.left.restores -= 1;
                let backup = Self::new(setup).machine.0.backup(0);
                self.machine.0 = self.machine.0.restore_backup(backup, 0).unwrap();
            }
            Action::Expire => {
                self.left.expiries -= 1;
                self.cluster_ms += 2 * TTL_MS.unsigned_abs();
                self.apply(Vec::new());
            }
            Action::Renew => {
                self.left.renewals -= 1;
                self.run_for_other_client(
                    2,
                    vec![(key("a"), Step::Expire(End::In(TTL_MS), Vec::new()))],
                );
            }
        }
    }

    fn send(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let Some(batch) = node.outbox.send(self.now_ms) else { return };
        self.left.copies -= u8::from(node.sent.replace((batch.sender, batch.number)).is_some());
        if !self.network.contains(&batch) {
            self.network.push(batch);
            self.network
                .sort_by_key(|copy| (copy.sender.node, copy.sender.incarnation, copy.number));
        }
    }

    fn deliver(&mut self, setup: &Setup, copy: usize, is_answered: bool) {
        let batch = WriteBatch { received_ms: self.now_ms, ..self.network[copy].clone() };
        let node = usize::try_from(batch.sender.node - 1).unwrap();
        let id = (batch.sender, batch.number);
        let before = self.value("a").unwrap_or_default();
        let result = self.apply(vec![Command::Batch(batch)]).pop();
        if !setup.is_one_client {
            let appended = self.value("a").unwrap_or_default().split_off(before.len());
            self.history.extend(appended);
        }
        if !is_answered || self.nodes[node].sent.take_if(|sent| *sent == id).is_none() {
            return;
        }
        let outbox = &mut self.nodes[node].outbox;
        let finished = match result {
            Some(CommandResult::Batch(BatchResult::Done { results, .. })) => {
                outbox.handle_batch_results(&results)
            }
            other => panic!("the current batch of a node got {other:?}"),
        };
        let is_finished = |ticket| finished.iter().any(|(done, _)| *done == ticket);
        self.end_callers(setup, node, is_finished, Caller::Answered);
    }

    fn disconnect_caller(&mut self, setup: &Setup, request: usize, withdraws: bool) {
        let (Caller::Waits(ticket), node) = (self.callers[request], setup.requests[request].0)
        else {
            return;
        };
        if withdraws && !self.nodes[node].outbox.withdraw(ticket) {
            return;
        }
        self.left.departures -= 1;
        self.nodes[node].outbox.abandon(ticket);
        self.callers[request] = if withdraws { Caller::Withdrawn } else { Caller::Gone };
        if setup.is_one_client {
            // The rule does not cover copies that are on their way when the caller leaves, so this
            // model loses them, and allows one more copy instead.
            self.network.retain(|copy| copy.sender.node != raft_id(node));
            self.left.copies = 1;
        }
    }

    fn end_callers(
        &mut self,
        setup: &Setup,
        node: usize,
        ends: impl Fn(Ticket) -> bool,
        end: Caller,
    ) {
        for (caller, (at, _)) in self.callers.iter_mut().zip(&setup.requests) {
            if *at == node && matches!(caller, Caller::Waits(ticket) if ends(*ticket)) {
                *caller = end;
            }
        }
    }

    fn run_for_other_client(&mut self, incarnation: u64, steps: Vec<(Key, Step)>) {
        let mut outbox = Node::new(2, incarnation).outbox;
        outbox.submit(vec![Write::Transaction(Transaction::new(steps))], 0, 0);
        let batch = WriteBatch { received_ms: self.now_ms, ..outbox.send(0).unwrap() };
        self.apply(vec![Command::Batch(batch)]);
    }

    /// Applies an entry. Its index is always the same, so that equal states are recognized.
    fn apply(&mut self, commands: Vec<Command>) -> Vec<CommandResult> {
        let at = LogPosition { index: 1, term: self.term, t_ms: self.cluster_ms };
        self.machine.0.apply(at, &Batch { commands, limit: 0 })
    }
}
