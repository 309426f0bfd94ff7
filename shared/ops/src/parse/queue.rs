//! Parsers for the arguments of the queue verbs.

use std::time::Duration;

use dsync_core::queue::{
    DELAY_MAX_MS, JobId, LEASE_MIN_MS, LONG_DELAY_MAX_MS, PRIORITY_MAX, Receipt,
};

use super::{ZERO, duration, message_with_hint, ttl, unbounded_duration};

/// Maximum length of an error message or a reason.
const TEXT_MAX: usize = 8 * 1024;

/// The smallest accepted Unix timestamp (September 2001), other than 0 for "immediately". A smaller
/// number was probably meant as a year, a date or a time of day.
const UNIX_SECONDS_MIN: u64 = 1_000_000_000;

/// Parses a delay or a pause of at most 30 days.
pub fn delay(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        long if long > Duration::from_millis(DELAY_MAX_MS) => {
            Err(format!("{text:?} is longer than 30d, the maximum"))
        }
        some => Ok(some),
    }
}

/// Parses the delay of a new job, which is at most ten years.
pub fn long_delay(text: &str) -> Result<Duration, String> {
    match unbounded_duration(text)? {
        long if long > Duration::from_millis(LONG_DELAY_MAX_MS) => {
            Err(format!("{text:?} is longer than ten years, the maximum"))
        }
        some => Ok(some),
    }
}

/// Parses the time to live of a job, which must be greater than 0 and at most ten years.
pub fn ttl_of_job(text: &str) -> Result<Duration, String> {
    Some(long_delay(text)?).filter(|ttl| !ttl.is_zero()).ok_or_else(|| ZERO.to_owned())
}

/// Parses the lease of a job, which must be between 100 ms and 24 h.
pub fn lease(text: &str) -> Result<Duration, String> {
    match ttl(text)? {
        short if short < Duration::from_millis(LEASE_MIN_MS) => {
            Err(format!("{text:?} is shorter than 100ms, the shortest lease"))
        }
        some => Ok(some),
    }
}

/// Parses a job id.
pub fn job_id(text: &str) -> Result<JobId, String> {
    JobId::parse(text).map_err(message_with_hint)
}

/// Parses a receipt of the form `ID:TOKEN`.
pub fn receipt(text: &str) -> Result<Receipt, String> {
    Receipt::parse(text).map_err(message_with_hint)
}

/// Parses a non-negative integer.
pub fn non_negative_integer(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a whole number of 0 or more"))
}

/// Parses a positive integer.
pub fn positive_integer(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(number @ 1..) => Ok(number),
        _ => Err(format!("{text:?} is not a whole number of 1 or more")),
    }
}

/// Parses a header of the form `NAME=VALUE`.
pub fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !name.chars().any(char::is_control) => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err(format!("{text:?} is not a header; write NAME=VALUE, such as lang=en")),
    }
}

/// Parses an error message or a reason, of at most 8 KiB.
pub fn error_text(text: &str) -> Result<String, String> {
    reject_flag_like_value(text)?;
    if text.len() > TEXT_MAX {
        return Err(format!("the text has {} bytes, the limit is {TEXT_MAX}", text.len()));
    }
    Ok(text.to_owned())
}

/// Refuses a value that looks like a flag, because the real value is probably missing: `--reason
/// $WHY --yes`.
pub fn reject_flag_like_value(text: &str) -> Result<(), String> {
    let name = text.trim_start_matches('-');
    let flag = name.len() < text.len()
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && !text.contains(char::is_whitespace);
    if flag { Err(format!("{text} looks like a flag: is the text missing?")) } else { Ok(()) }
}

/// The priority of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Priority(pub u8);

/// Parses a priority from 0 to 9.
pub fn priority(text: &str) -> Result<Priority, String> {
    match text.parse() {
        Ok(priority @ ..=PRIORITY_MAX) => Ok(Priority(priority)),
        _ => Err(format!("{text} is not in the range 0 to {PRIORITY_MAX}")),
    }
}

/// A point in time, as the duration since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time(pub Duration);

