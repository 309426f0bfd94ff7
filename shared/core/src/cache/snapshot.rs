//! Snapshots of the store in canonical form: equal states give equal bytes.

use std::fmt;
use std::sync::Arc;

use serde::de::{self, SeqAccess, Visitor};
use serde::ser::{self, SerializeTuple as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::collection::Collection;
use super::eviction::Policy;
use super::import::Progress;
use super::machine::{BackingMachine, Batch, Streams, Writes};
use super::marks::{Invalidations, Mark, Marks};
use super::op::Key;
use super::places::{Matcher, Places};
use super::pops::Pop;
use super::records::{Order, RecordMap, Records, Stored, Tombstone, Traits};
use super::removal::Removal;
use super::scripts::Sources;
use super::transient::Transient;
use crate::collections::tree::Tree;
use crate::compat::format::{Format, Rule};
use crate::compat::record::Appendix;
use crate::migrate::Replay;
use crate::migrate::cache::Directory;
use crate::protocol::fault::{Code, Fault};
use crate::protocol::unique_numbers::Restore;
use crate::raft::downtime::{WallOffset, time_between};
use crate::raft::{LogPosition, timestamp_shifter};

/// The latest snapshot version. It adds the declared places and the provisional pops.
pub const SNAPSHOT_VERSION: u32 = 7;
/// The first snapshot version with the progress of an [import](super::import), and what the
/// [executor](super::executor) needs.
const EXECUTOR_VERSION: u32 = 6;
/// The first snapshot version with the state of [ordered writes](super::stream).
const STREAMS_VERSION: u32 = 5;
/// The first snapshot version with pending removals, the clock offset, the count of expired keys,
/// and the optional fields of key records.
const APPENDIX_VERSION: u32 = 4;
/// The first snapshot version with a [`Tail`]. Version 2 is unused: format 1 nodes read that number
/// from a format 2 snapshot, and therefore refuse it.
const TAIL_VERSION: u32 = 3;
const FIRST_VERSION: u32 = 1;
/// The gap that a restore adds to the version counter if the clock gives no higher floor, so that
/// versions assigned after the backup are never reused.
pub const RESTORE_GAP: u64 = 1_000_000_000;
/// Upper bound for the counters in a snapshot. No cluster reaches larger values, and they would
/// leave too little room before overflow.
const COUNTED_MAX: u64 = u64::MAX / 2;

/// A frozen copy of the state. It shares its data with the machine, so it is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    head: Head,
    tail: Option<Tail>,
    end: End,
    streams: Option<Streams>,
    execution: Execution,
    latest: Latest,
}

/// The fields that format 8 adds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Latest {
    places: Option<Places>,
    pops: Tree<u64, Pop>,
}

/// The fields that format 7 adds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Execution {
    import: Progress,
    skipped: u64,
    wall_offset: Option<WallOffset>,
    writes: Writes,
    scripts: Sources,
}

/// The fields that format 4 stores after the appendix of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct End {
    removals: Vec<Removal>,
    clock: u64,
    expired: u64,
}

/// The fields that all snapshot versions have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    version: u32,
    index: u64,
    now_ms: u64,
    limit: u64,
    directory: Directory,
    last_version: u64,
    records: Stored,
    gone: Tree<Key, Tombstone>,
}

/// The snapshot fields that were added in format 3.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Tail {
    policy: Option<Policy>,
    evicted: u64,
    traits: Tree<Key, Traits>,
    marks: Tree<Key, Mark>,
    invalidations: Invalidations,
}

const fn record_order(version: u32) -> Order {
    if version >= EXECUTOR_VERSION { Order::Hash } else { Order::Name }
}

/// The section of a snapshot that has the keys with collections.
struct Collections<'a>(&'a RecordMap);

impl Serialize for Collections<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let all = self.0.unordered();
        let mut all: Vec<_> =
            all.filter_map(|(key, it)| Some((key, it.collection.as_ref()?))).collect();
        all.sort_unstable_by_key(|(key, _)| *key);
        all.serialize(to)
    }
}

