//! Handles Raft calls from peers: checks their sender and destination, then passes them to
//! openraft.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::peer::{Destination, Membership, RaftCall, RaftReply};
use dsync_core::Code;
use dsync_core::logs::NodeEvent;
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::slow_disks::WRITE_TIMEOUT;
use futures::future::{OptionFuture, join};
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
};
use parking_lot::Mutex;
use tokio::task::unconstrained;
use tokio::time::Instant;

use super::appends::CommitGuard;
use super::applied::AppliedReports;
use super::validate;
use crate::raft::engine::Core;
use crate::raft::state::replica::check_format;
use crate::raft::storage::identity::{Identity, is_same_name};
use crate::raft::storage::snapshot::Draft;
use crate::raft::types::{
    LogId, SnapshotMeta, StoredMembership, TypeConfig, entry_from_peer, log_id_from_peer,
    log_id_to_peer, membership_from_peer, vote_from_peer, vote_to_peer,
};
use crate::task::spawn;

/// A node refuses entries and snapshots once a write has been running for this long.
const DISK_HUNG: Duration = Duration::from_secs(10);

/// A snapshot that is being received.
#[derive(Debug)]
struct Incoming {
    from: u64,
    id: u64,
    meta: SnapshotMeta,
    draft: Draft,
}

/// One piece of a snapshot, with information about the whole.
struct Piece {
    vote: dsync::peer::Vote,
    id: u64,
    last: Option<dsync::peer::LogId>,
    membership_at: Option<dsync::peer::LogId>,
    membership: Membership,
    offset: u64,
    data: bytes::Bytes,
    done: bool,
}

/// The handler of Raft calls of one node.
pub struct RaftService {
    engine: Core,
    identity: Arc<Mutex<Identity>>,
    incoming: tokio::sync::Mutex<Option<Incoming>>,
    installing: Arc<tokio::sync::Mutex<()>>,
    /// The last authenticated sender, because most calls come from the leader.
    last_authenticated: Mutex<Option<(u64, String)>>,
    commits: CommitGuard,
    reports: AppliedReports,
    /// The highest term in which an append has arrived.
    append_term: AtomicU64,
}

impl std::fmt::Debug for RaftService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftService").field("engine", &self.engine).finish_non_exhaustive()
    }
}

fn index_of(id: Option<&LogId>) -> u64 {
    id.map_or(0, LogId::index)
}

fn raft_unavailable_fault(error: impl std::fmt::Display) -> CausedFault {
    CausedFault::unavailable(format!("raft: {error}"))
}

fn invalid_call_fault(error: impl std::fmt::Display) -> CausedFault {
    CausedFault::new(Code::InvalidArgument, format!("invalid raft call: {error}"))
}

impl RaftService {
    /// Creates the handler for this engine.
    pub fn new(engine: Core, identity: Arc<Mutex<Identity>>) -> Self {
        let (incoming, installing, last_authenticated, commits, reports, append_term) =
            Default::default();
        Self {
            engine,
            identity,
            incoming,
            installing,
            last_authenticated,
            commits,
            reports,
            append_term,
        }
    }

