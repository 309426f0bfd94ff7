//! `queue cron list`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;
use schemars::JsonSchema;
use serde::Serialize;

use super::documents::ScheduleFields;
use super::{all, fetch_page};
use crate::view::{Look, Section, Table, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route, parse};

/// List the schedules of a queue, with their next times
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue cron list reports")]
pub struct List {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Only names after this one: the last name of the previous page
    #[arg(skip)]
    after: Option<JobId>,
}

impl Operation for List {
    const ROUTE: Route =
        Route::get("/v1/queue/cron-list/{name}").alias("/v1/queue/cron/list/{name}");
    type Answer = QueueScheduleList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueScheduleList> {
        let (views, more) = if backend.is_paged() {
            fetch_page(backend, &self.queue, self.after).await?
        } else {
            (all(backend, &self.queue).await?, false)
        };
        let items = views.iter().map(|view| QueueSchedule {
            queue: self.queue.to_string(),
            schedule: view.name.to_string(),
            fields: ScheduleFields::from_view(view),
        });
        Ok(QueueScheduleList { items: items.collect(), more })
    }
}

/// Schedules, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueScheduleList {
    items: Vec<QueueSchedule>,
    /// More schedules follow: ask again with `after`.
    more: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct QueueSchedule {
    /// Name of the queue.
    queue: String,
    /// Name of the schedule.
    schedule: String,
    #[serde(flatten)]
    fields: ScheduleFields,
}

impl Answer for QueueScheduleList {
    const KIND: &'static str = "QueueScheduleList";
    const ITEM_KIND: Option<&'static str> = Some("QueueSchedule");

    fn view(&self) -> View {
        let document = self.document();
        let all = || self.items.iter().map(|item| &item.fields);
        let table = Table::from_documents(
            document.records(),
            "SCHEDULE:schedule,WHEN,NEXT,LAST:last,STATE,PAYLOAD",
        )
        .fill("WHEN", all().map(ScheduleFields::timing_cell))
        .fill("NEXT", all().map(ScheduleFields::next_time_cell))
        .fill("STATE", all().map(ScheduleFields::state_cell))
        .fill("PAYLOAD", all().map(|fields| fields.payload.cell()));
        let overlap = Table::from_documents(document.records(), "OVERLAP")
            .fill("OVERLAP", all().map(ScheduleFields::overlap_cell));
        let wider = table.clone().with_columns_from(overlap).style_columns("OVERLAP", Look::IfAny);
        let wider = vec![Section::Table(wider)];
        View::from(document).table(table).with_terminal_sections(wider).with_name_field("schedule")
    }
}
