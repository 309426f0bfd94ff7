//! The verbs that manage the cron schedules of a queue.

mod add;
mod control;
mod documents;
mod list;

pub use add::Add;
pub use control::{Delete, Pause, Resume, Run};
pub use documents::QueueScheduleChange;
use dsync::api::{QueueReply, QueueRequest};
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;
use dsync_core::schedule::{ScheduleChange, ScheduleReply, ScheduleRequest, ScheduleView};
pub use list::{List, QueueScheduleList};

use crate::{Backend, Call, Error, Result, Served};

/// The verbs of `queue cron`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! cron_verbs {
    ($then:ident) => {
        $then! { cron:
            // verb dsctl    HTTP     effect    unknown name
            Add     own      derived  Creates   New;
            List    derived  derived  Reads     Remark;
            Pause   derived  derived  Changes   Fails;
            Resume  derived  derived  Changes   Fails;
            Run     derived  derived  Changes   Fails;
            Delete  derived  derived  Destroys  Remark;
        }
    };
}

async fn send_schedule_request(
    backend: &dyn Backend,
    queue: &Name,
    request: ScheduleRequest,
) -> Result<Served<ScheduleReply>> {
    request.check().map_err(Error::from_validation_fault)?;
    let request = QueueRequest::Schedule { queue: queue.clone(), request };
    let Served { reply, by } = backend.queue(request, Call::for_backend(backend)).await?;
    let QueueReply::Schedule(reply) = reply else { return Err(Error::unexpected_reply(&by)) };
    Ok(Served { reply, by })
}

/// Changes a schedule.
pub async fn change_schedule(
    backend: &dyn Backend,
    queue: &Name,
    name: &JobId,
    change: ScheduleChange,
) -> Result<QueueScheduleChange> {
    let is_run = change == ScheduleChange::Run;
    let explained = |error: Error| match error.clone().into_fault() {
        fault if fault.code == Code::NotFound => error
            .hint(format!(
                "{} lists the schedules",
                dsync_core::text::dsctl_command("queue cron list", &[queue.as_str()], "")
            ))
            .http_hint("cron-list lists the schedules"),
        // A node that is itself out of capacity sends its own hint, which must be kept.
        fault if is_run && fault.code == Code::LimitReached && fault.hint.is_none() => {
            super::queue_full_error(queue, &fault.message)
        }
        _ => error,
    };
    let request = ScheduleRequest::Change { name: name.clone(), change };
    let Served { reply, by } =
        send_schedule_request(backend, queue, request).await.map_err(explained)?;
    let ScheduleReply::Changed { status, schedule } = reply else {
        return Err(Error::unexpected_reply(&by));
    };
    Ok(QueueScheduleChange::new(queue, name, &status, schedule.as_deref()))
}

/// Fetches one page of the schedules whose names sort after `after`, and returns whether more
/// follow.
async fn fetch_page(
    backend: &dyn Backend,
    queue: &Name,
    after: Option<JobId>,
) -> Result<(Vec<ScheduleView>, bool)> {
    let Served { reply, by } =
        send_schedule_request(backend, queue, ScheduleRequest::List { after }).await?;
    let ScheduleReply::Page { items, more } = reply else {
        return Err(Error::unexpected_reply(&by));
    };
    Ok((items, more))
}

/// Fetches all schedules of a queue, sorted by name.
pub async fn all(backend: &dyn Backend, queue: &Name) -> Result<Vec<ScheduleView>> {
    let mut all: Vec<ScheduleView> = Vec::new();
    loop {
        let (items, more) =
            fetch_page(backend, queue, all.last().map(|one| one.name.clone())).await?;
        all.extend(items);
        if !more {
            return Ok(all);
        }
    }
}
