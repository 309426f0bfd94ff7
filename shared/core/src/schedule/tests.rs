//! Tests of the scheduling logic.

use super::*;
use crate::protocol::fault::Code;
use crate::queue::{Backoff, JobId, NewJob};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

fn name() -> JobId {
    JobId::parse("s").unwrap()
}

fn interval_schedule(interval_ms: u64, missed: Missed) -> Schedule {
    let job = NewJob {
        id: JobId::random(7),
        payload: b"p".to_vec(),
        priority: 0,
        delay_ms: 0,
        max_attempts: 5,
        backoff: Backoff::default(),
        ttl_ms: 0,
        headers: Vec::new(),
        ..NewJob::default()
    };
    Schedule { timing: Timing::Every { interval_ms }, missed, job }
}

fn calendar(interval_ms: u64) -> impl Fn(u64) -> Option<u64> {
    move |ms| Some((ms / interval_ms + 1) * interval_ms)
}

fn put(schedule: Schedule) -> ScheduleChange {
    ScheduleChange::Put(Box::new(schedule.into()))
}

/// Applies a change to an hourly schedule, using `now_ms` as the request id.
fn apply_change(
    old: Option<&Record>,
    asked: &ScheduleChange,
    now_ms: u64,
) -> (Record, ScheduleStatus) {
    let done =
        apply_schedule_change(&name(), old, asked, now_ms.into(), now_ms, &calendar(HOUR)).unwrap();
    (done.record.unwrap(), done.status)
}

/// Fires a new schedule until it has caught up with `now_ms`. Returns the times that got a job, and
/// the number of missed runs.
fn fire_until_caught_up(interval_ms: u64, missed: Missed, now_ms: u64) -> (Vec<u64>, usize) {
    let (record, _) = apply_change(None, &put(interval_schedule(interval_ms, missed)), 0);
    let mut record = Record { next_ms: Some(interval_ms), ..record };
    let mut times = Vec::new();
    let mut missed = 0;
    while let Some(step) = record.fire(now_ms, &calendar(interval_ms)) {
        times.extend(step.time_ms);
        missed += step.count_missed_runs(&calendar(interval_ms));
        record = step.record;
    }
    assert_eq!(
        (record.next_ms, record.last_ms),
        (calendar(interval_ms)(now_ms), times.last().copied())
    );
    (times, missed)
}

#[test]
fn every_run_within_the_grace_period_pushes_a_job() {
    for missed in Missed::ALL {
        assert_eq!(fire_until_caught_up(30_000, missed, 29_999), (vec![], 0));
        assert_eq!(fire_until_caught_up(30_000, missed, 90_000), (vec![30_000, 60_000, 90_000], 0));
    }
}

#[test]
fn missed_run_policy_applies_after_the_grace_period() {
    let late = 3 * HOUR + MINUTE + 1;
    assert_eq!(fire_until_caught_up(HOUR, Missed::RunOnce, late), (vec![3 * HOUR], 2));
    assert_eq!(fire_until_caught_up(HOUR, Missed::Skip, late), (vec![], 3));
    assert_eq!(fire_until_caught_up(HOUR, Missed::Skip, late - 1), (vec![3 * HOUR], 2));
    assert_eq!(fire_until_caught_up(HOUR, Missed::All, late), (vec![HOUR, 2 * HOUR, 3 * HOUR], 0));
}

#[test]
fn catch_up_is_limited_to_the_latest_thousand_runs() {
    let now_ms = 50 * 365 * 24 * HOUR;
    let latest = (0..1_000).rev().map(|back| now_ms - back * 1_000).collect();
    assert_eq!(fire_until_caught_up(1_000, Missed::All, now_ms), (latest, CATCH_UP_MAX));
}

#[test]
fn re_adding_a_schedule_keeps_its_pending_run_and_paused_state() {
    let add = put(interval_schedule(HOUR, Missed::Skip));
    let other = put(interval_schedule(HOUR, Missed::All));
    let (first, _) = apply_change(None, &add, 0);
    assert_eq!(
        apply_change(Some(&first), &add, 5 * HOUR),
        (first.clone(), ScheduleStatus::Unchanged)
    );
    let (replaced, status) = apply_change(Some(&first), &other, 5 * HOUR);
    assert_eq!((replaced.next_ms, status), (Some(HOUR), ScheduleStatus::Replaced));
    let (paused, _) = apply_change(Some(&first), &ScheduleChange::Pause, 1);
    assert_eq!(apply_change(Some(&paused), &add, 2), (paused.clone(), ScheduleStatus::Unchanged));
    assert_eq!(
        apply_change(Some(&paused), &ScheduleChange::Resume, 5 * HOUR).0.next_ms,
        Some(6 * HOUR)
    );
}

