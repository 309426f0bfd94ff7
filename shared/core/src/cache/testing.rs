//! A cache for unit tests: a machine, and one node whose batches are answered at once.

use super::command::{Command, CommandResult, Task, WriteId};
use super::eviction::Policy;
use super::executor::{Input, Pace, Proposal, Source, execute};
use super::machine::{BackingMachine, Batch};
use super::op::{Action, Key, Op};
use super::places::Places;
use super::stream::{BatchResult, Outbox, Rights, SenderId, Transaction, Write, WriteResult};
use crate::raft::LogPosition;
use crate::resp::call::Call;
use crate::resp::reply::Reply;

/// The number of batches after which an outbox that is not empty counts as a livelock.
const BATCHES_MAX: usize = 10_000;

pub(crate) fn key(name: &str) -> Key {
    Key::parse("key", name).unwrap()
}

/// Parses a command whose words are separated by spaces.
pub(crate) fn call(line: &str) -> Call {
    Call::new(0, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Returns the transaction of a client with all rights.
pub(crate) fn transaction(lines: &[impl AsRef<str>]) -> Transaction {
    let calls: Vec<_> = lines.iter().map(|line| call(line.as_ref())).collect();
    Transaction { rights: Rights { prefixes: None, may_flush: true }, ..Transaction::new(calls) }
}

pub(crate) fn multi(lines: &[impl AsRef<str>]) -> Write {
    Write::Transaction(transaction(lines))
}

/// Returns a `SET` command with a value of this size.
pub(crate) fn set(name: &str, bytes: usize) -> String {
    format!("set {name} {}", "x".repeat(bytes))
}

/// Returns the machine that a node has after it has loaded a snapshot of `machine`.
pub(crate) fn through_snapshot(machine: &BackingMachine) -> BackingMachine {
    let bytes = postcard::to_stdvec(&machine.take_snapshot()).unwrap();
    BackingMachine::restore(postcard::from_bytes(&bytes).unwrap()).unwrap()
}

#[derive(Debug, Clone)]
pub(crate) struct Cache {
    pub(crate) machine: BackingMachine,
    pub(crate) outbox: Outbox,
    /// The leader's term, clocks and limit.
    pub(crate) input: Input,
}

impl Cache {
    /// Creates an open cache. A limit of 0 means none.
    pub(crate) fn new(policy: Policy, limit: u64) -> Self {
        let outbox = Outbox::new(SenderId { node: 1, incarnation: 1 });
        let input = Input { term: 1, limit, ..Input::default() };
        let mut cache = Self { machine: BackingMachine::new(), outbox, input };
        cache.apply(vec![Command::SetPolicy { policy, if_none: false }, Command::Open]);
        cache
    }

    /// Creates a cache in which every key of database 0 is a cached value.
    pub(crate) fn declared(limit: u64) -> Self {
        let mut cache = Self::new(Policy::Evict, limit);
        cache.declare("0");
        cache
    }

    pub(crate) fn declare(&mut self, places: &str) {
        self.apply(vec![Command::Declare(Places::parse(places).unwrap())]);
        self.sweep();
    }

    /// Runs a Redis command, and returns its reply.
    pub(crate) fn run(&mut self, line: &str) -> Reply {
        let result = self.write(multi(&[line]));
        let WriteResult::Replies(mut replies) = result else { panic!("{line:.40}: {result:?}") };
        replies.remove(0)
    }

    pub(crate) fn write(&mut self, write: Write) -> WriteResult {
        self.request(vec![write]).remove(0)
    }

    /// Runs a pipeline of writes.
    pub(crate) fn request(&mut self, writes: Vec<Write>) -> Vec<WriteResult> {
        self.outbox.submit(0, writes, 0, self.input.now_ms);
        self.send_all()
    }

    /// Runs a pipeline whose caller has left before the `meanwhile` commands ran at another node.
    pub(crate) fn run_late(&mut self, meanwhile: &[&str], writes: Vec<Write>) {
        let (known, accepted_ms) = (self.machine.latest_version(), self.input.now_ms);
        self.wait(10);
        let other_node = Outbox::new(SenderId { node: 2, incarnation: self.machine.index() });
        let own = std::mem::replace(&mut self.outbox, other_node);
        for line in meanwhile {
            self.run(line);
        }
        self.outbox = own;
        self.outbox.submit_late(self.machine.index().into(), writes, known, accepted_ms);
        self.send_all();
    }

    /// Returns a change as a node submits it now.
    pub(crate) fn change(&self, name: &str, request: WriteId, action: Action) -> Write {
        let seen = self.machine.state_before_change(&key(name), request);
        Write::Change(key(name), Op { request, action }, seen)
    }

    /// Sets `count` keys, whose names are the prefix and a number.
    pub(crate) fn fill(&mut self, prefix: &str, count: usize) {
        self.request((0..count).map(|n| multi(&[set(&format!("{prefix}{n}"), 1)])).collect());
    }

    /// Returns the length of a string, without logging an entry.
    pub(crate) fn length(&self, name: &str) -> Option<usize> {
        let value = self.machine.held(self.input.now_ms, &key(name)).value?;
        Some(value.bytes.as_slice().len())
    }

    /// Advances the clocks. The machine learns of it with the next entry.
    pub(crate) fn wait(&mut self, ms: u64) {
        self.input.now_ms += ms;
        self.input.wall_ms += ms;
    }

    /// Sends batches until the outbox is empty, and returns the results of the last request.
    pub(crate) fn send_all(&mut self) -> Vec<WriteResult> {
        let mut last = Vec::new();
        for _ in 0..BATCHES_MAX {
            let Some(mut batch) = self.outbox.send(self.input.now_ms) else { return last };
            batch.received_ms = self.input.now_ms;
            let result = self.execute(Task::Write(batch));
            let CommandResult::Executed(BatchResult::Done { results, .. }) = result else {
                panic!("{result:?}")
            };
            let mut finished = self.outbox.handle_batch_results(results.decode().unwrap());
            last = finished.pop().map_or(last, |(_, results)| results);
        }
        panic!("the writes make no progress")
    }

    pub(crate) fn execute(&mut self, task: Task) -> CommandResult {
        let proposal = self.propose(&[task]);
        self.commit(proposal).remove(0).unwrap()
    }

    /// Runs the executor in both of the leader's ways, and checks that they agree.
    pub(crate) fn propose(&self, tasks: &[Task]) -> Proposal {
        // Random numbers are consecutive from the seed on, and flushes use them as ids.
        let input = Input { seed: self.machine.index() << 32, ..self.input };
        let lock = |look: &mut dyn FnMut(&BackingMachine)| look(&self.machine);
        let slow = execute(Source::Locked(&lock), input, tasks, Pace::Slow).unwrap();
        let quick = execute(Source::Held(&self.machine), input, tasks, Pace::Quick);
        assert!(quick.ok().is_none_or(|quick| quick == slow), "the pace changes the proposal");
        slow
    }

    pub(crate) fn commit(&mut self, proposal: Proposal) -> Vec<Option<CommandResult>> {
        let mut results = Vec::new();
        for entry in proposal.entries {
            results = self.apply(entry.commands);
        }
        proposal.answers.complete(results)
    }

    /// Applies a log entry.
    pub(crate) fn apply(&mut self, commands: Vec<Command>) -> Vec<CommandResult> {
        let Input { term, now_ms, limit, .. } = self.input;
        let at = LogPosition { index: self.machine.index() + 1, term, t_ms: now_ms };
        self.machine.apply(at, &Batch { commands, limit })
    }

    /// Applies empty entries until the machine has nothing left to remove.
    pub(crate) fn sweep(&mut self) {
        while self.machine.next_deadline().is_some_and(|due| due <= self.input.now_ms) {
            self.apply(Vec::new());
        }
    }
}
