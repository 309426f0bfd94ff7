//! Implements parameter parsing for the types that verbs use.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::ValueEnum;
use dsync::cache::LongKey;
use dsync_core::lock::{Mode, SessionId, Token};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobId, LONG_DELAY_MAX_MS, Receipt};
use serde_json::{Value, json};

use super::limits::VALUES_MAX;
use super::{Given, Parameter, Parameters, Shape, object_schema};
use crate::documents::merge_objects;
use crate::parse::{BareNumber, parse_duration};
use crate::{Error, Result, human, parse};

/// The longest duration, in milliseconds. Most parameters have a lower limit, which the core checks.
pub(super) const LONGEST_MS: u64 = LONG_DELAY_MAX_MS;

const NO_CONTROL_CHARS_PATTERN: &str = r"^[^\x00-\x1f\x7f-\x9f]+$";

/// Returns a JSON value as a string. Integers are accepted too, so that an id or a token can be
/// sent in either form.
pub(super) fn text(name: &str, value: &Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) if number.is_i64() || number.is_u64() => Ok(number.to_string()),
        // The original spelling of other numbers is lost: it may have been 1.10, 1e2, or had more
        // digits.
        Value::Number(_) => {
            Err(invalid_value_error(name, value, "a 64-bit integer: pass it as a string"))
        }
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => {
            Err(invalid_value_error(name, value, "a string"))
        }
    }
}

pub(super) fn invalid_value_error(name: &str, value: &Value, want: &str) -> Error {
    let shown: String = value.to_string().chars().take(64).collect();
    Error::usage(format!("{name}: {shown} is not {want}"))
}

/// Parses a value with one of the command-line parsers, and adds the parameter name to any error.
fn parse_with<T>(
    name: &str,
    value: &Value,
    parse: impl FnOnce(&str) -> std::result::Result<T, String>,
) -> Result<T> {
    parse(&text(name, value)?).map_err(|why| Error::usage(format!("{name}: {why}")))
}

/// Implements [`Parameter`] for types that are one string or number.
macro_rules! scalars {
    ($($type:ty: $schema:tt, $(no_blanks: $no_blanks:literal,)? |$name:ident, $value:ident| $parse:expr;)*) => {$(
        impl Parameter for $type {
            $(const HAS_NO_BLANKS: bool = $no_blanks;)?

            fn schema() -> Value {
                json!($schema)
            }

            fn parse($name: &str, $value: &Value) -> Result<Self> {
                $parse
            }
        }
    )*};
}

scalars! {
    String: {"type": "string"}, |name, value| text(name, value);
    u32: {"type": "integer", "minimum": 0, "maximum": u32::MAX}, |name, value| parse_integer(name, value);
    u64: {"type": "integer", "minimum": 0}, |name, value| parse_integer(name, value);
    i64: {"type": "integer"}, |name, value| parse_integer(name, value);
    Name: {"type": "string", "minLength": 1, "maxLength": 255, "pattern": NO_CONTROL_CHARS_PATTERN, "description": "At most 255 bytes, without control characters"},
        |name, value| Ok(Self::parse(name, &text(name, value)?)?);
    LongKey: {"type": "string", "minLength": 1, "maxLength": 1024, "pattern": NO_CONTROL_CHARS_PATTERN, "description": "At most 1024 bytes, without control characters"},
        |name, value| Ok(Self::parse(name, &text(name, value)?)?);
    JobId: {"type": "string", "pattern": r"^[^\s\x00-\x1f\x7f-\x9f]{1,128}$"}, no_blanks: true,
        |name, value| Ok(Self::parse(&text(name, value)?)?);
    Receipt: {"type": "string", "pattern": r"^[^\s\x00-\x1f\x7f-\x9f]{1,128}:[0-9]{1,20}$"}, no_blanks: true,
        |name, value| Ok(Self::parse(&text(name, value)?)?);
    Token: {"type": "string", "pattern": "^[1-9][0-9]{0,19}$"},
        |name, value| parse_with(name, value, parse::token);
    SessionId: {"type": "string", "pattern": "^[0-9]{1,20}$"},
        |name, value| parse_with(name, value, parse::session);
    Mode: {"type": "string", "pattern": "^[1-9][0-9]*/[1-9][0-9]*$"},
        |name, value| parse_with(name, value, parse::permits);
    parse::Time: {"type": "string", "examples": ["2026-11-25T18:30:00Z"]},
        |name, value| parse_with(name, &float_to_string(value), parse::time);
    parse::RateLimit: {"type": ["string", "number"], "examples": ["1/10s", 50]},
        |name, value| parse_with(name, &float_to_string(value), parse::rate);
    parse::Priority: {"type": "integer", "minimum": 0, "maximum": 9},
        |name, value| parse_with(name, &exact_float_to_string(value), parse::priority);
    parse::Version: {"type": "string", "pattern": "^[0-9]{1,20}$"},
        |name, value| parse_integer(name, value).map(Self);
    Base64: {"type": "string", "contentEncoding": "base64"}, |name, value| {
        let bytes = BASE64_STANDARD.decode(text(name, value)?);
        bytes.map(Self).map_err(|error| Error::usage(format!("{name} is not base64: {error}")))
    };
}

