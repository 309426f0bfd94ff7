//! The backing store in the nodes themselves (`STORE=raft`): applies batches and returns answers.
//!
//! # Consistency
//! Deterministic: nodes that apply the same log have the same state, byte by byte. It behaves like
//! the scripts of [`redis`](super::redis), except for the differences described there.

use serde::{Deserialize, Serialize};

use super::backing::{WriteDecision, WriteFence};
use super::command::{
    Command, CommandResult, Query, QueryResult, Size, WriteId, WritePayload, Writer,
};
use super::item::{Expiry, Item, Operation as _};
use super::line_events::Change;
use super::op::{Key, Op, Outcome, Value};
use super::records::{Record, Records};
use super::view::{View, partition_of};
use crate::format::Format;
use crate::lock::LogPosition;
use crate::name::Name;
use crate::tunable_limit::TunableLimit;
use crate::unique_numbers::Origin;

/// Maximum number of expired keys, and of deleted keys, that one log entry removes.
pub static SWEEP_MAX: TunableLimit = TunableLimit::new("cache: sweep", 1, 256);

/// One log entry of the backing store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Batch {
    /// Commands, in the order of execution.
    pub commands: Vec<Command>,
    /// Size limit in bytes, from the settings of the leader; 0: none.
    pub limit: u64,
}

/// The view, the fences and all keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BackingMachine {
    pub(super) view: View,
    pub(super) gate: WriteFence<u16, Name>,
    pub(super) records: Records,
    pub(super) limit: u64,
    pub(super) now_ms: u64,
    pub(super) index: u64,
    /// The active format.
    pub(super) format: Format,
}

impl BackingMachine {
    /// An empty store that accepts no writes, with the rules of the latest format.
    pub fn new() -> Self {
        Self::default()
    }

    /// The active format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Activates a format.
    pub fn set_format(&mut self, format: Format) {
        self.format = format;
    }

    /// Continues the versions above the base of the origin. Repeating this changes nothing.
    pub fn begin(&mut self, origin: Origin) {
        self.gate.took(origin.base);
    }

    /// Number of keys at the time of the last entry.
    pub fn keys(&self) -> u64 {
        self.records.count(self.now_ms)
    }

    /// Size of all keys, as counted for the limit.
    pub fn used(&self) -> u64 {
        self.records.bytes()
    }

    /// Size limit in bytes; 0: none.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Time of the last entry.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Index of the last entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The current view.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// The epoch in which writes are accepted; 0: none.
    pub fn serving(&self) -> u64 {
        self.gate.serving()
    }

    /// When an empty log entry would remove something. Rounded to seconds, because many keys may
    /// expire one after the other.
    pub fn next_deadline(&self) -> Option<u64> {
        Some(self.records.next_due()?.div_ceil(1_000).saturating_mul(1_000))
    }

    /// Applies a log entry, with one answer per command, in order. Time never goes back, even if
    /// `at` does.
    pub fn apply(&mut self, at: LogPosition, batch: &Batch) -> Vec<CommandResult> {
        self.now_ms = self.now_ms.max(at.t_ms);
        self.index = at.index;
        self.limit = batch.limit;
        self.records.sweep(self.now_ms, SWEEP_MAX.get());
        batch.commands.iter().map(|command| self.execute_command(command)).collect()
    }

    /// Executes a query at this cluster time or later.
    pub fn look(&self, now: u64, query: &Query) -> QueryResult {
        let mut left = query.clone();
        loop {
            match self.look_at_some(now, &left) {
                Ok(found) => return found,
                Err(rest) => left = rest,
            }
        }
    }

    /// The same, but for no longer than others can wait.
    ///
    /// # Errors
    /// What to ask next: nothing was found yet, for many keys are there whose time is over.
    pub fn look_at_some(&self, now: u64, query: &Query) -> Result<QueryResult, Query> {
        let now = now.max(self.now_ms);
        Ok(match query {
            Query::Get(key) => {
                let (item, ttl_ms) = self.item(now, key);
                QueryResult::Item { item, ttl_ms, versions: self.gate.versions() }
            }
            Query::Keys { of, after, limit } => {
                let page = self.records.page(now, of, after.as_ref(), *limit);
                let rest = |last| Query::Keys { of: of.clone(), after: Some(last), limit: *limit };
                let (keys, more) = page.map_err(rest)?;
                QueryResult::Keys { keys, more }
            }
            Query::Size => QueryResult::Size(Size {
                keys: self.records.count(now),
                bytes: self.records.bytes(),
                limit: self.limit,
            }),
        })
    }

