//! Counts each consumer's successes and failures, so that the doctor can identify a failing one.

use serde::{Deserialize, Serialize};

use crate::protocol::name::Name;

/// The jobs that one consumer of a queue is running, and those it finished in the last minutes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    pub name: Name,
    /// The number of jobs that the consumer currently has leased.
    pub running: u64,
    /// Time since the oldest running job was delivered.
    pub oldest_lease_ms: Option<u64>,
    pub done: u64,
    /// Deliveries that failed, or whose lease expired.
    pub failed: u64,
    /// The number of different jobs that have failed since the consumer's last success.
    pub failed_in_a_row: u64,
    /// The error of the consumer's last failure since its last success.
    pub last_error: String,
}

impl Worker {
    /// Adds what another node has observed of the same consumer.
    pub(super) fn merge(&mut self, other: &Self) {
        // The order of events at different nodes is unknown, so trust the busier node.
        if other.done + other.failed > self.done + self.failed {
            self.failed_in_a_row = other.failed_in_a_row;
            self.last_error.clone_from(&other.last_error);
        }
        self.running += other.running;
        self.oldest_lease_ms = self.oldest_lease_ms.max(other.oldest_lease_ms);
        self.done += other.done;
        self.failed += other.failed;
    }
}

/// The successes and failures of one consumer. Index 0 is the previous period, and 1 the current.
#[derive(Debug, Default)]
pub(super) struct Results {
    done: [u64; 2],
    failed: [u64; 2],
    failed_in_a_row: u64,
    /// The key of the last job that failed. Its retries do not extend `failed_in_a_row`, because
    /// they say nothing more about the consumer.
    last_failed: Option<u64>,
    last_error: String,
}

impl Results {
    /// Maximum length of a stored error. It bounds the size of a reply, which has up to 100
    /// consumers for each of 25 queues.
    const ERROR_BYTES_MAX: usize = 100;

    pub(super) fn record_success(&mut self) {
        self.done[1] += 1;
        self.failed_in_a_row = 0;
        self.last_failed = None;
        self.last_error.clear();
    }

    pub(super) fn record_failure(&mut self, job: u64, error: &str) {
        self.failed[1] += 1;
        self.failed_in_a_row += u64::from(self.last_failed.replace(job) != Some(job));
        let chars = error.char_indices().take_while(|(at, _)| *at < Self::ERROR_BYTES_MAX);
        self.last_error = chars.map(|(_, letter)| letter).collect();
    }

    pub(super) fn advance(&mut self, periods: u64) {
        for counts in [&mut self.done, &mut self.failed] {
            *counts = [if periods == 1 { counts[1] } else { 0 }, 0];
        }
    }

    /// Returns the report for this consumer, without its running jobs.
    pub(super) fn report(&self, name: &Name) -> Worker {
        Worker {
            name: name.clone(),
            running: 0,
            oldest_lease_ms: None,
            done: self.done.iter().sum(),
            failed: self.failed.iter().sum(),
            failed_in_a_row: self.failed_in_a_row,
            last_error: self.last_error.clone(),
        }
    }
}