/// Converts a floating-point number to a string. Other values are returned unchanged.
fn float_to_string(value: &Value) -> Value {
    value
        .as_f64()
        .filter(|_| value.is_f64())
        .map_or_else(|| value.clone(), |it| it.to_string().into())
}

/// Converts a floating-point number to a string, so that `5.0` can be parsed as an integer. A
/// number that is too large to be exact is returned unchanged, and is rejected later.
fn exact_float_to_string(value: &Value) -> Value {
    const EXACT_BELOW: f64 = 9_007_199_254_740_992.0;
    if value.as_f64().is_some_and(|it| it.abs() < EXACT_BELOW) {
        float_to_string(value)
    } else {
        value.clone()
    }
}

fn parse_integer<T: std::str::FromStr>(name: &str, value: &Value) -> Result<T> {
    parse_with(name, &exact_float_to_string(value), |text| {
        text.parse().map_err(|_| format!("{text:?} is not a whole number in the allowed range"))
    })
}

/// Bytes that are written in base64.
#[derive(Debug, Clone)]
pub struct Base64(pub Vec<u8>);

impl Base64 {
    /// Returns the bytes of a parameter that is given either as text in `name`, or encoded in
    /// `name_base64`.
    pub fn decode_or_use_text(
        encoded: Option<Self>,
        text: Option<String>,
        name: &str,
    ) -> Result<Vec<u8>> {
        match (text, encoded) {
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(Self(bytes))) => Ok(bytes),
            _ => Err(Error::usage(format!("give exactly one of {name} and {name}_base64"))),
        }
    }
}

/// A byte vector parameter receives the raw body of a request.
impl Parameter for Vec<u8> {
    fn schema() -> Value {
        json!({"type": "string", "format": "binary"})
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        text(name, value).map(String::into_bytes)
    }

    fn of_body(body: &[u8]) -> Option<Self> {
        Some(body.to_vec())
    }
}

impl Parameter for bool {
    fn schema() -> Value {
        json!({"type": "boolean"})
    }

    /// Parses a flag. In a query, the name alone means true. Also accepts `True` as Python writes
    /// it, and `1` as PHP does.
    fn parse(name: &str, value: &Value) -> Result<Self> {
        match (value.as_bool(), value.as_str()) {
            (Some(flag), _) => Ok(flag),
            (_, Some("" | "true" | "True" | "1")) => Ok(true),
            (_, Some("false" | "False" | "0")) => Ok(false),
            _ => Err(invalid_value_error(name, value, "true or false")),
        }
    }

    fn absent() -> Option<Self> {
        Some(false)
    }
}

impl Parameter for Duration {
    const SHAPE: Shape = Shape::Duration;

    fn schema() -> Value {
        json!({"type": "string", "pattern": "^(0|([0-9]+(ms|s|m|h|d))+)$", "examples": ["30s"]})
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        parse_with(name, value, |text| match parse_duration(text, BareNumber::Refused)? {
            long if human::millis(long) > LONGEST_MS => {
                Err(format!("{text:?} is longer than ten years"))
            }
            duration => Ok(duration),
        })
    }
}

