//! Triggers snapshots and log compaction based on size in bytes. openraft only counts entries, but
//! a thousand entries may take a megabyte or a gigabyte.
//!
//! The log's size limit is normally at least the size of the latest snapshot. Otherwise a large
//! state would be written again after every few megabytes, and a follower that receives a snapshot
//! would find that the log after it was already removed.
//!
//! A follower that still needs old entries can delay their removal until the log reaches 1.5 times
//! its limit, and is then sent a snapshot. The snapshot is sent earlier if commits are waiting for
//! that follower and the state is much smaller than the log. If this node's own snapshots are too
//! slow, new entries wait once the log exceeds twice its share of the disk.

use std::time::Duration;

use dsync_core::raft::slow_disks::CommitStall;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::raft::engine::Core;
use crate::raft::engine::options::EngineOptions;
use crate::raft::reporting::problems::ProblemKind;

/// How often the log size and the free disk space are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The log may use the disk's size divided by this number, in addition to the snapshots.
const PART_OF_DISK: u64 = 10;
/// Interval of snapshots on an almost full disk: the state may have become smaller.
const LOW_DISK_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum ratio of snapshot size to the size of the new entries, for snapshots that are triggered
/// by the entry count.
const SNAPSHOT_PER_LOG: u64 = 4;
/// Log size in bytes up to which a slow follower is left to replay the log, because installing a
/// snapshot would not be faster.
const REPLAY_BYTES: usize = 8 << 20;

/// What to do about a log that is too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Take a snapshot of the applied entries.
    Snapshot,
    /// Remove the entries covered by the latest snapshot, up to this index.
    Purge(u64),
}

/// Decides what to do about a log of this size: first take a snapshot, then remove the covered
/// entries. A follower that is further behind gets the snapshot.
fn next_compaction_step(
    bytes: usize,
    limit: usize,
    purged: u64,
    snapshot: u64,
    applied: u64,
) -> Option<Step> {
    if bytes <= limit {
        return None;
    }
    // The latest snapshot already covers most of the log: remove that part first.
    if snapshot > purged && applied.saturating_sub(snapshot) <= snapshot - purged {
        return Some(Step::Purge(snapshot));
    }
    (applied > snapshot).then_some(Step::Snapshot)
}

/// Returns the index up to which entries covered by the snapshot should be purged, if any.
///
/// Within limits, the log may grow as large as the snapshot, so that a follower that has received
/// the snapshot can still find the entries after it.
fn routine_purge_index(
    bytes: usize,
    snapshot_bytes: usize,
    options: EngineOptions,
    purged: u64,
    snapshot: u64,
) -> Option<u64> {
    let kept = snapshot_bytes.min(options.log_bytes).max(options.kept_bytes?);
    let upto = snapshot.saturating_sub(options.entries_kept_after_snapshot());
    (bytes > kept && upto > purged).then_some(upto)
}

/// Returns whether to take a snapshot although the log is within its limit, to speed up the next
/// start.
///
/// All entries are assumed to be the same size. The cost of the snapshot is estimated from the last
/// snapshot, or from the current state if that has shrunk since.
fn is_snapshot_due(
    bytes: usize,
    snapshot_bytes: usize,
    state_bytes: impl FnOnce() -> usize,
    options: EngineOptions,
    purged: u64,
    snapshot: u64,
    applied: u64,
) -> bool {
    let to_u64 = |size| u64::try_from(size).unwrap_or(u64::MAX);
    let new = applied.saturating_sub(snapshot);
    let all = applied.saturating_sub(purged);
    let new_bytes = to_u64(bytes).saturating_mul(new) / all.max(1);
    options.kept_bytes.is_some()
        && new >= options.snapshot_every
        && new_bytes >= to_u64(snapshot_bytes.min(state_bytes())) / SNAPSHOT_PER_LOG
}

