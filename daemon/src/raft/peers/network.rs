//! Raft's connections to its peers: one per peer and class, opened on demand.
//!
//! After any transport error or timeout, the connection is closed and reported to openraft as
//! `Unreachable`, which backs off. Otherwise a dead connection could keep a restarted follower out
//! forever.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dsync::PeerConnection;
use dsync::peer::{self, RaftCall, RaftReply};
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::raft::slow_disks::WRITE_TIMEOUT;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};

use self::append_pipeline::{AppendPipeline, first_entry_index, run_unless_purge_requested};
use self::timeouts::{PIECE_TIMEOUT, append_timeout, payload_bytes, snapshot_install_timeout};
use super::appends::skip_redundant_appends;
use super::contact::Contact;
use super::transport::Transport;
use super::validate;
use crate::raft::state::machine::SnapshotOf;
use crate::raft::storage::log::LogWatch;
use crate::raft::storage::snapshot::SnapshotData;
use crate::raft::types::{
    RaftNode, TypeConfig, Vote, entry_to_peer, log_id_to_peer, membership_to_peer, vote_from_peer,
    vote_to_peer,
};

mod append_pipeline;
mod timeouts;
mod votes;

/// Size of a piece of a snapshot.
static SNAPSHOT_PIECE: TunableLimit =
    TunableLimit::new("raft: piece of a snapshot", 1_024, 512 * 1024);

/// Delay before retrying a failed snapshot transfer.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long the persistent connection substitutes for one that could not be opened, before another
/// attempt.
const BORROWED_FOR: Duration = Duration::from_secs(5);
/// Maximum number of appends in flight per follower.
const PIPELINE: usize = 4;

/// Replies to appends, in order.
type Appends<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// The class of a connection, so that a snapshot never delays a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Heartbeat,
    Append,
    Snapshot,
}

/// Creates the network clients that openraft requests.
#[derive(Debug)]
pub(crate) struct PeerNetworkFactory {
    transport: Arc<Transport>,
    log: LogWatch,
    commit_delay: Duration,
}

impl PeerNetworkFactory {
    pub(crate) fn new(transport: Arc<Transport>, log: LogWatch, commit_delay: Duration) -> Self {
        Self { transport, log, commit_delay }
    }

