//! The limits of the fields of commands, for [`check`](super::check()).

use std::collections::BTreeSet;

use super::{
    BATCH_BYTES_MAX, BATCH_MAX, DELAY_MAX_MS, HEADERS_MAX, LEASE_MAX_MS, LEASE_MIN_MS, Limits,
    NewJob, PAYLOAD_MAX, PRIORITY_MAX,
};
use crate::fault::{Code, Fault};

/// Maximum size of a reason or an error message in a request.
const TEXT_MAX: usize = 8 * 1024;

pub(super) fn invalid(message: impl Into<String>, hint: &str) -> Fault {
    Fault::new(Code::InvalidArgument, message).hint(hint)
}

fn too_much(what: &str, has: usize, max: usize) -> Fault {
    Fault::new(Code::LimitReached, format!("{what} {has}, the limit is {max}"))
}

pub(super) fn check_count(what: &str, count: usize) -> Result<(), Fault> {
    if count > BATCH_MAX { Err(too_much(what, count, BATCH_MAX)) } else { Ok(()) }
}

pub(super) fn check_text(what: &str, text: &str) -> Result<(), Fault> {
    if text.len() > TEXT_MAX {
        return Err(too_much(&format!("size of {what} in bytes:"), text.len(), TEXT_MAX));
    }
    Ok(())
}

pub(super) fn check_lease(lease_ms: u64) -> Result<(), Fault> {
    if (LEASE_MIN_MS..=LEASE_MAX_MS).contains(&lease_ms) {
        return Ok(());
    }
    Err(invalid(format!("a lease cannot be {lease_ms} ms long"), "use 100 ms to 24 h"))
}

pub(super) fn check_delay(what: &str, ms: u64) -> Result<(), Fault> {
    if ms <= DELAY_MAX_MS {
        return Ok(());
    }
    Err(invalid(format!("{what} is {ms} ms"), "the limit is 30 days"))
}

pub(super) fn check_jobs(jobs: &[NewJob]) -> Result<(), Fault> {
    check_count("jobs in one push:", jobs.len())?;
    let mut bytes = 0;
    for job in jobs {
        bytes += check_job(job)?;
    }
    if bytes > BATCH_BYTES_MAX && jobs.len() > 1 {
        return Err(too_much("size of one push in bytes:", bytes, BATCH_BYTES_MAX));
    }
    Ok(())
}

/// Checks a job, and returns its size in bytes.
fn check_job(job: &NewJob) -> Result<usize, Fault> {
    let id = &job.id;
    if job.payload.len() > PAYLOAD_MAX {
        let what = format!("job {id}: size of the payload in bytes:");
        return Err(too_much(&what, job.payload.len(), PAYLOAD_MAX));
    }
    if job.priority > PRIORITY_MAX {
        return Err(invalid(
            format!("job {id}: invalid priority {}", job.priority),
            "use 0 to 9; jobs with 9 are delivered first",
        ));
    }
    let headers: usize = job.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if headers > HEADERS_MAX {
        return Err(too_much(
            &format!("job {id}: size of the headers in bytes:"),
            headers,
            HEADERS_MAX,
        ));
    }
    let mut names = BTreeSet::new();
    for (name, _) in &job.headers {
        if name.is_empty() || name.chars().any(char::is_control) {
            return Err(invalid(
                format!("job {id}: invalid header name {name:?}"),
                "a header name must not be empty or contain control characters",
            ));
        }
        if !names.insert(name) {
            return Err(invalid(
                format!("job {id}: duplicate header {name:?}"),
                "use each header name once",
            ));
        }
    }
    for (what, ms) in [
        ("the delay", job.delay_ms),
        ("the backoff", job.backoff.base_ms.max(job.backoff.max_ms)),
        ("the ttl", job.ttl_ms),
    ] {
        check_delay(&format!("job {id}: {what}"), ms)?;
    }
    Ok(job.payload.len() + headers)
}

pub(super) fn check_limits(limits: &Limits) -> Result<(), Fault> {
    check_delay("the dedup window", limits.dedup_ms)?;
    if limits.rate_per_s > 1_000_000 || limits.burst > 1_000_000 {
        return Err(invalid(
            format!("a rate of {} with a burst of {} is too high", limits.rate_per_s, limits.burst),
            "the limit of both is 1000000",
        ));
    }
    Ok(())
}
