//! Validates commands against the limits that do not depend on the state of a queue.

use std::collections::BTreeSet;

use super::{
    Ack, BATCH_BYTES_MAX, BATCH_MAX, Command, DELAY_MAX_MS, ERROR_MAX, ERRORS_KEPT, HEADERS_MAX,
    INSTANT_MAX_MS, JobChange, LEASE_MAX_MS, LEASE_MIN_MS, LONG_DELAY_MAX_MS, Limits, NewJob,
    PAYLOAD_MAX, PRIORITY_MAX, PROGRESS_MAX, Postpone, Push, RESULT_MAX, SCHEDULE_BYTES_MAX,
    ScheduleSwap, Settings, SqsSettings,
};
use crate::protocol::fault::{Code, Fault};

/// Maximum size of a reason or an error message in a request.
const TEXT_MAX: usize = 8 * 1024;

/// Checks a command against the limits that do not depend on the state. A node calls it before it
/// passes the command to a store. The machine checks again, and answers `Invalid`.
///
/// # Errors
/// `InvalidArgument`, or `LimitReached` if something is too large. The message contains the value.
pub fn check(command: &Command) -> Result<(), Fault> {
    match command {
        Command::Push(push) => check_push(push),
        Command::Ack(ack) => check_ack(ack),
        Command::Pop { max, lease_ms, .. } => {
            if *max == 0 {
                return Err(invalid_argument(
                    "a pop cannot ask for 0 jobs",
                    "ask for 1 to 1000 jobs",
                ));
            }
            check_count("jobs in one pop:", usize::try_from(*max).unwrap_or(usize::MAX))?;
            if *lease_ms == 0 { Ok(()) } else { check_lease(*lease_ms) }
        }
        Command::Release { receipts } => check_count("receipts:", receipts.len()),
        Command::Nack { receipts, delay_ms, error } => {
            check_count("receipts:", receipts.len())?;
            check_delay("the delay", delay_ms.unwrap_or(0))?;
            check_text("the error", error)
        }
        Command::Reject { receipts, error } => {
            check_count("receipts:", receipts.len())?;
            check_text("the error", error)
        }
        Command::Extend { receipts, lease_ms } => {
            check_count("receipts:", receipts.len())?;
            check_lease(*lease_ms)
        }
        Command::Pause { reason } => check_text("the reason", reason),
        Command::Suspend(pause) => check_text("the reason", &pause.reason),
        Command::Limit { limits } => check_limits(limits),
        Command::Redrive { ids, max } | Command::PurgeDead { ids, max } => {
            if *max == 0 {
                return Err(invalid_argument(
                    "the maximum number of dead letters is 0",
                    "use at least 1",
                ));
            }
            check_count("dead letters:", usize::try_from(*max).unwrap_or(usize::MAX))?;
            check_count("ids:", ids.len())
        }
        Command::Resume
        | Command::Trim(_)
        | Command::Purge
        | Command::Delete
        | Command::GiveBack { .. }
        | Command::Abandon(_)
        | Command::ClearFence { .. }
        | Command::SetClock { .. } => Ok(()),
        Command::Progress { text, .. } => check_size("the progress", text.len(), PROGRESS_MAX),
        Command::ChangeJob { change, .. } => check_change(change),
        Command::Configure { settings } => check_settings(settings),
        Command::SwapSchedule(swap) => check_swap(swap),
        Command::Adjust(change) => {
            check_limits(&change.limits(&Limits::default()))?;
            check_delay("the warning threshold", change.warn_after_ms.flatten().unwrap_or(0))?;
            change.settings(None).as_ref().map_or(Ok(()), check_settings)
        }
        Command::Postpone(Postpone { receipts, delay_ms, note }) => {
            check_count("receipts:", receipts.len())?;
            check_delay("the delay", *delay_ms).and(check_text("the reason", note))
        }
        Command::Once { command, .. } if matches!(**command, Command::Once { .. }) => {
            Err(invalid_argument("Once commands cannot be nested", "remove the inner Once wrapper"))
        }
        Command::Once { command, .. } => check(command),
    }
}

fn invalid_argument(message: impl Into<String>, hint: &str) -> Fault {
    Fault::new(Code::InvalidArgument, message).hint(hint)
}

