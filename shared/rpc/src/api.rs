//! The service that clients call, and its messages.
//!
//! Append only: the position of a method or variant is its number on the wire (golden-byte tests).

use dsync_core::compat::format::{Format, Upgrade};
use dsync_core::node::{ALL_ROLES, ClusterId, DirectoryEntry, RaftId, Role};
use dsync_core::problem;
use dsync_core::queue::redis::BackupStep;
use dsync_core::raft::change::{MemberList, MemberRequest};
use serde::{Deserialize, Serialize};

mod answer;
mod cache;
mod expiry;
mod lock;
mod logs;
mod node_environment;
mod queue;
mod request;
mod request_rules;
mod restore;
mod target;
mod tokens;

pub use answer::{Answer, NodeAnswer, ReplyFields};
pub use cache::{
    CacheReply, CacheRequest, CacheStats, Changed, GetResult, INVALIDATION_KNOWN, Inspected,
    KEYS_MAX, KeyRequest, LineView, LoadTurn, Source, ViewMember, ViewReport,
};
#[doc(hidden)]
pub use expiry::Expiry;
#[doc(hidden)]
pub use lock::EventPage;
pub use lock::{LockReply, LockRequest};
pub use logs::{LOGS_MAX, LOGS_WAIT_MAX_MS, LogLevel, LogLine, LogPage};
pub use node_environment::NodeEnvironment;
#[doc(hidden)]
pub use queue::{ACK_AND_POP_WAIT, AckAndPop, Explain, Explained};
pub use queue::{
    ACK_WAIT, Durability, POP_WAIT_MAX_MS, QueueReply, QueueRequest, Ring, RingMember,
};
pub use request::{Affinity, RoleRequest, Rules, ServiceRequest};
#[doc(hidden)]
pub use restore::RestoreCheck;
#[doc(hidden)]
pub use target::request_target;
#[doc(hidden)]
pub use tokens::{TokenChange, TokenNews, TokenReport};

/// The RPC service that every node offers to clients.
#[tarpc::service]
pub trait Node {
    /// Handles a lock request. Any node accepts it, and forwards it if it cannot serve it.
    async fn lock(head: RequestHeader, request: LockRequest) -> NodeAnswer<LockReply>;
    /// Handles an admin request about nodes, Raft or membership.
    async fn admin(head: RequestHeader, request: AdminRequest) -> NodeAnswer<AdminReply>;
    /// Handles a queue request. Any node accepts it, and forwards it if it cannot serve it.
    async fn queue(head: RequestHeader, request: QueueRequest) -> NodeAnswer<QueueReply>;
    /// Handles a cache request. Any node accepts it, and nodes of other roles forward it.
    async fn cache(head: RequestHeader, request: CacheRequest) -> NodeAnswer<CacheReply>;
}

/// The header of every request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RequestHeader {
    /// Identifies the request, also in the logs of all nodes that it passes.
    pub request_id: u128,
    /// The number of times the request was forwarded. At [`HOPS_MAX`], it is not forwarded again.
    pub hops: u8,
    /// The node that must answer (NODE_ID or `host:port`), for requests about one node.
    pub target: Option<String>,
    /// When this copy of the request expires. If it is unset, the connection sets it.
    #[doc(hidden)]
    pub expiry: Expiry,
}

/// The maximum number of times a request may be forwarded.
pub const HOPS_MAX: u8 = 3;

