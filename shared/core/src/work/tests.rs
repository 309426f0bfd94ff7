//! Tests which situations raise a warning under the default thresholds, using a real queue machine
//! and simulated time.

use super::refusals::{RefusalLog, Refused};
use super::*;
use crate::Code;
use crate::lock::{self, HolderDetails, LockView, Mode, SessionId, Token, Waiter};
use crate::queue::{
    Backoff, Batch, Command, JobId, NewJob, Outcome, Postpone, Query, QueryResult, QueueMachine,
    Receipt, Request,
};
use crate::raft::LogPosition;

const MINUTE: u64 = 60_000;
const NONE: [&str; 0] = [];

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

struct Work {
    machine: QueueMachine,
    log: ActivityLog,
    now: u64,
    index: u64,
    /// The name of the consumer that sends the next pops.
    worker: Name,
    unused_queues: Vec<Name>,
}

impl Work {
    fn with_jobs(count: usize) -> Self {
        let mut work = Self {
            machine: QueueMachine::new(),
            log: ActivityLog::default(),
            now: 1,
            index: 0,
            worker: name("w"),
            unused_queues: Vec::new(),
        };
        work.push(count, 0);
        work
    }

    fn run(&mut self, command: &Command) -> Outcome {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.now };
        let requests = vec![Request { queue: name("q"), command: command.clone() }];
        let outcome = self.machine.apply(at, &Batch { requests }).outcomes.remove(0);
        self.log.record_command(self.now, &name("q"), command, &outcome, &mut |_| ());
        outcome
    }

    fn push(&mut self, count: usize, delay_ms: u64) {
        self.push_with_priority(count, delay_ms, 5);
    }

    fn push_with_priority(&mut self, count: usize, delay_ms: u64, priority: u8) {
        for _ in 0..count {
            let id = JobId::random(self.index.into());
            let backoff = Backoff::default();
            let (payload, headers) = Default::default();
            let job = NewJob {
                id,
                payload,
                priority,
                delay_ms,
                max_attempts: 0,
                backoff,
                ttl_ms: 0,
                headers,
                ..NewJob::default()
            };
            self.run(&Command::push(vec![job]));
        }
    }

    fn pop(&mut self, max: u32, lease_ms: u64) -> Vec<Receipt> {
        for begins in [true, false] {
            self.log.record_pop(self.now, &name("q"), &self.worker, begins);
        }
        let pop = Command::Pop {
            request: self.index.into(),
            max,
            lease_ms,
            ack: false,
            consumer: self.worker.clone(),
        };
        let Outcome::Popped(popped) = self.run(&pop) else { return Vec::new() };
        popped.jobs.into_iter().map(|job| job.receipt).collect()
    }

    fn finish(&mut self, jobs: u32, takes_ms: u64) {
        let receipts = self.pop(jobs, takes_ms + MINUTE);
        self.now += takes_ms;
        self.run(&Command::ack(receipts));
    }

    fn reject(&mut self, jobs: u32) {
        let receipts = self.pop(jobs, MINUTE);
        self.run(&Command::Reject { receipts, error: "no".to_owned() });
    }

    fn warnings_after(&mut self, ms: u64) -> Vec<&'static str> {
        self.now += ms;
        self.run(&Command::GiveBack { request: u128::MAX });
        let activity = self.log.report(self.now, &[name("q")]).queues.remove(0);
        let query = Query::Facts { queue: name("q"), group: None, lately_ms: activity.span_ms };
        let QueryResult::Facts(Some(facts)) = self.machine.query(self.now, &query) else {
            return vec!["no queue"];
        };
        let of_jobs = activity.returned_jobs().filter_map(|returns| {
            let query = Query::Job { queue: name("q"), id: returns.id.clone() };
            let QueryResult::Job(job) = self.machine.query(self.now, &query) else { return None };
            explain_returns(returns, &job?, &activity, None)
        });
        let mut report = explain_queue(&facts, &activity, Vec::new(), of_jobs.collect());
        report.point_to_unused_queues(&self.unused_queues);
        let findings = report.findings;
        findings
            .iter()
            .filter(|one| one.is_warning)
            .map(|one| one.obstacle.name_and_check_id().0)
            .collect()
    }
}