fn limit_error(what: &str, has: usize, max: usize) -> Fault {
    Fault::new(Code::LimitReached, format!("{what} {has}, the limit is {max}"))
}

fn check_count(what: &str, count: usize) -> Result<(), Fault> {
    if count > BATCH_MAX {
        Err(limit_error(&format!("too many {what}"), count, BATCH_MAX))
    } else {
        Ok(())
    }
}

fn check_text(what: &str, text: &str) -> Result<(), Fault> {
    check_size(what, text.len(), TEXT_MAX)
}

fn check_size(what: &str, bytes: usize, max: usize) -> Result<(), Fault> {
    if bytes > max {
        return Err(limit_error(&format!("size of {what} in bytes:"), bytes, max));
    }
    Ok(())
}

fn check_lease(lease_ms: u64) -> Result<(), Fault> {
    if (LEASE_MIN_MS..=LEASE_MAX_MS).contains(&lease_ms) {
        return Ok(());
    }
    Err(invalid_argument(format!("a lease cannot be {lease_ms} ms long"), "use 100 ms to 24 h"))
}

fn check_delay(what: &str, ms: u64) -> Result<(), Fault> {
    if ms <= DELAY_MAX_MS {
        return Ok(());
    }
    Err(invalid_argument(format!("{what} is {ms} ms"), "the limit is 30 days"))
}

fn check_long_delay(what: &str, ms: u64) -> Result<(), Fault> {
    if ms <= LONG_DELAY_MAX_MS {
        return Ok(());
    }
    Err(invalid_argument(format!("{what} is {ms} ms"), "the limit is 10 years"))
}

fn check_absolute_due_time(at_ms: Option<u64>) -> Result<(), Fault> {
    match at_ms {
        Some(at) if at > INSTANT_MAX_MS => Err(invalid_argument(
            format!("{at} ms since 1970 is after the year 9999"),
            "give the time in milliseconds",
        )),
        Some(_) | None => Ok(()),
    }
}

/// Prefixes the error message in `checked`, if any, with the id of `job`.
fn with_job_id(job: &NewJob, checked: Result<(), Fault>) -> Result<(), Fault> {
    checked
        .map_err(|fault| Fault { message: format!("job {}: {}", job.id, fault.message), ..fault })
}

fn check_jobs(jobs: &[NewJob]) -> Result<(), Fault> {
    let count = jobs.len();
    let mut bytes = 0;
    check_count("jobs in one push:", count)?;
    for job in jobs {
        bytes += check_job(job)?;
        let backoff = check_delay("the backoff", job.backoff.base_ms.max(job.backoff.max_ms));
        let ttl = check_long_delay("the ttl", job.ttl_ms.max(job.redrive_ttl_ms));
        let retries = check_long_delay("the time for retries", job.retry_for_ms);
        let delay = check_long_delay("the delay", job.delay_ms);
        with_job_id(job, delay.and(ttl).and(backoff).and(retries))?;
    }
    if bytes > BATCH_BYTES_MAX && count > 1 {
        return Err(limit_error("size of one push in bytes:", bytes, BATCH_BYTES_MAX));
    }
    jobs.iter().try_for_each(|job| with_job_id(job, check_options(job)))
}

/// Checks a job, and returns its size in bytes.
fn check_job(job: &NewJob) -> Result<usize, Fault> {
    let id = &job.id;
    if job.payload.len() > PAYLOAD_MAX {
        let what = format!("job {id}: size of the payload in bytes:");
        return Err(limit_error(&what, job.payload.len(), PAYLOAD_MAX));
    }
    if job.priority > PRIORITY_MAX {
        return Err(invalid_argument(
            format!("job {id}: invalid priority {}", job.priority),
            "use 0 to 9; jobs with 9 are delivered first",
        ));
    }
    let headers: usize = job.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    if headers > HEADERS_MAX {
        return Err(limit_error(
            &format!("job {id}: size of the headers in bytes:"),
            headers,
            HEADERS_MAX,
        ));
    }
    let mut names = BTreeSet::new();
    for (name, _) in &job.headers {
        if name.is_empty() || name.chars().any(char::is_control) {
            return Err(invalid_argument(
                format!("job {id}: invalid header name {name:?}"),
                "a header name must not be empty or contain control characters",
            ));
        }
        if !names.insert(name) {
            return Err(invalid_argument(
                format!("job {id}: duplicate header {name:?}"),
                "use each header name once",
            ));
        }
    }
    Ok(job.payload.len() + headers)
}

