//! The service between nodes of one role, for discovery and Raft. It uses dsync's own types.
//!
//! The log on disk stores the same types after a version byte, so variants may only be appended.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dsync_core::cache::op::Key;
#[cfg(doc)]
use dsync_core::compat::format::Rule;
use dsync_core::node::{ClusterId, Hello, RaftId};
use dsync_core::problem::ExitReport;
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::follow_ups::FollowUpNews;
use dsync_core::raft::replicas::StateHash;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tarpc::client::RpcError;
use tarpc::context::Context;

use crate::api::TokenNews;

mod cache;

pub use cache::{CacheAnswer, CacheCall};

/// Requests between nodes.
#[tarpc::service]
pub trait Peer {
    /// Exchanges discovery hellos. Any node answers any other node.
    async fn hello(from: Hello) -> Result<Hello, CausedFault>;
    /// A Raft call for one particular node.
    async fn raft(to: Destination, call: RaftCall) -> Result<RaftReply, CausedFault>;
    /// A call between cache nodes.
    async fn cache(cluster: ClusterId, call: CacheCall) -> Result<CacheAnswer, CausedFault>;
    /// Reports why a node stops or cannot start.
    async fn exits(exit: ExitReport) -> Result<(), CausedFault>;
    /// Compares the cluster's access token list with the peer's copy.
    async fn tokens(news: TokenNews) -> Result<TokenNews, CausedFault>;
    /// Returns the last key that a `SCAN` cursor has passed, if the receiver issued it.
    async fn scan_cursor(cursor: u64) -> Result<Option<Key>, CausedFault>;
    /// Reports that a task's follow-up was refused, or is no longer at risk.
    async fn follow_up(news: FollowUpNews) -> Result<(), CausedFault>;
}

impl PeerClient {
    /// Sends any request, as `NodeClient::call` does.
    pub(crate) fn call(
        &self,
        context: Context,
        request: PeerRequest,
    ) -> BoxFuture<'_, Result<PeerResponse, RpcError>> {
        Box::pin(self.0.call(context, request))
    }
}

/// Identifies the intended receiver of a Raft call. Any other node refuses the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// Raft id of the receiver.
    pub to: RaftId,
    /// Raft id of the sender.
    pub from: RaftId,
}

/// Describes how far a node's Raft log extends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRange {
    /// The term of the node's vote.
    pub term: u64,
    /// The index of the log entry up to which the range extends.
    pub index: u64,
}

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The index of the entry in the log.
    pub index: u64,
}

/// A node's Raft vote: a term, and the candidate that it supports in that term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term in which the vote was cast.
    pub term: u64,
    /// The candidate.
    pub node: Option<RaftId>,
    /// Whether the candidate was elected.
    pub committed: bool,
}

/// A cluster member, as recorded in the membership entries of the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's `NODE_ID`.
    pub node: String,
    /// The member's address, as `host:port`.
    pub address: String,
}

/// The voters and learners.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Membership {
    /// One set of voters, or two during a membership change.
    pub configs: Vec<BTreeSet<RaftId>>,
    /// All voters and learners, by Raft id.
    pub nodes: BTreeMap<RaftId, Member>,
}

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's position in the log.
    pub id: LogId,
    /// The entry's content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// An empty entry.
    Blank,
    /// An encoded command of the state machine, with its cluster time.
    Normal {
        /// The cluster time of the command, in milliseconds.
        t_ms: u64,
        /// Proposal number at the proposing node, which it uses to recognise its own entries.
        nonce: u64,
        /// The command.
        data: Bytes,
    },
    /// A membership change.
    Membership(Membership),
}

