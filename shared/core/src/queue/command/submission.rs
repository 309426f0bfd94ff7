//! A job as it is pushed since format 3: with what it leaves to the queue, and what it asks of it.

use serde::{Deserialize, Serialize};

use super::NewJob;
use crate::name::Name;
use crate::queue::{DELAY_MAX_MS, Settings};

/// The header that tells a consumer the group of a job.
pub const GROUP_HEADER: &str = "dsync-group";
/// The header that tells a consumer the time limit of a delivery, in milliseconds.
pub const TIMEOUT_HEADER: &str = "dsync-timeout-ms";

/// A new job with its options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The job. Its delay and its time to live may be up to ten years.
    pub job: NewJob,
    /// Its options.
    pub options: JobOptions,
}

/// The options of a new job. `Default`: none, so that it is pushed as by `Push`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobOptions {
    /// If the queue has a default for `max_attempts`, it replaces that of the job.
    pub default_attempts: bool,
    /// If the queue has a default for `backoff`, it replaces that of the job.
    pub default_backoff: bool,
    /// What happens if the id is taken.
    pub if_exists: IfExists,
    /// When it is due, in milliseconds since 1970. It replaces the delay, which then serves only
    /// nodes of an earlier format.
    pub at_ms: Option<u64>,
    /// Its group.
    pub group: Option<Name>,
    /// After this time a delivery is no longer extended; 0: no limit.
    pub timeout_ms: u64,
    /// How long its end and its result are kept; `None`: as the queue says.
    pub retention_ms: Option<u64>,
    /// The push is refused if the queue has seen a larger token.
    pub fence: Option<Fence>,
    /// Its past in the queue from which it was exported.
    pub history: Option<Box<History>>,
}

/// What a push does if a job with its id exists, or was acknowledged within the dedup window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum IfExists {
    /// Nothing.
    #[default]
    Keep,
    /// Nothing, and the client reports an error.
    Refuse,
    /// The new job takes the place of the old one, and its delay begins anew. If the old one is
    /// leased, that happens when its lease ends, however it does.
    Replace,
    /// The new job is added when the old one has ended, or at once if it has. Of several, the last
    /// one counts.
    Again,
}

/// The fencing token of a producer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Only tokens of one name are compared; `None` is a name too.
    pub name: Option<Name>,
    /// The token of its lock.
    pub token: u64,
}

/// What has happened to a job before it was exported.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct History {
    /// Its last consumer; without one, `attempts` and `errors` are ignored.
    pub consumer: Option<Name>,
    /// Number of deliveries so far.
    pub attempts: u32,
    /// The last error messages, oldest first.
    pub errors: Vec<String>,
    /// It is a dead letter for this reason.
    pub cause: Option<String>,
}

impl From<NewJob> for Submission {
    fn from(job: NewJob) -> Self {
        Self { job, options: JobOptions::default() }
    }
}

impl JobOptions {
    /// Whether the queue may treat the job like any other, once it has filled in its defaults.
    pub(crate) const fn is_plain(&self) -> bool {
        self.at_ms.is_none() && self.is_plain_but_for_its_time()
    }

    const fn is_plain_but_for_its_time(&self) -> bool {
        matches!(self.if_exists, IfExists::Keep | IfExists::Refuse)
            && self.group.is_none()
            && self.timeout_ms == 0
            && self.retention_ms.is_none()
            && self.fence.is_none()
            && self.history.is_none()
    }

    /// The headers that tell the consumer of these options. They replace those of the same names.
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

    /// The job as the queue stores it, with these settings.
    pub(crate) fn filled(&self, job: &NewJob, settings: Option<&Settings>) -> NewJob {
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
    /// Approximate size in a log entry.
    pub fn size(&self) -> usize {
        let JobOptions { group, fence, history, .. } = &self.options;
        let names = group.iter().chain(fence.iter().filter_map(|fence| fence.name.as_ref()));
        let past = history.as_ref().map_or(0, |past| {
            let texts = past.errors.iter().chain(&past.cause).map(|text| text.len() + 2);
            texts.sum::<usize>() + past.consumer.as_ref().map_or(0, |name| name.as_str().len())
        });
        self.job.size() + names.map(|name| name.as_str().len() * 2).sum::<usize>() + past + 16
    }

    /// Whether a `Push` of the job does the same in a queue without defaults, but for an instant,
    /// which it knows only as a delay.
    pub(super) const fn fits_a_push(&self) -> bool {
        self.options.is_plain_but_for_its_time()
            && self.job.delay_ms <= DELAY_MAX_MS
            && self.job.ttl_ms <= DELAY_MAX_MS
    }

    pub(super) fn fingerprint(&self, part: &mut impl FnMut(&[u8])) {
        let options = &self.options;
        // The delay that stands in for an instant shrinks with each repetition.
        self.job.fingerprint_at(options.at_ms.unwrap_or(self.job.delay_ms), part);
        if !options.is_plain() {
            part(format!("{options:?}").as_bytes());
        }
    }
}
