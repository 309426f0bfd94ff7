//! Parsers for the arguments of the cache verbs.

use std::time::Duration;

use dsync::cache::LongKey as Key;

use super::{message_with_hint, unbounded_duration};

const TTL_MAX: Duration = Duration::from_millis(dsync_core::cache::op::TTL_MAX_MS);

/// Parses a cache key.
pub fn key(text: &str) -> Result<Key, String> {
    Key::parse("key", text).map_err(message_with_hint)
}

/// Parses the time to live of a key, which must be between 1 ms and ten years.
pub fn ttl_of_key(text: &str) -> Result<Duration, String> {
    let ttl = unbounded_duration(text)?;
    if ttl > TTL_MAX {
        return Err(format!("{text:?} is longer than ten years, the maximum"));
    }
    if ttl.is_zero() {
        return Err(format!(
            "{text:?} is not a time to live; write 10m; a key without one does not expire"
        ));
    }
    if ttl < Duration::from_millis(1) {
        return Err(format!("{text:?} is shorter than 1ms, the shortest time to live"));
    }
    Ok(ttl)
}

/// The version of a cache key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version(pub u64);

/// Parses the version of a cache key.
pub fn version(text: &str) -> Result<Version, String> {
    text.parse().map(Version).map_err(|_| {
        format!(
            "{text:?} is not a version; write the number that `dsctl cache get KEY` shows as VERSION"
        )
    })
}

/// Parses the signed 64-bit increment of `incr`.
pub fn signed_integer(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a 64-bit integer; write 1 or -3"))
}

/// Parses a `KEY=VALUE` pair.
pub fn key_value(text: &str) -> Result<(Key, String), String> {
    let Some((name, value)) = text.split_once('=') else {
        return Err(format!("{text:?} is not KEY=VALUE; write user/17=ada"));
    };
    Ok((key(name)?, value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_argument_parsers_accept_only_valid_values() {
        assert_eq!(ttl_of_key("1ms"), Ok(Duration::from_millis(1)));
        for bad in ["0", "0s", "1us", "-1s", "10x"] {
            assert!(ttl_of_key(bad).is_err(), "{bad}");
        }
        assert_eq!(version("18446744073709551615"), Ok(Version(u64::MAX)));
        assert!(version("x").is_err() && version("-1").is_err() && version("").is_err());
        assert_eq!(signed_integer("-9223372036854775808"), Ok(i64::MIN));
        assert!(signed_integer("1.5").is_err() && signed_integer("9223372036854775808").is_err());
        let (key, value) = key_value("a=b=c").unwrap();
        assert_eq!((key.as_str(), value.as_str()), ("a", "b=c"));
        assert_eq!(key_value("a=").unwrap().1, "");
        assert!(key_value("a").is_err() && key_value("=b").is_err());
    }
}
