//! Determines the kind of a job, which is used to group dead letters. The kind is the job's `kind`
//! header, or else its Celery or Django task name.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dsync_core::queue::JobView;
use dsync_core::queue::follow_ups::{FollowUp, TaskKey};
use dsync_core::text::abridged;
use serde::Deserialize as _;

const KIND_HEADER: &str = "kind";
const KIND_MAX: usize = 200;
/// The payload of every Django task begins with these bytes.
pub(super) const DJANGO_PAYLOAD_PREFIX: &[u8] = b"{\"task\":";

/// Decodes a payload, or its start, if it is a base64-encoded JSON object, which is how Celery
/// sends its messages over SQS.
pub(super) fn decode_celery_envelope(payload: &[u8]) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(payload).ok().filter(|it| it.starts_with(b"{\""))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The task in a Celery message.
#[derive(Debug, serde::Deserialize)]
pub struct CeleryTask {
    id: String,
    parent_id: Option<String>,
    retries: Option<u64>,
}

impl CeleryTask {
    /// Reads the task from a payload, or returns `None` if that is not a Celery message.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        #[derive(serde::Deserialize)]
        struct Envelope {
            headers: CeleryTask,
        }
        let envelope: Envelope = serde_json::from_str(&decode_celery_envelope(payload)?).ok()?;
        Some(envelope.headers)
    }

    /// Returns the key of the task, which its retries share.
    pub fn key(&self) -> TaskKey {
        TaskKey::new(&self.id)
    }

    /// Returns the follow-up, if a running task has sent this message: the next task of a chain, a
    /// callback, or a retry.
    pub fn follow_up(&self) -> Option<FollowUp> {
        let sender = if self.retries > Some(0) { &self.id } else { self.parent_id.as_ref()? };
        Some(FollowUp { sender: TaskKey::new(sender), task: self.key() })
    }
}

pub(super) fn job_kind(job: &JobView) -> Option<String> {
    let stated = job.headers.iter().find(|(name, _)| name == KIND_HEADER);
    let kind = stated.map(|(_, kind)| kind.clone()).or_else(|| task_name(&job.payload))?;
    Some(abridged(&kind, KIND_MAX))
}

/// Returns whether the task name lies beyond the truncated payload. Celery puts the name after the
/// arguments.
pub(super) fn needs_whole_payload(job: &JobView) -> bool {
    super::peek::is_truncated(job)
        && job_kind(job).is_none()
        && decode_celery_envelope(&job.payload).is_some()
}

/// Extracts the task name from a Celery or Django payload.
///
/// The payload may be truncated, so it cannot be parsed as JSON. A text search is safe: Django's
/// payload starts with the task name, and in Celery's any user data before it is base64-encoded.
fn task_name(payload: &[u8]) -> Option<String> {
    let envelope = decode_celery_envelope(payload);
    let rest = match &envelope {
        Some(envelope) => envelope.split_once("\"task\":")?.1.as_bytes(),
        None => payload.strip_prefix(DJANGO_PAYLOAD_PREFIX)?,
    };
    String::deserialize(&mut serde_json::Deserializer::from_slice(rest)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_celery_follow_up_is_sent_by_its_parent_unless_it_is_a_retry() {
        let sender = |headers: &str| {
            let envelope = format!(r#"{{"body": "W10=", "headers": {{"id": "b", {headers}}}}}"#);
            let task = CeleryTask::parse(BASE64_STANDARD.encode(envelope).as_bytes()).unwrap();
            task.follow_up().map(|follow_up| follow_up.sender)
        };
        assert_eq!(sender(r#""parent_id": "a", "retries": 0"#), Some(TaskKey::new("a")));
        assert_eq!(sender(r#""parent_id": "a", "retries": 1"#), Some(TaskKey::new("b")));
        assert_eq!(sender(r#""parent_id": null, "retries": 0"#), None);
        assert!(CeleryTask::parse(b"text").is_none());
    }

    #[test]
    fn celery_and_django_task_names_are_found_in_truncated_payloads() {
        let rest = "x".repeat(9_000);
        let celery =
            format!(r#"{{"body": "W10=", "headers": {{"task": "shop.pay", "a": "{rest}"}}}}"#);
        assert_eq!(
            task_name(&BASE64_STANDARD.encode(celery).as_bytes()[..4096]).as_deref(),
            Some("shop.pay")
        );
        assert_eq!(task_name(br#"{"task":"shop.mail","args":["cut"#).as_deref(), Some("shop.mail"));
        assert_eq!(task_name(br#"{"args":{"task":"inner"}}"#), None);
    }
}