#[test]
fn no_consumer_warns_after_two_minutes_or_an_hour_for_a_barely_used_queue() {
    let mut backlog = Work::with_jobs(500);
    let mut first = Work::with_jobs(1);
    assert_eq!(backlog.warnings_after(MINUTE), NONE);
    assert_eq!(backlog.warnings_after(MINUTE), ["no_consumer"]);
    assert_eq!(first.warnings_after(59 * MINUTE), NONE);
    assert_eq!(first.warnings_after(MINUTE), ["no_consumer"]);
}

#[test]
fn barely_used_queue_warns_early_if_workers_poll_a_similar_name() {
    for (polled, warnings) in [("Q", ["no_consumer"].as_slice()), ("other", &[])] {
        let mut work = Work { unused_queues: vec![name(polled)], ..Work::with_jobs(1) };
        assert_eq!(work.warnings_after(MINUTE), NONE);
        assert_eq!(work.warnings_after(MINUTE), warnings);
    }
}

#[test]
fn leader_change_restarts_the_no_consumer_timer() {
    let mut work = Work::with_jobs(500);
    work.now += 60 * MINUTE;
    work.log.restart(work.now);
    assert_eq!(work.warnings_after(MINUTE), NONE);
    assert_eq!(work.warnings_after(MINUTE), ["no_consumer"]);
}

#[test]
fn growing_backlog_warns_but_shrinking_backlog_does_not() {
    let mut work = Work::with_jobs(500);
    for _ in 0..100 {
        work.finish(1, 10_000);
        assert_eq!(work.warnings_after(0), NONE);
    }
    for _ in 0..60 {
        work.push(2, 0);
        work.finish(1, 10_000);
    }
    assert_eq!(work.warnings_after(0), ["busy"]);
}

#[test]
fn slow_jobs_warn_only_when_one_takes_much_longer_than_usual() {
    let mut work = Work::with_jobs(20);
    work.finish(1, 10 * MINUTE);
    work.pop(1, 600 * MINUTE);
    assert_eq!(work.warnings_after(20 * MINUTE), NONE);
    assert_eq!(work.warnings_after(11 * MINUTE), ["busy"]);
}

#[test]
fn push_delay_does_not_count_as_waiting_time() {
    let mut work = Work::with_jobs(0);
    work.push(20, 60 * MINUTE);
    work.now += 60 * MINUTE - 1_000;
    work.pop(1, MINUTE);
    assert_eq!(work.warnings_after(2_000), NONE);
}

#[test]
fn rare_dead_letters_do_not_warn_but_a_recent_burst_does() {
    let mut work = Work::with_jobs(505);
    work.reject(5);
    work.finish(500, 10);
    assert_eq!(work.warnings_after(30 * MINUTE), NONE);
    work.push(5, 0);
    work.reject(5);
    assert_eq!(work.warnings_after(0), ["jobs_die"]);
}

#[test]
fn leases_that_run_out_warn_until_jobs_succeed() {
    let mut work = Work::with_jobs(3);
    for _ in 0..3 {
        work.pop(3, 1_000);
        work.now += 2_000;
    }
    assert_eq!(work.warnings_after(0), ["leases_run_out"]);
    work.finish(3, 2_000);
    assert_eq!(work.warnings_after(0), NONE);
}

#[test]
fn held_lock_with_waiters_warns_unless_it_has_a_note_and_a_short_lease() {
    let session = SessionId(1);
    let mode = Mode::Exclusive;
    let owner = name("a");
    let holder = lock::Holder { owner, session, mode, token: Token(7), count: 1, expires_in_ms: 1 };
    let waiter = Waiter {
        owner: name("b"),
        session,
        mode,
        position: 1,
        waiting_ms: 1,
        group: Vec::new(),
        upgrade: false,
    };
    let holders = vec![holder.clone()];
    let waiters = vec![waiter; 3];
    let view = LockView {
        name: name("l"),
        mode: Some(mode),
        holders,
        waiters,
        delay: None,
        more_holders: 0,
        more_waiters: 0,
    };
    let warns_with_lease = |minutes: u64, note: Option<&str>, expires_in_ms| {
        let holder = lock::Holder { expires_in_ms, ..holder.clone() };
        let note = note.map(str::to_owned);
        let held_ms = Some(minutes * MINUTE);
        let details = HolderDetails { lock: name("l"), holder, note, held_ms, hold_left_ms: None };
        explain_lock(&view, Some(&details)).unwrap().is_warning
    };
    assert!(warns_with_lease(2, Some("build 4711"), 720 * MINUTE));
    let warns = |minutes, note| warns_with_lease(minutes, note, 15_000);
    assert_eq!([warns(1, None), warns(2, None), warns(600, Some("at a:1"))], [false, true, false]);
}

