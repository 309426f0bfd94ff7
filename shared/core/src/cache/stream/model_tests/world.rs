//! The state of the model: two nodes, the copies of their batches in the network, and the machine.

use std::hash::{Hash, Hasher};

use crate::cache::command::{Command, CommandResult, Query, QueryResult, Task};
use crate::cache::eviction::Policy;
use crate::cache::executor::{Input, Pace, Proposal, Source, execute};
use crate::cache::machine::{BackingMachine, Batch};
use crate::cache::stream::{
    BatchResult, Outbox, Refusal, SenderId, Ticket, Write, WriteBatch, WriteResult,
};
use crate::cache::testing::{key, multi, through_snapshot};
use crate::limits::tunable_limit::override_limits_from_seed;
use crate::raft::LogPosition;

/// The time after which keys have expired, and request ids are forgotten.
const EXPIRY_MS: u64 = 30_000;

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
    /// Entries that the executor has not produced.
    pub(super) foreign_entries: u8,
}

/// What the requests of a model do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Workload {
    /// Each write appends its own letter to the keys `a` and `b`.
    #[default]
    Appends,
    /// One client writes the key `a`, and sends a request only after the previous one was answered
    /// or abandoned. The value of its request number `n` is the byte `n`.
    OneClient,
    /// Copies of a change with the same request id add 1 to this key, and other changes add 10.
    Retries(&'static str),
    /// Like `OneClient`, with transactions of any kind. The list `jobs` has one element at first.
    Late,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Setup {
    /// Each request with its node, in the order of submission.
    pub(super) requests: Vec<(usize, Vec<Write>)>,
    pub(super) faults: Faults,
    pub(super) workload: Workload,
    /// Whether a proposal is applied entry by entry, with other events in between. The log then has
    /// real indexes, so each copy of a batch is delivered only once to keep the model finite.
    pub(super) is_stepwise: bool,
    pub(super) sets_ttl: bool,
    /// The seed of the tunable limits, or 0 for their normal values.
    pub(super) limits: u64,
}

impl Setup {
    fn is_one_client(&self) -> bool {
        matches!(self.workload, Workload::OneClient | Workload::Late)
    }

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
    /// The leader could not tell whether another copy of the change had been executed.
    Expired,
    Withdrawn,
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// The next request arrives. The flag says whether its node's replica lags.
    Submit(bool),
    Send(usize),
    /// The leader executes this copy. The flag says whether its reply reaches the node.
    Deliver(usize, bool),
    /// The next entry of this proposal is applied.
    Append(usize),
    Withdraw(usize),
    Abandon(usize),
    Elect,
    Restart(usize),
    Restore,
    Expire,
    Renew,
    LogForeignEntry,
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

/// A proposal with entries that are not applied yet.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Pending {
    /// The sender and number of the batch.
    id: (SenderId, u64),
    proposal: Proposal,
    term: u64,
    is_answered: bool,
    /// Whether anything but its own entries has changed the machine since it was computed.
    is_stale: bool,
}

impl Hash for Pending {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.id, self.term, self.is_answered, self.is_stale).hash(state);
        self.proposal.entries.iter().for_each(|entry| entry.commands.hash(state));
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    machine: Machine,
    nodes: [Node; 2],
    network: Vec<WriteBatch>,
    proposals: Vec<Pending>,
    /// Whether the machine has accepted an entry of a stale proposal, or discarded another one.
    pub(super) has_wrong_guard: bool,
    /// The amount by which the log index advances. Without steps it is 0, so that equal states are
    /// recognized.
    index_step: u64,
    pub(super) callers: Vec<Caller>,
    /// The letters that were appended so far, including those lost to expiry or a restore.
    pub(super) history: Vec<u8>,
    /// Whether the list `jobs` existed when a caller last left.
    pub(super) had_job_at_departure: bool,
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
            proposals: Vec::new(),
            has_wrong_guard: false,
            index_step: setup.is_stepwise.into(),
            callers: Vec::new(),
            history: Vec::new(),
            had_job_at_departure: false,
            left: setup.faults,
            term: 1,
            cluster_ms: 0,
            now_ms: 0,
        };
        world.apply(vec![Command::SetPolicy { policy: Policy::Evict, if_none: false }]);
        world.apply(vec![Command::Open]);
        world.run_for_other_client(1, &["set a  px 1000", "set b  px 1000", "set existing 0"]);
        if setup.workload == Workload::Late {
            world.run_for_other_client(3, &["rpush jobs job"]);
        }
        world
    }

    /// Returns whether a key exists, whatever its type.
    pub(super) fn exists(&self, name: &str) -> bool {
        self.machine.0.records.by_key.get(&key(name)).is_some()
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

    /// Returns whether the machine has buffered the first pieces of a stale proposal.
    pub(super) fn has_interrupted_pieces(&self) -> bool {
        self.machine.0.writes.pieces.is_some()
            && self.proposals.iter().any(|it| it.term < self.term)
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
            setup.is_one_client() && matches!(self.callers.last(), Some(Caller::Waits(_)));
        if self.callers.len() < setup.requests.len() && !is_blocked {
            all.push(Action::Submit(false));
            all.extend(
                (setup.is_one_client() && !self.callers.is_empty()).then_some(Action::Submit(true)),
            );
        }
        for (at, node) in self.nodes.iter().enumerate() {
            let may_send = node.sent.is_none() || left.copies > 0;
            all.extend(may_send.then_some(Action::Send(at)));
            all.extend((left.restarts > 0 && node.sent.is_some()).then_some(Action::Restart(at)));
        }
        // A leader has one proposal in flight, but that of an earlier leader may still be appended.
        if self.proposals.iter().all(|pending| pending.term < self.term) {
            let copies = 0..self.network.len();
            all.extend(copies.flat_map(|at| [true, false].map(|it| Action::Deliver(at, it))));
        }
        all.extend((0..self.proposals.len()).map(Action::Append));
        for at in (0..self.callers.len()).filter(|at| matches!(self.callers[*at], Caller::Waits(_)))
        {
            all.extend((left.departures > 0).then_some(Action::Abandon(at)));
            all.extend(
                (left.departures > 0 && !setup.is_one_client()).then_some(Action::Withdraw(at)),
            );
        }
        // A node refuses a change that has expired, so no copy arrives after its id is forgotten.
        let may_expire = !matches!(setup.workload, Workload::Retries(_))
            || self.callers.len() == setup.requests.len();
        let faults = [
            (left.elections, Action::Elect),
            (left.restores, Action::Restore),
            (if may_expire { left.expiries } else { 0 }, Action::Expire),
            (left.foreign_entries, Action::LogForeignEntry),
            (left.renewals, Action::Renew),
        ];
        all.extend(faults.into_iter().filter(|(left, _)| *left > 0).map(|(_, action)| action));
        all
    }

    pub(super) fn step(&mut self, setup: &Setup, action: Action) {
        let _limits = (setup.limits > 0).then(|| override_limits_from_seed(setup.limits));
        match action {
            Action::Submit(lags) => {
                let (node, mut writes) = setup.requests[self.callers.len()].clone();
                for write in &mut writes {
                    if let Write::Change(key, op, seen) = write {
                        *seen = self.machine.0.state_before_change(key, op.request);
                    }
                }
                let known = if lags { 0 } else { self.machine.0.latest_version() };
                self.now_ms += 1;
                self.callers.push(Caller::Waits(self.nodes[node].outbox.submit(
                    0,
                    writes,
                    known,
                    self.now_ms,
                )));
            }
            Action::Send(node) => self.send(node),
            Action::Deliver(copy, is_answered) => self.deliver(setup, copy, is_answered),
            Action::Append(at) => self.append(setup, at),
            Action::Withdraw(request) | Action::Abandon(request) => {
                self.disconnect_caller(setup, request, action == Action::Withdraw(request));
            }
            Action::Elect => {
                (self.term, self.left.elections) = (self.term + 1, self.left.elections - 1);
                self.outdate_proposals();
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
                self.outdate_proposals();
            }
            Action::Expire => {
                self.left.expiries -= 1;
                self.cluster_ms += EXPIRY_MS;
                self.apply(Vec::new());
            }
            Action::Renew => {
                self.left.renewals -= 1;
                self.run_for_other_client(2, &["pexpire a 1000"]);
            }
            Action::LogForeignEntry => {
                self.left.foreign_entries -= 1;
                self.apply(Vec::new());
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
        let id = (batch.sender, batch.number);
        let proposal = self.propose(batch);
        self.proposals.push(Pending {
            id,
            proposal,
            term: self.term,
            is_answered,
            is_stale: false,
        });
        if setup.is_stepwise {
            self.network.remove(copy);
            return;
        }
        while !self.proposals.is_empty() {
            self.append(setup, 0);
        }
    }

    fn append(&mut self, setup: &Setup, at: usize) {
        let mut pending = self.proposals.remove(at);
        let before = self.value("a").unwrap_or_default();
        let results = self.apply(pending.proposal.entries.remove(0).commands);
        if setup.workload == Workload::Appends {
            self.history.extend(self.value("a").into_iter().flatten().skip(before.len()));
        }
        let is_discarded = results == [CommandResult::Applied(None)];
        self.has_wrong_guard |= is_discarded != pending.is_stale;
        if !is_discarded && !pending.proposal.entries.is_empty() {
            if setup.is_stepwise {
                self.machine.0 = through_snapshot(&self.machine.0);
            }
            self.proposals.insert(at, pending);
        } else if let Some(result) = pending.proposal.answers.complete(results).remove(0)
            && pending.is_answered
        {
            self.answer(setup, pending.id, &result);
        }
    }

    fn answer(&mut self, setup: &Setup, id: (SenderId, u64), result: &CommandResult) {
        let node = usize::try_from(id.0.node - 1).unwrap();
        if self.nodes[node].sent.take_if(|sent| *sent == id).is_none() {
            return;
        }
        let CommandResult::Executed(BatchResult::Done { results, .. }) = result else {
            panic!("the current batch of a node got {result:?}")
        };
        let finished = self.nodes[node].outbox.handle_batch_results(results.decode().unwrap());
        for (done, results) in finished {
            let is_expired = results == [WriteResult::Refused(Refusal::Expired)];
            let end = if is_expired { Caller::Expired } else { Caller::Answered };
            self.end_callers(setup, node, |ticket| ticket == done, end);
        }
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
        self.had_job_at_departure = self.exists("jobs");
        self.nodes[node].outbox.abandon(ticket);
        self.callers[request] = if withdraws { Caller::Withdrawn } else { Caller::Gone };
        if setup.is_one_client() {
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

    fn run_for_other_client(&mut self, incarnation: u64, lines: &[&str]) {
        let mut outbox = Node::new(2, incarnation).outbox;
        outbox.submit(0, vec![multi(lines)], 0, 0);
        let batch = WriteBatch { received_ms: self.now_ms, ..outbox.send(0).unwrap() };
        for entry in self.propose(batch).entries {
            self.apply(entry.commands);
        }
    }

    fn propose(&self, batch: WriteBatch) -> Proposal {
        let now_ms = self.cluster_ms;
        let input = Input { term: self.term, now_ms, wall_ms: now_ms, ..Input::default() };
        execute(Source::Held(&self.machine.0), input, &[Task::Write(batch)], Pace::Quick).unwrap()
    }

    fn outdate_proposals(&mut self) {
        for pending in &mut self.proposals {
            pending.is_stale = true;
        }
    }

    fn apply(&mut self, commands: Vec<Command>) -> Vec<CommandResult> {
        self.outdate_proposals();
        let index = (self.machine.0.index() + self.index_step).max(1);
        let at = LogPosition { index, term: self.term, t_ms: self.cluster_ms };
        self.machine.0.apply(at, &Batch { commands, limit: 0 })
    }
}
