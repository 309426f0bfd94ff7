//! Tests the queue's scripts in a real Redis, in cases that random commands do not reach.

use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::ScriptResult;
use dsync_core::queue::{
    Backoff, Command, JobId, Limits, NewJob, Outcome, Overflow, PAYLOAD_MAX, Popped, Pushed, Query,
    QueryResult, Receipt, Settled, Stats,
};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::{Differential, Scripts};

const BEGIN_MS: u64 = 1_700_000_000_000;
/// Maximum Redis memory for a ready job with a payload of 200 bytes.
const JOB_BYTES_MAX: u64 = 350;
/// Maximum growth of the append-only file for the push, pop and ack of a job with a payload of 100
/// bytes.
const FILE_BYTES_MAX: u64 = 1_600;

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn job(number: u64) -> NewJob {
    NewJob {
        id: JobId::random(
            u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835),
        ),
        payload: number.to_string().into_bytes(),
        priority: 0,
        delay_ms: 0,
        max_attempts: 3,
        backoff: Backoff::default(),
        ttl_ms: 0,
        headers: Vec::new(),
        ..NewJob::default()
    }
}

fn push(jobs: impl IntoIterator<Item = NewJob>) -> Command {
    Command::push(jobs.into_iter().collect())
}

fn pop(request: u128, max: u32, lease_ms: u64) -> Command {
    Command::Pop { request, max, lease_ms, ack: false, consumer: name("w") }
}

fn expect_popped(outcomes: &[Outcome]) -> &Popped {
    let Some(Outcome::Popped(popped)) = outcomes.first() else { panic!("{outcomes:?}") };
    popped
}

fn receipts(outcomes: &[Outcome]) -> Vec<Receipt> {
    expect_popped(outcomes).jobs.iter().map(|job| job.receipt.clone()).collect()
}

/// Runs `command` in Redis and in the state machine, and then compares all observable state.
fn run_and_compare(twins: &mut Differential<'_>, command: Command) -> Vec<Outcome> {
    let outcomes = twins.run(&[command]).unwrap_or_else(|why| panic!("{why}"));
    twins.compare_all().unwrap_or_else(|why| panic!("{why}"));
    outcomes
}

#[tokio::test]
async fn payloads_come_back_byte_for_byte() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let mut twins = Differential::new("payloads", BEGIN_MS, &mut scripts);
    let every: Vec<u8> = (0..=u8::MAX).collect();
    let large: Vec<u8> = every.iter().copied().cycle().take(PAYLOAD_MAX).collect();
    let payloads =
        [Vec::new(), b"\0".to_vec(), b"\r\n$5\r\n".to_vec(), every, large.clone(), large];
    for (number, payload) in (0..).zip(&payloads) {
        run_and_compare(&mut twins, push([NewJob { payload: payload.clone(), ..job(number) }]));
    }
    // One reply cannot hold two payloads of the maximum size, so the second stays at the head.
    let first = run_and_compare(&mut twins, pop(1, 10, 5_000));
    let second = run_and_compare(&mut twins, pop(2, 10, 5_000));
    let found: Vec<&[u8]> = [&first, &second]
        .into_iter()
        .flat_map(|outcomes| &expect_popped(outcomes).jobs)
        .map(|job| job.payload.as_slice())
        .collect();
    assert_eq!((expect_popped(&first).jobs.len(), expect_popped(&second).jobs.len()), (5, 1));
    assert!(found.iter().zip(&payloads).all(|(one, other)| *one == other.as_slice()));
    // The payloads also survive being rejected and redriven.
    run_and_compare(&mut twins, Command::Reject { receipts: receipts(&first), error: "é".into() });
    run_and_compare(&mut twins, Command::Redrive { ids: Vec::new(), max: 10 });
    assert_eq!(expect_popped(&run_and_compare(&mut twins, pop(3, 10, 5_000))).jobs.len(), 5);
}

