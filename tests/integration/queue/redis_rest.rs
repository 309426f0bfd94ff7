//! Tests that a command that is split across script calls, or retried, has the same effect as a
//! single call.

use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{COMMANDS, Calls, READS};
use dsync_core::queue::{
    Command, JobId, Limits, NewJob, Outcome, Overflow, Pushed, Query, QueryResult, Receipt,
    Settled, State, Stats,
};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::Scripts;
use dsync_harness::queue::scripts::{convert_redis_value, evalsha};

/// A queue in a real Redis, with a clock that the test controls.
struct Bench {
    scripts: Scripts,
    queue: Name,
    now: u64,
    _server: Redis,
}

impl Bench {
    async fn start() -> Self {
        let server = Redis::start(RedisPlan::default()).await;
        let scripts = Scripts::load_from_sources(&server, &COMMANDS, READS);
        let queue = Name::parse("queue", "rest").unwrap();
        Self { scripts, queue, now: 1_700_000_000_000, _server: server }
    }

    fn run(&mut self, commands: &[Command]) -> Vec<Outcome> {
        self.now += 1;
        self.scripts.run(&self.queue, commands, Some(self.now)).unwrap().outcomes
    }

    fn push(&mut self, jobs: impl IntoIterator<Item = NewJob>) -> Vec<Outcome> {
        self.run(&[Command::push(jobs.into_iter().collect())])
    }

    /// Pops all ready jobs, and returns their receipts.
    fn pop_all(&mut self) -> Vec<Receipt> {
        let mut all = Vec::new();
        loop {
            let pop = QueueTestClient::pop_command(
                self.now.into(),
                1_000,
                Duration::from_secs(60),
                false,
            );
            match self.run(&[pop]).pop() {
                Some(Outcome::Popped(popped)) if !popped.jobs.is_empty() => {
                    all.extend(receipts(&popped.jobs));
                }
                _ => return all,
            }
        }
    }

    /// Pops and rejects all ready jobs, and returns their IDs.
    fn reject_all(&mut self) -> Vec<JobId> {
        let taken = self.pop_all();
        for receipt in &taken {
            self.run(&[Command::Reject { receipts: vec![receipt.clone()], error: String::new() }]);
        }
        taken.into_iter().map(|receipt| receipt.id).collect()
    }

    /// Runs `command`, and after each script call rejects the jobs that have become ready, as a
    /// worker might. Returns the outcomes and the rejected IDs.
    fn run_against_a_worker(&mut self, command: &Command) -> (Vec<Outcome>, Vec<JobId>) {
        let mut load = redis::cmd("SCRIPT");
        let sha: String =
            load.arg("LOAD").arg(COMMANDS.as_str()).query(self.scripts.connection()).unwrap();
        let queue = self.queue.clone();
        let mut result = Vec::new();
        let mut calls = Calls::new(&queue, std::slice::from_ref(command));
        loop {
            let call = evalsha(&sha, &calls.call(Some(self.now)));
            let done = calls
                .read(convert_redis_value(call.query(self.scripts.connection()).unwrap()))
                .unwrap();
            result.extend(self.reject_all());
            if !done.again {
                return (done.outcomes, result);
            }
        }
    }

    fn stats(&mut self) -> Option<Stats> {
        let query = Query::Stats { queue: self.queue.clone() };
        let result = self.scripts.ask(&[query], Some(self.now)).unwrap().pop();
        if let Some(QueryResult::Stats(stats)) = result { stats } else { None }
    }
}

