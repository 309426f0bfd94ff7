//! Collects the parameters of a request from its path, query and body. Pure.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{Hash as _, Hasher};

use dsync_core::Code;
use dsync_core::protocol::error::Cause;
use dsync_core::text::utf8;
use percent_encoding::percent_decode_str;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::limits::{AtMost, VALUES_MAX, exceeds_value_count};
use super::types::{LONGEST_MS, text, wrong};
use super::{Location, Parameter, RawObject, Shape, Spec};
use crate::{Error, Result};

/// Every route takes this parameter, and then returns only that field of its document, as text.
const FIELD: &str = "field";

/// The parameters that a request gives, before they have their types.
#[derive(Debug, Default)]
pub struct Given {
    values: BTreeMap<&'static str, Value>,
    /// The name in the path.
    name: Value,
    body: Vec<u8>,
}

impl Given {
    /// Reads a request. Its body is a JSON object with more parameters, unless one parameter is the body. An
    /// unknown parameter is an error: a lock with `tll=30s` would be held for another time than was meant.
    pub fn of_request(specs: &[Spec], name: String, query: &str, body: &[u8]) -> Result<Self> {
        // Otherwise different names in Latin-1 would become one.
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
            let body = utf8(body);
            given.add_raw(specs, object(&body)?)?;
        }
        Ok(given)
    }

    /// Reads one object of a list.
    pub(super) fn of_object(specs: &[Spec], fields: Map<String, Value>) -> Result<Self> {
        let mut given = Self::default();
        given.add_all(specs, fields)?;
        Ok(given)
    }

    /// Reads an object whose fields may be verbatim.
    pub(crate) fn of_raw_object(specs: &[Spec], fields: RawObject<'_>) -> Result<Self> {
        let mut given = Self::default();
        let added = if fields.has(FIELD) {
            Err(unknown(FIELD, specs))
        } else {
            given.add_raw(specs, fields)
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

    /// The value of a parameter, or its default.
    pub fn value<T: Parameter>(&self, specs: &[Spec], name: &str) -> Result<T> {
        let spec = specs.iter().find(|spec| spec.name == name);
        let spec = spec.ok_or_else(|| unknown(name, specs))?;
        let value = match spec.location {
            Location::Body => return T::of_body(&self.body).ok_or_else(|| missing(spec)),
            Location::Path => Some(&self.name),
            Location::Query => self.values.get(name).or(spec.default.as_ref()),
        };
        // An empty list is the same as none.
        let is_list = matches!(spec.shape, Shape::List | Shape::Pairs | Shape::Objects);
        match value.filter(|value| !is_list || value.as_array().is_none_or(|all| !all.is_empty())) {
            Some(value) => T::parse(name, value),
            None => T::absent().filter(|_| !spec.is_required).ok_or_else(|| missing(spec)),
        }
    }

    /// A parameter as a string, for the gateway's own use.
    pub fn text(&self, name: &str) -> Result<Option<String>> {
        self.values.get(name).map(|value| text(name, value)).transpose()
    }

    /// The name in the path; empty if the route has none.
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

    /// The only field of the answer that the caller wants.
    pub fn field(&self) -> Result<Option<String>> {
        self.text(FIELD)
    }

    fn add_all(&mut self, specs: &[Spec], fields: Map<String, Value>) -> Result<()> {
        fields.into_iter().try_for_each(|(name, value)| self.add(specs, &name, value, false))
    }

    fn add_raw(&mut self, specs: &[Spec], fields: RawObject<'_>) -> Result<()> {
        fields.0.into_iter().try_for_each(|(name, json)| {
            let value = of_json(specs, &name, json.get())
                .map_err(|want| Error::usage(format!("{name} is not {want}")))?;
            self.add(specs, &name, value, false)
        })
    }

    /// Stores a value under the name of its parameter, in the one form that its type reads.
    fn add(&mut self, specs: &[Spec], name: &str, value: Value, in_query: bool) -> Result<()> {
        let (own, shape) = find(name, specs)?;
        let value = match shape {
            _ if value.is_null() => return Ok(()),
            Shape::Duration if name != own => milliseconds(name, &value)?,
            Shape::List if !value.is_array() => Value::Array(vec![string(name, value)?]),
            Shape::Pairs => pairs(own, name, value)?,
            Shape::Objects if in_query => of_json(specs, name, &text(name, &value)?)
                .map_err(|_| wrong(name, &value, "a list of objects"))?,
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

/// The value of a parameter that is given as JSON; the error says what it should be.
fn of_json(specs: &[Spec], name: &str, json: &str) -> std::result::Result<Value, &'static str> {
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

/// The parameter that a name belongs to.
fn find(name: &str, specs: &[Spec]) -> Result<(&'static str, Shape)> {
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
        None => Err(unknown(name, specs)),
    }
}

fn unknown(name: &str, specs: &[Spec]) -> Error {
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

fn missing(spec: &Spec) -> Error {
    Error::usage(format!("{} is missing", spec.name)).hint(format!(
        "{}: {}",
        spec.name,
        spec.description()
    ))
}

fn string(name: &str, value: Value) -> Result<Value> {
    if value.is_string() { Ok(value) } else { Err(wrong(name, &value, "a list of strings")) }
}

fn milliseconds(name: &str, value: &Value) -> Result<Value> {
    match u64::parse(name, value)? {
        ms if ms > LONGEST_MS => Err(Error::usage(format!("{name} is longer than ten years"))),
        ms => Ok(format!("{ms}ms").into()),
    }
}

/// A list of `[name, value]`.
fn pairs(own: &str, name: &str, value: Value) -> Result<Value> {
    if let Some(member) = name.strip_prefix(own).and_then(|rest| rest.strip_prefix('.')) {
        return Ok(json!([[member, text(name, &value)?]]));
    }
    if let Some((member, text)) = value.as_str().and_then(|pair| pair.split_once('=')) {
        return Ok(json!([[member, text]]));
    }
    let Value::Object(fields) = value else {
        return Err(wrong(name, &value, "an object, or NAME=VALUE"));
    };
    let pair = |(member, value): (String, Value)| {
        if value.is_string() {
            Ok(json!([member, value]))
        } else {
            Err(wrong(name, &value, "a string"))
        }
    };
    fields.into_iter().map(pair).collect()
}

/// The fields of a JSON object; an empty body has none.
fn object(body: &[u8]) -> Result<RawObject<'_>> {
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
