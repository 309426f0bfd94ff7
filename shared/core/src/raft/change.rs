//! Decides the leader's next step toward the membership that is requested in the [`Roster`].
//!
//! - M1 The voters change only to a set of which a majority has caught up
//!   ([`Seats::voter_change_blocker`]): a change that has begun cannot be undone.
//! - M2 Newcomers vote only after all of them have caught up, so that one node becomes three in one
//!   step.
//! - M3 A leader transfers leadership before it is removed.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::roster::{Newcomer, Roster};
use crate::node::RaftId;

/// A voter or learner, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seat {
    /// The Raft id of the member.
    pub id: RaftId,
    /// The NODE_ID of the member.
    pub node: String,
    /// The member's address, as recorded in the log.
    pub address: String,
    /// Whether the member is a voter.
    pub votes: bool,
    /// Whether the member responds to the leader.
    pub is_live: bool,
    /// The index of the last entry that the member is known to have.
    pub matched: Option<u64>,
    /// Why the leader's entries failed to reach this member, if none has arrived since.
    pub stall: Option<String>,
}

/// A Raft group, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seats {
    /// The raft id of the leader.
    pub leader: RaftId,
    /// All members.
    pub all: Vec<Seat>,
    /// Whether the group is in joint consensus, where commits need a majority of both the old and
    /// the new voters.
    pub is_joint: bool,
    /// The log index that a member must have reached to count as caught up.
    pub recent: u64,
}

/// What the leader does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Add these nodes as learners.
    Enter(Vec<Newcomer>),
    /// Remove these learners.
    Dismiss(BTreeSet<RaftId>),
    /// Make these nodes the voters, and remove all other voters.
    Voters(BTreeSet<RaftId>),
    /// Transfer leadership to this node.
    HandOver(String),
    /// Do nothing, because the change progresses on its own.
    Wait,
    /// No step is possible, because a required node does not answer or receives no entries. Holds
    /// the suggested fix.
    Stuck(String),
}

/// A membership change in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// A human-readable description of the change's progress.
    pub what: String,
    /// The next step.
    pub step: Step,
}

/// An operator's request to list or change the members. Variants may only be appended, because this
/// type is sent over the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRequest {
    /// Lists the members without changing them.
    Show,
    /// Adds the waiting nodes with these addresses or names.
    Add(Vec<String>),
    /// Removes the members with these names.
    Remove(Vec<String>),
}

/// The state of a member in its group. Variants may only be appended, because this type is sent
/// over the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// The member is a voter.
    Voter,
    /// The member becomes a voter once it has caught up.
    Joining,
    /// The member is being removed.
    Leaving,
}

/// A member of a Raft group, as shown to operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// The NODE_ID of the member.
    pub node: String,
    /// The member's address, as recorded in the log.
    pub address: String,
    /// Whether the member is a voter, joining or leaving.
    pub state: MemberState,
    /// Whether the member responds to the leader.
    pub is_live: bool,
    /// The index of the last entry that the member is known to have.
    pub matched: Option<u64>,
}

/// The members of a Raft group, as its leader sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// The members, sorted by name.
    pub members: Vec<MemberView>,
    /// The last entry of the log.
    pub last_index: u64,
    /// The state of the change that is under way, if there is one.
    pub pending: Option<String>,
    /// The suggested fix if the pending change is stuck.
    pub stuck: Option<String>,
    /// Warnings for the operator about the result of this request.
    pub advice: Vec<String>,
}

fn join_names<'a>(seats: impl IntoIterator<Item = &'a Seat>) -> String {
    let sorted: BTreeSet<&str> = seats.into_iter().map(|seat| seat.node.as_str()).collect();
    sorted.into_iter().collect::<Vec<_>>().join(", ")
}

fn ids<'a>(seats: impl IntoIterator<Item = &'a Seat>) -> BTreeSet<RaftId> {
    seats.into_iter().map(|seat| seat.id).collect()
}