#[test]
fn repeated_refusals_are_reported_until_they_stop() {
    let mut log = RefusalLog::default();
    let why = "password=hunter2 is wrong, and so is \"card hunter2\"";
    let refused = Refused {
        protocol: "http",
        code: Code::Denied,
        asked: "GET /",
        name: None,
        why,
        fix: None,
    };
    for round in 0..5 {
        assert_eq!(log.problems(round * 5_000), []);
        log.record(round * 5_000, "a", refused);
    }
    // Many distinct refusals, as from a scanner, must not evict the recurring one.
    for path in 0..1_000 {
        log.record(21_000, "b", Refused { asked: &path.to_string(), ..refused });
    }
    let [problem] = log.problems(MINUTE).try_into().unwrap();
    assert!(
        problem.what.summary.starts_with("GET / from a")
            && !problem.what.message.contains("hunter2")
    );
    log.record(2 * MINUTE, "a", refused);
    assert_eq!(log.problems(2 * MINUTE), []);
}

#[test]
fn cache_warns_only_if_it_quickly_evicts_unread_values() {
    for (reads, step_ms, warns) in [(0, 1_000, true), (3, 1_000, false), (0, MINUTE, false)] {
        let mut turnover = Turnover::default();
        (0..10).for_each(|step| turnover.record_eviction(step * step_ms, &[reads, 0], 10, 100));
        assert_eq!(turnover.problem(10 * step_ms).is_some(), warns);
    }
}

#[test]
fn consumer_that_renews_after_a_leader_change_is_not_reported_silent() {
    let mut work = Work::with_jobs(2);
    work.finish(1, 10);
    let receipts = work.pop(1, 60 * MINUTE);
    work.log.restart(work.now);
    for _ in 0..5 {
        work.run(&Command::Extend { receipts: receipts.clone(), lease_ms: 60 * MINUTE });
        assert_eq!(work.warnings_after(MINUTE), NONE);
    }
    assert_eq!(work.warnings_after(30 * MINUTE), ["silent_consumer"]);
}

#[test]
fn longer_lease_immediately_clears_the_expired_lease_warning() {
    let mut work = Work::with_jobs(3);
    for lease_ms in [1_000, 1_000, 1_000, MINUTE] {
        work.now += 2_000;
        work.pop(3, lease_ms);
    }
    assert_eq!(work.warnings_after(0), NONE);
}

#[test]
fn late_acks_warn_even_if_they_affect_few_jobs() {
    let mut work = Work::with_jobs(60);
    for _ in 0..3 {
        let late = work.pop(1, MINUTE + 10);
        work.now += MINUTE + 20;
        work.finish(20, 10);
        work.run(&Command::ack(late));
    }
    assert_eq!(work.warnings_after(0), ["leases_run_out"]);
}

#[test]
fn warnings_allow_for_the_push_delay_and_for_a_slow_first_job() {
    let mut work = Work::with_jobs(0);
    work.push(20, 5 * MINUTE);
    assert_eq!(work.warnings_after(6 * MINUTE), NONE);
    work.pop(1, 60 * MINUTE);
    assert_eq!(work.warnings_after(9 * MINUTE), NONE);
    assert_eq!(work.warnings_after(MINUTE), ["busy"]);
}

#[test]
fn truncating_a_long_error_never_reveals_a_password() {
    for before in 0..300 {
        let error = format!("{} postgres://app:QQQQ@db {}", "x".repeat(before), "y".repeat(300));
        assert!(!failure::masked_summary(&error).contains('Q'), "after {before}");
    }
}

#[test]
fn delayed_job_rescheduled_to_now_triggers_the_no_consumer_warning() {
    let mut work = Work::with_jobs(0);
    let id = JobId::random(work.index.into());
    work.push(1, 24 * 60 * MINUTE);
    let change = crate::queue::JobChange::Reschedule { delay_ms: 0, at_ms: None };
    work.run(&Command::ChangeJob { id, change });
    assert_eq!(work.warnings_after(90 * MINUTE), ["no_consumer"]);
}

