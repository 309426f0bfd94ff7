//! The connection on which a leader sends its entries to one follower.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dsync::PeerConnection;
use dsync::peer::{Destination, RaftReply};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::Instant;

use super::timeouts::{CONNECT_TIMEOUT, append_timeout, payload_bytes};
use super::{PeerNetwork, append_call, to_append_result, unreachable_error};
use crate::raft::peers::transport::Transport;
use crate::raft::storage::log::LogWatch;
use crate::raft::types::{RaftNode, TypeConfig};

/// Returns the log index at which the entries of this append start.
pub(super) fn first_entry_index(rpc: &AppendEntriesRequest<TypeConfig>) -> u64 {
    rpc.prev_log_id.map_or(0, |id| id.index() + 1)
}

/// Runs a replication step, but fails it as soon as the entry at `index` has to be purged.
///
/// openraft postpones the purge until the step fails, however far behind the follower is, and then
/// sends a snapshot.
pub(super) async fn run_unless_purge_requested<T>(
    log: &LogWatch,
    index: u64,
    step: impl Future<Output = Result<T, RPCError<TypeConfig>>>,
) -> Result<T, RPCError<TypeConfig>> {
    tokio::select! {
        biased;
        () = log.wait_for_purge_request(index) => {
            Err(unreachable_error("the follower is too far behind, and needs a snapshot".to_owned()).into())
        }
        result = step => result,
    }
}

/// A connection on which appends are pipelined, without waiting for earlier replies.
#[derive(Clone)]
pub(super) struct AppendPipeline {
    transport: Arc<Transport>,
    log: LogWatch,
    connection: PeerConnection,
    to: Destination,
    node: RaftNode,
    broken: Arc<AtomicBool>,
    /// Total payload size in bytes of the appends that have not been answered yet.
    bytes_in_flight: Arc<AtomicUsize>,
}

impl AppendPipeline {
    pub(super) async fn open(peer: &mut PeerNetwork) -> Result<Self, RPCError<TypeConfig>> {
        if peer.broken.load(Ordering::Relaxed) {
            peer.connection = None;
        }
        let connection = peer.connect(CONNECT_TIMEOUT).await.map_err(|why| {
            peer.transport.record_call_failure(peer.target, &peer.node, &why);
            unreachable_error(why)
        })?;
        let to = peer.transport.destination(peer.target).map_err(unreachable_error)?;
        peer.broken = Arc::new(AtomicBool::new(false));
        Ok(Self {
            transport: Arc::clone(&peer.transport),
            log: peer.log.clone(),
            connection,
            to,
            node: peer.node.clone(),
            broken: Arc::clone(&peer.broken),
            bytes_in_flight: Arc::default(),
        })
    }

    pub(super) async fn append(
        self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        if rpc.entries.is_empty() && self.log.has_unreadable_entry_from(first_entry_index(&rpc)) {
            // Fail the append, so that openraft can purge the unreadable entries and send a
            // snapshot. It does not purge entries while they are being replicated.
            return Err(unreachable_error(
                "this node cannot read the log entries that the follower needs".to_owned(),
            )
            .into());
        }
        let call = append_call(&rpc, &self.transport)?;
        let bytes = payload_bytes(&call);
        let within =
            append_timeout(self.bytes_in_flight.fetch_add(bytes, Ordering::Relaxed) + bytes);
        let asked_at = Instant::now();
        let sending = async { Ok(self.connection.raft(self.to, call, within).await) };
        let sent = run_unless_purge_requested(&self.log, first_entry_index(&rpc), sending).await?;
        self.bytes_in_flight.fetch_sub(bytes, Ordering::Relaxed);
        let transport = &self.transport;
        let peer = self.to.to;
        let reply = sent.map_err(|error| error.to_string()).and_then(|reply| {
            reply.map_err(|fault| transport.handle_refusal(peer, self.connection.address(), &fault))
        });
        let reply = reply.map_err(|why| {
            self.broken.store(true, Ordering::Relaxed);
            transport.record_call_failure(peer, &self.node, &why);
            transport.update_contact(peer, |contact| contact.stall = Some(why.clone()));
            unreachable_error(why)
        })?;
        transport.applied_by_peers().record(peer, &reply);
        let is_appended = matches!(reply, RaftReply::Appended | RaftReply::AppendedAndApplied(_));
        transport.update_contact(peer, |contact| {
            contact.record_success(asked_at);
            if is_appended && !rpc.entries.is_empty() {
                contact.record_progress();
            }
        });
        to_append_result(&rpc, &reply)
    }
}
