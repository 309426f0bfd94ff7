//! Tests of the decisions about schedules.

use super::*;
use crate::protocol::fault::Code;
use crate::queue::{Backoff, JobId, NewJob};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

fn name() -> JobId {
    JobId::parse("s").unwrap()
}

fn every(interval_ms: u64, missed: Missed) -> Schedule {
    let job = NewJob {
        id: JobId::random(7),
        payload: b"p".to_vec(),
        priority: 0,
        delay_ms: 0,
        max_attempts: 5,
        backoff: Backoff::default(),
        ttl_ms: 0,
        headers: Vec::new(),
    };
    Schedule { timing: Timing::Every { interval_ms }, missed, job: job.into() }
}

fn calendar(interval_ms: u64) -> impl Fn(u64) -> Option<u64> {
    move |ms| Some((ms / interval_ms + 1) * interval_ms)
}

fn put(schedule: Schedule) -> ScheduleChange {
    ScheduleChange::Put(Box::new(schedule.into()))
}

/// Changes an hourly schedule, with the time as the id of the request.
fn changed(old: Option<&Record>, asked: &ScheduleChange, now_ms: u64) -> (Record, ScheduleStatus) {
    let done = change(&name(), old, asked, now_ms.into(), now_ms, &calendar(HOUR)).unwrap();
    (done.record.unwrap(), done.status)
}

/// The times that get a job at `now_ms` if the first one is pending, and how many get none.
fn fired(interval_ms: u64, missed: Missed, now_ms: u64) -> (Vec<u64>, usize) {
    let (record, _) = changed(None, &put(every(interval_ms, missed)), 0);
    let mut record = Record { next_ms: Some(interval_ms), ..record };
    let mut times = Vec::new();
    let mut missed = 0;
    while let Some(step) = record.fire(now_ms, &calendar(interval_ms)) {
        times.extend(step.time_ms);
        missed += step.missed(&calendar(interval_ms));
        record = step.record;
    }
    assert_eq!(
        (record.next_ms, record.last_ms),
        (calendar(interval_ms)(now_ms), times.last().copied())
    );
    (times, missed)
}

#[test]
fn within_the_grace_every_time_gets_its_job() {
    for missed in Missed::ALL {
        assert_eq!(fired(30_000, missed, 29_999), (vec![], 0));
        assert_eq!(fired(30_000, missed, 90_000), (vec![30_000, 60_000, 90_000], 0));
    }
}

#[test]
fn after_the_grace_the_policy_decides() {
    let late = 3 * HOUR + MINUTE + 1;
    assert_eq!(fired(HOUR, Missed::RunOnce, late), (vec![3 * HOUR], 2));
    assert_eq!(fired(HOUR, Missed::Skip, late), (vec![], 3));
    assert_eq!(fired(HOUR, Missed::Skip, late - 1), (vec![3 * HOUR], 2));
    assert_eq!(fired(HOUR, Missed::All, late), (vec![HOUR, 2 * HOUR, 3 * HOUR], 0));
}

#[test]
fn after_fifty_years_the_latest_thousand_are_caught_up() {
    let now_ms = 50 * 365 * 24 * HOUR;
    let latest = (0..1_000).rev().map(|back| now_ms - back * 1_000).collect();
    assert_eq!(fired(1_000, Missed::All, now_ms), (latest, CATCH_UP_MAX));
}

#[test]
fn adding_again_keeps_the_pending_time_and_the_pause() {
    let add = put(every(HOUR, Missed::Skip));
    let other = put(every(HOUR, Missed::All));
    let (first, _) = changed(None, &add, 0);
    assert_eq!(changed(Some(&first), &add, 5 * HOUR), (first.clone(), ScheduleStatus::Unchanged));
    let (replaced, status) = changed(Some(&first), &other, 5 * HOUR);
    assert_eq!((replaced.next_ms, status), (Some(HOUR), ScheduleStatus::Replaced));
    let (paused, _) = changed(Some(&first), &ScheduleChange::Pause, 1);
    assert_eq!(changed(Some(&paused), &add, 2), (paused.clone(), ScheduleStatus::Unchanged));
    assert_eq!(changed(Some(&paused), &ScheduleChange::Resume, 5 * HOUR).0.next_ms, Some(6 * HOUR));
}

