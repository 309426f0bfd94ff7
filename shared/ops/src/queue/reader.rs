//! Parses a job from a JSON object, which is a line of a file or an element of a batch.

use std::time::Duration;

use clap::ValueEnum;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{History, IfExists, JobId, NewJob, Standing};
use serde_json::Value;

use super::job::{Due, IfExistsArg, Properties, validate_job};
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
    /// For an exported job of a schedule: the time until the next run, which ends its default attempts
    retry_for: Option<Duration>,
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

/// The unparsed JSON text of one job in a batch.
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

/// Parses a job. Omitted fields are taken from `template`, and a missing id is generated from
/// `id_bits`.
///
/// The job is fully validated here, so that one invalid job cannot make a node refuse a whole
/// batch.
pub fn read_job(json: &str, template: &NewJob, id_bits: u128) -> Result<NewJob> {
    if !json.trim_start().starts_with('{') {
        return Err(Error::usage("the job is not a JSON object"));
    }
    let fields: RawObject<'_> =
        serde_json::from_str(json).map_err(|error| json_syntax_error(&error))?;
    // An empty `headers` object counts as given, and removes the headers of the template.
    let has_headers = fields.has("headers");
    let given = Given::from_raw_object(JobObject::specs(), fields)?;
    JobObject::read(&given)?.into_job(template.clone(), has_headers, id_bits)
}

impl JobObject {
    fn into_job(self, mut new: NewJob, has_headers: bool, id_bits: u128) -> Result<NewJob> {
        new.payload = match (self.payload, self.payload_base64) {
            // A row exported from a table with both payload columns has `null` in one of them.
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
            (new.backoff.max_ms, new.default_backoff) = (human::millis(max), false);
        }
        if has_headers {
            new.headers = self.headers;
        }
        new.if_exists = match (&self.id, self.if_exists) {
            // A generated id can only collide with a retry of this push, which must keep the
            // existing job.
            (None, _) => IfExists::Keep,
            (Some(_), given) => given.map_or(new.if_exists, Into::into),
        };
        new.id = self.id.unwrap_or_else(|| JobId::random(id_bits));
        let Self { consumer, attempts, errors, cause, .. } = self;
        let history = History { consumer, attempts: attempts.unwrap_or(0), errors, cause };
        new.history = (history != History::default()).then(|| Box::new(history));
        let standing = self.standing.map(|standing| match standing {
            StandingArg::Outside => Standing::Outside,
            StandingArg::Joined => Standing::Joined,
            StandingArg::Begun => Standing::Begun,
        });
        let redrive_ttl_ms = self.redrive_ttl.map_or(0, human::millis);
        let retry_for_ms = self.retry_for.map_or(0, human::millis);
        validate_job(NewJob { redrive_ttl_ms, standing, retry_for_ms, ..new })
    }
}

/// Converts a JSON syntax error, and removes serde's "at line 1 column 7", which would be mistaken
/// for a line number in the file.
fn json_syntax_error(error: &serde_json::Error) -> Error {
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or_default();
    Error::usage(format!("cannot parse the job: {text} (column {})", error.column()))
}

#[cfg(test)]
mod tests {
    use dsync_core::queue::{Backoff, PAYLOAD_MAX};

    use super::*;
    use crate::queue::JobFlags;

    fn parse_with_template(line: &str) -> Result<NewJob> {
        let query = "priority=3&header.from=flags";
        let flags =
            JobFlags::read(&Given::from_request(JobFlags::specs(), String::new(), query, b"")?)?;
        let mut template = flags.template()?;
        (template.at_ms, template.if_exists) = (Some(7), IfExists::Replace);
        read_job(line, &template, 0xff)
    }

    #[test]
    fn json_payloads_are_kept_verbatim() {
        for raw in
            [r#"{"z": 1,  "a":[1.10, 1e999]}"#, "123456789012345678901234567890", "null", "[]"]
        {
            let new = parse_with_template(&format!(r#"{{"payload": {raw} }}"#)).unwrap();
            assert_eq!(new.payload, raw.as_bytes());
        }
        assert_eq!(
            parse_with_template(r#"{"payload":"h\u00e9\n"}"#).unwrap().payload,
            "hé\n".as_bytes()
        );
        assert_eq!(
            parse_with_template(r#"{"payload":null,"payload_base64":"AP8="}"#).unwrap().payload,
            [0, 255]
        );
    }

    #[test]
    fn omitted_job_fields_come_from_the_template() {
        let job = parse_with_template(r#"{"payload":"a","priority":null}"#).unwrap();
        assert_eq!((job.id, job.priority, job.headers.len()), (JobId::random(0xff), 3, 1));
        assert_eq!((job.at_ms, job.if_exists, job.history), (Some(7), IfExists::Keep, None));
        assert!(job.default_attempts && job.default_backoff);
    }

    #[test]
    fn job_fields_are_parsed_from_json() {
        let job = parse_with_template(
            r#"{"payload":"a","id":17,"priority":5.0,"delay":"5m","max_attempts":0,"backoff_ms":5.0,
                "backoff_max_ms":9,"ttl":"400d","headers":{},"group":7,"time_limit_ms":8,"retention":"1s",
                "if_exists":"again","consumer":"w","attempts":2,"errors":["e"],"cause":"rejected"}"#,
        )
        .unwrap();
        assert_eq!((job.id.as_str(), job.priority, job.delay_ms), ("17", 5, 300_000));
        assert_eq!((job.max_attempts, job.ttl_ms, job.headers.len()), (0, 400 * 86_400_000, 0));
        assert_eq!(job.backoff, Backoff { base_ms: 5, max_ms: 9 });
        assert!(!job.default_attempts && !job.default_backoff);
        assert_eq!((job.at_ms, job.timeout_ms, job.retention_ms), (None, 8, Some(1_000)));
        assert_eq!((job.group.unwrap().as_str(), job.if_exists), ("7", IfExists::Again));
        let history = job.history.unwrap();
        assert_eq!(
            (history.attempts, history.errors.len(), history.cause.unwrap()),
            (2, 1, "rejected".into())
        );
        for at in
            [r#""at":"2026-11-25T18:30:00.5Z""#, r#""at":1795631400.5"#, r#""at_ms":1795631400500"#]
        {
            let new = parse_with_template(&format!(r#"{{"payload":"a",{at}}}"#)).unwrap();
            assert_eq!(new.at_ms, Some(1_795_631_400_500), "{at}");
        }
    }

    #[test]
    fn invalid_jobs_produce_descriptive_errors() {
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
            let said = parse_with_template(line).unwrap_err().into_fault().message;
            assert!(said.contains(words), "{words}: {said}");
        }
    }
}
