//! Tests job options at sizes that need several script calls, and at the limits of a queue.

use dsync_core::protocol::name::Name;
use dsync_core::queue::export::{Census, FETCH_MAX};
use dsync_core::queue::redis::PARTITION_QUEUES_MAX;
use dsync_core::queue::{
    Command, Delivery, FENCES_MAX, Fence, IfExists, JobId, JobLookup, JobResult, NewJob, Outcome,
    Pushed, Query, QueryResult, Settings, State, partition_of,
};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::Scripts;

const BEGIN_MS: u64 = 1_700_000_000_000;

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn job(id: &str, options: NewJob) -> NewJob {
    NewJob { id: JobId::parse(id).unwrap(), ..options }
}

/// Runs the scripts as nodes do, with a clock that the test controls.
struct Bench {
    _server: Redis,
    scripts: Scripts,
    queue: Name,
    now: u64,
    pops: u128,
}

impl Bench {
    async fn new() -> Self {
        let server = Redis::start(RedisPlan::default()).await;
        let scripts = Scripts::load(&server);
        Self { _server: server, scripts, queue: name("q"), now: BEGIN_MS, pops: 0 }
    }

    fn run(&mut self, command: Command) -> Outcome {
        self.scripts.run(&self.queue, &[command], Some(self.now)).unwrap().outcomes.remove(0)
    }

    fn push(&mut self, ids: &[String], options: &NewJob) -> Vec<Pushed> {
        let push = |some: &[String]| {
            let jobs = some.iter().map(|id| job(id, options.clone())).collect();
            let once = Command::push(jobs).once(&self.queue, rand::random());
            let Outcome::Pushed(pushed) = self.run(once) else { panic!("not pushed") };
            pushed
        };
        ids.chunks(1_000).flat_map(push).collect()
    }

    /// Pops up to `max` jobs. Like a node, it retries immediately for as long as the script asks it
    /// to.
    fn pop(&mut self, max: u32) -> Vec<Delivery> {
        loop {
            self.pops += 1;
            let request = self.pops;
            let consumer = name("w");
            let pop = Command::Pop { request, max, lease_ms: 0, ack: false, consumer };
            let Outcome::Popped(popped) = self.run(pop) else { panic!("not popped") };
            if popped.next_ms != Some(0) {
                return popped.jobs;
            }
        }
    }

    /// Pops and acknowledges all ready jobs. Returns their IDs, and the size of the largest batch.
    fn drain(&mut self) -> (Vec<String>, usize) {
        let mut ids = Vec::new();
        let mut most = 0;
        loop {
            let receipts: Vec<_> = self.pop(1_000).into_iter().map(|job| job.receipt).collect();
            if receipts.is_empty() {
                return (ids, most);
            }
            most = most.max(receipts.len());
            ids.extend(receipts.iter().map(|receipt| receipt.id.to_string()));
            self.run(Command::ack(receipts));
        }
    }

    fn limit_groups(&mut self, max_per_group: u32) {
        self.run(Command::Configure {
            settings: Settings { max_per_group, ..Settings::default() },
        });
    }

    fn ask(&mut self, query: Query) -> QueryResult {
        self.scripts.ask(&[query], Some(self.now)).unwrap().remove(0)
    }

    fn export(&mut self) -> Vec<String> {
        let mut census = Census::new(self.queue.clone(), false);
        let mut ids = Vec::new();
        while let Some(query) = census.query() {
            let QueryResult::Census(page) = self.ask(query) else { panic!("no census") };
            census.add_page(page);
        }
        let keys = census.into_order().keys;
        while ids.len() < keys.len() {
            let keys = keys.iter().skip(ids.len()).take(FETCH_MAX).cloned().collect();
            let page = self.ask(Query::Fetch { queue: self.queue.clone(), keys, backup: None });
            let QueryResult::Fetched(page) = page else { panic!("{page:?}") };
            ids.extend(page.jobs.into_iter().map(|job| job.unwrap().details.view.id.to_string()));
        }
        ids
    }

    fn scan(&mut self, state: State) -> Vec<String> {
        let mut ids = Vec::new();
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let query = Query::Scan { queue: self.queue.clone(), state, cursor: from, whole: true };
            let page = self.ask(query);
            let QueryResult::Scan { items, next } = page else { panic!("{page:?}") };
            ids.extend(items.iter().map(|job| job.view.id.to_string()));
            cursor = next;
        }
        ids
    }
}

