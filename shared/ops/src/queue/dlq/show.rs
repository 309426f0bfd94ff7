//! `queue dlq show`.

use clap::Args;
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobId, State};

use crate::queue::peek::{QueueJobView, fetch_job};
use crate::{Backend, Error, Operation, Parameters, Result, Route, parse};

/// Show one dead letter with its history
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue dlq show mails order-17")]
pub struct Show {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Id of the job
    #[arg(value_parser = parse::job_id)]
    id: JobId,
}

impl Operation for Show {
    const ROUTE: Route = Route::get("/v1/queue/dlq-show/{name}").alias("/v1/queue/dlq/show/{name}");
    type Answer = QueueJobView;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobView> {
        let Self { queue, id } = self;
        let job = fetch_job(backend, &queue, &id).await?;
        if job.state != State::Dead {
            let text =
                format!("{id} is not a dead letter of {queue}: it is {}", job.state.as_str());
            return Err(Error::new(Code::NotFound, text)
                .hint("`dsctl queue peek QUEUE --id ID` shows it")
                .http_hint("GET /v1/queue/peek/QUEUE?id=ID shows it"));
        }
        Ok(QueueJobView::from_view(&queue, &job))
    }
}
