//! Keeps JSON values as unparsed text, because parsing would round numbers and change spacing.

use std::fmt;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::Parameter;
use super::limits::VALUES_MAX;
use super::types::text;
use crate::{Error, Result};

/// The fields of an object in their order, not parsed yet.
#[derive(Debug, Default)]
pub(crate) struct RawObject<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl RawObject<'_> {
    /// Returns whether the object has this field with a value other than `null`.
    pub(crate) fn has(&self, field: &str) -> bool {
        self.0.iter().any(|(name, value)| name == field && value.get() != "null")
    }
}

impl<'de> Deserialize<'de> for RawObject<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for RawObject<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> std::result::Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            if self.0.len() == VALUES_MAX {
                return Err(A::Error::custom(format!(
                    "the object has more than {VALUES_MAX} fields"
                )));
            }
            self.0.push(field);
        }
        Ok(self)
    }
}

/// Any JSON value as text. A string is unquoted, and any other value is kept exactly as written.
#[derive(Debug)]
pub(crate) enum Verbatim {
    Null,
    Text(String),
}

impl Verbatim {
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        match self {
            Self::Null => b"null".to_vec(),
            Self::Text(text) => text.into_bytes(),
        }
    }
}

impl Parameter for Verbatim {
    const IS_VERBATIM: bool = true;

    fn schema() -> Value {
        json!({})
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        match text(name, value)? {
            json if json == "null" => Ok(Self::Null),
            json if json.starts_with('"') => serde_json::from_str(&json)
                .map(Self::Text)
                .map_err(|_| Error::usage(format!("{name} contains an invalid Unicode escape"))),
            json => Ok(Self::Text(json)),
        }
    }
}
