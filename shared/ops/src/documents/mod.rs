//! JSON documents as values.

pub mod ids;
pub(crate) mod obstacles;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

/// Version of every document.
pub const API_VERSION: &str = "dsync/v1";

/// A document before it is text.
#[derive(Debug, Clone)]
pub struct Document {
    /// What it is.
    pub kind: &'static str,
    /// Of a list: what each item is.
    pub item_kind: Option<&'static str>,
    /// The fields, without version and kind.
    pub fields: Value,
}

impl Document {
    /// A document with these fields.
    pub const fn new(kind: &'static str, fields: Value) -> Self {
        Self { kind, item_kind: None, fields }
    }

    /// A list of documents of one kind.
    pub fn list(
        kind: &'static str,
        item_kind: &'static str,
        items: impl IntoIterator<Item = Value>,
    ) -> Self {
        let fields = json!({ "items": Value::from_iter(items) });
        Self { kind, item_kind: Some(item_kind), fields }
    }

    /// Adds fields.
    #[must_use]
    pub fn and(mut self, more: Value) -> Self {
        self.fields = joined(self.fields, more);
        self
    }

    /// The elements of a field that is a list.
    pub fn each(&self, field: &str) -> &[Value] {
        self.fields.get(field).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
    }

    /// The items of a list; any other document is the only one.
    pub fn records(&self) -> &[Value] {
        match self.item_kind {
            Some(_) => self.each("items"),
            None => std::slice::from_ref(&self.fields),
        }
    }

    /// All of it.
    pub fn whole(&self) -> Value {
        with_version_and_kind(self.kind, self.fields.clone())
    }

    /// Like [`Self::whole`], but consumes the document to avoid cloning its fields.
    pub fn into_json(self) -> Value {
        with_version_and_kind(self.kind, self.fields)
    }

    /// A document for each record.
    pub fn lines(&self) -> Vec<Value> {
        let kind = self.item_kind.unwrap_or(self.kind);
        self.records().iter().map(|fields| with_version_and_kind(kind, fields.clone())).collect()
    }
}

fn with_version_and_kind(kind: &str, fields: Value) -> Value {
    joined(json!({"apiVersion": API_VERSION, "kind": kind}), fields)
}

/// An object with the fields of another one after its own.
pub fn joined(mut object: Value, more: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut object, more) {
        fields.extend(more);
    }
    object
}

/// A rate with one digit after the point.
pub(crate) fn tenths(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

/// Bytes as text, else in base64. Those that are `cut` may end within a character.
pub fn text_or_base64(bytes: &[u8], cut: bool) -> Result<&str, String> {
    let whole = match std::str::from_utf8(bytes) {
        Err(error) if cut && error.error_len().is_none() => error.valid_up_to(),
        _ => bytes.len(),
    };
    let text = bytes.get(..whole).and_then(|whole| std::str::from_utf8(whole).ok());
    text.ok_or_else(|| BASE64_STANDARD.encode(bytes))
}