/// A Raft request from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftCall {
    /// Appends entries. Without entries it is a heartbeat.
    Append {
        /// The leader's vote.
        vote: Vote,
        /// The id of the entry that precedes `entries` in the leader's log.
        prev: Option<LogId>,
        /// The last committed entry.
        commit: Option<LogId>,
        /// The entries.
        entries: Vec<Entry>,
        /// The leader's cluster time.
        t_ms: u64,
    },
    /// Requests a vote, or a pre-vote (`pre`).
    Vote {
        /// The candidate's vote.
        vote: Vote,
        /// The candidate's last entry.
        last: Option<LogId>,
        /// Whether this is a pre-vote request.
        pre: bool,
        /// The leader started this election to transfer its leadership, so its own lease does not
        /// prevent it.
        transfer: bool,
    },
    /// A chunk of a snapshot.
    Snapshot {
        /// The leader's vote.
        vote: Vote,
        /// Identifies the snapshot transfer that this chunk belongs to.
        id: u64,
        /// The last entry in the snapshot.
        last: Option<LogId>,
        /// The entry with the current membership.
        membership_at: Option<LogId>,
        /// The current membership.
        membership: Membership,
        /// Offset of the chunk.
        offset: u64,
        /// The chunk.
        data: Bytes,
        /// True for the last chunk.
        done: bool,
    },
    /// The leader transfers its leadership.
    Transfer {
        /// The leader's vote.
        from: Vote,
        /// The next leader.
        to: RaftId,
        /// The entry that the next leader must have before it takes over.
        last: Option<LogId>,
    },
    /// Reports how far the sender's log reaches.
    Standing {
        /// The end of the sender's log.
        has: LogRange,
        /// The position up to which the sender's log is committed and on disk, and so can never be
        /// lost.
        kept: LogRange,
        /// Whether the sender's disk is nearly full.
        short: bool,
    },
    /// Reports what the sender knows about the receiver's membership and log.
    Roster(Acquaintance),
    /// Reports the last entry that the sender has committed.
    Committed(Option<Landmark>),
    /// Asks how much memory the receiver's state machine may use.
    Memory,
    /// Exchanges the latest hashes of the state, so that both nodes detect a mismatch.
    Compare(Vec<StateHash>),
    /// Asks for the receiver's wall-clock time.
    Clock,
}

/// A committed entry that two nodes use to check whether their logs agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Landmark {
    /// The position of the entry in the log.
    pub id: LogId,
    /// The entry's cluster time and nonce (zeros unless the entry is a command), if the entry is
    /// still in the log. The id alone is not enough, because a term can be reused after a disk
    /// image is restored.
    pub stamp: Option<(u64, u64)>,
}

/// What one node knows about another node of its cluster, which need not be a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquaintance {
    /// The number of membership changes that the reporting node has applied.
    pub changes: u64,
    /// The furthest log position that the other node was ever known to have on disk.
    pub kept: LogRange,
    /// Whether the other node was removed from the cluster.
    pub is_removed: bool,
}

/// The reply to a `RaftCall`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftReply {
    /// All entries are on disk.
    Appended,
    /// The entries up to this one are on disk.
    AppendedUpTo(Option<LogId>),
    /// The previous entry does not match.
    Conflict,
    /// The receiver knows a higher vote.
    HigherVote(Vote),
    /// Reply to `Vote`.
    Voted {
        /// The voter's vote.
        vote: Vote,
        /// Whether the vote was granted to the candidate.
        granted: bool,
        /// The voter's last entry.
        last: Option<LogId>,
    },
    /// Reply to `Snapshot`: the receiver's vote.
    Received(Vote),
    /// Reply to `Transfer`.
    Transferring,
    /// Reply to `Standing`: the furthest log position that the sender was ever known to have on
    /// disk.
    Known(LogRange),
    /// Reply to `Compare`.
    Hashes(Vec<StateHash>),
    /// Reply to `Roster`: what the receiver knows about the sender.
    Roster(Acquaintance),
    /// Reply to `Committed`.
    Committed {
        /// The last entry that the receiver has committed.
        last: Option<Landmark>,
        /// Whether the receiver found that the two logs conflict.
        conflicts: bool,
    },
    /// Reply to `Memory`, in bytes.
    Memory(u64),
    /// Like `Appended`, with the index of the last entry that the receiver has applied. Since format 6.
    AppendedAndApplied(u64),
    /// Reply to `Clock`, in milliseconds since 1970.
    Clock(u64),
}
