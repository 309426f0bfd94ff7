//! Compares the hashes of this node's state with those of the other members.

use std::time::Duration;

use dsync::PeerConnection;
use dsync::peer::{RaftCall, RaftReply};
use dsync_core::node::RaftId;
use dsync_core::problem::{Condition, Explanation};
use dsync_core::raft::replicas::StateHash;

use super::Core;
use crate::raft::divergence::halt::Halt;

/// Timeout of a request for hashes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

impl Core {
    /// Hashes the state if that is due, without waiting for it. Called every few seconds.
    pub(crate) fn hash_state(&self) {
        let shared = &self.inner.shared;
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        shared.hashes.compared.lock().keep_members(|id| membership.get_node(&id).is_some());
        let replica = shared.machine.lock();
        if !replica.is_loading && self.has_served_format() {
            shared.hashes.queue_if_idle(self.log_progress().applied, &replica.machine);
        }
        drop(replica);
        shared.hashes.start_hashing_queued_state(shared.in_place);
    }

    /// Returns the latest hashes of this node.
    pub(crate) fn hashes(&self) -> Vec<StateHash> {
        self.inner.shared.hashes.compared.lock().own().collect()
    }

    /// Compares a member's state hashes with this node's, and returns this node's hashes.
    pub(crate) fn compare_hashes(&self, id: RaftId, theirs: &[StateHash]) -> Vec<StateHash> {
        let mut compared = self.inner.shared.hashes.compared.lock();
        let news = compared.compare(id, theirs);
        let own = compared.own().collect();
        drop(compared);
        if let Some(index) = news {
            let problem = format_state_mismatch(&self.transport().name_of(id), index);
            tracing::error!("{problem}: `dsctl doctor cluster raft` shows which node to repair");
        }
        own
    }

    /// Exchanges state hashes with a member. Halts this node if a majority agrees on a different
    /// state.
    ///
    /// # Errors
    /// Fails if the member does not reply with its hashes.
    pub(crate) async fn compare_hashes_with(
        &self,
        id: RaftId,
        link: &PeerConnection,
    ) -> Result<(), String> {
        // Send our hashes too, because the comparison may halt this node. The others must have seen
        // the mismatch by then, or none of them could report which node differs.
        let sent = self.hashes();
        let call = RaftCall::Compare(sent.clone());
        let told = link.raft(self.transport().destination(id)?, call, REQUEST_TIMEOUT).await;
        let told = told.map_err(|error| error.to_string())?.map_err(|fault| fault.to_string())?;
        let RaftReply::Hashes(mut theirs) = told else { return Err("unexpected reply".to_owned()) };
        theirs.retain(|other| sent.iter().any(|own| own.index == other.index));
        self.compare_hashes(id, &theirs);
        let voters: Vec<RaftId> = self.metrics().membership_config.voter_ids().collect();
        let outvoted =
            self.inner.shared.hashes.compared.lock().index_differing_from_majority(&voters);
        if let Some(index) = outvoted {
            self.halt(Halt::Outvoted(format!(
                "the majority's state hashes match each other at log index {index}"
            )));
        }
        Ok(())
    }

    /// Returns a problem for each member whose state differed at the last comparison, or whose log
    /// conflicts with this node's.
    pub(crate) fn divergence_problems(&self) -> Vec<Explanation> {
        let membership = self.metrics().membership_config;
        let transport = self.transport();
        let compared = self.inner.shared.hashes.compared.lock();
        let contradictions = self.peer_reports().contradictions.lock();
        let difference = |id: RaftId| {
            let index =
                compared.diverged_members().find(|(other, _)| *other == id).map(|(_, at)| at);
            let by_hash = index.map(|index| format_state_mismatch(&transport.name_of(id), index));
            let by_log = || {
                let how = contradictions.conflict_description(id)?;
                Some(format!("it does not follow {}, which {how}", transport.name_of(id)))
            };
            let what = Explanation::new(by_hash.or_else(by_log)?);
            Some(what.with_condition(Condition::StateDiffers { member: transport.name_of(id) }))
        };
        membership.nodes().filter_map(|(id, _)| difference(*id)).collect()
    }

    /// Returns the last log index at which the state was compared with a member's, or 0 if it never
    /// was.
    pub(crate) fn compared_index(&self) -> u64 {
        self.inner.shared.hashes.compared.lock().last_compared_index()
    }
}

fn format_state_mismatch(member: &str, index: u64) -> String {
    format!("its state differs from that of {member} after entry {index}")
}