    /// Handles a call; `by` is the node in the sender's certificate.
    ///
    /// # Errors
    /// Calls are refused if they are for another cluster, another node or an old instance of this
    /// one, if the sender uses the name of another member, if they are invalid or contain
    /// numbers that would crash this node, or if they contradict what is committed here.
    pub async fn handle_call(
        &self,
        by: Option<&str>,
        to: Destination,
        call: RaftCall,
    ) -> Result<RaftReply, CausedFault> {
        self.check_destination(to)?;
        self.authenticate_sender(by, to.from, &call)?;
        validate::check(&call, || self.engine.validation_baseline()).map_err(invalid_call_fault)?;
        self.check_sender(to.from, &call).await?;
        self.check_capacity(&call)?;
        match call {
            RaftCall::Append { vote, prev, commit, entries, t_ms } => {
                let entries: Result<Vec<_>, _> = entries.into_iter().map(entry_from_peer).collect();
                let request = AppendEntriesRequest {
                    vote: vote_from_peer(&vote).map_err(invalid_call_fault)?,
                    prev_log_id: prev.map(log_id_from_peer),
                    entries: entries.map_err(invalid_call_fault)?,
                    leader_commit: commit.map(log_id_from_peer),
                };
                self.append(to.from, (vote.term, t_ms), request).await
            }
            RaftCall::Vote { vote, last, pre, transfer } => {
                self.engine.record_follower_positions();
                self.engine
                    .peer_reports()
                    .check_peer_log_not_rolled_back(to.from, last)
                    .map_err(invalid_call_fault)?;
                self.engine.confirm_own_position(to.from).await.map_err(raft_unavailable_fault)?;
                let mut request = VoteRequest::<TypeConfig>::new(
                    vote_from_peer(&vote).map_err(invalid_call_fault)?,
                    last.map(log_id_from_peer),
                );
                // The request does not name the leader that is handing over, so use the leader of
                // the previous term.
                let followed = transfer.then(|| self.engine.metrics().vote);
                request.leadership_transfer_from =
                    followed.filter(|own| own.leader_id().term + 1 == vote.term);
                self.vote(request, pre).await
            }
            RaftCall::Snapshot {
                vote,
                id,
                last,
                membership_at,
                membership,
                offset,
                data,
                done,
            } => {
                let piece = Piece { vote, id, last, membership_at, membership, offset, data, done };
                self.receive_snapshot_piece(to.from, piece).await
            }
            RaftCall::Transfer { from, to, last } => {
                let request = TransferLeaderRequest::new(
                    vote_from_peer(&from).map_err(invalid_call_fault)?,
                    to,
                    last.map(log_id_from_peer),
                );
                self.handle_leadership_transfer(request).await
            }
            RaftCall::Standing { has: _, kept, short } => {
                Ok(RaftReply::Known(self.engine.record_peer_report(to.from, kept, short)))
            }
            RaftCall::Compare(its) => {
                Ok(RaftReply::Hashes(self.engine.compare_hashes(to.from, &its)))
            }
            RaftCall::Memory => Ok(RaftReply::Memory(self.engine.memory().own)),
            RaftCall::Clock => Ok(RaftReply::Clock(self.engine.transport().wall_ms())),
            RaftCall::Committed(last) => {
                Ok(self.engine.handle_committed_entry_comparison(to.from, last))
            }
            RaftCall::Roster(told) => {
                self.engine.handle_roster_report(to.from, told);
                Ok(RaftReply::Roster(self.engine.knowledge_of(to.from)))
            }
        }
    }

    /// Handles a transfer of leadership. openraft gives the new leader only an election timeout to
    /// sync its log, so this tries again while the disk is writing.
    async fn handle_leadership_transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<RaftReply, CausedFault> {
        let transport = self.engine.transport();
        if *request.to_node_id() != transport.raft_id() {
            let term = request.from_leader().leader_id().term;
            transport.elections().defer_to_transfer(term, self.engine.log().last_sync());
        }
        let deadline = Instant::now() + WRITE_TIMEOUT;
        loop {
            let result = self.engine.raft().handle_transfer_leader(request.clone()).await;
            let Err(error) = result.map_err(raft_unavailable_fault)? else {
                return Ok(RaftReply::Transferring);
            };
            if matches!(error, TransferLeaderError::VoteChanged { .. })
                || self.engine.log().queued_bytes() == 0
                || Instant::now() >= deadline
            {
                return Err(raft_unavailable_fault(error));
            }
        }
    }

    /// Refuses data that the disk cannot take now. The leader resends it after every timeout, and
    /// the copies would pile up here.
    fn check_capacity(&self, call: &RaftCall) -> Result<(), CausedFault> {
        let has_entries = matches!(call, RaftCall::Append { entries, .. } if !entries.is_empty());
        let starts_snapshot = matches!(call, RaftCall::Snapshot { offset: 0, .. });
        let log = self.engine.log();
        if (has_entries || starts_snapshot) && log.current_write_duration() > DISK_HUNG {
            Err(raft_unavailable_fault("the follower's disk hangs"))
        } else if has_entries && log.awaits_compaction() {
            Err(raft_unavailable_fault(
                "the follower must compact its log before it accepts more entries",
            ))
        } else if starts_snapshot && self.installing.try_lock().is_err() {
            Err(raft_unavailable_fault("the follower is still installing the previous snapshot"))
        } else {
            Ok(())
        }
    }