/// Batches of the maximum size have more arguments than a script can pass to one Redis command.
#[tokio::test]
async fn batches_of_the_maximum_size_are_applied() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let mut twins = Differential::new("batches", BEGIN_MS, &mut scripts);
    let jobs = |ttl_ms| {
        (0..1_000).map(move |n| NewJob {
            ttl_ms,
            priority: u8::try_from(n % 10).unwrap(),
            ..job(n)
        })
    };
    run_and_compare(&mut twins, push(jobs(0)));
    let first = receipts(&run_and_compare(&mut twins, pop(1, 1_000, 1_000)));
    run_and_compare(&mut twins, Command::Extend { receipts: first.clone(), lease_ms: 2_000 });
    run_and_compare(
        &mut twins,
        Command::Nack { receipts: first, delay_ms: None, error: "no".into() },
    );
    twins.now += 60_000;
    run_and_compare(&mut twins, Command::Resume);
    run_and_compare(&mut twins, pop(2, 1_000, 1_000));
    twins.now += 1_000;
    let third = receipts(&run_and_compare(&mut twins, pop(3, 1_000, 1_000)));
    assert_eq!(third.len(), 1_000, "all leases ran out and all jobs were there again");
    run_and_compare(&mut twins, Command::Reject { receipts: third, error: String::new() });
    run_and_compare(&mut twins, Command::Redrive { ids: Vec::new(), max: 1_000 });
    let fourth = receipts(&run_and_compare(&mut twins, pop(4, 1_000, 1_000)));
    run_and_compare(&mut twins, Command::Release { receipts: fourth });
    let fifth = receipts(&run_and_compare(&mut twins, pop(5, 1_000, 1_000)));
    run_and_compare(&mut twins, Command::ack(fifth.clone()));
    run_and_compare(&mut twins, Command::ack(fifth));
    run_and_compare(&mut twins, push(jobs(0)));
    twins.now += 120_000;
    // Let jobs expire in the ready lists, and then push the same IDs to the same lists again.
    run_and_compare(&mut twins, push(jobs(500)));
    twins.now += 500;
    run_and_compare(&mut twins, Command::PurgeDead { ids: Vec::new(), max: 1_000 });
    run_and_compare(&mut twins, push(jobs(0)));
    run_and_compare(&mut twins, pop(6, 1_000, 1_000));
    run_and_compare(&mut twins, Command::Purge);
}

#[tokio::test]
async fn a_ready_job_takes_little_memory() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    // Measure only the keys. The server's other memory, such as connection buffers, varies over
    // time.
    let used = |scripts: &mut Scripts| -> u64 {
        let keys: Vec<String> = redis::cmd("KEYS").arg("*").query(scripts.connection()).unwrap();
        let bytes = keys.iter().map(|key| -> u64 {
            let mut ask = redis::cmd("MEMORY");
            ask.arg("USAGE").arg(key).arg("SAMPLES").arg(0).query(scripts.connection()).unwrap()
        });
        bytes.sum()
    };
    let mut fill = |from: u64, to: u64| {
        for at in (from..to).step_by(500) {
            let batch = (at..at + 500).map(|n| NewJob { payload: vec![b'x'; 200], ..job(n) });
            scripts.run(&name("q"), &[push(batch)], None).unwrap();
        }
        used(&mut scripts)
    };
    let before = fill(0, 1_000);
    let jobs = 50_000;
    let each = (fill(1_000, 1_000 + jobs) - before) / jobs;
    println!("{each} bytes per ready job with a payload of 200");
    assert!(each <= JOB_BYTES_MAX, "{each} bytes, at most {JOB_BYTES_MAX}");
}

#[tokio::test]
async fn a_job_adds_little_to_the_aof_and_its_stored_replies_expire() {
    let server = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let mut scripts = Scripts::load(&server);
    let written = |scripts: &mut Scripts| -> u64 {
        let info: redis::InfoDict = redis::cmd("INFO").query(scripts.connection()).unwrap();
        info.get::<u64>("aof_current_size").unwrap() + info.get::<u64>("aof_buffer_length").unwrap()
    };
    let queue = name("mail");
    let before = written(&mut scripts);
    let jobs = 200;
    for n in 1..=jobs {
        let mut run = |command| scripts.run(&queue, &[command], None).unwrap().outcomes;
        run(push([NewJob { payload: vec![b'x'; 100], ..job(n) }]).once(&queue, n.into()));
        let receipts = receipts(&run(pop(n.into(), 1, 30_000)));
        assert_eq!(run(Command::ack(receipts)), [Outcome::Settled(vec![Settled::Done])]);
    }
    let each = (written(&mut scripts) - before) / jobs;
    assert!((100..=FILE_BYTES_MAX).contains(&each), "{each} bytes for a payload of 100");
    let connection = scripts.connection();
    let answers: Vec<String> = redis::cmd("KEYS").arg("*:mail:a*").query(connection).unwrap();
    assert!(!answers.is_empty());
    for key in answers {
        assert!(redis::cmd("PTTL").arg(&key).query::<i64>(connection).unwrap() > 0, "{key}");
    }
}

