//! Tests that each script call does a bounded amount of work, whatever the command and the contents
//! of the queue.

use std::ops::Range;
use std::time::Duration;

use dsync_core::migrate::queue::history_limits::DEAD_MS;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{COMMANDS, Calls, READS, SETTLED_TOGETHER};
use dsync_core::queue::{
    BATCH_BYTES_MAX, Command, Delivery, ERROR_MAX, Limits, NewJob, Outcome, Overflow, PAYLOAD_MAX,
    Pushed, Query, QueryResult, Receipt, State, partition_of,
};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job, receipts};
use dsync_harness::process::meter::{check, instrument_script};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::Scripts;
use dsync_harness::queue::scripts::{convert_redis_value, evalsha};

const LEASE_MS: u64 = 10_000;
/// Number of large jobs in a test. Together they are several times the size that one call may move.
const LARGE: usize = 24;

/// A queue in a real Redis, with metered scripts and a clock that the test controls.
struct Bench {
    scripts: Scripts,
    queue: Name,
    now: u64,
    requests: u128,
    _server: Redis,
}

fn jobs(numbers: Range<usize>, bytes: usize, ttl_ms: u64) -> Vec<NewJob> {
    let one =
        |n| NewJob { ttl_ms, max_attempts: 0, ..job(&format!("{bytes}-{n}"), vec![b'x'; bytes]) };
    numbers.map(one).collect()
}

impl Bench {
    async fn start() -> Self {
        let server = Redis::start(RedisPlan::default()).await;
        let scripts = Scripts::load_from_sources(
            &server,
            &instrument_script(&COMMANDS),
            &instrument_script(READS),
        );
        let queue = Name::parse("queue", "work").unwrap();
        let mut bench =
            Self { scripts, queue, now: 1_700_000_000_000, requests: 0, _server: server };
        bench.run(&[]);
        bench.check_audit_and_work("nothing");
        bench
    }

    fn run(&mut self, commands: &[Command]) -> Vec<Outcome> {
        self.scripts.run(&self.queue, commands, Some(self.now)).unwrap().outcomes
    }

    fn with_request_id(&mut self, command: Command) -> Command {
        self.requests += 1;
        command.once(&self.queue, self.requests)
    }

    fn push(&mut self, jobs: &[NewJob]) {
        let largest = jobs.iter().map(NewJob::size).max().unwrap();
        for some in jobs.chunks((BATCH_BYTES_MAX / largest).clamp(1, 1_000)) {
            let push = self.with_request_id(Command::push(some.to_vec()));
            let outcomes = self.run(&[push]);
            assert!(matches!(&outcomes[..], [Outcome::Pushed(all)] if all.len() == some.len()));
        }
    }

    fn pop_command(&mut self, max: u32, ack: bool) -> Command {
        let lease = Duration::from_millis(LEASE_MS);
        self.with_request_id(QueueTestClient::pop_command(self.requests, max, lease, ack))
    }

    /// Pops all ready jobs.
    fn pop_all(&mut self) -> Vec<Delivery> {
        let mut all = Vec::new();
        loop {
            let pop = self.pop_command(1_000, false);
            let Some(Outcome::Popped(popped)) = self.run(&[pop]).pop() else { panic!() };
            if popped.jobs.is_empty() && popped.next_ms != Some(0) {
                return all;
            }
            all.extend(popped.jobs);
        }
    }

    /// Settles receipts as a node does: the last chunk first, and resending the receipts that got
    /// no result.
    fn settle(&mut self, all: &[Receipt], command: impl Fn(Vec<Receipt>) -> Command) {
        for mut left in all.chunks(SETTLED_TOGETHER).rev() {
            while !left.is_empty() {
                let Some(Outcome::Settled(some)) = self.run(&[command(left.to_vec())]).pop() else {
                    panic!()
                };
                left = left.split_at(some.len()).1;
            }
        }
    }

    fn move_all(&mut self, command: &Command) {
        while self.run(std::slice::from_ref(command)) != [Outcome::Moved(0)] {}
    }

    /// Advances the clock by `ms`, and sweeps until nothing is due.
    fn advance(&mut self, ms: u64) {
        self.now += ms;
        while self.scripts.run(&self.queue, &[], Some(self.now)).unwrap().next_due_ms == Some(0) {}
    }

    fn drop_oldest_above(&mut self, max_jobs: usize) {
        let max_jobs = max_jobs.try_into().unwrap();
        let limits = Limits { max_jobs, overflow: Overflow::DropOldest, ..Limits::default() };
        self.run(&[Command::Limit { limits }]);
    }

    fn run_query(&mut self, query: Query) -> QueryResult {
        self.scripts.ask(&[query], Some(self.now)).unwrap().pop().unwrap()
    }

