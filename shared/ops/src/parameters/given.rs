//! Collects the parameters of a request from its path, query and body, without any I/O.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{Hash as _, Hasher};

use dsync_core::Code;
use dsync_core::protocol::error::Cause;
use dsync_core::text::{NotText, decode};
use percent_encoding::percent_decode_str;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::limits::{AtMost, VALUES_MAX, exceeds_value_count};
use super::types::{LONGEST_MS, invalid_value_error, text};
use super::{Location, Parameter, RawObject, Shape, Spec};
use crate::{Error, Result};

/// Every route takes this parameter, and then returns only that field of its document, as text.
const FIELD: &str = "field";

/// The raw parameters of a request, before they are parsed into their types.
#[derive(Debug, Default)]
pub struct Given {
    values: BTreeMap<&'static str, Value>,
    /// The resource name from the URL path, such as that of a lock or a queue.
    name: Value,
    body: Vec<u8>,
}

impl Given {
    /// Collects the parameters of a request. The body is a JSON object with further parameters,
    /// unless the verb takes the whole body as one parameter.
    ///
    /// An unknown parameter is an error. Otherwise a typo such as `tll=30s` would silently acquire
    /// a lock with the wrong lease.
    pub fn from_request(specs: &[Spec], name: String, query: &str, body: &[u8]) -> Result<Self> {
        // Reject invalid UTF-8, because lossy decoding would map different Latin-1 names to the
        // same name.
        if percent_decode_str(query).decode_utf8().is_err() {
            return Err(Error::usage("the query is not UTF-8"));
        }
        let mut given = Self { name: name.into(), ..Self::default() };
        for pair in query.split('&') {
            let is_literal =
                |spec: &Spec| spec.has_no_blanks && pair.split('=').next() == Some(spec.name);
            let pair = if specs.iter().any(is_literal) { &pair.replace('+', "%2B") } else { pair };
            for (name, value) in form_urlencoded::parse(pair.as_bytes()) {
                given.add(specs, &name, value.into_owned().into(), true)?;
            }
        }
        if specs.iter().any(|spec| spec.location == Location::Body) {
            given.body = body.to_vec();
        } else {
            let body = decode(body).map_err(|NotText { line, cause }| {
                Error::usage(format!("the body is not JSON: line {line}: {cause}"))
                    .hint("send a JSON object in UTF-8")
            })?;
            given.add_raw_fields(specs, parse_body_object(body.as_bytes())?)?;
        }
        Ok(given)
    }

    /// Collects the parameters of one object in a list of objects.
    pub(super) fn from_object(specs: &[Spec], fields: Map<String, Value>) -> Result<Self> {
        let mut given = Self::default();
        given.add_fields(specs, fields)?;
        Ok(given)
    }

    /// Collects the parameters of an unparsed JSON object, keeping verbatim fields exactly as
    /// written.
    pub(crate) fn from_raw_object(specs: &[Spec], fields: RawObject<'_>) -> Result<Self> {
        let mut given = Self::default();
        let added = if fields.has(FIELD) {
            Err(unknown_parameter_error(FIELD, specs))
        } else {
            given.add_raw_fields(specs, fields)
        };
        added.map(|()| given).map_err(|mut error| {
            // Drop the cause: the unknown name is an object field, not a route parameter.
            let is_unknown =
                |cause: &mut Box<Cause>| matches!(**cause, Cause::UnknownParameter { .. });
            if error.cause.take_if(is_unknown).is_some() {
                error.fault.hint = Some(format!("valid fields are {}", parameter_names(specs)));
            }
            error
        })
    }

    /// Parses the value of the parameter `name`, or its default if it was not given.
    pub fn value<T: Parameter>(&self, specs: &[Spec], name: &str) -> Result<T> {
        let spec = specs.iter().find(|spec| spec.name == name);
        let spec = spec.ok_or_else(|| unknown_parameter_error(name, specs))?;
        let value = match spec.location {
            Location::Body => {
                return T::of_body(&self.body).ok_or_else(|| missing_parameter_error(spec));
            }
            Location::Path => Some(&self.name),
            Location::Query => self.values.get(name).or(spec.default.as_ref()),
        };
        // Treat an empty list like a missing parameter.
        let is_list = matches!(spec.shape, Shape::List | Shape::Pairs | Shape::Objects);
        match value.filter(|value| !is_list || value.as_array().is_none_or(|all| !all.is_empty())) {
            Some(value) => T::parse(name, value),
            None => T::absent()
                .filter(|_| !spec.is_required)
                .ok_or_else(|| missing_parameter_error(spec)),
        }
    }

