//! The JSON Lines format of `queue export`.
//!
//! The first line is a [`Head`], then come jobs, moves and schedules, and the last line is an [`End`]. A
//! job has the fields that `queue push --jsonl` reads. Each other line is an object with one field.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Backoff, GROUP_HEADER, IfExists, JobId, Limits, NewJob, Overflow, Rate, Settings, SqsSettings,
    Standing, TIMEOUT_HEADER,
};
use dsync_core::schedule::{Missed, NewSchedule, Schedule, ScheduleView, Timing};
use dsync_ops::documents::text_or_base64;
use dsync_ops::queue::{blank_job, headers_to_json, read_job};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The version of this format. Later versions are rejected, because they may contain data that this
/// program would lose.
pub(crate) const VERSION: u32 = 1;
/// The prefix of an export's first line.
const HEAD: &str = "{\"export\":";

/// A line of an export that is not a job.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Line {
    Export(Head),
    /// Moves a ready job behind the others of its priority. Its line came earlier, because the order
    /// of the lines is also the order of its group.
    Move {
        id: String,
    },
    Schedule(ScheduleLine),
    End(End),
}

impl Line {
    /// Returns whether `text` starts like a header, move, schedule or end line.
    pub(crate) fn is_metadata_line(text: &str) -> bool {
        [HEAD, "{\"move\":", "{\"schedule\":", "{\"end\":"]
            .iter()
            .any(|start| text.starts_with(start))
    }

    pub(crate) fn json_line(&self) -> String {
        format!("{}\n", json!(self))
    }
}

/// The first line of an export, with the queue's configuration. Settings that were never set are
/// `None`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) version: u32,
    pub(crate) queue: String,
    /// The id of the cluster, in an export to a file. It protects the file from exports of other
    /// clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
    pub(crate) paused: Option<String>,
    pub(crate) limits: Option<LimitFields>,
    pub(crate) settings: Option<SettingFields>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) warn_after_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) deletes_dead_letters: bool,
    /// The fences, only in a backup. An export may move to a cluster whose locks have other tokens.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) fences: Vec<FenceFields>,
}

// The file format has its own types, because the field names of the core types are not stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FenceFields {
    pub(crate) name: Option<Name>,
    pub(crate) token: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LimitFields {
    max_jobs: u64,
    drop_oldest: bool,
    max_in_flight: u32,
    rate_per_s: u32,
    burst: u32,
    dedup_ms: u64,
}

impl From<Limits> for LimitFields {
    fn from(limits: Limits) -> Self {
        let Limits { max_jobs, overflow, max_in_flight, rate_per_s, burst, dedup_ms } = limits;
        let drop_oldest = overflow == Overflow::DropOldest;
        Self { max_jobs, drop_oldest, max_in_flight, rate_per_s, burst, dedup_ms }
    }
}

impl From<LimitFields> for Limits {
    fn from(fields: LimitFields) -> Self {
        let LimitFields { max_jobs, max_in_flight, rate_per_s, burst, dedup_ms, .. } = fields;
        let overflow = if fields.drop_oldest { Overflow::DropOldest } else { Overflow::Reject };
        Self { max_jobs, overflow, max_in_flight, rate_per_s, burst, dedup_ms }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SettingFields {
    lease_ms: Option<u64>,
    max_attempts: Option<u32>,
    backoff_ms: Option<u64>,
    backoff_max_ms: Option<u64>,
    retention_ms: Option<u64>,
    max_per_group: u32,
    rate_jobs: Option<u32>,
    rate_per_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sqs: Option<SqsSettings>,
}

impl From<Settings> for SettingFields {
    fn from(settings: Settings) -> Self {
        let Settings { lease_ms, max_attempts, backoff, retention_ms, max_per_group, rate, sqs } =
            settings;
        let (backoff_ms, backoff_max_ms) = backoff.map(|one| (one.base_ms, one.max_ms)).unzip();
        let (rate_jobs, rate_per_ms) = rate.map(|one| (one.jobs, one.per_ms)).unzip();
        Self {
            lease_ms,
            max_attempts,
            backoff_ms,
            backoff_max_ms,
            retention_ms,
            max_per_group,
            rate_jobs,
            rate_per_ms,
            sqs: (sqs != SqsSettings::default()).then_some(sqs),
        }
    }
}

impl From<SettingFields> for Settings {
    fn from(fields: SettingFields) -> Self {
        let SettingFields { lease_ms, max_attempts, retention_ms, max_per_group, .. } = fields;
        let max_ms = fields.backoff_max_ms.unwrap_or(Backoff::default().max_ms);
        let backoff = fields.backoff_ms.map(|base_ms| Backoff { base_ms, max_ms });
        let per_ms = fields.rate_per_ms.unwrap_or(1_000);
        let rate = fields.rate_jobs.map(|jobs| Rate { jobs, per_ms });
        let sqs = fields.sqs.unwrap_or_default();
        Self { lease_ms, max_attempts, backoff, retention_ms, max_per_group, rate, sqs }
    }
}

/// The last line of an export. If it is missing, the export is truncated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) jobs: u64,
    pub(crate) schedules: u64,
}

/// The line of an export that describes a schedule. Its times are in milliseconds since 1970.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ScheduleLine {
    name: String,
    expression: Option<String>,
    tz: Option<String>,
    every_ms: Option<u64>,
    missed: String,
    paused: bool,
    next_ms: Option<u64>,
    last_ms: Option<u64>,
    job: Map<String, Value>,
}