/// Parses a point in time: `2026-11-25T18:30:00Z`, the same with an offset such as `+01:00`, or
/// seconds since 1970.
pub fn time(text: &str) -> Result<Time, String> {
    let bad = || {
        format!(
            "{text:?} is not a time; write 2026-11-25T18:30:00Z, 2026-11-25T19:30:00+01:00 or seconds since 1970"
        )
    };
    let (whole, ms) = split_fractional_seconds(text.trim()).ok_or_else(bad)?;
    let seconds = whole.trim_start_matches('@').parse().ok();
    if seconds.is_some_and(|seconds| (1..UNIX_SECONDS_MIN).contains(&seconds)) {
        return Err(format!(
            "{text:?} as seconds since 1970 is decades ago; write a date as 2026-11-25T18:30:00Z"
        ));
    }
    let seconds = seconds.or_else(|| u64::try_from(parse_rfc3339(&whole)?).ok()).ok_or_else(bad)?;
    Ok(Time(Duration::from_secs(seconds).saturating_add(Duration::from_millis(ms))))
}

/// Splits off the fractional seconds of a time. Returns the remaining text, and the fraction in
/// milliseconds.
fn split_fractional_seconds(text: &str) -> Option<(String, u64)> {
    let Some((before, after)) = text.split_once('.') else { return Some((text.to_owned(), 0)) };
    let zone = after.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = after.strip_suffix(zone).filter(|digits| !digits.is_empty())?;
    Some((format!("{before}{zone}"), format!("{digits:0<3.3}").parse().ok()?))
}

/// Parses a date and time with an offset, and returns the seconds since 1970.
fn parse_rfc3339(text: &str) -> Option<i64> {
    Some(zero_padded(text).parse::<jiff::Timestamp>().ok()?.as_second())
}

/// Pads single digits, because scripts write times such as `2027-1-4T8:00:00Z`.
fn zero_padded(text: &str) -> String {
    let pad = |part: &str| {
        let is_short = part.bytes().take_while(u8::is_ascii_digit).count() == 1;
        format!("{}{part}", if is_short { "0" } else { "" })
    };
    text.split_inclusive(|c: char| !c.is_ascii_digit()).map(pad).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_parsed_in_all_supported_formats() {
        for (text, seconds) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T12:00:00Z", 951_825_600),
            ("2026-11-25T18:30:00Z", 1_795_631_400),
            ("2026-11-25T19:30:00+01:00", 1_795_631_400),
            ("2026-11-25 13:00:00.000-05:30", 1_795_631_400),
            ("2026-11-25T19:30:00+0100", 1_795_631_400),
            ("2026-11-25T18:30Z", 1_795_631_400),
            ("2026-11-25T19:30+01:00[Europe/Paris]", 1_795_631_400),
            ("2026-11-25 19:30:00+01", 1_795_631_400),
            ("2026-11-25t19:30:0+1:00", 1_795_631_400),
            ("2027-1-4T8:00:00z", 1_799_049_600),
            ("0", 0),
            ("1795631400", 1_795_631_400),
            ("@1795631400", 1_795_631_400),
        ] {
            assert_eq!(time(text), Ok(Time(Duration::from_secs(seconds))), "{text}");
        }
        for text in ["2026-11-25 13:00:00.25-05:30", "1795631400.250999"] {
            assert_eq!(time(text), Ok(Time(Duration::from_millis(1_795_631_400_250))), "{text}");
        }
        for bad in [
            "",
            "1.",
            "now",
            "20270101",
            "1830",
            "2026-11-25",
            "2026-11-25T18:30:00",
            "2026-02-29T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "2026-01-00T00:00:00Z",
            "2026-01-01T24:00:00Z",
            "2026-01-01T00:00:00+",
            "1969-01-01T00:00:00Z",
            "-5",
            "+é",
        ] {
            assert!(time(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn out_of_range_leases_delays_and_ttls_are_rejected() {
        assert!(lease("99ms").is_err() && lease("100ms").is_ok());
        assert!(lease("24h").is_ok() && lease("25h").is_err() && lease("0").is_err());
        assert!(delay("0").is_ok() && delay("30d").is_ok() && delay("31d").is_err());
        assert!(ttl_of_job("0").is_err() && ttl_of_job("1ms").is_ok());
        assert!(long_delay("3653d").is_ok() && ttl_of_job("3654d").is_err());
    }

    #[test]
    fn headers_require_a_name_but_allow_an_empty_value() {
        assert_eq!(header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(header("a="), Ok(("a".to_owned(), String::new())));
        for bad in ["", "a", "=b", "a\n=b"] {
            assert!(header(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn invalid_receipt_error_shows_the_expected_format() {
        let said = receipt("order-17").unwrap_err();
        assert!(said.contains("order-17") && said.contains("ID:TOKEN"), "{said}");
        assert!(job_id("a b").unwrap_err().contains("without"), "names the rule");
    }
}