    /// Returns the numbers of ready jobs and of dead letters.
    fn counts(&mut self) -> (u64, u64) {
        let QueryResult::Stats(Some(stats)) =
            self.run_query(Query::Stats { queue: self.queue.clone() })
        else {
            panic!()
        };
        (stats.ready, stats.dead)
    }

    fn check_audit_and_work(&mut self, what: &str) {
        assert_eq!(
            self.run_query(Query::Audit { queue: self.queue.clone() }),
            QueryResult::Audit(Vec::new()),
            "{what}"
        );
        check(self.scripts.connection(), what);
    }

    fn keys(&mut self, pattern: &str) -> usize {
        redis::cmd("KEYS")
            .arg(pattern)
            .query::<Vec<String>>(self.scripts.connection())
            .unwrap()
            .len()
    }
}

fn reject(receipts: Vec<Receipt>) -> Command {
    Command::Reject { receipts, error: "no".to_owned() }
}

fn nack(receipts: Vec<Receipt>) -> Command {
    Command::Nack { receipts, delay_ms: Some(5), error: "e".repeat(ERROR_MAX) }
}

#[tokio::test]
async fn a_push_drops_the_oldest_jobs_in_bounded_chunks() {
    for (count, bytes) in [(LARGE, PAYLOAD_MAX), (1_000, 1)] {
        let mut bench = Bench::start().await;
        bench.push(&jobs(0..count, bytes, 0));
        bench.check_audit_and_work("a push");
        bench.drop_oldest_above(count);
        let new = jobs(0..count, 2, 0);
        let push = bench.with_request_id(Command::push(new.clone()));
        for _repetition in 0..2 {
            let outcomes = bench.run(std::slice::from_ref(&push));
            assert_eq!(outcomes, [Outcome::Pushed(vec![Pushed::Created; count])]);
            let count = count.try_into().unwrap();
            assert_eq!(bench.counts(), (count, count));
        }
        bench.check_audit_and_work("a push that drops");
        assert_eq!(
            ids(&bench.pop_all()),
            new.iter().map(|job| job.id.as_str()).collect::<Vec<_>>()
        );
        // Now a push drops its own earlier jobs, and the dead letters stay, however old they are.
        bench.run(&[Command::Purge]);
        bench.drop_oldest_above(1);
        bench.advance(DEAD_MS);
        bench.push(&jobs(0..1_000, 3, 0));
        assert_eq!(bench.counts(), (1, u64::try_from(count).unwrap() + 999));
        bench.check_audit_and_work("a push that drops its own jobs");
    }
}

/// Simulates a node that dies partway through a push, after which the client retries at another
/// node.
#[tokio::test]
async fn an_interrupted_push_is_completed_by_its_retry() {
    let mut bench = Bench::start().await;
    bench.push(&jobs(0..1_000, 1, 0));
    bench.drop_oldest_above(1_000);
    let push = [bench.with_request_id(Command::push(jobs(0..1_000, 2, 0)))];
    let connection = bench.scripts.connection();
    let sha: String =
        redis::cmd("SCRIPT").arg("LOAD").arg(COMMANDS.as_str()).query(connection).unwrap();
    let mut calls = Calls::new(&bench.queue, &push);
    for _ in 0..2 {
        let value = evalsha(&sha, &calls.call(Some(bench.now))).query(connection).unwrap();
        assert!(calls.read(convert_redis_value(value)).unwrap().again && calls.has_begun());
    }
    assert_eq!(bench.run(&push), [Outcome::Pushed(vec![Pushed::Created; 1_000])]);
    assert_eq!(bench.counts(), (1_000, 1_000));
}

#[tokio::test]
async fn many_pops_of_large_jobs_do_bounded_work_per_script_call() {
    for ack in [false, true] {
        let mut bench = Bench::start().await;
        bench.push(&jobs(0..LARGE * 2, BATCH_BYTES_MAX / 2, 0));
        let pops: Vec<Command> = (0..200).map(|_| bench.pop_command(2, ack)).collect();
        let first = bench.run(&pops);
        let gave =
            |one: &&Outcome| matches!(one, Outcome::Popped(popped) if popped.jobs.len() == 2);
        assert_eq!((first.len(), first.iter().filter(gave).count()), (200, LARGE));
        assert!(bench.run(&pops) == first);
        bench.check_audit_and_work("pops of large jobs, and their repetitions");
    }
}