#[test]
fn no_change_brings_a_time_back_even_by_a_slow_clock() {
    let (first, _) = changed(None, &put(every(HOUR, Missed::RunOnce)), 0);
    let fired = first.fire(2 * HOUR, &calendar(HOUR)).unwrap().record;
    let (paused, _) = changed(Some(&fired), &ScheduleChange::Pause, 1);
    let schedule = every(HOUR, Missed::All);
    let imported = NewSchedule { next_ms: Some(HOUR), ..schedule.into() };
    for (old, asked) in [
        (&paused, ScheduleChange::Resume),
        (&fired, put(every(MINUTE, Missed::All))),
        (&fired, ScheduleChange::Put(Box::new(imported))),
    ] {
        assert_eq!(changed(Some(old), &asked, 2).0.next_ms, Some(3 * HOUR), "{asked:?}");
    }
}

#[test]
fn a_repeated_request_changes_nothing() {
    let (first, _) = changed(None, &put(every(HOUR, Missed::RunOnce)), 0);
    let (run, status) = changed(Some(&first), &ScheduleChange::Run, 1);
    assert_ne!(run, first);
    assert_eq!(changed(Some(&run), &ScheduleChange::Run, 1), (run.clone(), status));
    let (paused, _) = changed(Some(&run), &ScheduleChange::Pause, 2);
    let (resumed, _) = changed(Some(&paused), &ScheduleChange::Resume, 3);
    assert_eq!(changed(Some(&resumed), &ScheduleChange::Pause, 2).0, resumed);
}

#[test]
fn limits_are_checked() {
    let code = |schedule: Schedule| schedule.check(&name()).err().map(|fault| fault.code);
    for interval_ms in [0, 1_500, 367 * 24 * HOUR] {
        assert_eq!(code(every(interval_ms, Missed::All)), Some(Code::InvalidArgument));
    }
    let mut large = every(HOUR, Missed::All);
    large.job.job.payload = vec![0; PAYLOAD_MAX];
    assert_eq!(code(large.clone()), None);
    large.job.job.headers = (0..1_000).map(|name| (format!("{name}"), "v".to_owned())).collect();
    assert_eq!(code(large.clone()), None);
    large.job.job.payload.push(0);
    assert_eq!(code(large), Some(Code::LimitReached));
}

#[test]
fn one_wrong_clock_does_not_count() {
    assert_eq!(time_of_day(&[HOUR + 1, 9 * HOUR, HOUR], 3, None), Some(HOUR + 1));
    assert_eq!(time_of_day(&[HOUR + 1, 0, HOUR], 3, None), Some(HOUR));
    assert_eq!(time_of_day(&[9 * HOUR, HOUR], 3, None), Some(HOUR));
    assert_eq!(time_of_day(&[0, HOUR], 3, Some(HOUR - 5)), Some(HOUR));
    assert_eq!(time_of_day(&[HOUR], 3, Some(HOUR)), None);
    assert_eq!(time_of_day(&[HOUR], 1, None), Some(HOUR));
    assert!(is_settled(&[HOUR + 9, HOUR], 3));
    assert!(!is_settled(&[0, HOUR], 3) && !is_settled(&[HOUR, HOUR], 4));
}

#[test]
fn catching_up_takes_one_step_of_the_calendar_for_each_job() {
    let steps = std::cell::Cell::new(0);
    let counted = |ms| calendar(MINUTE)(ms).inspect(|_| steps.set(steps.get() + 1));
    let (record, _) = changed(None, &put(every(MINUTE, Missed::All)), 0);
    let first = record.fire(24 * HOUR, &counted);
    steps.set(0);
    let all: Vec<_> = std::iter::successors(first, |step| step.next(24 * HOUR, &counted)).collect();
    assert_eq!((all.len(), all.last().unwrap().time_ms), (CATCH_UP_MAX, Some(24 * HOUR)));
    assert!(all.iter().skip(1).all(|step| step.missed(&counted) == 0));
    assert_eq!(steps.get(), CATCH_UP_MAX - 1);
}

#[test]
fn a_time_to_live_counts_from_the_time_that_the_job_is_for() {
    let late = |ttl_ms, late_ms| {
        let mut one = every(HOUR, Missed::RunOnce).job;
        one.job.ttl_ms = ttl_ms;
        deduct_lateness_from_ttl(&mut one, late_ms);
        (one.job.ttl_ms, one.options.history.is_some_and(|past| past.cause.is_some()))
    };
    assert_eq!(late(MINUTE, 1_000), (59_000, false));
    assert_eq!(late(MINUTE, 5 * HOUR), (MINUTE, true));
    assert_eq!(late(0, 5 * HOUR), (0, false));
}
