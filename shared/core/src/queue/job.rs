//! The in-memory and snapshot representations of a job. A backlog can hold millions of jobs, so a
//! job that has not been delivered yet is kept small.

use std::borrow::Cow;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::due::Clock;
use super::extra::Extra;
use super::id::JobId;
use super::job_state::JobState;
use super::retries::AttemptLimit;
use super::{Backoff, NewJob};
use crate::compat::record::{self, OptionalFields, TaggedFields};
use crate::limits::memory::{SHARED, allocation_size};
use crate::protocol::name::Name;

/// Bytes that a job uses in the tree and in the id and state indexes.
const BASE_BYTES: u64 = 208;
/// Additional bytes that a job with a TTL uses in the expiry index.
const EXPIRY_BYTES: u64 = 40;
/// Additional bytes for a job with options: its entries in the group indexes, and the copy of its
/// options that is made while a snapshot is written or read.
const OPTIONS_BYTES: u64 = 320;
/// Bytes that a failed job needs for the pointer to its error.
const ERROR_LIST_BYTES: u64 = 16;

/// A job as the state machine holds it in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Job {
    pub(super) id: JobId,
    pub(super) payload: Arc<[u8]>,
    pub(super) priority: u8,
    pub(super) max_attempts: AttemptLimit,
    /// How many of the last attempts in a row ended with an expired lease. Always 0 unless the job
    /// has the default attempts.
    pub(super) expired_leases: u8,
    pub(super) pushed_ms: u64,
    pub(super) state: JobState,
    pub(crate) rare: Rare,
    pub(crate) extra: Option<Box<Extra>>,
}

/// Job fields that usually keep their default values until the first delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RareFields {
    pub(super) headers: Box<[(String, String)]>,
    pub(super) backoff: Backoff,
    /// The TTL that the job was pushed with, kept so that a redrive can restart it. 0 means no TTL.
    pub(super) ttl_ms: u64,
    /// When the job expires in [elapsed time](super::due), or `u64::MAX` if it never does.
    pub(super) expires_ms: u64,
    /// Number of deliveries, excluding those that were released.
    pub(super) attempts: u32,
    /// The last errors, oldest first.
    pub(super) errors: Box<[Arc<String>]>,
    /// The current or last consumer.
    pub(crate) consumer: Option<Name>,
    /// The token of the last lease that was nacked, rejected or released, used to recognise a retry
    /// of that command. Until there is one, format 4 and later store the first expired lease here.
    pub(super) ended: Option<(u64, SettleKind)>,
    /// When the job's last lease began. Since format 3.
    pub(crate) leased_ms: Option<u64>,
}

static DEFAULTS: LazyLock<RareFields> = LazyLock::new(|| RareFields {
    headers: Box::default(),
    backoff: Backoff::default(),
    ttl_ms: 0,
    expires_ms: u64::MAX,
    attempts: 0,
    errors: Box::default(),
    consumer: None,
    ended: None,
    leased_ms: None,
});

/// Lazily allocated [`RareFields`]. Reads return the defaults until the first write.
#[derive(Debug, Clone, Eq)]
pub(crate) struct Rare(Option<Box<RareFields>>);

impl From<RareFields> for Rare {
    fn from(fields: RareFields) -> Self {
        Self((fields != *DEFAULTS).then(|| Box::new(fields)))
    }
}

impl Deref for Rare {
    type Target = RareFields;

    fn deref(&self) -> &RareFields {
        self.0.as_deref().unwrap_or_else(|| &DEFAULTS)
    }
}

impl DerefMut for Rare {
    fn deref_mut(&mut self) -> &mut RareFields {
        self.0.get_or_insert_with(|| Box::new(DEFAULTS.clone()))
    }
}

impl PartialEq for Rare {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

/// The ways in which a lease ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SettleKind {
    Acked,
    Nacked,
    Rejected,
    Released,
    Expired,
}

fn string_memory(text: &str) -> u64 {
    allocation_size(text.len())
}

