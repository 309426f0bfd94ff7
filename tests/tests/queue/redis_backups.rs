//! Which jobs Redis shows to a running backup.

use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::export::Census;
use dsync_core::queue::redis::{BACKUP, BackupStep};
use dsync_core::queue::{Command, IfExists, JobChange, NewJob, Outcome, Query, QueryResult};
use dsync_tests::jobs::QueueTestClient;
use dsync_tests::jobs::test_client::{job, receipts};
use dsync_tests::process::{Redis, RedisPlan};
use dsync_tests::queue::Scripts;
use dsync_tests::queue::scripts::{convert_redis_value, evalsha};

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

    /// Finishes all ready jobs. With `at_once`, the pop acknowledges them.
    fn drain(&mut self, at_once: bool) {
        loop {
            let lease = Duration::from_mins(1);
            let pop = QueueTestClient::pop_command(rand::random(), 100, lease, at_once);
            let Outcome::Popped(popped) = self.run(pop) else { panic!("not popped") };
            if popped.jobs.is_empty() {
                return;
            }
            self.run(Command::ack(receipts(&popped.jobs)));
        }
    }

    fn reject_one(&mut self) {
        let pop = QueueTestClient::pop_command(1, 1, Duration::from_mins(1), false);
        let Outcome::Popped(popped) = self.run(pop) else { panic!("not popped") };
        self.run(Command::Reject { receipts: receipts(&popped.jobs), error: "no".to_owned() });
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

fn sorted(texts: impl IntoIterator<Item: Into<String>>) -> Vec<String> {
    let mut texts: Vec<_> = texts.into_iter().map(Into::into).collect();
    texts.sort();
    texts
}

#[tokio::test]
async fn a_backup_has_the_jobs_of_its_beginning_although_they_have_finished() {
    for at_once in [false, true] {
        let mut store = Store::new().await;
        store.push(job("earlier", "x"));
        store.drain(at_once);
        for number in 0..700 {
            let group = (number % 2 == 0).then(|| store.queue.clone());
            let headers = vec![("name".to_owned(), number.to_string())];
            store.push(NewJob { group, headers, ..job(&number.to_string(), vec![b'x'; number]) });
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

#[tokio::test]
async fn a_backup_has_the_job_that_has_taken_the_place_of_another() {
    let mut store = Store::new().await;
    for id in ["replaced", "followed", "cancelled"] {
        store.push(job(id, "old"));
    }
    store.push(NewJob { if_exists: IfExists::Again, ..job("followed", "successor") });
    assert!(store.step(1, BackupStep::Begin).await);
    store.push(NewJob { if_exists: IfExists::Replace, ..job("replaced", "replacement") });
    store.run(Command::ChangeJob { id: job("cancelled", "").id, change: JobChange::Cancel });
    let saved = ["replacement", "old", "successor"];
    assert_eq!(sorted(store.payloads(Some(1))), sorted(saved));
    store.drain(false);
    for id in ["replaced", "followed"] {
        store.push(NewJob { if_exists: IfExists::Replace, ..job(id, "later") });
    }
    assert_eq!(sorted(store.payloads(Some(1))), sorted(saved));
    store.drain(false);
    assert_eq!(sorted(store.payloads(Some(1))), sorted(saved));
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