#[test]
fn schedule_changes_never_repeat_a_past_run_even_with_a_slow_clock() {
    let (first, _) = apply_change(None, &put(interval_schedule(HOUR, Missed::RunOnce)), 0);
    let fired = first.fire(2 * HOUR, &calendar(HOUR)).unwrap().record;
    let (paused, _) = apply_change(Some(&fired), &ScheduleChange::Pause, 1);
    let schedule = interval_schedule(HOUR, Missed::All);
    let imported = NewSchedule { next_ms: Some(HOUR), ..schedule.into() };
    for (old, asked) in [
        (&paused, ScheduleChange::Resume),
        (&fired, put(interval_schedule(MINUTE, Missed::All))),
        (&fired, ScheduleChange::Put(Box::new(imported))),
    ] {
        assert_eq!(apply_change(Some(old), &asked, 2).0.next_ms, Some(3 * HOUR), "{asked:?}");
    }
}

#[test]
fn a_repeated_request_changes_nothing() {
    let (first, _) = apply_change(None, &put(interval_schedule(HOUR, Missed::RunOnce)), 0);
    let (run, status) = apply_change(Some(&first), &ScheduleChange::Run, 1);
    assert_ne!(run, first);
    assert_eq!(apply_change(Some(&run), &ScheduleChange::Run, 1), (run.clone(), status));
    let (paused, _) = apply_change(Some(&run), &ScheduleChange::Pause, 2);
    let (resumed, _) = apply_change(Some(&paused), &ScheduleChange::Resume, 3);
    assert_eq!(apply_change(Some(&resumed), &ScheduleChange::Pause, 2).0, resumed);
}

#[test]
fn invalid_intervals_and_oversized_payloads_are_rejected() {
    let code = |schedule: Schedule| schedule.check(&name()).err().map(|fault| fault.code);
    for interval_ms in [0, 1_500, 367 * 24 * HOUR] {
        assert_eq!(code(interval_schedule(interval_ms, Missed::All)), Some(Code::InvalidArgument));
    }
    let mut large = interval_schedule(HOUR, Missed::All);
    large.job.payload = vec![0; PAYLOAD_MAX];
    assert_eq!(code(large.clone()), None);
    large.job.headers = (0..1_000).map(|name| (format!("{name}"), "v".to_owned())).collect();
    assert_eq!(code(large.clone()), None);
    large.job.payload.push(0);
    assert_eq!(code(large), Some(Code::LimitReached));
}

#[test]
fn time_of_day_ignores_a_single_wrong_clock() {
    assert_eq!(median_wall_clock_ms(&[HOUR + 1, 9 * HOUR, HOUR], 3, None), Some(HOUR + 1));
    assert_eq!(median_wall_clock_ms(&[HOUR + 1, 0, HOUR], 3, None), Some(HOUR));
    assert_eq!(median_wall_clock_ms(&[9 * HOUR, HOUR], 3, None), Some(HOUR));
    assert_eq!(median_wall_clock_ms(&[0, HOUR], 3, Some(HOUR - 5)), Some(HOUR));
    assert_eq!(median_wall_clock_ms(&[HOUR], 3, Some(HOUR)), None);
    assert_eq!(median_wall_clock_ms(&[HOUR], 1, None), Some(HOUR));
    assert!(has_majority_agreement(&[HOUR + 9, HOUR], 3));
    assert!(!has_majority_agreement(&[0, HOUR], 3) && !has_majority_agreement(&[HOUR, HOUR], 4));
}

#[test]
fn catching_up_calls_the_calendar_once_per_job() {
    let steps = std::cell::Cell::new(0);
    let counted = |ms| calendar(MINUTE)(ms).inspect(|_| steps.set(steps.get() + 1));
    let (record, _) = apply_change(None, &put(interval_schedule(MINUTE, Missed::All)), 0);
    let first = record.fire(24 * HOUR, &counted);
    steps.set(0);
    let all: Vec<_> = std::iter::successors(first, |step| step.next(24 * HOUR, &counted)).collect();
    assert_eq!((all.len(), all.last().unwrap().time_ms), (CATCH_UP_MAX, Some(24 * HOUR)));
    assert!(all.iter().skip(1).all(|step| step.count_missed_runs(&counted) == 0));
    assert_eq!(steps.get(), CATCH_UP_MAX - 1);
}

#[test]
fn job_ttl_counts_from_the_scheduled_time() {
    let late = |ttl_ms, late_ms| {
        let mut one = interval_schedule(HOUR, Missed::RunOnce).job;
        one.ttl_ms = ttl_ms;
        deduct_lateness_from_ttl(&mut one, late_ms);
        assert_eq!(one.redrive_ttl_ms, ttl_ms);
        (one.ttl_ms, one.history.is_some_and(|past| past.cause.is_some()))
    };
    assert_eq!(late(MINUTE, 1_000), (59_000, false));
    assert_eq!(late(MINUTE, 5 * HOUR), (MINUTE, true));
    assert_eq!(late(0, 5 * HOUR), (0, false));
}