    /// Returns a parameter as a string, for the gateway's own use.
    pub fn text(&self, name: &str) -> Result<Option<String>> {
        self.values.get(name).map(|value| text(name, value)).transpose()
    }

    /// Returns the name in the path, or an empty string if the route has none.
    pub fn name(&self) -> &str {
        self.name.as_str().unwrap_or_default()
    }

    /// Hashes the parameters and body of the request. Excludes the parameters that a retry may
    /// change: the selected field, the wait, the durability, and the acknowledgements that are
    /// piggybacked on a pop.
    pub fn hash_request(&self, hasher: &mut impl Hasher) {
        let may_change = [FIELD, "wait", "durability", "done", "results"];
        let asked = self.values.iter().filter(|(name, _)| !may_change.contains(name));
        asked.for_each(|parameter| parameter.hash(hasher));
        self.body.hash(hasher);
    }

    /// Returns the `field` parameter, which selects a single field of the answer.
    pub fn field(&self) -> Result<Option<String>> {
        self.text(FIELD)
    }

    fn add_fields(&mut self, specs: &[Spec], fields: Map<String, Value>) -> Result<()> {
        fields.into_iter().try_for_each(|(name, value)| self.add(specs, &name, value, false))
    }

    fn add_raw_fields(&mut self, specs: &[Spec], fields: RawObject<'_>) -> Result<()> {
        fields.0.into_iter().try_for_each(|(name, json)| {
            let value = decode_json_value(specs, &name, json.get())
                .map_err(|want| Error::usage(format!("{name} is not {want}")))?;
            self.add(specs, &name, value, false)
        })
    }

    /// Normalizes a value to the form that its type parses, and stores it under the canonical name
    /// of its parameter.
    fn add(&mut self, specs: &[Spec], name: &str, value: Value, in_query: bool) -> Result<()> {
        let (own, shape) = find_parameter(name, specs)?;
        let value = match shape {
            _ if value.is_null() => return Ok(()),
            Shape::Duration if name != own => milliseconds_to_duration_text(name, &value)?,
            Shape::List if !value.is_array() => Value::Array(vec![require_string(name, value)?]),
            Shape::Pairs => normalize_pairs(own, name, value)?,
            Shape::Objects if in_query => decode_json_value(specs, name, &text(name, &value)?)
                .map_err(|_| invalid_value_error(name, &value, "a list of objects"))?,
            Shape::Scalar | Shape::Duration | Shape::List | Shape::Objects => value,
        };
        let may_repeat = shape == Shape::Pairs || shape == Shape::List && in_query;
        match (self.values.entry(own), value) {
            (Entry::Vacant(entry), value) => drop(entry.insert(value)),
            (Entry::Occupied(mut entry), Value::Array(more)) if may_repeat => {
                if let Value::Array(all) = entry.get_mut() {
                    all.extend(more);
                    if all.len() > VALUES_MAX {
                        return Err(Error::usage(format!(
                            "{own} has more than {VALUES_MAX} values"
                        )));
                    }
                }
            }
            (Entry::Occupied(_), _) if name != own => {
                return Err(Error::usage(format!("{own} and {name} are both given: use one")));
            }
            (Entry::Occupied(_), _) => return Err(Error::usage(format!("{own} is given twice"))),
        }
        Ok(())
    }
}

/// Decodes the JSON text of a parameter. On failure, returns a description of the expected value.
fn decode_json_value(
    specs: &[Spec],
    name: &str,
    json: &str,
) -> std::result::Result<Value, &'static str> {
    match specs.iter().find(|spec| spec.is_verbatim && spec.name == name) {
        Some(spec) if spec.shape == Shape::Objects => {
            let all: Option<AtMost<&RawValue, VALUES_MAX>> =
                serde_json::from_str(json).map_err(|_| "a list of at most 10000 objects")?;
            Ok(all.unwrap_or_default().iter().map(|one| one.get()).collect())
        }
        Some(_) => Ok(json.into()),
        None if exceeds_value_count(json.as_bytes(), VALUES_MAX) => {
            Err("JSON of at most 10000 values")
        }
        None => serde_json::from_str(json).map_err(|_| "valid JSON"),
    }
}

