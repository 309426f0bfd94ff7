//! The order of the jobs in an export.
//!
//! An import pushes them in this order, which becomes that of each priority, that of the dead letters, and that within
//! each group. These may contradict each other, as when the later of two jobs has failed and is back at the head: then
//! the order of the group wins.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use super::{Counted, JobKey};
use crate::name::Name;
use crate::queue::State;

/// Indexes of jobs, in an order that is to be kept.
type Sequence = VecDeque<usize>;

/// The keys of jobs, each of which has its position among the ready ones if that is known.
pub(super) fn of(mut all: Vec<(Counted, Option<u64>)>) -> Vec<JobKey> {
    // From here on, a smaller index is an earlier push.
    all.sort_unstable_by_key(|(job, _)| job.number);
    let order = Merge::new(&all).run(sequences(&all));
    let mut take = |at| {
        Some(JobKey(std::mem::take(
            &mut all.get_mut(at).map(|(job, _): &mut (Counted, _)| job)?.key.0,
        )))
    };
    order.into_iter().filter_map(&mut take).collect()
}

/// One for each priority, the highest first; one of the delayed jobs; one of the dead letters.
fn sequences(all: &[(Counted, Option<u64>)]) -> Vec<Sequence> {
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
        for next in sorted(placed) {
            // Where pops have hidden a position, the push tells it.
            let earlier = unplaced.partition_point(|at| *at < next);
            sequence.extend(unplaced.drain(..earlier).chain([next]));
        }
        sequence.extend(unplaced);
        sequence
    };
    priorities.into_values().map(of_priority).chain([sorted(delayed), sorted(dead)]).collect()
}

fn sorted(mut jobs: Vec<(u64, usize)>) -> Sequence {
    jobs.sort_unstable();
    jobs.into_iter().map(|(_, at)| at).collect()
}

/// The jobs of a group that are not written yet.
#[derive(Default)]
struct Members {
    all: Sequence,
    /// Without the delayed ones, which may be written anywhere: their times order them.
    bound: Sequence,
}

struct Merge<'a> {
    jobs: &'a [(Counted, Option<u64>)],
    groups: BTreeMap<&'a Name, Members>,
    is_written: Vec<bool>,
    order: Vec<usize>,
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
        Self { jobs, groups, is_written: vec![false; jobs.len()], order: Vec::new() }
    }

    fn run(mut self, mut sequences: Vec<Sequence>) -> Vec<usize> {
        loop {
            for sequence in &mut sequences {
                while sequence.front().is_some_and(|at| self.is_written.get(*at) == Some(&true)) {
                    sequence.pop_front();
                }
            }
            let mut heads = sequences.iter().filter_map(|sequence| sequence.front().copied());
            let first = heads.clone().next();
            let Some(next) = heads.find(|at| self.is_free(*at)).or(first) else {
                return self.order;
            };
            self.write(next);
        }
    }

    fn group_of(&self, at: usize) -> Option<&'a Name> {
        self.jobs.get(at)?.0.group.as_ref()
    }

    /// Whether a job can be written next without taking one of its group out of its sequence.
    fn is_free(&self, at: usize) -> bool {
        let members = self.group_of(at).and_then(|group| self.groups.get(group));
        members.and_then(|members| members.bound.front()).is_none_or(|first| *first >= at)
    }

    /// Writes a job, after those of its group that were pushed earlier.
    fn write(&mut self, at: usize) {
        let from = self.order.len();
        if let Some(members) = self.group_of(at).and_then(|group| self.groups.get_mut(group)) {
            self.order.extend(members.all.drain(..members.all.partition_point(|one| *one <= at)));
            members.bound.drain(..members.bound.partition_point(|one| *one <= at));
        } else {
            self.order.push(at);
        }
        for at in self.order.iter().skip(from) {
            if let Some(is_written) = self.is_written.get_mut(*at) {
                *is_written = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each job is its group and its number, its state, its priority, and its position.
    fn order(jobs: &[(&str, State, u8, Option<u64>)]) -> String {
        let job = |(text, state, priority, position): &(&str, State, u8, Option<u64>)| {
            let (group, number) = text.split_at(1);
            let (key, number) = (JobKey(text.as_bytes().to_vec()), number.parse().unwrap());
            let group = Name::parse("group", group).ok().filter(|_| group != "_");
            let (state, priority) = (*state, *priority);
            (Counted { key, number, state, priority, time_ms: 0, group }, *position)
        };
        let keys = of(jobs.iter().map(job).collect()).into_iter();
        keys.map(|key| String::from_utf8(key.0).unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_group_keeps_its_order_without_disturbing_that_of_a_priority() {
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
    fn where_both_cannot_be_kept_the_group_wins() {
        let jobs = [("a1", State::Ready, 0, Some(2)), ("a2", State::Ready, 0, Some(1))];
        assert_eq!(order(&jobs), "a1 a2");
    }

    #[test]
    fn a_position_that_was_hidden_follows_from_the_push() {
        let ready = |text, position| (text, State::Ready, 0, position);
        let jobs =
            [ready("_1", Some(1)), ready("_2", None), ready("_3", Some(2)), ready("_4", None)];
        assert_eq!(order(&jobs), "_1 _2 _3 _4");
    }
}
