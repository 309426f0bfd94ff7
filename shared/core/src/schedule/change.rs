//! Applies user requests to the record of a schedule.

use super::{Calendar, NewSchedule, Record, ScheduleChange, ScheduleStatus};
use crate::protocol::fault::{Code, Fault};
use crate::queue::JobId;

/// Number of requests that a record remembers.
const REQUESTS_KEPT: usize = 32;

/// The result of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    /// The record after the change. If it equals the old record, there is nothing to write and no
    /// job to push.
    pub record: Option<Record>,
    /// The effect of the change.
    pub status: ScheduleStatus,
}

/// Applies the change of the request with id `request`. `calendar` must match the schedule's
/// definition after the change.
///
/// # Errors
/// `NotFound` if the change needs an existing schedule and there is none. `InvalidArgument` if a
/// new schedule would never run.
pub fn apply_schedule_change(
    name: &JobId,
    old: Option<&Record>,
    change: &ScheduleChange,
    request: u128,
    now_ms: u64,
    calendar: Calendar<'_>,
) -> Result<Changed, Fault> {
    let existing = || {
        let missing = || Fault::new(Code::NotFound, format!("there is no schedule {name}"));
        old.cloned().ok_or_else(missing)
    };
    let (mut record, status) = match change {
        ScheduleChange::Put(new) => {
            let status = old.map_or(ScheduleStatus::Created, |_| ScheduleStatus::Replaced);
            (apply_put(name, old, new, now_ms, calendar)?, status)
        }
        ScheduleChange::Pause => {
            let paused = Record { is_paused: true, next_ms: None, problem: None, ..existing()? };
            (paused, ScheduleStatus::Paused)
        }
        ScheduleChange::Resume => {
            let old = existing()?;
            let next_ms = old.next_ms.or_else(|| calendar(now_ms.max(old.last_ms.unwrap_or(0))));
            (Record { is_paused: false, next_ms, ..old }, ScheduleStatus::Resumed)
        }
        ScheduleChange::Run => {
            let id = JobId::parse(&format!("{name}@run-{request:032x}"))?;
            (existing()?, ScheduleStatus::Pushed(id))
        }
        ScheduleChange::Delete => {
            let status = old.map_or(ScheduleStatus::Unchanged, |_| ScheduleStatus::Deleted);
            return Ok(Changed { record: None, status });
        }
    };
    // Include the change in the key, so that a different change with the same id is not a retry.
    let key = xxhash_rust::xxh3::xxh3_64(format!("{request} {change:?}").as_bytes());
    if record.requests.contains(&key) {
        return Ok(Changed { record: old.cloned(), status });
    }
    if old == Some(&record) && *change != ScheduleChange::Run {
        return Ok(Changed { record: Some(record), status: ScheduleStatus::Unchanged });
    }
    record.requests.insert(0, key);
    record.requests.truncate(REQUESTS_KEPT);
    Ok(Changed { record: Some(record), status })
}

fn apply_put(
    name: &JobId,
    old: Option<&Record>,
    new: &NewSchedule,
    now_ms: u64,
    calendar: Calendar<'_>,
) -> Result<Record, Fault> {
    if calendar(now_ms).is_none() {
        return Err(Fault::new(Code::InvalidArgument, "the expression matches no date")
            .hint("check the day of the month and the month"));
    }
    let mut schedule = new.schedule.clone();
    // Normalize the job id, because it is not part of the definition.
    schedule.job.id = name.clone();
    let is_paused = new.is_paused.unwrap_or_else(|| old.is_some_and(|old| old.is_paused));
    let last_ms = new.last_ms.max(old.and_then(|old| old.last_ms));
    let pending =
        old.filter(|old| old.schedule.timing == schedule.timing).and_then(|old| old.next_ms);
    let after = new.next_ms.or(pending).map_or(now_ms, |first| first.saturating_sub(1));
    let next_ms = if is_paused { None } else { calendar(after.max(last_ms.unwrap_or(0))) };
    let problem = old.filter(|old| old.next_ms == next_ms).and_then(|old| old.problem.clone());
    let requests = old.map_or_default(|old| old.requests.clone());
    Ok(Record { schedule, is_paused, next_ms, last_ms, problem, requests })
}
