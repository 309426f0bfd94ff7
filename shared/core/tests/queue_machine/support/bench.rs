//! A test harness for one queue, with a clock that the test controls.

use crate::api::protocol::name::Name;
use crate::api::queue::{
    Backoff, Batch, Command, Delivery, JobChange, JobId, JobLookup, JobView, NewJob, Outcome,
    Popped, Pushed, Query, QueryResult, QueueMachine, Receipt, Request, Settings, Settled, State,
    Stats,
};
use crate::api::raft::LogPosition;

pub(crate) fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

pub(crate) fn id(text: &str) -> JobId {
    JobId::parse(text).unwrap()
}

/// Returns a job with ordinary settings, which has `text` as both its id and its payload.
pub(crate) fn job(text: &str) -> NewJob {
    NewJob {
        id: id(text),
        payload: text.as_bytes().to_vec(),
        priority: 0,
        delay_ms: 0,
        max_attempts: 3,
        backoff: Backoff { base_ms: 1_000, max_ms: 10_000 },
        ttl_ms: 0,
        headers: Vec::new(),
        ..NewJob::default()
    }
}

/// A queue machine with a clock that the test controls.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bench {
    pub(crate) machine: QueueMachine,
    pub(crate) now: u64,
    index: u64,
    pops: u128,
}

impl Bench {
    pub(crate) fn run_on(&mut self, queue: &str, command: Command) -> Outcome {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.now };
        let batch = Batch { requests: vec![Request { queue: name(queue), command }] };
        let mut applied = self.machine.apply(at, &batch);
        applied.outcomes.pop().unwrap()
    }

    pub(crate) fn run(&mut self, command: Command) -> Outcome {
        self.run_on("q", command)
    }

    /// Applies an entry without commands, which processes expired leases and due jobs.
    pub(crate) fn tick(&mut self) {
        self.index += 1;
        self.machine
            .apply(LogPosition { index: self.index, term: 1, t_ms: self.now }, &Batch::default());
    }

    pub(crate) fn push(&mut self, jobs: Vec<NewJob>) -> Vec<Pushed> {
        let Outcome::Pushed(done) = self.run(Command::push(jobs)) else { panic!("not pushed") };
        done
    }

    pub(crate) fn submit(&mut self, job: NewJob) -> Pushed {
        let outcome = self.run(Command::push(vec![job]));
        let Outcome::Pushed(mut done) = outcome else { panic!("{outcome:?}") };
        done.pop().unwrap()
    }

    pub(crate) fn configure(&mut self, settings: Settings) {
        assert_eq!(self.run(Command::Configure { settings }), Outcome::Set);
    }

    /// Applies `change` to the job with id `text`, and returns whether the job was changed.
    pub(crate) fn change(&mut self, text: &str, change: JobChange) -> bool {
        let outcome = self.run(Command::ChangeJob { id: id(text), change });
        matches!(outcome, Outcome::JobChanged { is_changed: true, .. })
    }

    pub(crate) fn lookup(&self, text: &str) -> JobLookup {
        let query = Query::Lookup { queue: name("q"), id: id(text), whole: true };
        let QueryResult::Lookup(found) = self.machine.query(self.now, &query) else { panic!() };
        found
    }

    pub(crate) fn push_all(&mut self, ids: &[&str]) {
        let done = self.push(ids.iter().map(|text| job(text)).collect());
        assert!(done.iter().all(|one| *one == Pushed::Created), "{done:?}");
    }

    pub(crate) fn pop_request(&mut self, request: u128, max: u32, lease_ms: u64) -> Popped {
        let consumer = name("worker");
        let pop = Command::Pop { request, max, lease_ms, ack: false, consumer };
        let Outcome::Popped(popped) = self.run(pop) else { panic!("not popped") };
        popped
    }

    /// Pops up to `max` jobs with a new request id and a lease of 10 s.
    pub(crate) fn pop(&mut self, max: u32) -> Vec<Delivery> {
        self.pops += 1;
        self.pop_request(self.pops, max, 10_000).jobs
    }

    /// Pops up to `max` jobs, and returns their ids.
    pub(crate) fn pop_ids(&mut self, max: u32) -> Vec<String> {
        self.pop(max).iter().map(|job| job.receipt.id.to_string()).collect()
    }

    pub(crate) fn settle(&mut self, command: Command) -> Settled {
        let Outcome::Settled(mut done) = self.run(command) else { panic!("not settled") };
        done.pop().unwrap()
    }

    pub(crate) fn ack(&mut self, receipt: &Receipt) -> Settled {
        self.settle(Command::ack(vec![receipt.clone()]))
    }

    pub(crate) fn nack(&mut self, receipt: &Receipt, delay_ms: Option<u64>) -> Settled {
        let error = "it failed".to_owned();
        self.settle(Command::Nack { receipts: vec![receipt.clone()], delay_ms, error })
    }

    pub(crate) fn stats(&self) -> Stats {
        match self.machine.query(self.now, &Query::Stats { queue: name("q") }) {
            QueryResult::Stats(Some(stats)) => stats,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the numbers of ready, delayed, leased and dead jobs.
    pub(crate) fn counts(&self) -> [u64; 4] {
        let stats = self.stats();
        [stats.ready, stats.delayed, stats.leased, stats.dead]
    }

    pub(crate) fn peek(&self, state: State) -> Vec<JobView> {
        let query = Query::Peek { queue: name("q"), state, skip: 0, limit: 100 };
        let QueryResult::Jobs { items, .. } = self.machine.query(self.now, &query) else {
            panic!("not jobs")
        };
        items
    }

    pub(crate) fn audit(&self) -> Vec<String> {
        match self.machine.query(self.now, &Query::Audit { queue: name("q") }) {
            QueryResult::Audit(found) => found,
            other => panic!("{other:?}"),
        }
    }
}
