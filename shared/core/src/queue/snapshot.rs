//! Snapshots of the whole state, in a canonical form: equal machines give equal bytes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::{self, SeqAccess, Visitor};
use serde::ser::{self, SerializeTuple as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::due::{Clock, INSTANTS};
use super::extra::QueueExtra;
use super::machine::{Batch, QueueMachine};
use super::recent::Recent;
use super::reply_cache::ReplyCache;
use super::state::{JobState, Queue};
use super::view::Totals;
use crate::compat::record::{self, Appendix, Record as _};
use crate::migrate::Replay;
use crate::migrate::queue::snapshot_format3::Additions;
use crate::migrate::queue::successor;
use crate::protocol::fault::{Code, Fault};
use crate::protocol::name::Name;
use crate::protocol::unique_numbers::Restore;
use crate::raft::downtime::{WallOffset, time_between};
use crate::raft::{LogPosition, timestamp_shifter};

/// The latest snapshot version. Version 2 added recent replies, version 3 the wall-clock offset and
/// the fields in `extra.rs`, version 4 the optional fields of jobs and queues, and version 5 those
/// of successors, the hashed ids, and the downtime.
pub const SNAPSHOT_VERSION: u32 = 5;
/// A restore adds this gap to the token counter if the wall clock is not known to be ahead of it,
/// so that tokens issued after the backup are never issued again.
const RESTORE_GAP: u64 = 1 << 32;
/// Counters above this are invalid; they could overflow.
const COUNTED_MAX: u64 = u64::MAX / 2;

/// The state at one moment. Taking it copies nothing, however large the state is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    version: u32,
    index: u64,
    now_ms: u64,
    token: u64,
    queues: BTreeMap<Name, Queue>,
    answers: ReplyCache,
    clock: Clock,
    wall_offset: Option<WallOffset>,
}

impl Serialize for Snapshot {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self { version, index, now_ms, token, queues, answers, clock, wall_offset } = self;
        let added = [1, 2, 4].into_iter().filter(|before| version > before).count();
        let mut parts = to.serialize_tuple(3 + added)?;
        parts.serialize_element(version)?;
        parts.serialize_element(&(index, now_ms, token))?;
        parts.serialize_element(queues)?;
        if *version > 1 {
            parts.serialize_element(answers)?;
        }
        if *version == 3 {
            parts.serialize_element(&(clock.offset_ms, Additions::collect(queues)))?;
        } else if *version > 3 {
            let extras: Vec<_> = queues.values().map(|queue| &queue.extra).collect();
            let appendices = collect_optional_fields(queues).map_err(ser::Error::custom)?;
            parts.serialize_element(&(clock.offset_ms, extras, appendices))?;
        }
        if *version > 4 {
            let jobs = queues.values().flat_map(|queue| queue.jobs.values());
            let successors = jobs.filter_map(|job| job.extra.as_ref()?.successor.as_deref());
            let appendix = Appendix::from_records(successors).map_err(ser::Error::custom)?;
            let recent: Vec<_> = queues.values().map(|queue| &queue.recent).collect();
            parts.serialize_element(&(appendix, recent, clock.skipped_ms, wall_offset))?;
        }
        parts.end()
    }
}

impl<'de> Deserialize<'de> for Snapshot {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_tuple(6, SnapshotVisitor)
    }
}

struct SnapshotVisitor;

