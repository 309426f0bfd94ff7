//! Parameters of a request: in the query, or in a JSON object as its body. Pure.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use dsync_core::name::Name;
use dsync_core::text::utf8;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::problem::{Problem, Result};

/// What a parameter is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Any text.
    Text,
    /// A whole number, also as text: many languages do not keep 64 bits.
    Number,
    /// A duration as text (`1m30s`), or under its name with `_ms` as a number of milliseconds.
    Duration,
    /// True or false; in a query its name alone is enough.
    Flag,
    /// Several texts: a list, or the same name several times in a query.
    Texts,
    /// A list of objects, which only a body can have.
    Objects,
    /// All names that begin with this one and a point.
    Family,
}

/// The parameters that a route takes.
pub(super) type Takes = &'static [(&'static str, Kind)];

/// Every route whose answer is a document takes this one, and gives only that field, as text.
pub(super) const FIELD: (&str, Kind) = ("field", Kind::Text);

/// The parameters of one request. A job may have any number of `headers.NAME`, so this is no `VecMap`.
#[derive(Debug, Default)]
pub(super) struct Parameters(BTreeMap<String, Value>);

/// The longest duration. More is probably a mistake.
const LONGEST: Duration = Duration::from_secs(366 * 24 * 60 * 60);

impl Parameters {
    /// Reads the query, and the body unless it is a payload.
    ///
    /// # Errors
    /// A name that the route does not know, or one that is given twice; text that is not UTF-8.
    pub(super) fn read(query: &str, body: Option<&[u8]>, takes: Takes) -> Result<Self> {
        let mut given: BTreeMap<String, Value> = BTreeMap::new();
        // Otherwise different names in Latin-1 would become one.
        if percent_decode_str(query).decode_utf8().is_err() {
            return Err(Problem::usage("the query is not UTF-8"));
        }
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let kind = known(&name, takes)?;
            let value = Value::String(value.into_owned());
            match (given.get_mut(name.as_ref()), kind) {
                (Some(Value::Array(all)), Kind::Texts) => all.push(value),
                (Some(_), _) => return Err(twice(&name)),
                (None, Kind::Texts) => drop(given.insert(name.into_owned(), vec![value].into())),
                (None, _) => drop(given.insert(name.into_owned(), value)),
            }
        }
        for (name, value) in object(body.unwrap_or_default())? {
            known(&name, takes)?;
            if given.contains_key(&name) {
                return Err(twice(&name));
            }
            if !value.is_null() {
                given.insert(name, value);
            }
        }
        Ok(Self(given))
    }

    /// A text.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>> {
        match self.0.get(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text.clone())),
            Some(Value::Number(number)) if number.is_i64() || number.is_u64() => {
                Ok(Some(number.to_string()))
            }
            // It may have been written in another way: 1.10, 1e2, or with more digits.
            Some(number @ Value::Number(_)) => {
                Err(wrong(name, number, "a whole number of 64 bits: write it as a text"))
            }
            Some(other) => Err(wrong(name, other, "a text")),
        }
    }

    /// A text that is read by its own rules.
    pub(super) fn parsed<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> std::result::Result<T, String>,
    ) -> Result<Option<T>> {
        let text = self.text(name)?;
        let parsed = text.map(|text| parse(&text)).transpose();
        parsed.map_err(|why| Problem::usage(format!("{name}: {why}")))
    }

    /// A name of something.
    pub(super) fn name(&self, name: &str) -> Result<Option<Name>> {
        Ok(self.text(name)?.map(|text| Name::parse(name, &text)).transpose()?)
    }

    /// A whole number.
    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.parsed(name, |text| {
            text.parse().map_err(|_| format!("{text:?} is not a whole number in its range"))
        })
    }

    /// One of some words.
    pub(super) fn word<T: Copy>(&self, name: &str, words: &[(&str, T)]) -> Result<Option<T>> {
        self.parsed(name, |text| {
            let found = words.iter().find(|(word, _)| *word == text);
            found.map(|(_, meaning)| *meaning).ok_or_else(|| {
                let known: Vec<_> = words.iter().map(|(word, _)| *word).collect();
                format!("{text:?} is not one of {}", known.join(", "))
            })
        })
    }

    /// True or false.
    pub(super) fn flag(&self, name: &str) -> Result<bool> {
        match self.0.get(name) {
            None => Ok(false),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(Value::String(text)) if text.is_empty() || text == "true" => Ok(true),
            Some(Value::String(text)) if text == "false" => Ok(false),
            Some(other) => Err(wrong(name, other, "true or false")),
        }
    }

    /// A duration.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>> {
        let in_ms = format!("{name}_ms");
        let (text, ms) = (self.parsed(name, duration)?, self.number::<u64>(&in_ms)?);
        let ms = ms.map(Duration::from_millis);
        if text.is_some() && ms.is_some() {
            return Err(Problem::usage(format!("{name} and {in_ms} are both given: use one")));
        }
        if ms.is_some_and(|ms| ms > LONGEST) {
            return Err(Problem::usage(format!("{in_ms} is longer than a year")));
        }
        Ok(text.or(ms))
    }

    /// Several texts; one is enough.
    pub(super) fn texts(&self, name: &str) -> Result<Vec<String>> {
        match self.0.get(name) {
            None => Ok(Vec::new()),
            Some(Value::String(text)) => Ok(vec![text.clone()]),
            Some(Value::Array(all)) => {
                let text = |one: &Value| {
                    let text = one.as_str().map(str::to_owned);
                    text.ok_or_else(|| wrong(name, one, "a list of texts"))
                };
                all.iter().map(text).collect()
            }
            Some(other) => Err(wrong(name, other, "a list of texts")),
        }
    }

    /// A list of objects, each with the parameters that it takes.
    pub(super) fn objects(&self, name: &str, takes: Takes) -> Result<Vec<Self>> {
        let Some(value) = self.0.get(name) else { return Ok(Vec::new()) };
        let Value::Array(all) = value else { return Err(wrong(name, value, "a list of objects")) };
        let object = |(at, one): (usize, &Value)| {
            let Value::Object(fields) = one else {
                return Err(wrong(name, one, "a list of objects"));
            };
            for field in fields.keys() {
                known(field, takes).map_err(|mut problem| {
                    problem.fault.message = format!("{name}[{at}]: {}", problem.fault.message);
                    problem
                })?;
            }
            let given = fields.iter().filter(|(_, value)| !value.is_null());
            Ok(Self(given.map(|(name, value)| (name.clone(), value.clone())).collect()))
        };
        all.iter().enumerate().map(object).collect()
    }

    /// All of a family, without its name: `header.a=1` is `("a", "1")`. In a body they may be an object.
    pub(super) fn family(&self, name: &str) -> Result<Vec<(String, String)>> {
        let mut all = Vec::new();
        if let Some(value) = self.0.get(name) {
            let Value::Object(fields) = value else { return Err(wrong(name, value, "an object")) };
            for (member, value) in fields {
                let Value::String(text) = value else { return Err(wrong(name, value, "texts")) };
                all.push((member.clone(), text.clone()));
            }
        }
        let begin = format!("{name}.");
        for full in self.0.keys() {
            if let Some(member) = full.strip_prefix(&begin) {
                all.push((member.to_owned(), self.text(full)?.unwrap_or_default()));
            }
        }
        Ok(all)
    }
}

