//! A new job can take the id of a dead letter, and the dead letter stays. Each scenario runs on the
//! state machine and on Redis.

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, DEDUP_MS, History, ID_MAX, IfExists, JobId, JobLookup, JobResult, Limits, NewJob,
    Outcome, Overflow, Pushed, Query, QueryResult, Receipt, Settled, State,
};
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::promises::{InMachine, InRedis, Store};

macro_rules! on_both_stores {
    ($($scenario:ident),* $(,)?) => {$(
        #[tokio::test]
        async fn $scenario() {
            let server = Redis::start(RedisPlan::default()).await;
            scenarios::$scenario(&mut Bench::new(&mut InMachine::new(Format::LATEST)));
            scenarios::$scenario(&mut Bench::new(&mut InRedis::new(&server)));
        }
    )*};
}

on_both_stores! {
    a_dead_letter_holds_its_id_for_the_dedup_window_from_its_death,
    replace_and_again_keep_the_dead_letter,
    renamed_ids_are_valid_and_can_be_acknowledged,
    a_renamed_id_is_not_one_that_is_in_use,
    a_repeated_import_adds_no_copy_of_a_dead_letter,
    a_job_with_a_successor_leaves_a_dead_letter,
    a_waiter_finds_its_renamed_dead_letter,
    a_redrive_without_ids_skips_renamed_dead_letters,
}

const DEAD: Pushed = Pushed::Duplicate { state: State::Dead };

struct Bench<'a> {
    store: &'a mut dyn Store,
    queue: Name,
    now: u64,
    pops: u128,
}

impl<'a> Bench<'a> {
    fn new(store: &'a mut dyn Store) -> Self {
        Self { store, queue: Name::parse("queue", "q").unwrap(), now: 1_700_000_000_000, pops: 0 }
    }

    fn run(&mut self, command: Command) -> Outcome {
        let outcome = self.store.run(&self.queue, Some(command), self.now).0.unwrap();
        let audit = self.ask(Query::Audit { queue: self.queue.clone() });
        assert_eq!(audit, QueryResult::Audit(Vec::new()));
        outcome
    }

    fn ask(&mut self, query: Query) -> QueryResult {
        self.store.ask(&[query], self.now).remove(0)
    }

    fn push(&mut self, job: NewJob) -> Pushed {
        let Outcome::Pushed(mut all) = self.run(Command::push(vec![job])) else { panic!() };
        all.remove(0)
    }

    /// Pops the next job, which must have this payload.
    fn pop(&mut self, payload: &str) -> Receipt {
        self.pops += 1;
        let consumer = Name::parse("consumer", "w").unwrap();
        let request = self.pops;
        let pop = Command::Pop { request, max: 1, lease_ms: 30_000, ack: false, consumer };
        let Outcome::Popped(mut popped) = self.run(pop) else { panic!() };
        let job = popped.jobs.remove(0);
        assert_eq!(job.payload, payload.as_bytes());
        job.receipt
    }

    fn settle(&mut self, command: Command) -> Settled {
        let Outcome::Settled(mut all) = self.run(command) else { panic!() };
        all.remove(0)
    }

    fn reject(&mut self, receipt: &Receipt) -> Settled {
        self.settle(Command::Reject { receipts: vec![receipt.clone()], error: "no".to_owned() })
    }

    fn pop_and_reject(&mut self, payload: &str) {
        let receipt = self.pop(payload);
        assert_eq!(self.reject(&receipt), Settled::Dead);
    }

    fn redrive(&mut self, id: &str) {
        let ids = vec![JobId::parse(id).unwrap()];
        assert_eq!(self.run(Command::Redrive { ids, max: 1 }), Outcome::Moved(1));
    }

    /// Returns `ID=PAYLOAD` for each dead letter, oldest first.
    fn dead_letters(&mut self) -> Vec<String> {
        let peek = Query::Peek { queue: self.queue.clone(), state: State::Dead, skip: 0, limit: 9 };
        let QueryResult::Jobs { items, .. } = self.ask(peek) else { panic!() };
        items
            .iter()
            .map(|it| format!("{}={}", it.id, String::from_utf8_lossy(&it.payload)))
            .collect()
    }

    fn lookup(&mut self, id: &str, generation: u64) -> JobLookup {
        let id = JobId::parse(id).unwrap();
        let query = Query::lookup_awaited_job(self.queue.clone(), id, generation);
        let QueryResult::Lookup(found) = self.ask(query) else { panic!() };
        found
    }
}

fn job_with(if_exists: IfExists, id: &str, payload: &str) -> NewJob {
    NewJob { if_exists, ..job(id, payload) }
}

fn imported_dead_letter(id: &str, payload: &str) -> NewJob {
    let history = History { cause: Some("rejected".to_owned()), ..History::default() };
    NewJob { history: Some(Box::new(history)), ..job(id, payload) }
}

mod scenarios {
    use super::*;

    pub(super) fn a_dead_letter_holds_its_id_for_the_dedup_window_from_its_death(
        it: &mut Bench<'_>,
    ) {
        it.push(job("a", "first"));
        for (old, new, if_exists) in
            [("first", "second", IfExists::Keep), ("second", "third", IfExists::Refuse)]
        {
            it.now += DEDUP_MS;
            it.pop_and_reject(old);
            it.now += DEDUP_MS - 1;
            assert_eq!(it.push(job_with(if_exists, "a", "early")), DEAD);
            it.now += 1;
            assert_eq!(it.push(job_with(if_exists, "a", new)), Pushed::Created);
        }
        assert_eq!(it.dead_letters(), ["a~dead-0=first", "a~dead-1=second"]);
        it.redrive("a~dead-0");
        assert_eq!(it.pop("third").id.as_str(), "a");
        assert_eq!(it.pop("first").id.as_str(), "a~dead-0");
    }

