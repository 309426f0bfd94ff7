//! Removes application data from a bundle: the errors, ids and groups of jobs, cache keys, and the
//! reasons that users give. Any of them may quote a payload, or identify a customer.

use dsync_core::logs::{MASKED, NodeEvent};
use dsync_core::protocol::name::Name;
use dsync_core::work::{Holder, Obstacle};
use dsync_doctor::Observations;
use serde_json::Value;

/// The texts after which a warning, a finding or an admin action continues with a cache key or a pattern.
const BEFORE_CACHE_KEY: [&str; 4] =
    [" key=", "cache clear-fence ", "admin action: clear ", " these keys begin with "];

/// Redacts what the doctor has observed, before it writes its findings.
pub(super) fn observations(seen: &mut Observations) {
    seen.usage.prefixes.clear();
    seen.usage.keys.clear();
    for redis in seen.nodes.iter_mut().filter_map(|node| node.redis.as_mut()) {
        redis.foreign_prefixes.clear();
    }
    for survey in seen.work.queues.iter_mut().flatten() {
        survey.warnings.iter_mut().chain(&mut survey.notes).for_each(|(_, found)| obstacle(found));
    }
}

fn obstacle(found: &mut Obstacle) {
    match found {
        Obstacle::JobsDie { error, .. } => *error = error.as_deref().map(error_class),
        Obstacle::JobsFail { error, .. } | Obstacle::WorkerFails { error, .. } => {
            *error = error_class(error);
        }
        Obstacle::JobReturns { id, error, .. } => {
            MASKED.clone_into(id);
            *error = error.as_deref().map(error_class);
        }
        Obstacle::Paused { reason: text, .. }
        | Obstacle::Duplicates { id: text, .. }
        | Obstacle::DeadDuplicates { id: text, .. }
        | Obstacle::NotDue { id: text, .. } => MASKED.clone_into(text),
        Obstacle::Group { group, holders, .. } => {
            if let Ok(masked) = Name::parse("group", MASKED) {
                *group = masked;
            }
            holders.iter_mut().for_each(job_id);
        }
        Obstacle::Busy { holders, .. } | Obstacle::InFlightLimit { holders, .. } => {
            holders.iter_mut().for_each(job_id);
        }
        Obstacle::SilentConsumer { holder, .. } | Obstacle::LongJob { holder, .. } => {
            job_id(holder);
        }
        Obstacle::NoConsumer { .. }
        | Obstacle::RateLimit { .. }
        | Obstacle::Full { .. }
        | Obstacle::LeasesRunOut { .. }
        | Obstacle::SchedulePaused { .. }
        | Obstacle::ScheduleOverdue { .. }
        | Obstacle::ScheduleAhead { .. }
        | Obstacle::LockHeld { .. }
        | Obstacle::LockSkipped { .. }
        | Obstacle::NoProgress { .. }
        | Obstacle::PassedOver { .. } => {}
    }
}

fn job_id(holder: &mut Holder) {
    MASKED.clone_into(&mut holder.id);
}

/// Returns the class of an error, and the exit code that `queue work` puts before it. Only the usual
/// suffixes make a class, because any other word may be from the payload.
fn error_class(error: &str) -> String {
    let is_exit_code =
        |part: &&str| part.strip_prefix("exit code ").is_some_and(|it| it.parse::<u8>().is_ok());
    let is_class = |part: &&str| {
        part.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c))
            && ["Error", "Exception"].iter().any(|suffix| part.ends_with(suffix))
    };
    let mut parts = error.split(": ").peekable();
    let kept = [parts.next_if(is_exit_code), parts.next_if(is_class)];
    let rest = parts.any(|part| !part.is_empty()).then_some(MASKED);
    kept.into_iter().chain([rest]).flatten().collect::<Vec<_>>().join(": ")
}

/// Redacts a log line or an event.
pub(super) fn log_line(mut line: Value) -> Value {
    let is_forced = line.get("event").is_some_and(|it| it == NodeEvent::LockForced.as_str());
    for (name, value) in line.get_mut("fields").and_then(Value::as_object_mut).into_iter().flatten()
    {
        if name == "key" || is_forced && name == "reason" {
            *value = MASKED.into();
        }
    }
    document(line)
}

/// Redacts the reasons of pauses, and the cache keys and reasons in the warnings that a document
/// quotes.
pub(super) fn document(value: Value) -> Value {
    match value {
        Value::String(mut text) => {
            let is_forced = text.contains(NodeEvent::LockForced.as_str());
            for before in BEFORE_CACHE_KEY.into_iter().chain(is_forced.then_some(" reason=")) {
                if let Some(at) = text.find(before) {
                    text.replace_range(at + before.len().., MASKED);
                }
            }
            Value::String(text)
        }
        Value::Array(items) => items.into_iter().map(document).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(name, value)| {
                let is_reason = name == "paused" && value.is_string();
                (name, if is_reason { MASKED.into() } else { document(value) })
            });
            Value::Object(fields.collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_class_of_an_error_is_kept() {
        assert_eq!(error_class("app.CardError: ann"), "app.CardError: ****");
        assert_eq!(error_class("exit code 1: ann: KeyError"), "exit code 1: ****");
        let classless = ["Ann: declined", "ann had an Error: x", "ANN"];
        assert_eq!(classless.map(error_class), [MASKED; 3]);
    }

    #[test]
    fn cache_keys_and_groups_are_removed() {
        let line = |key| json!({"message": format!("lost key={key}"), "fields": {"key": key}});
        assert_eq!(log_line(line("user ann")), line(MASKED));
        let group = |name: &str| Obstacle::Group {
            group: Name::parse("group", name).unwrap(),
            limit: 1,
            waiting: 1,
            holders: vec![Holder { id: name.into(), consumer: None, leased_for_ms: 0, left_ms: 0 }],
        };
        let mut found = group("ann");
        obstacle(&mut found);
        assert_eq!(found, group(MASKED));
    }
}