/// What a parameter of that name is.
fn known(name: &str, takes: Takes) -> Result<Kind> {
    let is = |(known, kind): &&(&str, Kind)| match kind {
        Kind::Duration => name == *known || name.strip_suffix("_ms") == Some(known),
        Kind::Family => {
            name.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        }
        Kind::Text | Kind::Number | Kind::Flag | Kind::Texts | Kind::Objects => name == *known,
    };
    if let Some((_, kind)) = takes.iter().chain([&FIELD]).find(is) {
        return Ok(*kind);
    }
    let shown: String = name.chars().take(64).collect();
    let names: Vec<&str> = takes.iter().map(|(name, _)| *name).collect();
    let hint = match names.as_slice() {
        [] => "this route takes no parameters".to_owned(),
        names => format!("this route takes {}", names.join(", ")),
    };
    Err(Problem::usage(format!("unknown parameter {shown:?}")).hint(hint))
}

/// The fields of a JSON object; nothing is an empty one.
fn object(body: &[u8]) -> Result<Map<String, Value>> {
    let body = &utf8(body);
    if body.trim_ascii().is_empty() {
        return Ok(Map::new());
    }
    let hint = "parameters are in the query, or in a JSON object such as {\"ttl\": \"30s\"}";
    match serde_json::from_slice(body) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(Problem::usage("the body is JSON, but not an object").hint(hint)),
        Err(error) => Err(Problem::usage(format!("the body is not JSON: {error}")).hint(hint)),
    }
}

fn twice(name: &str) -> Problem {
    Problem::usage(format!("{name} is given twice"))
}

fn wrong(name: &str, value: &Value, want: &str) -> Problem {
    let shown: String = value.to_string().chars().take(64).collect();
    Problem::usage(format!("{name}: {shown} is not {want}"))
}

