//! The cache's state machine: applies the [effects](super::effect) of writes and a few other
//! commands, and answers queries.
//!
//! # Consistency
//! Deterministic: nodes that apply the same log have the same state, byte by byte. All keys share one
//! version counter, so a key that is deleted and created again never gets an old version.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::backlogs::Backlogs;
use super::command::{Command, CommandResult, Query, QueryResult, Selector, Size};
use super::early_evictions::EarlyEvictions;
use super::elements::{Contents, Page};
use super::eviction::{Policy, Usage};
use super::import::Progress;
use super::item::{Held, Item};
use super::largest::LargeKeys;
use super::marks::{Invalidations, Marks};
use super::op::{Key, Value};
use super::places::{Matcher, Places};
use super::pops::Pop;
use super::records::Records;
use super::removal::Removal;
use super::scripts::Sources;
use super::stream::REPLY_BYTES;
use super::transient::Transient;
use crate::collections::tree::Tree;
use crate::compat::format::Format;
use crate::limits::tunable_limit::TunableLimit;
use crate::migrate::Replay;
use crate::migrate::cache::Directory;
use crate::problem::{PROBE_NAME, is_probe_name};
use crate::protocol::unique_numbers::Origin;
use crate::raft::LogPosition;
use crate::raft::downtime::WallOffset;
use crate::resp::pubsub::Message;

mod downtime;
mod effects;
mod hidden;
mod import;
mod replica;
mod streams;

pub(super) use self::streams::LastBatch;
pub(crate) use self::streams::{Streams, Writes};

/// Maximum number of expired keys, and of deleted keys, that an entry without writes removes.
pub static SWEEP_MAX: TunableLimit = TunableLimit::new("cache: sweep", 1, 256);

/// Number of keys that each entry classifies after the declared places have changed.
static CLASSIFIED_MAX: TunableLimit = TunableLimit::new("cache: classified keys", 1, 4_096);

/// How far the store's wall clock may drift from the leader's before it is corrected.
const CLOCK_TOLERANCE_MS: u64 = 10;

/// One log entry of the store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Batch {
    /// Commands, in the order of execution.
    pub commands: Vec<Command>,
    /// The size limit in bytes from the leader's settings, or 0 if there is none.
    pub limit: u64,
}

/// All keys, with their fences and loads.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BackingMachine {
    pub(crate) directory: Directory,
    /// The version of the last change, which is also the version of every absent key.
    pub(crate) version: u64,
    pub(crate) records: Records,
    pub(crate) marks: Marks,
    pub(crate) invalidations: Invalidations,
    /// The pending removals, sorted by id.
    pub(crate) removals: Vec<Removal>,
    pub(crate) streams: Streams,
    pub(super) writes: Writes,
    pub(super) import: Progress,
    pub(super) scripts: Sources,
    /// The eviction policy. `None` until the cluster has an origin, which shows whether the cluster
    /// is new.
    pub(crate) policy: Option<Policy>,
    /// The places that the operator has declared by a command. Since format 8.
    pub(super) places: Option<Places>,
    /// The places in this node's settings, which apply while a command has declared none.
    pub(super) configured_places: Transient<Places>,
    /// The provisional pops by id, which is also the order of their deadlines. Since format 8.
    pub(super) pops: Tree<u64, Pop>,
    /// Number of keys that were evicted so far.
    pub(crate) evicted: u64,
    pub(crate) limit: u64,
    pub(crate) now_ms: u64,
    /// The offset by which outages are measured. Since format 7.
    pub(super) wall_offset: Option<WallOffset>,
    pub(crate) index: u64,
    /// The active format.
    pub(crate) format: Format,
    /// The messages that the last entry has published.
    pub(super) messages: Transient<Vec<Message>>,
    pub(super) early_evictions: Transient<EarlyEvictions>,
    pub(super) backlogs: Transient<Backlogs>,
    pub(super) large_keys: Transient<LargeKeys>,
}

impl BackingMachine {
    /// Creates an empty store that accepts no writes, with the rules of the latest format.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the active format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Activates a format.
    pub fn set_format(&mut self, format: Format) {
        self.format = format;
    }

    /// Raises the version counter to the origin's base, and makes `Evict` the default policy of a
    /// new cluster. Repeating this changes nothing.
    pub fn apply_origin(&mut self, origin: Origin) {
        self.record_version(origin.base);
        let is_new = origin.cluster.format().has(Replay::Eviction);
        self.policy.get_or_insert(if is_new { Policy::Evict } else { Policy::Legacy });
    }

    /// Returns the places in which every key is a cached value.
    pub fn declared_places(&self) -> &Places {
        self.places.as_ref().filter(|it| !it.is_empty()).unwrap_or(&self.configured_places.0)
    }

