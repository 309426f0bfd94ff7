//! The keys as commands see them: an *overlay* of changed records over the applied state.
//!
//! A change updates the overlay, and adds its [effect](super::effect) to a list for the log. Reads
//! use the same handlers, and look at the applied state directly.
//!
//! - This file: looking keys up, and undoing a transaction.
//! - `access`, `collections`: the API for the handlers of Redis commands; `write`: changes of keys.
//! - `room`: the limits of the cache, and eviction; `listing`: all keys, and flushes.
//! - `scripts`: running scripts; `script_host`: the commands that they send.
//! - `late`: writes whose caller has gone; `pops`: provisional pops; `messages`: pub/sub.

mod access;
mod collections;
mod late;
mod listing;
mod messages;
mod overlay;
mod pops;
mod room;
mod script_host;
mod scripts;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::access::REPLIES_MAX;
pub(super) use self::late::Purpose;
use self::overlay::Overlay;
use self::script_host::Running;
pub(crate) use self::scripts::ScriptName;
pub(super) use self::write::Change;
pub(crate) use self::write::Method;
use super::effect::{Cause, Effect};
use super::eviction::Policy;
use super::executor::{Expired, Pace, Source};
use super::machine::BackingMachine;
use super::marks::Mark;
use super::op::{Bytes, Key};
use super::places::Matcher;
use super::records::{Clocks, Record, Sizes, Trace, Traits};
use super::removal::{Removal, covers};
use super::scripts::{Interpreter, Sources};
use super::stream::{Refusal, Rights};
use crate::compat::format::Format;
use crate::node::RaftId;
use crate::resp::reply::Reply;

/// The work that a transaction may do on an event loop, in units of about one lookup.
pub(super) const QUICK_WORK: usize = 8_192;
/// Maximum work of a transaction, which takes about a second.
const WORK_MAX: usize = 4_000_000;
/// Copying this many bytes counts as one unit of work.
const BYTES_PER_WORK: usize = 512;

/// Why a transaction cannot be completed. Its changes are undone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stop {
    Refused(Refusal),
    /// The transaction must wait for the next log entry, and the sweep in between.
    Interrupted,
    /// The transaction needs a thread of its own.
    TooSlow,
}

/// A record with its traits.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) record: Record,
    pub(super) traits: Traits,
}

/// The counters that the effects so far have changed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) version: u64,
    sizes: Sizes,
    mark_bytes: u64,
    /// The approximate size of the effects.
    pub(super) effect_bytes: usize,
    /// The number of keys and elements that clients have changed.
    changes: usize,
    /// The number of changes that have removed elements from a collection.
    drained: usize,
    /// The number of changes that have brought new data.
    additions: usize,
    /// The number of changes that have set a whole value, or pushed onto a list.
    produced: usize,
    /// The number of keys that were created on condition that they were missing, as locks are.
    claims: usize,
    /// The number of pops that were undone.
    returns: usize,
    /// Transactions of connections that have taken elements.
    of_workers: usize,
    /// The ranks of the next candidates for making room.
    next_due: usize,
    next_victim: u64,
}

/// The state before the current transaction.
#[derive(Debug, Default)]
struct Checkpoint {
    totals: Totals,
    work: usize,
    effects: usize,
    removals: usize,
    removed: usize,
    entries: Vec<(Key, Option<Entry>)>,
    marks: Vec<(Key, Mark)>,
    sources: Option<Sources>,
    script_time: Duration,
}

/// Where and when the current request was accepted, for the [rule for late
/// writes](super::stream::late).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Acceptance {
    pub(super) sender: RaftId,
    /// The time by the leader's clock. It is 0 for a late request, so that its values never count
    /// as newer than those of another late request.
    pub(super) at_ms: u64,
}

/// The conditions under which a keyspace is used.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    /// The cluster time.
    pub(super) now: u64,
    /// The Unix time.
    pub(super) wall_ms: u64,
    pub(super) clocks: Clocks,
    /// The limit of the cache in bytes, or 0.
    pub(super) limit: u64,
    /// The limit of the cached values in bytes, or 0 if they have none of their own.
    pub(super) cached_limit: u64,
    /// Whether the nodes have the disk space and the memory for new data.
    pub(super) has_room: bool,
    pub(super) is_read_only: bool,
    pub(super) pace: Pace,
    pub(super) seed: u64,
}

