//! The syntax of durations, for flags, HTTP parameters and JSON lines alike.

use std::time::Duration;

use dsync_core::text::scale_decimal;

const SECOND: u64 = 1_000_000_000;
/// The length of each unit in nanoseconds, and its spellings.
const UNITS: [(u64, &[&str]); 8] = [
    (1, &["ns", "nsec", "nanos", "nanosecond", "nanoseconds"]),
    (1_000, &["us", "µs", "μs", "usec", "microsecond", "microseconds"]),
    (1_000_000, &["ms", "msec", "millis", "millisecond", "milliseconds"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (60 * SECOND, &["m", "min", "mins", "minute", "minutes"]),
    (3_600 * SECOND, &["h", "hr", "hrs", "hour", "hours"]),
    (86_400 * SECOND, &["d", "day", "days"]),
    (604_800 * SECOND, &["w", "wk", "wks", "week", "weeks"]),
];
/// Units whose length depends on the calendar.
const CALENDAR_UNITS: [&str; 8] = ["mo", "month", "months", "y", "yr", "yrs", "year", "years"];

/// The meaning of a number without any unit, other than 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BareNumber {
    /// Seconds, as for `sleep` and `timeout`.
    Seconds,
    /// An error, because a program could mean either seconds or milliseconds.
    Refused,
}

/// Parses a duration such as `500ms`, `1.5h`, `1m30s` or `2 weeks`, without an upper limit.
pub(crate) fn parse_duration(text: &str, bare: BareNumber) -> Result<Duration, String> {
    let bad = || format!("{text:?} is not a duration; write 500ms, 30s, 1m30s, 2h or 1d");
    let whole = text.trim();
    let mut rest = whole;
    let mut total = Duration::ZERO;
    loop {
        let (number, tail) = split_while(rest, |c| c.is_ascii_digit() || c == '.');
        let (unit, tail) = split_while(tail, char::is_alphabetic);
        let length = match unit {
            "" if number == whole && (bare == BareNumber::Seconds || number == "0") => SECOND,
            "" if rest != whole && number == rest && !number.is_empty() => {
                return Err(format!("{text:?} ends without a unit; write 1h30m or 1m30s"));
            }
            "M" => {
                return Err(format!(
                    "{text:?} could mean minutes or months; write m for minutes, or 30d for a month"
                ));
            }
            _ if CALENDAR_UNITS.iter().any(|name| name.eq_ignore_ascii_case(unit)) => {
                return Err(format!(
                    "{text:?} has no fixed length; write days, such as 30d or 365d"
                ));
            }
            _ => unit_length(unit).ok_or_else(bad)?,
        };
        let nanos = scale_decimal(number, length).ok_or_else(bad)?;
        total = total.saturating_add(Duration::from_nanos(nanos));
        rest = tail;
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

fn unit_length(unit: &str) -> Option<u64> {
    let is_named = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(unit));
    UNITS.into_iter().find(|(_, names)| is_named(names)).map(|(length, _)| length)
}

/// Splits off the leading characters that match, and skips the white space after them.
fn split_while(text: &str, matches: impl Fn(char) -> bool) -> (&str, &str) {
    let (head, tail) = text.split_at(text.find(|c| !matches(c)).unwrap_or(text.len()));
    (head, tail.trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_is_exact_wherever_it_is_given() {
        for (text, ms) in [
            ("0", 0),
            (".5s", 500),
            ("0.30000000000000004s", 300),
            ("1h 30min", 5_400_000),
            ("1h0m0s", 3_600_000),
            ("2 Hours", 7_200_000),
            ("1w", 604_800_000),
            ("315359999999ms", 315_359_999_999),
        ] {
            for bare in [BareNumber::Seconds, BareNumber::Refused] {
                assert_eq!(parse_duration(text, bare), Ok(Duration::from_millis(ms)), "{text}");
            }
        }
    }

    #[test]
    fn ambiguous_durations_are_refused_with_the_reason() {
        for (text, why) in [
            ("5M", "minutes or months"),
            ("1H30M", "minutes or months"),
            ("1month", "no fixed length"),
            ("1y", "no fixed length"),
            ("1h30", "ends without a unit"),
            ("1 000s", "not a duration"),
            ("1,5h", "not a duration"),
            ("1:30", "not a duration"),
        ] {
            let error = parse_duration(text, BareNumber::Seconds).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