/// The reason why the voters cannot be changed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// A description of the cause, for the operator.
    pub why: String,
    /// The suggested fix, or `None` if the operator only has to wait.
    pub fix: Option<String>,
}

impl Blocker {
    fn into_pending(self, what: &str) -> Pending {
        Pending {
            what: format!("{what}: {}", self.why),
            step: self.fix.map_or(Step::Wait, Step::Stuck),
        }
    }
}

impl Seat {
    pub(super) fn is_leaving(&self, roster: &Roster) -> bool {
        roster.has_removed_id(self.id) || roster.has_removed_node(&self.node)
    }
}

impl Seats {
    /// Returns the membership change in progress. Additions continue while a removal is stuck,
    /// because a new voter may unblock it.
    pub fn pending(&self, roster: &Roster) -> Option<Pending> {
        if self.is_joint {
            let what =
                "the voters are being changed: commits need a majority of both the old and the new voters".to_owned();
            return Some(Pending { what, step: Step::Wait });
        }
        let acts = |one: &Pending| !matches!(one.step, Step::Wait | Step::Stuck(_));
        match (self.pending_removal(roster), self.pending_addition(roster)) {
            (Some(removing), Some(adding)) if !acts(&removing) && acts(&adding) => Some(adding),
            (removing, adding) => removing.or(adding),
        }
    }

    fn has_caught_up(&self, seat: &Seat) -> bool {
        seat.is_live && seat.matched.is_some_and(|matched| matched >= self.recent)
    }

    /// Returns why `voters` could not commit entries on their own, or `None` if they could. Every
    /// change of the voters must pass this check.
    pub fn voter_change_blocker(&self, voters: &BTreeSet<RaftId>) -> Option<Blocker> {
        let seats = || self.all.iter().filter(|seat| voters.contains(&seat.id));
        let live = seats().filter(|seat| seat.is_live).count();
        let all = voters.len();
        if 2 * live <= all {
            let silent = join_names(seats().filter(|seat| !seat.is_live));
            let why = format!(
                "only {live} of the {all} voters that would remain are reachable; no answer from {silent}"
            );
            let fix = format!(
                "start {silent}; remove nodes that are permanently lost: dsctl cluster remove NODE"
            );
            return Some(Blocker { why, fix: Some(fix) });
        }
        let ready = seats().filter(|seat| self.has_caught_up(seat)).count();
        self.lag_blocker(seats().filter(|seat| seat.is_live)).filter(|_| 2 * ready <= all)
    }

