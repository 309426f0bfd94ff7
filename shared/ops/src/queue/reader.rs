//! Reads a job that is written as a JSON object: a line of a file, or an element of a batch. Pure.

use std::time::Duration;

use clap::ValueEnum;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{History, IfExists, JobId, PushItem, Standing, Submission};
use serde_json::Value;

use super::job::{Due, IfExistsArg, Properties, checked};
use crate::parameters::{Base64, Given, Parameter, RawObject, Shape, Verbatim, word_parameters};
use crate::{Error, Parameters, Result, human};

/// One job of a batch
#[derive(Debug, Parameters)]
struct JobObject {
    /// The payload: a string is its text, and any other JSON value is taken as it is written
    payload: Option<Verbatim>,
    /// The payload, in base64
    payload_base64: Option<Base64>,
    /// Id of the job, at most 128 bytes without spaces; pushing it again adds no second job [default: a random id]
    id: Option<JobId>,
    #[param(flatten)]
    due: Due,
    #[param(flatten)]
    properties: Properties,
    /// Maximum delay before a retry [default: 1h, or the backoff if that is longer]
    backoff_max: Option<Duration>,
    /// Headers for the consumer
    headers: Vec<(String, String)>,
    /// What happens if the id is taken [default: keep]
    if_exists: Option<IfExistsArg>,
    /// For an exported job: its last consumer
    consumer: Option<Name>,
    /// For an exported job: the number of deliveries so far
    attempts: Option<u32>,
    /// For an exported job: why its latest deliveries failed
    errors: Vec<String>,
    /// For an exported dead letter: why it became a dead letter
    cause: Option<String>,
    /// For an exported job: its time to live after a redrive, if ttl is only the remaining time
    redrive_ttl: Option<Duration>,
    /// For an exported job: its state within its group
    standing: Option<StandingArg>,
}

/// The state of a job within its group.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum StandingArg {
    /// The job joins its group when it becomes due
    Outside,
    /// The job has joined its group
    Joined,
    /// The job was delivered under a group limit, so it precedes jobs that were not
    Begun,
}

word_parameters!(StandingArg);

/// A job of a batch, as it is written.
#[derive(Debug)]
pub(super) struct JobText(pub(super) String);

impl Parameter for JobText {
    const SHAPE: Shape = Shape::Objects;
    const IS_VERBATIM: bool = true;

    fn schema() -> Value {
        crate::parameters::Object::<JobObject>::schema()
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        String::parse(name, value).map(Self)
    }
}

/// Reads a job. What it omits is taken from `template`, and a missing id is made of `id_bits`.
///
/// All rules are checked, so that one job cannot make a node refuse a whole batch.
pub fn read_job(json: &str, template: &Submission, id_bits: u128) -> Result<PushItem> {
    if !json.trim_start().starts_with('{') {
        return Err(Error::usage("the job is not a JSON object"));
    }
    let fields: RawObject<'_> = serde_json::from_str(json).map_err(|error| in_words(&error))?;
    // An empty object is given too, and removes the headers of the template.
    let has_headers = fields.has("headers");
    let given = Given::of_raw_object(JobObject::specs(), fields)?;
    JobObject::read(&given)?.job(template.clone(), has_headers, id_bits)
}

impl JobObject {
    fn job(self, mut new: Submission, has_headers: bool, id_bits: u128) -> Result<PushItem> {
        new.job.payload = match (self.payload, self.payload_base64) {
            // A table with both columns has `null` in one of them.
            (None | Some(Verbatim::Null), Some(Base64(bytes))) => bytes,
            (Some(payload), None) => payload.into_bytes(),
            (None, None) => {
                return Err(Error::usage("the job has neither payload nor payload_base64"));
            }
            (Some(_), Some(_)) => {
                return Err(Error::usage("the job has both payload and payload_base64"));
            }
        };
        self.due.apply(&mut new)?;
        self.properties.apply(&mut new);
        if let Some(max) = self.backoff_max {
            (new.job.backoff.max_ms, new.options.default_backoff) = (human::millis(max), false);
        }
        if has_headers {
            new.job.headers = self.headers;
        }
        new.options.if_exists = match (&self.id, self.if_exists) {
            // A job without an id can meet only its own repetition.
            (None, _) => IfExists::Keep,
            (Some(_), given) => given.map_or(new.options.if_exists, Into::into),
        };
        new.job.id = self.id.unwrap_or_else(|| JobId::random(id_bits));
        let Self { consumer, attempts, errors, cause, .. } = self;
        let history = History { consumer, attempts: attempts.unwrap_or(0), errors, cause };
        new.options.history = (history != History::default()).then(|| Box::new(history));
        let standing = self.standing.map(|standing| match standing {
            StandingArg::Outside => Standing::Outside,
            StandingArg::Joined => Standing::Joined,
            StandingArg::Begun => Standing::Begun,
        });
        let redrive_ttl_ms = self.redrive_ttl.map_or(0, human::millis);
        checked(PushItem { redrive_ttl_ms, standing, ..new.into() })
    }
}

/// Removes serde's "at line 1 column 7", which would be mistaken for a line of the file.
fn in_words(error: &serde_json::Error) -> Error {
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or_default();
    Error::usage(format!("cannot parse the job: {text} (column {})", error.column()))
}