impl<'de> Visitor<'de> for SnapshotVisitor {
    type Value = Snapshot;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a snapshot of the queues")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Snapshot, A::Error> {
        let missing = |part| de::Error::invalid_length(part, &self);
        let version: u32 = parts.next_element()?.ok_or_else(|| missing(0))?;
        let (index, now_ms, token) = parts.next_element()?.ok_or_else(|| missing(1))?;
        let mut queues: BTreeMap<Name, Queue> = parts.next_element()?.ok_or_else(|| missing(2))?;
        let mut answers = ReplyCache::default();
        let mut clock = Clock::default();
        let mut wall_offset = None;
        // Skip the rest of a snapshot with an unknown version. `restore` rejects it by that
        // version.
        if let 2..=5 = version {
            answers = parts.next_element()?.ok_or_else(|| missing(3))?;
        }
        if version == 3 {
            let additions: BTreeMap<Name, Additions>;
            (clock.offset_ms, additions) = parts.next_element()?.ok_or_else(|| missing(4))?;
            for (name, additions) in additions {
                additions.restore(queues.entry(name).or_default());
            }
        } else if let 4..=5 = version {
            let (extras, appendices): (Vec<QueueExtra>, _);
            (clock.offset_ms, extras, appendices) =
                parts.next_element()?.ok_or_else(|| missing(4))?;
            queues.values_mut().zip(extras).for_each(|(queue, extra)| queue.extra = extra);
            restore_optional_fields(&mut queues, appendices).map_err(de::Error::custom)?;
        }
        if version == 5 {
            let (appendix, recent): (Appendix, Vec<Recent>);
            (appendix, recent, clock.skipped_ms, wall_offset) =
                parts.next_element()?.ok_or_else(|| missing(5))?;
            queues.values_mut().zip(recent).for_each(|(queue, recent)| queue.recent = recent);
            let jobs = queues.values_mut().flat_map(|queue| queue.jobs.values_mut());
            let successors = jobs.filter_map(|job| job.extra.as_mut()?.successor.as_mut());
            appendix.restore_into(successors.map(Arc::make_mut)).map_err(de::Error::custom)?;
        }
        Ok(Snapshot { version, index, now_ms, token, queues, answers, clock, wall_offset })
    }
}

fn collect_optional_fields(queues: &BTreeMap<Name, Queue>) -> record::Result<[Appendix; 5]> {
    let jobs = || queues.values().flat_map(|queue| queue.jobs.values());
    Ok([
        Appendix::from_records(queues.values())?,
        Appendix::from_records(jobs())?,
        Appendix::from_records(jobs().filter_map(|job| job.extra.as_deref()))?,
        Appendix::from_records(queues.values().flat_map(|queue| queue.extra.ends.values()))?,
        Appendix::from_records(queues.values().flat_map(|queue| queue.pops.values()))?,
    ])
}

fn restore_optional_fields(
    queues: &mut BTreeMap<Name, Queue>,
    [own, jobs, extras, ends, pops]: [Appendix; 5],
) -> record::Result<()> {
    own.restore_into(queues.values_mut())?;
    jobs.restore_into(queues.values_mut().flat_map(|queue| queue.jobs.values_mut()))?;
    let all = queues.values_mut().flat_map(|queue| queue.jobs.values_mut());
    extras.restore_into(all.filter_map(|job| job.extra.as_deref_mut()))?;
    ends.restore_into(queues.values_mut().flat_map(|queue| queue.extra.ends.values_mut()))?;
    pops.restore_into(queues.values_mut().flat_map(|queue| queue.pops.values_mut()))
}

impl QueueMachine {
    /// Returns a snapshot of the current state, which can be encoded while the machine keeps
    /// running.
    pub fn frozen(&self) -> Snapshot {
        let queues = self.queues.iter().map(|(name, queue)| (name.clone(), queue.frozen()));
        Snapshot {
            version: self.version(),
            index: self.index,
            now_ms: self.now_ms,
            token: self.token,
            queues: queues.collect(),
            answers: self.answers.clone(),
            clock: self.clock,
            wall_offset: self.wall_offset,
        }
    }

    /// Returns a snapshot for a backup at cluster time `now_ms`. The time since the last entry
    /// counts as elapsed.
    pub fn backup(&self, now_ms: u64) -> Snapshot {
        Snapshot { now_ms: self.now_ms.max(now_ms), ..self.frozen() }
    }

    fn version(&self) -> u32 {
        let steps = [Replay::Once, Replay::JobOptions, Replay::Records];
        let last = u32::from(self.format.has(successor::OptionalFields));
        1 + steps.map(|rule| u32::from(self.format.has(rule))).iter().sum::<u32>() + last
    }

    /// Restores the machine from a snapshot.
    ///
    /// # Errors
    /// `Incompatible`: an unknown version.
    pub fn restore(snapshot: Snapshot) -> Result<Self, Fault> {
        if !(1..=SNAPSHOT_VERSION).contains(&snapshot.version) {
            return Err(Fault::new(
                Code::Incompatible,
                format!(
                    "the queue snapshot has version {}, but this version of dsd reads only 1 to \
                     {SNAPSHOT_VERSION}",
                    snapshot.version
                ),
            ));
        }
        let Snapshot { index, now_ms, token, queues, answers, clock, wall_offset, .. } = snapshot;
        let mut machine =
            Self { queues, now_ms, index, token, clock, wall_offset, answers, ..Self::default() };
        machine.rebuild();
        Ok(machine)
    }

