//! The handles of the Rust client for the queue of a test, at different nodes.

use std::time::Duration;

use dsync::queue::{
    Consumer, ConsumerOptions, Job, JobDetails, JobGuard, JobLookup, Producer, Queue, Status,
};

use crate::cluster::{Deployment, NONE, SOON};

pub(crate) struct Library {
    pub(crate) producer: Producer,
    pub(crate) queue: Queue,
    /// It leaves the lease to the queue.
    pub(crate) consumer: Consumer,
}

/// A job whose retries are due at once.
pub(crate) fn job(id: &str, payload: &str) -> Job {
    Job::new(payload).id(id).unwrap().backoff(NONE, NONE)
}

pub(crate) fn consumer(place: &Deployment, node: usize, options: ConsumerOptions) -> Consumer {
    Consumer::new(place.at(node).client(), place.queue, options).unwrap()
}

/// Options with which a consumer hears of a cancellation within a second.
pub(crate) fn attentive() -> ConsumerOptions {
    ConsumerOptions::new("tester").lease(Duration::from_secs(3))
}

impl Library {
    pub(crate) fn of(place: &Deployment) -> Self {
        Self {
            producer: Producer::new(place.at(0).client(), place.queue).unwrap(),
            queue: Queue::new(place.at(1).client(), place.queue).unwrap(),
            consumer: consumer(place, 2, ConsumerOptions::new("tester")),
        }
    }

    pub(crate) async fn push(&self, job: Job) -> Status {
        self.producer.push(job).await.unwrap().status
    }

    /// The next job, which must have this id.
    pub(crate) async fn take(&self, id: &str) -> JobGuard {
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
