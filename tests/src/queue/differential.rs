//! One queue in the machine and in Redis, at one time, told the same: they must answer the same.

use std::collections::BTreeMap;

use dsync_core::compat::format::{Format, Rule};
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

/// Calls after which Redis has cleared away whatever a test leaves there.
const CALLS: usize = 200;

/// The machine and Redis. Receipts outside are those of the machine.
#[derive(Debug)]
pub struct Differential<'a> {
    /// The queue.
    pub queue: Name,
    /// The time of both.
    pub now: u64,
    machine: QueueMachine,
    scripts: &'a mut Scripts,
    index: u64,
    /// Tokens of Redis by those of the machine. Both rise.
    tokens: BTreeMap<u64, u64>,
    last_of_redis: u64,
}

/// Equal, or what each says.
fn same<T: PartialEq + std::fmt::Debug>(what: &str, machine: &T, redis: &T) -> Result<(), String> {
    if machine == redis {
        return Ok(());
    }
    Err(format!("{what}: the machine says\n  {machine:?}\nRedis says\n  {redis:?}"))
}

impl<'a> Differential<'a> {
    /// A queue that is in neither yet.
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

    /// The machine follows the rules of this format, as the scripts do once the keys are fenced for it.
    pub fn set_format(&mut self, format: Format) {
        self.machine.set_format(format);
    }

    /// Both carry the commands out as one step.
    ///
    /// # Errors
    /// What they do not agree on.
    pub fn run(&mut self, commands: &[Command]) -> Result<Vec<Outcome>, String> {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.now };
        let requests = commands
            .iter()
            .map(|command| Request { queue: self.queue.clone(), command: command.clone() })
            .collect();
        let applied = self.machine.apply(at, &Batch { requests });
        let translated: Vec<Command> = commands.iter().map(|one| self.translated(one)).collect();
        let mut done = self.scripts.run(&self.queue, &translated, Some(self.now))?;
        self.clear_away(&translated, &mut done)?;
        self.compare(commands, &applied, &mut done)?;
        Ok(applied.outcomes)
    }

    /// Redis may have left entries without a job to the next call, which a node makes at once; and may have to be
    /// asked again for a job that stands behind them.
    fn clear_away(&mut self, commands: &[Command], done: &mut ScriptResult) -> Result<(), String> {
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
                self.translate(machine, redis)?;
            }
            same(&format!("{command:?}"), machine, redis)?;
        }
        same("outcomes", &applied.outcomes.len(), &done.outcomes.len())?;
        let due = self.machine.next_deadline().map(|at| at.saturating_sub(self.now));
        same("next due", &due, &done.next_due_ms)?;
        same("ready", &self.machine.ready(&self.queue), &usize::try_from(done.ready).unwrap_or(0))?;
        same("woken", &applied.woken.contains(&self.queue), &done.woken)?;
        same("alarm", &self.machine.next_alarm(), &done.alarm_ms)?;
        same("time", &self.now, &done.now_ms)
    }

    /// Puts the machine's tokens in place of those of Redis, one for one.
    fn translate(&mut self, machine: &Popped, redis: &mut Popped) -> Result<(), String> {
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

    fn translated(&self, command: &Command) -> Command {
        let of_redis = |token: &mut u64| *token = self.tokens.get(token).copied().unwrap_or(*token);
        let mut command = command.clone();
        if let Command::Ack { receipts }
        | Command::Finish(Ack { receipts, .. })
        | Command::Nack { receipts, .. }
        | Command::Reject { receipts, .. }
        | Command::Release { receipts }
        | Command::Postpone(Postpone { receipts, .. })
        | Command::Extend { receipts, .. } = &mut command
        {
            for receipt in receipts {
                of_redis(&mut receipt.token);
            }
        } else if let Command::Complete { receipt: Receipt { token, .. }, .. }
        | Command::Progress { receipt: Receipt { token, .. }, .. }
        | Command::ChangeJob {
            change: JobChange::ForceRelease { token: Some(token), .. },
            ..
        } = &mut command
        {
            of_redis(token);
        } else if let Command::Once { command, .. } = &mut command {
            **command = self.translated(command);
        }
        command
    }

    /// Both answer the reads.
    ///
    /// # Errors
    /// What they do not agree on.
    pub fn ask(&mut self, queries: &[Query]) -> Result<(), String> {
        let seen = self.scripts.ask(queries, Some(self.now))?;
        for (query, redis) in queries.iter().zip(&seen) {
            let mut machine = self.machine.query(self.now, query);
            if let QueryResult::Lookup(JobLookup::Present(job)) = &mut machine {
                self.with_token_of_redis(job);
            }
            if let QueryResult::Facts(Some(facts)) = &mut machine {
                facts
                    .leased
                    .iter_mut()
                    .chain(&mut facts.in_group)
                    .for_each(|job| self.with_token_of_redis(job));
            }
            if let (QueryResult::Facts(Some(exact)), QueryResult::Facts(Some(estimate))) =
                (&mut machine, redis)
            {
                exact.memory.bytes = estimate.memory.bytes;
                exact.memory.long_error_count = estimate.memory.long_error_count;
                exact.memory.deletable_count = estimate.memory.deletable_count;
                exact.memory.deletable_bytes = estimate.memory.deletable_bytes;
            }
            same(&format!("{query:?}"), &machine, redis)?;
        }
        Ok(())
    }

    fn with_token_of_redis(&self, job: &mut JobDetails) {
        job.token = job.token.and_then(|token| self.tokens.get(&token).copied());
    }

    /// Both have the same jobs in a state, however they cut them into pages.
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
            self.with_token_of_redis(job);
        }
        same(&format!("a scan of {state:?}"), &machine, &redis)
    }

    /// All that is known under an id.
    pub fn lookups(&self, id: JobId) -> [Query; 4] {
        let queue = || self.queue.clone();
        [
            Query::lookup_awaited_job(queue(), id.clone(), 1),
            Query::lookup_awaited_job(queue(), id.clone(), u64::MAX),
            Query::Lookup { queue: queue(), id: id.clone(), whole: false },
            Query::Successor { queue: queue(), id },
        ]
    }

    /// Some of the schedules.
    pub fn schedules(&self, filter: ScheduleFilter) -> Query {
        Query::Schedules { queue: self.queue.clone(), filter }
    }

    /// The counts of the queue and their audit.
    pub fn counts(&self) -> Vec<Query> {
        let queue = || self.queue.clone();
        let mut all = vec![
            Query::Stats { queue: queue() },
            Query::Audit { queue: queue() },
            Query::Details { queue: queue() },
        ];
        if self.machine.format().has(Rule::QueueObstacles) {
            all.push(Query::Facts { queue: queue(), group: None, lately_ms: 1_000 });
        }
        all
    }

    /// A page of jobs.
    pub fn page(&self, state: State, skip: u32, limit: u32) -> Query {
        Query::Peek { queue: self.queue.clone(), state, skip, limit }
    }

    /// One job.
    pub fn job(&self, id: JobId) -> Query {
        Query::Job { queue: self.queue.clone(), id }
    }

    /// Everything there is to see of the queue.
    ///
    /// # Errors
    /// What they do not agree on.
    pub fn compare_all(&mut self) -> Result<(), String> {
        let mut queries = self.counts();
        queries.extend(STATES.map(|state| self.page(state, 0, 100)));
        queries.push(self.schedules(ScheduleFilter::After(None)));
        self.ask(&queries)?;
        STATES.into_iter().try_for_each(|state| self.compare_scans(state))
    }
}