impl Serialize for Snapshot {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let has_appendix = self.head.version >= APPENDIX_VERSION;
        let has_execution = self.head.version >= EXECUTOR_VERSION;
        let has_latest = self.head.version == SNAPSHOT_VERSION;
        let optional =
            [self.tail.is_some(), has_appendix, self.streams.is_some(), has_execution, has_latest];
        let mut parts = to.serialize_tuple(1 + optional.into_iter().filter(|has| *has).count())?;
        parts.serialize_element(&self.head)?;
        if let Some(tail) = &self.tail {
            parts.serialize_element(tail)?;
        }
        if has_appendix {
            let appendix = Appendix::from_records(self.head.records.entries().map(|(_, it)| it));
            parts.serialize_element(&(appendix.map_err(ser::Error::custom)?, &self.end))?;
        }
        if let Some(streams) = &self.streams {
            parts.serialize_element(streams)?;
        }
        if has_execution {
            parts.serialize_element(&(&self.execution, Collections(&self.head.records.map)))?;
        }
        if has_latest {
            parts.serialize_element(&self.latest)?;
        }
        parts.end()
    }
}

impl<'de> Deserialize<'de> for Snapshot {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Parts;
        impl<'de> Visitor<'de> for Parts {
            type Value = Snapshot;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a snapshot of the cache")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Snapshot, A::Error> {
                let missing = |part| de::Error::invalid_length(part, &self);
                let mut head: Head = parts.next_element()?.ok_or_else(|| missing(0))?;
                head.records.order = record_order(head.version);
                let has_tail = (TAIL_VERSION..=SNAPSHOT_VERSION).contains(&head.version);
                let tail = if has_tail { parts.next_element()? } else { None };
                if !(APPENDIX_VERSION..=SNAPSHOT_VERSION).contains(&head.version) {
                    let (end, execution, latest) = Default::default();
                    return Ok(Snapshot { head, tail, end, streams: None, execution, latest });
                }
                let (appendix, end): (Appendix, End) =
                    parts.next_element()?.ok_or_else(|| missing(2))?;
                appendix.restore_into(head.records.records_mut()).map_err(de::Error::custom)?;
                let has_streams = head.version >= STREAMS_VERSION;
                let streams = if has_streams { parts.next_element()? } else { None };
                let has_execution = head.version >= EXECUTOR_VERSION;
                let execution: Option<(Execution, Vec<_>)> =
                    if has_execution { parts.next_element()? } else { None };
                let (execution, collections) = execution.unwrap_or_default();
                let latest: Option<Latest> =
                    if head.version == SNAPSHOT_VERSION { parts.next_element()? } else { None };
                let latest = latest.unwrap_or_default();
                for stored in collections {
                    let (key, collection): (Key, Arc<Collection>) = stored;
                    let record =
                        head.records.map.get_key_value_mut(&key).filter(|_| !collection.is_empty());
                    let invalid = || de::Error::custom("a collection is empty or has no key");
                    record.ok_or_else(invalid)?.1.collection = Some(collection);
                }
                Ok(Snapshot { head, tail, end, streams, execution, latest })
            }
        }
        from.deserialize_tuple(6, Parts)
    }
}

impl BackingMachine {
    /// Freezes the current state, to be encoded while the machine continues.
    pub fn take_snapshot(&self) -> Snapshot {
        let tail = (self.format.has(Replay::CacheEdits)).then(|| Tail {
            policy: self.policy,
            evicted: self.evicted,
            traits: self.records.traits.clone(),
            marks: self.marks.by_key.clone(),
            invalidations: self.invalidations.clone(),
        });
        let head = Head {
            version: self.snapshot_version(),
            index: self.index,
            now_ms: self.now_ms,
            limit: self.limit,
            directory: self.directory.clone(),
            last_version: self.version,
            records: Stored {
                map: self.records.by_key.clone(),
                order: record_order(self.snapshot_version()),
            },
            gone: self.records.gone.clone(),
        };
        let Records { clock, expired, skipped, .. } = self.records;
        let end = End { removals: self.removals.clone(), clock, expired };
        let streams = self.format.has(Replay::OrderedWrites).then(|| self.streams.clone());
        let execution = Execution {
            import: self.import.clone(),
            skipped,
            wall_offset: self.wall_offset,
            writes: self.writes.clone(),
            scripts: self.scripts.clone(),
        };
        let latest = Latest { places: self.places.clone(), pops: self.pops.clone() };
        Snapshot { head, tail, end, streams, execution, latest }
    }

    /// Returns the snapshot version that the active format uses.
    fn snapshot_version(&self) -> u32 {
        match self.format {
            format if format.has(Rule::DeclaredPlaces) => SNAPSHOT_VERSION,
            format if format.has(Replay::OneCache) => EXECUTOR_VERSION,
            format if format.has(Replay::OrderedWrites) => STREAMS_VERSION,
            format if format.has(Replay::Records) => APPENDIX_VERSION,
            format if format.has(Replay::CacheEdits) => TAIL_VERSION,
            _ => FIRST_VERSION,
        }
    }

