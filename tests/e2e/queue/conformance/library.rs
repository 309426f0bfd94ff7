//! The Rust client's producer, queue and consumer handles for a test, each on a different node.

use std::time::Duration;

use dsync::queue::{
    Consumer, ConsumerOptions, Job, JobDetails, JobGuard, JobLookup, Producer, Queue, Status,
};

use super::cluster::{Deployment, NONE, SOON};

pub(crate) struct Library {
    pub(crate) producer: Producer,
    pub(crate) queue: Queue,
    /// A consumer that uses the queue's default lease.
    pub(crate) consumer: Consumer,
}

/// Returns a job that is retried without backoff.
pub(crate) fn job(id: &str, payload: &str) -> Job {
    Job::new(payload).id(id).unwrap().backoff(NONE, NONE)
}

pub(crate) fn consumer(place: &Deployment, node: usize, options: ConsumerOptions) -> Consumer {
    Consumer::new(place.at(node).client(), place.queue, options).unwrap()
}

/// Returns options with a short lease, so that the consumer notices a cancellation within a second.
pub(crate) fn short_lease_options() -> ConsumerOptions {
    ConsumerOptions::new("tester").lease(Duration::from_secs(3))
}

impl Library {
    pub(crate) fn for_deployment(place: &Deployment) -> Self {
        Self {
            producer: Producer::new(place.at(0).client(), place.queue).unwrap(),
            queue: Queue::new(place.at(1).client(), place.queue).unwrap(),
            consumer: consumer(place, 2, ConsumerOptions::new("tester")),
        }
    }

    pub(crate) async fn push(&self, job: Job) -> Status {
        self.producer.push(job).await.unwrap().status
    }

    /// Pops the next job and asserts that it has this id.
    pub(crate) async fn pop_expecting(&self, id: &str) -> JobGuard {
        let job = self.consumer.next(SOON).await.unwrap().expect(id);
        assert_eq!(job.id().as_str(), id);
        job
    }

    pub(crate) async fn has_none_ready(&self) -> bool {
        self.consumer.next(NONE).await.unwrap().is_none()
    }

    pub(crate) async fn details(&self, id: &str) -> JobDetails {
        let found = self.queue.lookup(id).await.unwrap();
        let JobLookup::Present(details) = found else { panic!("{id}: {found:?}") };
        *details
    }
}
