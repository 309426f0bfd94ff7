//! Formats a JSON document as YAML, in block style. Texts that could be read as another type are
//! quoted.
//!
//! `serde_norway` cannot do this. It leaves `no`, `1_000`, `12:30` and dates unquoted, which YAML
//! 1.1 readers take for other types, and does not escape characters that reorder text on a screen.

use dsync_ops::human::printable_json;
use serde_json::Value;

/// Formats a JSON object as YAML.
pub(super) fn format_yaml(value: &Value) -> String {
    block_lines(value).join("\n") + "\n"
}

/// Returns the lines of an object or a list. Other values, and empty ones, have none.
fn block_lines(value: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, field) in value.as_object().into_iter().flatten() {
        let key = format_string(key);
        let nested = block_lines(field);
        if nested.is_empty() {
            lines.push(format!("{key}: {}", format_scalar(field)));
        } else {
            let indent = if field.is_object() { "  " } else { "" };
            lines.push(format!("{key}:"));
            lines.extend(nested.iter().map(|line| format!("{indent}{line}")));
        }
    }
    for item in value.as_array().into_iter().flatten() {
        // Lists in lists do not occur in dsync's documents. JSON is valid YAML.
        let mut nested = if item.is_object() { block_lines(item) } else { Vec::new() }.into_iter();
        lines.push(format!("- {}", nested.next().unwrap_or_else(|| format_scalar(item))));
        lines.extend(nested.map(|line| format!("  {line}")));
    }
    lines
}

fn format_scalar(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), format_string)
}

/// Formats a string, without quotes if that is safe: it starts with a letter, and contains nothing
/// that has a meaning in YAML.
fn format_string(text: &str) -> String {
    let first = text.chars().next().is_some_and(|c| c.is_ascii_alphabetic());
    let safe = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/' | '@');
    let word = matches!(
        text.to_ascii_lowercase().as_str(),
        "true" | "false" | "yes" | "no" | "on" | "off" | "null" | "y" | "n"
    );
    let plain = first && text.chars().all(safe) && !word;
    if plain { text.to_owned() } else { quote_string(text) }
}

/// Quotes a string as JSON, and also escapes the characters that YAML forbids or treats as line
/// breaks.
fn quote_string(text: &str) -> String {
    let json = Value::from(text).to_string();
    printable_json(&json).replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// YAML parsers reject these characters, or treat them as line breaks.
    #[test]
    fn characters_that_yaml_forbids_are_escaped() {
        assert_eq!(
            format_yaml(&json!({"a": "x\u{7f}\u{85}\u{2028}é"})),
            "a: \"x\\u007f\\u0085\\u2028é\"\n"
        );
    }

    #[test]
    fn texts_that_yaml_1_1_reads_as_other_types_are_quoted() {
        for text in ["no", "On", "1_000", "12:30", "2026-01-31", "=", "<<"] {
            assert_eq!(format_yaml(&json!({"a": text})), format!("a: \"{text}\"\n"));
        }
    }

    #[test]
    fn texts_that_look_like_something_else_are_quoted() {
        let value = json!({
            "kind": "Lock", "token": "4711", "free": null, "no": "no", "items": [
                {"name": "deploy/prod", "holders": [{"owner": "ci@build7"}, {"owner": "a: b"}], "n": 1},
                "x", {}, [1, 2]
            ], "empty": [], "sub": {"a": true, "b": "multi\nline"}
        });
        insta::assert_snapshot!(format_yaml(&value), @r#"
        kind: Lock
        token: "4711"
        free: null
        "no": "no"
        items:
        - name: deploy/prod
          holders:
          - owner: ci@build7
          - owner: "a: b"
          "n": 1
        - x
        - {}
        - [1,2]
        empty: []
        sub:
          a: true
          b: "multi\nline"
        "#);
    }
}