/// Requests of the admin service, which inspects and manages nodes, Raft and membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Checks that the node answers.
    Ping,
    /// Returns the node's identity, configuration and view of its peers.
    NodeInfo,
    /// Returns the nodes that this node knows.
    Directory,
    /// Returns the node's Raft status.
    RaftStatus,
    /// Proposes an empty entry and measures its stages. Forwarded to the leader.
    RaftProbe,
    /// Transfers Raft leadership to the node named in `to`.
    RaftTransfer {
        /// The `NODE_ID` of the new leader.
        to: String,
    },
    /// Replaces a voter by an empty node with the same NODE_ID.
    RaftReplace {
        /// The `NODE_ID` of the voter to replace.
        node: String,
    },
    /// Reads a chunk of a snapshot. The first call, with `offset` 0, takes the snapshot.
    SnapshotRead {
        /// The id of the transfer: 0 in the first call, and afterwards the id from the first reply.
        id: u64,
        /// Offset of the chunk.
        offset: u64,
    },
    /// Writes a chunk of a snapshot to restore. The last one has `done` set, and replaces the
    /// state.
    SnapshotWrite {
        /// The id of the transfer, which the client chooses.
        id: u64,
        /// Offset of the chunk.
        offset: u64,
        /// The chunk, at most 256 KiB.
        data: Vec<u8>,
        /// True for the last chunk.
        done: bool,
    },
    /// Connects from this node to `address`, and reports the result.
    DialCheck {
        /// The address to connect to, as `host:port`.
        address: String,
    },
    /// Returns the state of the node's machine, and of the Redis that it uses.
    Surroundings {
        /// Whether to test that Redis accepts writes, with a key that expires after a second.
        writes: bool,
    },
    /// Returns the node's log.
    Logs {
        /// Only lines with a higher sequence number are returned. Zero selects all stored lines.
        after: u64,
        /// The least severe log level to return.
        level: LogLevel,
        /// Whether to return only the lines that report an event.
        events_only: bool,
        /// Maximum number of lines, oldest first (up to [`LOGS_MAX`]).
        limit: u32,
        /// Maximum wait for the first line (up to [`LOGS_WAIT_MAX_MS`]).
        wait_ms: u64,
    },
    /// Returns the formats that the nodes of this role support, and the active one. Forwarded to
    /// the leader.
    Formats,
    /// Activates the latest format, if every member has announced it. Forwarded to the leader.
    FinishUpgrade,
    /// Shows or changes the members of the node's Raft group. Forwarded to the leader.
    Members(MemberRequest),
    /// Returns the node's problems, and the reasons why other nodes have exited.
    #[doc(hidden)]
    Report,
    /// Tests a role by sending typical client requests through this node, under a reserved name.
    #[doc(hidden)]
    ClientProbe(problem::ProbeRequest),
    /// Creates the clusters of the nodes that are listed in the receiver's `JOIN`.
    #[doc(hidden)]
    Init,
    /// Performs `Init` for one role. It is sent to the first of the nodes that will form that
    /// role's cluster.
    #[doc(hidden)]
    Found(RoleRequest),
    /// Makes the node forward the role's requests to the only running cluster of that role, even if
    /// it used another cluster before.
    #[doc(hidden)]
    Accept(RoleRequest),
    /// Returns this node's copy of the cluster's access tokens, after merging in any additions.
    #[doc(hidden)]
    Tokens(TokenChange),
    /// Checks that there is room to restore a backup, and changes nothing. Forwarded to the leader.
    #[doc(hidden)]
    CheckRestore(RestoreCheck),
    /// Fails with `Conflict` if the node's Redis has lost its data. Unlike `Report`, it also finds a
    /// loss since the node's last periodic check.
    #[doc(hidden)]
    CheckDataLoss,
    /// Tells the nodes that share this node's Redis that a backup has replaced its lost data.
    #[doc(hidden)]
    ClearDataLoss,
    /// Returns the largest clients, producers, keys and scripts of the node.
    #[doc(hidden)]
    Usage,
    /// Makes the node's Redis keep the jobs that finish during a backup.
    #[doc(hidden)]
    RedisBackup { backup: u64, step: BackupStep },
}

