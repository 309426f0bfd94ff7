//! Answers the requests of users about schedules.

use dsync::api::QueueReply;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobId, ScheduleFilter, ScheduleSwap, StoredSchedule};
use dsync_core::schedule::{
    Changed, Record, ScheduleChange, ScheduleReply, ScheduleRequest, ScheduleStatus, ScheduleView,
    apply_schedule_change,
};
use tokio::time::Instant;

use super::calendar::{Times, format_time, validate_new_schedule_timing};
use super::{ScheduleHost, compare_and_swap_record, decode, encode, read_records};

/// Executes a request at this node.
///
/// # Cancel safety
/// A change that reached the store is executed nevertheless.
pub(in crate::roles::queue) async fn handle_schedule_request(
    host: &impl ScheduleHost,
    queue: &Name,
    request: &ScheduleRequest,
    id: u128,
    until: Instant,
) -> Result<QueueReply, CausedFault> {
    if request.spec().needs_disk_space {
        host.check_capacity(queue)?;
    }
    if let ScheduleRequest::Change { change: ScheduleChange::Put(new), .. } = request {
        validate_new_schedule_timing(&new.schedule.timing)?;
    }
    let reply = match request {
        ScheduleRequest::List { after } => {
            let (page, more) =
                read_records(host, queue, ScheduleFilter::After(after.clone()), until).await?;
            let item = |(name, stored): &(JobId, StoredSchedule)| {
                Ok(build_schedule_view(name, decode(name, stored)?))
            };
            ScheduleReply::Page {
                items: page.iter().map(item).collect::<Result<_, CausedFault>>()?,
                more,
            }
        }
        ScheduleRequest::Change { name, change } => loop {
            if let Some(reply) = try_change(host, queue, name, change, id, until).await? {
                break reply;
            }
        },
    };
    Ok(QueueReply::Schedule(reply))
}

/// Makes one attempt to change a schedule. Returns `None` if its record was changed concurrently.
async fn try_change(
    host: &impl ScheduleHost,
    queue: &Name,
    name: &JobId,
    asked: &ScheduleChange,
    id: u128,
    until: Instant,
) -> Result<Option<ScheduleReply>, CausedFault> {
    let now_ms = host.time_of_day().now_ms(host).await?;
    let (mut found, _) =
        read_records(host, queue, ScheduleFilter::Named(name.clone()), until).await?;
    let stored = found.pop().map(|(_, stored)| stored);
    let mut wanted = ScheduleSwap {
        name: name.clone(),
        expected: stored.as_ref().map(|stored| stored.stamp),
        new: None,
        job: None,
    };
    let (Changed { record, status }, is_new) = match stored.map(|stored| decode(name, &stored)) {
        Some(Err(_)) if *asked == ScheduleChange::Delete => {
            (Changed { record: None, status: ScheduleStatus::Deleted }, true)
        }
        old => {
            let old = old.transpose()?;
            let changed = compute_schedule_change(name, old.as_ref(), asked, id, now_ms)?;
            let is_new = changed.record != old;
            (changed, is_new)
        }
    };
    if is_new {
        wanted.new = record.as_ref().map(encode).transpose()?;
        if let (ScheduleStatus::Pushed(id), Some(record)) = (&status, &record) {
            wanted.job = Some(record.schedule.job(name, id.clone(), &format_time(now_ms)));
        }
        if !compare_and_swap_record(host, queue, wanted, until).await? {
            return Ok(None);
        }
    }
    let schedule = record.map(|record| Box::new(build_schedule_view(name, record)));
    Ok(Some(ScheduleReply::Changed { status, schedule }))
}

fn compute_schedule_change(
    name: &JobId,
    old: Option<&Record>,
    asked: &ScheduleChange,
    id: u128,
    now_ms: u64,
) -> Result<Changed, CausedFault> {
    let schedule = match asked {
        ScheduleChange::Put(new) => Some(&new.schedule),
        ScheduleChange::Resume => old.map(|old| &old.schedule),
        ScheduleChange::Pause | ScheduleChange::Run | ScheduleChange::Delete => None,
    };
    let times = schedule.map(|schedule| Times::from_timing(&schedule.timing)).transpose()?;
    Ok(apply_schedule_change(name, old, asked, id, now_ms, &|ms| {
        times.as_ref()?.next_time_after(ms)
    })?)
}

fn build_schedule_view(name: &JobId, record: Record) -> ScheduleView {
    let times = Times::from_timing(&record.schedule.timing).ok();
    record.view(name.clone(), &|ms| times.as_ref()?.next_time_after(ms))
}