/// Returns the bytes of memory that a job's headers use.
pub(super) fn headers_memory(headers: &[(String, String)]) -> u64 {
    headers.iter().map(|(name, value)| 56 + string_memory(name) + string_memory(value)).sum()
}

impl Job {
    pub(super) fn new(
        new: NewJob,
        (now, clock): (u64, Clock),
        state: JobState,
        extra: Option<Box<Extra>>,
    ) -> Self {
        let max_attempts = AttemptLimit::of(&new);
        let NewJob { id, payload, headers, priority, ttl_ms, backoff, .. } = new;
        let expires_ms =
            if ttl_ms == 0 { u64::MAX } else { clock.elapsed_ms(now).saturating_add(ttl_ms) };
        let headers = headers.into();
        let rare = RareFields { headers, backoff, ttl_ms, expires_ms, ..DEFAULTS.clone() }.into();
        Self {
            id,
            payload: payload.into(),
            priority,
            max_attempts,
            expired_leases: 0,
            pushed_ms: now,
            state,
            rare,
            extra,
        }
    }

    /// Returns the memory that the job is charged for, in bytes. A failure does not change it: a
    /// job counts as its size when it was pushed, or as three quarters of its size after a failure
    /// if that is more. `budget.rs` explains the fraction. [Shared texts](super::texts) and what
    /// trimming can remove are counted separately.
    pub(super) fn charge(&self) -> u64 {
        let RareFields { headers, backoff, ttl_ms, .. } = &*self.rare;
        let shared = [self.id.as_str().len(), self.payload.len()];
        let mut size =
            BASE_BYTES + shared.map(|bytes| allocation_size(SHARED + bytes)).iter().sum::<u64>();
        size += headers_memory(headers) + if *ttl_ms > 0 { EXPIRY_BYTES } else { 0 };
        size += self.extra.as_deref().map_or(0, Extra::memory) - self.trimmable_progress_bytes();
        let rare = allocation_size(size_of::<RareFields>());
        let has_rare_fields = !headers.is_empty() || *ttl_ms > 0 || *backoff != DEFAULTS.backoff;
        let pushed = size + if has_rare_fields { rare } else { 0 };
        pushed.max((size + rare + ERROR_LIST_BYTES) * 3 / 4)
    }

    /// Returns the errors, oldest first.
    pub(super) fn errors(&self) -> Vec<String> {
        self.rare.errors.iter().map(ToString::to_string).collect()
    }

    pub(super) fn set_errors(&mut self, errors: impl IntoIterator<Item = String>) {
        self.rare.errors = errors.into_iter().map(Arc::new).collect();
    }
}

impl NewJob {
    /// Returns about how many bytes this job counts against the memory limit of nodes on Raft. Its
    /// errors are left out, because nodes share and trim them.
    #[doc(hidden)]
    pub fn into_memory_charge(self) -> u64 {
        let extra = Extra::from_options(&self);
        // The charge does not depend on the state.
        Job::new(self, (0, Clock::default()), JobState::Waiting, extra).charge()
    }
}

impl Extra {
    pub(super) fn memory(&self) -> u64 {
        let group = self.group.as_ref().map_or(0, |name| name.as_str().len());
        let successor = self.successor.as_ref().map_or(0, |next| next.size() + 256);
        OPTIONS_BYTES
            + [size_of::<Self>(), group, successor].map(allocation_size).iter().sum::<u64>()
            + self.successor.as_ref().map_or(0, |next| headers_memory(&next.headers))
            + self.progress.as_deref().map_or(0, string_memory)
    }
}

/// The snapshot encoding of a job, which must stay compatible with earlier versions.
#[derive(Serialize, Deserialize)]
struct Stored<'a> {
    id: Cow<'a, JobId>,
    #[serde(with = "super::bytes")]
    payload: Cow<'a, [u8]>,
    headers: Cow<'a, [(String, String)]>,
    priority: u8,
    max_attempts: AttemptLimit,
    backoff: Backoff,
    pushed_ms: u64,
    ttl_ms: u64,
    expires_ms: u64,
    attempts: u32,
    errors: Vec<Cow<'a, str>>,
    consumer: Cow<'a, Option<Name>>,
    ended: Option<(u64, SettleKind)>,
    state: Cow<'a, JobState>,
}