#[tokio::test]
async fn a_redrive_moves_each_dead_letter_once_even_if_it_is_rejected_again() {
    // A chunk is limited by its bytes in the first case, and by its number of jobs in the second.
    for (count, bytes) in [(30_u64, 100_000), (300, 1)] {
        let mut bench = Bench::start().await;
        for n in 0..count {
            bench.push([job(&n.to_string(), vec![b'x'; bytes])]);
        }
        let all = bench.reject_all();
        let nobody = vec![JobId::parse("nobody").unwrap(); 3];
        let named = [nobody, all.clone(), all.clone()].concat();
        for (request, ids) in [(1, named), (2, Vec::new())] {
            let redrive = Command::Redrive { ids, max: 1_000 }.once(&bench.queue, request);
            let moved = vec![Outcome::Moved(count)];
            assert_eq!(bench.run_against_a_worker(&redrive), (moved.clone(), all.clone()));
            assert_eq!(bench.run_against_a_worker(&redrive), (moved, Vec::new()), "repeated");
        }
        let oldest = Command::Redrive { ids: Vec::new(), max: 1 }.once(&bench.queue, 3);
        assert_eq!(bench.run_against_a_worker(&oldest).0, [Outcome::Moved(1)]);
        let purge = |max| Command::PurgeDead { ids: Vec::new(), max };
        let outcomes = bench.run(&[Command::Resume, purge(20), purge(1_000), Command::Resume]);
        let some = Outcome::Moved(20);
        let others = Outcome::Moved(count - 20);
        assert_eq!(outcomes, [Outcome::Set, some, others, Outcome::Set]);
    }
}

#[tokio::test]
async fn drop_oldest_finds_live_jobs_behind_many_expired_ones() {
    let mut bench = Bench::start().await;
    bench.push([job("first", "x")]);
    for part in 0..5 {
        bench.push((0..500).map(|n| NewJob { ttl_ms: 100, ..job(&format!("{part}-{n}"), "x") }));
    }
    bench.push((0..4).map(|n| job(&format!("old-{n}"), "x")));
    bench.now += 200;
    while bench.scripts.run(&bench.queue, &[], Some(bench.now)).unwrap().next_due_ms.is_some() {}
    let limits = Limits { max_jobs: 5, overflow: Overflow::DropOldest, ..Limits::default() };
    bench.run(&[Command::Limit { limits }]);
    let pushed = bench.push((0..4).map(|n| job(&format!("new-{n}"), "x")));
    assert_eq!(pushed, [Outcome::Pushed(vec![Pushed::Created; 4])]);
    assert_eq!(bench.stats().unwrap().ready, 5);
}

#[tokio::test]
async fn an_ack_of_large_jobs_is_split_across_script_calls() {
    let mut bench = Bench::start().await;
    for n in 0..60 {
        bench.push([job(&n.to_string(), vec![b'x'; 500_000])]);
    }
    let mut first = bench.pop_all();
    let second = first.split_off(40);
    first.insert(25, Receipt { id: JobId::parse("nobody").unwrap(), token: 1 });
    let mut expected = vec![Settled::Done; 40];
    expected.insert(25, Settled::Stale);
    bench.scripts.calls = 0;
    let outcomes = bench.run(&[first, second].map(Command::ack));
    assert_eq!(outcomes, [expected, vec![Settled::Done; 20]].map(Outcome::Settled));
    assert_eq!(bench.scripts.calls, 4);
    assert_eq!(bench.stats().unwrap().leased, 0);
}

#[tokio::test]
async fn a_full_server_still_recognizes_retries_and_duplicates() {
    let mut bench = Bench::start().await;
    let queue = bench.queue.clone();
    let push = |id, request| Command::push(vec![job(id, "x")]).once(&queue, request);
    let created = bench.run(&[push("a", 1)]).remove(0);
    redis::cmd("CONFIG").arg(&["SET", "maxmemory", "1"]).exec(bench.scripts.connection()).unwrap();
    let refused = Outcome::LimitReached("Redis is out of memory".to_owned());
    let duplicate = Outcome::Pushed(vec![Pushed::Duplicate { state: State::Ready }]);
    let outcomes = bench.run(&[push("b", 2), push("a", 1), push("a", 3)]);
    assert_eq!(outcomes, [refused, created, duplicate]);
    assert_eq!(bench.pop_all().len(), 1);
}

#[tokio::test]
async fn a_retried_limit_command_is_ignored_even_if_its_fields_differ() {
    let mut bench = Bench::start().await;
    for (request, rate_per_s, max_jobs, rate) in [(1, 50, 0, 50), (2, 10, 7, 10), (1, 50, 7, 10)] {
        let limits = Limits { max_jobs, rate_per_s, ..Limits::default() };
        let limit = Command::Limit { limits }.once(&bench.queue, request);
        assert_eq!(bench.run(&[limit]), [Outcome::Set]);
        assert_eq!(bench.stats().unwrap().limits.rate_per_s, rate);
    }
}
