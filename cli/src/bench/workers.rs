//! The queue benchmark's default mode, which uses the library's producers and consumers as an
//! application would.

use std::sync::Arc;
use std::time::Duration;

use dsync::Client;
use dsync::queue::{Consumer, ConsumerOptions, Job, Producer, QueueError};
use dsync_core::{Code, Fault};
use futures::future::try_join_all;
use tokio::sync::Semaphore;

use super::CLEANUP_TIMEOUT;

/// A producer and a worker for each connection.
pub(super) struct Workers {
    pub(super) producers: Vec<Producer>,
    consumers: Vec<Consumer>,
    /// Gains one permit for each job that a worker receives.
    handled: Arc<Semaphore>,
    timeout: Duration,
}

impl Workers {
    /// Creates a producer and a worker for each client. Together, the workers can run at least
    /// `jobs` jobs concurrently.
    pub(super) fn new(
        clients: &[Client],
        queue: &str,
        owner: &str,
        jobs: u32,
        timeout: Duration,
    ) -> Result<Self, Fault> {
        let places = jobs.div_ceil(u32::try_from(clients.len()).unwrap_or(1).max(1));
        let options = ConsumerOptions::new(owner).concurrency(places).grace(CLEANUP_TIMEOUT);
        let (mut producers, mut consumers) = (Vec::new(), Vec::new());
        for client in clients {
            let client = client.clone().timeout(timeout);
            producers.push(Producer::new(&client, queue).map_err(queue_error_to_fault)?);
            consumers.push(
                Consumer::new(&client, queue, options.clone()).map_err(queue_error_to_fault)?,
            );
        }
        Ok(Self { producers, consumers, handled: Arc::new(Semaphore::new(0)), timeout })
    }

    /// Runs the workers until [`Self::stop`] is called.
    pub(super) async fn run(&self) -> Result<(), Fault> {
        let runs = self.consumers.iter().map(|consumer| {
            let handled = Arc::clone(&self.handled);
            consumer.run(move |_| {
                handled.add_permits(1);
                std::future::ready(Ok(()))
            })
        });
        try_join_all(runs).await.map(drop).map_err(queue_error_to_fault)
    }

    pub(super) fn stop(&self) {
        self.consumers.iter().for_each(Consumer::shutdown);
    }

    /// Pushes `count` jobs, and waits until the workers have received that many. Acks cannot fall
    /// behind, because a worker reuses a slot only after its previous job was acknowledged.
    pub(super) async fn push_and_await_delivery(
        &self,
        producer: &Producer,
        payload: &[u8],
        count: u32,
    ) -> Result<usize, Fault> {
        let jobs: Vec<_> = (0..count).map(|_| Job::new(payload)).collect();
        if let [only] = jobs.as_slice() {
            producer.push(only).await.map_err(queue_error_to_fault)?;
        } else {
            producer.push_many(&jobs).await.map_err(|failed| queue_error_to_fault(failed.error))?;
        }
        let handled = tokio::time::timeout(self.timeout, self.handled.acquire_many(count)).await;
        let Ok(Ok(handled)) = handled else {
            return Err(Fault::new(Code::Timeout, "a job that was pushed was not delivered"));
        };
        handled.forget();
        Ok(jobs.len())
    }
}

fn queue_error_to_fault(error: QueueError) -> Fault {
    if let QueueError::Fault(fault) = error {
        fault
    } else {
        Fault::new(Code::Conflict, error.to_string())
    }
}