    pub(super) fn a_redrive_without_ids_skips_renamed_dead_letters(it: &mut Bench<'_>) {
        for payload in ["first", "second"] {
            it.push(job_with(IfExists::Replace, "a", payload));
            it.pop_and_reject(payload);
        }
        it.push(imported_dead_letter("b~dead-", "not renamed"));
        for (max, payload) in [(1, "second"), (9, "not renamed")] {
            assert_eq!(it.run(Command::Redrive { ids: Vec::new(), max }), Outcome::Moved(1));
            it.pop(payload);
        }
        assert_eq!(it.dead_letters(), ["a~dead-0=first"]);
        assert_eq!(it.run(Command::PurgeDead { ids: Vec::new(), max: 9 }), Outcome::Moved(1));
    }

    pub(super) fn replace_and_again_keep_the_dead_letter(it: &mut Bench<'_>) {
        it.push(job("a", "first"));
        it.pop_and_reject("first");
        assert_eq!(it.push(job_with(IfExists::Replace, "a", "second")), Pushed::Created);
        it.pop_and_reject("second");
        assert_eq!(it.push(job_with(IfExists::Again, "a", "third")), Pushed::Created);
        assert_eq!(it.dead_letters(), ["a~dead-0=first", "a~dead-1=second"]);
    }

    pub(super) fn renamed_ids_are_valid_and_can_be_acknowledged(it: &mut Bench<'_>) {
        let generated = JobId::random(0xff << 64).to_string();
        for (id, renamed) in [
            (generated.clone(), format!("{generated}~dead-0")),
            ("é".repeat(ID_MAX / 2), format!("{}~dead-2", "é".repeat(60))),
            ("x".repeat(ID_MAX), format!("{}~dead-4", "x".repeat(121))),
        ] {
            it.push(job(&id, "old"));
            it.pop_and_reject("old");
            it.push(job_with(IfExists::Again, &id, "new"));
            it.redrive(&renamed);
            for payload in ["new", "old"] {
                let receipt = it.pop(payload);
                assert_eq!(it.settle(Command::ack(vec![receipt])), Settled::Done);
            }
        }
    }

    pub(super) fn a_renamed_id_is_not_one_that_is_in_use(it: &mut Bench<'_>) {
        it.push(imported_dead_letter("a", "first"));
        it.push(imported_dead_letter("a~dead-0", "imported"));
        it.push(job("a~dead-1", "ready"));
        it.push(job_with(IfExists::Again, "a", "second"));
        assert_eq!(it.dead_letters(), ["a~dead-3=first", "a~dead-0=imported"]);

        // This push drops a job with a successor, whose dead letter gets the id of the push.
        it.run(Command::Purge);
        it.push(job("b", "dropped"));
        it.push(job_with(IfExists::Again, "b", "successor"));
        let limits = Limits { max_jobs: 2, overflow: Overflow::DropOldest, ..Limits::default() };
        it.push(job("c", "spare"));
        it.run(Command::Limit { limits });
        assert_eq!(it.push(job("b~dead-4", "last")), Pushed::Created);
        assert!(it.dead_letters().contains(&"b~dead-4~dead-4=dropped".to_owned()));
    }

    pub(super) fn a_repeated_import_adds_no_copy_of_a_dead_letter(it: &mut Bench<'_>) {
        it.push(imported_dead_letter("a", "old"));
        it.now += DEDUP_MS;
        assert_eq!(it.push(imported_dead_letter("a", "old")), DEAD);
        assert_eq!(it.push(job("a", "new")), Pushed::Created);
        assert_eq!(it.dead_letters(), ["a~dead-0=old"]);
    }

    pub(super) fn a_job_with_a_successor_leaves_a_dead_letter(it: &mut Bench<'_>) {
        it.push(job("a", "first"));
        let first = it.pop("first");
        assert_eq!(it.push(job_with(IfExists::Replace, "a", "second")), Pushed::Follows);
        assert_eq!(it.push(job_with(IfExists::Again, "a", "third")), Pushed::Replaced);
        assert_eq!([it.reject(&first), it.reject(&first)], [Settled::Dead; 2]);
        assert_eq!(it.settle(Command::ack(vec![first.clone()])), Settled::Stale);
        assert_eq!(it.settle(Command::release(vec![first], 0)), Settled::Stale);
        assert_eq!(it.dead_letters(), ["a~dead-0=first"]);
        it.pop("third");

        // The job no longer counts as replaced, so it is delivered again after a redrive.
        it.redrive("a~dead-0");
        let redriven = it.pop("first");
        it.settle(Command::release(vec![redriven], 0));
        it.pop("first");
    }

    pub(super) fn a_waiter_finds_its_renamed_dead_letter(it: &mut Bench<'_>) {
        let (_, generation) =
            it.run(Command::awaited_push(job("a", "first"), u128::MAX)).with_generation();
        it.pop_and_reject("first");
        it.now += DEDUP_MS;
        it.push(job("a", "second"));
        it.pop("second");
        let JobLookup::Present(own) = it.lookup("a", generation) else { panic!("it is gone") };
        assert_eq!((own.view.state, own.view.payload.as_slice()), (State::Dead, &b"first"[..]));

        it.redrive(own.view.id.as_str());
        let (receipt, result) = (it.pop("first"), JobResult(b"42".to_vec()));
        it.settle(Command::ack_with_result(receipt, result.clone()));
        let found = it.lookup("a", generation);
        assert!(matches!(found, JobLookup::Ended(end) if end.result == Some(result)));
    }
}
