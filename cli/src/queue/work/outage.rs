//! Tells the user when the cluster does not answer. A pop cannot: it waits for jobs, and is retried
//! for a long time.

use std::convert::Infallible;
use std::time::Duration;

use dsync::api::QueueRequest;
use dsync::queue::QueueError;
use dsync::{CallOptions, Client};
use dsync_core::protocol::name::Name;
use dsync_core::queue::Query;

use crate::output::Output;

/// Pause between two questions while the cluster answers.
const WHILE_UP: Duration = Duration::from_secs(3);
/// The same while it does not.
const WHILE_DOWN: Duration = Duration::from_secs(1);
/// Time for an answer; longer than the election of a leader.
const PATIENCE: Duration = Duration::from_secs(3);

/// Asks for the counts of a queue again and again, and says when that stops or starts working.
pub(super) async fn watch(client: Client, queue: &Name, out: &Output) -> Infallible {
    let client = client.fail_fast();
    let mut is_down = false;
    loop {
        tokio::time::sleep(if is_down { WHILE_DOWN } else { WHILE_UP }).await;
        let request = QueueRequest::Read(Query::Stats { queue: queue.clone() });
        let options = CallOptions { timeout: PATIENCE, ..CallOptions::default() };
        let answer = client.queue(request, options).await.and_then(|answer| answer.result);
        match answer.map_err(QueueError::from) {
            Err(error) if !is_down && error.is_retryable() => {
                is_down = true;
                out.note_aside(format!("the cluster does not answer: {error}; retrying"));
            }
            Ok(_) if is_down => {
                is_down = false;
                out.note_aside("the cluster answers again".to_owned());
            }
            Ok(_) | Err(_) => {}
        }
    }
}
