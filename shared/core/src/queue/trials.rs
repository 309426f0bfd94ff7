//! Lets a queue resume after [`Budget`] has suspended its first deliveries.
//!
//! If its failed jobs have become dead letters, no retry is left that could show that the workers
//! are healthy again. So the leader periodically starts a trial: it delivers new jobs one by one,
//! for as long as most of them succeed.

use std::collections::BTreeMap;

use super::{Budget, QueueMachine, Totals};
use crate::format::Rule;
use crate::memory::percent;
use crate::name::Name;

/// The time between two trials of a queue. If its workers keep failing, each trial costs the memory
/// of one failed job, which is about 2 MB a day.
const INTERVAL_MS: u64 = 30_000;
/// The interval above 150 % of the memory limit, so that weeks of failures add only a few MB.
const SLOW_INTERVAL_MS: u64 = 600_000;
/// This many finished jobs free more memory than one failure adds, however small they are.
const SUCCESSES_PER_FAILURE: u64 = 3;

/// The running trials, by queue. They are not replicated: a new leader starts its own.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct DeliveryTrials(BTreeMap<Name, Trial>);

#[derive(Debug)]
struct Trial {
    started_ms: u64,
    initial: Totals,
    /// The totals do not include a pop that is still running. Without this flag, all idle workers
    /// would be admitted at once.
    is_pop_running: bool,
}

impl DeliveryTrials {
    /// Returns whether a pop may take one job from a suspended queue. If so, the caller must call
    /// [`Self::finish_pop`] afterwards.
    pub fn start_pop(
        &mut self,
        now_ms: u64,
        Budget(limit): Budget,
        machine: &QueueMachine,
        name: &Name,
    ) -> bool {
        // Until results can be trimmed, successful jobs add memory too.
        if !machine.format().has(Rule::TrimHistory) && machine.footprint().results > limit / 8 {
            return false;
        }
        let Some(totals) = machine.queue(name).map(|queue| queue.totals) else { return false };
        let interval_ms =
            if machine.memory() > percent(limit, 150) { SLOW_INTERVAL_MS } else { INTERVAL_MS };
        self.0.retain(|_, trial| now_ms.abs_diff(trial.started_ms) < interval_ms);
        let new = Trial { started_ms: now_ms, initial: totals, is_pop_running: false };
        let trial = self.0.entry(name.clone()).or_insert(new);
        let succeeded = totals.acked.saturating_sub(trial.initial.acked);
        let failed_or_running =
            totals.delivered.saturating_sub(trial.initial.delivered + succeeded);
        let is_admitted =
            !trial.is_pop_running && failed_or_running <= succeeded / SUCCESSES_PER_FAILURE;
        trial.is_pop_running |= is_admitted;
        is_admitted
    }

    /// Records that an admitted pop has ended, with or without a job.
    pub fn finish_pop(&mut self, name: &Name) {
        if let Some(trial) = self.0.get_mut(name) {
            trial.is_pop_running = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::Format;
    use crate::queue::{Batch, Command, JobResult, NewJob, Outcome, Receipt, Request};
    use crate::raft::LogPosition;

    struct Leader {
        machine: QueueMachine,
        trials: DeliveryTrials,
        budget: Budget,
        position: LogPosition,
    }

    fn name() -> Name {
        Name::parse("queue", "q").unwrap()
    }

    impl Leader {
        fn with_backlog() -> Self {
            let mut leader = Self {
                machine: QueueMachine::new(),
                trials: DeliveryTrials::default(),
                budget: Budget(1 << 20),
                position: LogPosition { index: 0, term: 1, t_ms: 0 },
            };
            let job = |number| NewJob { payload: vec![7], ..NewJob::numbered(number) };
            leader.run(Command::Push { jobs: (0..100).map(job).collect() });
            leader
        }

        fn run(&mut self, command: Command) -> Outcome {
            self.position.index += 1;
            let requests = vec![Request { queue: name(), command }];
            self.machine.apply(self.position, &Batch { requests }).outcomes.pop().unwrap()
        }

        fn pop(&mut self) -> Option<Receipt> {
            let (request, consumer) = (self.position.index.into(), name());
            let pop = Command::Pop { request, max: 1, lease_ms: 1_000, ack: false, consumer };
            let Outcome::Popped(mut popped) = self.run(pop) else { panic!("not a pop") };
            popped.jobs.pop().map(|job| job.receipt)
        }

        fn admit(&mut self) -> bool {
            self.trials.start_pop(self.position.t_ms, self.budget, &self.machine, &name())
        }

        /// Runs jobs until a pop is refused or the queue is empty, and returns how many ran.
        fn work(&mut self, fails: fn(usize) -> bool) -> usize {
            let mut count = 0;
            while self.admit() {
                let popped = self.pop();
                self.trials.finish_pop(&name());
                let Some(receipt) = popped else { break };
                count += 1;
                let receipts = vec![receipt];
                self.run(if fails(count) {
                    Command::Reject { receipts, error: "x".repeat(200) }
                } else {
                    Command::Ack { receipts }
                });
            }
            count
        }
    }

    #[test]
    fn failing_workers_get_one_job_per_interval_and_mostly_healthy_ones_get_all() {
        let mut leader = Leader::with_backlog();
        assert_eq!(leader.work(|_| true), 1);
        leader.position.t_ms += INTERVAL_MS - 1;
        assert_eq!(leader.work(|_| false), 0);
        leader.position.t_ms += 1;
        assert_eq!(leader.work(|number| number % 10 == 0), 99);
    }

    #[test]
    fn only_one_of_several_concurrent_pops_is_admitted() {
        let mut leader = Leader::with_backlog();
        assert_eq!([leader.admit(), leader.admit()], [true, false]);
        leader.trials.finish_pop(&name());
        assert!(leader.admit(), "a pop that got no job does not end the trial");
    }

    #[test]
    fn large_results_prevent_trials_until_the_format_can_trim_them() {
        let mut leader = Leader::with_backlog();
        leader.machine.set_format(Format(4));
        let receipt = leader.pop().unwrap();
        leader.run(Command::Complete { receipt, result: JobResult(vec![7; 16_000]) });
        leader.budget = Budget(leader.machine.memory());
        assert!(!leader.admit());
        leader.machine.set_format(Format(5));
        assert!(leader.admit());
    }

    #[test]
    fn trials_are_rare_at_twice_the_memory_limit() {
        let mut leader = Leader::with_backlog();
        leader.budget = Budget(leader.machine.memory() / 2);
        assert_eq!(leader.work(|_| true), 1);
        leader.position.t_ms += SLOW_INTERVAL_MS - 1;
        assert_eq!(leader.work(|_| false), 0);
        leader.position.t_ms += 1;
        assert_eq!(leader.work(|_| false), 99);
    }
}
