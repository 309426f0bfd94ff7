//! The queue stores under test, with clocks that the test controls.

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{COMMANDS, READS};
use dsync_core::queue::{
    Batch, Command, JobId, JobView, Limits, NewJob, Outcome, Query, QueryResult, QueueMachine,
    Request, Settings, State,
};
use dsync_core::raft::LogPosition;

use crate::process::Redis;
use crate::queue::Scripts;

/// The operations that a node needs from a queue store.
pub trait Store {
    /// Returns the active format.
    fn format(&self) -> Format;

    /// Executes a command, or only the timers that are due if it is `None`. Also returns whether
    /// more timers are due.
    fn run(&mut self, queue: &Name, command: Option<Command>, now: u64) -> (Option<Outcome>, bool);

    /// Answers queries.
    fn ask(&mut self, queries: &[Query], now: u64) -> Vec<QueryResult>;
}

/// A store backed by the queue state machine, which is restored from its own snapshot every 40
/// entries.
#[derive(Debug)]
pub struct InMachine(pub(super) QueueMachine);

impl InMachine {
    /// Activates the latest format.
    pub fn raise(&mut self) {
        self.0.set_format(Format::LATEST);
    }

    /// Creates an empty state machine in the given format.
    pub fn new(format: Format) -> Self {
        let mut machine = QueueMachine::new();
        machine.set_format(format);
        Self(machine)
    }
}

impl Store for InMachine {
    fn format(&self) -> Format {
        self.0.format()
    }

    fn run(&mut self, queue: &Name, command: Option<Command>, now: u64) -> (Option<Outcome>, bool) {
        let at = LogPosition { index: self.0.index() + 1, term: 1, t_ms: now };
        if at.index.is_multiple_of(40) {
            let bytes = postcard::to_stdvec(&self.0.frozen()).expect("a snapshot");
            let mut restored =
                QueueMachine::restore(postcard::from_bytes(&bytes).expect("its bytes"))
                    .expect("its version");
            restored.set_format(self.0.format());
            assert_eq!(restored, self.0, "a snapshot has all of the state");
            self.0 = restored;
        }
        let requests = command.map(|command| Request { queue: queue.clone(), command });
        let outcome =
            self.0.apply(at, &Batch { requests: requests.into_iter().collect() }).outcomes.pop();
        (outcome, self.0.next_deadline().is_some_and(|at| at <= now))
    }

    fn ask(&mut self, queries: &[Query], now: u64) -> Vec<QueryResult> {
        queries.iter().map(|query| self.0.query(now, query)).collect()
    }
}

/// A store backed by the Lua scripts in a real Redis. Its pages are small, so that an export needs
/// several.
#[derive(Debug)]
pub struct InRedis(pub(super) Scripts);

impl InRedis {
    /// Loads the scripts into Redis.
    pub fn new(server: &Redis) -> Self {
        Self::with_command_script(server, &COMMANDS)
    }

    /// Like [`new`](Self::new), but with another script for commands.
    pub fn with_command_script(server: &Redis, commands: &str) -> Self {
        let reads = [
            ("SCAN_PAGE = 250\n", "SCAN_PAGE = 2\n"),
            ("CENSUS_PAGE = 1000\n", "CENSUS_PAGE = 2\n"),
        ]
        .iter()
        .fold(READS.to_owned(), |reads, (usual, small)| reads.replace(usual, small));
        let mut scripts = Scripts::load_from_sources(server, commands, &reads);
        // Disable the compact hash encoding, because Redis returns such a hash in a single page.
        let mut tables = redis::cmd("CONFIG");
        tables
            .arg(&["SET", "hash-max-ziplist-entries", "0"])
            .exec(scripts.connection())
            .expect("a setting");
        Self(scripts)
    }
}

impl Store for InRedis {
    fn format(&self) -> Format {
        Format::LATEST
    }

    fn run(&mut self, queue: &Name, command: Option<Command>, now: u64) -> (Option<Outcome>, bool) {
        let mut done = self.0.run(queue, command.as_slice(), Some(now)).expect("the script runs");
        (done.outcomes.pop(), done.next_due_ms == Some(0))
    }