    fn item(&self, now: u64, key: &Key) -> (Item<Value>, Option<u64>) {
        let known = self.records.known(now, self.gate.versions(), key);
        let ttl_ms = self.records.get(now, key).and_then(|record| record.ttl_ms(now));
        (known.item, ttl_ms)
    }

    fn execute_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Write { key, by, id, write } => self.write(key, by, *id, write),
            Command::Fence { partition, node, session, skip } => {
                CommandResult::Is(self.gate.fence(partition, node, *session, *skip))
            }
            Command::Replace { epoch, view } => {
                let is_next = self.view.epoch == *epoch && view.epoch > *epoch;
                if is_next {
                    self.view = view.clone();
                }
                CommandResult::Is(is_next)
            }
            Command::TakeOver { epoch, skip } => {
                CommandResult::Is(*epoch == self.view.epoch && self.gate.take_over(*epoch, *skip))
            }
        }
    }

    fn write(
        &mut self,
        key: &Key,
        by: &Writer,
        id: WriteId,
        write: &WritePayload,
    ) -> CommandResult {
        let now = self.now_ms;
        self.records.drop_if_over(now, key);
        let known = self.records.known(now, self.gate.versions(), key);
        let change = change(write);
        let decision = self.gate.decide_write((&partition_of(key), by), &known, &id, &change);
        let outcome = match decision {
            WriteDecision::Fenced => return CommandResult::Fenced,
            WriteDecision::Repeated(outcome) => outcome,
            WriteDecision::Take { changed, outcome } => {
                // A write that changed nothing may be executed again, but the previous one may not.
                if let Some(item) = changed {
                    let until = self.until(key, &change);
                    if let Err(full) = self.change(key, item, until, (id, outcome)) {
                        return full;
                    }
                }
                outcome
            }
        };
        let (item, ttl_ms) = self.item(now, key);
        CommandResult::Written { item, outcome, ttl_ms }
    }

    /// When the key expires after this change.
    fn until(&self, key: &Key, change: &Change<Value, Op>) -> Option<u64> {
        let Change::Apply(op) = change else { return None };
        match op.expiry() {
            Expiry::Never => None,
            Expiry::After(ms) => Some(self.now_ms.saturating_add(ms.max(1))),
            Expiry::Kept => self.records.get(self.now_ms, key).and_then(|record| record.until),
        }
    }

    /// Sets the item of a key, if there is space.
    fn change(
        &mut self,
        key: &Key,
        item: Item<Value>,
        until: Option<u64>,
        last: (WriteId, Option<Outcome>),
    ) -> Result<(), CommandResult> {
        let version = item.version;
        match item.value {
            None => {
                self.records.remove(key);
                self.records.remember(self.now_ms, key, last);
            }
            Some(value) => {
                let record = Record { value, version, until, last };
                let before =
                    self.records.get(self.now_ms, key).map_or(0, |record| record.size(key));
                let grows = record.size(key).saturating_sub(before);
                let most = if self.limit == 0 { u64::MAX } else { self.limit };
                let fits = |used: u64| grows == 0 || used.saturating_add(grows) <= most;
                // Expired keys do not count, even if the entry does not remove all of them. Since
                // format 2.
                while self.format > Format::FIRST
                    && !fits(self.records.bytes())
                    && self.records.next_due().is_some_and(|due| due <= self.now_ms)
                {
                    self.records.sweep(self.now_ms, 1);
                }
                let used = self.records.bytes();
                if !fits(used) {
                    return Err(CommandResult::Full { used, limit: self.limit });
                }
                self.records.put(key.clone(), record);
            }
        }
        self.gate.took(version);
        Ok(())
    }
}

fn change(write: &WritePayload) -> Change<Value, Op> {
    match write {
        WritePayload::Apply(op) => Change::Apply(op.clone()),
        WritePayload::Put { value, version } => {
            Change::Put(Item { version: *version, value: Some(value.clone()) })
        }
    }
}
