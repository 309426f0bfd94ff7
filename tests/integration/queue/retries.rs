//! Tests the default attempts, and the order of jobs that keep failing. Each scenario runs in the
//! state machine and in Redis, on a clock that the test controls.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, Delivery, JobChange, JobId, JobView, NewJob, Outcome, Query, QueryResult, Settings,
    Settled,
};
use dsync_harness::jobs::test_client::{ids, receipts};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::{Differential, Scripts};
use dsync_ops::queue::blank_job;

const LEASE_MS: u64 = 30_000;
const HOUR_MS: u64 = 3_600_000;
const KILLER: &str = "its lease expired 5 times in a row";

/// One queue in both stores. Every step fails if they disagree.
struct Stores<'a> {
    both: Differential<'a>,
    requests: u128,
}

impl Stores<'_> {
    fn run(&mut self, command: Command) -> Outcome {
        self.both.run(&[command]).unwrap().remove(0)
    }

    fn push(&mut self, jobs: impl IntoIterator<Item = NewJob>) {
        self.run(Command::push(jobs.into_iter().collect()));
    }

    fn configure(&mut self, settings: Settings) {
        self.run(Command::Configure { settings });
    }

    fn advance(&mut self, ms: u64) {
        self.both.now += ms;
        self.both.run(&[]).unwrap();
        self.both.compare_all().unwrap();
    }

    fn pop(&mut self, max: u32) -> Vec<Delivery> {
        self.requests += 1;
        let (request, consumer) = (self.requests, Name::parse("consumer", "w").unwrap());
        let pop = Command::Pop { request, max, lease_ms: LEASE_MS, ack: false, consumer };
        let Outcome::Popped(popped) = self.run(pop) else { panic!("not popped") };
        popped.jobs
    }

    fn nack(&mut self, jobs: &[Delivery], delay_ms: Option<u64>) -> Outcome {
        self.run(Command::Nack { receipts: receipts(jobs), delay_ms, error: "down".to_owned() })
    }

    /// Pops the only job and lets its lease expire, `count` times.
    fn expire_leases(&mut self, count: usize) {
        for _ in 0..count {
            assert_eq!(self.pop(1).len(), 1);
            self.advance(LEASE_MS);
        }
    }

    /// Pushes jobs, and lets all their leases expire until they are suspects.
    fn push_suspects(&mut self, ids: &[&str]) {
        self.push(ids.iter().copied().map(job));
        for _ in 0..3 {
            assert_eq!(self.pop(100).len(), ids.len());
            self.advance(LEASE_MS);
        }
    }

    fn change(&mut self, id: &str, change: JobChange) {
        self.run(Command::ChangeJob { id: JobId::parse(id).unwrap(), change });
    }

    /// Fails each delivery of the job as soon as it is due, and returns the time until it is dead.
    fn fail_until_dead(&mut self, id: &str) -> u64 {
        let begun = self.both.now;
        loop {
            let jobs = self.pop(1);
            assert_eq!(ids(&jobs), [id]);
            if self.nack(&jobs, None) == Outcome::Settled(vec![Settled::Dead]) {
                return self.both.now - begun;
            }
            let delay_ms = self.view(id).time_ms;
            self.advance(delay_ms);
        }
    }

    fn redrive(&mut self) {
        assert_eq!(self.run(Command::Redrive { ids: Vec::new(), max: 1 }), Outcome::Moved(1));
    }

    fn view(&mut self, id: &str) -> JobView {
        let query = Query::Job { queue: self.both.queue.clone(), id: JobId::parse(id).unwrap() };
        self.both.compare_queries(std::slice::from_ref(&query)).unwrap();
        let QueryResult::Job(job) = self.both.machine.query(self.both.now, &query) else {
            panic!("not a job")
        };
        job.unwrap()
    }

    fn cause(&mut self, id: &str) -> Option<String> {
        self.view(id).cause
    }
}

/// Returns a job as a client pushes it if its user sets no option.
fn job(id: &str) -> NewJob {
    NewJob { id: JobId::parse(id).unwrap(), ..blank_job() }
}

