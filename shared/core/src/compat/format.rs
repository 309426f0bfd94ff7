//! The format level: defines what nodes may write, so that all nodes of a cluster can read it.
//!
//! During an upgrade, nodes of two versions run side by side, and the earlier version may be
//! started again. So new records, and new rules for old records, are used only when all nodes
//! support them:
//! - G1 The active level never falls, and rises only by a log entry, which all nodes apply at the
//!   same index.
//! - G2 It rises only when every member has announced the new level, including members that are
//!   down.
//! - G3 A new cluster starts at the lowest level that its nodes announced when it formed.
//!
//! [`Rule`] lists what each format introduces. `docs/contribute/formats.md` explains how to add a rule.

mod upgrade;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::upgrade::{Member, Upgrade, pending_upgrade_message};

/// A format level.
///
/// `docs/contribute/formats.md` lists what each level introduces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Format(pub u16);

impl Format {
    /// The lowest level, which is assumed for nodes that do not announce one.
    pub const FIRST: Self = Self(1);
    /// The highest level that this program supports.
    pub const LATEST: Self = Self(7);
    /// The lowest level that this program serves. Data of earlier levels is replayed and then
    /// raised to this one, and their programs are refused in the handshake.
    pub const OLDEST_SERVED: Self = Self(7);

    /// Returns whether `rule` applies in this format.
    #[doc(hidden)]
    pub fn has(self, rule: impl Introduced) -> bool {
        self >= rule.since()
    }

    /// Checks that this program supports the level.
    ///
    /// # Errors
    /// Returns a message with upgrade advice if the level requires a later version.
    pub fn check(self) -> Result<Self, String> {
        if self <= Self::LATEST {
            return Ok(self);
        }
        Err(format!(
            "the cluster uses format {self}, but this version of dsd supports formats up to {}: \
             run the later version on this node",
            Self::LATEST
        ))
    }
}

/// A rule that one format introduces, and that all later formats keep.
pub trait Introduced {
    /// Returns the first format that has this rule.
    fn since(self) -> Format;
}

impl Introduced for Rule {
    fn since(self) -> Format {
        Self::since(self)
    }
}

