//! Conditions of a request, as HTTP has them. Pure. The tag of a value is its version, in quotes.

use dsync_core::cache::op::Condition;
use http::{HeaderMap, HeaderName, header};

use crate::gateways::http::parameters::Parameters;
use crate::gateways::http::problem::{Problem, Result};

/// The tag of a version.
pub(super) fn tag(version: u64) -> String {
    format!("\"{version}\"")
}

fn given(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    let value = headers.get(name)?.to_str().ok()?.trim();
    Some(value.to_owned())
}

/// Whether the caller has that version already (`If-None-Match`).
pub(super) fn has(headers: &HeaderMap, version: u64) -> bool {
    let tag = tag(version);
    given(headers, header::IF_NONE_MATCH).is_some_and(|known| {
        let mut tags = known.split(',').map(|one| one.trim().trim_start_matches("W/"));
        tags.any(|one| one == "*" || one == tag)
    })
}

/// When a key is to be changed: by `If-None-Match: *`, `If-Match: *` and `If-Match: "VERSION"`, or by the
/// parameters `nx`, `xx` and `if_version`.
///
/// # Errors
/// There is more than one condition, or one that a key cannot have.
pub(super) fn condition(headers: &HeaderMap, parameters: &Parameters) -> Result<Condition> {
    let mut all = Vec::new();
    match given(headers, header::IF_NONE_MATCH).as_deref() {
        None => {}
        Some("*") => all.push(Condition::Absent),
        Some(_) => return Err(Problem::usage("If-None-Match of a change must be *")),
    }
    match given(headers, header::IF_MATCH).as_deref() {
        None => {}
        Some("*") => all.push(Condition::Present),
        Some(tag) => {
            let version = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
            let version = version.and_then(|version| version.parse().ok()).ok_or_else(|| {
                Problem::usage(format!("If-Match: {tag:?} is not * or one ETag, such as \"17\""))
            })?;
            all.push(Condition::Version(version));
        }
    }
    let flags = [("nx", Condition::Absent), ("xx", Condition::Present)];
    for (name, condition) in flags {
        if parameters.flag(name)? {
            all.push(condition);
        }
    }
    all.extend(parameters.number("if_version")?.map(Condition::Version));
    match all.as_slice() {
        [] => Ok(Condition::Always),
        [one] => Ok(*one),
        _ => Err(Problem::usage("several conditions are given: use one")),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::gateways::http::parameters::{Kind, Takes};

    const TAKES: Takes = &[("nx", Kind::Flag), ("xx", Kind::Flag), ("if_version", Kind::Number)];

    fn headers(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_str(value).unwrap())])
    }

    #[test]
    fn conditions_are_headers_or_parameters() {
        let of = |headers: &HeaderMap, query: &str| {
            condition(headers, &Parameters::read(query, None, TAKES).unwrap())
                .map_err(|problem| problem.status.as_u16())
        };
        let none = HeaderMap::new();
        assert_eq!(of(&none, ""), Ok(Condition::Always));
        assert_eq!(of(&none, "nx"), Ok(Condition::Absent));
        assert_eq!(of(&none, "xx=true"), Ok(Condition::Present));
        assert_eq!(of(&none, "if_version=7"), Ok(Condition::Version(7)));
        assert_eq!(of(&headers(header::IF_NONE_MATCH, "*"), ""), Ok(Condition::Absent));
        assert_eq!(of(&headers(header::IF_MATCH, "*"), ""), Ok(Condition::Present));
        assert_eq!(of(&headers(header::IF_MATCH, "\"7\""), ""), Ok(Condition::Version(7)));
        for (header, value, query) in [
            (header::IF_MATCH, "\"7\"", "nx"),
            (header::IF_MATCH, "7", ""),
            (header::IF_MATCH, "\"7\", \"8\"", ""),
            (header::IF_MATCH, "W/\"7\"", ""),
            (header::IF_NONE_MATCH, "\"7\"", ""),
        ] {
            assert_eq!(of(&headers(header, value), query), Err(400), "{value} {query}");
        }
    }

    #[test]
    fn a_known_version_need_not_be_sent() {
        for (known, is) in
            [("\"7\"", true), ("\"6\", W/\"7\"", true), ("*", true), ("\"6\"", false), ("7", false)]
        {
            assert_eq!(has(&headers(header::IF_NONE_MATCH, known), 7), is, "{known}");
        }
        assert!(!has(&HeaderMap::new(), 7));
    }
}
