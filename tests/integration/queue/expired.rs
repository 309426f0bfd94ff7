//! Tests that no job is delivered after its time to live, however many jobs expire at once.

use std::time::Duration;

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{COMMANDS, READS};
use dsync_core::queue::{Batch, Command, NewJob, Outcome, QueueMachine, Request};
use dsync_core::raft::LogPosition;
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job};
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::Scripts;

const BEGIN_MS: u64 = 1_700_000_000_000;

/// Returns the IDs of the first jobs that a consumer gets after all jobs but one have expired
/// unnoticed. The jobs at the head expire last, so a sweep reaches them last.
fn first_delivered_ids(
    count: u64,
    bytes: usize,
    mut run: impl FnMut(Command, u64) -> Outcome,
) -> Vec<String> {
    let short =
        |n: u64| NewJob { ttl_ms: 9_000 - n, ..job(&format!("short-{n}"), vec![b'x'; bytes]) };
    let all: Vec<NewJob> = (0..count).map(short).chain([job("lasting", "x")]).collect();
    for some in all.chunks(if bytes > 100 { 5 } else { 1_000 }) {
        run(Command::push(some.to_vec()), BEGIN_MS);
    }
    for request in 0..1_000 {
        let pop = QueueTestClient::pop_command(request, 3, Duration::from_secs(30), false);
        let Outcome::Popped(popped) = run(pop, BEGIN_MS + 9_000) else { panic!() };
        if popped.next_ms != Some(0) {
            return ids(&popped.jobs).into_iter().map(str::to_owned).collect();
        }
    }
    panic!("the consumer is told to ask again for ever");
}

#[tokio::test]
async fn redis_delivers_no_expired_job() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load_from_sources(&server, &COMMANDS, READS);
    for (count, bytes) in [(5_000, 1), (100, 100_000)] {
        let queue = Name::parse("queue", &format!("of-{count}")).unwrap();
        let run =
            |command, now| scripts.run(&queue, &[command], Some(now)).unwrap().outcomes.remove(0);
        assert_eq!(first_delivered_ids(count, bytes, run), ["lasting"]);
    }
}

/// Nodes of format 2 apply the same log, so the rule takes effect only once the upgrade is
/// finished.
#[test]
fn the_state_machine_delivers_no_expired_job_since_format_3() {
    for (format, first) in [(Format(3), "lasting"), (Format(2), "short-0")] {
        let mut machine = QueueMachine::new();
        machine.set_format(format);
        let run = |command, t_ms| {
            let requests = vec![Request { queue: Name::parse("queue", "q").unwrap(), command }];
            let at = LogPosition { index: machine.index() + 1, term: 1, t_ms };
            machine.apply(at, &Batch { requests }).outcomes.remove(0)
        };
        assert_eq!(first_delivered_ids(5_000, 1, run).first().unwrap(), first);
    }
}
