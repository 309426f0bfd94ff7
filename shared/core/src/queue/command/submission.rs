//! A new job together with its options, as pushed since format 3.

use serde::{Deserialize, Serialize};

use super::NewJob;
use crate::protocol::name::Name;
use crate::queue::Settings;

/// The header that tells a consumer the group of a job.
pub const GROUP_HEADER: &str = "dsync-group";
/// The header that tells a consumer the time limit of a delivery, in milliseconds.
pub const TIMEOUT_HEADER: &str = "dsync-timeout-ms";

/// Use `dsync::queue::Job` to build a job; this is its wire format with the options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The job. Its delay and its time to live may be up to ten years.
    pub job: NewJob,
    /// The job's options.
    pub options: JobOptions,
}

/// The options of a new job. With the default options, the job behaves as if sent with `Push`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobOptions {
    /// If the queue has a default for `max_attempts`, it replaces that of the job.
    pub default_attempts: bool,
    /// If the queue has a default for `backoff`, it replaces that of the job.
    pub default_backoff: bool,
    /// What to do if a job with the same id exists.
    pub if_exists: IfExists,
    /// An absolute due time in milliseconds since 1970. It overrides the job's delay, which is then
    /// only a fallback for clusters on an older format.
    pub at_ms: Option<u64>,
    /// The group that the job belongs to.
    pub group: Option<Name>,
    /// Time limit of each delivery, after which its lease cannot be extended. 0 means no limit.
    pub timeout_ms: u64,
    /// How long the final state and result are kept, or `None` for the queue's default.
    pub retention_ms: Option<u64>,
    /// The push is refused if the queue has seen a larger token.
    pub fence: Option<Fence>,
    /// The job's delivery history in the queue that it was exported from.
    pub history: Option<Box<History>>,
}

/// What a push does if a job with its id exists, or was acknowledged within the dedup window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum IfExists {
    /// Keeps the existing job and ignores the new one.
    #[default]
    Keep,
    /// Like `Keep`, but the client reports an error.
    Refuse,
    /// Replaces the existing job and restarts the delay. If the existing job is leased, it is
    /// replaced when its lease ends for any reason.
    Replace,
    /// Adds the new job when the existing one ends, or immediately if it has already ended. If
    /// several such pushes are pending, the last one wins.
    Again,
}

/// The fencing token of a producer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Name of the fence. Tokens are compared only within a name; `None` counts as its own name.
    pub name: Option<Name>,
    /// The fencing token of the producer's lock.
    pub token: u64,
}

/// The delivery history of an exported job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct History {
    /// The last consumer. If `None`, `attempts` and `errors` are ignored.
    pub consumer: Option<Name>,
    /// Number of deliveries so far.
    pub attempts: u32,
    /// The last error messages, oldest first.
    pub errors: Vec<String>,
    /// If set, the job is a dead letter with this cause.
    pub cause: Option<String>,
}

impl From<NewJob> for Submission {
    fn from(job: NewJob) -> Self {
        Self { job, options: JobOptions::default() }
    }
}

impl JobOptions {
    /// Returns whether these options require nothing of the queue except filling in its defaults.
    pub(crate) const fn is_plain(&self) -> bool {
        self.at_ms.is_none() && self.is_plain_except_for_due_time()
    }

    const fn is_plain_except_for_due_time(&self) -> bool {
        matches!(self.if_exists, IfExists::Keep | IfExists::Refuse)
            && self.group.is_none()
            && self.timeout_ms == 0
            && self.retention_ms.is_none()
            && self.fence.is_none()
            && self.history.is_none()
    }

    /// Returns `given` plus the headers that report the group and the time limit to the consumer.
    /// These replace any given headers with the same names.
    pub(crate) fn headers(&self, given: &[(String, String)]) -> Vec<(String, String)> {
        let group = self.group.as_ref().map(|group| (GROUP_HEADER, group.to_string()));
        let timeout = (self.timeout_ms > 0).then(|| (TIMEOUT_HEADER, self.timeout_ms.to_string()));
        let mut headers = given.to_vec();
        for (name, value) in group.into_iter().chain(timeout) {
            headers.retain(|(other, _)| other != name);
            headers.push((name.to_owned(), value));
        }
        headers
    }

    /// Returns the job as the queue stores it, with the option headers and the defaults from
    /// `settings`.
    pub(crate) fn apply_to_job(&self, job: &NewJob, settings: Option<&Settings>) -> NewJob {
        let attempts = settings.and_then(|all| all.max_attempts).filter(|_| self.default_attempts);
        let backoff = settings.and_then(|all| all.backoff).filter(|_| self.default_backoff);
        NewJob {
            id: job.id.clone(),
            payload: job.payload.clone(),
            headers: self.headers(&job.headers),
            max_attempts: attempts.unwrap_or(job.max_attempts),
            backoff: backoff.unwrap_or(job.backoff),
            ..*job
        }
    }
}

impl Submission {
    /// Returns the approximate size of the submission in a log entry.
    pub fn size(&self) -> usize {
        let JobOptions { group, fence, history, .. } = &self.options;
        let names = group.iter().chain(fence.iter().filter_map(|fence| fence.name.as_ref()));
        let past = history.as_ref().map_or(0, |past| {
            let texts = past.errors.iter().chain(&past.cause).map(|text| text.len() + 2);
            texts.sum::<usize>() + past.consumer.as_ref().map_or(0, |name| name.as_str().len())
        });
        self.job.size() + names.map(|name| name.as_str().len() * 2).sum::<usize>() + past + 16
    }

    pub(super) fn fingerprint(&self, part: &mut impl FnMut(&[u8])) {
        let options = &self.options;
        // Prefer the absolute due time, because the fallback delay shrinks with each retry.
        self.job.fingerprint_at(options.at_ms.unwrap_or(self.job.delay_ms), part);
        if !options.is_plain() {
            part(format!("{options:?}").as_bytes());
        }
    }
}