fn list(
    scripts: &mut Scripts,
    prefix: &str,
    after: Option<Name>,
    limit: u32,
) -> (Vec<Stats>, bool) {
    let query = Query::Queues { prefix: prefix.to_owned(), after, limit };
    let mut result = scripts.ask(&[query], None).unwrap();
    let Some(QueryResult::Queues { items, more }) = result.pop() else { panic!("{result:?}") };
    (items, more)
}

#[tokio::test]
async fn queues_are_listed_in_order_of_name() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    assert_eq!(list(&mut scripts, "", None, 10), (Vec::new(), false));
    let mut names: Vec<Name> = (0..40).map(|n| name(&format!("mail/{n}"))).collect();
    names.extend(["a", "mail", "übung:c", "zz"].map(name));
    for queue in &names {
        scripts.run(queue, &[push([job(1), job(2)])], None).unwrap();
    }
    // These commands leave no state behind, so their queues must not be listed.
    scripts.run(&name("none"), &[pop(1, 1, 1_000), Command::Purge], None).unwrap();
    let paused = [Command::Pause { reason: "x".into() }, Command::Resume];
    scripts.run(&name("brief"), &paused, None).unwrap();
    scripts.run(&name("brief"), &paused[..1], None).unwrap();
    scripts.run(&name("brief"), &paused[1..], None).unwrap();
    names.sort();
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let (items, more) = list(&mut scripts, "", after.take(), 7);
        assert!(items.iter().all(|one| (one.ready, one.totals.pushed) == (2, 2)), "{items:?}");
        found.extend(items.into_iter().map(|one| one.queue));
        after = found.last().cloned();
        if !more {
            break;
        }
    }
    assert_eq!(found, names);
    assert_eq!(list(&mut scripts, "mail/", Some(name("a")), 1_000).0.len(), 40);
    assert_eq!(list(&mut scripts, "mail/1", Some(name("mail/15")), 1_000).0.len(), 4);
}

fn token_and_time(done: &ScriptResult) -> (u64, u64) {
    let Some(Outcome::Popped(popped)) = done.outcomes.last() else { panic!("{done:?}") };
    (popped.jobs.first().unwrap().receipt.token, done.now_ms)
}

/// Tokens are never smaller than the time of Redis's clock, so no token is reused after writes are
/// lost.
#[tokio::test]
async fn scripts_use_the_redis_clock_when_no_time_is_given() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let queue = name("clock");
    let first = scripts.run(&queue, &[push([job(1)]), pop(1, 1, 1_000)], None).unwrap();
    let (token, now) = token_and_time(&first);
    assert!(now > BEGIN_MS && token > now * 1_000, "{first:?}");
    assert_eq!((first.ready, first.woken, first.next_due_ms), (0, true, Some(1_000)));
    redis::cmd("FLUSHALL").exec(scripts.connection()).unwrap();
    let mut scripts = Scripts::load(&server);
    let second = scripts.run(&queue, &[push([job(1)]), pop(1, 1, 1_000)], None).unwrap();
    assert!(token_and_time(&second).0 > token, "{second:?}");
}

/// A server that syncs its files before each reply keeps every acknowledged write when it is
/// killed.
#[tokio::test]
async fn a_killed_server_keeps_all_acknowledged_writes() {
    let plan =
        RedisPlan { append_only: true, password: Some("secret".into()), ..RedisPlan::default() };
    let mut server = Redis::start(plan).await;
    let queue = name("kept");
    let mut scripts = Scripts::load(&server);
    scripts.run(&queue, &[push((0..20).map(job))], None).unwrap();
    let done = scripts.run(&queue, &[pop(7, 5, 60_000)], None).unwrap();
    let held = receipts(&done.outcomes);
    scripts.run(&queue, &[Command::ack(held[..2].to_vec())], None).unwrap();
    server.kill9();
    assert!(scripts.run(&queue, &[], None).is_err(), "nobody answers");
    server.restart().await;
    let mut scripts = Scripts::load(&server);
    let again = scripts.run(&queue, &[pop(7, 5, 60_000)], None).unwrap();
    assert_eq!(receipts(&again.outcomes), held[2..], "the same pop, what is left of it");
    let commands = [push([job(0), job(19)]), Command::ack(held)];
    let done = scripts.run(&queue, &commands, None).unwrap();
    assert!(
        matches!(&done.outcomes[0], Outcome::Pushed(list) if list.iter().all(|one| matches!(one, Pushed::Duplicate { .. })))
    );
    assert_eq!(done.outcomes[1], Outcome::Settled(vec![Settled::Done; 5]));
    let audit = scripts.ask(&[Query::Audit { queue }], None).unwrap();
    assert_eq!(audit, [QueryResult::Audit(Vec::new())]);
}

