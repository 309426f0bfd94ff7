//! The fencing token flags of a push, and the verb `queue clear-fence`.

use clap::Args;
use dsync_core::lock::Token;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Fence};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::execute;
use crate::view::{Look, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, parse};

/// The fencing token of a push.
#[derive(Debug, Clone, Args, Parameters)]
pub(super) struct FenceFlags {
    /// The token of a lock: refuse the push if the queue has seen a larger one
    #[arg(long, value_name = "TOKEN", value_parser = parse::token, allow_negative_numbers = true)]
    fence: Option<Token>,
    /// Compare --fence only with the tokens of pushes that gave this name, such as that of the lock
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    fence_name: Option<Name>,
}

impl FenceFlags {
    pub(super) fn fence(&self, backend: &dyn Backend) -> Result<Option<Fence>> {
        if self.fence.is_none() && self.fence_name.is_some() {
            let name = backend.spell("fence_name");
            let fence = backend.spell("fence");
            return Err(Error::usage(format!("{name} needs {fence}")));
        }
        Ok(self.fence.map(|Token(token)| Fence { name: self.fence_name.clone(), token }))
    }
}

/// Make a queue forget the fencing tokens that it has seen under a name
///
/// Use it after a push with a wrong, too large --fence. The jobs stay.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue clear-fence mails --fence-name scheduler")]
pub struct ClearFence {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// The name that the pushes gave [default: the fence without a name]
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    fence_name: Option<Name>,
}

impl Operation for ClearFence {
    const ROUTE: Route = Route::post("/v1/queue/clear-fence/{name}").without_idempotency_key();
    type Answer = QueueFence;

    async fn run(self, backend: &dyn Backend) -> Result<QueueFence> {
        let command = Command::ClearFence { name: self.fence_name.clone() };
        let had = execute(backend, &self.queue, command).await?.moved_count()? > 0;
        let result = if had { "cleared" } else { "none" };
        Ok(QueueFence {
            queue: self.queue.into(),
            fence_name: self.fence_name.map(Into::into),
            result,
        })
    }
}

/// The result of clearing a fence of a queue.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueFence {
    /// Name of the queue.
    queue: String,
    /// Name of the fence.
    fence_name: Option<String>,
    /// `cleared`, or `none` if there was no such fence.
    result: &'static str,
}

impl Answer for QueueFence {
    const KIND: &'static str = "QueueFence";

    fn view(&self) -> View {
        let columns = "QUEUE:queue,FENCE:fence_name,RESULT:result";
        View::from(self.document())
            .with_column_table(columns)
            .style_columns("RESULT", Look::Worded(&[("none", "there was no fence")]))
            .with_name_field("queue")
    }
}
