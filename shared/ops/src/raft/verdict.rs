//! Decides which node is the leader, and how many more failures the group tolerates. Does no I/O.
//!
//! An isolated node keeps reporting its old leader, and an isolated leader reports itself. So a
//! node counts as the leader only if it says so itself, in the highest known term, and if a quorum
//! has acknowledged it within the maximum election timeout.

use dsync::api::RaftStatus;

use super::group::{Group, no_raft_text};
use crate::human;

/// Returns the status of the leader, or a sentence that explains why there is none.
pub fn find_leader(group: &Group) -> Result<&RaftStatus, String> {
    let replies = &group.replies;
    let answers: Vec<&RaftStatus> =
        replies.iter().filter_map(|one| one.answer.as_ref().ok()).collect();
    // Consider only the cluster to which most nodes belong. A node with the data of another cluster
    // has unrelated terms, and may be the leader of that cluster.
    let size = |of: &RaftStatus| answers.iter().filter(|one| one.cluster == of.cluster).count();
    let most = answers.iter().filter(|one| one.cluster.is_some()).map(|one| size(one)).max();
    let own =
        answers.iter().copied().filter(|one| one.cluster.is_none() || Some(size(one)) == most);
    let highest = own.clone().map(|status| status.term).max().unwrap_or(0);
    let claims: Vec<&RaftStatus> = own.filter(|status| status.state == "leader").collect();
    if let Some(leader) =
        claims.iter().copied().find(|claim| why_claim_is_invalid(claim, highest).is_none())
    {
        return Ok(leader);
    }
    let mut parts: Vec<String> =
        claims.iter().filter_map(|claim| why_claim_is_invalid(claim, highest)).collect();
    if answers.len() < replies.len() || claims.is_empty() {
        let answered = answers.len();
        let all = replies.len();
        let role = group.role;
        parts.push(format!("{answered} of {all} {role} nodes answered"));
    }
    parts.extend(
        replies.iter().filter_map(|one| Some(format!("{}: {}", one.known.label(), one.error()?))),
    );
    Err(format!("no leader; {}", parts.join("; ")))
}

/// Returns the status of the leader, or the reason why there is none. Also handles groups that use
/// Redis instead of Raft.
pub fn leader_or_reason(group: &Group) -> Result<&RaftStatus, String> {
    if group.elsewhere { Err(no_raft_text(group.role)) } else { find_leader(group) }
}

/// Returns the reason why a node that claims to be the leader is not counted as one, or `None` if
/// the claim is valid.
fn why_claim_is_invalid(claim: &RaftStatus, highest: u64) -> Option<String> {
    let name = &claim.node;
    if claim.term < highest {
        let term = claim.term;
        return Some(format!("{name} claims to lead term {term}, but term {highest} has begun"));
    }
    match claim.quorum_ack_age_ms {
        None => Some(format!("{name} claims to lead, but no quorum has acknowledged it yet")),
        Some(age) if age > claim.election_timeout_ms.1 => {
            let age = human::spaced_duration(age);
            Some(format!("{name} claims to lead, but its last quorum acknowledgement is {age} old"))
        }
        Some(_) => None,
    }
}

/// Returns whether a node is the leader or has recently heard from it. A node that is running but
/// cut off from the leader does not help to tolerate a failure.
pub(super) fn is_in_contact_with_leader(status: &RaftStatus) -> bool {
    let patience = 2 * status.election_timeout_ms.1;
    status.state == "leader" || status.leader_contact_age_ms.is_some_and(|age| age <= patience)
}