/// Watches the size of an engine's log and its free disk space until `stop`.
pub async fn run_log_compaction(engine: Core, options: EngineOptions, stop: CancellationToken) {
    let watching = async {
        let started = Instant::now();
        let mut stall = CommitStall::default();
        let mut shortened = started;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            engine.refresh_disk_and_memory_usage();
            // The old version may be started on this data again, and the entry that raises the
            // format must not wait for a snapshot.
            if !engine.has_served_format() {
                continue;
            }
            let log = engine.log().status();
            let (snapshot, applied) = engine.snapshot_and_applied_index();
            let purged = log.purged.map_or(0, |id| id.index());
            let part_of_disk = engine.disk_size_divided_by(PART_OF_DISK);
            let limit = options.log_bytes.min(part_of_disk);
            let short = engine.is_disk_low();
            let snapshot_bytes = engine.snapshot_bytes();
            let spare = routine_purge_index(log.bytes, snapshot_bytes, options, purged, snapshot)
                .map(Step::Purge);
            let is_postponed = !short && engine.active_problems().has(ProblemKind::Room);
            let due = is_postponed
                || engine.needs_snapshot_after_migration()
                || is_snapshot_due(
                    log.bytes,
                    snapshot_bytes,
                    || engine.state_bytes(),
                    options,
                    purged,
                    snapshot,
                    applied,
                );
            let usual = spare
                .or_else(|| (due && !engine.is_snapshot_backing_off()).then_some(Step::Snapshot));
            let last = log.last.map_or(0, |id| id.index());
            let skips_replay = stall.is_stalled(started.elapsed(), applied, last)
                && engine.leader_time().is_some()
                && log.flushed == log.last
                && log.bytes > REPLAY_BYTES.max(engine.state_bytes().saturating_mul(2))
                && !engine.is_snapshot_backing_off();
            let limit = if skips_replay { 0 } else { limit.max(snapshot_bytes) };
            // Block new entries only while compaction can succeed. If it cannot, new entries are
            // needed to shrink the state.
            let can_compact = applied > purged && !engine.is_snapshot_backing_off();
            let share = part_of_disk.max(snapshot_bytes);
            engine.log().set_awaits_compaction(can_compact && log.bytes / 2 > share);
            // Snapshot all applied entries first, so that the follower needs only one snapshot.
            let cover = (skips_replay && applied > snapshot).then_some(Step::Snapshot);
            let step = cover
                .or(next_compaction_step(log.bytes, limit, purged, snapshot, applied))
                .or(usual)
                .or_else(|| {
                    let due = short && shortened.elapsed() >= LOW_DISK_SNAPSHOT_INTERVAL;
                    (short && snapshot > purged)
                        .then_some(Step::Purge(snapshot))
                        .or_else(|| (due && applied > snapshot).then_some(Step::Snapshot))
                });
            let Some(step) = step else { continue };
            if short && step == Step::Snapshot {
                shortened = Instant::now();
            }
            tracing::debug!(bytes = log.bytes, ?step, "shortening the log");
            let trigger = engine.raft().trigger();
            let done = match step {
                Step::Snapshot => trigger.snapshot().await,
                Step::Purge(upto) => trigger.purge_log(upto).await,
            };
            // This fails only if the engine has stopped, which reports the reason itself.
            if done.is_err() {
                return;
            }
            if let Step::Purge(upto) = step
                && (short || log.bytes > limit.saturating_add(limit / 2))
            {
                engine.log().stop_replicating_up_to(upto);
            }
        }
    };
    stop.run_until_cancelled(watching).await.unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_log_size_follows_the_snapshot_size_within_limits() {
        let options = EngineOptions {
            snapshot_every: 100,
            kept_bytes: Some(10),
            log_bytes: 50,
            ..EngineOptions::default()
        };
        let of =
            |(bytes, snapshot_bytes)| routine_purge_index(bytes, snapshot_bytes, options, 0, 200);
        assert_eq!([of((10, 5)), of((11, 5))], [None, Some(190)]);
        assert_eq!([of((30, 30)), of((31, 30))], [None, Some(190)]);
        assert_eq!([of((50, 900)), of((51, 900))], [None, Some(190)]);
        assert_eq!(
            routine_purge_index(99, 5, options, 190, 200),
            None,
            "these are kept in any case"
        );
        assert_eq!(routine_purge_index(99, 5, EngineOptions::default(), 0, 200), None);
    }

    #[test]
    fn few_small_entries_do_not_trigger_a_snapshot_of_a_large_state() {
        let options = EngineOptions { snapshot_every: 100, ..EngineOptions::for_production() };
        let of = |(bytes, snapshot_bytes), applied| {
            is_snapshot_due(bytes, snapshot_bytes, || usize::MAX, options, 0, 100, applied)
        };
        assert_eq!([of((2_000, 0), 199), of((2_000, 0), 200)], [false, true]);
        assert_eq!([of((2_000, 4_000), 200), of((2_000, 4_004), 200)], [true, false]);
        assert!(!of((200_000, 1 << 30), 20_000));
        assert!(
            is_snapshot_due(2_000, 1 << 30, || 10, options, 0, 100, 200),
            "the state has shrunk"
        );
    }

    #[test]
    fn oversized_log_is_snapshotted_and_then_purged() {
        assert_eq!(next_compaction_step(10, 10, 0, 0, 100), None, "short enough");
        assert_eq!(next_compaction_step(11, 10, 0, 0, 100), Some(Step::Snapshot));
        assert_eq!(next_compaction_step(11, 10, 0, 100, 100), Some(Step::Purge(100)));
        assert_eq!(
            next_compaction_step(11, 10, 0, 100, 120),
            Some(Step::Purge(100)),
            "most is covered"
        );
        assert_eq!(next_compaction_step(11, 10, 100, 100, 300), Some(Step::Snapshot));
        assert_eq!(
            next_compaction_step(11, 10, 90, 100, 300),
            Some(Step::Snapshot),
            "little is covered"
        );
        assert_eq!(next_compaction_step(11, 10, 100, 100, 100), None, "nothing can be done");
    }
}