impl<T: Parameter> Parameter for Option<T> {
    const SHAPE: Shape = T::SHAPE;
    const HAS_NO_BLANKS: bool = T::HAS_NO_BLANKS;
    const IS_VERBATIM: bool = T::IS_VERBATIM;

    fn schema() -> Value {
        T::schema()
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        T::parse(name, value).map(Some)
    }

    fn absent() -> Option<Self> {
        Some(None)
    }
}

impl<T: Parameter> Parameter for Vec<T> {
    const SHAPE: Shape = match T::SHAPE {
        Shape::Scalar | Shape::Duration | Shape::List => Shape::List,
        Shape::Pairs | Shape::Objects => T::SHAPE,
    };
    const HAS_NO_BLANKS: bool = T::HAS_NO_BLANKS;
    const IS_VERBATIM: bool = T::IS_VERBATIM;

    fn schema() -> Value {
        json!({"type": "array", "items": T::schema(), "maxItems": VALUES_MAX})
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        let all = value.as_array().ok_or_else(|| invalid_value_error(name, value, "a list"))?;
        let one = |(at, one): (usize, &Value)| match T::SHAPE {
            Shape::Objects => T::parse(&format!("{name}[{at}]"), one),
            Shape::Scalar if !one.is_string() => {
                Err(invalid_value_error(name, one, "a list of strings"))
            }
            Shape::Scalar | Shape::Duration | Shape::List | Shape::Pairs => T::parse(name, one),
        };
        all.iter().enumerate().map(one).collect()
    }

    fn absent() -> Option<Self> {
        Some(Self::new())
    }
}

/// A pair of strings is parsed as the name and the value of a header.
impl Parameter for (String, String) {
    const SHAPE: Shape = Shape::Pairs;

    fn schema() -> Value {
        json!({"type": "string", "pattern": r"^[^=\x00-\x1f\x7f-\x9f]+="})
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        match value.as_array().map(Vec::as_slice) {
            Some([member, value]) => Ok((text(name, member)?, text(name, value)?)),
            _ => Err(invalid_value_error(name, value, "NAME=VALUE")),
        }
    }
}

/// One object in a list, with parameters of its own.
#[derive(Debug, Clone)]
pub struct Object<T>(pub T);

impl<T: Parameters> Parameter for Object<T> {
    const SHAPE: Shape = Shape::Objects;

    fn schema() -> Value {
        merge_objects(json!({"description": T::ABOUT}), object_schema(T::specs()))
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        let fields =
            value.as_object().ok_or_else(|| invalid_value_error(name, value, "an object"))?;
        let read = Given::from_object(T::specs(), fields.clone()).and_then(|given| T::read(&given));
        read.map(Self).map_err(|mut error| {
            error.fault.message = format!("{name}: {}", error.fault.message);
            error
        })
    }
}

/// Returns the names of an enum's variants, as they are spelled on the command line.
pub fn words<T: ValueEnum>() -> Vec<String> {
    let all = T::value_variants().iter().filter_map(T::to_possible_value);
    all.map(|value| value.get_name().to_owned()).collect()
}

/// Parses an enum variant from its command-line name.
pub fn word<T: ValueEnum>(name: &str, value: &Value) -> Result<T> {
    parse_with(name, value, |text| {
        let unknown = |_| format!("{text:?} is not one of {}", words::<T>().join(", "));
        T::from_str(text, false).map_err(unknown)
    })
}

/// Implements [`Parameter`] for enums that derive clap's `ValueEnum`.
#[macro_export]
macro_rules! word_parameters {
    ($($type:ty),*) => {$(
        impl $crate::parameters::Parameter for $type {
            fn schema() -> serde_json::Value {
                serde_json::json!({"type": "string", "enum": $crate::parameters::words::<Self>()})
            }

            fn parse(name: &str, value: &serde_json::Value) -> $crate::Result<Self> {
                $crate::parameters::word(name, value)
            }
        }
    )*};
}
pub(crate) use word_parameters;
