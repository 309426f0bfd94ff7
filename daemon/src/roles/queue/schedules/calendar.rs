//! Parses cron expressions and time zones, and computes the times of a schedule.

use std::sync::LazyLock;

use croner::parser::{CronParser, FixedTimeRule};
use croner::{Cron, Weekday};
use dsync_core::Code;
use dsync_core::protocol::error::CausedFault;
use dsync_core::schedule::Timing;
use jiff::Timestamp;
use jiff::civil::{Date, date};
use jiff::tz::{TimeZone, TimeZoneDatabase};

/// The bundled time zone database. The host's database is not used, because nodes with different
/// rules for a zone could run the same scheduled time twice.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// The times of a schedule.
#[derive(Debug)]
pub enum Times {
    /// The times that match a cron expression in a time zone.
    Cron(Box<Cron>, TimeZone),
    /// An expression that never matches, such as 30 February. This is a separate case because a
    /// search for the next match would scan three thousand years.
    Never,
    /// The multiples of an interval.
    Every {
        /// The interval in milliseconds.
        interval_ms: u64,
    },
}

impl Times {
    /// Parses the timing of a schedule.
    ///
    /// # Errors
    /// Fails if the cron expression or the time zone is invalid.
    pub fn from_timing(timing: &Timing) -> Result<Self, CausedFault> {
        match timing {
            Timing::Every { interval_ms } => Ok(Self::Every { interval_ms: *interval_ms }),
            Timing::Cron { expression, zone } => {
                let zone = ZONES.get(zone).map_err(|_| unknown_zone_fault(zone))?;
                let cron = parse(expression)?;
                Ok(if matches_any_date(&cron) {
                    Self::Cron(Box::new(cron), zone)
                } else {
                    Self::Never
                })
            }
        }
    }

    /// Returns the first scheduled time after `ms`.
    pub fn next_time_after(&self, ms: u64) -> Option<u64> {
        match self {
            Self::Never => None,
            Self::Every { interval_ms } => {
                (ms.checked_div(*interval_ms)? + 1).checked_mul(*interval_ms)
            }
            Self::Cron(cron, zone) => {
                let from = timestamp_truncated_to_seconds(ms)?.to_zoned_datetime(zone.clone());
                let next = cron.find_next_occurrence(&from, false).ok()?;
                u64::try_from(next.timestamp().as_millisecond()).ok().filter(|next| *next > ms)
            }
        }
    }
}

fn unknown_zone_fault(zone: &str) -> CausedFault {
    CausedFault::new(Code::InvalidArgument, format!("there is no time zone {zone:?}"))
        .hint("use a name such as Europe/Berlin, America/New_York or UTC")
}

/// Runs the checks that apply only to new schedules. Stored schedules keep working as before.
pub(super) fn validate_new_schedule_timing(timing: &Timing) -> Result<(), CausedFault> {
    let Timing::Cron { zone, .. } = timing else { return Ok(()) };
    // The time zone library uses this name for unknown zones, and treats it as UTC.
    if zone.eq_ignore_ascii_case("Etc/Unknown") {
        return Err(unknown_zone_fault(zone));
    }
    Ok(())
}

/// The name, allowed values and last value of each cron field. The week starts on Sunday, as in
/// Kubernetes.
const FIELDS: [(&str, &str, &str); 5] = [
    ("minute", "0 to 59", "59"),
    ("hour", "0 to 23", "23"),
    ("day of the month", "1 to 31", "31"),
    ("month", "1 to 12, or jan to dec", "12"),
    ("day of the week", "0 to 7, or sun to sat", "6"),
];