#[tokio::test]
async fn the_number_of_queues_per_partition_is_limited() {
    use dsync_core::queue::partition_of;
    use dsync_core::queue::redis::PARTITION_QUEUES_MAX;
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let of_first =
        (0..).map(|n| name(&format!("queue {n}"))).filter(|queue| partition_of(queue) == 0);
    let mut all = of_first.take(PARTITION_QUEUES_MAX + 1);
    for queue in all.by_ref().take(PARTITION_QUEUES_MAX) {
        let done = scripts.run(&queue, &[push([job(1)])], None).unwrap();
        assert_eq!(done.outcomes, [Outcome::Pushed(vec![Pushed::Created])]);
    }
    let one_more = all.next().unwrap();
    let commands = [push([job(1)]), pop(0, 0, 1_000)];
    let done = scripts.run(&one_more, &commands, None).unwrap();
    assert!(
        matches!(&done.outcomes[..], [Outcome::LimitReached(_), Outcome::Invalid(_)]),
        "{done:?}"
    );
}

mod long {
    use super::*;

    /// With mixed TTLs, the entries of expired jobs stay in the lists among those of live jobs.
    #[tokio::test]
    async fn stale_list_entries_of_expired_jobs_are_skipped() {
        let server = Redis::start(RedisPlan::default()).await;
        let mut scripts = Scripts::load(&server);
        let mut twins = Differential::new("stale", BEGIN_MS, &mut scripts);
        let short = |n: u64| if n % 3 == 1 { 100 } else { 0 };
        run_and_compare(&mut twins, push((0..900).map(|n| NewJob { ttl_ms: short(n), ..job(n) })));
        twins.now += 100;
        run_and_compare(&mut twins, Command::PurgeDead { ids: Vec::new(), max: 1_000 });
        // Push the same IDs again, behind their stale entries.
        run_and_compare(&mut twins, push((0..900).map(job)));
        for request in 0..20 {
            let some = receipts(&run_and_compare(&mut twins, pop(request, 40, 60_000)));
            if request % 2 == 0 {
                run_and_compare(&mut twins, Command::Release { receipts: some });
            }
        }
        for skip in [0, 1, 250, 499, 5_000] {
            let page = twins.page_query(dsync_core::queue::State::Ready, skip, 20);
            twins.compare_queries(&[page]).unwrap();
        }
        let limits = Limits { max_jobs: 1, overflow: Overflow::DropOldest, ..Limits::default() };
        run_and_compare(&mut twins, Command::Limit { limits });
        run_and_compare(&mut twins, push((2_000..2_050).map(job)));
    }

    /// The memory for acknowledged IDs is freed soon after they leave the deduplication window.
    #[tokio::test]
    async fn acknowledged_ids_are_freed_after_the_dedup_window() {
        let server = Redis::start(RedisPlan::default()).await;
        let mut scripts = Scripts::load(&server);
        let mut twins = Differential::new("window", BEGIN_MS, &mut scripts);
        for (round, dedup_ms) in [5_000, 5_000, 700, 60_000, 0, 1, 5_000].into_iter().enumerate() {
            run_and_compare(
                &mut twins,
                Command::Limit { limits: Limits { dedup_ms, ..Limits::default() } },
            );
            for step in 0..30_u64 {
                let number = u64::try_from(round).unwrap() * 100 + step;
                run_and_compare(&mut twins, push([job(number), job(number.saturating_sub(7))]));
                let all = receipts(&run_and_compare(&mut twins, pop(u128::from(number), 9, 5_000)));
                run_and_compare(&mut twins, Command::ack(all));
                twins.now += 333;
            }
        }
        twins.now += 200_000;
        run_and_compare(&mut twins, push([job(1)]));
        let left: Vec<String> =
            redis::cmd("KEYS").arg("*window:t*").query(scripts.connection()).unwrap();
        assert!(left.is_empty(), "{left:?}");
    }
}