    /// Sets the places that apply while a command has declared none.
    pub fn configure_places(&mut self, places: Places) {
        self.configured_places.0 = places;
        self.apply_declared_places();
    }

    fn apply_declared_places(&mut self) {
        self.records.declare(Matcher::new(self.declared_places()));
        self.records.classify(CLASSIFIED_MAX.get());
    }

    /// Returns the number of keys as of the last entry. Excludes the doctor's probe keys, which
    /// listings do not show either.
    pub fn keys(&self) -> u64 {
        let probes = self.probe_keys().filter(|key| self.records.get(self.now_ms, key).is_some());
        self.records.count(self.now_ms).saturating_sub(u64::try_from(probes.count()).unwrap_or(0))
    }

    /// Returns the doctor's probe keys, including expired ones.
    pub(super) fn probe_keys(&self) -> impl Iterator<Item = &Key> {
        let all = self.records.by_key.keys_from(Bound::Included(PROBE_NAME));
        all.take_while(|key| key.as_str().starts_with(PROBE_NAME))
            .filter(|key| is_probe_name(key.as_str()))
    }

    /// Returns the size of all keys, as counted for the limit.
    pub fn used_bytes(&self) -> u64 {
        if self.is_legacy() { self.records.sizes.bytes } else { self.memory_bytes() }
    }

    /// Returns the memory used by the ids of recent requests, which the limit does not count.
    pub fn request_id_bytes(&self) -> u64 {
        self.writes.remembered.bytes()
    }

    /// Returns the memory used by the sources of scripts, which the limit does not count.
    pub fn script_bytes(&self) -> u64 {
        self.scripts.bytes()
    }

    /// Returns the approximate size of a snapshot.
    pub fn estimated_snapshot_size(&self) -> u64 {
        self.records.sizes.bytes
            + self.marks.bytes()
            + self.request_id_bytes()
            + self.script_bytes()
    }