/// Rewrites each `N/step` in a cron field as `N-last/step`.
fn make_cron_step_ranges_explicit(field: &str, last: &str) -> String {
    let is_value =
        |text: &str| !text.is_empty() && text.chars().all(|one| one.is_ascii_alphanumeric());
    let parts = field.split(',').map(|part| match part.split_once('/') {
        Some((first, step)) if is_value(first) => format!("{first}-{last}/{step}"),
        Some(_) | None => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join(",")
}

/// Finds the first cron field that fails to parse on its own, and returns a message and a hint.
/// `fields` holds the user's text, and `read` the same fields as passed to the parser.
fn find_invalid_field(
    parser: CronParser,
    fields: &[&str],
    read: &[String],
) -> Option<(String, String)> {
    fields.iter().zip(read).zip(FIELDS).enumerate().find_map(
        |(at, ((field, read), (name, values, _)))| {
            let alone: Vec<_> =
                (0..FIELDS.len()).map(|one| if one == at { read } else { "*" }).collect();
            parser.parse(&alone.join(" ")).err()?;
            let hint =
                format!("use {values}; split a range that wraps around into two, as in 22-23,0-6");
            Some((format!("invalid {name} {field:?}"), hint))
        },
    )
}

/// Parses a cron expression. `N/step` is accepted as a range from N to the last value of the field.
fn parse(expression: &str) -> Result<Cron, CausedFault> {
    let refused = |why: &str, hint: &str| {
        CausedFault::new(
            Code::InvalidArgument,
            format!("{expression:?} is not a cron expression: {why}"),
        )
        .hint(hint.to_owned())
    };
    let invalid = |why: String| {
        refused(
            &why,
            "specify minute, hour, day of the month, month and day of the week, as in '0 3 * * 1-5'",
        )
    };
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let (wild_time, wild_day) = match fields.as_slice() {
        [first, ..] if first.starts_with("CRON_TZ=") || first.starts_with("TZ=") => {
            return Err(refused(
                "a time zone prefix is not supported",
                "remove the prefix, and set the time zone with --tz",
            ));
        }
        [first, ..] if first.eq_ignore_ascii_case("@every") => {
            return Err(refused(
                "@every intervals are not supported",
                "use --every instead of a cron expression",
            ));
        }
        [word] if word.starts_with('@') => (word.eq_ignore_ascii_case("@hourly"), true),
        [minute, hour, day, _, weekday] => {
            let any_wild = |both: [&str; 2]| both.iter().any(|field| field.starts_with('*'));
            (any_wild([minute, hour]), any_wild([day, weekday]))
        }
        _ => return Err(invalid(format!("it has {} fields, not 5", fields.len()))),
    };
    // Traditional cron checks only the first character of a field for a wildcard. That decides how
    // daylight saving time is handled, and whether the day of the month and the day of the week
    // must both match.
    let rule = if wild_time { FixedTimeRule::NoWildcard } else { FixedTimeRule::All };
    let parser = CronParser::builder().fixed_time_rule(rule).dom_and_dow(wild_day).build();
    let closed =
        |(field, (.., last)): (&&str, (_, _, &str))| make_cron_step_ranges_explicit(field, last);
    let closed: Vec<String> = fields.iter().zip(FIELDS).map(closed).collect();
    parser.parse(&closed.join(" ")).map_err(|error| {
        let field =
            find_invalid_field(parser, &fields, &closed).filter(|_| fields.len() == FIELDS.len());
        field.map_or_else(|| invalid(error.to_string()), |(why, hint)| refused(&why, &hint))
    })
}

/// Returns whether the expression matches any date. Checking 28 years is enough, because in that
/// time every date falls on every day of the week.
fn matches_any_date(cron: &Cron) -> bool {
    let matches = |date: Date| {
        let number = |part: i8| u32::from(part.unsigned_abs());
        let weekday =
            Weekday::from_days_from_sunday(number(date.weekday().to_sunday_zero_offset()));
        let month = number(date.month());
        let day = number(date.day());
        cron.pattern.month_match(month).unwrap_or(true)
            && cron.pattern.day_match(date.year().into(), month, day, weekday).unwrap_or(true)
    };
    let days = std::iter::successors(Some(date(2000, 1, 1)), |day| day.tomorrow().ok());
    days.take_while(|day| day.year() < 2028).any(matches)
}

fn timestamp_truncated_to_seconds(ms: u64) -> Option<Timestamp> {
    Timestamp::from_second(i64::try_from(ms / 1_000).ok()?).ok()
}

/// Formats a time for job ids and headers, as in `2026-11-25T18:30:00Z`.
pub(super) fn format_time(ms: u64) -> String {
    timestamp_truncated_to_seconds(ms).unwrap_or(Timestamp::MAX).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(expression: &str, zone: &str) -> Result<Times, CausedFault> {
        Times::from_timing(&Timing::Cron {
            expression: expression.to_owned(),
            zone: zone.to_owned(),
        })
    }

    /// Returns, in UTC, the next three times of a schedule in Berlin after a time in 2027.
    fn next(expression: &str, after: &str) -> String {
        let times = times(expression, "Europe/Berlin").unwrap();
        let after: Timestamp = format!("2027-{after}:00.5Z").parse().unwrap();
        let first = times.next_time_after(u64::try_from(after.as_millisecond()).unwrap());
        let all = std::iter::successors(first, |time| times.next_time_after(*time)).take(3);
        all.map(|time| format_time(time)[5..16].to_owned()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn fixed_time_skipped_by_daylight_saving_runs_once_after_the_gap() {
        assert_eq!(next("30 2 * * *", "03-27T00:00"), "03-27T01:30 03-28T01:00 03-29T00:30");
        assert_eq!(next("0,30 2,3 * * *", "03-28T00:00"), "03-28T01:00 03-28T01:30 03-29T00:00");
    }

    #[test]
    fn fixed_time_repeated_by_daylight_saving_runs_once() {
        assert_eq!(next("30 2 * * *", "10-30T00:00"), "10-30T00:30 10-31T00:30 11-01T01:30");
        assert_eq!(next("30 0-4/2 * * *", "10-31T00:00"), "10-31T00:30 10-31T03:30 10-31T23:30");
        assert_eq!(next("30 2 * * *", "10-31T01:10"), "11-01T01:30 11-02T01:30 11-03T01:30");
    }

    #[test]
    fn wildcard_hours_run_every_hour_across_daylight_saving_changes() {
        assert_eq!(next("30 * * * *", "03-28T00:00"), "03-28T00:30 03-28T01:30 03-28T02:30");
        assert_eq!(next("30 * * * *", "10-31T00:00"), "10-31T00:30 10-31T01:30 10-31T02:30");
        assert_eq!(next("@hourly", "10-30T23:30"), "10-31T00:00 10-31T01:00 10-31T02:00");
    }

    #[test]
    fn day_fields_follow_crontab_semantics() {
        for sunday in ["0 12 * * 7", "0 12 * * 0", "0 12 * jan sun"] {
            assert_eq!(next(sunday, "01-01T00:00"), "01-03T11:00 01-10T11:00 01-17T11:00");
        }
        assert_eq!(next("0 12 5 * 1", "01-01T00:00"), "01-04T11:00 01-05T11:00 01-11T11:00");
        assert_eq!(next("0 12 */2 * 1", "01-01T00:00"), "01-11T11:00 01-25T11:00 02-01T11:00");
        for daily in ["@daily", "@midnight"] {
            assert_eq!(next(daily, "01-01T00:00"), "01-01T23:00 01-02T23:00 01-03T23:00");
        }
        assert_eq!(next("0 0 30 2 *", "01-01T00:00"), "");
    }

    #[test]
    fn expression_with_an_impossible_date_is_parsed_as_never() {
        let is_never = |expression| matches!(times(expression, "UTC").unwrap(), Times::Never);
        assert!(["0 0 30 feb */5", "0 0 31 4,6 *"].into_iter().all(is_never));
        assert!(!["0 0 29 2 */7", "0 0 30 2 1", "0 0 L 2 *", "@yearly"].into_iter().any(is_never));
    }

    #[test]
    fn cron_step_without_a_range_runs_to_the_last_value() {
        assert_eq!(next("50/5 * * * *", "01-01T00:00"), "01-01T00:50 01-01T00:55 01-01T01:50");
        for (open, days) in [("1/2", "1,3,5"), ("mon/2", "1,3,5"), ("sun/3", "0,3,6")] {
            let times = |days| next(&format!("0 0 * * {days}"), "01-01T00:00");
            assert_eq!(times(open), times(days));
        }
        times("/5 * * * *", "UTC").unwrap_err();
    }

    #[test]
    fn a_new_schedule_cannot_have_the_unknown_zone() {
        let check = |zone: &str| {
            let timing = Timing::Cron { expression: "@daily".to_owned(), zone: zone.to_owned() };
            validate_new_schedule_timing(&timing).err().map(|fault| fault.code)
        };
        assert_eq!([check("UTC"), check("Etc/Unknown")], [None, Some(Code::InvalidArgument)]);
    }

    #[test]
    fn cron_errors_name_the_invalid_field_or_the_flag_to_use() {
        for (bad, message, hint) in [
            ("CRON_TZ=Asia/Tokyo 0 6 * * *", "time zone", "--tz"),
            ("@every 5m", "interval", "--every"),
            ("0 23-6 * * *", r#"invalid hour "23-6""#, "22-23,0-6"),
            ("0 9 * * Monday", r#"invalid day of the week "Monday""#, "sun to sat"),
        ] {
            let fault = times(bad, "UTC").unwrap_err();
            assert!(fault.message.contains(message), "{fault:?}");
            assert!(fault.hint.is_some_and(|text| text.contains(hint)), "{bad}");
        }
    }

    #[test]
    fn invalid_cron_expressions_and_time_zones_are_rejected() {
        for bad in [
            "",
            "* * * *",
            "* * * * * *",
            "60 * * * *",
            "*/0 * * * *",
            "@reboot",
            "@x",
            "ä * * * *",
        ] {
            assert_eq!(times(bad, "UTC").unwrap_err().code, Code::InvalidArgument, "{bad}");
        }
        assert!(times("@daily", "Europe/Berlim").unwrap_err().message.contains("Berlim"));
    }
}
