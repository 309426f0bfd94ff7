use super::*;
use crate::queue::{Batch, Command, JobId, JobResult, NewJob, Outcome, Request};
use crate::raft::LogPosition;

/// A twenty-fourth of the share of rate memory on a node of 512 MiB with all roles.
const BUDGET: Budget = Budget(4 << 20);

fn name(text: &str) -> Name {
    Name::parse("queue", text).unwrap()
}

#[derive(Default)]
struct Leader {
    machine: QueueMachine,
    now_ms: u64,
}

impl Leader {
    fn apply(&mut self, queue: &Name, command: Command) -> Outcome {
        let index = self.machine.index() + 1;
        let command = command.once(queue, index.into());
        let batch = Batch { requests: vec![Request { queue: queue.clone(), command }] };
        let at = LogPosition { index, term: 1, t_ms: self.now_ms };
        self.machine.apply(at, &batch).outcomes.pop().unwrap()
    }

    /// Pushes jobs, half of them with chosen ids. Returns whether they were accepted.
    fn push(&mut self, queue: &str, count: u64, bytes: usize) -> bool {
        let is_admitted = BUDGET.can_accept_push(&self.machine, &name(queue), false, 0);
        if is_admitted {
            let first = self.machine.index() * 1_001;
            let job = |number: u64| NewJob {
                id: match number % 2 {
                    0 => JobId::random(number.into()),
                    _ => JobId::parse(&format!("order-{number:060}")).unwrap(),
                },
                payload: vec![7; bytes],
                ..NewJob::numbered(0)
            };
            self.apply(&name(queue), Command::push((first..first + count).map(job).collect()));
        }
        is_admitted
    }

    fn pop(&mut self, queue: &str, ack: bool) -> Outcome {
        let (request, consumer) = (self.machine.index().into(), name("worker"));
        let pop = Command::Pop { request, max: 1_000, lease_ms: 30_000, ack, consumer };
        self.apply(&name(queue), pop)
    }

    fn fill(&mut self, queue: &str) {
        while self.push(queue, 1, 30_000) {}
    }

    /// Runs jobs with `pop --ack`, whose replies hold them, until a push is refused.
    fn flood(&mut self, queue: &str) {
        while self.push(queue, 1, 10_000) {
            self.pop(queue, true);
        }
    }

    fn cause(&self, queue: &str) -> Option<String> {
        BUDGET.rate_refusal(&self.machine, &name(queue), false).map(|it| it.what)
    }
}

/// The rate corresponds to 4 000 jobs a second on a node of 512 MiB.
#[test]
fn an_empty_queue_sustains_single_jobs_with_results_beside_a_full_one() {
    let mut leader = Leader::default();
    leader.fill("full");
    while leader.now_ms < 170_000 {
        leader.now_ms += 6;
        assert!(leader.push("busy", 1, 20), "refused after {} ms", leader.now_ms);
        let Outcome::Popped(mut popped) = leader.pop("busy", false) else { panic!("not a pop") };
        let receipt = popped.jobs.pop().unwrap().receipt;
        leader.apply(&name("busy"), Command::ack_with_result(receipt, JobResult(vec![1; 20])));
        for (queue, trim) in BUDGET.plan(&leader.machine, false) {
            leader.apply(&queue, Command::Trim(trim));
        }
        assert!(leader.machine.memory() < BUDGET.0 + BUDGET.0 * 5 / 8);
    }
    assert!(!leader.push("full", 1, 20), "the backlog does not get the share");
}

#[test]
fn only_the_queue_that_exhausts_the_share_is_refused_until_its_replies_expire() {
    for is_beside_full_queue in [true, false] {
        let mut leader = Leader::default();
        if is_beside_full_queue {
            leader.fill("full");
        }
        leader.flood("busy");
        assert!(leader.cause("busy").unwrap().contains("replies of queue busy"));
        leader.fill("full");
        assert_eq!(leader.cause("full"), None);
        assert!((0..100).all(|_| leader.push("quiet", 1, 20)));
        assert!(leader.machine.memory() < BUDGET.0 + BUDGET.0 * 5 / 8);
        assert!(BUDGET.needs_sweep(&leader.machine));
        leader.now_ms += 29_000;
        leader.pop("quiet", false);
        assert!(leader.push("busy", 1, 20));
    }
}

#[test]
fn an_empty_queue_stays_open_beside_several_full_ones() {
    let mut leader = Leader::default();
    for queue in ["a", "b", "c", "d"] {
        leader.fill(queue);
    }
    assert!(leader.push("empty", 1, 20));
}

#[test]
fn a_backup_with_a_full_queue_and_a_full_share_fits_an_equal_node() {
    let mut leader = Leader::default();
    leader.fill("full");
    leader.flood("busy");
    let restored = QueueMachine::new().restore_backup(leader.machine.backup(0), 0).unwrap();
    assert!(!BUDGET.is_far_over_limit(restored.memory_outside_reserve()));
    assert!(BUDGET.can_accept_push(&restored, &name("quiet"), false, 0));
}