/// Returns the summary below the table of peers: how many voters are down, and how many more may
/// fail.
pub fn fault_tolerance_summary(voters: usize, down: usize, led: bool) -> String {
    let quorum = voters / 2 + 1;
    let up = voters.saturating_sub(down);
    let head = match down {
        0 => format!("{voters} of {voters} voters up"),
        _ => format!("{down} of {voters} voters down"),
    };
    match up.checked_sub(quorum) {
        _ if voters == 0 => "no voters known: the cluster has not formed yet.".to_owned(),
        None => {
            let missing = quorum - up;
            let come = if missing == 1 { "comes" } else { "come" };
            format!("{head}: no quorum, nothing is granted until {missing} of them {come} back.")
        }
        Some(_) if !led => format!("{head}, but no leader yet."),
        Some(0) if voters == 1 => format!("{head}: the cluster runs on a single node."),
        Some(0) => format!("{head}: the cluster works, but cannot lose another one."),
        Some(spare) if down == 0 => format!("{head}: the cluster can lose {spare}."),
        Some(spare) => format!("{head}: the cluster works, and can lose {spare} more."),
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::Fault;
    use dsync_core::node::Role;

    use crate::node::{NodeRef, NodeReply};
    use crate::raft::sample::sample_status;

    use super::*;

    fn leader(replies: &[NodeReply<RaftStatus>]) -> Result<RaftStatus, String> {
        let group = Group { role: Role::Lock, replies: replies.to_vec(), elsewhere: false };
        find_leader(&group).cloned()
    }

    fn node_ref(node: &str) -> NodeRef {
        let address = format!("{node}:8001");
        NodeRef { node: Some(node.to_owned()), role: Some(Role::Lock), address }
    }

    fn status_reply(node: &str, state: &str, term: u64, ack: Option<u64>) -> NodeReply<RaftStatus> {
        let status = RaftStatus {
            state: state.to_owned(),
            term,
            quorum_ack_age_ms: ack,
            ..sample_status(node)
        };
        NodeReply { known: node_ref(node), answer: Ok(status) }
    }

    fn unreachable_reply(node: &str) -> NodeReply<RaftStatus> {
        let fault = Fault::unavailable(format!("{node}:8001: connection refused"));
        NodeReply { known: node_ref(node), answer: Err(fault) }
    }

    #[test]
    fn leader_with_a_recent_quorum_in_the_highest_term_is_accepted() {
        let replies = [
            status_reply("a", "leader", 3, Some(12)),
            status_reply("b", "follower", 3, None),
            unreachable_reply("c"),
        ];
        assert_eq!(leader(&replies).unwrap().node, "a");
    }

    #[test]
    fn isolated_leader_is_rejected() {
        let replies = [
            status_reply("a", "leader", 3, Some(4_600)),
            unreachable_reply("b"),
            unreachable_reply("c"),
        ];
        assert_eq!(
            leader(&replies).unwrap_err(),
            "no leader; a claims to lead, but its last quorum acknowledgement is 4.6 s old; 1 of 3 lock nodes answered; b: connection refused; c: connection refused"
        );
    }

    #[test]
    fn leader_of_an_old_term_is_rejected() {
        let replies =
            [status_reply("a", "leader", 3, Some(10)), status_reply("b", "leader", 4, Some(10))];
        assert_eq!(leader(&replies).unwrap().node, "b");
        let replies =
            [status_reply("a", "leader", 3, Some(10)), status_reply("b", "candidate", 4, None)];
        assert_eq!(
            leader(&replies).unwrap_err(),
            "no leader; a claims to lead term 3, but term 4 has begun"
        );
    }

    #[test]
    fn leader_without_a_quorum_acknowledgement_is_rejected() {
        let replies = [status_reply("a", "leader", 3, None)];
        assert!(leader(&replies).unwrap_err().contains("no quorum has acknowledged it yet"));
        assert_eq!(leader(&[]).unwrap_err(), "no leader; 0 of 0 lock nodes answered");
    }

    #[test]
    fn summary_reports_how_many_more_voters_may_fail() {
        let lines: Vec<_> = [
            (3, 0, true),
            (3, 1, true),
            (3, 2, false),
            (3, 3, false),
            (5, 1, true),
            (5, 2, true),
            (3, 0, false),
            (1, 0, true),
            (0, 0, false),
        ]
        .into_iter()
        .map(|(voters, down, led)| fault_tolerance_summary(voters, down, led))
        .collect();
        let wanted = [
            "3 of 3 voters up: the cluster can lose 1.",
            "1 of 3 voters down: the cluster works, but cannot lose another one.",
            "2 of 3 voters down: no quorum, nothing is granted until 1 of them comes back.",
            "3 of 3 voters down: no quorum, nothing is granted until 2 of them come back.",
            "1 of 5 voters down: the cluster works, and can lose 1 more.",
            "2 of 5 voters down: the cluster works, but cannot lose another one.",
            "3 of 3 voters up, but no leader yet.",
            "1 of 1 voters up: the cluster runs on a single node.",
            "no voters known: the cluster has not formed yet.",
        ];
        assert_eq!(lines, wanted);
    }
}
