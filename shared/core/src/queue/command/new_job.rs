//! A job to add to a queue, with all its options.

use super::{Backoff, Fence, History, IfExists, Standing};
use crate::compat::record::{OptionalFields as _, Record};
use crate::protocol::name::Name;
use crate::queue::{DEFAULT_ATTEMPTS, JobId, Settings};

/// The header that tells a consumer the group of a job.
pub const GROUP_HEADER: &str = "dsync-group";
/// The header that tells a consumer the time limit of a delivery, in milliseconds.
pub const TIMEOUT_HEADER: &str = "dsync-timeout-ms";

/// A job to add to a queue. Use `dsync::queue::Job` to build one.
///
/// Pushes, schedules and the successors of running jobs all hold this record. A new option is a new
/// optional field, which they then carry, and which counts for the size and the fingerprint.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct NewJob {
    /// Identifies the job: pushing the same id again within the dedup window does not add a second
    /// job.
    pub id: JobId,
    /// The job's payload, which is arbitrary data of at most
    /// [`PAYLOAD_MAX`](crate::queue::PAYLOAD_MAX) bytes.
    #[record(with = "crate::queue::bytes")]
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
    /// If the queue has a default for `max_attempts`, it replaces the value above. If it has none,
    /// and the value is [`DEFAULT_ATTEMPTS`], the job also becomes a dead letter after
    /// [`EXPIRED_LEASES_MAX`](crate::queue::EXPIRED_LEASES_MAX) expired leases in a row.
    pub default_attempts: bool,
    /// If the queue has a default for `backoff`, it replaces the value above.
    pub default_backoff: bool,
    /// What to do if a job with the same id exists.
    pub if_exists: IfExists,
    /// An absolute due time in milliseconds since 1970. It overrides `delay_ms`, which is then
    /// only the producer's estimate, for diagnostics.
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
    /// A number that distinguishes this job from others that reuse its id. It is nonzero if the
    /// caller will wait for the job to finish; the job must then be the only one in the push, and
    /// the outcome is `Awaited`. The generation of an existing job with the same id may take
    /// precedence.
    #[doc(hidden)]
    #[record(tag = 1, since = 4)]
    pub generation: u64,
    /// The full TTL to use after a redrive, if the job is pushed with only the remaining part of
    /// its TTL. Otherwise 0.
    #[doc(hidden)]
    #[record(tag = 2, since = 4)]
    pub redrive_ttl_ms: u64,
    /// The job's status in its group when it was exported. If `None`, the status is inferred.
    #[doc(hidden)]
    #[record(tag = 3, since = 4)]
    pub standing: Option<Standing>,
    /// The time until the next run of the job's schedule, or 0. A job with the default attempts is
    /// not retried after that. Unlike a TTL, this never prevents the first attempt.
    #[doc(hidden)]
    #[record(tag = 4, since = 7)]
    pub retry_for_ms: u64,
}

impl Default for NewJob {
    /// Returns an empty job with a placeholder id, which ignores the defaults of its queue.
    fn default() -> Self {
        Self {
            id: JobId::random(0),
            payload: Vec::new(),
            priority: 0,
            delay_ms: 0,
            max_attempts: DEFAULT_ATTEMPTS,
            backoff: Backoff::default(),
            ttl_ms: 0,
            headers: Vec::new(),
            default_attempts: false,
            default_backoff: false,
            if_exists: IfExists::Keep,
            at_ms: None,
            group: None,
            timeout_ms: 0,
            retention_ms: None,
            fence: None,
            history: None,
            generation: 0,
            redrive_ttl_ms: 0,
            standing: None,
            retry_for_ms: 0,
        }
    }
}

impl NewJob {
    /// Returns a job for tests, with `number` as its id and a payload of 100 bytes.
    #[cfg(test)]
    pub(crate) fn numbered(number: u32) -> Self {
        let id = JobId::parse(&number.to_string()).unwrap();
        Self { id, payload: vec![7; 100], max_attempts: 0, ..Self::default() }
    }

    /// Returns the approximate size of the job in a log entry.
    pub fn size(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(n, v)| n.len() + v.len() + 4).sum();
        let fence = self.fence.iter().filter_map(|fence| fence.name.as_ref());
        let names: usize = self.group.iter().chain(fence).map(|name| name.as_str().len() * 2).sum();
        let past = self.history.as_ref().map_or(0, |past| {
            let texts = past.errors.iter().chain(&past.cause).map(|text| text.len() + 2);
            texts.sum::<usize>() + past.consumer.as_ref().map_or(0, |name| name.as_str().len())
        });
        let options = names + past + self.optional_fields_size();
        self.payload.len() + headers + self.id.as_str().len() + options + 80
    }

    /// Returns whether the options from `if_exists` to `history` require nothing of the queue.
    pub(crate) const fn is_plain(&self) -> bool {
        matches!(self.if_exists, IfExists::Keep | IfExists::Refuse)
            && self.at_ms.is_none()
            && self.group.is_none()
            && self.timeout_ms == 0
            && self.retention_ms.is_none()
            && self.fence.is_none()
            && self.history.is_none()
    }

    /// Returns the job's headers plus those that report the group and the time limit to the
    /// consumer. These replace any given headers with the same names.
    pub(crate) fn delivered_headers(&self) -> Vec<(String, String)> {
        let group = self.group.as_ref().map(|group| (GROUP_HEADER, group.to_string()));
        let timeout = (self.timeout_ms > 0).then(|| (TIMEOUT_HEADER, self.timeout_ms.to_string()));
        let mut headers = self.headers.clone();
        for (name, value) in group.into_iter().chain(timeout) {
            headers.retain(|(other, _)| other != name);
            headers.push((name.to_owned(), value));
        }
        headers
    }

    /// Returns the job as the queue stores it, with the option headers and the defaults from
    /// `settings`.
    pub(crate) fn resolved(&self, settings: Option<&Settings>) -> Self {
        let attempts = settings.and_then(|all| all.max_attempts).filter(|_| self.default_attempts);
        let backoff = settings.and_then(|all| all.backoff).filter(|_| self.default_backoff);
        Self {
            id: self.id.clone(),
            payload: self.payload.clone(),
            headers: self.delivered_headers(),
            max_attempts: attempts.unwrap_or(self.max_attempts),
            default_attempts: self.default_attempts && attempts.is_none(),
            backoff: backoff.unwrap_or(self.backoff),
            group: self.group.clone(),
            fence: self.fence.clone(),
            history: self.history.clone(),
            ..*self
        }
    }

    /// Calls `part` with each field that identifies this job. The stores cache replies under a hash
    /// of these parts, so they must not change: a retry across an upgrade would push again.
    pub(super) fn fingerprint(&self, part: &mut impl FnMut(&[u8])) {
        // Prefer the absolute due time, because the estimated delay shrinks with each retry.
        let due = self.at_ms.unwrap_or(self.delay_ms);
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
        if !self.is_plain() {
            let Self { default_attempts, default_backoff, if_exists, at_ms, group, .. } = self;
            let Self { timeout_ms, retention_ms, fence, history, .. } = self;
            let options = format!(
                "JobOptions {{ default_attempts: {default_attempts}, default_backoff: \
                 {default_backoff}, if_exists: {if_exists:?}, at_ms: {at_ms:?}, group: {group:?}, \
                 timeout_ms: {timeout_ms}, retention_ms: {retention_ms:?}, fence: {fence:?}, \
                 history: {history:?} }}"
            );
            part(options.as_bytes());
        }
        self.hash_optional_fields(part);
    }
}