/// The keys of the cache, with the changes that have not been logged yet.
#[derive(Debug)]
pub(crate) struct Keyspace<'a> {
    source: Source<'a>,
    pub(super) setup: Setup,
    policy: Policy,
    declared: Matcher,
    pub(super) format: Format,
    entries: Overlay,
    marks: BTreeMap<Key, Mark>,
    /// The pending removals, including the new ones.
    removals: Vec<Removal>,
    /// The keys that were removed or deleted.
    removed: Vec<(Key, Trace)>,
    /// The whole names of the shortened keys that commands have named.
    names: BTreeMap<Key, Arc<Bytes>>,
    pub(super) effects: Vec<Effect>,
    pub(super) totals: Totals,
    checkpoint: Checkpoint,
    pub(super) work: usize,
    stop: Option<Stop>,
    pub(super) acceptance: Acceptance,
    pub(super) rights: Rights,
    /// The database of the current command, and whether the command may write.
    db: u8,
    is_writing: bool,
    /// What a read depends on: its keys with whether they exist, or all keys.
    pub(super) read_keys: Vec<(Key, bool)>,
    /// The length of `read_keys` before the current command.
    command_start: usize,
    pub(super) lists_keys: bool,
    pub(super) expiry: Expired,
    pub(super) interpreter: Option<&'a dyn Interpreter>,
    /// Whether even the room that is kept for workers was too small for a write.
    pub(super) has_refused_worker: bool,
    /// The sources of scripts, if they have changed.
    sources: Option<Sources>,
    /// The time that all scripts have taken.
    script_time: Duration,
    running: Option<Running>,
}

impl<'a> Keyspace<'a> {
    pub(super) fn new(source: Source<'a>, setup: Setup) -> Self {
        let (totals, policy, declared, format, removals) = source.read(|machine| {
            let totals = Totals {
                version: machine.version,
                sizes: machine.records.sizes,
                mark_bytes: machine.marks.bytes(),
                ..Totals::default()
            };
            let (policy, removals) = (machine.policy, machine.hiding_removals().to_vec());
            let declared = machine.records.evictable.declared.clone();
            (totals, policy.unwrap_or_default(), declared, machine.format, removals)
        });
        Self {
            source,
            setup,
            policy,
            declared,
            format,
            entries: Overlay::new(setup.seed),
            marks: BTreeMap::new(),
            removals,
            removed: Vec::new(),
            names: BTreeMap::new(),
            effects: Vec::new(),
            totals,
            checkpoint: Checkpoint::default(),
            work: 0,
            stop: None,
            acceptance: Acceptance::default(),
            rights: Rights::default(),
            db: 0,
            is_writing: false,
            read_keys: Vec::new(),
            command_start: 0,
            lists_keys: false,
            expiry: Expired::None,
            interpreter: None,
            has_refused_worker: false,
            sources: None,
            script_time: Duration::ZERO,
            running: None,
        }
    }

    /// Returns a key's entry, even if it has expired or is hidden.
    fn stored(&mut self, key: &Key) -> &mut Option<Entry> {
        let source = self.source;
        self.entries.get_or_insert_with(key, || {
            source.read(|machine| {
                let record = machine.records.by_key.get(key)?.clone();
                Some(Entry { record, traits: machine.records.traits(key) })
            })
        })
    }

    /// Returns the entry of a key that exists, for a write.
    pub(super) fn entry(&mut self, key: &Key) -> Option<&Entry> {
        self.work += 1;
        if let Some(running) = self.running.as_mut().filter(|_| !self.is_writing) {
            running.inspected.insert(key.clone());
        }
        self.stored(key).as_ref()?;
        let entry = self.entries.get(key)?;
        let Some(cause) = self.absence(key, &entry.record) else { return self.entries.get(key) };
        if cause == Cause::Hidden || self.is_due(entry) {
            self.remove(key, cause);
        }
        None
    }

    /// Returns the record of a key that exists.
    pub(super) fn record(&mut self, key: &Key) -> Option<&Record> {
        match self.source {
            Source::Held(machine) if self.setup.is_read_only => self.read_record(machine, key),
            Source::Held(_) | Source::Locked(_) => self.entry(key).map(|entry| &entry.record),
        }
    }