/// Replies of the admin service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminReply {
    /// Reply to `Ping`.
    Pong,
    /// Reply to `NodeInfo`.
    Node(Box<NodeInfo>),
    /// Reply to `Directory`.
    Directory(Vec<DirectoryEntry>),
    /// Reply to `RaftStatus`.
    Raft(Box<RaftStatus>),
    /// Reply to `RaftProbe`.
    Probe(Probe),
    /// Reply to `RaftTransfer`, `RaftReplace`, `CheckRestore`, `CheckDataLoss`, `ClearDataLoss`,
    /// `RedisBackup`, `Init`, `Found` and `Accept`, and to every `SnapshotWrite` but the last.
    Done(String),
    /// Reply to `SnapshotRead`.
    Snapshot {
        /// The id for the next call.
        id: u64,
        /// The total size of the snapshot in bytes.
        total: u64,
        /// The chunk at the requested offset.
        data: Vec<u8>,
    },
    /// Reply to `DialCheck`.
    Dial(DialReport),
    /// Reply to `Surroundings`.
    Surroundings(Box<NodeEnvironment>),
    /// Reply to `Logs`.
    Logs(LogPage),
    /// Reply to `Formats` and `FinishUpgrade`.
    Formats(Box<Upgrade>),
    /// Reply to `Members`.
    Members(Box<MemberList>),
    /// Reply to `Report`.
    #[doc(hidden)]
    Report(Box<problem::NodeReport>),
    /// Reply to `ClientProbe`.
    #[doc(hidden)]
    ClientProbe(Box<problem::ProbeReport>),
    /// Reply to `Tokens`.
    #[doc(hidden)]
    Tokens(TokenReport),
    /// Reply to the last `SnapshotWrite`.
    Restored {
        /// The number of locks, jobs or keys that were restored.
        count: u64,
    },
    /// Reply to `Usage`.
    #[doc(hidden)]
    Usage(Box<dsync_core::work::usage::UsageReport>),
}

/// A configuration value and its source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The name of the setting.
    pub key: String,
    /// The value, with secrets masked.
    pub value: String,
    /// Where the value was set: `flag --x`, `environment`, `file:line` or `default`.
    pub source: String,
}

/// A node's view of one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerView {
    /// The address that is configured or learned.
    pub address: String,
    /// The peer's `NODE_ID`, if it is known.
    pub node: Option<String>,
    /// Time since the last successful exchange of hellos with the peer.
    pub last_hello_ms_ago: Option<u64>,
    /// The last error from contacting the peer.
    pub last_error: Option<String>,
}

/// Information that a node reports about itself. Reading it needs no quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's `NODE_ID`.
    pub node: String,
    /// The role of the node.
    pub role: Role,
    /// The address that the node advertises.
    pub address: String,
    /// The address that the node listens on.
    pub listen: String,
    /// Version of the program.
    pub version: String,
    /// The cluster that the node belongs to, if any.
    pub cluster: Option<ClusterId>,
    /// Identifies the current run of the node's process. It increases with every start, but is not
    /// a count of starts.
    pub incarnation: u64,
    /// Time since the process started.
    pub uptime_ms: u64,
    /// The state of the node: `forming`, `serving`, `no-leader`, `no-store`, or `joining` (a cache
    /// node that does not serve keys yet).
    pub state: String,
    /// Current problems, as text.
    pub problems: Vec<String>,
    /// The format whose activation is in the node's log, but not committed.
    pub pending_format: Option<Format>,
    /// Effective configuration.
    pub settings: Vec<Setting>,
    /// The node's view of each of its peers.
    pub peers: Vec<PeerView>,
    /// The last warnings in the log, oldest first, at most 50.
    pub warnings: Vec<String>,
    /// Open client connections.
    pub connections: u32,
    /// Process id.
    pub pid: u32,
}

impl NodeInfo {
    /// Returns whether the node runs with `NODE_TYPE=all`.
    #[doc(hidden)]
    pub fn has_all_roles(&self) -> bool {
        self.settings.iter().any(|one| one.key == "NODE_TYPE" && one.value == ALL_ROLES)
    }

    /// Merges in the information of another role of the same node. The merged state is `serving`
    /// only if every role is serving.
    #[doc(hidden)]
    pub fn merge_role_info(&mut self, other: Self) {
        if self.state == "serving" {
            self.state = other.state;
        }
        let problems = other.problems.iter();
        self.problems.extend(problems.map(|problem| format!("{}: {problem}", other.role)));
        // Prefer the other role's settings, because the lock role never uses Redis.
        self.settings = other.settings;
    }
}