    /// Returns a snapshot for a backup at cluster time `now_ms`. The time since the last entry
    /// counts as elapsed.
    pub fn backup(&self, now_ms: u64) -> Snapshot {
        let mut backup = self.take_snapshot();
        backup.head.now_ms = self.now_ms.max(now_ms);
        // A restore does not use the results of batches, and they may contain deleted values.
        backup.streams = backup.streams.map(|_| Streams::default());
        backup.execution.writes = Writes::default();
        backup.latest.pops = Tree::default();
        backup
    }

    /// Creates a machine from a snapshot.
    ///
    /// # Errors
    /// `Incompatible`: a version that this program does not support.
    pub fn restore(snapshot: Snapshot) -> Result<Self, Fault> {
        let Head { version, index, now_ms, limit, directory, last_version, records, gone } =
            snapshot.head;
        if version != FIRST_VERSION && !(TAIL_VERSION..=SNAPSHOT_VERSION).contains(&version) {
            let text = format!(
                "the cache snapshot has version {version}, this program supports {FIRST_VERSION} \
                 and {TAIL_VERSION} to {SNAPSHOT_VERSION}"
            );
            return Err(Fault::new(Code::Incompatible, text));
        }
        let Latest { places, pops } = snapshot.latest;
        let traits = snapshot.tail.as_ref().map(|it| &it.traits);
        let declared = places.as_ref().map_or_default(Matcher::new);
        let mut records = Records::rebuild(records.map, gone, traits, declared);
        let End { removals, clock, expired } = snapshot.end;
        let Execution { import, skipped, wall_offset, writes, scripts } = snapshot.execution;
        (records.clock, records.skipped, records.expired) = (clock, skipped, expired);
        records.removed.forget_up_to(last_version);
        let Tail { policy, evicted, marks, invalidations, .. } = snapshot.tail.unwrap_or_default();
        let marks = Marks::rebuild(marks, |at| at);
        let format = Format::default();
        Ok(Self {
            directory,
            version: last_version,
            import,
            writes,
            scripts,
            records,
            marks,
            invalidations,
            removals,
            streams: snapshot.streams.unwrap_or_default(),
            policy,
            places,
            configured_places: Transient::default(),
            pops,
            evicted,
            limit,
            now_ms,
            wall_offset,
            index,
            format,
            messages: Transient::default(),
            early_evictions: Transient::default(),
            large_keys: Transient::default(),
            backlogs: Transient::default(),
        })
    }

    /// Returns a cheap copy without the keys, which is all that
    /// [`restore_backup`](Self::restore_backup) needs.
    #[must_use]
    pub fn clone_without_keys(&self) -> Self {
        Self {
            directory: self.directory.clone(),
            import: self.import.clone(),
            records: Records::default(),
            marks: Marks::default(),
            invalidations: Invalidations::default(),
            removals: Vec::new(),
            places: self.places.clone(),
            configured_places: self.configured_places.clone(),
            pops: Tree::default(),
            streams: self.streams.clone(),
            writes: self.writes.clone(),
            scripts: self.scripts.clone(),
            messages: Transient::default(),
            early_evictions: Transient::default(),
            large_keys: Transient::default(),
            backlogs: Transient::default(),
            ..*self
        }
    }

    /// Returns a cheap copy, on which a long [read](super::executor::read) can run while this
    /// machine continues.
    #[must_use]
    pub fn clone_for_reads(&self) -> Self {
        let mut copy = self.clone_without_keys();
        copy.records = self.records.clone_for_reads();
        copy.removals.clone_from(&self.removals);
        copy
    }

    /// Advances the time to that of the log entry `at`, which begins a restore. The previous entry
    /// may be old, and the remaining times in the backup start now.
    pub fn prepare_restore(&mut self, at: LogPosition) {
        if self.format.has(Replay::RestoreKeepsTimeLeft) {
            self.apply(at, &Batch { commands: Vec::new(), limit: self.limit });
        }
    }