    /// Returns the record of a key that exists, and notes what the read depends on.
    fn read_record(&mut self, machine: &'a BackingMachine, key: &Key) -> Option<&'a Record> {
        self.work += 1;
        let record = machine.records.by_key.get(key);
        let absence = record.and_then(|record| self.absence(key, record));
        // A command may look at its key several times.
        if self.read_keys.len() == self.command_start
            || self.read_keys.last().is_some_and(|(last, _)| last != key)
        {
            self.read_keys.push((key.clone(), record.is_some() && absence.is_none()));
        }
        if let (Some(record), Some(Cause::Expired)) = (record, absence) {
            self.expiry = self.expiry.max(self.expiry_of(record));
        }
        record.filter(|_| absence.is_none())
    }

    /// Returns why a record no longer counts, if it does not.
    fn absence(&self, key: &Key, record: &Record) -> Option<Cause> {
        if covers(&self.removals, key.as_str(), &record.value.tags, record.version) {
            return Some(Cause::Hidden);
        }
        (self.time_left(record) == Some(0)).then_some(Cause::Expired)
    }

    /// Returns whether the log already shows that an expired record has expired.
    fn expiry_of(&self, record: &Record) -> Expired {
        let is_logged = self.source.read(|it| it.records.ttl_ms(it.now_ms, record) == Some(0));
        if is_logged { Expired::ByLog } else { Expired::ByClock }
    }

    pub(super) fn time_left(&self, record: &Record) -> Option<u64> {
        Some(self.setup.clocks.expiry_time(record)?.saturating_sub(self.setup.now))
    }

    /// Returns whether a record has expired, and is no longer kept for readers who wait for a load.
    fn is_due(&self, entry: &Entry) -> bool {
        let end = self.setup.clocks.expiry_time(&entry.record);
        end.is_some_and(|end| end.saturating_add(entry.traits.stale_ms) <= self.setup.now)
    }

    /// Counts work that a command is about to do, in elements.
    ///
    /// # Errors
    /// The transaction has stopped, and the command must end.
    pub(crate) fn spend(&mut self, work: usize) -> Result<(), Reply> {
        self.work = self.work.saturating_add(work);
        match (self.setup.pace, self.work - self.checkpoint.work) {
            (Pace::Quick, QUICK_WORK..) => self.stop(Stop::TooSlow),
            (Pace::Slow, WORK_MAX..) => {
                self.abort(format!("it would process more than {WORK_MAX} elements"));
            }
            _ => {}
        }
        if self.stop.is_some() {
            Err(Reply::refusal("the transaction has stopped"))
        } else {
            Ok(())
        }
    }

    /// Counts the work of copying or scanning bytes. See [`Self::spend`].
    pub(crate) fn spend_bytes(&mut self, bytes: usize) -> Result<(), Reply> {
        self.spend(bytes / BYTES_PER_WORK)
    }

    /// Makes the current transaction fail as a whole, whatever its commands do afterwards.
    pub(crate) fn stop(&mut self, stop: Stop) {
        self.stop.get_or_insert(stop);
    }

    /// Refuses the current transaction for this reason.
    pub(crate) fn abort(&mut self, why: String) {
        self.stop(Stop::Refused(Refusal::Aborted(why)));
    }

    /// Runs `work` as one transaction, and makes room for what it adds.
    ///
    /// # Errors
    /// The transaction has stopped, has panicked or does not fit. Nothing was changed.
    pub(super) fn atomically<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> Result<T, Stop> {
        self.begin();
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(self)));
        if self.stop.is_none() && done.is_ok() {
            self.check_limits();
        }
        let stop = match (done, self.stop.take()) {
            (Ok(done), None) => return Ok(done),
            (_, Some(stop)) => stop,
            (Err(_), None) => {
                Stop::Refused(Refusal::Aborted("it has hit a bug in dsync".to_owned()))
            }
        };
        self.undo();
        Err(stop)
    }

    fn begin(&mut self) {
        let checkpoint = &mut self.checkpoint;
        checkpoint.totals = self.totals;
        checkpoint.work = self.work;
        checkpoint.effects = self.effects.len();
        checkpoint.removals = self.removals.len();
        checkpoint.removed = self.removed.len();
        checkpoint.entries.clear();
        checkpoint.marks.clear();
        checkpoint.sources.clone_from(&self.sources);
        checkpoint.script_time = self.script_time;
        // A transaction that has panicked may have left this behind.
        self.running = None;
    }

    /// Undoes all that the current transaction has done so far.
    fn undo(&mut self) {
        let checkpoint = &mut self.checkpoint;
        self.totals = checkpoint.totals;
        self.effects.truncate(checkpoint.effects);
        self.removals.truncate(checkpoint.removals);
        self.removed.truncate(checkpoint.removed);
        for (key, entry) in checkpoint.entries.drain(..).rev() {
            *self.entries.get_or_insert_with(&key, || None) = entry;
        }
        self.marks.extend(checkpoint.marks.drain(..).rev());
        self.sources.clone_from(&checkpoint.sources);
    }

    /// Returns the effects of the current transaction so far.
    fn pending_effects(&self) -> &[Effect] {
        self.effects.get(self.checkpoint.effects..).unwrap_or_default()
    }

    pub(super) fn log(&mut self, effect: Effect, bytes: usize) {
        /// The approximate size of an effect besides its key and its content.
        const OVERHEAD: usize = 40;
        self.totals.effect_bytes += OVERHEAD + bytes;
        self.effects.push(effect);
    }
}