#[cfg(test)]
mod tests {
    use dsync_core::queue::{Backoff, PAYLOAD_MAX};

    use super::*;
    use crate::queue::JobFlags;

    fn read(line: &str) -> Result<Submission> {
        let query = "priority=3&header.from=flags";
        let flags =
            JobFlags::read(&Given::of_request(JobFlags::specs(), String::new(), query, b"")?)?;
        let mut template = flags.template()?;
        (template.options.at_ms, template.options.if_exists) = (Some(7), IfExists::Replace);
        Ok(read_job(line, &template, 0xff)?.submission)
    }

    #[test]
    fn a_payload_is_taken_as_it_is_written() {
        for raw in
            [r#"{"z": 1,  "a":[1.10, 1e999]}"#, "123456789012345678901234567890", "null", "[]"]
        {
            let new = read(&format!(r#"{{"payload": {raw} }}"#)).unwrap();
            assert_eq!(new.job.payload, raw.as_bytes());
        }
        assert_eq!(read(r#"{"payload":"h\u00e9\n"}"#).unwrap().job.payload, "hé\n".as_bytes());
        assert_eq!(
            read(r#"{"payload":null,"payload_base64":"AP8="}"#).unwrap().job.payload,
            [0, 255]
        );
    }

    #[test]
    fn what_a_job_omits_comes_from_the_template() {
        let Submission { job, options } = read(r#"{"payload":"a","priority":null}"#).unwrap();
        assert_eq!((job.id, job.priority, job.headers.len()), (JobId::random(0xff), 3, 1));
        assert_eq!(
            (options.at_ms, options.if_exists, options.history),
            (Some(7), IfExists::Keep, None)
        );
        assert!(options.default_attempts && options.default_backoff);
    }

    #[test]
    fn every_field_is_read() {
        let Submission { job, options } = read(
            r#"{"payload":"a","id":17,"priority":5.0,"delay":"5m","max_attempts":0,"backoff_ms":5.0,
                "backoff_max_ms":9,"ttl":"400d","headers":{},"group":7,"time_limit_ms":8,"retention":"1s",
                "if_exists":"again","consumer":"w","attempts":2,"errors":["e"],"cause":"rejected"}"#,
        )
        .unwrap();
        assert_eq!((job.id.as_str(), job.priority, job.delay_ms), ("17", 5, 300_000));
        assert_eq!((job.max_attempts, job.ttl_ms, job.headers.len()), (0, 400 * 86_400_000, 0));
        assert_eq!(job.backoff, Backoff { base_ms: 5, max_ms: 9 });
        assert!(!options.default_attempts && !options.default_backoff);
        assert_eq!(
            (options.at_ms, options.timeout_ms, options.retention_ms),
            (None, 8, Some(1_000))
        );
        assert_eq!((options.group.unwrap().as_str(), options.if_exists), ("7", IfExists::Again));
        let history = options.history.unwrap();
        assert_eq!(
            (history.attempts, history.errors.len(), history.cause.unwrap()),
            (2, 1, "rejected".into())
        );
        for at in
            [r#""at":"2026-11-25T18:30:00.5Z""#, r#""at":1795631400.5"#, r#""at_ms":1795631400500"#]
        {
            let new = read(&format!(r#"{{"payload":"a",{at}}}"#)).unwrap();
            assert_eq!(new.options.at_ms, Some(1_795_631_400_500), "{at}");
        }
    }

    #[test]
    fn what_is_wrong_is_named() {
        let large = format!(r#"{{"payload":"{}"}}"#, "x".repeat(PAYLOAD_MAX + 1));
        for (line, words) in [
            ("nonsense", "not a JSON object"),
            ("[]", "not a JSON object"),
            ("{", "column 1"),
            ("{}", "neither payload nor"),
            (r#"{"payload":"a"} trailing"#, "trailing"),
            (r#"{"payload":"a","payload":"b"}"#, "given twice"),
            (r#"{"payload":"\ud800"}"#, "payload"),
            (r#"{"payload":"a","payload_base64":"YQ=="}"#, "both"),
            (r#"{"payload_base64":"?"}"#, "not base64"),
            (r#"{"payload":"a","prioriti":1}"#, "prioriti"),
            (r#"{"payload":"a","field":1}"#, "field"),
            (r#"{"payload":"a","priority":10}"#, "priority: 10"),
            (r#"{"payload":"a","priority":1.5}"#, "priority: 1.5"),
            (r#"{"payload":"a","delay_ms":-5}"#, "delay_ms"),
            (r#"{"payload":"a","delay_ms":99999999999999}"#, "ten years"),
            (r#"{"payload":"a","delay":"1s","at":0}"#, "use one"),
            (r#"{"payload":"a","at":1795631400500}"#, "ten years"),
            (r#"{"payload":"a","id":"a b"}"#, "space"),
            (r#"{"payload":"a","headers":{"":"x"}}"#, "header name"),
            (r#"{"payload":"a","headers":{"n":1}}"#, "headers"),
            (large.as_str(), "524288"),
        ] {
            let said = read(line).unwrap_err().into_fault().message;
            assert!(said.contains(words), "{words}: {said}");
        }
    }
}
