//! The connection on which a leader sends its entries to one follower.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dsync::PeerConnection;
use dsync::peer::{Destination, RaftReply};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::time::Instant;

use super::timeouts::{CONNECT_TIMEOUT, bytes_of, time_to_append};
use super::{PeerNetwork, append_call, appended, unreachable};
use crate::raft::log::LogWatch;
use crate::raft::transport::Transport;
use crate::raft::types::{RaftNode, TypeConfig};

/// The index of the first entry that the follower needs.
pub(super) fn first_index(rpc: &AppendEntriesRequest<TypeConfig>) -> u64 {
    rpc.prev_log_id.map_or(0, |id| id.index() + 1)
}

/// Fails a step of replication as soon as the entry at `index` has to be purged. openraft postpones
/// the purge until then, however far behind the follower is. It sends a snapshot next.
pub(super) async fn unless_withdrawn<T>(
    log: &LogWatch,
    index: u64,
    step: impl Future<Output = Result<T, RPCError<TypeConfig>>>,
) -> Result<T, RPCError<TypeConfig>> {
    tokio::select! {
        biased;
        () = log.withdrawn(index) => {
            Err(unreachable("the follower is too far behind, and needs a snapshot".to_owned()).into())
        }
        result = step => result,
    }
}

/// One connection on which appends follow each other without waiting.
#[derive(Clone)]
pub(super) struct Line {
    transport: Arc<Transport>,
    log: LogWatch,
    connection: PeerConnection,
    to: Destination,
    node: RaftNode,
    broken: Arc<AtomicBool>,
    /// Bytes of the appends that are not answered yet.
    under_way: Arc<AtomicUsize>,
}

impl Line {
    pub(super) async fn open(peer: &mut PeerNetwork) -> Result<Self, RPCError<TypeConfig>> {
        if peer.broken.load(Ordering::Relaxed) {
            peer.connection = None;
        }
        let connection = peer.connect(CONNECT_TIMEOUT).await.map_err(|why| {
            peer.transport.note_failure(peer.target, &peer.node, &why);
            unreachable(why)
        })?;
        let to = peer.transport.destination(peer.target).map_err(unreachable)?;
        peer.broken = Arc::new(AtomicBool::new(false));
        Ok(Self {
            transport: Arc::clone(&peer.transport),
            log: peer.log.clone(),
            connection,
            to,
            node: peer.node.clone(),
            broken: Arc::clone(&peer.broken),
            under_way: Arc::default(),
        })
    }

    pub(super) async fn append(
        self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        if rpc.entries.is_empty() && self.log.lacks(first_index(&rpc)) {
            // openraft purges no entries that are on their way to a follower, until an append has failed.
            return Err(
                unreachable("this node cannot read the entries that it lacks".to_owned()).into()
            );
        }
        let call = append_call(&rpc, &self.transport)?;
        let bytes = bytes_of(&call);
        let within = time_to_append(self.under_way.fetch_add(bytes, Ordering::Relaxed) + bytes);
        let asked_at = Instant::now();
        let sending = async { Ok(self.connection.raft(self.to, call, within).await) };
        let sent = unless_withdrawn(&self.log, first_index(&rpc), sending).await?;
        self.under_way.fetch_sub(bytes, Ordering::Relaxed);
        let (transport, peer) = (&self.transport, self.to.to);
        let reply = sent.map_err(|error| error.to_string()).and_then(|reply| {
            reply.map_err(|fault| transport.refused(peer, self.connection.address(), &fault))
        });
        let reply = reply.map_err(|why| {
            self.broken.store(true, Ordering::Relaxed);
            transport.note_failure(peer, &self.node, &why);
            transport.note(peer, |contact| contact.stall = Some(why.clone()));
            unreachable(why)
        })?;
        transport.note(peer, |contact| {
            contact.answered(asked_at);
            if reply == RaftReply::Appended && !rpc.entries.is_empty() {
                contact.advanced();
            }
        });
        appended(&rpc, &reply)
    }
}
