//! Fuzz targets for queue exports and schedules.

use dsd::roles::queue::Times;
use dsync_core::queue::JobId;
use dsync_core::schedule::{Missed, Record, Schedule, Timing};
use dsync_ops::human::printable_json;
use dsync_ops::queue::{blank_job, read_job};

use self::format::{Line, job_line};

/// The export format of `dsctl`, included by path because `dsctl` is not a library. The file
/// depends on nothing else in that crate.
#[path = "../../../../cli/src/queue/export/format.rs"]
#[expect(dead_code, reason = "what only an export needs")]
mod format;

/// Fuzzes the lines of a queue export. A job that parses must survive being written and parsed
/// again.
pub fn exports(bytes: &[u8]) {
    for line in String::from_utf8_lossy(bytes).lines() {
        if Line::is_metadata_line(line) {
            if let Ok(Line::Schedule(schedule)) = serde_json::from_str(line)
                && let Ok((name, new)) = schedule.parse_schedule()
            {
                drop(new.schedule.check(&name));
            }
        } else if let Ok(job) = read_job(line, &blank_job(), 1) {
            let written = job_line(&job);
            let again = read_job(&printable_json(&written), &blank_job(), 1);
            assert_eq!(
                again.map(|job| job_line(&job)).map_err(dsync_ops::Error::into_fault),
                Ok(written)
            );
        }
    }
}

/// Fuzzes cron schedules. Their times must increase, and a schedule that is behind must find its
/// next time.
///
/// The input has four lines: the expression, the time zone, the start time, and the minutes since
/// then.
pub fn schedules(bytes: &[u8]) {
    const YEAR_2020_MS: u64 = 1_577_836_800_000;
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.lines().map(str::to_owned);
    let [expression, zone, from, behind] =
        std::array::from_fn(|_| lines.next().unwrap_or_default());
    let ms = |minutes: String| minutes.parse::<u64>().unwrap_or(0) % 20_000_000 * 60_000;
    let timing = Timing::Cron { expression, zone };
    let schedule = Schedule { timing, missed: Missed::RunOnce, job: blank_job() };
    let name = JobId::parse("s").expect("a name");
    let Ok(times) = schedule
        .check(&name)
        .map_err(Into::into)
        .and_then(|()| Times::from_timing(&schedule.timing))
    else {
        return;
    };
    let calendar = |ms| times.next_time_after(ms);
    let from = YEAR_2020_MS + ms(from);
    let next_ms = calendar(from);
    let now = from + ms(behind);
    let record = Record {
        schedule,
        is_paused: false,
        next_ms,
        last_ms: None,
        problem: None,
        requests: Vec::new(),
    };
    if let Some(fired) = record.fire(now, &calendar) {
        assert!(fired.time_ms.is_some_and(|time| time <= now), "{fired:?}");
        assert!(fired.record.next_ms.is_none_or(|next| next > now), "{fired:?}");
    }
    assert!(record.view(name, &calendar).next_ms.is_sorted_by(|one, next| one < next));
}
