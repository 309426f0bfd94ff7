//! `queue pause` and `queue resume`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Suspend};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::execute;
use crate::view::View;
use crate::{Answer, Backend, Operation, Parameters, Result, Route, parse};

/// Stop deliveries until resumed; pushes still work
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue pause mails --reason maintenance")]
pub struct Pause {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Reason, shown with the queue
    #[arg(long, value_name = "TEXT", default_value = "paused by dsctl", value_parser = parse::error_text, allow_hyphen_values = true)]
    #[param(default = "paused")]
    reason: String,
}

impl Operation for Pause {
    const ROUTE: Route = Route::post("/v1/queue/pause/{name}");
    type Answer = QueuePause;

    async fn run(self, backend: &dyn Backend) -> Result<QueuePause> {
        let command =
            Command::Suspend(Suspend { reason: self.reason.clone(), by: backend.default_owner()? });
        execute(backend, &self.queue, command).await?.set()?;
        Ok(QueuePause { queue: self.queue.into(), paused: true, reason: Some(self.reason) })
    }
}

/// Resume deliveries
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue resume mails")]
pub struct Resume {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
}

impl Operation for Resume {
    const ROUTE: Route = Route::post("/v1/queue/resume/{name}");
    type Answer = QueuePause;

    async fn run(self, backend: &dyn Backend) -> Result<QueuePause> {
        execute(backend, &self.queue, Command::Resume).await?.set()?;
        Ok(QueuePause { queue: self.queue.into(), paused: false, reason: None })
    }
}

/// Whether a queue is paused now.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePause {
    /// Name of the queue.
    pub queue: String,
    /// No jobs are delivered.
    pub paused: bool,
    /// Why the queue is paused.
    pub reason: Option<String>,
}

impl Answer for QueuePause {
    const KIND: &'static str = "QueuePause";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("QUEUE:queue,PAUSED:paused,REASON:reason")
            .with_name_field("queue")
    }
}
