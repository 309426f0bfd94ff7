//! Reads the schedules that formats 3 to 6 stored. Each keeps this layout until it is next written.

use serde::Deserialize;

use super::submission::Submission;
use crate::queue::{DEFAULT_ATTEMPTS, NewJob};
use crate::schedule::{Missed, Record, Schedule, Timing};

#[derive(Deserialize)]
struct Version1 {
    timing: Timing,
    missed: Missed,
    job: Submission,
    is_paused: bool,
    next_ms: Option<u64>,
    last_ms: Option<u64>,
    problem: Option<String>,
    requests: Vec<u64>,
}

/// Decodes the bytes that follow the version byte 1.
pub(crate) fn decode_version1(bytes: &[u8]) -> Option<Record> {
    let Version1 { timing, missed, job, is_paused, next_ms, last_ms, problem, requests } =
        postcard::from_bytes(bytes).ok()?;
    let mut job = NewJob::from(job);
    // The number is the default of the release that stored it, and no part of the definition.
    if job.default_attempts {
        job.max_attempts = DEFAULT_ATTEMPTS;
    }
    let schedule = Schedule { timing, missed, job };
    Some(Record { schedule, is_paused, next_ms, last_ms, problem, requests })
}
