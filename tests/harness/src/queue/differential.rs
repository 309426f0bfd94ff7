//! Differential testing of a queue: the state machine and the Redis scripts get the same commands
//! at the same times, and must give the same answers.

use std::collections::BTreeMap;

use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::ScriptResult;
use dsync_core::queue::{
    Ack, Applied, Batch, Command, JobChange, JobDetails, JobId, JobLookup, Outcome, Popped,
    Postpone, Query, QueryResult, QueueMachine, Receipt, Request, ScheduleFilter, State,
};
use dsync_core::raft::LogPosition;

use super::scripts::Scripts;

/// The states of a job that a peek shows.
pub const STATES: [State; 5] =
    [State::Ready, State::Delayed, State::Leased, State::Dead, State::Done];

/// The number of script calls that is enough for Redis to clean up whatever a test leaves behind.
const CALLS: usize = 200;

/// The state machine and the Redis scripts, side by side. Callers use the state machine's receipts.
#[derive(Debug)]
pub struct Differential<'a> {
    /// The queue.
    pub queue: Name,
    /// The current time of both stores.
    pub now: u64,
    /// The state machine.
    pub machine: QueueMachine,
    scripts: &'a mut Scripts,
    index: u64,
    /// Maps the state machine's tokens to those of Redis. Both kinds increase.
    tokens: BTreeMap<u64, u64>,
    last_of_redis: u64,
}

/// Returns an error that shows both values if they differ.
fn ensure_equal<T: PartialEq + std::fmt::Debug>(
    what: &str,
    machine: &T,
    redis: &T,
) -> Result<(), String> {
    if machine == redis {
        return Ok(());
    }
    Err(format!("{what}: the machine says\n  {machine:?}\nRedis says\n  {redis:?}"))
}

impl<'a> Differential<'a> {
    /// Starts a comparison on a queue that exists in neither store yet.
    pub fn new(queue: &str, now: u64, scripts: &'a mut Scripts) -> Self {
        Self {
            queue: Name::parse("queue", queue).expect("a name"),
            now,
            machine: QueueMachine::new(),
            scripts,
            index: 0,
            tokens: BTreeMap::new(),
            last_of_redis: 0,
        }
    }