impl ScheduleLine {
    pub(crate) fn from_view(view: &ScheduleView) -> Self {
        let (expression, tz, every_ms) = match view.schedule.timing.clone() {
            Timing::Cron { expression, zone } => (Some(expression), Some(zone), None),
            Timing::Every { interval_ms } => (None, None, Some(interval_ms)),
        };
        let mut job = job_fields(&view.schedule.job);
        job.retain(|name, _| name != "id");
        Self {
            name: view.name.to_string(),
            expression,
            tz,
            every_ms,
            missed: view.schedule.missed.as_str().to_owned(),
            paused: view.is_paused,
            next_ms: view.next_ms.first().copied(),
            last_ms: view.last_ms,
            job,
        }
    }

    /// Converts the line into a schedule and its name, or returns why it is invalid.
    pub(crate) fn parse_schedule(self) -> Result<(JobId, NewSchedule), String> {
        let name = JobId::parse(&self.name).map_err(|fault| fault.message)?;
        let timing = match (self.expression, self.tz, self.every_ms) {
            (Some(expression), Some(zone), None) => Timing::Cron { expression, zone },
            (None, None, Some(interval_ms)) => Timing::Every { interval_ms },
            _ => return Err("a schedule has either expression and tz, or every_ms".to_owned()),
        };
        let missed = Missed::ALL.into_iter().find(|one| one.as_str() == self.missed);
        let missed = missed.ok_or("missed must be run-once, skip or all")?;
        let job = read_job(&Value::Object(self.job).to_string(), &blank_job(), 0)
            .map_err(|error| error.into_fault().message)?;
        let schedule = Schedule { timing, missed, job };
        let Self { paused, next_ms, last_ms, .. } = self;
        Ok((name, NewSchedule { schedule, is_paused: Some(paused), next_ms, last_ms }))
    }
}

/// Serializes a job as one line of JSON.
pub(crate) fn job_line(job: &NewJob) -> String {
    format!("{}\n", Value::Object(job_fields(job)))
}

fn job_fields(job: &NewJob) -> Map<String, Value> {
    let payload = text_or_base64(&job.payload, false);
    let backoff = (!job.default_backoff).then_some(job.backoff);
    let unless_0 = |number: u64| (number > 0).then_some(number);
    // Omit the headers that the queue adds again on import. With them, the headers could exceed the
    // size limit of a push.
    let is_added = |name: &str| match name {
        GROUP_HEADER => job.group.is_some(),
        TIMEOUT_HEADER => job.timeout_ms > 0,
        _ => false,
    };
    let mut headers = headers_to_json(&job.headers);
    headers.retain(|name, _| !is_added(name));
    let past = job.history.as_deref();
    let standing = job.standing.map(|standing| match standing {
        Standing::Outside => "outside",
        Standing::Joined => "joined",
        Standing::Begun => "begun",
    });
    let all = json!({
        "id": job.id.as_str(),
        "payload": payload.as_ref().ok(),
        "payload_base64": payload.as_ref().err(),
        "priority": job.priority,
        "delay_ms": unless_0(job.delay_ms).filter(|_| job.at_ms.is_none()),
        "at_ms": job.at_ms,
        "max_attempts": (!job.default_attempts).then_some(job.max_attempts),
        "backoff_ms": backoff.map(|one| one.base_ms),
        "backoff_max_ms": backoff.map(|one| one.max_ms),
        "ttl_ms": unless_0(job.ttl_ms),
        "headers": (!headers.is_empty()).then_some(headers),
        "group": job.group,
        "time_limit_ms": unless_0(job.timeout_ms),
        "retention_ms": job.retention_ms,
        "if_exists": (job.if_exists == IfExists::Again).then_some("again"),
        "consumer": past.and_then(|past| past.consumer.as_ref()),
        "attempts": past.filter(|past| past.consumer.is_some()).map(|past| past.attempts),
        "errors": past.map(|past| &past.errors).filter(|errors| !errors.is_empty()),
        "cause": past.and_then(|past| past.cause.as_ref()),
        "redrive_ttl_ms": unless_0(job.redrive_ttl_ms),
        "standing": standing,
        "retry_for_ms": unless_0(job.retry_for_ms),
    });
    let Value::Object(mut all) = all else { return Map::new() };
    all.retain(|_, value| !value.is_null());
    all
}
