//! Parsers of argument values: durations, permits, tokens, names, endpoints. Each error names the
//! value and shows a valid one.

mod cache;
mod duration;
mod lock;
mod queue;
mod rate;

use std::time::Duration;

use dsync_core::lock::Mode;
use dsync_core::protocol::name::Name;

pub use cache::{Version, key, key_value, signed_integer, ttl_of_key, version};
pub use dsync::client::{endpoint, endpoints};
pub(crate) use duration::{BareNumber, parse_duration};
pub use lock::{reason, session, token};
pub use queue::{
    Priority, Time, delay, error_text, header, job_id, lease, long_delay, non_negative_integer,
    positive_integer, priority, receipt, reject_flag_like_value, time, ttl_of_job,
};
pub use rate::{RateLimit, rate};

/// Maximum duration. Longer ones are probably typing errors.
const LONGEST: Duration = Duration::from_hours(366 * 24);

/// Parses a duration of at most a year: `500ms`, `30s`, `1m30s`, `2h` or `1d`. A number without a
/// unit means seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    match unbounded_duration(text)? {
        long if long > LONGEST => Err(format!("{text:?} is longer than a year")),
        some => Ok(some),
    }
}

/// Parses a duration without an upper limit.
fn unbounded_duration(text: &str) -> Result<Duration, String> {
    parse_duration(text, BareNumber::Seconds)
}

/// Error text for a duration of 0.
const ZERO: &str = "must be more than 0";

/// Parses a duration that must be greater than 0.
pub fn positive_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err(ZERO.to_owned()),
        some => Ok(some),
    }
}

/// Parses a lease, which must be greater than 0 and at most 24 h. The lock service enforces its own
/// minimum.
pub fn ttl(text: &str) -> Result<Duration, String> {
    match positive_duration(text)? {
        long if long > Duration::from_millis(dsync_core::lock::DAY_MS) => {
            Err(format!("{text:?} is longer than 24h, the longest lease"))
        }
        some => Ok(some),
    }
}

/// Parses a wait time of at most 24 h.
pub fn wait(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        long if long > Duration::from_millis(dsync_core::lock::DAY_MS) => {
            Err(format!("{text:?} is longer than 24h, the longest wait"))
        }
        some => Ok(some),
    }
}

/// Parses `K/N` as K of N permits. A plain `N` means `1/N`.
pub fn permits(text: &str) -> Result<Mode, String> {
    let bad = || format!("{text:?} is not K/N with 1 <= K <= N; write 2/5 to take 2 of 5 permits");
    let (take, of) = text.split_once('/').unwrap_or(("1", text));
    let take: u32 = take.trim().parse().map_err(|_| bad())?;
    let of: u32 = of.trim().parse().map_err(|_| bad())?;
    if take == 0 || take > of { Err(bad()) } else { Ok(Mode::Permits { take, of }) }
}

/// Parses a name, such as that of a lock or an owner.
pub fn name(text: &str) -> Result<Name, String> {
    Name::parse("name", text).map_err(message_with_hint)
}

fn message_with_hint(fault: dsync_core::Fault) -> String {
    match fault.hint {
        Some(hint) => format!("{}; {hint}", fault.message),
        None => fault.message,
    }
}

/// Parses a request id: a UUID or up to 32 hexadecimal digits, and not zero.
pub fn request_id(text: &str) -> Result<u128, String> {
    let digits: String = text.trim().chars().filter(|c| *c != '-').collect();
    let plain = !digits.starts_with('+') && digits.len() <= 32;
    match u128::from_str_radix(&digits, 16) {
        Ok(id) if id != 0 && plain => Ok(id),
        _ => {
            Err(format!("{text:?} is not a request id; use a UUID or up to 32 hexadecimal digits"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_invalid_ones_rejected() {
        for (text, ms) in [
            ("0", 0),
            ("0s", 0),
            ("30", 30_000),
            ("1.5", 1_500),
            ("500ms", 500),
            ("30s", 30_000),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            ("1d", 86_400_000),
            (" 2s ", 2_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for bad in [
            "",
            " ",
            ".",
            "s",
            "-1s",
            "NaN",
            "1e18s",
            "inf",
            "1x",
            "1.2.3s",
            "99999999999999999999s",
            "2y",
            "s5",
        ] {
            assert!(duration(bad).is_err(), "{bad}");
        }
        assert!(duration("400d").is_err());
        assert!(positive_duration("0").is_err());
        assert!(ttl("25h").is_err() && ttl("24h").is_ok() && wait("25h").is_err());
    }

    #[test]
    fn permits_must_be_between_one_and_the_total() {
        assert_eq!(permits("2/5"), Ok(Mode::Permits { take: 2, of: 5 }));
        for bad in ["", "0", "0/5", "6/5", "a/b", "2/", "-1/2"] {
            assert!(permits(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn request_ids_are_uuids_or_hexadecimal() {
        assert_eq!(request_id("ff"), Ok(255));
        assert_eq!(
            request_id("00112233-4455-6677-8899-aabbccddeeff"),
            Ok(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff)
        );
        for bad in ["", "0", "xyz", "+1", "123456789012345678901234567890123"] {
            assert!(request_id(bad).is_err(), "{bad}");
        }
    }
}