/// Returns the canonical name and the shape of the parameter that `name` refers to, such as `ttl`
/// for `ttl_ms`.
fn find_parameter(name: &str, specs: &[Spec]) -> Result<(&'static str, Shape)> {
    let matches = |spec: &&Spec| match name.strip_prefix(spec.name) {
        _ if spec.location != Location::Query => false,
        Some("") => true,
        Some("_ms") => spec.shape == Shape::Duration,
        Some(rest) => spec.shape == Shape::Pairs && rest.starts_with('.'),
        None => false,
    };
    match specs.iter().find(matches) {
        Some(spec) => Ok((spec.name, spec.shape)),
        None if name == FIELD => Ok((FIELD, Shape::Scalar)),
        None => Err(unknown_parameter_error(name, specs)),
    }
}

fn unknown_parameter_error(name: &str, specs: &[Spec]) -> Error {
    let cause = Cause::UnknownParameter { name: name.chars().take(64).collect() };
    Error::from_cause(Code::InvalidArgument, cause)
        .hint(format!("this route takes {}", parameter_names(specs)))
}

fn parameter_names(specs: &[Spec]) -> String {
    let own = specs.iter().filter(|spec| spec.location == Location::Query);
    match own.map(|spec| spec.name).collect::<Vec<_>>().as_slice() {
        [] => "no parameters".to_owned(),
        names => names.join(", "),
    }
}

fn missing_parameter_error(spec: &Spec) -> Error {
    Error::usage(format!("{} is missing", spec.name)).hint(format!(
        "{}: {}",
        spec.name,
        spec.description()
    ))
}

fn require_string(name: &str, value: Value) -> Result<Value> {
    if value.is_string() {
        Ok(value)
    } else {
        Err(invalid_value_error(name, &value, "a list of strings"))
    }
}

fn milliseconds_to_duration_text(name: &str, value: &Value) -> Result<Value> {
    match u64::parse(name, value)? {
        ms if ms > LONGEST_MS => Err(Error::usage(format!("{name} is longer than ten years"))),
        ms => Ok(format!("{ms}ms").into()),
    }
}

/// Normalizes any accepted form of name-value pairs to a list of `[name, value]`.
fn normalize_pairs(own: &str, name: &str, value: Value) -> Result<Value> {
    if let Some(member) = name.strip_prefix(own).and_then(|rest| rest.strip_prefix('.')) {
        return Ok(json!([[member, text(name, &value)?]]));
    }
    if let Some((member, text)) = value.as_str().and_then(|pair| pair.split_once('=')) {
        return Ok(json!([[member, text]]));
    }
    let Value::Object(fields) = value else {
        return Err(invalid_value_error(name, &value, "an object, or NAME=VALUE"));
    };
    let pair = |(member, value): (String, Value)| {
        if value.is_string() {
            Ok(json!([member, value]))
        } else {
            Err(invalid_value_error(name, &value, "a string"))
        }
    };
    fields.into_iter().map(pair).collect()
}

/// Splits a JSON request body into its fields. An empty body has no fields.
fn parse_body_object(body: &[u8]) -> Result<RawObject<'_>> {
    if body.trim_ascii().is_empty() {
        return Ok(RawObject::default());
    }
    let hint = "pass parameters in the query, or in a JSON object such as {\"ttl\": \"30s\"}";
    match serde_json::from_slice(body) {
        Ok(fields) => Ok(fields),
        Err(error) if error.is_data() && body.trim_ascii_start().starts_with(b"{") => {
            Err(Error::usage(format!("the body is too large: {error}")))
        }
        Err(_) if serde_json::from_slice::<&RawValue>(body).is_ok() => {
            Err(Error::usage("the body is JSON, but not an object").hint(hint))
        }
        Err(error) => Err(Error::usage(format!("the body is not JSON: {error}")).hint(hint)),
    }
}