fn numbered_ids(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn options_with_group() -> NewJob {
    NewJob { group: Some(name("g")), ..NewJob::default() }
}

#[tokio::test]
async fn adding_and_removing_a_group_limit_keeps_the_backlog_in_order() {
    let mut bench = Bench::new().await;
    let ids = numbered_ids(1_500);
    assert_eq!(bench.push(&ids, &options_with_group()), vec![Pushed::Created; ids.len()]);
    bench.limit_groups(1);
    let first = bench.pop(1_000);
    assert_eq!(first.iter().map(|job| job.receipt.id.as_str()).collect::<Vec<_>>(), ["0"]);
    assert_eq!(bench.pop(1_000), [], "it sets the others aside");
    assert_eq!(bench.scan(State::Delayed), ids[1..]);
    bench.limit_groups(0);
    let (rest, most) = bench.drain();
    assert_eq!(rest, ids[1..]);
    assert!(most > 100, "{most} at once");
}

#[tokio::test]
async fn jobs_due_at_the_same_time_keep_their_order_even_if_pushed_late() {
    let mut bench = Bench::new().await;
    let ids = numbered_ids(3_000);
    let options = NewJob { at_ms: Some(BEGIN_MS + 1_000), ..NewJob::default() };
    bench.push(&ids[..2_900], &options);
    bench.now += 2_000;
    bench.push(&ids[2_900..], &options);
    assert_eq!(bench.drain().0, ids);
}

#[tokio::test]
async fn a_scan_lists_each_job_once_with_replaced_jobs_at_the_end() {
    let mut bench = Bench::new().await;
    let ids = numbered_ids(3_000);
    bench.push(&ids, &NewJob::default());
    let replace = NewJob { if_exists: IfExists::Replace, ..NewJob::default() };
    assert_eq!(bench.push(&ids[1..2_500], &replace), vec![Pushed::Replaced; 2_499]);
    let order = [&ids[..1], &ids[2_500..], &ids[1..2_500]].concat();
    assert_eq!(bench.scan(State::Ready), order);
    assert_eq!(bench.drain().0, order);
}

#[tokio::test]
async fn an_export_has_each_job_once_however_many_were_replaced() {
    let mut bench = Bench::new().await;
    let ids = numbered_ids(9_001);
    bench.push(&ids, &NewJob::default());
    bench.push(&ids[1..9_000], &NewJob { if_exists: IfExists::Replace, ..NewJob::default() });
    assert_eq!(bench.export(), [&ids[..1], &ids[9_000..], &ids[1..9_000]].concat());
}

#[tokio::test]
async fn a_request_id_that_is_used_again_finds_no_earlier_result() {
    let mut bench = Bench::new().await;
    let again = NewJob { if_exists: IfExists::Replace, ..NewJob::default() };
    let push = Command::awaited_push(job("x", again), 77);
    let (_, generation) = bench.run(push.clone()).with_generation();
    let receipt = bench.pop(1).remove(0).receipt;
    let query = Query::lookup_awaited_job(bench.queue.clone(), receipt.id.clone(), generation);
    bench.run(Command::ack_with_result(receipt, JobResult(b"first".to_vec())));
    bench.run(push);
    bench.run(Command::Purge);
    assert_eq!(bench.ask(query), QueryResult::Lookup(JobLookup::Unknown));
}

#[tokio::test]
async fn a_new_group_limit_does_not_delay_the_first_job_of_the_group() {
    let mut bench = Bench::new().await;
    bench.push(&numbered_ids(5_000), &options_with_group());
    bench.limit_groups(1);
    let calls = bench.scripts.calls;
    assert_eq!(bench.pop(1).len(), 1);
    assert_eq!(bench.scripts.calls, calls + 1);
}

#[tokio::test]
async fn the_number_of_fence_names_per_queue_is_limited() {
    let mut bench = Bench::new().await;
    let fenced = |text: &String| {
        let fence = Some(Fence { name: Some(name(text)), token: 1 });
        job(text, NewJob { fence, ..NewJob::default() })
    };
    bench.run(Command::push(numbered_ids(FENCES_MAX).iter().map(fenced).collect()));
    let outcome = bench.run(Command::push(vec![fenced(&"more".to_owned())]));
    let refused = Pushed::Refused("the queue has fences of 1000 names already".to_owned());
    assert_eq!(outcome, Outcome::Pushed(vec![refused]));
}

#[tokio::test]
async fn an_empty_queue_frees_its_slot_in_a_full_partition() {
    let mut bench = Bench::new().await;
    let names = (0..).map(|number| name(&format!("tenant-{number}")));
    let mut names = names.filter(|queue| partition_of(queue) == 0);
    for queue in names.by_ref().take(PARTITION_QUEUES_MAX) {
        bench.queue = queue;
        bench.push(&numbered_ids(1), &NewJob::default());
    }
    bench.drain();
    bench.queue = names.next().unwrap();
    let push = Command::push(vec![job("a", NewJob::default())]);
    assert!(matches!(bench.run(push.clone()), Outcome::LimitReached(_)), "it knows an id");
    bench.now += 120_000;
    assert_eq!(bench.run(push.clone()), Outcome::Pushed(vec![Pushed::Created]));
    bench.queue = names.next().unwrap();
    assert!(matches!(bench.run(push), Outcome::LimitReached(_)), "all others have a job");
}
