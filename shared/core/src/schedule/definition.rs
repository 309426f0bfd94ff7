//! The user's definition of a schedule, and its limits.

use serde::{Deserialize, Serialize};

use super::{NAME_MAX, NO_OVERLAP_HEADER, PAYLOAD_MAX, SCHEDULE_HEADER, SCHEDULED_AT_HEADER};
use crate::lock::DAY_MS;
use crate::protocol::fault::{Code, Fault};
use crate::queue::{self, Command, History, IfExists, JobId, NewJob, SCHEDULE_BYTES_MAX};

/// Maximum length of an expression together with its zone.
const TIMING_MAX: usize = 512;
/// Maximum interval between two runs.
const INTERVAL_MAX_MS: u64 = 366 * DAY_MS;
/// Maximum size of a schedule's job. The rest of the record is reserved for the timing and for the
/// data that firing adds.
const JOB_MAX: usize = SCHEDULE_BYTES_MAX - 2 * 1024;

/// The definition of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// When the schedule runs.
    pub timing: Timing,
    /// How missed runs are handled.
    pub missed: Missed,
    /// The job that each run pushes. Its id is ignored.
    pub job: NewJob,
}

/// Defines when a schedule runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Timing {
    /// Runs at the times that match a cron expression.
    Cron {
        /// The cron expression, which has five fields or is an alias such as `@daily`.
        expression: String,
        /// Name of a time zone, such as `Europe/Berlin` or `UTC`.
        zone: String,
    },
    /// Runs at every multiple of an interval since 1970.
    Every {
        /// The interval between runs, which must be a whole number of seconds and at most 366 days.
        interval_ms: u64,
    },
}

/// How missed runs are handled when a schedule is more than a minute behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Missed {
    /// Pushes one job, for the latest missed run.
    #[default]
    RunOnce,
    /// Skips missed runs. The latest run still pushes a job if it is at most a minute late.
    Skip,
    /// Pushes a job for each of the latest 1 000 missed runs, in order.
    All,
}

impl Missed {
    /// All policies.
    pub const ALL: [Self; 3] = [Self::RunOnce, Self::Skip, Self::All];

    /// Returns the policy's name in JSON, tables and arguments.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::RunOnce => "run-once",
            Self::Skip => "skip",
            Self::All => "all",
        }
    }
}

/// Checks the name of a schedule.
///
/// # Errors
/// `InvalidArgument` if it is too long.
pub fn check_name(name: &JobId) -> Result<(), Fault> {
    let bytes = name.as_str().len();
    if bytes > NAME_MAX {
        let text = format!("the name of the schedule has {bytes} bytes, the limit is {NAME_MAX}");
        return Err(Fault::new(Code::InvalidArgument, text));
    }
    Ok(())
}

impl Timing {
    fn check(&self) -> Result<(), Fault> {
        let text = match self {
            Self::Cron { expression, zone } if expression.len() + zone.len() > TIMING_MAX => {
                format!("the cron expression and its time zone are longer than {TIMING_MAX} bytes")
            }
            Self::Every { interval_ms: ms }
                if !(1..=INTERVAL_MAX_MS).contains(ms) || ms % 1_000 > 0 =>
            {
                format!("an interval cannot be {ms} ms: use whole seconds, from 1s to 366d")
            }
            Self::Cron { .. } | Self::Every { .. } => return Ok(()),
        };
        Err(Fault::new(Code::InvalidArgument, text))
    }
}

impl Schedule {
    /// Returns whether a run is skipped while the job of the previous run is unfinished.
    pub fn forbids_overlap(&self) -> bool {
        self.job.headers.iter().any(|(name, _)| name == NO_OVERLAP_HEADER)
    }

    /// Makes the schedule skip a run while the job of the previous run is unfinished.
    pub fn forbid_overlap(&mut self) {
        if !self.forbids_overlap() {
            self.job.headers.push((NO_OVERLAP_HEADER.to_owned(), "true".to_owned()));
        }
    }

    /// Validates everything that can be checked without a calendar.
    ///
    /// # Errors
    /// `InvalidArgument`, or `LimitReached` if the job is too large.
    #[doc(hidden)]
    pub fn check(&self, name: &JobId) -> Result<(), Fault> {
        self.timing.check()?;
        if self.forbids_overlap() && self.missed == Missed::All {
            let text =
                "a schedule cannot both skip overlapping runs and make up for all missed runs";
            return Err(Fault::new(Code::InvalidArgument, text)
                .hint("to run every job, one at a time, use a group with a limit of 1"));
        }
        let job = &self.job;
        let is_timed = job.delay_ms > 0 || job.at_ms.is_some();
        let is_single = job.fence.is_some() || job.history.is_some() || job.generation > 0;
        if is_timed || is_single || job.if_exists != IfExists::Keep {
            let text = "the job of a schedule cannot have a delay, a time, a fence, a history, or \
                        an if-exists policy";
            return Err(Fault::new(Code::InvalidArgument, text));
        }
        for (what, bytes, max) in
            [("payload", job.payload.len(), PAYLOAD_MAX), ("job", self.job.size(), JOB_MAX)]
        {
            if bytes > max {
                let text =
                    format!("the {what} of the schedule has {bytes} bytes, the limit is {max}");
                return Err(Fault::new(Code::LimitReached, text));
            }
        }
        let jobs = vec![self.job(name, name.clone(), "1970-01-01T00:00:00Z")];
        queue::check(&Command::push(jobs))
    }

    /// Builds the job for one run, with the given `id` and with `time` as its scheduled-time
    /// header.
    #[doc(hidden)]
    pub fn job(&self, name: &JobId, id: JobId, time: &str) -> NewJob {
        let mut one = self.job.clone();
        one.id = id;
        one.headers.retain(|(header, _)| header != NO_OVERLAP_HEADER);
        for (header, value) in [(SCHEDULE_HEADER, name.as_str()), (SCHEDULED_AT_HEADER, time)] {
            one.headers.retain(|(other, _)| other != header);
            one.headers.push((header.to_owned(), value.to_owned()));
        }
        one
    }
}

/// Subtracts `late_ms` from the job's TTL, so that the TTL counts from the scheduled time. If no
/// TTL remains, marks the job to be pushed as a dead letter. A redrive restores the full TTL.
pub fn deduct_lateness_from_ttl(job: &mut NewJob, late_ms: u64) {
    if job.redrive_ttl_ms == 0 {
        job.redrive_ttl_ms = job.ttl_ms;
    }
    if job.ttl_ms > late_ms {
        job.ttl_ms -= late_ms;
    } else if job.ttl_ms > 0 {
        let cause = Some(queue::EXPIRED.to_owned());
        job.history = Some(Box::new(History { cause, ..History::default() }));
    }
}