    /// Creates a machine from a backup, to replace this one.
    ///
    /// Time continues, and no version is used twice. Versions are
    /// also not below `floor`, which increases with time, because another cluster may have been
    /// restored from the same backup and then been lost.
    ///
    /// # Errors
    /// Same as [`restore`](Self::restore). `Internal`: an impossible counter. This is checked
    /// because a backup comes from outside and reaches all nodes.
    pub fn restore_backup(&self, backup: Snapshot, floor: u64) -> Result<Self, Fault> {
        if backup.tail.is_some() && backup.head.version > self.snapshot_version() {
            let text = "the backup needs the latest format: finish the upgrade of the cache nodes";
            return Err(Fault::new(Code::Incompatible, text));
        }
        if self.import.is_running() || backup.execution.import.is_running() {
            let text = "the cache, or the backup, has only a part of the values that are imported from Redis";
            return Err(Fault::new(Code::Conflict, text));
        }
        let mut machine = Self::restore(backup)?;
        machine.import = self.import.clone();
        machine.pops = Tree::default();
        // A place that only one side declares may hold data of the other.
        if let Some(own) = &self.places {
            machine.places = Some(own.intersection(&machine.places.unwrap_or_default()));
        }
        machine.configure_places(self.configured_places.0.clone());
        if self.format.has(Replay::Eviction) {
            // A backup without a policy gets `Legacy`, so that its keys remain safe from eviction.
            machine.policy.get_or_insert_default();
        }
        machine.evicted = self.evicted;
        machine.check_counters()?;
        machine.directory = if self.format.has(Replay::OneCache) && self.is_open() {
            Directory::default()
        } else {
            self.directory.after_restore(&machine.directory)
        };
        let clock = if self.format.has(Replay::RestoreVersionFloor) { floor } else { 0 };
        let restore = Restore { format: self.format, clock, gap: RESTORE_GAP };
        machine.version = restore.counter_after_live_restore(machine.version, self.version);
        if self.format.has(Replay::CacheLoads) {
            machine.cancel_all_loads();
        }
        if self.format.has(Replay::OneCache) {
            // These loads cannot store their values, so nobody must wait for them.
            machine.marks.end_loads();
        }
        machine.streams = self.streams.after_restore(machine.version);
        machine.writes = Writes { pieces: None, ..self.writes.clone() };
        machine.index = self.index;
        let saved = (machine.now_ms, machine.wall_offset);
        machine.wall_offset = self.wall_offset;
        if self.format.has(Replay::RestoreKeepsTimeLeft) {
            // Remaining times stay the same, even if this cluster has been running for a different
            // time.
            machine.records.shift_times(timestamp_shifter(machine.now_ms, self.now_ms));
            let marks = machine.marks.by_key.clone();
            machine.marks = Marks::rebuild(marks, timestamp_shifter(machine.now_ms, self.now_ms));
            machine.now_ms = self.now_ms;
        }
        // Shifting the times has reset this count, so it now holds only the time since the backup.
        machine.records.skipped = time_between(saved, (self.now_ms, self.wall_offset));
        machine.now_ms = machine.now_ms.max(self.now_ms);
        machine.limit = self.limit;
        machine.records.removed.forget_up_to(machine.version);
        Ok(machine)
    }
}

impl BackingMachine {
    fn check_counters(&self) -> Result<(), Fault> {
        let counters = [
            ("epoch", self.directory.view.epoch),
            ("version", self.version),
            ("number", self.records.last_tombstone_number()),
        ];
        let Some((what, count)) = counters.into_iter().find(|(_, count)| *count > COUNTED_MAX)
        else {
            return Ok(());
        };
        let text = format!("the cache snapshot is inconsistent: {what} {count} was never assigned");
        Err(Fault::new(Code::Internal, text)
            .hint("use another snapshot; this one was changed, or comes from a faulty node"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::records::Record;

    #[test]
    fn snapshot_shares_its_trees_with_the_machine() {
        let mut machine = BackingMachine::new();
        for n in 0..500 {
            let key = Key::parse("key", &format!("k{n}")).unwrap();
            let record = Record { version: 1, ..Record::default() };
            machine.records.put(key.clone(), &record, Traits::default());
            machine.records.add_tombstone(0, &key, (0, None));
        }
        assert!(machine.take_snapshot().head.gone.is_shared_with(&machine.records.gone));
        assert!(machine.take_snapshot().head.records.map.is_shared_with(&machine.records.by_key));
    }

    #[test]
    fn doctor_probe_keys_are_not_counted_after_a_restore() {
        let mut machine = BackingMachine::new();
        for key in ["a", "dsync:doctor/one", "dsync:doctor/two", "dsync:doctors"] {
            let record = Record { version: 1, ..Record::default() };
            machine.records.put(Key::parse("key", key).unwrap(), &record, Traits::default());
        }
        assert_eq!(machine.restore_backup(machine.take_snapshot(), 0).unwrap().keys(), 2);
    }
}
