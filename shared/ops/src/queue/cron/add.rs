//! `queue cron add`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;
use dsync_core::schedule::{Missed, Schedule, ScheduleChange, Timing};

use super::{QueueScheduleChange, change_schedule};
use crate::parameters::word_parameters;
use crate::queue::JobFlags;
use crate::{Backend, Error, Operation, Parameters, Result, Route, human, parse};

/// Add a schedule, or replace the one with its name
#[derive(Debug, Args, Parameters)]
pub struct Add {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Name of the schedule, at most 64 bytes without spaces
    #[arg(value_name = "NAME", value_parser = parse::job_id)]
    schedule: JobId,
    /// A cron expression: minute, hour, day of the month, month, day of the week
    #[arg(skip)]
    pub expression: Option<String>,
    /// The payload of its jobs, at most 64 KiB
    #[arg(skip)]
    #[param(body)]
    pub payload: Vec<u8>,
    /// An interval in place of the expression: whole seconds, at most 366d
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    pub every: Option<Duration>,
    /// Time zone of the expression, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    tz: Option<String>,
    /// Which times get a job if the schedule is more than a minute behind [default: run-once]
    #[arg(long, value_enum, value_name = "WHICH")]
    missed: Option<MissedArg>,
    /// Skip a run while the job of the previous run is still waiting or running
    #[arg(long)]
    no_overlap: bool,
    /// The properties of its jobs.
    #[command(flatten)]
    job: JobFlags,
}

/// Policies for missed times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MissedArg {
    /// The latest one
    RunOnce,
    /// None that is more than a minute ago
    Skip,
    /// The latest 1000
    All,
}

word_parameters!(MissedArg);

impl Add {
    fn timing(&self, backend: &dyn Backend) -> Result<Timing> {
        let every = backend.spell("every");
        let tz = backend.spell("tz");
        match (&self.expression, self.every, &self.tz) {
            (Some(expression), None, zone) => {
                let zone = zone.as_deref().unwrap_or("UTC").to_owned();
                Ok(Timing::Cron { expression: expression.clone(), zone })
            }
            (None, Some(interval), None) => {
                Ok(Timing::Every { interval_ms: human::millis(interval) })
            }
            (None, Some(_), Some(_)) => {
                Err(Error::usage(format!("{tz} applies only to a cron expression, not to {every}")))
            }
            (Some(_), Some(_), _) | (None, None, _) => {
                Err(Error::usage(format!("give either an expression or {every}")))
            }
        }
    }
}

impl Operation for Add {
    const ROUTE: Route =
        Route::post("/v1/queue/cron-add/{name}").alias("/v1/queue/cron/add/{name}");
    type Answer = QueueScheduleChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueScheduleChange> {
        let timing = self.timing(backend)?;
        let mut job = self.job.template()?;
        job.payload = self.payload;
        let missed = match self.missed {
            None | Some(MissedArg::RunOnce) => Missed::RunOnce,
            Some(MissedArg::Skip) => Missed::Skip,
            Some(MissedArg::All) => Missed::All,
        };
        let mut schedule = Schedule { timing, missed, job };
        if self.no_overlap {
            schedule.forbid_overlap();
        }
        let put = ScheduleChange::Put(Box::new(schedule.into()));
        change_schedule(backend, &self.queue, &self.schedule, put).await
    }
}
