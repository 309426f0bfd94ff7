//! Formats values for human-readable output.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::time::{Duration, UNIX_EPOCH};

pub use dsync_core::text::duration as ms;
use dsync_core::text::is_deceptive;
pub use dsync_core::time::{micros, millis};
use textwrap::{Options, WordSplitter};

/// The end of the year 9999 in Unix milliseconds, the latest time that RFC 3339 can represent.
const LAST_MS: u64 = 253_402_300_799_999;

/// Formats a duration with a space before the unit, for use in sentences: `4.6 s`.
pub fn spaced_duration(duration_ms: u64) -> String {
    let short = ms(duration_ms);
    let unit = short.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(short.len());
    let (number, unit) = short.split_at(unit);
    let several = unit.chars().any(|c| c.is_ascii_digit());
    if several { short } else { format!("{number} {unit}") }
}

/// Formats microseconds as `85us` or `1.25ms`. Longer durations are formatted like [`ms`].
pub fn format_micros(us: u64) -> String {
    match us {
        0..1_000 => format!("{us}us"),
        1_000..100_000 => format!("{}.{:02}ms", us / 1_000, us % 1_000 / 10),
        _ => ms((us + 500) / 1_000),
    }
}

/// Escapes control characters and other deceptive characters in untrusted text, so that it cannot
/// control the terminal or imitate other text.
pub fn printable(text: &str) -> String {
    if !text.chars().any(is_deceptive) {
        return text.to_owned();
    }
    text.chars().fold(String::with_capacity(text.len() + 8), |mut safe, c| {
        if is_deceptive(c) {
            safe.extend(c.escape_default());
        } else {
            safe.push(c);
        }
        safe
    })
}

/// Escapes control characters and other deceptive characters in serialized JSON as `\uXXXX`. JSON
/// itself escapes only the control characters below U+0020.
pub fn printable_json(json: &str) -> Cow<'_, str> {
    let is_raw = |c: char| c > '~' && is_deceptive(c);
    if !json.contains(is_raw) {
        return json.into();
    }
    let escape = |mut safe: String, c| {
        if is_raw(c) {
            write!(safe, "\\u{:04x}", u32::from(c)).unwrap_or_default();
        } else {
            safe.push(c);
        }
        safe
    };
    json.chars().fold(String::with_capacity(json.len() + 8), escape).into()
}

/// Wraps text at spaces, into at least one line. A long word, such as a path, is never split.
pub fn wrap(text: &str, width: usize) -> Vec<Cow<'_, str>> {
    let options = Options::new(width).break_words(false);
    textwrap::wrap(text, options.word_splitter(WordSplitter::NoHyphenation))
}

/// Formats a size in bytes: `512 B`, `1.5 MiB`.
pub fn bytes(count: u64) -> String {
    indicatif::HumanBytes(count).to_string()
}

/// Returns the time since the Unix epoch, according to this machine's clock.
pub fn since_1970() -> Duration {
    std::time::SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Formats Unix milliseconds as a UTC timestamp: `2026-01-31T17:05:09.250Z`.
pub fn format_utc(at_ms: u64) -> String {
    let at = Duration::from_millis(at_ms.min(LAST_MS));
    humantime::format_rfc3339_millis(UNIX_EPOCH + at).to_string()
}

/// Formats a Unix time as the time of day in UTC: `19:16:44`.
pub fn time_of_day(since_1970: Duration) -> String {
    let seconds = since_1970.as_secs() % 86_400;
    format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds % 3_600 / 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_times_are_formatted_compactly() {
        for (given, shown) in [
            (0, "0ms"),
            (12, "12ms"),
            (999, "999ms"),
            (1_000, "1s"),
            (4_640, "4.6s"),
            (9_949, "9.9s"),
            (9_950, "10s"),
            (29_997, "30s"),
            (59_600, "1m"),
            (125_000, "2m5s"),
            (5_400_000, "1h30m"),
            (273_600_000, "3d4h"),
        ] {
            assert_eq!(ms(given), shown);
        }
        assert_eq!(format_utc(1_769_879_109_250), "2026-01-31T17:05:09.250Z");
        assert_eq!(format_utc(u64::MAX), "9999-12-31T23:59:59.999Z");
        assert_eq!(format_micros(85), "85us");
        assert_eq!(format_micros(1_250), "1.25ms");
        assert_eq!(format_micros(2_500_000), "2.5s");
        let afternoon = Duration::from_secs(20 * 86_400 + 69_404);
        assert_eq!(time_of_day(afternoon), "19:16:44");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("a\u{1b}[31mb\tc"), "a\\u{1b}[31mb\\tc");
        assert_eq!(printable("plain é"), "plain é");
    }
}
