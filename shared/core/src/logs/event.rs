//! Names of events. They must not change, because scripts search for them.

use std::fmt;

/// Declares the events with their names.
macro_rules! events {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// An event of a node or its cluster. Log lines about it have its name in the field
        /// `event`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum NodeEvent {
            $($(#[$doc])* $variant,)*
        }

        impl NodeEvent {
            /// Every event.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the event's name as it appears in log lines.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }
        }
    };
}

events! {
    /// A node started to listen.
    NodeStarted = "node-started",
    /// A node was asked to stop.
    NodeStopping = "node-stopping",
    /// A new cluster was formed.
    ClusterFormed = "cluster-formed",
    /// A node joined a cluster.
    ClusterJoined = "cluster-joined",
    /// A leader was elected.
    LeaderChanged = "leader-changed",
    /// A node knows no leader.
    LeaderLost = "leader-lost",
    /// Raft failed at a node, and the node stopped.
    RaftStopped = "raft-stopped",
    /// A member was replaced or removed, or a membership change of a previous leader was finished.
    MembersChanged = "members-changed",
    /// A backup was restored.
    SnapshotRestored = "snapshot-restored",
    /// The set of queue nodes changed.
    RingChanged = "ring-changed",
    /// Redis can be used.
    RedisConnected = "redis-connected",
    /// Redis cannot be used.
    RedisLost = "redis-lost",
    /// Redis has lost all its data.
    RedisEmptied = "redis-emptied",
    /// A lock was taken away by force.
    LockForced = "lock-forced",
    /// A request that needs the admin right was executed.
    AdminAction = "admin-action",
}

impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