/// Returns a job with the attempts of an SQS message.
fn message(id: &str) -> NewJob {
    NewJob { max_attempts: 0, ..job(id) }
}

async fn on_both_stores(scenario: impl FnOnce(&mut Stores<'_>)) {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let both = Differential::new("q", 1_700_000_000_000, &mut scripts);
    scenario(&mut Stores { both, requests: 0 });
}

#[tokio::test]
async fn a_failing_job_gets_twenty_attempts_over_about_eight_hours() {
    on_both_stores(|queue| {
        queue.push([job("a")]);
        let span_ms = queue.fail_until_dead("a");
        assert!((6 * HOUR_MS..10 * HOUR_MS).contains(&span_ms), "{span_ms}");
        assert_eq!(queue.cause("a").unwrap(), "failed 20 times");
        assert_eq!(queue.view("a").max_attempts, 20);
    })
    .await;
}

#[tokio::test]
async fn five_expired_leases_in_a_row_end_the_default_attempts_until_a_redrive() {
    on_both_stores(|queue| {
        queue.push([job("a")]);
        queue.expire_leases(4);
        // A reported failure ends the series.
        let jobs = queue.pop(1);
        queue.nack(&jobs, Some(0));
        queue.expire_leases(4);
        // A release is no attempt, and does not.
        let jobs = queue.pop(1);
        queue.run(Command::release(receipts(&jobs), 0));
        queue.expire_leases(1);
        assert_eq!(queue.cause("a").unwrap(), KILLER);
        queue.redrive();
        queue.expire_leases(5);
        assert_eq!(queue.cause("a").unwrap(), KILLER);
    })
    .await;
}

#[tokio::test]
async fn a_limit_of_the_job_or_its_queue_counts_expired_leases_like_other_failures() {
    on_both_stores(|queue| {
        queue.push([NewJob { default_attempts: false, ..job("own") }]);
        queue.expire_leases(20);
        assert_eq!(queue.cause("own").unwrap(), "failed 20 times");

        queue.push([message("sqs")]);
        queue.expire_leases(21);
        queue.run(Command::Purge);

        queue.push([job("earlier")]);
        queue.configure(Settings { max_attempts: Some(20), ..Settings::default() });
        queue.expire_leases(5);
        assert_eq!(queue.cause("earlier").unwrap(), KILLER);
        queue.push([job("later")]);
        queue.expire_leases(20);
        assert_eq!(queue.cause("later").unwrap(), "failed 20 times");
    })
    .await;
}

#[tokio::test]
async fn long_jobs_survive_beside_a_job_that_kills_their_worker_each_time() {
    on_both_stores(|queue| {
        queue.push([job("a"), job("poison"), job("b"), job("c")]);
        for _ in 0..20 {
            let jobs = queue.pop(4);
            if !ids(&jobs).contains(&"poison") {
                queue.run(Command::ack(receipts(&jobs)));
            }
            queue.advance(2 * LEASE_MS);
        }
        assert_eq!(queue.cause("poison").unwrap(), KILLER);
        let stats = Query::Stats { queue: queue.both.queue.clone() };
        let QueryResult::Stats(Some(stats)) = queue.both.machine.query(queue.both.now, &stats)
        else {
            panic!("no statistics")
        };
        assert_eq!((stats.totals.acked, stats.dead), (3, 1));
    })
    .await;
}

#[tokio::test]
async fn a_suspect_that_must_wait_does_not_hold_up_other_jobs() {
    on_both_stores(|queue| {
        queue.push_suspects(&["a", "b"]);
        queue.push([job("new")]);
        assert_eq!(ids(&queue.pop(3)), ["a", "new"]);
    })
    .await;
}

#[tokio::test]
async fn the_next_suspect_is_ready_as_soon_as_the_leased_one_is_settled() {
    on_both_stores(|queue| {
        let settlements: [fn(&[Delivery]) -> Command; 4] = [
            |jobs| Command::ack(receipts(jobs)),
            |jobs| Command::Nack { receipts: receipts(jobs), delay_ms: None, error: String::new() },
            |jobs| Command::Reject { receipts: receipts(jobs), error: String::new() },
            |jobs| Command::release(receipts(jobs), HOUR_MS),
        ];
        queue.push_suspects(&["a", "b", "c", "d", "e", "f"]);
        for (id, settle) in ["a", "b", "c", "d"].into_iter().zip(settlements) {
            let jobs = queue.pop(6);
            assert_eq!(ids(&jobs), [id]);
            queue.run(settle(&jobs));
        }
        let jobs = queue.pop(6);
        assert_eq!(ids(&jobs), ["e"]);
        queue.run(Command::Extend { receipts: receipts(&jobs), lease_ms: 100 });
        queue.advance(100);
        assert_eq!(ids(&queue.pop(6)), ["f"]);
    })
    .await;
}

#[tokio::test]
async fn a_held_suspect_that_is_cancelled_or_rescheduled_is_not_resumed() {
    on_both_stores(|queue| {
        queue.push_suspects(&["a", "cancelled", "later", "next"]);
        let jobs = queue.pop(4);
        queue.change("cancelled", JobChange::Cancel);
        queue.change("later", JobChange::Reschedule { delay_ms: HOUR_MS, at_ms: None });
        queue.run(Command::ack(receipts(&jobs)));
        let jobs = queue.pop(4);
        assert_eq!(ids(&jobs), ["next"]);
        queue.run(Command::ack(receipts(&jobs)));
        assert_eq!(queue.view("later").time_ms, HOUR_MS);
    })
    .await;
}

#[tokio::test]
async fn from_its_second_failure_a_job_goes_behind_the_ready_ones() {
    on_both_stores(|queue| {
        let expire = |queue: &mut Stores<'_>, _: &[Delivery]| queue.advance(LEASE_MS);
        let nack = |queue: &mut Stores<'_>, jobs: &[Delivery]| drop(queue.nack(jobs, Some(0)));
        for fail in [expire, nack] {
            queue.push(["bad-1", "bad-2", "good"].map(message));
            for _ in 0..2 {
                let jobs = queue.pop(2);
                assert_eq!(ids(&jobs), ["bad-1", "bad-2"]);
                fail(queue, &jobs);
            }
            assert_eq!(ids(&queue.pop(3)), ["good", "bad-1", "bad-2"]);
            queue.run(Command::Purge);
        }
    })
    .await;
}

#[tokio::test]
async fn a_job_that_goes_to_the_tail_stays_ahead_of_its_group() {
    on_both_stores(|queue| {
        let grouped = |id| NewJob { group: Name::parse("group", "g").ok(), ..message(id) };
        queue.configure(Settings { max_per_group: 1, ..Settings::default() });
        queue.push([grouped("first"), grouped("second"), message("other")]);
        queue.expire_leases(2);
        let jobs = queue.pop(3);
        assert_eq!(ids(&jobs), ["other", "first"]);
        queue.nack(&jobs, Some(0));
        assert_eq!(ids(&queue.pop(3)), ["other", "first"]);
    })
    .await;
}

#[tokio::test]
async fn a_scheduled_job_is_retried_until_the_next_run_is_due() {
    on_both_stores(|queue| {
        let hourly = |id| NewJob { retry_for_ms: HOUR_MS, ..job(id) };
        let ending = ", and a retry would fall outside its schedule's interval";
        queue.push([hourly("late")]);
        queue.advance(2 * HOUR_MS);
        assert_eq!(queue.fail_until_dead("late"), 0);
        assert_eq!(queue.cause("late").unwrap(), format!("failed 1 time{ending}"));
        queue.redrive();
        queue.fail_until_dead("late");
        assert_eq!(queue.cause("late").unwrap(), "failed 20 times");

        queue.push([hourly("on-time")]);
        let span_ms = queue.fail_until_dead("on-time");
        assert!((HOUR_MS / 3..HOUR_MS).contains(&span_ms), "{span_ms}");
        assert!(queue.cause("on-time").unwrap().ends_with(ending));

        queue.configure(Settings { max_attempts: Some(15), ..Settings::default() });
        queue.push([hourly("limited")]);
        queue.fail_until_dead("limited");
        assert_eq!(queue.cause("limited").unwrap(), "failed 15 times");
    })
    .await;
}