impl Work {
    fn nack(&mut self, delay_ms: Option<u64>) {
        let receipts = self.pop(1, MINUTE);
        self.run(&Command::Nack { receipts, delay_ms, error: "no database".to_owned() });
    }

    fn workers(&mut self) -> Vec<Worker> {
        self.log.report(self.now, &[name("q")]).queues.remove(0).workers
    }
}

#[test]
fn failing_worker_among_healthy_ones_is_reported_until_it_stops() {
    let mut work = Work::with_jobs(100);
    for _ in 0..12 {
        work.worker = name("bad");
        work.nack(None);
        work.worker = name("good");
        work.finish(1, 10);
    }
    assert_eq!(work.warnings_after(0), ["worker_fails"]);
    let counts: Vec<_> = work.workers().iter().map(|one| (one.done, one.failed)).collect();
    assert_eq!(counts, [(0, 12), (12, 0)]);
    work.finish(100, 3 * MINUTE);
    assert!(!work.warnings_after(0).contains(&"worker_fails"));
}

#[test]
fn no_worker_is_blamed_if_all_fail_or_one_job_keeps_failing() {
    let mut work = Work::with_jobs(5);
    work.worker = name("other");
    work.finish(5, 10);
    work.worker = name("w");
    work.push(1, 0);
    (0..12).for_each(|_| work.nack(Some(0)));
    assert_eq!(work.warnings_after(0), ["jobs_fail"]);
    work.push(100, 0);
    for worker in ["w", "other"].repeat(12) {
        work.worker = name(worker);
        work.nack(None);
    }
    assert_eq!(work.warnings_after(0), ["jobs_fail"]);
}

#[test]
fn a_job_that_hangs_among_short_ones_warns_although_its_lease_is_renewed() {
    let warnings_after_minutes = |usual_ms, minutes| {
        let mut work = Work::with_jobs(11);
        work.finish(10, usual_ms);
        let receipts = work.pop(1, 2 * MINUTE);
        for _ in 0..minutes {
            work.now += MINUTE;
            work.run(&Command::Extend { receipts: receipts.clone(), lease_ms: 2 * MINUTE });
        }
        let worker = work.workers().remove(0);
        assert_eq!((worker.running, worker.oldest_lease_ms), (1, Some(minutes * MINUTE)));
        work.warnings_after(0)
    };
    assert_eq!(warnings_after_minutes(10, 4), NONE);
    assert_eq!(warnings_after_minutes(10, 5), ["long_job"]);
    assert_eq!(warnings_after_minutes(2 * MINUTE, 19), NONE);
}

#[test]
fn repeatedly_postponed_jobs_trigger_the_no_progress_warning() {
    let mut work = Work::with_jobs(500);
    for _ in 0..130 {
        work.now += 1_000;
        work.nack(Some(1_000));
    }
    assert_eq!(work.warnings_after(0), ["no_progress"]);
    work.finish(1, 10);
    assert_eq!(work.warnings_after(0), NONE);
}

#[test]
fn postponed_jobs_warn_only_if_their_backlog_grows() {
    let warnings_after_ten_minutes = |new_jobs| {
        let mut work = Work::with_jobs(3);
        for _ in 0..20 {
            work.now += MINUTE / 2;
            work.push(new_jobs, 0);
            let receipts = work.pop(100, MINUTE);
            work.run(&Command::Postpone(Postpone {
                receipts,
                delay_ms: 20_000,
                note: String::new(),
            }));
        }
        assert_eq!(work.workers()[0].running, 0);
        work.warnings_after(0)
    };
    assert_eq!(warnings_after_ten_minutes(0), NONE);
    assert_eq!(warnings_after_ten_minutes(1), ["no_progress"]);
}

#[test]
fn a_steady_share_of_dying_jobs_warns() {
    let mut work = Work::with_jobs(510);
    work.reject(10);
    work.finish(500, 10);
    assert_eq!(work.warnings_after(0), ["jobs_die"]);
}

#[test]
fn released_and_expired_jobs_are_not_counted_as_running() {
    let mut work = Work::with_jobs(2);
    let receipts = work.pop(1, MINUTE);
    work.pop(1, MINUTE);
    work.run(&Command::Release { receipts });
    assert_eq!(work.workers()[0].running, 1);
    work.now += MINUTE;
    assert_eq!(work.workers()[0].running, 0);
}

