//! `queue cron pause`, `resume`, `run` and `delete`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;
use dsync_core::schedule::ScheduleChange;

use super::{QueueScheduleChange, change_schedule};
use crate::{Backend, Operation, Parameters, Result, Route, parse};

/// Declares a verb that takes only a queue and a schedule name, and sends the `ScheduleChange`
/// variant with the same name as the verb.
macro_rules! verb {
    ($(#[$attribute:meta])* $verb:ident, $route:literal, $alias:literal) => {
        #[derive(Debug, Args, Parameters)]
        $(#[$attribute])*
        pub struct $verb {
            /// Name of the queue
            #[arg(value_parser = parse::name)]
            #[param(path)]
            pub queue: Name,
            /// Name of the schedule
            #[arg(value_name = "NAME", value_parser = parse::job_id)]
            schedule: JobId,
        }

        impl Operation for $verb {
            const ROUTE: Route = Route::post($route).alias($alias);
            type Answer = QueueScheduleChange;

            async fn run(self, backend: &dyn Backend) -> Result<QueueScheduleChange> {
                change_schedule(backend, &self.queue, &self.schedule, ScheduleChange::$verb).await
            }
        }
    };
}

verb! {
    /// Stop a schedule until it is resumed
    #[command(before_help = "Example:\n  dsctl queue cron pause reports nightly")]
    Pause, "/v1/queue/cron-pause/{name}", "/v1/queue/cron/pause/{name}"
}

verb! {
    /// Let a schedule go on with its next time from now
    #[command(before_help = "Example:\n  dsctl queue cron resume reports nightly")]
    Resume, "/v1/queue/cron-resume/{name}", "/v1/queue/cron/resume/{name}"
}

verb! {
    /// Push one more job of a schedule now, even if it is paused
    #[command(before_help = "Example:\n  dsctl queue cron run reports nightly")]
    Run, "/v1/queue/cron-run/{name}", "/v1/queue/cron/run/{name}"
}

verb! {
    /// Remove a schedule for good; its jobs stay
    #[command(before_help = "Example:\n  dsctl queue cron delete reports nightly")]
    Delete, "/v1/queue/cron-delete/{name}", "/v1/queue/cron/delete/{name}"
}