/// Defaults to the latest format, so that a new state machine uses the latest rules.
impl Default for Format {
    fn default() -> Self {
        Self::LATEST
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Defines [`Rule`] from a table of formats and the rules that each one introduces.
macro_rules! rules {
    ($($format:expr => { $($(#[$doc:meta])+ $rule:ident,)* })+) => {
        /// A record or a behavior that a format introduces, and that all later formats keep.
        ///
        /// Rules are never stored or sent, so they can be renamed and reordered. The format of a
        /// released rule must not change, because logs would then replay to other states.
        #[doc(hidden)]
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Rule {
            $($($(#[$doc])+ $rule,)*)+
        }

        impl Rule {
            /// Returns the first format that has this rule.
            pub const fn since(self) -> Format {
                match self {
                    $($(Self::$rule => $format,)*)+
                }
            }

            /// Returns the rule whose variant has this name.
            pub(crate) fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($(stringify!($rule) => Some(Self::$rule),)*)+
                    _ => None,
                }
            }
        }
    };
}

rules! {
    Format(2) => {
        // Nodes and Raft
        /// Nodes report the progress of an upgrade, and finish it on request.
        UpgradeRequests,
        /// A cluster id contains the format at which the cluster was formed.
        FormatInClusterId,
        /// The identity file has a header that nodes of format 1 refuse.
        FormatInIdentity,
        /// The log and the snapshots record the active format.
        FormatInLog,
        /// A partly uploaded backup is discarded when its sender stops sending.
        RestoreTimeout,
        /// Nodes compare the extents of their logs to detect a rolled-back disk.
        RollbackDetection,
        /// A node tells its peers why it stops or cannot start.
        ShutdownNotices,
        /// Restored jobs and cache keys keep the remaining times that they had in the backup.
        RestoreKeepsTimeLeft,

        // Locks
        /// A client can acknowledge replies while it still waits for earlier ones.
        Acknowledge,
        /// An administrator can raise the next fencing token.
        RaiseToken,
        /// One command opens a session and acquires locks in it.
        Take,
        /// A session that drops saved replies still accepts earlier requests that arrive late.
        LateSessionRequests,
        /// A wounded holder keeps its grant if the older request has given up.
        LiftWounds,
        /// A restore keeps the grants of live clients.
        RestoreMergesLocks,
        /// The lock state records which clusters its sessions come from.
        LockHistory,

        // Queues
        /// Queue commands can carry a key by which retries are deduplicated.
        Once,
        /// The work of a sweep is divided among all queues that have work due.
        FairSweep,
        /// A pop is remembered for a limited time, even if its lease is longer.
        BoundedPopMemory,
        /// A push to a queue that is above its limit drops two jobs instead of one.
        ShrinkToLimit,
        /// A new dead letter removes the oldest ones if there are too many or they are too old.
        TrimDeadLetters,
        /// A list of ready jobs in Redis may begin with stale entries.
        StaleListHeads,

        // Cache
        /// The id of a cache write depends on its content as well as on its request.
        DerivedWriteIds,
        /// A cache node can reach the leader of the backing store through another node.
        RelayedStoreCalls,
        /// A write to a full cache removes expired keys before it is refused.
        SweepWhenFull,
        /// Restored versions continue above those of other clusters that had the same backup.
        RestoreVersionFloor,
    }

    Format(3) => {
        // Nodes and Raft
        /// The log records the origin of a cluster, whose counters can start from the clock.
        Origin,
        /// A restore advances tokens, receipts and versions according to the clock.
        RestoreFollowsClock,
        /// Members can be added, removed and moved to another address.
        MembershipChanges,
        /// Nodes compare hashes of their states.
        StateHashes,
        /// A node announces a requested stop, which earlier nodes would report as a failure.
        LeaveNotices,
        /// A node reports its own problems, and probes a role as a client would.
        NodeReports,
        /// The data in Redis refuses the scripts of earlier formats.
        RedisFence,
        /// Promoting a Redis replica counts as a new server run, even if the run id is unchanged.
        RedisPromotions,

        // Locks
        /// Each level of a grant is one session, with its own lease and its own release.
        Levels,
        /// A `Take` command states explicitly that its client renews the session, regardless of the
        /// session's description.
        SelfRenewingTake,
        /// A session can be closed after a delay.
        CloseLater,
        /// Deadlock detection and wound-wait follow the requests of nested commands.
        NestedDeadlocks,
        /// A waiting nested command is checked again when the levels of an enclosing command change.
        NestedWaiters,
        /// The lease in the reply to a `Take` command is capped at the maximum hold time of its
        /// grants.
        LeaseWithinMaxHold,
        /// A grant has a note and an age.
        GrantNotes,
        /// An acquire can have a note, and a short lease while it waits. A `Take` command can use
        /// an existing session.
        AcquireOptions,
        /// A restore deducts the time since the last log entry from running leases.
        RestoreAgesLeases,
        /// A restore identifies a lost grant by its lock and token, not by the token alone.
        LostGrantsByLock,
        /// A backup of an unnamed cluster is recognized when it is restored again.
        NamedBackupSources,

        // Queues
        /// A job can have options, such as a group.
        JobOptions,
        /// A consumer can report the progress and the result of a job.
        JobResults,
        /// A single job can be changed or cancelled by its id.
        JobChanges,
        /// Jobs can be looked up and scanned with their details.
        JobQueries,
        /// A queue has settings, such as a default lease.
        QueueSettings,
        /// A queue has fences, which an administrator can clear.
        QueueFences,
        /// The queue state tracks wall-clock time.
        QueueClock,
        /// Schedules push jobs at set times.
        Schedules,
        /// The receipt of an ack is remembered even if the deduplication window is short.
        RememberReceipts,
        /// At the maximum number of queues, an unused queue is removed to make room for a new one.
        ForgetSpareQueues,
        /// A job records when it was leased.
        LeaseStartTime,
        /// A pop never delivers an expired job that the sweep has not removed yet.
        StrictJobTtl,
        /// A command that moved no jobs is deduplicated too, so that its retry moves none.
        RememberEmptyMoves,

        // Cache
        /// A cache change can be an edit, with a condition, an expiry and a fence.
        CacheEdits,
        /// The cache accepts long keys.
        LongKeys,
        /// The store records invalidations, so that it can refuse the result of an outdated load.
        CacheLoads,
        /// The cache has an eviction policy, and pins keys that may be locks.
        Eviction,
    }

    Format(4) => {
        // Nodes and Raft
        /// Commands and snapshots contain records, which can gain optional fields.
        Records,
        /// An error carries its cause as data.
        ErrorCauses,
        /// Node reports, probes and exit reasons are sent as data instead of text.
        StructuredReports,
        /// Access tokens are managed by the cluster.
        ClusterTokens,
        /// An operator can found a cluster with a request.
        ClusterInit,
        /// A node can have all roles, so a request can name the role that it is for.
        AllRoles,
        /// A node stays with the cluster that it has served until an operator accepts another.
        ServedClusters,
        /// A node stops if its state differs from the majority's, instead of only reporting it.
        HaltWhenOutvoted,
        /// Nodes compare their last committed entries.
        LogConflictDetection,
        /// Nodes tell each other how much memory the state may take.
        MemoryBudgets,
        /// The roster records rivals (nodes that claim a member's name), and the addresses of
        /// removed members.
        Rivals,

        // Locks
        /// A `Take` command that opens a session can have a note and a maximum hold time.
        TakeOptions,
        /// Lock events include their notes and wall-clock timestamps.
        EventDetails,

        // Queues
        /// A caller can wait for one specific push of a job to finish, even if its id is pushed
        /// again.
        Generations,
        /// A leased job that is replaced, or cancelled with its successor, counts as cancelled.
        SupersededJobs,
        /// A remembered job id records whether the job was cancelled or had a result.
        MarkStoredEnds,
        /// When the limit on stored job outcomes is reached, the outcome being added is not the one
        /// evicted.
        KeepNewestEnd,
        /// A group's concurrency slots go to its first jobs in delivery order, whether or not those
        /// jobs already have a slot.
        OneOrderPerGroup,
        /// When a leased job returns to its group, a waiting job that comes before it is admitted.
        AdmitAfterReturn,
        /// A job that is rescheduled for later frees its concurrency slot in its group.
        RescheduleLeavesGroup,
        /// A leased job that is purged keeps its group's concurrency slot until the lease ends.
        PurgeKeepsPlaces,
        /// A full queue can drop jobs that are waiting for a concurrency slot in their group.
        DropWaitingJobs,
        /// A pop is remembered for as long as one of its jobs is leased.
        RememberLeasedPops,
        /// A job records the receipt of its first expired lease.
        RememberExpiredLease,
        /// Headers count several times their length toward the size limit of a pop's reply.
        WeightedHeaders,
        /// A command can change individual settings of a queue.
        AdjustSettings,
        /// A released job can wait before it is delivered again.
        DelayedRelease,
        /// The jobs leased by a pop can be requeued even if the pop was retried.
        AbandonPop,
        /// One request acknowledges jobs and pops the next ones.
        AckAndPop,
        /// A queue records when it was paused, and by whom.
        PauseDetails,
        /// Nodes explain why a queue is stuck.
        QueueObstacles,
        /// An export includes every job that exists for the whole duration of the export.
        CompleteExports,
        /// A scheduled job can have a time to live that applies after a redrive.
        ScheduleRedriveTtl,
        /// A cron expression can have a step without a range, as in `0/5`.
        CronStepsWithoutRange,

        // Cache
        /// Cache nodes send batches of calls to home nodes and to the backing store.
        CacheBatches,
        /// Several changes of one key can be merged into one write.
        MergedWrites,
        /// Accepted deletes and flushes are completed later if they are interrupted.
        DurableRemovals,
        /// A key can expire at an absolute wall-clock time.
        AbsoluteExpiry,
        /// The reply to a heartbeat includes the store's pending removals and counters.
        HeartbeatNews,
        /// The store counts the keys that have expired.
        CountExpiredKeys,
        /// Pinned keys and fences may use only a share of the cache.
        PinnedShare,
        /// A long-lived Django session is not pinned, although it is created like a lock.
        UnpinnedWebSessions,
        /// A plain write that replaces a pinned key unpins it.
        OverwriteEndsPin,
    }

    Format(5) => {
        /// A node tells other nodes the position of a `SCAN` cursor that it has issued.
        ScanCursorLookup,
        /// If a cluster's counters (tokens, sessions, receipts and versions) started from the wall
        /// clock, each new leader advances them according to the current time.
        TermFollowsClock,
        /// Queues report their memory usage, and job results and errors are trimmed when memory is
        /// low.
        TrimHistory,
        /// Redis may exceed `maxmemory` by a limited amount to accept follow-up jobs and pushes to
        /// small queues.
        PushReserve,
        /// A queue counts the dead letters that its limits have deleted.
        CountDroppedDeadLetters,
        /// A schedule can skip a run while its previous job is unfinished.
        NoOverlap,
        /// When many lock outcomes are stored, refusals are stored without the list of holders.
        CompactRefusals,
        /// The lock leader reports the locks that requests keep giving up on.
        SkippedLocks,
        /// A value that a failed write has made outdated is evicted even if it is pinned.
        EvictOutdatedPins,
        /// Once pinned keys use half of the cache, new long-lived lock keys are stored unpinned.
        /// Short-lived ones are still pinned, up to three quarters of the cache.
        PinReserve,
        /// A home node sends revocations in batches, and a node that keeps its copy returns the
        /// item.
        RevocationBatches,
    }
    Format(6) => {
        /// The commands of one queue log entry share a budget for the work that they do on the side:
        /// processing due jobs, and admitting the waiting jobs of groups.
        QueueEntryBudget,
        /// One lock log entry ends a limited number of expired sessions, grants and waits.
        ExpiryBudget,
        /// A `wound-wait` request is refused if it would preempt too many grants.
        VictimLimit,
        /// A cache on Raft takes numbered batches of writes from each node, instead of using the
        /// directory, unless a node uses write-back.
        OrderedWrites,
        /// A cached key whose time to live is changed remembers the version of its value.
        ValueVersions,
        /// A job that returns after a delay becomes ready at the tail of its priority.
        RetriesJoinTail,
        /// Nodes delete dropped jobs, and the dead letters of queues that allow it, to free memory.
        DeleteDeadLetters,
        /// Trimming keeps the summary line of an error, and removes the progress of a failed job.
        TrimKeepsSummary,
        /// A node can check whether a backup fits before it is uploaded.
        RestoreChecks,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_applies_in_its_format_and_all_later_ones() {
        let holds = [1, 2, 3, 4].map(|number| Format(number).has(Rule::Levels));
        assert_eq!(holds, [false, false, true, true]);
    }

    #[test]
    fn unsupported_format_is_refused_with_upgrade_advice() {
        assert_eq!(Format::LATEST.check(), Ok(Format::LATEST));
        let why = Format(Format::LATEST.0 + 1).check().unwrap_err();
        assert!(why.contains("uses format 8") && why.contains("up to 7: run the later"), "{why}");
    }
}