/// A duration as text: `500ms`, `1m30s`, `2h`; 0 needs no unit.
pub(super) fn duration(text: &str) -> std::result::Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(long) if long > LONGEST => Err(format!("{text:?} is longer than a year")),
        Ok(duration) => Ok(duration),
        Err(_) => Err(format!("{text:?} is not a duration; write 500ms, 30s, 1m30s, 2h or 1d")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAKES: Takes = &[
        ("ttl", Kind::Duration),
        ("token", Kind::Number),
        ("shared", Kind::Flag),
        ("tag", Kind::Texts),
        ("header", Kind::Family),
        ("jobs", Kind::Objects),
    ];

    fn read(query: &str, body: &str) -> Result<Parameters> {
        Parameters::read(query, Some(body.as_bytes()), TAKES)
    }

    #[test]
    fn a_query_and_a_body_say_the_same() {
        for (query, body) in [
            ("ttl=1m30s&token=18446744073709551615&shared&tag=a&tag=b%20c&header.x=1", ""),
            (
                "",
                r#"{"ttl": "1m30s", "token": "18446744073709551615", "shared": true, "tag": ["a", "b c"], "header": {"x": "1"}}"#,
            ),
            (
                "ttl_ms=90000&shared=true",
                r#"{"token": 18446744073709551615, "tag": ["a", "b c"], "header.x": "1"}"#,
            ),
        ] {
            let given = read(query, body).unwrap();
            assert_eq!(given.duration("ttl").unwrap(), Some(Duration::from_secs(90)), "{query}");
            assert_eq!(given.number("token").unwrap(), Some(u64::MAX), "{query}");
            assert!(given.flag("shared").unwrap(), "{query}");
            assert_eq!(given.texts("tag").unwrap(), ["a", "b c"], "{query}");
            assert_eq!(given.family("header").unwrap(), [("x".to_owned(), "1".to_owned())]);
        }
        let saved = "\u{feff}{\"token\": 7}\r\n";
        assert_eq!(read("", saved).unwrap().number("token").unwrap(), Some(7), "by Windows");
        let none = read("", " \n").unwrap();
        assert!(none.duration("ttl").unwrap().is_none() && !none.flag("shared").unwrap());
    }

    #[test]
    fn what_is_wrong_is_named() {
        let said = |problem: Problem| {
            let fault = problem.into_fault();
            format!("{} {}", fault.message, fault.hint.unwrap_or_default())
        };
        for (query, body, words) in [
            ("tll=30s", "", "unknown parameter \"tll\" this route takes ttl, token"),
            ("", r#"{"tll": 1}"#, "unknown parameter \"tll\""),
            ("token_ms=1", "", "unknown parameter"),
            ("ttl=1s&ttl=2s", "", "ttl is given twice"),
            ("ttl=1s", r#"{"ttl": "1s"}"#, "ttl is given twice"),
            ("", "[1]", "not an object"),
            ("", "ttl=30s", "not JSON"),
            ("tag=%E9", "", "not UTF-8"),
        ] {
            let said = said(read(query, body).unwrap_err());
            assert!(said.contains(words), "{query} {body}: {said}");
        }
        let given = read("ttl=30&shared=yes", r#"{"token": -1, "tag": 5}"#).unwrap();
        assert!(said(given.duration("ttl").unwrap_err()).contains("write 500ms"));
        assert!(said(given.flag("shared").unwrap_err()).contains("true or false"));
        assert!(said(given.number::<u64>("token").unwrap_err()).contains("\"-1\""));
        assert!(given.texts("tag").is_err());
        for number in ["1.10", "1e2", "12345678901234567890123"] {
            let given = read("", &format!("{{\"header.x\": {number}}}")).unwrap();
            assert!(said(given.text("header.x").unwrap_err()).contains("as a text"), "{number}");
        }
        assert!(read("ttl=1s&ttl_ms=5", "").unwrap().duration("ttl").is_err());
        assert!(duration("400d").is_err() && duration("0") == Ok(Duration::ZERO));
    }

    #[test]
    fn objects_have_parameters_of_their_own() {
        const OF_JOB: Takes = &[("id", Kind::Text), ("delay", Kind::Duration)];
        let given = read("", r#"{"jobs": [{"id": "a", "delay": "1s"}, {"id": 7}]}"#).unwrap();
        let jobs = given.objects("jobs", OF_JOB).unwrap();
        assert_eq!(jobs.len(), 2);
        assert_eq!(jobs[1].text("id").unwrap().as_deref(), Some("7"));
        let given = read("", r#"{"jobs": [{}, {"idd": "a"}]}"#).unwrap();
        let problem = given.objects("jobs", OF_JOB).unwrap_err();
        assert!(problem.fault.message.starts_with("jobs[1]: unknown parameter"), "{problem:?}");
    }
}