    /// Returns a cheap copy without the queues, which is all that
    /// [`restore_backup`](Self::restore_backup) needs.
    #[must_use]
    pub fn clone_without_queues(&self) -> Self {
        let Self { now_ms, index, token, format, clock, wall_offset, .. } = *self;
        Self { now_ms, index, token, clock, wall_offset, format, ..Self::default() }
    }

    /// Prepares the copy from [`clone_without_queues`](Self::clone_without_queues) for a restore at
    /// `at`. The previous entry may be old, and the remaining times in the backup start now.
    pub fn advance_to_restore(&mut self, at: LogPosition) {
        if self.format.has(Replay::RestoreKeepsTimeLeft) {
            self.apply(at, &Batch::default());
        }
    }

    /// Replaces this machine by the one in a backup. Time does not go backwards, and no token is
    /// issued twice: they continue above `floor`, the [clock](crate::protocol::unique_numbers). The
    /// time since the backup is subtracted from delays and times to live.
    ///
    /// # Errors
    /// Same as [`restore`](Self::restore). `Internal`: an invalid state; the message says what is
    /// wrong. This is checked because a backup comes from outside, and reaches all nodes at the
    /// same time.
    pub fn restore_backup(&self, mut backup: Snapshot, floor: u64) -> Result<Self, Fault> {
        // Optional fields do not change the version. Older nodes cannot decode them and refuse the
        // backup, so this node must refuse it too.
        let has_later_fields = backup.queues.values().any(|queue| queue.since() > self.format);
        if backup.version > self.version() || has_later_fields {
            return Err(Fault::new(
                Code::Incompatible,
                "the backup was made by a later version, and the upgrade to that version is not \
                 finished in this cluster",
            )
            .hint("see `dsctl cluster upgrade`"));
        }
        let saved = (backup.now_ms, backup.wall_offset);
        backup.clock.skip(time_between(saved, (self.now_ms, self.wall_offset)));
        backup.wall_offset = self.wall_offset;
        if self.format.has(Replay::RestoreKeepsTimeLeft) {
            backup.shift_to_time(self.now_ms);
        }
        // Absolute due times are not shifted, so they must be interpreted with this cluster's
        // clock.
        backup.clock.offset_ms = self.clock.offset_ms;
        let mut machine = Self::restore(backup)?;
        machine.check_consistency()?;
        let restore = Restore { format: self.format, clock: floor, gap: RESTORE_GAP };
        machine.token = restore.counter_after_live_restore(machine.token, self.token);
        machine.index = self.index;
        machine.now_ms = machine.now_ms.max(self.now_ms);
        Ok(machine)
    }
}

impl Snapshot {
    /// Sets the time to `now_ms`, and keeps the remaining time of leases, delays and lifetimes.
    fn shift_to_time(&mut self, now_ms: u64) {
        let moved = timestamp_shifter(std::mem::replace(&mut self.now_ms, now_ms), now_ms);
        self.queues.values_mut().for_each(|queue| queue.shift_timestamps(moved));
        self.answers.shift_timestamps(moved);
    }
}

impl QueueMachine {
    /// Checks that every queue is in a valid state, as far as commands depend on it.
    fn check_consistency(&self) -> Result<(), Fault> {
        let wrong = |what: String| {
            Fault::new(Code::Internal, format!("the queue snapshot is inconsistent: {what}"))
                .hint("use another snapshot: this one was changed, or made by a faulty node")
        };
        if self.token > COUNTED_MAX {
            return Err(wrong(format!("token {} was never issued", self.token)));
        }
        let bad = self
            .queues
            .iter()
            .find_map(|(name, one)| Some((name, one.find_inconsistency(self.token)?)));
        bad.map_or(Ok(()), |(name, what)| Err(wrong(format!("queue {name} has {what}"))))
    }
}

