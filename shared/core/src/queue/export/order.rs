//! The order of the jobs in an export.
//!
//! An import pushes the jobs in this order, which determines their order within each priority,
//! among the dead letters, and within each group. These orders can conflict, for example when the
//! later of two jobs has failed and returned to the head, or the earlier one was delayed. The jobs
//! are then pushed in the group's order, and a ready job is moved when its turn in the queue comes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use super::{Counted, JobKey, Move, Order};
use crate::protocol::name::Name;
use crate::queue::State;

/// Indexes of jobs whose relative order should be preserved.
type Sequence = VecDeque<usize>;

/// Returns the job keys in export order. Each input job is paired with its position among the ready
/// jobs, if known.
pub(super) fn sort_for_export(mut all: Vec<(Counted, Option<u64>)>) -> Order {
    // After this sort, a smaller index means an earlier push.
    all.sort_unstable_by_key(|(job, _)| job.number);
    let (order, moves) = Merge::new(&all).run(split_by_priority_and_state(&all));
    let mut take = |at| {
        Some(JobKey(std::mem::take(
            &mut all.get_mut(at).map(|(job, _): &mut (Counted, _)| job)?.key.0,
        )))
    };
    Order { keys: order.into_iter().filter_map(&mut take).collect(), moves }
}

/// Splits the jobs into ordered sequences: one per priority (highest first), one for the delayed
/// jobs, and one for the dead letters.
fn split_by_priority_and_state(all: &[(Counted, Option<u64>)]) -> Vec<Sequence> {
    let mut priorities = BTreeMap::<_, (Sequence, Vec<_>, Sequence)>::new();
    let (mut delayed, mut dead) = (Vec::new(), Vec::new());
    for (at, (job, position)) in all.iter().enumerate() {
        let (leased, placed, unplaced) = priorities.entry(Reverse(job.priority)).or_default();
        match (job.state, position) {
            (State::Leased, _) => leased.push_back(at),
            (State::Ready, Some(position)) => placed.push((*position, at)),
            (State::Ready, None) => unplaced.push_back(at),
            (State::Delayed, _) => delayed.push((job.time_ms, at)),
            (State::Dead | State::Done, _) => dead.push((job.time_ms, at)),
        }
    }
    let of_priority = |(mut sequence, placed, mut unplaced): (Sequence, _, Sequence)| {
        for next in sorted_indexes(placed) {
            // Fall back to push order for jobs whose position was missed because of concurrent
            // pops.
            let earlier = unplaced.partition_point(|at| *at < next);
            sequence.extend(unplaced.drain(..earlier).chain([next]));
        }
        sequence.extend(unplaced);
        sequence
    };
    priorities
        .into_values()
        .map(of_priority)
        .chain([sorted_indexes(delayed), sorted_indexes(dead)])
        .collect()
}

fn sorted_indexes(mut jobs: Vec<(u64, usize)>) -> Sequence {
    jobs.sort_unstable();
    jobs.into_iter().map(|(_, at)| at).collect()
}

/// The jobs of a group that are not written yet.
#[derive(Default)]
struct Members {
    all: Sequence,
    /// Like `all`, but excluding delayed jobs. Those can be written anywhere, because their due
    /// times determine their order.
    bound: Sequence,
}

struct Merge<'a> {
    jobs: &'a [(Counted, Option<u64>)],
    groups: BTreeMap<&'a Name, Members>,
    is_written: Vec<bool>,
    order: Vec<usize>,
    /// The ready and leased jobs that were written before their turn, each with its index in `order`.
    early: BTreeMap<usize, usize>,
}

impl<'a> Merge<'a> {
    fn new(jobs: &'a [(Counted, Option<u64>)]) -> Self {
        let mut groups = BTreeMap::<_, Members>::new();
        for (at, (job, _)) in jobs.iter().enumerate() {
            if let Some(group) = &job.group {
                let members = groups.entry(group).or_default();
                members.all.push_back(at);
                members.bound.extend((job.state != State::Delayed).then_some(at));
            }
        }
        let is_written = vec![false; jobs.len()];
        Self { jobs, groups, is_written, order: Vec::new(), early: BTreeMap::new() }
    }