    fn client(&self, target: u64, node: &RaftNode, class: Class) -> PeerNetwork {
        PeerNetwork {
            transport: Arc::clone(&self.transport),
            log: self.log.clone(),
            commit_delay: self.commit_delay,
            target,
            node: node.clone(),
            class,
            connection: None,
            borrowed_at: None,
            broken: Arc::new(AtomicBool::new(false)),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerNetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> PeerNetwork {
        self.client(target, node, Class::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &RaftNode) -> PeerNetwork {
        self.client(target, node, Class::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &RaftNode) -> PeerNetwork {
        self.client(target, node, Class::Snapshot)
    }
}

/// The client for one peer and class.
pub(crate) struct PeerNetwork {
    transport: Arc<Transport>,
    log: LogWatch,
    commit_delay: Duration,
    target: u64,
    node: RaftNode,
    class: Class,
    connection: Option<PeerConnection>,
    /// When this client fell back to the shared persistent connection, if it has.
    borrowed_at: Option<Instant>,
    /// An append on the connection failed: the next one opens a new connection.
    broken: Arc<AtomicBool>,
}

fn unreachable_error(why: String) -> Unreachable<TypeConfig> {
    Unreachable::new(&io::Error::other(why))
}

fn unexpected_reply_error(reply: &RaftReply) -> RPCError<TypeConfig> {
    RPCError::Unreachable(unreachable_error(format!("unexpected reply: {reply:?}")))
}

impl PeerNetwork {
    /// Calls the peer; after any error, the connection is closed.
    async fn call(
        &mut self,
        call: RaftCall,
        within: Duration,
    ) -> Result<RaftReply, Unreachable<TypeConfig>> {
        self.connect_and_call(call, within, within).await
    }

    /// Like [`call`](Self::call), with separate timeouts for the connection and the reply.
    async fn connect_and_call(
        &mut self,
        call: RaftCall,
        connect_timeout: Duration,
        within: Duration,
    ) -> Result<RaftReply, Unreachable<TypeConfig>> {
        self.try_call(call, connect_timeout, within).await.map_err(|why| {
            self.connection = None;
            self.transport.record_call_failure(self.target, &self.node, &why);
            if self.class == Class::Snapshot {
                self.transport
                    .update_contact(self.target, |contact| contact.stall = Some(why.clone()));
            }
            unreachable_error(why)
        })
    }

    async fn try_call(
        &mut self,
        call: RaftCall,
        connect_timeout: Duration,
        within: Duration,
    ) -> Result<RaftReply, String> {
        let asked_at = Instant::now();
        let client = self.connect(connect_timeout).await?;
        let to = self.transport.destination(self.target)?;
        let reply =
            client.raft(to, call, within).await.map_err(|error| error.to_string())?.map_err(
                |fault| self.transport.handle_refusal(self.target, client.address(), &fault),
            )?;
        self.transport.update_contact(self.target, |contact| contact.record_success(asked_at));
        self.transport.applied_by_peers().record(self.target, &reply);
        Ok(reply)
    }

    async fn connect(&mut self, within: Duration) -> Result<PeerConnection, String> {
        let is_due = self.borrowed_at.is_some_and(|at| at.elapsed() > BORROWED_FOR);
        if let Some(open) = self.connection.as_ref().filter(|open| !open.is_closed() && !is_due) {
            return Ok(open.clone());
        }
        let transport = &self.transport;
        let bulk = self.class != Class::Heartbeat;
        let dialed = transport.dial(self.target, &self.node, bulk, within).await;
        self.borrowed_at = dialed.is_err().then(Instant::now);
        let connection = match (dialed, transport.links().get(self.target)) {
            (Ok(connection), _) => connection,
            // Test the connection first, because an append would take long to time out on a dead
            // one. Heartbeats skip the test, which would delay them.
            (Err(_), Some(link))
                if !bulk || transport.probe_connection(&link, 0, within / 4).await =>
            {
                link
            }
            (Err(why), _) => return Err(why),
        };
        self.connection = Some(connection.clone());
        Ok(connection)
    }

    async fn send_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf,
    ) -> Result<SnapshotResponse<TypeConfig>, Unreachable<TypeConfig>> {
        let SnapshotOf { meta, snapshot: mut source } = snapshot;
        let length = source.len();
        let id = self.transport.next_transfer_id();
        let mut offset = 0;
        loop {
            let read = source.read_piece(offset, SNAPSHOT_PIECE.get()).await;
            let (rest, data) = read.map_err(|error| unreachable_error(error.to_string()))?;
            let end = offset + data.len();
            let done = end == length;
            let call = RaftCall::Snapshot {
                vote: vote_to_peer(&vote),
                id,
                last: meta.last_log_id.as_ref().map(log_id_to_peer),
                membership_at: meta.last_membership.log_id().as_ref().map(log_id_to_peer),
                membership: membership_to_peer(meta.last_membership.membership()),
                offset: u64::try_from(offset).unwrap_or(u64::MAX),
                data,
                done,
            };
            // The last piece is answered only after the state is stored and restored.
            let within = PIECE_TIMEOUT
                + if done { snapshot_install_timeout(length) } else { Duration::ZERO };
            let reply = self.call(call, within).await?;
            self.transport.update_contact(self.target, |it| {
                if done { it.record_progress() } else { it.record_snapshot_progress(end) }
            });
            let RaftReply::Received(theirs) = reply else {
                return Err(unreachable_error(format!("unexpected reply: {reply:?}")));
            };
            let theirs = parse_reply_vote(&theirs, vote.leader_id().term)?;
            if done || theirs > vote {
                return Ok(SnapshotResponse::new(theirs));
            }
            (source, offset) = (rest, end);
        }
    }
}

/// Converts an append to a Raft call. Fails if the leader has resigned.
fn append_call(
    rpc: &AppendEntriesRequest<TypeConfig>,
    transport: &Transport,
) -> Result<RaftCall, Unreachable<TypeConfig>> {
    if transport.has_resigned(rpc.vote.leader_id().term) {
        return Err(unreachable_error("this leader has resigned".to_owned()));
    }
    Ok(RaftCall::Append {
        vote: vote_to_peer(&rpc.vote),
        prev: rpc.prev_log_id.as_ref().map(log_id_to_peer),
        commit: rpc.leader_commit.as_ref().map(log_id_to_peer),
        entries: rpc.entries.iter().map(entry_to_peer).collect(),
        t_ms: transport.leader_clock_ms(),
    })
}

/// Validates the vote in a reply against this node's term `own`, and converts it for openraft.
fn parse_reply_vote(vote: &peer::Vote, own: u64) -> Result<Vote, Unreachable<TypeConfig>> {
    validate::check_reply_vote(vote, own).map_err(|error| unreachable_error(error.to_string()))?;
    vote_from_peer(vote).map_err(|error| unreachable_error(error.to_string()))
}

/// Converts a follower's reply to openraft's append result.
fn to_append_result(
    rpc: &AppendEntriesRequest<TypeConfig>,
    reply: &RaftReply,
) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    let prev = rpc.prev_log_id;
    match reply {
        RaftReply::Appended | RaftReply::AppendedAndApplied(_) => {
            Ok(Ok(rpc.entries.last().map(|entry| entry.log_id).or(prev)))
        }
        RaftReply::Conflict => {
            // A conflict is about the previous entry; without one there is nothing to conflict
            // with.
            let log_id = prev.ok_or_else(|| unexpected_reply_error(reply))?;
            Ok(Err(AppendError::Conflict { log_id, hint: None }))
        }
        RaftReply::HigherVote(vote) => {
            Ok(Err(AppendError::HigherVote(parse_reply_vote(vote, rpc.vote.leader_id().term)?)))
        }
        RaftReply::AppendedUpTo(_)
        | RaftReply::Voted { .. }
        | RaftReply::Received(_)
        | RaftReply::Transferring
        | RaftReply::Known(_)
        | RaftReply::Roster(_)
        | RaftReply::Committed { .. }
        | RaftReply::Memory(_)
        | RaftReply::Clock(_)
        | RaftReply::Hashes(_) => Err(unexpected_reply_error(reply)),
    }
}

/// Tracks acknowledged entries, and turns a conflict on one of them into a retryable error.
///
/// Such a conflict means that the follower received two appends out of order, or was started from
/// an older copy of its data. openraft would assume that the follower has lost its log, and stop
/// the leader. Replies must be passed in the order in which their appends were sent.
fn track_acknowledged_entries(
    contact: &mut Contact,
    term: u64,
    result: AppendResult<TypeConfig>,
) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    let place = |id: &LogIdOf<TypeConfig>| (term, id.index());
    match &result {
        Ok(matching) => contact.acked = contact.acked.max(matching.as_ref().map(place)),
        Err(AppendError::Conflict { log_id, .. }) if contact.acked >= Some(place(log_id)) => {
            return Err(unreachable_error(
                "the follower lacks entries that it has acknowledged".to_owned(),
            )
            .into());
        }
        Err(_) => {}
    }
    Ok(result)
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let call = append_call(&rpc, &self.transport)?;
        let within = match self.class {
            // A busy follower may need longer than the interval of heartbeats.
            Class::Heartbeat => Duration::from_millis(self.transport.timers().election_min_ms),
            Class::Append | Class::Snapshot => append_timeout(payload_bytes(&call)),
        };
        let result = to_append_result(&rpc, &self.call(call, within).await?)?;
        self.transport.update_contact(self.target, |contact| {
            track_acknowledged_entries(contact, rpc.vote.leader_id().term, result)
        })
    }

