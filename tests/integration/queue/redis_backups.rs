//! Which jobs Redis shows to a running backup.

use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::export::Census;
use dsync_core::queue::redis::{BACKUP, BackupStep};
use dsync_core::queue::{
    Command, IfExists, JobChange, NewJob, Outcome, Query, QueryResult, Receipt, Settings,
    SettingsChange, Trim,
};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::Scripts;
use dsync_harness::queue::scripts::{convert_redis_value, evalsha};

struct Store {
    _server: Redis,
    scripts: Scripts,
    queue: Name,
}

impl Store {
    async fn new() -> Self {
        let server = Redis::start(RedisPlan::default()).await;
        let scripts = Scripts::load(&server);
        Self { _server: server, scripts, queue: Name::parse("queue", "q").unwrap() }
    }

    fn run(&mut self, command: Command) -> Outcome {
        self.scripts.run(&self.queue, &[command], None).unwrap().outcomes.remove(0)
    }

    fn push(&mut self, job: NewJob) {
        self.run(Command::push(vec![job]));
    }

    /// With `at_once`, the pop acknowledges its jobs.
    fn pop(&mut self, max: u32, at_once: bool) -> Vec<Receipt> {
        let pop =
            QueueTestClient::pop_command(rand::random(), max, Duration::from_mins(1), at_once);
        let Outcome::Popped(popped) = self.run(pop) else { panic!("not popped") };
        receipts(&popped.jobs)
    }

    fn drain(&mut self, at_once: bool) {
        while let receipts = self.pop(100, at_once)
            && !receipts.is_empty()
        {
            self.run(Command::ack(receipts));
        }
    }

    fn reject_one(&mut self) {
        let receipts = self.pop(1, false);
        self.run(Command::Reject { receipts, error: "no".to_owned() });
    }

    /// Returns whether the step succeeds.
    async fn step(&mut self, backup: u64, step: BackupStep) -> bool {
        let connection = self.scripts.connection();
        let sha: String = redis::cmd("SCRIPT").arg("LOAD").arg(BACKUP).query(connection).unwrap();
        let is_done = step.encode(backup).iter().flatten().all(|call| {
            let reply = convert_redis_value(evalsha(&sha, call).query(connection).unwrap());
            BackupStep::check_reply(&reply).is_ok()
        });
        // Push times have whole milliseconds.
        tokio::time::sleep(Duration::from_millis(2)).await;
        is_done
    }

    fn export(&mut self, backup: Option<u64>) -> Vec<NewJob> {
        let mut ask = |query| self.scripts.ask(&[query], None).unwrap().remove(0);
        let mut census = Census::new(self.queue.clone(), true).for_backup(backup);
        while let Some(query) = census.query() {
            let QueryResult::Census(page) = ask(query) else { panic!("no census") };
            census.add_page(page);
        }
        let mut jobs = Vec::new();
        for key in census.into_order().keys {
            let page = ask(Query::Fetch { queue: self.queue.clone(), keys: vec![key], backup });
            let QueryResult::Fetched(mut page) = page else { panic!("{page:?}") };
            let job = page.jobs.remove(0).unwrap();
            assert!(!job.is_leaving(), "an export would leave out {job:?}");
            let id = job.details.view.id.clone();
            let next = ask(Query::Successor { queue: self.queue.clone(), id, backup });
            let QueryResult::Successor(next) = next else { panic!("{next:?}") };
            assert_eq!(job.details.has_successor, next.is_some());
            jobs.push(job.into_item(0, false));
            jobs.extend(next.map(|next| *next));
        }
        jobs
    }

    fn payloads(&mut self, backup: Option<u64>) -> Vec<String> {
        let text = |job: NewJob| String::from_utf8(job.payload).unwrap();
        self.export(backup).into_iter().map(text).collect()
    }

    fn keys_of_backups(&mut self) -> Vec<String> {
        let mut keys = |pattern| -> Vec<String> {
            redis::cmd("KEYS").arg(pattern).query(self.scripts.connection()).unwrap()
        };
        [keys("*:F*"), keys("*:backups")].concat()
    }
}

#[tokio::test]
async fn a_backup_does_not_see_what_becomes_of_an_id() {
    const IDS: [&str; 3] = ["replaced", "followed", "cancelled"];
    for (delay_ms, is_leased) in [(0, false), (0, true), (600_000, false)] {
        let mut store = Store::new().await;
        for id in IDS {
            store.push(NewJob { delay_ms, ..job(id, id) });
        }
        store.push(NewJob { if_exists: IfExists::Again, ..job("followed", "successor") });
        let leased = if is_leased { store.pop(3, false) } else { Vec::new() };
        assert!(store.step(1, BackupStep::Begin).await);
        let check = |store: &mut Store| {
            assert_eq!(store.payloads(Some(1)), ["replaced", "followed", "successor", "cancelled"]);
            assert_eq!(store.export(Some(1))[0].delay_ms > 0, delay_ms > 0);
        };

        store.push(NewJob { if_exists: IfExists::Replace, ..job("replaced", "later") });
        store.push(NewJob { if_exists: IfExists::Again, ..job("followed", "later") });
        store.run(Command::ChangeJob { id: job("cancelled", "").id, change: JobChange::Cancel });
        check(&mut store);
        store.run(Command::ack(leased));
        store.drain(false);
        for id in IDS {
            store.push(NewJob { if_exists: IfExists::Replace, ..job(id, "latest") });
        }
        check(&mut store);
        store.drain(false);
        check(&mut store);
    }
}