    /// Returns why some of `seats` have not caught up, or `None` if all have.
    fn lag_blocker<'a>(&self, seats: impl Iterator<Item = &'a Seat>) -> Option<Blocker> {
        let behind: Vec<&Seat> = seats.filter(|seat| !self.has_caught_up(seat)).collect();
        let Some((seat, stall)) = behind.iter().find_map(|seat| Some((seat, seat.stall.as_ref()?)))
        else {
            let why = format!("waiting for {} to catch up", join_names(behind.iter().copied()));
            return (!behind.is_empty()).then_some(Blocker { why, fix: None });
        };
        let leader = join_names(self.all.iter().filter(|seat| seat.id == self.leader));
        let Seat { node, address, .. } = seat;
        Some(Blocker {
            why: format!(
                "{node} answers, but the log of {leader} does not reach it at {address}: {stall}"
            ),
            fix: Some(format!(
                "check the link from {leader} to {address} (MTU, firewall, proxy), and the disk of {node}; or \
                 remove the node: dsctl cluster remove {node}"
            )),
        })
    }

    /// Returns why the responsive learners have not caught up, or `None` if they have. This also
    /// covers learners that were added automatically to replace a voter.
    pub fn learner_lag_blocker(&self) -> Option<Blocker> {
        self.lag_blocker(self.all.iter().filter(|seat| !seat.votes && seat.is_live))
    }

    fn pending_removal(&self, roster: &Roster) -> Option<Pending> {
        let (leaving, staying): (Vec<&Seat>, Vec<_>) =
            self.all.iter().partition(|seat| seat.is_leaving(roster));
        let mut what = format!("removing {}", join_names(leaving.iter().copied()));
        let learners = ids(leaving.iter().copied().filter(|seat| !seat.votes));
        let voters = || staying.iter().copied().filter(|seat| seat.votes);
        let step = if leaving.is_empty() {
            return None;
        } else if !learners.is_empty() {
            Step::Dismiss(learners)
        } else if let Some(blocker) = self.voter_change_blocker(&ids(voters())) {
            return Some(blocker.into_pending(&what));
        } else if leaving.iter().any(|seat| seat.id == self.leader) {
            let best =
                voters().filter(|seat| self.has_caught_up(seat)).max_by_key(|seat| seat.matched);
            what = format!("{what}: transferring leadership first");
            best.map_or(Step::Wait, |seat| Step::HandOver(seat.node.clone()))
        } else {
            Step::Voters(ids(voters()))
        };
        Some(Pending { what, step })
    }

    fn pending_addition(&self, roster: &Roster) -> Option<Pending> {
        let joins = |seat: &&Seat| roster.joining().iter().any(|one| one.id == seat.id);
        let is_outside = |one: &&Newcomer| self.all.iter().all(|seat| seat.id != one.id);
        let outside: Vec<_> = roster.joining().iter().filter(is_outside).cloned().collect();
        let all: Vec<&str> = roster.joining().iter().map(|one| one.node.as_str()).collect();
        let what = format!("adding {}", all.join(", "));
        if !outside.is_empty() {
            return Some(Pending { what, step: Step::Enter(outside) });
        }
        let learners = || self.all.iter().filter(joins).filter(|seat| !seat.votes);
        learners().next()?;
        let silent = join_names(learners().filter(|seat| !seat.is_live));
        let is_silent = (!silent.is_empty()).then(|| Blocker {
            why: format!("no answer from {silent}"),
            fix: Some(format!(
                "start {silent}; if a node has lost its disk, add it again; or remove the node: dsctl cluster remove NODE"
            )),
        });
        let voters = ids(self.all.iter().filter(|seat| seat.votes || joins(seat)));
        let blocker = is_silent
            .or_else(|| self.lag_blocker(learners()))
            .or_else(|| self.voter_change_blocker(&voters));
        Some(match blocker {
            Some(blocker) => blocker.into_pending(&what),
            None => Pending { what, step: Step::Voters(voters) },
        })
    }

    /// Returns the members and the pending change, for display to an operator.
    pub fn list(&self, roster: &Roster, last_index: u64) -> MemberList {
        let view = |seat: &Seat| MemberView {
            node: seat.node.clone(),
            address: seat.address.clone(),
            state: match (seat.is_leaving(roster), seat.votes) {
                (true, _) => MemberState::Leaving,
                (false, true) => MemberState::Voter,
                (false, false) => MemberState::Joining,
            },
            is_live: seat.is_live,
            matched: seat.matched,
        };
        let mut members: Vec<_> = self.all.iter().map(view).collect();
        members.sort_by(|one, other| one.node.cmp(&other.node));
        let (pending, step) = self.pending(roster).map(|it| (it.what, it.step)).unzip();
        let stuck = if let Some(Step::Stuck(fix)) = step { Some(fix) } else { None };
        MemberList { members, last_index, pending, stuck, advice: Vec::new() }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::roster::Intent;
    use super::*;

    /// Builds a group with one member for each letter. Ids start at 1, which is the leader.
    ///
    /// `v` is a voter and `l` a learner, in upper case if it does not answer. `b` is a learner that
    /// is behind, `s` a learner that receives no entries, and `c` a voter that is catching up.
    pub(in crate::raft) fn seats(letters: &str) -> Seats {
        let seat = |(letter, id): (char, RaftId)| Seat {
            id,
            node: format!("n{id}"),
            address: format!("n{id}:1"),
            votes: matches!(letter, 'v' | 'V' | 'c'),
            is_live: letter.is_lowercase(),
            matched: Some(if matches!(letter, 'b' | 's' | 'c') { 9 } else { 10 }),
            stall: (letter == 's').then(|| "no reply".to_owned()),
        };
        Seats {
            leader: 1,
            all: letters.chars().zip(1..).map(seat).collect(),
            is_joint: false,
            recent: 10,
        }
    }

    fn newcomer(id: RaftId) -> Newcomer {
        Newcomer { id, node: format!("n{id}"), address: format!("n{id}:1") }
    }

    pub(in crate::raft) fn roster(added: &[RaftId], removed: &[RaftId]) -> Roster {
        let mut roster = Roster::default();
        roster.apply(Intent::Add(added.iter().copied().map(newcomer).collect()));
        let nodes = removed.iter().map(|id| format!("n{id}")).collect();
        roster.apply(Intent::Remove { nodes, ids: removed.to_vec() });
        roster
    }

    fn step(letters: &str, added: &[RaftId], removed: &[RaftId]) -> Option<Step> {
        let step = seats(letters).pending(&roster(added, removed))?.step;
        Some(if let Step::Stuck(_) = step { Step::Stuck(String::new()) } else { step })
    }

    const STUCK: Option<Step> = Some(Step::Stuck(String::new()));

    #[test]
    fn newcomers_vote_together_once_all_have_caught_up() {
        assert_eq!(step("v", &[2, 3], &[]), Some(Step::Enter(vec![newcomer(2), newcomer(3)])));
        assert_eq!(step("vlb", &[2, 3], &[]), Some(Step::Wait));
        assert_eq!(step("vlL", &[2, 3], &[]), STUCK);
        assert_eq!(step("vll", &[2, 3], &[]), Some(Step::Voters([1, 2, 3].into())));
        assert_eq!(step("vlL", &[2, 3], &[3]), Some(Step::Dismiss([3].into())));
        assert_eq!(
            step("vvvl", &[], &[]),
            None,
            "a learner that replaces a voter is not promoted here"
        );
    }

    #[test]
    fn voter_is_removed_only_if_a_majority_of_the_rest_is_reachable() {
        assert_eq!(step("vvV", &[], &[3]), Some(Step::Voters([1, 2].into())));
        assert_eq!(step("vvV", &[], &[2]), STUCK);
        assert_eq!(step("vvV", &[], &[2, 3]), Some(Step::Voters([1].into())));
        assert_eq!(
            step("vvVl", &[4], &[2]),
            Some(Step::Voters([1, 2, 3, 4].into())),
            "a newcomer repairs that"
        );
        assert_eq!(step("vv", &[], &[1, 2]), STUCK, "never nobody");
    }

    #[test]
    fn a_voter_stays_while_the_others_could_not_commit_without_it() {
        assert_eq!(step("vvc", &[], &[2]), Some(Step::Wait));
        assert_eq!(step("vvc", &[], &[3]), Some(Step::Voters([1, 2].into())));
        assert_eq!(step("vvvc", &[], &[2]), Some(Step::Voters([1, 3, 4].into())));
        assert_eq!(step("vccl", &[4], &[]), Some(Step::Wait));
    }

    #[test]
    fn stalled_learner_is_reported_as_stuck_with_its_network_link() {
        let pending = seats("vls").pending(&roster(&[2, 3], &[])).unwrap();
        assert!(pending.what.ends_with("the log of n1 does not reach it at n3:1: no reply"));
        assert!(matches!(pending.step, Step::Stuck(fix) if fix.contains("from n1 to n3:1")));
    }

    #[test]
    fn leaving_leader_transfers_leadership_to_a_remaining_voter() {
        assert_eq!(step("vvv", &[], &[1, 3]), Some(Step::HandOver("n2".to_owned())));
        let joint = Seats { is_joint: true, ..seats("vvv") };
        assert_eq!(joint.pending(&roster(&[], &[1])).map(|it| it.step), Some(Step::Wait));
    }
}
