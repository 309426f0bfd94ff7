//! Sends one command to a queue.

use std::time::Duration;

use dsync_core::name::Name;
use dsync_core::queue::{Command, Outcome};
use dsync_core::{Code, Fault};

use super::error::QueueError;
use crate::api::{Durability, QueueReply, QueueRequest};
use crate::client::{CallOptions, Client};
use crate::dial::millis;

/// Timeout of a command that does not wait.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of a command.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommandOptions {
    /// Maximum wait of a pop.
    pub(super) wait: Duration,
    /// Timeout in addition to the wait.
    pub(super) timeout: Duration,
    /// Id of the request; 0: a random one.
    pub(super) request_id: u128,
    pub(super) durability: Option<Durability>,
}

impl Default for CommandOptions {
    fn default() -> Self {
        let (wait, timeout) = (Duration::ZERO, COMMAND_TIMEOUT);
        Self { wait, timeout, request_id: 0, durability: None }
    }
}

/// Sends a command, and retries it within its timeout if this is safe. Invalid commands are refused
/// here.
pub(super) async fn ask(
    client: &Client,
    queue: &Name,
    command: Command,
    opts: CommandOptions,
) -> Result<(Outcome, Durability), QueueError> {
    dsync_core::queue::check(&command)?;
    let wait_ms = millis(opts.wait);
    let request =
        QueueRequest::Do { queue: queue.clone(), command, wait_ms, durability: opts.durability };
    let timeout = opts.timeout + opts.wait;
    let options = CallOptions { timeout, request_id: opts.request_id, target: None };
    match client.queue(request, options).await?.result? {
        QueueReply::Outcome { outcome, durability } => Ok((outcome, durability)),
        other @ (QueueReply::Seen { .. } | QueueReply::Ring(_)) => {
            let text = format!("unexpected reply: {other:?}");
            Err(Fault::new(Code::Incompatible, text).into())
        }
    }
}
