//! Options of the Raft engine.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::compat::format::Format;
use dsync_core::config::Timers;
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::protocol::unique_numbers::CountFrom;
use openraft::{Config, SnapshotPolicy};

/// Maximum size of a command, unless a role needs more.
pub const COMMAND_MAX: usize = 128 * 1024;
/// Maximum size of the log, unless the snapshot is larger.
const LOG_BYTES: usize = 64 << 20;
/// Log size in bytes up to which entries are normally kept even if a snapshot covers them.
const KEPT_BYTES: usize = 4 << 20;
/// Maximum number of entries in one append. It must be high, because a slow follower takes only a
/// few appends for each sync. The log reader limits their size.
static ENTRIES_PER_APPEND: TunableLimit = TunableLimit::new("raft: entries sent at once", 1, 4_096);
/// Number of entries between two snapshots.
static SNAPSHOT_EVERY: TunableLimit =
    TunableLimit::new("raft: entries between snapshots", 16, 20_000);

/// Interval in seconds at which the snapshot and log files are verified.
static SCRUB_EVERY: TunableLimit =
    TunableLimit::new("raft: seconds between disk checks", 3, 6 * 3_600);

/// Options of the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineOptions {
    /// Minimum number of entries between two routine snapshots. A large log or a disk problem can
    /// trigger one earlier. A tenth as many entries are normally kept after a snapshot, for
    /// followers that are slightly behind.
    pub snapshot_every: u64,
    /// Log size in bytes up to which entries covered by a snapshot are normally kept, so that a
    /// follower that has received the snapshot can continue from the log. With `None`, openraft
    /// schedules routine snapshots and purges by entry count, which small tests need.
    pub kept_bytes: Option<usize>,
    /// Maximum size of a command.
    pub command_max: usize,
    /// A snapshot is taken when the log exceeds this size, whatever the number of
    /// entries.
    pub log_bytes: usize,
    /// Memory limit for the state in bytes, or `None` for no limit.
    pub memory_bytes: Option<u64>,
    /// Interval at which the snapshot and log files are verified.
    pub scrub_every: Duration,
    /// The starting value for a new cluster's unique numbers, such as fencing tokens. Used only if
    /// this node is the cluster's first leader.
    pub count_from: CountFrom,
    /// Whether results wait until the followers have applied them. The leader then announces each
    /// commit at once, and followers report how far they have applied.
    pub awaits_followers: bool,
    /// A group with an earlier format serves nothing until its leader has raised it to this one.
    /// Tests of the engine set it, so that they do not depend on the formats of this version.
    pub oldest_served: Format,
}

impl Default for EngineOptions {
    fn default() -> Self {
        let snapshot_every = u64::try_from(SNAPSHOT_EVERY.get()).unwrap_or(u64::MAX);
        let scrub_every = Duration::from_secs(u64::try_from(SCRUB_EVERY.get()).unwrap_or(u64::MAX));
        Self {
            snapshot_every,
            kept_bytes: None,
            command_max: COMMAND_MAX,
            log_bytes: LOG_BYTES,
            memory_bytes: None,
            scrub_every,
            // Fixed, so that runs are reproducible. A real node reads it from its configuration.
            count_from: CountFrom::One,
            awaits_followers: false,
            oldest_served: Format::OLDEST_SERVED,
        }
    }
}

impl EngineOptions {
    /// Returns how long the leader delays announcing a new commit index, in case it can be sent
    /// along with a new entry.
    pub(super) const fn commit_delay(&self) -> Duration {
        Duration::from_millis(if self.awaits_followers { 0 } else { 1 })
    }

    /// Returns the options for a production node.
    pub fn for_production() -> Self {
        Self { kept_bytes: Some(KEPT_BYTES), ..Self::default() }
    }

    /// Returns how many of the entries covered by the latest snapshot are kept by routine purges.
    pub(crate) fn entries_kept_after_snapshot(self) -> u64 {
        self.snapshot_every / 10
    }
}

/// Builds the openraft configuration for these timers and options.
pub(crate) fn raft_config(timers: &Timers, options: EngineOptions) -> io::Result<Arc<Config>> {
    let config = Config {
        cluster_name: "dsync".to_owned(),
        heartbeat_interval: timers.heartbeat_ms,
        election_timeout_min: timers.election_min_ms,
        election_timeout_max: timers.election_max_ms,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        allow_log_reversion: None,
        quorum_loss_probe_interval: Some(2 * timers.election_max_ms),
        backoff: Some("50ms 100ms 200ms ..500ms".to_owned()),
        install_snapshot_timeout: 30_000,
        max_payload_entries: u64::try_from(ENTRIES_PER_APPEND.get()).unwrap_or(1),
        // With `kept_bytes` set, `run_log_compaction` triggers both snapshots and purges instead of
        // openraft.
        snapshot_policy: match options.kept_bytes {
            Some(_) => SnapshotPolicy::Never,
            None => SnapshotPolicy::LogsSinceLast(options.snapshot_every),
        },
        max_in_snapshot_log_to_keep: options
            .kept_bytes
            .map_or(options.entries_kept_after_snapshot(), |_| u64::MAX),
        replication_lag_threshold: options.snapshot_every.saturating_mul(2),
        broadcast_submitted_on_append: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(io::Error::other)
}
