//! Tests that both stores report the group that a failing job blocks, even if other groups have a
//! backlog too.

use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, NewJob, Outcome, Query, QueryResult, Settings};
use dsync_core::work::{Activity, Obstacle, explain_queue};
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::promises::{InMachine, InRedis, Store};

const START_MS: u64 = 1_700_000_000_000;
const MINUTE: u64 = 60_000;

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn check_group_blocked_by_retry_is_reported(store: &mut dyn Store) {
    let queue = name("q");
    let mut run = |command| store.run(&queue, Some(command), START_MS).0.unwrap();
    run(Command::Configure { settings: Settings { max_per_group: 1, ..Settings::default() } });
    for (id, group) in [("b1", "busy"), ("b2", "busy"), ("s1", "stuck"), ("s2", "stuck")] {
        run(Command::push(vec![NewJob { group: Some(name(group)), ..job(id, "") }]));
    }
    let pop =
        Command::Pop { request: 1, max: 2, lease_ms: MINUTE, ack: false, consumer: name("w") };
    let Outcome::Popped(popped) = run(pop) else { panic!("no jobs were delivered") };
    for delivery in popped.jobs {
        let delay_ms = Some(if delivery.receipt.id.as_str() == "s1" { 60 * MINUTE } else { 0 });
        run(Command::Nack { receipts: vec![delivery.receipt], delay_ms, error: String::new() });
    }

    let query = Query::Facts { queue, group: None, lately_ms: MINUTE };
    let QueryResult::Facts(Some(facts)) = store.ask(&[query], START_MS + 10 * MINUTE).remove(0)
    else {
        panic!("the queue does not exist")
    };
    let findings = explain_queue(&facts, &Activity::default(), Vec::new(), Vec::new()).findings;
    let mut warnings = findings.iter().filter(|finding| finding.is_warning);
    assert!(
        warnings.any(
            |it| matches!(&it.obstacle, Obstacle::Group { group, .. } if *group == name("stuck"))
        ),
        "{findings:?}"
    );
}

#[test]
fn a_group_blocked_by_a_retry_is_reported_by_the_state_machine() {
    check_group_blocked_by_retry_is_reported(&mut InMachine::new(Format::LATEST));
}

#[tokio::test]
async fn a_group_blocked_by_a_retry_is_reported_by_redis() {
    let server = Redis::start(RedisPlan::default()).await;
    check_group_blocked_by_retry_is_reported(&mut InRedis::new(&server));
}
