//! The rules by which the state machines of formats 1 to 6 differ from today's.

use crate::compat::format::{Format, rules};

rules! {
    /// A rule that every served format has, but that an old log or snapshot may lack.
    ///
    /// Only the state machines and the code that reads stored files may test these rules. The
    /// format of a rule must not change, because logs would then replay to other states.
    pub enum Replay;

    Format(2) => {
        // Nodes and Raft
        /// A cluster id contains the format at which the cluster was formed.
        FormatInClusterId,
        /// The identity file has a header that nodes of format 1 refuse.
        FormatInIdentity,
        /// The log and the snapshots record the active format.
        FormatInLog,
        /// A partly uploaded backup is discarded when its sender stops sending.
        RestoreTimeout,
        /// Restored jobs and cache keys keep the remaining times that they had in the backup.
        RestoreKeepsTimeLeft,

        // Locks
        /// A client can acknowledge replies while it still waits for earlier ones.
        Acknowledge,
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

        // Cache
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

        // Locks
        /// Each level of a grant is one session, with its own lease and its own release.
        Levels,
        /// A `Take` command states explicitly that its client renews the session, regardless of the
        /// session's description.
        SelfRenewingTake,
        /// Deadlock detection and wound-wait follow the requests of nested commands.
        NestedDeadlocks,
        /// A waiting nested command is checked again when the levels of an enclosing command change.
        NestedWaiters,
        /// The lease in the reply to a `Take` command is capped at the maximum hold time of its
        /// grants.
        LeaseWithinMaxHold,
        /// A grant has a note and an age.
        GrantNotes,
        /// A restore deducts the time since the last log entry from running leases.
        RestoreAgesLeases,
        /// A restore identifies a lost grant by its lock and token, not by the token alone.
        LostGrantsByLock,
        /// A backup of an unnamed cluster is recognized when it is restored again.
        NamedBackupSources,

        // Queues
        /// A job can have options, such as a group.
        JobOptions,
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
        /// The store records invalidations, so that it can refuse the result of an outdated load.
        CacheLoads,
        /// The cache has an eviction policy, and pins keys that may be locks.
        Eviction,
    }

    Format(4) => {
        // Nodes and Raft
        /// Commands and snapshots contain records, which can gain optional fields.
        Records,

        // Queues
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
        /// A queue records when it was paused, and by whom.
        PauseDetails,
        /// An export includes every job that exists for the whole duration of the export.
        CompleteExports,

        // Cache
        /// Several changes of one key can be merged into one write.
        MergedWrites,
        /// Accepted deletes and flushes are completed later if they are interrupted.
        DurableRemovals,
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
        /// If a cluster's counters (tokens, sessions, receipts and versions) started from the wall
        /// clock, each new leader advances them according to the current time.
        TermFollowsClock,
        /// Queues report their memory usage, and job results and errors are trimmed when memory is
        /// low.
        TrimHistory,
        /// A queue counts the dead letters that its limits have deleted.
        CountDroppedDeadLetters,
        /// When many lock outcomes are stored, refusals are stored without the list of holders.
        CompactRefusals,
        /// A value that a failed write has made outdated is evicted even if it is pinned.
        EvictOutdatedPins,
        /// Once pinned keys use half of the cache, new long-lived lock keys are stored unpinned.
        /// Short-lived ones are still pinned, up to three quarters of the cache.
        PinReserve,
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
    }

    Format(7) => {
        /// Nested commands that do not enclose each other take turns in the grant that they enter.
        NestedTurns,
        /// Only a grant that was requested with `wound-wait` can be wounded.
        WoundsNeedConsent,
        /// A job records that neither its producer nor its queue has chosen its limit of attempts.
        DefaultAttempts,
        /// A queue runs one job of each group at a time, unless its settings say otherwise.
        SerialGroups,
        /// From its second failed attempt on, a job returns to the tail even without a delay.
        FailuresJoinTail,
        /// Dead letters have no limit by count or age, and final states none by count.
        UnlimitedHistory,
        /// A dead letter holds its id only for the dedup window, and is renamed instead of deleted
        /// when another job takes the id.
        RenameDeadLetters,
        /// A push that displaces a successor is reported as a replacement.
        ReportReplacedSuccessor,
        /// A queue remembers the ids of acknowledged jobs and of finished pops by their hashes.
        HashedIds,
        /// A queue keeps a reply until every retry of its request has expired.
        RepliesOutliveRetries,
        /// Times to live and delays also run during an outage, and between a backup and its restore.
        Downtime,
        /// The cache has no directory, and its snapshot has the progress of an import.
        OneCache,
    }
}