    /// Refuses a call from a node that this node must not follow or vote for.
    async fn check_sender(&self, from: u64, call: &RaftCall) -> Result<(), CausedFault> {
        if self.engine.transport().is_unfollowed(from) {
            return Err(raft_unavailable_fault(
                "no node can connect to the sender: another leader must be elected",
            ));
        }
        let leads = matches!(call, RaftCall::Append { .. } | RaftCall::Snapshot { .. });
        if (leads || matches!(call, RaftCall::Vote { .. })) && self.engine.is_only_voter() {
            return Err(raft_unavailable_fault(
                "refused: this node is the only voter of its Raft group",
            ));
        }
        if matches!(call, RaftCall::Append { prev: Some(prev), .. } if prev.index > 0) {
            self.engine.check_empty_log_for_rollback(from).await.map_err(raft_unavailable_fault)?;
        }
        if leads {
            self.engine.confirm_before_following(from).await.map_err(raft_unavailable_fault)?;
        }
        self.engine.check_for_log_conflict(from, call).await.map_err(invalid_call_fault)
    }

    /// Refuses calls for another destination; on first contact, adopts the id of the cluster.
    fn check_destination(&self, to: Destination) -> Result<(), CausedFault> {
        let transport = self.engine.transport();
        let me = transport.raft_id();
        if to.to != me {
            if is_same_name(to.to, me) {
                transport.record_call_for_other_instance();
            }
            return Err(CausedFault::new(
                Code::WrongCluster,
                format!("raft call for {:016x}, this node is {me:016x}", to.to),
            ));
        }
        match transport.cluster() {
            Some(mine) if mine == to.cluster => Ok(()),
            Some(mine) => Err(CausedFault::new(
                Code::WrongCluster,
                format!("raft call of cluster {}, this node belongs to {mine}", to.cluster),
            )),
            None => {
                let mut identity = self.identity.lock();
                identity.save_cluster_id(to.cluster).map_err(raft_unavailable_fault)?;
                transport.set_cluster(to.cluster);
                let event = NodeEvent::ClusterJoined;
                tracing::info!(%event, cluster = %to.cluster, "joined the cluster");
                Ok(())
            }
        }
    }

    /// Refuses a call that impersonates another node. The vote in a call must be the sender's own,
    /// and the sender's name must match its certificate.
    fn authenticate_sender(
        &self,
        by: Option<&str>,
        from: u64,
        call: &RaftCall,
    ) -> Result<(), CausedFault> {
        let vote = match call {
            RaftCall::Append { vote, .. }
            | RaftCall::Vote { vote, .. }
            | RaftCall::Snapshot { vote, .. }
            | RaftCall::Transfer { from: vote, .. } => vote.node,
            RaftCall::Standing { .. }
            | RaftCall::Compare(_)
            | RaftCall::Memory
            | RaftCall::Clock
            | RaftCall::Roster(_)
            | RaftCall::Committed(_) => None,
        };
        let denied = |why: String| Err(CausedFault::new(Code::Denied, why));
        if let Some(node) = vote.filter(|node| *node != from) {
            return denied(format!("raft node {from:016x} sent the vote of {node:016x}"));
        }
        let Some(by) = by else { return Ok(()) };
        let is_known = |known: &(u64, String)| known.0 == from && known.1 == by;
        if self.last_authenticated.lock().as_ref().is_some_and(is_known) {
            return Ok(());
        }
        let metrics = self.engine.metrics();
        match metrics.membership_config.membership().get_node(&from) {
            Some(member) if member.node != by => {
                denied(format!("the certificate of {by} is not valid for {}", member.node))
            }
            Some(_) => {
                *self.last_authenticated.lock() = Some((from, by.to_owned()));
                Ok(())
            }
            // This node does not know the member yet.
            None => Ok(()),
        }
    }

