//! Tests job groups that are filled under the rules of format 3 and drained under those of format
//! 4.

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::COMMANDS;
use dsync_core::queue::{
    Command, Limits, NewJob, Outcome, Overflow, Query, QueryResult, Receipt, Settings, State,
};
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::Random;
use dsync_harness::queue::promises::{InMachine, InRedis, Store};

const BEGIN_MS: u64 = 1_700_000_000_000;

/// Replacements that make the command script store groups as format 3 did.
const FORMAT_3_EDITS: [(&str, &str); 8] = [
    ("local rank = 9", "local rank = limits.group == 1 and 0 or 9"),
    ("(limits.group == 1 and 0 or rank % BEGUN)", "rank % BEGUN"),
    ("    if taken > 0 then\n", "if true then return taken < limits.group end if taken > 0 then\n"),
    ("call('ZADD', DROPPABLE, priority_of(member), member)", ""),
    ("function line_up(member, extra)", "function line_up() if true then return end"),
    ("(first and is_before(first, ticket))", "first"),
    ("extra.begun = limits.group > 0 or nil", ""),
    (
        "    if not extra.ticket then\n",
        "if true then
           local first = call('HEXISTS', M, id_of(member)) == 0 and next_of(group)
           return admitted(group) <= limits.group and not (first and is_before(first, ticket))
         elseif not extra.ticket then\n",
    ),
];

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

/// A store, the name of a queue in it, and the current time in milliseconds.
struct TestQueue<'a>(&'a mut dyn Store, Name, u64);

impl TestQueue<'_> {
    fn run(&mut self, command: Command) -> Outcome {
        self.2 += 1;
        self.0.run(&self.1, Some(command), self.2).0.unwrap()
    }

    fn set_group_limit(&mut self, max_per_group: u32) {
        self.run(Command::Configure {
            settings: Settings { max_per_group, ..Settings::default() },
        });
    }

    fn push(&mut self, job: NewJob, group: &str) {
        self.run(Command::push(vec![NewJob { group: Some(name(group)), ..job }]));
    }

    fn pop(&mut self) -> Vec<Receipt> {
        loop {
            let request = self.2.into();
            let consumer = name("w");
            let pop = Command::Pop { request, max: 2, lease_ms: 500, ack: false, consumer };
            let Outcome::Popped(popped) = self.run(pop) else { panic!("not popped") };
            if popped.next_ms != Some(0) {
                return popped.jobs.into_iter().map(|job| job.receipt).collect();
            }
        }
    }

    fn ids(&mut self, state: State) -> Vec<String> {
        let peek = Query::Peek { queue: self.1.clone(), state, skip: 0, limit: 100 };
        let QueryResult::Jobs { items, .. } = self.0.ask(&[peek], self.2).remove(0) else {
            panic!("no jobs")
        };
        items.iter().map(|job| job.id.to_string()).collect()
    }

    fn fill(&mut self, random: &mut Random) {
        for step in 0..30 {
            match random.below(8) {
                0 => self.set_group_limit(random.pick(&[1, 1, 2, 3])),
                1 => {
                    let receipts = self.pop();
                    let delay_ms = Some(random.pick(&[0, 300]));
                    self.run(Command::Nack { receipts, delay_ms, error: String::new() });
                }
                _ => {
                    let priority = random.pick(&[0, 5]);
                    let delay_ms = random.pick(&[0, 0, 3]);
                    self.push(NewJob { priority, delay_ms, ..job(&step.to_string(), "") }, "g");
                }
            }
        }
    }

    fn drain(&mut self) {
        self.2 += 1_000;
        while self.0.run(&self.1, None, self.2).1 {}
        while let receipts @ [_, ..] = self.pop().as_slice() {
            self.run(Command::ack(receipts.to_vec()));
        }
        assert_eq!(self.ids(State::Delayed), [""; 0], "{} stands still", self.1);
    }
}

fn random_queues() -> impl Iterator<Item = (u64, Name)> {
    (0..40).map(|seed| (seed, name(&format!("q{seed}"))))
}

fn fill_queues(store: &mut dyn Store) {
    for (seed, queue) in random_queues() {
        TestQueue(store, queue, BEGIN_MS).fill(&mut Random::new(seed));
    }
    for (queue, jobs) in [("long", 400), ("full", 5)] {
        let mut hand = TestQueue(store, name(queue), BEGIN_MS);
        hand.set_group_limit(1);
        (0..jobs).for_each(|at| hand.push(job(&at.to_string(), ""), "g"));
    }
    TestQueue(store, name("long"), BEGIN_MS + 500).set_group_limit(2);
}

fn all_jobs_run_and_the_oldest_are_dropped(store: &mut dyn Store) {
    for queue in random_queues().map(|(_, queue)| queue).chain([name("long")]) {
        TestQueue(store, queue, BEGIN_MS + 1_000).drain();
    }
    let mut full = TestQueue(store, name("full"), BEGIN_MS + 100);
    full.pop();
    let limits = Limits { max_jobs: 6, overflow: Overflow::DropOldest, ..Limits::default() };
    full.run(Command::Limit { limits });
    for id in ["a", "b"] {
        full.push(job(id, ""), "small");
    }
    assert_eq!(full.ids(State::Dead), ["1"]);
}

#[test]
fn grouped_jobs_drain_after_an_upgrade_in_the_state_machine() {
    let mut store = InMachine::new(Format(3));
    fill_queues(&mut store);
    store.raise();
    all_jobs_run_and_the_oldest_are_dropped(&mut store);
}

#[tokio::test]
async fn grouped_jobs_drain_after_an_upgrade_in_redis() {
    let server = Redis::start(RedisPlan::default()).await;
    let script = FORMAT_3_EDITS.iter().fold(COMMANDS.clone(), |script, (now, then)| {
        assert_eq!(script.matches(now).count(), 1, "{now}");
        script.replace(now, then)
    });
    fill_queues(&mut InRedis::with_command_script(&server, &script));
    all_jobs_run_and_the_oldest_are_dropped(&mut InRedis::new(&server));
}
