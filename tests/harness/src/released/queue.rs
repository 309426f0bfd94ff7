//! Generates the commands that the producers and consumers of a few queues send.

mod budgets;
mod history;

use dsync_core::compat::format::Format;
use dsync_core::migrate::Replay;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Applied, Batch, Command, Outcome, Pushed, QueueMachine, Receipt, Request, Settled, State,
};

use super::covered::{Covered, EPOCH_MS, FOURTH, THIRD, variants};
use super::record::Source;
use super::script::Script;
use crate::queue::Random;

variants! {
    Command {
        Push Pop Ack Nack Reject Release Extend Pause Resume Purge Limit Redrive PurgeDead GiveBack
        Delete Once,
        since 3: Progress ChangeJob Configure ClearFence SwapSchedule SetClock,
        since 4: Adjust Postpone Abandon Suspend,
        since 5: Trim
    }
    // `LimitReached` would require ten thousand queues.
    Outcome { Pushed Popped Settled Set Moved Invalid, since 3: JobChanged Swapped, since 4: Awaited; never: LimitReached }
    Pushed { Created Duplicate Refused, since 3: Replaced Follows StaleFence }
    State { Ready Delayed Leased Dead Done }
    Settled { Done Dead Stale }
}

/// Number of recent requests from which one is picked to be repeated.
const SENT: u64 = 40;

/// A generator of queue commands, which tracks the variants that it has covered.
#[derive(Debug)]
pub struct Jobs {
    queues: Vec<Users>,
    seed: u64,
    format: Format,
    /// The idempotent requests sent so far, which may be repeated.
    sent: Vec<Request>,
    covered: Covered,
}

/// The producers and consumers of one queue.
#[derive(Debug)]
struct Users {
    queue: Name,
    random: Random,
    /// The receipts of the last pop, which are usually settled in the next batch.
    taken: Vec<Receipt>,
}

impl Source for Jobs {
    type Machine = QueueMachine;

    fn new(seed: u64, format: Format) -> Self {
        let queue = |name| Name::parse("queue", name).expect("a good name");
        let names = ["mails", "größe", "a/b"].into_iter().map(queue);
        let users = |(queue, seed)| Users { queue, random: Random::new(seed), taken: Vec::new() };
        let queues = names.zip(seed..).map(users).collect();
        Self { queues, seed: seed + 3, format, sent: Vec::new(), covered: Covered::default() }
    }

    fn batch(&mut self, machine: &QueueMachine) -> Batch {
        let mut requests = Vec::new();
        for Users { queue, random, taken } in &mut self.queues {
            let request = |command| Request { queue: queue.clone(), command };
            if !taken.is_empty() && random.chance(70) {
                requests.push(request(settlement_command(random.below(6), std::mem::take(taken))));
            }
            if random.chance(60) {
                continue;
            }
            let mut commands = if self.format < THIRD {
                random.commands()
            } else if random.chance(4) {
                let offset_ms = (EPOCH_MS + random.below(2_000)).cast_signed();
                vec![Command::SetClock { offset_ms }]
            } else if self.format < FOURTH {
                random.commands_with_options(EPOCH_MS + machine.now_ms())
            } else if self.format == FOURTH {
                random.commands_of_format4(EPOCH_MS + machine.now_ms())
            } else {
                random.latest_commands(EPOCH_MS + machine.now_ms())
            };
            // Delete the queue occasionally, because little happens once all of its few ids are
            // known.
            if random.below(60) == 0 {
                commands.push(Command::Delete);
                self.seed += 1;
                *random = Random::new(self.seed);
            }
            for command in commands {
                if !self.format.has(Replay::Once) || random.chance(50) {
                    requests.push(request(command));
                    continue;
                }
                let once = request(command.once(queue, random.below(u64::MAX).into()));
                self.sent.push(once.clone());
                requests.push(once);
            }
            if random.chance(15) {
                let back = usize::try_from(random.below(SENT)).expect("a small number");
                requests.extend(self.sent.iter().nth_back(back).cloned());
            }
        }
        Batch { requests }
    }

    fn hear(&mut self, batch: &Batch, applied: &Applied) {
        for (request, outcome) in batch.requests.iter().zip(&applied.outcomes) {
            self.covered.count_variant(&request.command);
            self.covered.count_variant(outcome);
            match outcome {
                Outcome::Pushed(jobs) => jobs.iter().for_each(|job| self.count_push_variants(job)),
                Outcome::Settled(all) => all.iter().for_each(|one| self.covered.count_variant(one)),
                Outcome::Popped(popped) => {
                    let users = self.queues.iter_mut().find(|one| one.queue == request.queue);
                    let users = users.expect("it is one of them");
                    let taken = popped.jobs.iter().map(|job| job.receipt.clone());
                    users.taken = taken.collect();
                    users.random.receipts.extend_from_slice(&users.taken);
                }
                _ => {}
            }
        }
    }

    fn exercise_format_6(script: &mut Script<'_, QueueMachine>) {
        budgets::exceed_entry_budget(script);
        history::trim_failed_jobs(script);
    }

    fn exercise_format_5(script: &mut Script<'_, QueueMachine>) {
        history::discard_history(script);
    }

    fn missing(&self) -> Vec<&'static str> {
        let covered = &self.covered;
        [
            covered.missing::<Command>(self.format),
            covered.missing::<Outcome>(self.format),
            covered.missing::<Pushed>(self.format),
            covered.missing::<State>(self.format),
            covered.missing::<Settled>(self.format),
        ]
        .concat()
    }
}

fn settlement_command(kind: u64, receipts: Vec<Receipt>) -> Command {
    let error = "boom".to_owned();
    match kind {
        0 => Command::Reject { receipts, error },
        1 => Command::Release { receipts },
        2 => Command::Extend { receipts, lease_ms: 3_000 },
        3 => Command::Nack { receipts, delay_ms: Some(0), error },
        4 => Command::Nack { receipts, delay_ms: None, error },
        _ => Command::ack(receipts),
    }
}

impl Jobs {
    fn count_push_variants(&mut self, job: &Pushed) {
        self.covered.count_variant(job);
        if let Pushed::Duplicate { state } = job {
            self.covered.count_variant(state);
        }
    }
}