    fn run(mut self, mut sequences: Vec<Sequence>) -> (Vec<usize>, Vec<Move>) {
        let mut moves = Vec::new();
        loop {
            for sequence in &mut sequences {
                while sequence.front().is_some_and(|at| self.is_written.get(*at) == Some(&true)) {
                    let early = sequence.pop_front().and_then(|at| self.early.remove(&at));
                    moves.extend(early.map(|job| Move { job, after: self.order.len() }));
                }
            }
            let mut heads = sequences.iter().filter_map(|sequence| sequence.front().copied());
            let first = heads.clone().next();
            let Some(next) = heads.find(|at| self.can_export_job_next(*at)).or(first) else {
                return (self.order, moves);
            };
            self.write(next);
        }
    }

    fn group_of(&self, at: usize) -> Option<&'a Name> {
        self.jobs.get(at)?.0.group.as_ref()
    }

    /// Returns whether the job can be written next without forcing an earlier job of its group to
    /// be written out of sequence.
    fn can_export_job_next(&self, at: usize) -> bool {
        let members = self.group_of(at).and_then(|group| self.groups.get(group));
        members.and_then(|members| members.bound.front()).is_none_or(|first| *first >= at)
    }

    /// Appends a job to the output, preceded by any unwritten earlier jobs of its group.
    fn write(&mut self, at: usize) {
        let from = self.order.len();
        if let Some(members) = self.group_of(at).and_then(|group| self.groups.get_mut(group)) {
            self.order.extend(members.all.drain(..members.all.partition_point(|one| *one <= at)));
            members.bound.drain(..members.bound.partition_point(|one| *one <= at));
        } else {
            self.order.push(at);
        }
        for (index, written) in self.order.iter().enumerate().skip(from) {
            if let Some(is_written) = self.is_written.get_mut(*written) {
                *is_written = true;
            }
            let state = self.jobs.get(*written).map(|(job, _)| job.state);
            if *written != at && matches!(state, Some(State::Ready | State::Leased)) {
                self.early.insert(*written, index);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the export order of jobs given as (group and number, state, priority, position). A
    /// `>` marks a move.
    fn order(jobs: &[(&str, State, u8, Option<u64>)]) -> String {
        let job = |(text, state, priority, position): &(&str, State, u8, Option<u64>)| {
            let (group, number) = text.split_at(1);
            let key = JobKey(text.as_bytes().to_vec());
            let number = number.parse().unwrap();
            let group = Name::parse("group", group).ok().filter(|_| group != "_");
            let state = *state;
            let priority = *priority;
            (Counted { key, number, state, priority, time_ms: 0, group }, *position)
        };
        let Order { keys, moves } = sort_for_export(jobs.iter().map(job).collect());
        let mut words: Vec<_> =
            keys.into_iter().map(|key| String::from_utf8(key.0).unwrap()).collect();
        for Move { job, after } in moves.into_iter().rev() {
            words.insert(after, format!(">{}", words[job]));
        }
        words.join(" ")
    }

    #[test]
    fn export_preserves_both_group_order_and_delivery_order() {
        let jobs = [
            ("a1", State::Delayed, 0, None),
            ("a2", State::Ready, 0, Some(2)),
            ("a3", State::Ready, 9, Some(0)),
            ("a4", State::Delayed, 0, None),
            ("_5", State::Ready, 0, Some(1)),
        ];
        assert_eq!(order(&jobs), "_5 a1 a2 a3 a4");
    }

    #[test]
    fn a_job_that_is_pushed_early_for_its_group_is_moved_back() {
        let ready = |text, position| (text, State::Ready, 0, Some(position));
        let jobs = [ready("a2", 1), ready("_3", 2), ready("a1", 3), ready("_4", 4)];
        assert_eq!(order(&jobs), "a1 a2 _3 >a1 _4");
    }

    #[test]
    fn jobs_with_unknown_positions_fall_back_to_push_order() {
        let ready = |text, position| (text, State::Ready, 0, position);
        let jobs =
            [ready("_1", Some(1)), ready("_2", None), ready("_3", Some(2)), ready("_4", None)];
        assert_eq!(order(&jobs), "_1 _2 _3 _4");
    }
}
