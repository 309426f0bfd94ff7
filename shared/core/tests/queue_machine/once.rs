//! Tests that a retried request takes effect once and gets its first reply, and that restoring a
//! backup preserves remaining times.

use crate::api::queue::{Command, NewJob, Outcome, POP_MEMORY_MS, Pushed, Snapshot, State};
use crate::support::bench::{Bench, job, name};

/// Runs a command wrapped in `Command::Once`, as a node does for a request with an id.
fn run_once(bench: &mut Bench, request: u128, command: Command) -> Outcome {
    bench.run(command.once(&name("q"), request))
}

fn pop_with_ack(request: u128) -> Command {
    Command::Pop { request, max: 1, lease_ms: 30_000, ack: true, consumer: name("w") }
}

/// A client retries such a pop if the reply was lost, for example when the leader failed.
#[test]
fn retried_pop_with_ack_returns_the_same_jobs() {
    let mut bench = Bench::default();
    bench.push_all(&["a", "b"]);
    let first = run_once(&mut bench, 1, pop_with_ack(1));
    assert_eq!(run_once(&mut bench, 1, pop_with_ack(1)), first);
    assert_eq!(bench.stats().ready, 1, "the other job is there for the next one");
    assert_ne!(run_once(&mut bench, 2, pop_with_ack(2)), first);
}

#[test]
fn retried_purge_and_delete_take_effect_once() {
    let mut bench = Bench::default();
    bench.push_all(&["a", "b"]);
    assert_eq!(run_once(&mut bench, 1, Command::Purge), Outcome::Moved(2));
    bench.push_all(&["c"]);
    assert_eq!(
        run_once(&mut bench, 1, Command::Purge),
        Outcome::Moved(2),
        "as before, and no more"
    );
    assert_eq!(bench.stats().ready, 1);
    assert_eq!(run_once(&mut bench, 2, Command::Purge), Outcome::Moved(1), "another request");
    bench.push_all(&["d"]);
    assert_eq!(run_once(&mut bench, 3, Command::Delete), Outcome::Moved(1));
    assert_eq!(run_once(&mut bench, 3, Command::Delete), Outcome::Moved(1));
}

#[test]
fn retried_push_reports_created_but_a_new_request_reports_duplicate() {
    let mut bench = Bench::default();
    let push = |id: &str| Command::push(vec![job(id)]);
    let created = Outcome::Pushed(vec![Pushed::Created]);
    assert_eq!(run_once(&mut bench, 1, push("a")), created);
    assert_eq!(run_once(&mut bench, 1, push("a")), created);
    let duplicate = Outcome::Pushed(vec![Pushed::Duplicate { state: State::Ready }]);
    assert_eq!(run_once(&mut bench, 2, push("a")), duplicate);
    assert_eq!(
        run_once(&mut bench, 1, push("b")),
        created,
        "one name for two requests mixes nothing up"
    );
    assert_eq!(bench.stats().ready, 2);
}

#[test]
fn cached_replies_and_acked_ids_expire() {
    let mut bench = Bench::default();
    for n in 0..200_u32 {
        run_once(&mut bench, n.into(), Command::push(vec![job(&format!("job-{n}"))]));
        let receipt = bench.pop_request(n.into(), 1, 86_400_000).jobs.remove(0).receipt;
        bench.ack(&receipt);
        bench.now += 10;
    }
    bench.now += POP_MEMORY_MS.max(300_000);
    bench.pop(1);
    let bytes = postcard::to_stdvec(&bench.machine.frozen()).unwrap().len();
    assert!(bytes < 200, "{bytes} bytes are left of an empty queue");
}

#[test]
fn restoring_a_backup_preserves_remaining_delays_and_ttls() {
    for runs_for in [5_000_000_000, 10] {
        let mut bench = Bench::default();
        bench.now = 1_000_000;
        bench.push(vec![
            NewJob { ttl_ms: 60_000, ..job("lives") },
            NewJob { delay_ms: 30_000, ..job("waits") },
        ]);
        let bytes = postcard::to_stdvec(&bench.machine.frozen()).unwrap();
        let backup: Snapshot = postcard::from_bytes(&bytes).unwrap();
        let mut other = Bench::default();
        other.now = runs_for;
        other.tick();
        other.machine = other.machine.restore_backup(backup, 0).unwrap();
        assert_eq!(other.counts(), [1, 1, 0, 0], "{runs_for}");
        for (pause, counts) in [(29_999, [1, 1, 0, 0]), (1, [2, 0, 0, 0]), (30_000, [1, 0, 0, 1])] {
            other.now += pause;
            other.tick();
            assert_eq!(other.counts(), counts, "{runs_for}, after {pause} ms");
        }
    }
}
