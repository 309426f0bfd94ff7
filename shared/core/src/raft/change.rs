//! Decides the next step by which a leader makes its members those of the [`Roster`].
//!
//! - M1 The voters change only to a set of which a majority answers: a change that has begun cannot be undone.
//! - M2 Newcomers vote only after all of them have caught up, so that one node becomes three in one step.
//! - M3 A leader hands its lead over before it is removed.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::roster::{Newcomer, Roster};
use crate::node::RaftId;

/// A voter or learner, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seat {
    /// Its raft id.
    pub id: RaftId,
    /// NODE_ID.
    pub node: String,
    /// Its address in the log.
    pub address: String,
    /// It is a voter.
    pub votes: bool,
    /// It answers.
    pub is_live: bool,
    /// The last entry that it is known to have.
    pub matched: Option<u64>,
}

/// A Raft group, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seats {
    /// The raft id of the leader.
    pub leader: RaftId,
    /// All members.
    pub all: Vec<Seat>,
    /// Both the old and the new voters decide.
    pub is_joint: bool,
    /// A member with this entry has caught up.
    pub recent: u64,
}

/// What the leader does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Make these learners.
    Enter(Vec<Newcomer>),
    /// Remove these learners.
    Dismiss(BTreeSet<RaftId>),
    /// Make these the voters, and remove the other voters.
    Voters(BTreeSet<RaftId>),
    /// Transfer the lead to this node.
    HandOver(String),
    /// Nothing: it goes on by itself.
    Wait,
    /// Nothing: it needs a node that does not answer. The text says what an operator can do.
    Stuck(String),
}

/// A change that is under way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// Its state, for people.
    pub what: String,
    /// The next step.
    pub step: Step,
}

/// What an operator asks about the members. Append only: it is sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRequest {
    /// Changes nothing.
    Show,
    /// Adds the waiting nodes with these addresses or names.
    Add(Vec<String>),
    /// Removes the members with these names.
    Remove(Vec<String>),
}

/// What a member is in its group. Append only: it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// It votes.
    Voter,
    /// It will vote once it has caught up.
    Joining,
    /// It will be removed.
    Leaving,
}

/// One member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// NODE_ID.
    pub node: String,
    /// Its address in the log.
    pub address: String,
    /// Its state.
    pub state: MemberState,
    /// It answers the leader.
    pub is_live: bool,
    /// The last entry that it is known to have.
    pub matched: Option<u64>,
}

/// The members of a Raft group, as its leader sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// Sorted by name.
    pub members: Vec<MemberView>,
    /// The last entry of the log.
    pub last_index: u64,
    /// The state of the change that is under way, if there is one.
    pub pending: Option<String>,
    /// If that change is stuck: what an operator can do.
    pub stuck: Option<String>,
    /// What an operator should know after this request.
    pub advice: Vec<String>,
}

fn names<'a>(seats: impl IntoIterator<Item = &'a Seat>) -> String {
    let sorted: BTreeSet<&str> = seats.into_iter().map(|seat| seat.node.as_str()).collect();
    sorted.into_iter().collect::<Vec<_>>().join(", ")
}

fn ids<'a>(seats: impl IntoIterator<Item = &'a Seat>) -> BTreeSet<RaftId> {
    seats.into_iter().map(|seat| seat.id).collect()
}

/// Why these could not decide by themselves, and the names of those that do not answer.
pub(super) fn lacks_majority(voters: &[&Seat]) -> Option<(String, String)> {
    let (live, all) = (voters.iter().filter(|seat| seat.is_live).count(), voters.len());
    let silent = names(voters.iter().copied().filter(|seat| !seat.is_live));
    let why = || format!("only {live} of the {all} voters that would remain answer; not {silent}");
    (2 * live <= all).then(|| (why(), silent.clone()))
}

impl Seat {
    pub(super) fn leaves(&self, roster: &Roster) -> bool {
        roster.has_removed_id(self.id) || roster.has_removed_node(&self.node)
    }
}

impl Seats {
    /// The change that is under way. Adding goes on while removing is stuck, which it may mend.
    pub fn pending(&self, roster: &Roster) -> Option<Pending> {
        if self.is_joint {
            let what =
                "the voters are being changed: the old and the new ones both decide".to_owned();
            return Some(Pending { what, step: Step::Wait });
        }
        let acts = |one: &Pending| !matches!(one.step, Step::Wait | Step::Stuck(_));
        match (self.removing(roster), self.adding(roster)) {
            (Some(removing), Some(adding)) if !acts(&removing) && acts(&adding) => Some(adding),
            (removing, adding) => removing.or(adding),
        }
    }