#[tokio::test]
async fn listing_queues_and_counting_large_jobs_does_bounded_work() {
    let mut bench = Bench::start().await;
    let names = (0..).map(|n| Name::parse("queue", &format!("queue-{n}")).unwrap());
    for queue in names.filter(|queue| partition_of(queue) == 0).take(256) {
        bench.queue = queue;
        bench.push(&jobs(0..1, 1, 0));
    }
    let all = || Query::Queues { prefix: String::new(), after: None, limit: 1_000 };
    assert!(
        matches!(bench.run_query(all()), QueryResult::Queues { items, .. } if items.len() == 256)
    );
    bench.check_audit_and_work("a list of queues");
    for (priority, job) in (1..).zip(jobs(0..7, PAYLOAD_MAX, 0)) {
        bench.push(&[NewJob { priority, ..job }]);
    }
    bench.counts();
    bench.check_audit_and_work("the counts of a queue with large jobs");
}

/// Stored pop replies contain the payloads, so they must not be kept for long.
#[tokio::test]
async fn stored_pop_replies_are_freed_when_they_expire() {
    let mut bench = Bench::start().await;
    bench.push(&jobs(0..1, 100_000, 0));
    let pop = bench.pop_command(1, true);
    bench.run(&[pop]);
    bench.advance(8_192 + 12_000);
    assert_eq!(bench.keys("*:work:a*"), 1);
    bench.advance(8_192);
    assert_eq!(bench.keys("*:work:a*"), 0);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn script_work_is_bounded_with_large_jobs_behind_small_ones() {
        let mut bench = Bench::start().await;
        bench.push(&jobs(0..300, 1, 60_000));
        bench.push(&jobs(0..LARGE, PAYLOAD_MAX, 60_000));
        bench.push(&[NewJob { delay_ms: 50_000, ..job("later", "x") }]);
        bench.push(&jobs(300..5_000, 1, 60_000));
        let again = jobs(0..LARGE, PAYLOAD_MAX, 0)
            .into_iter()
            .map(|job| NewJob { payload: Vec::new(), ..job });
        let again: Vec<NewJob> = again.collect();
        bench.push(&again);
        bench.check_audit_and_work("duplicates");
        let taken = receipts(&bench.pop_all());
        bench.check_audit_and_work("pops");
        for _repetition in 0..2 {
            bench.settle(&taken[..500], reject);
        }
        bench.push(&again);
        bench.run_query(Query::Peek {
            queue: bench.queue.clone(),
            state: State::Dead,
            skip: 300,
            limit: 100,
        });
        bench.check_audit_and_work("rejects, and dead duplicates");
        bench.move_all(&Command::Redrive { ids: Vec::new(), max: 1_000 });
        bench.check_audit_and_work("a redrive");
        bench.pop_all();
        bench.advance(60_000);
        assert_eq!(bench.counts(), (1, 5_024));
        bench.check_audit_and_work("leases that end after the life");
        bench.move_all(&Command::Redrive { ids: Vec::new(), max: 1_000 });
        bench.advance(60_000);
        assert_eq!(bench.counts(), (1, 5_024));
        bench.check_audit_and_work("lives that end");
        bench.move_all(&Command::PurgeDead { ids: Vec::new(), max: 1_000 });
        bench.check_audit_and_work("a purge of dead letters");
    }

    #[tokio::test]
    async fn many_jobs_with_long_errors_cause_bounded_work_per_script_call() {
        let mut bench = Bench::start().await;
        let all = jobs(0..1_000, 700, 600_000);
        bench.push(&all);
        bench.check_audit_and_work("the largest push");
        let pop = [bench.pop_command(1_000, false)];
        assert!(bench.run(&pop) == bench.run(&pop));
        bench.check_audit_and_work("the largest pop, and its repetition");
        bench.advance(LEASE_MS);
        bench.check_audit_and_work("leases that end");
        let pop = bench.pop_command(1_000, false);
        let Command::Pop { request, .. } = pop else { panic!() };
        bench.run(&[pop]);
        bench.move_all(&Command::GiveBack { request });
        bench.check_audit_and_work("jobs that are given back");
        let mut taken = bench.pop_all();
        assert_eq!(ids(&taken), all.iter().map(|job| job.id.as_str()).collect::<Vec<_>>());
        for _ in 0..5 {
            bench.settle(&receipts(&taken), nack);
            bench.advance(5);
            taken = bench.pop_all();
        }
        bench.check_audit_and_work("nacks with long errors");
        bench.advance(LEASE_MS);
        let taken = receipts(&bench.pop_all());
        bench.check_audit_and_work("leases that end, with long errors");
        let ack = [Command::ack(taken)];
        assert_eq!(bench.run(&ack), bench.run(&ack));
        bench.check_audit_and_work("the largest ack");
        bench.push(&jobs(0..1_000, 701, 0));
        let pop = [bench.pop_command(1_000, true)];
        assert!(bench.run(&pop) == bench.run(&pop));
        bench.check_audit_and_work("the largest pop with ack");
    }
}