#[tokio::test]
async fn a_backup_has_the_successor_of_a_job_that_dies() {
    let mut store = Store::new().await;
    store.push(job("a", "dead"));
    store.push(NewJob { if_exists: IfExists::Again, ..job("a", "successor") });
    assert!(store.step(1, BackupStep::Begin).await);
    store.reject_one();
    assert_eq!(store.payloads(Some(1)), ["successor", "dead"]);
}

#[tokio::test]
async fn a_backup_has_a_dead_letter_that_is_redriven_and_finished() {
    let mut store = Store::new().await;
    store.push(job("dead", "x"));
    store.reject_one();
    assert!(store.step(1, BackupStep::Begin).await);
    store.run(Command::Redrive { ids: Vec::new(), max: 1 });
    store.drain(false);
    assert_eq!(store.payloads(Some(1)), ["x"]);
}

#[tokio::test]
async fn overlapping_backups_are_independent() {
    let mut store = Store::new().await;
    for backup in [1, 2] {
        store.push(job(&backup.to_string(), backup.to_string()));
        assert!(store.step(backup, BackupStep::Begin).await);
        store.drain(false);
    }
    assert_eq!(store.payloads(Some(1)), ["1"]);
    assert!(store.step(1, BackupStep::End).await);
    assert!(!store.step(1, BackupStep::Renew).await);
    assert_eq!(store.payloads(Some(2)), ["2"]);
}

#[tokio::test]
async fn a_killed_backup_leaves_only_keys_that_expire() {
    let mut store = Store::new().await;
    store.push(job("a", "x"));
    assert!(store.step(1, BackupStep::Begin).await);
    store.drain(false);
    let keys = store.keys_of_backups();
    assert!(keys.iter().any(|key| key.ends_with(":q:F1")), "{keys:?}");
    for key in keys {
        let ttl: i64 = redis::cmd("TTL").arg(&key).query(store.scripts.connection()).unwrap();
        assert!((1..=60).contains(&ttl), "{key}: {ttl}");
    }
}

#[tokio::test]
async fn the_copies_count_as_memory_of_their_queue_and_evict_no_dead_letter() {
    let mut store = Store::new().await;
    let deletes = SettingsChange { deletes_dead_letters: Some(true), ..SettingsChange::default() };
    store.push(job("dead", "x"));
    store.run(Command::Adjust(Box::new(deletes)));
    store.reject_one();
    store.push(job("large", vec![b'x'; 400_000]));
    assert!(store.step(1, BackupStep::Begin).await);
    store.drain(false);
    let memory = store.scripts.ask(&[Query::Memory(vec![store.queue.clone()])], None).unwrap();
    let [QueryResult::Memory(memory)] = &memory[..] else { panic!("{memory:?}") };
    assert!(memory[0].bytes.jobs > 400_000, "{memory:?}");

    let fill =
        redis::cmd("CONFIG").arg(&["SET", "maxmemory", "1"]).exec(store.scripts.connection());
    fill.unwrap();
    let trim = Command::Trim(Trim::DeadLetters { count: 1 });
    assert_eq!(store.run(trim.clone()), Outcome::Moved(0));
    assert!(store.step(1, BackupStep::End).await);
    assert_eq!(store.run(trim), Outcome::Moved(1));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_backup_has_the_jobs_of_its_beginning_although_they_have_finished() {
        for at_once in [false, true] {
            let mut store = Store::new().await;
            // Under a limit, a delivery would also change the job's standing in its group.
            let settings = Settings { max_per_group: 0, ..Settings::default() };
            store.run(Command::Configure { settings });
            store.push(job("earlier", "x"));
            store.drain(at_once);
            for number in 0..700 {
                let group = (number % 2 == 0).then(|| store.queue.clone());
                let headers = vec![("name".to_owned(), number.to_string())];
                store.push(NewJob {
                    group,
                    headers,
                    ..job(&number.to_string(), vec![b'x'; number])
                });
            }
            let before = store.export(None);
            assert!(store.step(1, BackupStep::Begin).await);
            store.push(job("later", "x"));
            store.drain(at_once);
            store.push(job("latest", "later"));

            assert_eq!(store.export(Some(1)), before);
            assert_eq!(store.payloads(None), ["later"]);
            assert!(store.step(1, BackupStep::Renew).await && store.step(1, BackupStep::End).await);
            assert_eq!(store.keys_of_backups(), [""; 0]);
        }
    }
}