fn check_limits(limits: &Limits) -> Result<(), Fault> {
    check_delay("the dedup window", limits.dedup_ms)?;
    if limits.rate_per_s > 1_000_000 || limits.burst > 1_000_000 {
        return Err(invalid_argument(
            format!("a rate of {} with a burst of {} is too high", limits.rate_per_s, limits.burst),
            "use at most 1000000 for the rate and for the burst",
        ));
    }
    Ok(())
}

fn check_push(Push { jobs, .. }: &Push) -> Result<(), Fault> {
    if jobs.len() > 1 && jobs.iter().any(|job| job.generation > 0) {
        return Err(invalid_argument(
            "cannot wait for a result when pushing several jobs",
            "push the job on its own",
        ));
    }
    check_jobs(jobs)
}

fn check_ack(Ack { receipts, result, is_late }: &Ack) -> Result<(), Fault> {
    if *is_late && (receipts.len() != 1 || result.is_some()) {
        return Err(invalid_argument(
            "an ack after the lease has ended must have exactly one receipt and no result",
            "send a separate ack for each job",
        ));
    }
    let Some(result) = result else { return check_count("receipts:", receipts.len()) };
    if receipts.len() != 1 {
        let text = format!("an ack with a result must have one receipt, not {}", receipts.len());
        return Err(invalid_argument(text, "send a separate ack for each job"));
    }
    check_size("the result", result.0.len(), RESULT_MAX)
}

fn check_options(job: &NewJob) -> Result<(), Fault> {
    check_absolute_due_time(job.at_ms)?;
    check_delay("the time limit", job.timeout_ms)?;
    check_delay("the retention", job.retention_ms.unwrap_or(0))?;
    let Some(history) = &job.history else {
        return Ok(());
    };
    if history.errors.len() > ERRORS_KEPT {
        return Err(limit_error("number of errors:", history.errors.len(), ERRORS_KEPT));
    }
    let mut texts = history.errors.iter().chain(&history.cause);
    texts.try_for_each(|text| check_size("an error", text.len(), ERROR_MAX))
}

fn check_change(change: &JobChange) -> Result<(), Fault> {
    match change {
        JobChange::Cancel => Ok(()),
        JobChange::Reschedule { delay_ms, at_ms } => {
            check_long_delay("the delay", *delay_ms).and(check_absolute_due_time(*at_ms))
        }
        JobChange::ForceRelease { reason, .. } => check_text("the reason", reason),
    }
}

fn check_settings(settings: &Settings) -> Result<(), Fault> {
    settings.lease_ms.map_or(Ok(()), check_lease)?;
    check_delay("the backoff", settings.backoff.map_or(0, |one| one.base_ms.max(one.max_ms)))?;
    check_delay("the retention", settings.retention_ms.unwrap_or(0))?;
    let SqsSettings { delay_s, wait_s, ttl_s, .. } = settings.sqs;
    check_delay("the SQS delay or retention period", u64::from(delay_s.max(ttl_s)) * 1_000)?;
    if wait_s > 20 {
        return Err(invalid_argument(
            format!("the SQS wait time of {wait_s} s is too long"),
            "use at most 20",
        ));
    }
    let Some(rate) = settings.rate else {
        return Ok(());
    };
    if !(1..=1_000_000).contains(&rate.jobs) || !(1..=DELAY_MAX_MS).contains(&rate.per_ms) {
        return Err(invalid_argument(
            format!("invalid rate of {} jobs per {} ms", rate.jobs, rate.per_ms),
            "use 1 to 1000000 jobs in 1 ms to 30 days",
        ));
    }
    Ok(())
}

fn check_swap(swap: &ScheduleSwap) -> Result<(), Fault> {
    if let Some(new) = &swap.new {
        check_size("the schedule", new.definition.len(), SCHEDULE_BYTES_MAX)?;
        check_absolute_due_time(new.next_ms)?;
    }
    check_jobs(swap.job.as_slice())
}
