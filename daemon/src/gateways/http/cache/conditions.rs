//! Parses the headers of conditional requests. The `ETag` of a value is its version, in quotes.

use dsync_core::cache::op::Condition;
use dsync_ops::{Error, Result};
use http::{HeaderMap, HeaderName, header};

/// Returns the `ETag` for a version.
pub(super) fn tag(version: u64) -> String {
    format!("\"{version}\"")
}

/// Joins all lines of a header with commas. Invalid UTF-8 is decoded lossily, so that a condition
/// is never silently dropped.
fn joined_header(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    let lines = headers.get_all(name).into_iter();
    let lines: Vec<_> = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    (!lines.is_empty()).then(|| lines.join(",").trim().to_owned())
}

/// Returns whether `If-None-Match` shows that the caller already has this version.
pub(super) fn matches_if_none_match(headers: &HeaderMap, version: u64) -> bool {
    let tag = tag(version);
    joined_header(headers, header::IF_NONE_MATCH).is_some_and(|known| {
        let mut tags = known.split(',').map(|one| one.trim().trim_start_matches("W/"));
        tags.any(|one| one == "*" || one == tag)
    })
}

/// Parses the conditions of a write: `If-None-Match: *`, `If-Match: *` and `If-Match: "VERSION"`.
///
/// # Errors
/// Fails if either header has any other value.
pub(super) fn parse_conditions(headers: &HeaderMap) -> Result<Vec<Condition>> {
    let mut all = Vec::new();
    match joined_header(headers, header::IF_NONE_MATCH).as_deref() {
        None => {}
        Some("*") => all.push(Condition::Absent),
        Some(_) => return Err(Error::usage("If-None-Match must be * on a write request")),
    }
    match joined_header(headers, header::IF_MATCH).as_deref() {
        None => {}
        Some("*") => all.push(Condition::Present),
        Some(tag) => {
            let version = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
            let version = version.and_then(|version| version.parse().ok()).ok_or_else(|| {
                Error::usage(format!("If-Match: {tag:?} is not * or one ETag, such as \"17\""))
            })?;
            all.push(Condition::Version(version));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_str(value).unwrap())])
    }

    #[test]
    fn write_conditions_accept_a_wildcard_or_one_strong_etag() {
        let of = |name, value| parse_conditions(&headers(name, value)).ok();
        assert_eq!(parse_conditions(&HeaderMap::new()), Ok(Vec::new()));
        assert_eq!(of(header::IF_NONE_MATCH, "*"), Some(vec![Condition::Absent]));
        assert_eq!(of(header::IF_MATCH, "*"), Some(vec![Condition::Present]));
        assert_eq!(of(header::IF_MATCH, "\"7\""), Some(vec![Condition::Version(7)]));
        for (name, value) in [
            (header::IF_MATCH, "7"),
            (header::IF_MATCH, "\"7\", \"8\""),
            (header::IF_MATCH, "W/\"7\""),
            (header::IF_NONE_MATCH, "\"7\""),
        ] {
            assert_eq!(of(name, value), None, "{value}");
        }
    }

    #[test]
    fn if_none_match_recognizes_the_current_version() {
        for (known, is) in
            [("\"7\"", true), ("\"6\", W/\"7\"", true), ("*", true), ("\"6\"", false), ("7", false)]
        {
            assert_eq!(
                matches_if_none_match(&headers(header::IF_NONE_MATCH, known), 7),
                is,
                "{known}"
            );
        }
        assert!(!matches_if_none_match(&HeaderMap::new(), 7));
    }
}
