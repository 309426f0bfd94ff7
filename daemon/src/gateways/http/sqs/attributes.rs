//! Converts between SQS queue attributes and the settings of a queue.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use dsync_core::queue::{
    DEFAULT_LEASE_MS, LEASE_MIN_MS, PAYLOAD_MAX, Settings, SettingsChange, Stats,
};
use serde_json::{Value, json};

use super::error::{Error, Kind, Result};
use super::url;

pub(super) type Attributes = BTreeMap<String, String>;

/// The value ranges that SQS allows, in seconds.
pub(super) const VISIBILITY: RangeInclusive<u32> = 0..=43_200;
pub(super) const DELAY: RangeInclusive<u32> = 0..=900;
pub(super) const WAIT: RangeInclusive<u32> = 0..=20;
const RETENTION: RangeInclusive<u32> = 60..=1_209_600;
/// Maximum length of a redrive policy. It is JSON inside a string, so the limit on the values of a
/// request does not cover it.
const POLICY_BYTES_MAX: usize = 16 * 1024;

/// FIFO queue attributes. Clients may request them for a standard queue, but cannot set them.
const FIFO_ATTRIBUTES: [&str; 4] =
    ["ContentBasedDeduplication", "DeduplicationScope", "FifoQueue", "FifoThroughputLimit"];
/// Attributes that a dsync queue never has. Requesting them is not an error.
const NEVER_SET: [&str; 8] = [
    "CreatedTimestamp",
    "KmsDataKeyReusePeriodSeconds",
    "KmsMasterKeyId",
    "LastModifiedTimestamp",
    "Policy",
    "RedriveAllowPolicy",
    "RedrivePolicy",
    "SqsManagedSseEnabled",
];

/// Converts a visibility timeout in seconds into a lease in milliseconds.
pub(super) fn lease_ms(seconds: u32) -> u64 {
    (u64::from(seconds) * 1_000).max(LEASE_MIN_MS)
}

/// Returns the maximum message size for a queue whose configured limit is `bytes` (0 if unset).
pub(super) fn max_message_size(bytes: u32) -> usize {
    usize::try_from(bytes).ok().filter(|bytes| *bytes > 0).unwrap_or(PAYLOAD_MAX).min(PAYLOAD_MAX)
}

/// Converts SQS queue attributes into a change of the queue's settings.
pub(super) fn to_settings_change(attributes: &Attributes) -> Result<SettingsChange> {
    let mut change = SettingsChange::default();
    for (name, value) in attributes {
        let number = |range| parse_number_in_range(name, value, range);
        match name.as_str() {
            "VisibilityTimeout" => change.lease_ms = Some(Some(lease_ms(number(VISIBILITY)?))),
            "DelaySeconds" => change.sqs_delay_s = Some(number(DELAY)?),
            "ReceiveMessageWaitTimeSeconds" => change.sqs_wait_s = Some(number(WAIT)?),
            "MessageRetentionPeriod" => change.sqs_ttl_s = Some(number(RETENTION)?),
            "MaximumMessageSize" => change.sqs_message_bytes = Some(number(1_024..=1_048_576)?),
            "RedrivePolicy" => change.max_attempts = Some(parse_max_receive_count(value)?),
            name if !NEVER_SET.contains(&name) => return Err(unknown_attribute_error(name)),
            _ if value.is_empty() || value.eq_ignore_ascii_case("false") => {}
            // Refuse instead of ignoring it, because a caller that sets an access policy or
            // encryption key relies on it.
            name => {
                let text =
                    format!("dsync does not support the attribute {name}: see docs/clients/sqs.md");
                return Err(Kind::InvalidAttributeName.with_message(text));
            }
        }
    }
    Ok(change)
}

fn unknown_attribute_error(name: &str) -> Error {
    Kind::InvalidAttributeName.with_message(format!("Unknown Attribute {name}."))
}

fn parse_number_in_range(name: &str, value: &str, range: RangeInclusive<u32>) -> Result<u32> {
    value.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| {
        let (least, most) = range.into_inner();
        let text = format!("{name} is {value:?}: it must be {least} to {most}");
        Kind::InvalidAttributeValue.with_message(text)
    })
}

/// Parses the `maxReceiveCount` of a redrive policy, which defaults to 10. Returns `None` for an
/// empty string, which removes the policy.
fn parse_max_receive_count(policy: &str) -> Result<Option<u32>> {
    if policy.is_empty() {
        return Ok(None);
    }
    if policy.len() > POLICY_BYTES_MAX {
        let text = format!("RedrivePolicy is longer than {POLICY_BYTES_MAX} bytes");
        return Err(Kind::InvalidAttributeValue.with_message(text));
    }
    let Ok(Value::Object(fields)) = serde_json::from_str(policy) else {
        return Err(Kind::InvalidAttributeValue.with_message("RedrivePolicy is not a JSON object"));
    };
    let count = fields.get("maxReceiveCount").map_or_else(|| "10".to_owned(), Value::to_string);
    parse_number_in_range("maxReceiveCount", count.trim_matches('"'), 1..=1_000).map(Some)
}

/// Converts the settings of a queue into SQS attributes.
pub(super) fn from_settings(settings: &Settings) -> Attributes {
    let Settings { lease_ms, max_attempts, sqs, .. } = *settings;
    // SQS cannot express unlimited retention, so report its maximum instead.
    let retention = if sqs.ttl_s == 0 { *RETENTION.end() } else { sqs.ttl_s };
    let policy = max_attempts.filter(|count| *count > 0).map(|n| json!({ "maxReceiveCount": n }));
    let always = [
        ("VisibilityTimeout", (lease_ms.unwrap_or(DEFAULT_LEASE_MS) / 1_000).to_string()),
        ("DelaySeconds", sqs.delay_s.to_string()),
        ("ReceiveMessageWaitTimeSeconds", sqs.wait_s.to_string()),
        ("MessageRetentionPeriod", retention.to_string()),
        ("MaximumMessageSize", max_message_size(sqs.message_bytes).to_string()),
    ];
    let all = always.into_iter().chain(policy.map(|policy| ("RedrivePolicy", policy.to_string())));
    all.map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns the attributes of a queue that are named in `wanted`.
pub(super) fn get(stats: &Stats, settings: &Settings, wanted: &[String]) -> Result<Attributes> {
    let mut all = from_settings(settings);
    let counts = [("", stats.ready), ("NotVisible", stats.leased), ("Delayed", stats.delayed)];
    for (ending, count) in counts {
        all.insert(format!("ApproximateNumberOfMessages{ending}"), count.to_string());
    }
    all.insert("QueueArn".to_owned(), url::arn(&stats.queue));
    let is_known = |name: &str| {
        name == "All"
            || all.contains_key(name)
            || NEVER_SET.contains(&name)
            || FIFO_ATTRIBUTES.contains(&name)
    };
    if let Some(name) = wanted.iter().find(|name| !is_known(name)) {
        return Err(unknown_attribute_error(name));
    }
    all.retain(|name, _| wanted.iter().any(|one| one == name || one == "All"));
    Ok(all)
}