impl Queue {
    fn shift_timestamps(&mut self, moved: impl Fn(u64) -> u64) {
        for job in self.jobs.values_mut() {
            job.pushed_ms = moved(job.pushed_ms);
            let times = (moved(job.rare.expires_ms), job.rare.leased_ms.map(&moved));
            if times != (job.rare.expires_ms, job.rare.leased_ms) {
                (job.rare.expires_ms, job.rare.leased_ms) = times;
            }
            if let Some(extra) = &mut job.extra {
                extra.retry_until_ms = extra.retry_until_ms.map(&moved);
            }
            match &mut job.state {
                JobState::Ready { .. }
                | JobState::Waiting
                | JobState::Delayed { due_ms: INSTANTS.., .. } => {}
                JobState::Delayed { due_ms: at, .. }
                | JobState::Leased { until_ms: at, .. }
                | JobState::Dead { since_ms: at, .. } => *at = moved(*at),
            }
        }
        self.done.values_mut().for_each(|done| done.until_ms = moved(done.until_ms));
        self.recent.shift_timestamps(&moved);
        self.pops.values_mut().for_each(|pop| pop.until_ms = moved(pop.until_ms));
        self.purged_leases.values_mut().for_each(|lease| lease.until_ms = moved(lease.until_ms));
        for end in self.extra.ends.values_mut() {
            (end.at_ms, end.until_ms) = (moved(end.at_ms), moved(end.until_ms));
        }
        self.bucket.at_ms = moved(self.bucket.at_ms);
        self.used_ms = moved(self.used_ms);
        self.paused_ms = self.paused_ms.map(moved);
    }

    /// Describes the first inconsistency in the queue's state, if there is one.
    fn find_inconsistency(&self, last_token: u64) -> Option<&'static str> {
        let Totals { pushed, duplicates, refused, delivered, acked, .. } = self.totals;
        let Totals { failed, expired, died, redriven, purged, .. } = self.totals;
        let counters = [pushed, duplicates, refused, delivered, acked, self.next_no]
            .into_iter()
            .chain([failed, expired, died, redriven, purged])
            .chain([self.head.unsigned_abs(), self.tail.unsigned_abs()]);
        let mut ready = 0;
        for (_, job) in self.jobs.iter() {
            match job.state {
                JobState::Ready { order } if order < self.head || order > self.tail => {
                    return Some("a job outside the range of positions");
                }
                JobState::Ready { .. } => ready += 1,
                JobState::Leased { token, .. } if token > last_token => {
                    return Some("a job with a token that was never issued");
                }
                JobState::Leased { .. }
                | JobState::Delayed { .. }
                | JobState::Waiting
                | JobState::Dead { .. } => {}
            }
        }
        if counters.max() > Some(COUNTED_MAX) {
            Some("a counter that is too high")
        } else if self.order.distinct_id_count() != self.jobs.len() {
            Some("two jobs with the same id")
        } else if self.order.ready.len() != ready {
            Some("two jobs at the same position")
        } else if self.jobs.highest_job_number().is_some_and(|no| no >= self.next_no) {
            Some("a job that was never pushed")
        } else {
            None
        }
    }
}

#[cfg(test)]
impl Snapshot {
    /// Returns whether the queue's dead letters, and whether its live jobs, share their storage
    /// with those in `other`.
    pub(super) fn shares_jobs_with(&self, other: &Self, queue: &Name) -> (bool, bool) {
        match (self.queues.get(queue), other.queues.get(queue)) {
            (Some(one), Some(other)) => one.jobs.is_shared_with(&other.jobs),
            _ => (false, false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::format::Format;
    use crate::queue::{Command, NewJob, Request};

    #[test]
    fn a_backup_with_fields_of_a_later_format_is_refused() {
        let mut backup = QueueMachine { format: Format(5), ..QueueMachine::default() }.frozen();
        let queue = backup.queues.entry(Name::parse("queue", "q").unwrap()).or_default();
        queue.discarded.results = 1;
        let refusal = |format| {
            let machine = QueueMachine { format: Format(format), ..QueueMachine::default() };
            machine.restore_backup(backup.clone(), 0).err().map(|fault| fault.code)
        };
        assert_eq!([refusal(4), refusal(5)], [Some(Code::Incompatible), None]);
    }

    #[test]
    fn taking_a_snapshot_copies_no_jobs() {
        let queue = Name::parse("queue", "q").unwrap();
        let command = Command::push((0..500).map(NewJob::numbered).collect());
        let mut machine = QueueMachine::new();
        let requests = vec![Request { queue: queue.clone(), command }];
        machine.apply(LogPosition { index: 1, term: 1, t_ms: 0 }, &Batch { requests });
        let frozen = machine.frozen();
        let shared = frozen.queues[&queue].jobs.is_shared_with(&machine.queues[&queue].jobs);
        assert_eq!(shared, (true, true));
        assert_eq!(frozen.queues[&queue].order.live.ids.len(), 0, "what follows is left out");
    }
}
