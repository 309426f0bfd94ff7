//! Describes the parameters of verbs, and parses them from a query or a JSON object.

mod given;
mod limits;
mod raw;
#[cfg(test)]
mod tests;
mod types;

use std::ops::RangeInclusive;

use serde_json::{Map, Value, json};

pub use self::given::Given;
pub use self::limits::{AtMost, exceeds_value_count};
pub(crate) use self::raw::{RawObject, Verbatim};
pub(crate) use self::types::word_parameters;
pub use self::types::{Base64, Object, word, words};
use crate::Result;

/// The parameters of a verb. This trait is derived alongside clap's `Args`.
///
/// Each field becomes a parameter with the field's name, its doc comment, and clap's default.
/// `#[param(…)]` declares where HTTP differs:
///
/// | attribute | the field is |
/// |---|---|
/// | `path` | the `{name}` in the path |
/// | `body` | the body, whatever its type |
/// | `name = "tag"` | a parameter with another name |
/// | `about = "…"` | a parameter with another description, such as one with the limits of HTTP |
/// | `default = "100"` | a parameter with another default |
/// | `required` | required, although its type is an `Option` or a `Vec` |
/// | `flatten` | a struct whose parameters are added, as with `#[command(flatten)]` |
/// | `skip` | only for `dsctl`; `#[arg(skip)]` makes one only for HTTP |
///
/// clap's `value_parser` and `conflicts_with` check only the command line. A rule that must hold for every
/// caller belongs in the verb, or in the core's `check`.
pub trait Parameters: Sized {
    /// What the verb does, in one sentence.
    const ABOUT: &'static str;

    /// Returns the specifications of all parameters.
    fn specs() -> &'static [Spec];

    /// Parses the parameters from the raw values of a request.
    fn read(given: &Given) -> Result<Self>;
}

/// A type that a parameter can have.
pub trait Parameter: Sized {
    /// How the parameter is written in a request.
    const SHAPE: Shape = Shape::Scalar;

    /// Whether values never contain spaces. If so, a `+` in a query is a literal plus sign.
    const HAS_NO_BLANKS: bool = false;

    /// Whether the type receives its JSON unparsed: as one string, or for a list as one string per
    /// element.
    const IS_VERBATIM: bool = false;

    /// Returns the JSON schema of the parameter.
    fn schema() -> Value;

    /// Reads the value of the parameter `name`. In a query, every value is a string.
    fn parse(name: &str, value: &Value) -> Result<Self>;

    /// Returns the value to use if the parameter is omitted, or `None` if it is required.
    fn absent() -> Option<Self> {
        None
    }

    /// Converts a request body into this type. Returns `None` if the type cannot be used as a body.
    fn of_body(_: &[u8]) -> Option<Self> {
        None
    }
}

/// The syntax in which a parameter is written in an HTTP request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// The parameter is a single string, number or flag.
    Scalar,
    /// The parameter is a string such as `1m30s`, or a number of milliseconds if `_ms` is appended
    /// to its name.
    Duration,
    /// The parameter is a list. A query string repeats its name for each item.
    List,
    /// Name-value pairs: `header.lang=en`, `header=lang=en`, or an object.
    Pairs,
    /// A list of objects, as JSON.
    Objects,
}

/// The part of a request that contains a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// The parameter is in the query string, or is a field of the JSON request body.
    Query,
    /// The parameter is the last part of the URL path.
    Path,
    /// The parameter is the whole request body.
    Body,
}

/// The description of one parameter.
#[derive(Debug, Clone)]
pub struct Spec {
    /// The name of the parameter.
    pub name: &'static str,
    /// The description of the parameter.
    pub about: &'static str,
    /// The part of the request that contains the parameter.
    pub location: Location,
    /// How the parameter is written in a request.
    pub shape: Shape,
    /// Whether a request must contain the parameter.
    pub is_required: bool,
    has_no_blanks: bool,
    is_verbatim: bool,
    default: Option<Value>,
    range: Option<RangeInclusive<i64>>,
    schema: fn() -> Value,
}

impl Spec {
    /// Creates the specification of a parameter of type `T`.
    pub fn of<T: Parameter>(name: &'static str, about: &'static str, location: Location) -> Self {
        let shape = T::SHAPE;
        let is_required = T::absent().is_none();
        let default = None;
        let range = None;
        let schema = T::schema;
        let has_no_blanks = T::HAS_NO_BLANKS;
        let is_verbatim = T::IS_VERBATIM;
        Self {
            name,
            about,
            location,
            shape,
            is_required,
            has_no_blanks,
            is_verbatim,
            default,
            range,
            schema,
        }
    }

    /// Sets the value that is used if a request omits the parameter.
    #[must_use]
    pub fn with_default(self, default: String) -> Self {
        Self { default: Some(default.into()), is_required: false, ..self }
    }

    /// Sets the range of valid values that the parameter's JSON schema declares.
    #[must_use]
    pub fn with_range(self, range: RangeInclusive<i64>) -> Self {
        Self { range: Some(range), ..self }
    }

    /// Marks the parameter as required.
    #[must_use]
    pub fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    /// Returns the JSON schema of the parameter.
    pub fn schema(&self) -> Value {
        let mut schema = (self.schema)();
        if let (Some(range), Some(fields)) = (&self.range, schema.as_object_mut()) {
            fields.insert("minimum".to_owned(), json!(range.start()));
            fields.insert("maximum".to_owned(), json!(range.end()));
        }
        if self.is_required && matches!(self.shape, Shape::List | Shape::Objects) {
            return crate::documents::merge_objects(schema, json!({"minItems": 1}));
        }
        schema
    }

    /// Returns the description for HTTP callers. It includes the default, and spells flags such as
    /// `--max-hold` as parameters such as `max_hold`.
    pub fn description(&self) -> String {
        let word = |word: &str| match word.strip_prefix("--") {
            Some(flag) => flag.replace('-', "_"),
            None => word.to_owned(),
        };
        let mut parts = vec![self.about.split(' ').map(word).collect::<Vec<_>>().join(" ")];
        let default = self.default.as_ref().and_then(Value::as_str);
        parts.extend(
            default.filter(|text| !text.is_empty()).map(|text| format!("[default: {text}]")),
        );
        if self.shape == Shape::Duration {
            parts.push(format!("[as a number: {}_ms]", self.name));
        }
        parts.join(" ")
    }
}

/// Returns the schema of a JSON object with these parameters.
pub fn object_schema(specs: &[Spec]) -> Value {
    let own = || specs.iter().filter(|spec| spec.location == Location::Query);
    let property = |spec: &Spec| {
        let schema = match spec.shape {
            Shape::Pairs => json!({"type": "object", "additionalProperties": {"type": "string"}}),
            Shape::Scalar | Shape::Duration | Shape::List | Shape::Objects => spec.schema(),
        };
        let about = json!({"description": spec.description()});
        (spec.name.to_owned(), crate::documents::merge_objects(schema, about))
    };
    let properties: Map<_, _> = own().map(property).collect();
    let required: Vec<_> = own().filter(|spec| spec.is_required).map(|spec| spec.name).collect();
    let durations = own().filter(|spec| spec.shape == Shape::Duration);
    let numbers = durations.map(|spec| (format!("^{}_ms$", spec.name), u64::schema()));
    json!({
        "type": "object",
        "properties": properties,
        "patternProperties": numbers.collect::<Map<_, _>>(),
        "additionalProperties": false,
        "required": required,
    })
}
