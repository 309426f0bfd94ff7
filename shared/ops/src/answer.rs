//! The result types of verbs. One type defines the JSON document, its schema, and the
//! human-readable table.
//!
//! The names, order and types of the fields are a stable interface that users rely on.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Serialize, Serializer};

use crate::Error;
use crate::documents::{API_VERSION, Document};
use crate::view::View;

/// The kinds of documents that an answer can be, each with the schema of its fields.
pub type Schemas = Vec<(&'static str, Schema)>;

/// The answer of a verb. The doc comments of its fields are their descriptions in `openapi.json`.
pub trait Answer: Serialize + JsonSchema + Send {
    /// The value of the `kind` field in this answer's JSON document.
    const KIND: &'static str;

    /// For a list, which has the field `items`: the `kind` of each item, as `-o jsonl` prints it.
    const ITEM_KIND: Option<&'static str> = None;

    /// Whether this answer is requested often enough to justify compiling a specialized
    /// [`Self::write_json`] for it.
    const IS_FREQUENT: bool = false;

    /// Writes the same JSON as [`Self::document`], without building a JSON value first.
    ///
    /// # Errors
    /// Fails if the writer fails.
    fn write_json(&self, to: impl std::io::Write) -> serde_json::Result<()> {
        serde_json::to_writer(
            to,
            &Envelope { api_version: API_VERSION, kind: Self::KIND, fields: self },
        )
    }

    /// Returns the output that `dsctl` prints, which is built from [`Self::document`].
    fn view(&self) -> View;

    /// Returns the overall outcome, from which `dsctl` derives its exit code. HTTP callers read the
    /// outcome from the fields instead.
    fn verdict(&self) -> Verdict {
        Verdict::Done
    }

    /// Returns the error if a batch counts as failed. The HTTP gateway responds with
    /// this error instead of the answer; see [`crate::batch`].
    fn batch_error(&self) -> Option<Error> {
        None
    }

    /// Converts the answer to its JSON document.
    fn document(&self) -> Document {
        // Serializing fails only for maps whose keys are not strings, and answers have none.
        let fields = serde_json::to_value(self).unwrap_or_default();
        Document { kind: Self::KIND, item_kind: Self::ITEM_KIND, fields }
    }

    /// Returns the schema of each kind of document that this answer can produce.
    fn schemas(generator: &mut SchemaGenerator) -> Schemas {
        vec![(Self::KIND, Self::json_schema(generator))]
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Envelope<T> {
    api_version: &'static str,
    kind: &'static str,
    #[serde(flatten)]
    fields: T,
}

/// The overall outcome of a verb, which determines what `dsctl` prints and its exit code.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Verdict {
    /// `dsctl` prints the answer and succeeds.
    #[default]
    Done,
    /// `dsctl` prints the answer, which reports a problem.
    Findings,
    /// `dsctl` prints the answer, which is incomplete because some nodes did not respond.
    Incomplete,
    /// `dsctl` prints the answer, followed by the error.
    Partly(Error),
    /// `dsctl` prints only the error.
    Failed(Error),
}

/// The answer of a verb that has two kinds of documents.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Either<A, B> {
    /// The usual one.
    First(A),
    /// The other one.
    Second(B),
}

impl<A: Answer, B: Answer> Answer for Either<A, B> {
    const KIND: &'static str = A::KIND;
    const IS_FREQUENT: bool = A::IS_FREQUENT;

    fn write_json(&self, to: impl std::io::Write) -> serde_json::Result<()> {
        match self {
            Self::First(answer) => answer.write_json(to),
            Self::Second(answer) => answer.write_json(to),
        }
    }

    fn view(&self) -> View {
        match self {
            Self::First(answer) => answer.view(),
            Self::Second(answer) => answer.view(),
        }
    }

    fn verdict(&self) -> Verdict {
        match self {
            Self::First(answer) => answer.verdict(),
            Self::Second(answer) => answer.verdict(),
        }
    }

    fn document(&self) -> Document {
        match self {
            Self::First(answer) => answer.document(),
            Self::Second(answer) => answer.document(),
        }
    }

    fn schemas(generator: &mut SchemaGenerator) -> Schemas {
        [A::schemas(generator), B::schemas(generator)].concat()
    }
}

/// A 64-bit number. It is a string in JSON, because many readers keep only 53 bits of a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Long(pub u64);

impl Serialize for Long {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl JsonSchema for Long {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Long".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "string", "pattern": "^[0-9]+$"})
    }
}
