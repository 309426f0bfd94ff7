//! Both stores recognize a copy of a request for as long as a node would still execute it.

use dsync_core::compat::format::Format;
use dsync_core::protocol::expiry::LIFETIME;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome};
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::promises::{InMachine, InRedis, Store};
use dsync_ops::human::millis;

#[tokio::test]
async fn a_late_copy_of_a_push_does_not_bring_back_a_purged_job() {
    let server = Redis::start(RedisPlan::default()).await;
    let stores: [&mut dyn Store; 2] =
        [&mut InMachine::new(Format::LATEST), &mut InRedis::new(&server)];
    let queue = Name::parse("queue", "q").unwrap();
    for store in stores {
        // Replies expire in time slices, so each round starts at another point of a slice.
        for round in 1..=20_u64 {
            let mut run = |command, now| store.run(&queue, Some(command), now).0.unwrap();
            let begun = 1_700_000_000_000 + round * 33_333;
            let push = Command::push(vec![job("a", "x")]).once(&queue, round.into());
            run(push.clone(), begun);
            assert_eq!(run(Command::Purge, begun), Outcome::Moved(1));
            let last_moment = begun + millis(LIFETIME) - 1;
            run(push, last_moment);
            assert_eq!(run(Command::Purge, last_moment), Outcome::Moved(0), "round {round}");
        }
    }
}
