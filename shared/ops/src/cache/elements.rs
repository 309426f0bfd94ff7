//! The elements of a Redis collection in the answer of `cache inspect`.

use dsync_core::cache::collection::Kind;
use dsync_core::cache::elements::{Element, Excerpt};
use dsync_core::resp::number::format_double;
use schemars::JsonSchema;
use serde::Serialize;

use crate::documents::text_or_base64;
use crate::view::{Cell, Table};

/// An element of a Redis collection.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct CacheElement {
    /// The position in a list or a sorted set, from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    /// The field of a hash, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    /// The field in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    field_base64: Option<String>,
    /// The value of the field, the member of a set, or the item of a list, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The score in a sorted set. It is a string, because it may be `inf` or `-inf`.
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<String>,
    /// Whether only the first 4096 bytes of the field or the value are given.
    truncated: bool,
}

/// Returns the excerpt either as text or in base64.
fn encode(excerpt: &Excerpt) -> (Option<String>, Option<String>) {
    match text_or_base64(excerpt.bytes.as_slice(), excerpt.is_truncated) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(base64) => (None, Some(base64)),
    }
}

impl From<&Element> for CacheElement {
    fn from(element: &Element) -> Self {
        let (field, field_base64) = element.field.as_ref().map_or_default(encode);
        let (value, value_base64) = encode(&element.value);
        Self {
            index: element.index,
            field,
            field_base64,
            value,
            value_base64,
            score: element.score.map(|score| format_double(score.get())),
            truncated: element.field.iter().chain([&element.value]).any(|it| it.is_truncated),
        }
    }
}

fn shortened_cell(text: Option<&str>, base64: Option<&str>) -> Option<Cell> {
    let encoded = base64.map(|base64| format!("base64:{base64}"));
    text.or(encoded.as_deref()).map(|text| Cell::shortened(text, false))
}

/// Returns the table of the elements of a collection of this type.
pub(super) fn element_table(kind: Kind, elements: &[CacheElement]) -> Table {
    let mut table = Table::new(match kind {
        Kind::Hash => &["FIELD", "VALUE"],
        Kind::Set => &["MEMBER"],
        Kind::SortedSet => &["RANK", "SCORE", "MEMBER"],
        Kind::List => &["INDEX", "VALUE"],
    });
    for one in elements {
        let cells = [
            one.index.map(Cell::Number),
            one.score.as_deref().map(Cell::text),
            shortened_cell(one.field.as_deref(), one.field_base64.as_deref()),
            shortened_cell(one.value.as_deref(), one.value_base64.as_deref()),
        ];
        table.push_row(cells.into_iter().flatten());
    }
    table
}
