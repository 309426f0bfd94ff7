//! Masks the secrets in documents. `dsync_core::logs` decides what is a secret.

use dsync_core::logs::{MASKED, is_secret, mask};
use serde_json::Value;

/// Masks every secret in a document, both in fields with secret names and inside strings.
pub(super) fn mask_secrets(value: Value) -> Value {
    match value {
        Value::String(text) => Value::String(mask(&text)),
        Value::Array(items) => items.into_iter().map(mask_secrets).collect(),
        Value::Object(fields) => {
            // A setting has its secret name in the `key` field, as in `{"key": "REDIS_PASSWORD",
            // "value": …}`.
            let of_secret = fields.get("key").and_then(Value::as_str).is_some_and(is_secret);
            let fields = fields.into_iter().map(|(name, value)| {
                let secret = is_secret(&name) || (of_secret && name == "value");
                let value = if secret { mask_secret_value(value) } else { mask_secrets(value) };
                (name, value)
            });
            Value::Object(fields.collect())
        }
        other => other,
    }
}

/// Masks a secret value. Null and empty values are kept, to show that the secret is not set.
fn mask_secret_value(value: Value) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::String(text) if text.is_empty() => Value::String(text),
        _ => MASKED.into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_masked_and_other_fields_are_kept() {
        let document = json!({
            "node": "node-queue-1", "queue": "password-mails", "term": "3", "peers": [1, null],
            "settings": [
                {"key": "REDIS_PASSWORD", "value": "hunter2", "source": "a.env:3"},
                {"key": "REDIS_HOST", "value": "db", "source": "a.env:2"},
            ],
            "fields": {"token": "hunter2", "secret": "", "credentials": null, "lock": "deploy/prod"},
            "warnings": ["cannot reach redis://u:hunter2@db"],
        });
        let expected = json!({
            "node": "node-queue-1", "queue": "password-mails", "term": "3", "peers": [1, null],
            "settings": [
                {"key": "REDIS_PASSWORD", "value": "****", "source": "a.env:3"},
                {"key": "REDIS_HOST", "value": "db", "source": "a.env:2"},
            ],
            "fields": {"token": "****", "secret": "", "credentials": null, "lock": "deploy/prod"},
            "warnings": ["cannot reach redis://****@db"],
        });
        assert_eq!(mask_secrets(document), expected);
    }
}
