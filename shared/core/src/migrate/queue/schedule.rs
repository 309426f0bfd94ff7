//! Reads the schedules that formats 3 to 6 stored. Each keeps this layout until it is next written.

use serde::Deserialize;

use super::submission::Submission;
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
    let schedule = Schedule { timing, missed, job: job.into() };
    Some(Record { schedule, is_paused, next_ms, last_ms, problem, requests })
}