    fn has_caught_up(&self, seat: &Seat) -> bool {
        seat.is_live && seat.matched.is_some_and(|matched| matched >= self.recent)
    }

    fn removing(&self, roster: &Roster) -> Option<Pending> {
        let (leaving, staying): (Vec<&Seat>, Vec<_>) =
            self.all.iter().partition(|seat| seat.leaves(roster));
        let mut what = format!("removing {}", names(leaving.iter().copied()));
        let learners = ids(leaving.iter().copied().filter(|seat| !seat.votes));
        let voters: Vec<&Seat> = staying.into_iter().filter(|seat| seat.votes).collect();
        let step = if leaving.is_empty() {
            return None;
        } else if !learners.is_empty() {
            Step::Dismiss(learners)
        } else if let Some((why, silent)) = lacks_majority(&voters) {
            what = format!("{what}: {why}");
            Step::Stuck(format!(
                "start {silent}; remove what is gone for good: dsctl cluster remove NODE"
            ))
        } else if leaving.iter().any(|seat| seat.id == self.leader) {
            let ready = voters.iter().filter(|seat| self.has_caught_up(seat));
            let best = ready.max_by_key(|seat| seat.matched);
            what = format!("{what}: the lead is handed over");
            best.map_or(Step::Wait, |seat| Step::HandOver(seat.node.clone()))
        } else {
            Step::Voters(ids(voters))
        };
        Some(Pending { what, step })
    }

    fn adding(&self, roster: &Roster) -> Option<Pending> {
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
        let silent = names(learners().filter(|seat| !seat.is_live));
        let behind = names(learners().filter(|seat| !self.has_caught_up(seat)));
        let voters: Vec<&Seat> = self.all.iter().filter(|seat| seat.votes || joins(seat)).collect();
        let (what, step) = if !silent.is_empty() {
            let fix = format!(
                "start {silent}; after a lost disk, add it once more; or give it up: dsctl cluster remove NODE"
            );
            (format!("{what}: no answer from {silent}"), Step::Stuck(fix))
        } else if !behind.is_empty() {
            (format!("{what}: waiting for {behind} to catch up"), Step::Wait)
        } else if let Some((why, silent)) = lacks_majority(&voters) {
            (format!("{what}: {why}"), Step::Stuck(format!("start {silent}")))
        } else {
            (what, Step::Voters(ids(voters)))
        };
        Some(Pending { what, step })
    }

    /// The members and the change, for an operator.
    pub fn list(&self, roster: &Roster, last_index: u64) -> MemberList {
        let view = |seat: &Seat| MemberView {
            node: seat.node.clone(),
            address: seat.address.clone(),
            state: match (seat.leaves(roster), seat.votes) {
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

    /// A letter for each member, from 1, which leads: a voter, a learner, or in upper case one that does not answer;
    /// `b` is a learner that is behind.
    pub(in crate::raft) fn seats(letters: &str) -> Seats {
        let seat = |(letter, id): (char, RaftId)| Seat {
            id,
            node: format!("n{id}"),
            address: format!("n{id}:1"),
            votes: letter.eq_ignore_ascii_case(&'v'),
            is_live: letter.is_lowercase(),
            matched: Some(if letter == 'b' { 9 } else { 10 }),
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
    fn a_voter_leaves_only_if_a_majority_of_the_others_answers() {
        assert_eq!(step("vvV", &[], &[3]), Some(Step::Voters([1, 2].into())));
        assert_eq!(step("vvV", &[], &[2]), STUCK);
        assert_eq!(step("vvV", &[], &[2, 3]), Some(Step::Voters([1].into())));
        assert_eq!(
            step("vvVl", &[4], &[2]),
            Some(Step::Voters([1, 2, 3, 4].into())),
            "a newcomer mends that"
        );
        assert_eq!(step("vv", &[], &[1, 2]), STUCK, "never nobody");
    }

    #[test]
    fn a_leader_hands_over_to_one_that_stays() {
        assert_eq!(step("vvv", &[], &[1, 3]), Some(Step::HandOver("n2".to_owned())));
        let joint = Seats { is_joint: true, ..seats("vvv") };
        assert_eq!(joint.pending(&roster(&[], &[1])).map(|it| it.step), Some(Step::Wait));
    }
}