/// The result of a connection attempt from a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DialReport {
    /// The name of a [`dsync_core::problem::DialClass`]; later versions may add others.
    pub class: String,
    /// A human-readable description of the result.
    pub detail: String,
    /// The identity of the other side, if it answered.
    pub node: Option<String>,
    /// How long the connection attempt took.
    pub elapsed_ms: u64,
}

/// The stages of a probe, each in microseconds after the request arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Log index of the empty entry.
    pub index: u64,
    /// The Raft term of the leader.
    pub term: u64,
    /// When the entry was flushed to the leader's disk.
    pub flushed_us: u64,
    /// When each follower was first known to have the entry, as (node, µs).
    pub acked_us: Vec<(String, u64)>,
    /// When the entry was committed.
    pub committed_us: u64,
    /// When the entry was applied.
    pub applied_us: u64,
}

/// The Raft status of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftStatus {
    /// The node's `NODE_ID`.
    pub node: String,
    /// The address that the node advertises.
    pub address: String,
    /// The node's Raft id.
    pub id: RaftId,
    /// The cluster that the node belongs to, if any.
    pub cluster: Option<ClusterId>,
    /// The node's Raft state: `leader`, `follower`, `candidate`, `learner`, `forming` or `stopped`.
    pub state: String,
    /// The latest term that the node has seen.
    pub term: u64,
    /// The candidate that the node voted for, and whether that candidate won.
    pub vote: Option<(RaftId, bool)>,
    /// The current leader, as far as the node knows (NODE_ID).
    pub leader: Option<String>,
    /// Last index in the node's log.
    pub last_log_index: u64,
    /// Last index that is known to be on the node's disk.
    pub flushed: u64,
    /// Last committed index that the node knows.
    pub committed: u64,
    /// Last applied index.
    pub applied: u64,
    /// Last index in the node's snapshot.
    pub snapshot: u64,
    /// Last index that was removed from the node's log.
    pub purged: u64,
    /// The members that vote, each with its `NODE_ID`, address and Raft id.
    pub voters: Vec<(String, String, RaftId)>,
    /// The members that only receive the log, each with its `NODE_ID`, address and Raft id.
    pub learners: Vec<(String, String, RaftId)>,
    /// Whether a membership change is in progress.
    pub joint: bool,
    /// On the leader: time since the last acknowledgement by a quorum.
    pub quorum_ack_age_ms: Option<u64>,
    /// On a follower: time since the last contact with the leader.
    pub leader_contact_age_ms: Option<u64>,
    /// On the leader: the state of each peer.
    pub replication: Vec<Replication>,
    /// Median duration of the recent flushes: at most 1 000, from the last 1 to 10 minutes.
    pub fsync_p50_us: u64,
    /// The 99th percentile of the recent flush durations, or their median if there were fewer than
    /// 100 flushes. A slow flush that is still in progress can raise this value.
    pub fsync_p99_us: u64,
    /// Elections in the last minute.
    pub elections_last_minute: u32,
    /// Why the last election started, and how it ended.
    pub last_election: Option<String>,
    /// Fingerprint of the configured member list.
    pub fingerprint: u64,
    /// Hash of the state after `applied`; 0 if the state is large and was hashed recently.
    pub state_hash: u64,
    /// Minimum and maximum election timeout.
    pub election_timeout_ms: (u64, u64),
    /// Current problems, as text.
    pub problems: Vec<String>,
}

/// The replication state of a peer, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The peer's Raft id.
    pub id: RaftId,
    /// The peer's `NODE_ID`.
    pub node: String,
    /// Last index that is known to be on the peer's disk.
    pub matched: Option<u64>,
    /// Number of log entries by which the peer is behind the leader.
    pub lag: u64,
    /// Time since the peer's last answer.
    pub heartbeat_age_ms: Option<u64>,
}
