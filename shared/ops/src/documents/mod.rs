//! The in-memory representation of JSON documents.

pub mod ids;
pub(crate) mod obstacles;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// The `apiVersion` of every document.
pub const API_VERSION: &str = "dsync/v1";

/// A JSON document that is not yet serialized.
#[derive(Debug, Clone)]
pub struct Document {
    /// The `kind` of the document.
    pub kind: &'static str,
    /// For a list, the `kind` of its items.
    pub item_kind: Option<&'static str>,
    /// The fields of the document, without `apiVersion` and `kind`.
    pub fields: Value,
}

impl Document {
    /// Creates a document with these fields.
    pub const fn new(kind: &'static str, fields: Value) -> Self {
        Self { kind, item_kind: None, fields }
    }

    /// Creates a list whose items all have the kind `item_kind`.
    pub fn list(
        kind: &'static str,
        item_kind: &'static str,
        items: impl IntoIterator<Item = Value>,
    ) -> Self {
        let fields = json!({ "items": Value::from_iter(items) });
        Self { kind, item_kind: Some(item_kind), fields }
    }

    /// Appends the fields of the object `more` to the document.
    #[must_use]
    pub fn with_fields(mut self, more: Value) -> Self {
        self.fields = merge_objects(self.fields, more);
        self
    }

    /// Returns the elements of an array field, or an empty slice if there is no such field.
    pub fn array_field(&self, field: &str) -> &[Value] {
        self.fields.get(field).and_then(Value::as_array).map_or_default(Vec::as_slice)
    }

    /// Returns the items of a list. For any other document, returns the document itself as the only
    /// record.
    pub fn records(&self) -> &[Value] {
        match self.item_kind {
            Some(_) => self.array_field("items"),
            None => std::slice::from_ref(&self.fields),
        }
    }

    /// Returns the complete JSON value, including `apiVersion` and `kind`.
    pub fn complete_json(&self) -> Value {
        with_version_and_kind(self.kind, self.fields.clone())
    }

    /// Like [`Self::complete_json`], but consumes the document to avoid cloning its fields.
    pub fn into_json(self) -> Value {
        with_version_and_kind(self.kind, self.fields)
    }

    /// Returns a complete JSON document for each record, as `-o jsonl` prints them.
    pub fn record_documents(&self) -> Vec<Value> {
        let kind = self.item_kind.unwrap_or(self.kind);
        self.records().iter().map(|fields| with_version_and_kind(kind, fields.clone())).collect()
    }
}

fn with_version_and_kind(kind: &str, fields: Value) -> Value {
    merge_objects(json!({"apiVersion": API_VERSION, "kind": kind}), fields)
}

/// Appends the fields of the JSON object `more` to `object`.
pub fn merge_objects(mut object: Value, more: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut object, more) {
        fields.extend(more);
    }
    object
}

/// Rounds a rate to one decimal place.
pub(crate) fn round_to_tenths(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

/// Returns the bytes as `Ok(text)` if they are UTF-8, and otherwise as `Err(base64)`. If `cut` is
/// set, the bytes were truncated, and an incomplete last character is dropped.
pub fn text_or_base64(bytes: &[u8], cut: bool) -> Result<&str, String> {
    let whole = match std::str::from_utf8(bytes) {
        Err(error) if cut && error.error_len().is_none() => error.valid_up_to(),
        _ => bytes.len(),
    };
    let text = bytes.get(..whole).and_then(|whole| std::str::from_utf8(whole).ok());
    text.ok_or_else(|| BASE64_STANDARD.encode(bytes))
}
