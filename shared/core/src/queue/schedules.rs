//! Stores schedule records, and updates them by compare-and-swap, atomically with a push.

use std::ops::Bound;
use std::sync::Arc;

use super::machine::Step;
use super::state::Queue;
use super::{
    BATCH_BYTES_MAX, JobId, Outcome, Pushed, QueryResult, SCHEDULES_MAX, ScheduleFilter,
    ScheduleSwap, StoredSchedule,
};
use crate::limits::memory::allocation_size;

/// Maximum number of schedules on one page.
pub(super) const SCHEDULES_PAGE: usize = 100;
/// Soft size limit of a page of schedules. The schedule that reaches it is the last on the page.
pub(super) const SCHEDULES_PAGE_BYTES: usize = BATCH_BYTES_MAX / 3;

/// The message with which both stores refuse the job of a schedule.
pub(super) const NO_ROOM: &str = "the queue is full";

/// Returns the message with which both stores refuse a schedule beyond `SCHEDULES_MAX`.
pub(super) fn too_many_schedules_message() -> String {
    format!("the queue has {SCHEDULES_MAX} schedules already")
}

impl StoredSchedule {
    /// Returns the bytes of memory used by the schedule. Its definition includes the job payload.
    pub(super) fn memory(&self) -> u64 {
        2_048 + allocation_size(self.definition.len())
    }
}

impl Queue {
    pub(super) fn swap_schedule(&mut self, step: &mut Step<'_>, swap: &ScheduleSwap) -> Outcome {
        let ScheduleSwap { name, expected, new, job } = swap;
        let stamp = self.extra.schedules.get(name).map(|stored| stored.stamp);
        if stamp == new.as_ref().map(|new| new.stamp) {
            return Outcome::Swapped(true);
        }
        if stamp != *expected {
            return Outcome::Swapped(false);
        }
        if stamp.is_none() && self.extra.schedules.len() >= SCHEDULES_MAX {
            return Outcome::LimitReached(too_many_schedules_message());
        }
        let pushed = job.as_ref().map(|job| self.submit(step, job, false));
        if let Some(Pushed::Refused(_) | Pushed::StaleFence(_)) = pushed {
            return Outcome::LimitReached(NO_ROOM.to_owned());
        }
        if let Some(old) = self.extra.schedules.remove(name) {
            self.order.schedule_memory -= old.memory();
            if let Some(next_ms) = old.next_ms {
                self.order.alarms.remove(&(next_ms, name.clone()));
            }
        }
        if let Some(new) = new {
            self.order.schedule_memory += new.memory();
            self.order.alarms.extend(new.next_ms.map(|next_ms| (next_ms, name.clone())));
            self.extra.schedules.insert(name.clone(), Arc::new(new.clone()));
        }
        Outcome::Swapped(true)
    }

    /// Returns when the queue's earliest schedule must be processed.
    pub(super) fn alarm(&self) -> Option<u64> {
        self.order.alarms.first().map(|(at, _)| *at)
    }

    pub(super) fn schedules(&self, filter: &ScheduleFilter) -> QueryResult {
        let all = &self.extra.schedules;
        match filter {
            ScheduleFilter::Named(name) => build_page(all.get_key_value(name).into_iter()),
            ScheduleFilter::After(name) => {
                build_page(all.range_from(name.as_ref().map_or(Bound::Unbounded, Bound::Excluded)))
            }
            ScheduleFilter::DueBy(by) => {
                let due = self.order.alarms.iter().take_while(|(at, _)| at <= by);
                build_page(due.filter_map(|(_, name)| all.get_key_value(name)))
            }
        }
    }
}

fn build_page<'a>(all: impl Iterator<Item = (&'a JobId, &'a Arc<StoredSchedule>)>) -> QueryResult {
    let mut items = Vec::new();
    let mut bytes = 0;
    for (name, stored) in all {
        if items.len() == SCHEDULES_PAGE || bytes >= SCHEDULES_PAGE_BYTES {
            return QueryResult::Schedules { items, more: true };
        }
        bytes += stored.definition.len();
        items.push((name.clone(), StoredSchedule::clone(stored)));
    }
    QueryResult::Schedules { items, more: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::name::Name;
    use crate::queue::{Batch, Command, QueueMachine, Request};
    use crate::raft::LogPosition;

    #[test]
    fn memory_usage_includes_schedule_payloads() {
        let mut machine = QueueMachine::new();
        let mut after = |command| {
            let requests = vec![Request { queue: Name::parse("queue", "q").unwrap(), command }];
            machine.apply(LogPosition { index: 1, term: 1, t_ms: 0 }, &Batch { requests });
            assert_eq!(QueueMachine::restore(machine.frozen()).unwrap().memory(), machine.memory());
            machine.memory()
        };
        let swap = |expected, stamp, bytes| {
            let new = Some(StoredSchedule { stamp, next_ms: None, definition: vec![7; bytes] });
            let name = JobId::parse("report").unwrap();
            Command::SwapSchedule(Box::new(ScheduleSwap { name, expected, new, job: None }))
        };
        assert!(after(swap(None, 1, 60_000)) > 60_000);
        assert!(after(Command::Purge) > 60_000);
        assert!(after(swap(Some(1), 2, 10)) < 10_000);
    }
}