    async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
        pre: bool,
    ) -> Result<RaftReply, CausedFault> {
        let raft = self.engine.raft();
        let voted = if pre { raft.pre_vote(request).await } else { raft.vote(request).await };
        let voted = voted.map_err(raft_unavailable_fault)?;
        Ok(RaftReply::Voted {
            vote: vote_to_peer(&voted.vote),
            granted: voted.vote_granted,
            last: voted.last_log_id.as_ref().map(log_id_to_peer),
        })
    }

    async fn append(
        &self,
        from: u64,
        time: (u64, u64),
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<RaftReply, CausedFault> {
        let committed = index_of(request.leader_commit.as_ref());
        self.commits.clamp_commit_index(&mut request, || self.engine.log_positions().0.index);
        let believed = index_of(request.leader_commit.as_ref());
        let is_empty = request.entries.is_empty();
        let raft = self.engine.raft();
        let vote = request.vote;
        // openraft answers no heartbeat of a new leader until that leader's first append is on
        // disk, and the leader gives up before a slow sync ends. So the first append is an empty
        // one.
        let is_first = self.append_term.fetch_max(time.0, Ordering::Relaxed) < time.0;
        let empty = OptionFuture::from(is_first.then(|| {
            let empty = AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            Box::pin(raft.append_entries(empty))
        }));
        // Appends of one connection are answered in one task, so that none overtakes another.
        let (_, reply) = unconstrained(join(empty, raft.append_entries(request))).await;
        let reply = reply.map_err(raft_unavailable_fault)?;
        if !matches!(reply, Err(AppendError::HigherVote(_))) {
            self.engine.transport().record_leader_contact(from, time.0, time.1, committed);
        }
        Ok(match reply {
            Ok(_) if self.engine.reports_applied() => {
                self.reports.reply(&self.engine, believed, is_empty).await
            }
            Ok(_) => RaftReply::Appended,
            Err(AppendError::Conflict { .. }) => RaftReply::Conflict,
            Err(AppendError::HigherVote(vote)) => RaftReply::HigherVote(vote_to_peer(&vote)),
        })
    }

    /// Stores one piece of a snapshot from the leader, and installs the snapshot after the last
    /// piece.
    async fn receive_snapshot_piece(
        &self,
        from: u64,
        piece: Piece,
    ) -> Result<RaftReply, CausedFault> {
        let vote = vote_from_peer(&piece.vote).map_err(invalid_call_fault)?;
        let last = piece.last.map(log_id_from_peer);
        let membership = membership_from_peer(&piece.membership).map_err(invalid_call_fault)?;
        let membership =
            StoredMembership::new(piece.membership_at.map(log_id_from_peer), membership);
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership };
        let mut incoming = self.incoming.lock().await;
        let before = if piece.offset == 0 {
            // The first bytes show whether this version can read the snapshot.
            check_format(piece.data.clone()).map_err(invalid_call_fault)?;
            if self.engine.is_snapshot_backing_off() {
                return Err(CausedFault::unavailable(
                    "this node's disk has no space for a snapshot",
                ));
            }
            *incoming = None;
            None
        } else {
            let is_next = |it: &mut Incoming| {
                (it.from, it.id, &it.meta, it.draft.data_bytes_written())
                    == (from, piece.id, &meta, piece.offset)
            };
            let at = piece.offset;
            let id = piece.id;
            let stray = || {
                invalid_call_fault(format!(
                    "snapshot piece at {at} of transfer {id} is not the next one"
                ))
            };
            Some(incoming.take_if(is_next).ok_or_else(stray)?.draft)
        };
        let draft = self
            .engine
            .write_snapshot_piece(before, meta.clone(), piece.data)
            .await
            .map_err(raft_unavailable_fault)?;
        if !piece.done {
            *incoming = Some(Incoming { from, id: piece.id, meta, draft });
            return Ok(RaftReply::Received(vote_to_peer(&vote)));
        }
        drop(incoming);
        self.engine.transport().record_leader_contact(
            from,
            piece.vote.term,
            0,
            index_of(last.as_ref()),
        );
        // Install in a separate task, because on a slow disk the leader may time out first and the
        // installation should still finish. Only one installation runs at a time.
        let engine = self.engine.clone();
        let turn = Arc::clone(&self.installing);
        let work = async move {
            let _turn = turn.lock().await;
            let snapshot =
                engine.finish_received_snapshot(draft).await.map_err(raft_unavailable_fault)?;
            engine
                .raft()
                .install_full_snapshot(vote, snapshot)
                .await
                .map_err(raft_unavailable_fault)
        };
        let reply = spawn(work).await.map_err(raft_unavailable_fault)??;
        Ok(RaftReply::Received(vote_to_peer(&reply.vote)))
    }
}