    /// Pipelines appends, so that an entry need not wait for the reply to the previous one.
    ///
    /// The appends share one connection, which preserves their order, and both ends must preserve
    /// it too. When a task exhausts its tokio budget, its futures are woken in reverse order. So
    /// [`unconstrained`] is used both here and where appends are answered.
    ///
    /// This waits for the first append before it connects: openraft's back-off delays appends, but
    /// not this call, so an unreachable peer would otherwise cause connection attempts without a
    /// pause.
    fn stream_append<S>(
        &mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'_, Result<Appends<'_>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.class != Class::Append {
            return openraft::network::stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            let log = self.log.clone();
            let line = run_unless_purge_requested(
                &log,
                first_entry_index(&first),
                AppendPipeline::open(self),
            )
            .await?;
            let transport = Arc::clone(&self.transport);
            let peer = self.target;
            let term = first.vote.leader_id().term;
            let appends = stream::iter([first]).chain(input);
            let appends = skip_redundant_appends(appends, self.commit_delay)
                .map(move |rpc| unconstrained(line.clone().append(rpc)));
            let replies = appends.buffered(PIPELINE).map(move |reply| {
                transport.update_contact(peer, |contact| {
                    track_acknowledged_entries(contact, term, reply?)
                })
            });
            Ok(replies.boxed())
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if !self.may_campaign(rpc.vote.leader_id().term) {
            return Err(
                unreachable_error("this node is postponing its next election".to_owned()).into()
            );
        }
        self.request_vote(rpc, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let covered = snapshot.meta.last_log_id.map(|id| (vote.leader_id().term, id.index()));
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = async {
                let sent = self.send_snapshot(vote, snapshot).await;
                if sent.is_err() {
                    // openraft reads the whole snapshot from disk for each attempt.
                    sleep(SNAPSHOT_RETRY_DELAY).await;
                } else {
                    self.transport.update_contact(self.target, |contact| contact.acked = contact.acked.max(covered));
                }
                sent
            } => Ok(sent?),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let term = req.from_leader().leader_id().term;
        self.transport.elections().defer_to_transfer(term, self.log.last_sync());
        let call = RaftCall::Transfer {
            from: vote_to_peer(req.from_leader()),
            to: *req.to_node_id(),
            last: req.last_log_id().map(log_id_to_peer),
        };
        let within = Duration::from_millis(self.transport.timers().election_min_ms);
        // The new leader answers once it has synced the whole log.
        let reply = self.connect_and_call(call, within, within + WRITE_TIMEOUT).await?;
        if reply == RaftReply::Transferring {
            Ok(Ok(()))
        } else {
            Err(unexpected_reply_error(&reply))
        }
    }
}