    /// Returns the memory used by all keys, fences and loads, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.records.sizes.cost + self.marks.bytes()
    }

    pub(crate) fn pinned_bytes(&self) -> u64 {
        self.records.sizes.pinned + self.marks.bytes()
    }

    pub(crate) fn is_legacy(&self) -> bool {
        self.policy.unwrap_or_default() == Policy::Legacy
    }

    /// Returns the size limit in bytes, or 0 if there is none.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns the cluster time of the last applied entry.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Returns the index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns what the log's directory has left, until the store is opened.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Returns whether the store accepts reads and writes.
    pub fn is_open(&self) -> bool {
        self.streams.is_open
    }

    /// Returns whether the store has never served a client.
    pub fn is_new(&self) -> bool {
        self.streams.leases.is_none() && self.directory.view.epoch == 0
    }

    /// Returns the version of the last change.
    pub fn latest_version(&self) -> u64 {
        self.version
    }

    /// Records that a key or a load has this version.
    pub(crate) fn record_version(&mut self, version: u64) {
        self.version = self.version.max(version);
    }

    pub(crate) fn skip_versions(&mut self, count: u64) {
        self.version = self.version.saturating_add(count);
    }

    /// Keeps every load that has begun so far from storing its value.
    pub(crate) fn cancel_all_loads(&mut self) {
        self.invalidations.invalidate_tickets_up_to(self.version);
    }

    /// Makes the store accept reads and writes. If write-back has lost changes, their versions are
    /// not used again, and no load overwrites what they outdated.
    fn open(&mut self) {
        let lost = std::mem::take(&mut self.directory).unstored_versions();
        if lost > 0 {
            self.skip_versions(lost);
            self.cancel_all_loads();
        }
        self.set_open(true);
    }

    /// Returns a `SetClock` command if a key has an absolute expiry time, and the store's clock has
    /// drifted from Unix time `wall_ms` at cluster time `now`. Cluster time stops while there is no
    /// leader, but absolute expiry times must not move.
    pub fn clock_correction(&self, now: u64, wall_ms: u64) -> Option<Command> {
        let clock = self.corrected_clock(now, wall_ms);
        (clock != self.records.clock && self.records.has_absolute_expiries())
            .then_some(Command::SetClock(clock))
    }

    /// Returns the Unix time at cluster time `now` that the next entry will log, given the leader's
    /// wall clock.
    pub fn unix_ms(&self, now: u64, wall_ms: u64) -> u64 {
        now.saturating_add(self.corrected_clock(now, wall_ms))
    }

    /// Returns the offset of Unix time from cluster time that the store should have.
    pub(super) fn corrected_clock(&self, now: u64, wall_ms: u64) -> u64 {
        let ahead = wall_ms.saturating_sub(now);
        let is_off = ahead.abs_diff(self.records.clock) > CLOCK_TOLERANCE_MS;
        if is_off { ahead } else { self.records.clock }
    }

    /// Returns the time at which an empty log entry would remove something. Expiry times are
    /// rounded up to seconds, because many keys may expire in quick succession.
    pub fn next_deadline(&self) -> Option<u64> {
        if !self.hiding_removals().is_empty() || self.records.is_classifying() {
            return Some(self.now_ms);
        }
        let due = self.records.next_due().into_iter().chain(self.writes.remembered.next_due());
        Some(due.chain(self.next_pop_deadline()).min()?.div_ceil(1_000).saturating_mul(1_000))
    }

    /// Applies a log entry, with one answer per command, in order. Time never goes back, even if
    /// `at` does.
    pub fn apply(&mut self, at: LogPosition, batch: &Batch) -> Vec<CommandResult> {
        let (guard, before_ms) = (self.guard(at.term), self.now_ms);
        self.now_ms = self.now_ms.max(at.t_ms);
        self.index = at.index;
        self.limit = batch.limit;
        self.records.touched.clear();
        self.records.dropped.0.clear();
        self.messages.0.clear();
        let mut results = Vec::with_capacity(batch.commands.len());
        let mut commands = batch.commands.as_slice();
        // The effects come before the sweep, so that the executor need not predict it.
        if let [Command::Effects(piece), rest @ ..] = commands {
            results
                .push(CommandResult::Applied(self.apply_piece(guard, piece).then_some(at.index)));
            commands = rest;
        } else {
            self.writes.pieces = None;
        }
        if self.writes.pieces.is_none() {
            self.sweep_expired();
            self.continue_removals();
            self.records.classify(CLASSIFIED_MAX.get());
        } else {
            // The buffered effects may renew a key, so reads must not yet see it expire.
            self.now_ms = before_ms;
        }
        results.extend(commands.iter().map(|command| self.execute_command(at.term, command)));
        if self.records.evictable.is_by_pins && self.is_open() && self.format.has(Replay::OneCache)
        {
            self.apply_declared_places();
        }
        if !self.format.has(Replay::CountExpiredKeys) {
            // Snapshots in older formats omit this counter, so keeping it would make replicas
            // diverge.
            self.records.expired = 0;
        }
        results
    }

    /// The sweep grows with the entry's writes, so that it keeps up with keys that expire quickly.
    fn sweep_expired(&mut self) {
        let mut left = SWEEP_MAX.get() + 2 * self.records.touched.count();
        self.records.sweep(self.now_ms, left);
        while left > 0 && self.marks.sweep_one(self.now_ms) {
            left -= 1;
        }
        self.writes.forget_old(self.now_ms);
    }

    /// Executes a query at this cluster time or later.
    pub fn execute_query(&self, now: u64, query: &Query) -> QueryResult {
        let mut left = query.clone();
        loop {
            match self.execute_query_bounded(now, &left) {
                Ok(found) => return found,
                Err(rest) => left = rest,
            }
        }
    }

    /// Like `execute_query`, but does a bounded amount of work, so that other requests are not delayed.
    ///
    /// # Errors
    /// Returns the query to continue with if this call skipped many expired keys and found nothing
    /// yet.
    pub fn execute_query_bounded(&self, now: u64, query: &Query) -> Result<QueryResult, Query> {
        let now = now.max(self.now_ms);
        Ok(match query {
            Query::Get(key) => {
                let (item, ttl_ms) = self.item_with_ttl(now, key);
                QueryResult::Item { item, ttl_ms, versions: self.version }
            }
            Query::Keys { of, after, limit } => {
                let rest = |last| Query::Keys { of: of.clone(), after: Some(last), limit: *limit };
                self.list_keys_page(now, of, after.as_ref(), *limit).map_err(rest)?
            }
            Query::Elements { key, cursor } => {
                let found = self.visible_record(now, key).map(|it| it.collection.as_deref());
                QueryResult::Elements(match found {
                    None => Contents::Missing,
                    Some(None) => Contents::String,
                    Some(Some(collection)) => Contents::Collection(Page::of(collection, *cursor)),
                })
            }
            Query::Size => QueryResult::Size(self.size(now)),
            Query::Usage => QueryResult::Usage(self.usage(now)),
            Query::Sample(runs) => QueryResult::Sample(self.records.sample(runs)),
            Query::Loading(key) => QueryResult::Loading {
                holder: self.marks.get(now, key).load.map(|load| load.holder),
                expired: self.expired_item(now, key),
            },
            Query::Items(keys) => QueryResult::Items(self.items(now, keys)),
            Query::Removal(id) => {
                let (deleted, is_finished) = self.removal_progress(*id);
                QueryResult::Removal(deleted, is_finished)
            }
        })
    }

    /// Returns the items of as many leading `keys` as fit into a reply.
    fn items(&self, now: u64, keys: &[Key]) -> Vec<Held> {
        let mut bytes = 0;
        let fits = |held: &Held| {
            bytes += held.size();
            bytes <= REPLY_BYTES
        };
        keys.iter().map(|key| self.held(now, key)).take_while(fits).collect()
    }

    /// Returns the value that is kept after it has expired, and for how long it has been expired.
    fn expired_item(&self, now: u64, key: &Key) -> Option<(Item<Value>, u64)> {
        let record = self.records.get_stale(now, key).filter(|it| !self.is_hidden(key, it))?;
        let item = Item { version: record.version, value: Some(record.value.clone()) };
        Some((item, now.saturating_sub(self.records.expiry_time(record).unwrap_or(now))))
    }

    fn list_keys_page(
        &self,
        now: u64,
        of: &Selector,
        after: Option<&Key>,
        limit: u32,
    ) -> Result<QueryResult, Key> {
        let records = self.records.matching(of, after);
        let hiding = self.hiding_removals();
        let (keys, more) = self.records.page(now, records, hiding, limit)?;
        Ok(QueryResult::Keys { keys, more })
    }

    fn size(&self, now: u64) -> Size {
        Size { keys: self.records.count(now), bytes: self.used_bytes(), limit: self.limit }
    }

    /// Returns the store's usage at cluster time `now`.
    pub fn usage(&self, now: u64) -> Usage {
        let Records { sizes, evictable, .. } = &self.records;
        Usage {
            policy: self.policy.unwrap_or_default(),
            size: self.size(now),
            counted_bytes: self.memory_bytes(),
            mark_bytes: self.marks.bytes(),
            unused: 0,
            data_bytes: sizes.cost.saturating_sub(sizes.evictable),
            undeclared_databases: !evictable.declared.databases,
            evictable: evictable.count(),
            evicted: self.evicted,
        }
    }

    pub(crate) fn item_with_ttl(&self, now: u64, key: &Key) -> (Item<Value>, Option<u64>) {
        let Some(record) = self.visible_record(now, key) else {
            return (Item { version: self.version, value: None }, None);
        };
        (
            Item { version: record.version, value: Some(record.value.clone()) },
            self.records.ttl_ms(now, record),
        )
    }

    fn execute_command(&mut self, term: u64, command: &Command) -> CommandResult {
        match command {
            Command::Write { key, by, id, write } => self.replay_write(key, by, *id, write),
            Command::Fence { partition, node, session, skip } => {
                self.replay_fence(*partition, node, *session, *skip)
            }
            Command::Replace { epoch, view } => self.replay_view(*epoch, view),
            Command::TakeOver { epoch, skip } => self.replay_takeover(*epoch, *skip),
            Command::Evict { by, keys } => self.replay_eviction(by, keys),
            Command::Open => {
                if !self.import.is_running() {
                    self.open();
                }
                CommandResult::Is(self.is_open())
            }
            Command::Effects(_) => CommandResult::Applied(None),
            Command::Import(step) => self.execute_import(step),
            Command::SetPolicy { policy, if_none } => {
                let is_set = !if_none || self.policy.is_none();
                if is_set {
                    self.policy = Some(*policy);
                }
                CommandResult::Is(is_set)
            }
            Command::Declare(places) => {
                (self.policy, self.places) = (Some(Policy::Evict), Some(places.clone()));
                self.apply_declared_places();
                CommandResult::Is(true)
            }
            Command::Claim { key, id, lease_ms } => self.replay_claim(key, *id, *lease_ms),
            Command::RenewLoad { key, ticket, lease_ms } => {
                CommandResult::Is(self.replay_renewal(key, *ticket, *lease_ms))
            }
            Command::Invalidating(of) => {
                self.invalidations.record(self.version, of);
                CommandResult::Is(true)
            }
            Command::ClearFence(key) => self.replay_clear_fence(key),
            Command::BeginRemoval { id, by, scope } => self.replay_removal(*id, by, scope),
            Command::EndRemoval(id) => {
                // Only the directory ended its removals by a command.
                if !self.is_open() {
                    self.end_removal(*id);
                }
                CommandResult::Is(true)
            }
            Command::SetClock(ahead) => {
                self.records.clock = *ahead;
                CommandResult::Is(true)
            }
            Command::Batch(batch) => CommandResult::Batch(self.replay_batch(term, batch)),
            Command::RecordLease { holder, lease_ms } => {
                let lengths = self.streams.leases.as_mut();
                CommandResult::Is(lengths.map(|it| it.record(*holder, *lease_ms)).is_some())
            }
        }
    }
}