#[test]
fn a_job_that_keeps_losing_its_worker_warns_among_jobs_that_succeed() {
    let mut work = Work::with_jobs(1);
    for (lost, warnings) in [(1, &[][..]), (2, &[]), (3, &[]), (4, &["job_returns"])] {
        assert_eq!(work.pop(1, 30_000).len(), 1, "{lost}");
        work.push(30, 0);
        work.finish(30, 100);
        assert_eq!(work.warnings_after(30_000), warnings, "{lost}");
        work.now += 10_000;
    }
    work.finish(1, 100);
    assert_eq!(work.warnings_after(0), NONE);
}

#[test]
fn a_silent_consumer_warns_after_a_minute_if_jobs_are_short() {
    for (usual_ms, warnings) in [(1_000, ["silent_consumer"].as_slice()), (MINUTE, &[])] {
        let mut work = Work::with_jobs(14);
        work.finish(10, usual_ms);
        work.pop(4, 60 * MINUTE);
        assert_eq!(work.warnings_after(MINUTE - 1), NONE);
        assert_eq!(work.warnings_after(1), warnings);
    }
}

#[test]
fn a_job_that_higher_priorities_keep_overtaking_warns() {
    let mut work = Work::with_jobs(0);
    work.push_with_priority(1, 0, 0);
    let mut warnings_after = |seconds| {
        for _ in 0..seconds {
            work.push_with_priority(1, 0, 9);
            work.finish(1, 1_000);
        }
        work.warnings_after(0)
    };
    assert_eq!(warnings_after(119), NONE);
    assert_eq!(warnings_after(2), ["passed_over"]);
}

#[test]
fn one_long_job_among_short_ones_warns_only_after_five_minutes() {
    let mut work = Work::with_jobs(11);
    work.finish(10, 1_000);
    work.pop(1, 30 * MINUTE);
    assert_eq!(work.warnings_after(4 * MINUTE), NONE);
    assert_eq!(work.warnings_after(MINUTE), ["silent_consumer"]);
}

#[test]
fn a_backlog_that_drains_beside_urgent_jobs_is_not_passed_over() {
    let mut work = Work::with_jobs(0);
    work.push_with_priority(500, 0, 0);
    for _ in 0..50 {
        work.finish(5, 1_000);
        work.push_with_priority(1, 0, 9);
        work.finish(1, 1_000);
        assert!(!work.warnings_after(0).contains(&"passed_over"));
    }
}

#[test]
fn a_job_that_is_overtaken_since_before_a_failover_warns() {
    let mut work = Work::with_jobs(0);
    work.push_with_priority(1, 0, 0);
    work.now += MINUTE;
    work.log = ActivityLog::default();
    work.log.restart(work.now);
    for _ in 0..125 {
        work.push_with_priority(1, 0, 9);
        work.finish(1, 1_000);
    }
    assert_eq!(work.warnings_after(0), ["passed_over"]);
}

#[test]
fn a_job_that_keeps_failing_warns_only_if_its_attempts_have_no_limit() {
    for (max_attempts, warnings) in [(20, &[][..]), (0, &["job_returns"])] {
        let mut work = Work::with_jobs(0);
        let job = NewJob { id: JobId::random(u128::MAX), max_attempts, ..NewJob::default() };
        work.run(&Command::push(vec![job]));
        for _ in 0..8 {
            let receipts = work.pop(1, MINUTE);
            work.run(&Command::Nack { receipts, delay_ms: None, error: "no host".to_owned() });
            work.push_with_priority(10, 0, 9);
            work.finish(10, 100);
            work.now += 30 * MINUTE;
        }
        work.pop(1, MINUTE);
        assert_eq!(work.warnings_after(0), warnings, "{max_attempts}");
    }
}

#[test]
fn jobs_that_expired_while_waiting_need_workers_and_not_a_redrive() {
    let cause = crate::queue::EXPIRED.to_owned();
    let fix = Obstacle::JobsDie { dead: 9, last_ms_ago: 0, cause, error: None }.fix(&name("q"));
    assert!(fix.contains("start more workers") && !fix.contains("redrive"), "{fix}");
}
