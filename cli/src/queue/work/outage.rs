//! Tells the user when the cluster stops responding. The worker's pops cannot detect this promptly,
//! because they wait for jobs and are retried for a long time.

use std::convert::Infallible;
use std::time::Duration;

use dsync::api::QueueRequest;
use dsync::queue::QueueError;
use dsync::{CallOptions, Client};
use dsync_core::protocol::name::Name;
use dsync_core::queue::Query;

use crate::output::Output;

/// Interval between health checks while the cluster responds.
const INTERVAL_WHILE_UP: Duration = Duration::from_secs(3);
/// Interval between health checks during an outage.
const INTERVAL_WHILE_DOWN: Duration = Duration::from_secs(1);
/// Timeout of one health check. It is longer than a leader election.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Polls the statistics of a queue, and prints a note when an outage begins or ends.
pub(super) async fn report_outages(client: Client, queue: &Name, out: &Output) -> Infallible {
    let client = client.fail_fast();
    let mut is_down = false;
    loop {
        tokio::time::sleep(if is_down { INTERVAL_WHILE_DOWN } else { INTERVAL_WHILE_UP }).await;
        let request = QueueRequest::Read(Query::Stats { queue: queue.clone() });
        let options = CallOptions { timeout: CHECK_TIMEOUT, ..CallOptions::default() };
        let answer = client.queue(request, options).await.and_then(|answer| answer.result);
        match answer.map_err(QueueError::from) {
            Err(error) if !is_down && error.is_retryable() => {
                is_down = true;
                out.note_in_background(format!("the cluster does not answer: {error}; retrying"));
            }
            Ok(_) if is_down => {
                is_down = false;
                out.note_in_background("the cluster answers again".to_owned());
            }
            Ok(_) | Err(_) => {}
        }
    }
}
