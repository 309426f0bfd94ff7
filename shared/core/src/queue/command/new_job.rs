//! The wire format of a new job.

use serde::{Deserialize, Serialize};

use crate::queue::JobId;

/// Use `dsync::queue::Job` to build a job; this is its wire format without the options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewJob {
    /// Identifies the job: pushing the same id again within the dedup window does not add a second
    /// job.
    pub id: JobId,
    /// The job's payload, which is arbitrary data of at most
    /// [`PAYLOAD_MAX`](crate::queue::PAYLOAD_MAX) bytes.
    #[serde(with = "crate::queue::bytes")]
    pub payload: Vec<u8>,
    /// The job's priority, from 0 to 9. Jobs with priority 9 are delivered first.
    pub priority: u8,
    /// Delay before the first delivery, or 0 for no delay.
    pub delay_ms: u64,
    /// Maximum number of deliveries, after which the job becomes a dead letter. 0 means no limit.
    pub max_attempts: u32,
    /// Delays before retries.
    pub backoff: Backoff,
    /// Time after the push at which an unfinished job becomes a dead letter. 0 means never.
    pub ttl_ms: u64,
    /// Headers for the consumer.
    pub headers: Vec<(String, String)>,
}

/// Delays before retries: doubled each time, with a jitter of up to a quarter in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// Delay after the first failure, or 0 for no delay.
    pub base_ms: u64,
    /// Maximum delay.
    pub max_ms: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { base_ms: 1_000, max_ms: 3_600_000 }
    }
}

impl NewJob {
    /// Returns a job for tests, with `number` as its id and a payload of 100 bytes.
    #[cfg(test)]
    pub(crate) fn numbered(number: u32) -> Self {
        Self {
            id: JobId::parse(&number.to_string()).unwrap(),
            payload: vec![7; 100],
            headers: Vec::new(),
            priority: 0,
            delay_ms: 0,
            ttl_ms: 0,
            max_attempts: 0,
            backoff: Backoff::default(),
        }
    }

    /// Returns the approximate size of the job in a log entry.
    pub fn size(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(n, v)| n.len() + v.len() + 4).sum();
        self.payload.len() + headers + self.id.as_str().len() + 64
    }

    /// Calls `part` with each field that identifies this job, using `due` as its due time.
    pub(super) fn fingerprint_at(&self, due: u64, part: &mut impl FnMut(&[u8])) {
        part(self.id.as_str().as_bytes());
        part(&self.payload);
        for (name, value) in &self.headers {
            part(name.as_bytes());
            part(value.as_bytes());
        }
        let Backoff { base_ms, max_ms } = self.backoff;
        for number in [due, self.ttl_ms, base_ms, max_ms] {
            part(&number.to_be_bytes());
        }
        part(&self.max_attempts.to_be_bytes());
        part(&[self.priority]);
    }
}
