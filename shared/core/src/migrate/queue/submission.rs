//! The shapes of a job before it was one record.

use serde::{Deserialize, Serialize};

use crate::protocol::name::Name;
use crate::queue::{Backoff, Fence, History, IfExists, JobId, NewJob};

/// A job of format 1, which has no options.
#[derive(Serialize, Deserialize)]
pub(super) struct BasicJob {
    id: JobId,
    #[serde(with = "crate::queue::bytes")]
    payload: Vec<u8>,
    priority: u8,
    delay_ms: u64,
    max_attempts: u32,
    backoff: Backoff,
    ttl_ms: u64,
    headers: Vec<(String, String)>,
}

/// A job of format 3: a [`NewJob`] without its optional fields.
#[derive(Serialize, Deserialize)]
pub(super) struct Submission {
    job: BasicJob,
    default_attempts: bool,
    default_backoff: bool,
    if_exists: IfExists,
    at_ms: Option<u64>,
    group: Option<Name>,
    timeout_ms: u64,
    retention_ms: Option<u64>,
    fence: Option<Fence>,
    history: Option<Box<History>>,
}

impl From<BasicJob> for NewJob {
    fn from(old: BasicJob) -> Self {
        Self {
            id: old.id,
            payload: old.payload,
            priority: old.priority,
            delay_ms: old.delay_ms,
            max_attempts: old.max_attempts,
            backoff: old.backoff,
            ttl_ms: old.ttl_ms,
            headers: old.headers,
            ..Self::default()
        }
    }
}

impl From<Submission> for NewJob {
    fn from(old: Submission) -> Self {
        Self {
            default_attempts: old.default_attempts,
            default_backoff: old.default_backoff,
            if_exists: old.if_exists,
            at_ms: old.at_ms,
            group: old.group,
            timeout_ms: old.timeout_ms,
            retention_ms: old.retention_ms,
            fence: old.fence,
            history: old.history,
            ..old.job.into()
        }
    }
}

impl From<NewJob> for Submission {
    fn from(new: NewJob) -> Self {
        let NewJob {
            id, payload, priority, delay_ms, max_attempts, backoff, ttl_ms, headers, ..
        } = new;
        Self {
            job: BasicJob {
                id,
                payload,
                priority,
                delay_ms,
                max_attempts,
                backoff,
                ttl_ms,
                headers,
            },
            default_attempts: new.default_attempts,
            default_backoff: new.default_backoff,
            if_exists: new.if_exists,
            at_ms: new.at_ms,
            group: new.group,
            timeout_ms: new.timeout_ms,
            retention_ms: new.retention_ms,
            fence: new.fence,
            history: new.history,
        }
    }
}
