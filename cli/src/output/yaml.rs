//! Formats a JSON document as YAML, in block style. Texts that could be read as another type are
//! quoted.

use dsync_ops::human::printable_json;
use serde_json::{Map, Value};

/// Formats a JSON object as YAML.
pub(super) fn format_yaml(value: &Value) -> String {
    let mut out = String::new();
    if let Value::Object(map) = value {
        write_object(&mut out, map, 0, false);
    }
    out
}

/// Writes an object with this indentation; `inline` if the first key follows a dash on the same
/// line.
fn write_object(out: &mut String, map: &Map<String, Value>, indent: usize, inline: bool) {
    for (at, (key, value)) in map.iter().enumerate() {
        if at > 0 || !inline {
            write_indent(out, indent);
        }
        out.push_str(&format_string(key));
        out.push(':');
        write_field_value(out, value, indent);
    }
}

/// Writes the value after `key:`.
fn write_field_value(out: &mut String, value: &Value, indent: usize) {
    match value {
        Value::Object(map) if !map.is_empty() => {
            out.push('\n');
            write_object(out, map, indent + 2, false);
        }
        Value::Array(items) if !items.is_empty() => {
            out.push('\n');
            write_array(out, items, indent);
        }
        Value::Null
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_)
        | Value::Array(_)
        | Value::Object(_) => {
            out.push(' ');
            out.push_str(&format_scalar(value));
            out.push('\n');
        }
    }
}

/// Writes items, each with a dash.
fn write_array(out: &mut String, items: &[Value], indent: usize) {
    for item in items {
        write_indent(out, indent);
        out.push_str("- ");
        if let Some(map) = item.as_object().filter(|map| !map.is_empty()) {
            write_object(out, map, indent + 2, true);
        } else {
            // Lists in lists do not occur in dsync's documents. JSON is valid YAML.
            out.push_str(&format_scalar(item));
            out.push('\n');
        }
    }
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

fn write_indent(out: &mut String, indent: usize) {
    out.extend(std::iter::repeat_n(' ', indent));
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