    fn ask(&mut self, queries: &[Query], now: u64) -> Vec<QueryResult> {
        self.0.ask(queries, Some(now)).expect("the script runs")
    }
}

/// One queue in a store, with the current time and a log of its commands.
pub(super) struct Site<'a> {
    store: &'a mut dyn Store,
    pub(super) queue: Name,
    pub(super) now: u64,
    /// The commands and their outcomes, for failure messages.
    pub(super) told: Vec<String>,
}

/// The state of a queue that is visible to callers.
#[derive(Debug, Clone, Default)]
pub(super) struct VisibleState {
    /// The jobs, grouped by state and in queue order within each state.
    pub(super) jobs: Vec<JobView>,
    /// The payloads of the jobs that follow others.
    pub(super) followers: Vec<Vec<u8>>,
    pub(super) limits: Limits,
    pub(super) settings: Settings,
}

impl<'a> Site<'a> {
    pub(super) fn new(store: &'a mut dyn Store, queue: Name) -> Self {
        Self { store, queue, now: 1_700_000_000_000, told: Vec::new() }
    }

    pub(super) fn format(&self) -> Format {
        self.store.format()
    }

    /// Runs all timers that are due.
    pub(super) fn run_due_timers(&mut self) {
        while self.store.run(&self.queue, None, self.now).1 {}
    }

    /// Sends a command under a request id, as a client of the store's format would.
    pub(super) fn send(&mut self, command: &Command, request: u128) -> Outcome {
        let command = as_client_of(self.format(), command);
        loop {
            let named = command.clone().once(&self.queue, request);
            let outcome = self.store.run(&self.queue, Some(named), self.now).0.expect("an outcome");
            if !matches!(&outcome, Outcome::Popped(popped) if popped.next_ms == Some(0)) {
                self.told.push(format!("{} {request}: {command:?}\n    => {outcome:?}", self.now));
                self.run_due_timers();
                return outcome;
            }
        }
    }

    pub(super) fn ask(&mut self, query: Query) -> QueryResult {
        self.store.ask(&[query], self.now).pop().expect("a result")
    }

    /// Reads the visible state of the queue. `followed` lists the ids that may have a successor
    /// job.
    pub(super) fn read_visible_state(
        &mut self,
        followed: impl Iterator<Item = JobId>,
    ) -> VisibleState {
        let queue = || self.queue.clone();
        let peeks = [State::Leased, State::Ready, State::Delayed, State::Dead]
            .map(|state| Query::Peek { queue: queue(), state, skip: 0, limit: 100 });
        let others = [
            Query::Stats { queue: queue() },
            Query::Details { queue: queue() },
            Query::Audit { queue: queue() },
        ];
        let followers = followed.map(|id| Query::Successor { queue: queue(), id, backup: None });
        let queries: Vec<_> = peeks.into_iter().chain(others).chain(followers).collect();
        let mut sight = VisibleState::default();
        for result in self.store.ask(&queries, self.now) {
            if let QueryResult::Jobs { items, .. } = result {
                sight.jobs.extend(items);
            } else if let QueryResult::Successor(Some(next)) = result {
                sight.followers.push(next.payload);
            } else if let QueryResult::Stats(Some(stats)) = result {
                sight.limits = stats.limits;
            } else if let QueryResult::Details(Some(details)) = result {
                sight.settings = details.settings.unwrap_or_default();
            } else if let QueryResult::Audit(found) = result {
                assert!(found.is_empty(), "{found:?} after\n{}", self.told.join("\n"));
            }
        }
        sight
    }
}

/// Returns what a client of `format` sent instead of `command`. The bugs that this caused in format
/// 3 show that the checker can fail.
fn as_client_of(format: Format, command: &Command) -> Command {
    match command {
        _ if format > Format(3) => command.clone(),
        Command::Push(push) => Command::push(
            push.jobs
                .iter()
                .map(|job| NewJob {
                    generation: 0,
                    redrive_ttl_ms: 0,
                    standing: None,
                    ..job.clone()
                })
                .collect(),
        ),
        Command::Abandon(abandon) => Command::GiveBack { request: abandon.request },
        other => other.clone(),
    }
}
