//! The kind of a job, by which dead jobs are grouped: its header `kind`, or the name of its task in Celery or Django.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dsync_core::queue::{JobView, PEEK_BYTES};
use dsync_core::text::abridged;
use serde::Deserialize as _;

const KIND_HEADER: &str = "kind";
const KIND_MAX: usize = 200;
/// The payload of every Django task begins with these bytes.
pub(super) const DJANGO_PAYLOAD_PREFIX: &[u8] = b"{\"task\":";

/// The beginning of the payload, if that is a JSON object in base64, as Celery sends its messages by SQS.
pub(super) fn decoded(payload: &[u8]) -> Option<String> {
    let beginning = payload.get(..PEEK_BYTES).unwrap_or(payload);
    let bytes = BASE64_STANDARD.decode(beginning).ok().filter(|it| it.starts_with(b"{\""))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) fn of(job: &JobView) -> Option<String> {
    let stated = job.headers.iter().find(|(name, _)| name == KIND_HEADER);
    let kind = stated.map(|(_, kind)| kind.clone()).or_else(|| task(&job.payload))?;
    Some(abridged(&kind, KIND_MAX))
}

/// Only the beginning of a payload is at hand, which is no whole document. Django's begins with its task. In Celery's,
/// nothing of the user's comes before it but in base64.
fn task(payload: &[u8]) -> Option<String> {
    let envelope = decoded(payload);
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
    fn tasks_of_celery_and_django_are_named_also_in_a_cut_payload() {
        let rest = "x".repeat(9_000);
        let celery =
            format!(r#"{{"body": "W10=", "headers": {{"task": "shop.pay", "a": "{rest}"}}}}"#);
        assert_eq!(task(BASE64_STANDARD.encode(celery).as_bytes()).as_deref(), Some("shop.pay"));
        assert_eq!(task(br#"{"task":"shop.mail","args":["cut"#).as_deref(), Some("shop.mail"));
        assert_eq!(task(br#"{"args":{"task":"inner"}}"#), None);
    }
}
