//! Exercises `Replay::QueueEntryBudget` with more due jobs than one entry may process.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{Batch, Command, NewJob, QueueMachine, Request};

use super::history::new_job;
use crate::released::script::Script;

/// Each command could process all due jobs of its queue, if the entry had no budget.
const QUEUES: usize = 15;
const JOBS: usize = 1_000;
const DELAY_MS: u64 = 1_000;

pub(super) fn exceed_entry_budget(script: &mut Script<'_, QueueMachine>) {
    let delayed = |number| NewJob { delay_ms: DELAY_MS, ..new_job(&format!("due-{number}")) };
    script.apply(&to_each_queue(&Command::push((0..JOBS).map(delayed).collect())));
    script.advance_time(DELAY_MS);

    let consumer = Name::parse("consumer", "worker").expect("the name is valid");
    let pop = Command::Pop { request: 1, max: 1, lease_ms: 5_000, ack: false, consumer };
    script.apply(&to_each_queue(&pop));
    let machine = script.machine();
    let has_due_jobs = machine.next_deadline().is_some_and(|due| due <= machine.now_ms());
    script.require("due jobs are left for the next entry", has_due_jobs);
    script.apply(&to_each_queue(&Command::Delete));
}

fn to_each_queue(command: &Command) -> Batch {
    let request = |number| Request {
        queue: Name::parse("queue", &format!("crowd-{number}")).expect("the name is valid"),
        command: command.clone(),
    };
    Batch { requests: (0..QUEUES).map(request).collect() }
}