    /// Executes the commands as one batch in both stores, and returns the outcomes.
    ///
    /// # Errors
    /// If the stores disagree.
    pub fn run(&mut self, commands: &[Command]) -> Result<Vec<Outcome>, String> {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.now };
        let requests = commands
            .iter()
            .map(|command| Request { queue: self.queue.clone(), command: command.clone() })
            .collect();
        let applied = self.machine.apply(at, &Batch { requests });
        let translated: Vec<Command> =
            commands.iter().map(|one| self.with_redis_tokens(one)).collect();
        let mut done = self.scripts.run(&self.queue, &translated, Some(self.now))?;
        self.finish_cleanup(&translated, &mut done)?;
        self.compare(commands, &applied, &mut done)?;
        Ok(applied.outcomes)
    }

    /// Repeats the script call until Redis has removed its stale entries, as a node does. A pop is
    /// sent again if such entries hid a job from it.
    fn finish_cleanup(
        &mut self,
        commands: &[Command],
        done: &mut ScriptResult,
    ) -> Result<(), String> {
        let due = self.machine.next_deadline().is_some_and(|at| at <= self.now);
        for _ in 0..CALLS {
            if due || done.next_due_ms != Some(0) {
                break;
            }
            let gave_none =
                |one: &Outcome| matches!(one, Outcome::Popped(popped) if popped.next_ms == Some(0));
            let pops = done.outcomes.iter().any(gave_none);
            let commands = if pops { commands } else { &[] };
            let mut next = self.scripts.run(&self.queue, commands, Some(self.now))?;
            if !pops {
                std::mem::swap(&mut next.outcomes, &mut done.outcomes);
            }
            next.woken |= done.woken;
            *done = next;
        }
        Ok(())
    }

    fn compare(
        &mut self,
        commands: &[Command],
        applied: &Applied,
        done: &mut ScriptResult,
    ) -> Result<(), String> {
        let pairs = applied.outcomes.iter().zip(&mut done.outcomes);
        for ((machine, redis), command) in pairs.zip(commands) {
            if let (Outcome::Popped(machine), Outcome::Popped(redis)) = (machine, &mut *redis) {
                self.map_popped_tokens(machine, redis)?;
            }
            ensure_equal(&format!("{command:?}"), machine, redis)?;
        }
        ensure_equal("outcomes", &applied.outcomes.len(), &done.outcomes.len())?;
        let due = self.machine.next_deadline().map(|at| at.saturating_sub(self.now));
        ensure_equal("next due", &due, &done.next_due_ms)?;
        ensure_equal(
            "ready",
            &self.machine.ready(&self.queue),
            &usize::try_from(done.ready).unwrap_or(0),
        )?;
        ensure_equal("woken", &applied.woken.contains(&self.queue), &done.woken)?;
        ensure_equal("alarm", &self.machine.next_schedule_due_ms(), &done.alarm_ms)?;
        ensure_equal("time", &self.now, &done.now_ms)
    }

    /// Replaces Redis's tokens with the state machine's, and checks that the mapping is one to one.
    fn map_popped_tokens(&mut self, machine: &Popped, redis: &mut Popped) -> Result<(), String> {
        for (one, other) in machine.jobs.iter().zip(&mut redis.jobs) {
            let wanted = one.receipt.token;
            let given = &mut other.receipt.token;
            let known = *self.tokens.entry(wanted).or_insert(*given);
            if known != *given {
                return Err(format!("token {wanted} is {known} and {given} in Redis"));
            }
            if *given > self.last_of_redis {
                self.last_of_redis = *given;
            } else if self.tokens.values().filter(|token| **token == *given).count() > 1 {
                return Err(format!("Redis gave the token {given} twice"));
            }
            *given = wanted;
        }
        Ok(())
    }

    fn with_redis_tokens(&self, command: &Command) -> Command {
        let of_redis = |token: &mut u64| *token = self.tokens.get(token).copied().unwrap_or(*token);
        let mut command = command.clone();
        if let Command::Ack(Ack { receipts, .. })
        | Command::Nack { receipts, .. }
        | Command::Reject { receipts, .. }
        | Command::Release { receipts }
        | Command::Postpone(Postpone { receipts, .. })
        | Command::Extend { receipts, .. } = &mut command
        {
            for receipt in receipts {
                of_redis(&mut receipt.token);
            }
        } else if let Command::Progress { receipt: Receipt { token, .. }, .. }
        | Command::ChangeJob {
            change: JobChange::ForceRelease { token: Some(token), .. },
            ..
        } = &mut command
        {
            of_redis(token);
        } else if let Command::Once { command, .. } = &mut command {
            **command = self.with_redis_tokens(command);
        }
        command
    }

    /// Runs the queries on both stores, and compares the results.
    ///
    /// # Errors
    /// If the stores disagree.
    pub fn compare_queries(&mut self, queries: &[Query]) -> Result<(), String> {
        let seen = self.scripts.ask(queries, Some(self.now))?;
        for (query, redis) in queries.iter().zip(&seen) {
            let mut machine = self.machine.query(self.now, query);
            if let QueryResult::Lookup(JobLookup::Present(job)) = &mut machine {
                self.replace_token_with_redis_token(job);
            }
            if let QueryResult::Facts(Some(facts)) = &mut machine {
                facts
                    .leased
                    .iter_mut()
                    .chain(&mut facts.in_group)
                    .for_each(|job| self.replace_token_with_redis_token(job));
            }
            if let (QueryResult::Facts(Some(exact)), QueryResult::Facts(Some(estimate))) =
                (&mut machine, redis)
            {
                exact.memory.bytes = estimate.memory.bytes;
                exact.memory.rate_bytes = estimate.memory.rate_bytes;
                exact.memory.reserved_bytes = estimate.memory.reserved_bytes;
                exact.memory.long_error_count = estimate.memory.long_error_count;
                exact.memory.deletable_count = estimate.memory.deletable_count;
                exact.memory.deletable_bytes = estimate.memory.deletable_bytes;
            }
            ensure_equal(&format!("{query:?}"), &machine, redis)?;
        }
        Ok(())
    }

    fn replace_token_with_redis_token(&self, job: &mut JobDetails) {
        job.token = job.token.and_then(|token| self.tokens.get(&token).copied());
    }

    /// Checks that both stores have the same jobs in `state`, regardless of how they paginate them.
    fn compare_scans(&mut self, state: State) -> Result<(), String> {
        let mut both = [Vec::new(), Vec::new()];
        for (jobs, is_redis) in both.iter_mut().zip([false, true]) {
            let mut cursor = Some(Vec::new());
            while let Some(from) = cursor {
                let queue = self.queue.clone();
                let query = Query::Scan { queue, state, cursor: from, whole: true };
                let page = if is_redis {
                    self.scripts.ask(&[query], Some(self.now))?.pop()
                } else {
                    Some(self.machine.query(self.now, &query))
                };
                let Some(QueryResult::Scan { items, next }) = page else {
                    return Err(format!("no page of a scan: {page:?}"));
                };
                jobs.extend(items);
                cursor = next;
            }
        }
        let [mut machine, redis] = both;
        for job in &mut machine {
            self.replace_token_with_redis_token(job);
        }
        ensure_equal(&format!("a scan of {state:?}"), &machine, &redis)
    }

    /// Returns the queries for everything that is known about a job id.
    pub fn lookup_queries(&self, id: JobId) -> [Query; 4] {
        let queue = || self.queue.clone();
        [
            Query::lookup_awaited_job(queue(), id.clone(), 1),
            Query::lookup_awaited_job(queue(), id.clone(), u64::MAX),
            Query::Lookup { queue: queue(), id: id.clone(), whole: false },
            Query::Successor { queue: queue(), id, backup: None },
        ]
    }

    /// Returns a query for the schedules that match `filter`.
    pub fn schedules_query(&self, filter: ScheduleFilter) -> Query {
        Query::Schedules { queue: self.queue.clone(), filter }
    }

    /// Returns the queries for the queue's statistics, details and audit.
    pub fn statistics_queries(&self) -> Vec<Query> {
        let queue = || self.queue.clone();
        let mut all = vec![
            Query::Stats { queue: queue() },
            Query::Audit { queue: queue() },
            Query::Details { queue: queue() },
        ];
        all.push(Query::Facts { queue: queue(), group: None, lately_ms: 1_000 });
        all
    }

    /// Returns a query for one page of jobs.
    pub fn page_query(&self, state: State, skip: u32, limit: u32) -> Query {
        Query::Peek { queue: self.queue.clone(), state, skip, limit }
    }

    /// Returns a query for one job.
    pub fn job_query(&self, id: JobId) -> Query {
        Query::Job { queue: self.queue.clone(), id }
    }

    /// Compares the statistics, jobs and schedules of the queue in both stores.
    ///
    /// # Errors
    /// If the stores disagree.
    pub fn compare_all(&mut self) -> Result<(), String> {
        let mut queries = self.statistics_queries();
        queries.extend(STATES.map(|state| self.page_query(state, 0, 100)));
        queries.push(self.schedules_query(ScheduleFilter::After(None)));
        self.compare_queries(&queries)?;
        STATES.into_iter().try_for_each(|state| self.compare_scans(state))
    }
}
