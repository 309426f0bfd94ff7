//! Requests for votes and pre-votes.

use std::sync::Arc;
use std::time::Duration;

use dsync::peer::{RaftCall, RaftReply};
use dsync_core::raft::slow_disks::WRITE_TIMEOUT;
use openraft::errors::RPCError;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::sleep;

use super::{PeerNetwork, parse_reply_vote, unexpected_reply_error, unreachable_error};
use crate::raft::types::{TypeConfig, log_id_from_peer, log_id_to_peer, vote_to_peer};

impl PeerNetwork {
    /// Returns whether this node may start an election. openraft's timers are fixed, so a node
    /// backs off by not sending its pre-votes; openraft tries again after another random timeout.
    pub(super) fn may_campaign(&self, term: u64) -> bool {
        let timeout = Duration::from_millis(self.transport.timers().election_min_ms);
        let awaits_votes =
            self.transport.elections().has_vote_requests_in_flight(term.saturating_sub(1));
        let open = self.log.election_in_progress();
        !self.transport.elections().is_stopping()
            && !self.transport.elections().awaits_transfer(term.saturating_sub(1))
            && open.is_none_or(|(election, since)| {
                election.may_start_new_election(since, awaits_votes, timeout)
            })
    }

    pub(super) async fn request_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        pre: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let call = RaftCall::Vote {
            vote: vote_to_peer(&rpc.vote),
            last: rpc.last_log_id.as_ref().map(log_id_to_peer),
            pre,
            transfer: rpc.leadership_transfer_from.is_some(),
        };
        let term = rpc.vote.leader_id().term;
        let connect_timeout = Duration::from_millis(self.transport.timers().election_min_ms);
        // A pre-vote needs no extra time, because only a real vote is written to the voter's disk.
        let within = match self.log.election_in_progress() {
            _ if pre => connect_timeout,
            open => open
                .map_or(WRITE_TIMEOUT, |(election, _)| election.vote_timeout())
                .max(connect_timeout),
        };
        self.transport
            .elections()
            .record_vote_request(term, pre, || self.transport.election_reason());
        // Also try the persistent connection after a short delay. If packets of new connections are
        // dropped, the election cannot wait for the connect timeout.
        let transport = Arc::clone(&self.transport);
        let target = self.target;
        let again = call.clone();
        let by_link = async move {
            sleep(connect_timeout / 3).await;
            let link = transport.links().get(target)?;
            let to = transport.destination(target).ok()?;
            link.raft(to, again, within).await.ok()?.ok()
        };
        let answer = tokio::select! {
            biased;
            answer = self.connect_and_call(call, connect_timeout, within) => answer,
            Some(reply) = by_link => Ok(reply),
        };
        let told = answer.as_ref().map_err(ToString::to_string);
        self.transport.elections().record_vote_reply(term, pre, &self.node.node, told);
        let answer = answer?;
        let RaftReply::Voted { vote, granted, last } = answer else {
            return Err(unexpected_reply_error(&answer));
        };
        if granted {
            // Reject the vote if the voter's log was rolled back. The voter checks that too, but
            // eventually votes anyway if it cannot reach a member to confirm its log position.
            self.transport
                .peer_reports()
                .check_peer_log_not_rolled_back(self.target, last)
                .map_err(unreachable_error)?;
        }
        let vote = parse_reply_vote(&vote, term)?;
        Ok(VoteResponse::new(vote, last.map(log_id_from_peer), granted))
    }
}