impl Serialize for Job {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let RareFields { backoff, ttl_ms, expires_ms, attempts, ended, .. } = *self.rare;
        let stored = Stored {
            id: Cow::Borrowed(&self.id),
            payload: Cow::Borrowed(&self.payload),
            headers: Cow::Borrowed(&self.rare.headers),
            priority: self.priority,
            max_attempts: self.max_attempts,
            backoff,
            pushed_ms: self.pushed_ms,
            ttl_ms,
            expires_ms,
            attempts,
            errors: self.rare.errors.iter().map(|error| Cow::Borrowed(error.as_str())).collect(),
            consumer: Cow::Borrowed(&self.rare.consumer),
            ended,
            state: Cow::Borrowed(&self.state),
        };
        stored.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Job {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let stored = Stored::deserialize(from)?;
        let rare = RareFields {
            headers: stored.headers.into(),
            backoff: stored.backoff,
            ttl_ms: stored.ttl_ms,
            expires_ms: stored.expires_ms,
            attempts: stored.attempts,
            errors: stored.errors.into_iter().map(|error| Arc::new(error.into_owned())).collect(),
            consumer: stored.consumer.into_owned(),
            ended: stored.ended,
            leased_ms: None,
        };
        Ok(Self {
            id: stored.id.into_owned(),
            payload: stored.payload.into(),
            priority: stored.priority,
            max_attempts: stored.max_attempts,
            expired_leases: 0,
            pushed_ms: stored.pushed_ms,
            state: stored.state.into_owned(),
            rare: rare.into(),
            extra: None,
        })
    }
}

impl Job {
    /// Sets the fields that were added in format 3.
    pub(crate) fn set_format3_fields(&mut self, leased_ms: Option<u64>, extra: Option<Box<Extra>>) {
        if leased_ms != self.rare.leased_ms {
            self.rare.leased_ms = leased_ms;
        }
        self.extra = extra;
    }
}

impl OptionalFields for Job {
    fn optional_fields(&self) -> record::Result<TaggedFields> {
        TaggedFields::default()
            .with(1, &self.rare.leased_ms)?
            .with(2, &self.extra)?
            .with(3, &self.expired_leases)
    }

    fn set_optional_fields(&mut self, mut tagged: TaggedFields) -> record::Result<()> {
        self.set_format3_fields(tagged.take(1, false)?, tagged.take(2, false)?);
        self.expired_leases = tagged.take(3, false)?;
        tagged.finish(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain_job() -> NewJob {
        NewJob {
            id: JobId::random(7),
            payload: vec![0; 200],
            headers: Vec::new(),
            priority: 0,
            delay_ms: 0,
            ttl_ms: 0,
            max_attempts: 5,
            backoff: Backoff::default(),
            ..NewJob::default()
        }
    }

    #[test]
    fn memory_charge_includes_the_headers_of_a_successor() {
        let headers = (0..1_000).map(|name| (format!("{name}"), "v".to_owned())).collect();
        let job = NewJob { headers, ..plain_job() };
        let state = JobState::Ready { order: 1 };
        let alone = Job::new(job.clone(), (1, Clock::default()), state.clone(), None);
        let successor = Some(Arc::new(job));
        let extra = Box::new(Extra { successor, ..Extra::default() });
        assert!(
            Job::new(plain_job(), (1, Clock::default()), state, Some(extra)).charge()
                > alone.charge()
        );
    }

    #[test]
    fn undelivered_job_stays_small_and_allocates_no_rare_fields() {
        let job = Job::new(plain_job(), (1, Clock::default()), JobState::Ready { order: 1 }, None);
        let read: Job = postcard::from_bytes(&postcard::to_allocvec(&job).unwrap()).unwrap();
        assert!(job.rare.0.is_none() && read.rare.0.is_none());
        assert_eq!((&read, job.charge(), size_of::<Job>()), (&job, 480, 96));
    }
}
