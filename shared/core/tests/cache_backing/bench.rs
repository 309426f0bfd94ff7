//! A test harness that drives the backing store's machine with a manual clock.

use dsync_core::cache::command::{Command, CommandResult, Query, QueryResult};
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::op::{Action, Bytes, Condition, Op, Value, normalize_tags};
use dsync_core::migrate::cache::{View, WritePayload, Writer};
use dsync_core::raft::LogPosition;

pub(crate) fn name<T: TryFrom<String, Error = dsync_core::Fault>>(text: &str) -> T {
    text.to_owned().try_into().unwrap()
}

pub(crate) fn value(text: &str, tags: &[&str]) -> Value {
    let tags = normalize_tags(tags.iter().map(|tag| name(tag)).collect());
    Value { bytes: Bytes::from(text.as_bytes()), tags }
}

pub(crate) fn set(value: Value, condition: Condition, ttl_ms: Option<u64>) -> Action {
    Action::Set { value, condition, ttl_ms }
}

pub(crate) fn write_command(key: &str, by: Writer, id: u128, action: Action) -> Command {
    let write = WritePayload::Apply(Op { request: id, action });
    Command::Write { key: name(key), by, id, write }
}

#[derive(Debug, Default)]
pub(crate) struct Bench {
    pub(crate) machine: BackingMachine,
    pub(crate) now: u64,
    pub(crate) limit: u64,
    index: u64,
}

impl Bench {
    /// Creates a machine that accepts writes in `epoch`.
    pub(crate) fn with_writable_epoch(epoch: u64) -> Self {
        let mut bench = Self::default();
        let view = View { epoch, ..View::default() };
        assert_eq!(bench.run(Command::Replace { epoch: 0, view }), CommandResult::Is(true));
        assert_eq!(bench.run(Command::TakeOver { epoch, skip: 0 }), CommandResult::Is(true));
        bench
    }

    pub(crate) fn apply(&mut self, commands: Vec<Command>) -> Vec<CommandResult> {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.now };
        self.machine.apply(at, &Batch { commands, limit: self.limit })
    }

    pub(crate) fn run(&mut self, command: Command) -> CommandResult {
        self.apply(vec![command]).pop().unwrap()
    }

    pub(crate) fn run_query(&self, query: &Query) -> QueryResult {
        self.machine.execute_query(self.now, query)
    }

    /// Returns the machine restored from its own snapshot, and checks that both encode to the same
    /// bytes.
    pub(crate) fn restore_from_own_snapshot(&self) -> BackingMachine {
        let bytes = postcard::to_stdvec(&self.machine.take_snapshot()).unwrap();
        let mut machine = BackingMachine::restore(postcard::from_bytes(&bytes).unwrap()).unwrap();
        machine.set_format(self.machine.format());
        let again = postcard::to_stdvec(&machine.take_snapshot()).unwrap();
        assert_eq!(bytes, again, "canonical");
        machine
    }
}
