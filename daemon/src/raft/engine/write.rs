//! Proposes log entries, with backpressure from the leader's own disk.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync_core::raft::slow_disks::{WRITE_TIMEOUT, extra_commit_timeout};
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Core, ProposeError};
use crate::raft::state::machine::Shared;
use crate::raft::state::replica::Response;
use crate::raft::types::{Proposal, TypeConfig};

impl Core {
    /// Writes an entry to the log, and waits until it is applied here.
    pub(crate) async fn write(&self, data: Vec<u8>) -> Result<Response, ProposeError> {
        self.write_before(data, None).await
    }

    /// Like [`Self::write`], but fails without effect if `deadline` passes before the entry is
    /// handed to Raft.
    pub(crate) async fn write_before(
        &self,
        data: Vec<u8>,
        deadline: Option<Instant>,
    ) -> Result<Response, ProposeError> {
        if !self.has_served_format() {
            return Err(ProposeError::NotAppended);
        }
        self.append(data, true, deadline).await
    }

    /// Like [`Self::write_before`], but also works while the log has an old format. If
    /// `with_origin` is set, the entry may carry the cluster's `Origin`, the starting point of its
    /// counters, which old formats may lack.
    pub(super) async fn append(
        &self,
        data: Vec<u8>,
        with_origin: bool,
        deadline: Option<Instant>,
    ) -> Result<Response, ProposeError> {
        let most = self.inner.command_max;
        if data.len() > most {
            return Err(ProposeError::Refused(format!(
                "the command is {} bytes, at most {most} fit in a log entry",
                data.len()
            )));
        }
        self.wait_for_turn().await?;
        self.append_now(data, with_origin, deadline).await
    }

    /// Like [`Self::append`], but overtakes the proposals that are waiting.
    pub(super) async fn append_now(
        &self,
        mut data: Vec<u8>,
        with_origin: bool,
        deadline: Option<Instant>,
    ) -> Result<Response, ProposeError> {
        let (leader, t_ms) = self.inner.require_leadership()?;
        // The entry's time decides which request ids the state machine still remembers, so the
        // deadline is checked after that time was read.
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(ProposeError::NotAppended);
        }
        if with_origin {
            data = self.inner.shared.with_origin(data, leader, self.inner.count_from)?;
        }
        let nonce = self.inner.nonce.fetch_add(1, Ordering::Relaxed);
        let applied = self.inner.shared.pending.insert(nonce, leader);
        let forget = ProposalGuard { shared: &self.inner.shared, nonce };
        let (responder, written) = ProgressResponder::complete_only();
        let proposal = Proposal { t_ms, nonce, data: data.into() };
        self.inner
            .raft
            .write(proposal)
            .with_leader(leader)
            .responder(responder)
            .await
            .map_err(|fatal| ProposeError::Stopped(self.stop_reason(&fatal).message))?;
        // A deposed leader whose disk hangs never learns the outcome.
        let abandoned = async {
            self.log().wait_for_term_end(leader).await;
            tokio::time::sleep(WRITE_TIMEOUT).await;
        };
        let result = tokio::select! {
            biased;
            result = wait_for_response(applied, written) => result,
            () = abandoned => Err(ProposeError::NotLeader),
        };
        drop(forget);
        result
    }

    /// Waits until the log can take another entry, and until the length of any outage has been
    /// recorded in it. The followers may commit without this node's disk, so nothing else keeps the
    /// entries from piling up in memory.
    async fn wait_for_turn(&self) -> Result<(), ProposeError> {
        let (term, _) = self.inner.require_leadership()?;
        let _turn = self.inner.proposal_order.lock().await;
        tokio::select! {
            biased;
            () = self.log().wait_for_capacity() => self.wait_for_downtime_correction().await,
            () = self.log().wait_for_term_end(term) => Err(ProposeError::NotAppended),
        }
    }

    /// Delays all proposals until the returned guard is dropped.
    pub(crate) async fn pause_proposals(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.proposal_order.lock().await
    }

    /// Returns the extra time to add to a timeout that covers a commit. On fast disks this is a few
    /// milliseconds.
    pub fn extra_commit_timeout(&self) -> Duration {
        extra_commit_timeout(self.last_commit_latency())
    }

    /// Returns how long the last entry took from its proposal until it was applied here.
    pub fn last_commit_latency(&self) -> Duration {
        Duration::from_millis(self.inner.shared.commit_ms.load(Ordering::Relaxed))
    }
}

/// Unregisters a pending proposal when its caller is cancelled or has received the response.
struct ProposalGuard<'a> {
    shared: &'a Shared,
    nonce: u64,
}

impl Drop for ProposalGuard<'_> {
    fn drop(&mut self) {
        self.shared.pending.remove(self.nonce);
    }
}

type Written =
    Result<openraft::raft::ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>>;

/// Waits for the response after the entry is applied, or for the reason why it will not be.
async fn wait_for_response(
    applied: oneshot::Receiver<Response>,
    written: impl Future<Output = Result<Written, impl std::error::Error>>,
) -> Result<Response, ProposeError> {
    let mut applied = std::pin::pin!(applied);
    let written = std::pin::pin!(written);
    tokio::select! {
        biased;
        response = &mut applied => {
            response.map_err(|_| ProposeError::Stopped("the proposal was dropped".to_owned()))
        }
        outcome = written => match outcome {
            // The entry was applied, so its response has already been sent.
            Ok(Ok(_)) => applied.await.map_err(|_| ProposeError::NotLeader),
            // openraft returns this error only before it appends the entry.
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(ProposeError::NotAppended),
            Ok(Err(ClientWriteError::ChangeMembershipError(error))) => {
                Err(ProposeError::Refused(error.to_string()))
            }
            Ok(Err(
                ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_),
            ))
            | Err(_) => Err(ProposeError::NotLeader),
        },
    }
}
