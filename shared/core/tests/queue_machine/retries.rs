//! Tests what snapshots and old logs keep of the rules for retries. `tests/integration/queue/retries.rs`
//! tests the rules themselves, on both stores.

use crate::api::compat::format::Format;
use crate::api::queue::{DEFAULT_ATTEMPTS, NewJob, QueueMachine, Settled, State};
use crate::support::bench::{Bench, job};

fn with_default_attempts(id: &str) -> NewJob {
    NewJob { max_attempts: DEFAULT_ATTEMPTS, default_attempts: true, ..job(id) }
}

fn expire_leases(bench: &mut Bench) {
    bench.now += 10_000;
    bench.tick();
}

#[test]
fn a_snapshot_keeps_the_default_attempts_and_the_series_of_expired_leases() {
    let mut bench = Bench::default();
    bench.push(["a", "b"].map(with_default_attempts).into());
    for _ in 0..10 {
        bench.pop(2);
        let bytes = postcard::to_stdvec(&bench.machine.frozen()).unwrap();
        let restored = QueueMachine::restore(postcard::from_bytes(&bytes).unwrap()).unwrap();
        assert_eq!(restored, bench.machine);
        expire_leases(&mut bench);
    }
    assert_eq!(bench.counts(), [0, 0, 0, 2]);
}

#[test]
fn a_restored_scheduled_job_keeps_the_time_that_was_left_for_its_retries() {
    let mut source = Bench::default();
    source.push(vec![NewJob { retry_for_ms: 5_000, ..with_default_attempts("a") }]);
    let mut bench = Bench::default();
    bench.now = 1_000_000;
    bench.tick();
    bench.machine = bench.machine.restore_backup(source.machine.frozen(), 0).unwrap();
    for (delay_ms, settled) in [(0, Settled::Done), (5_000, Settled::Dead)] {
        let receipt = bench.pop(1).remove(0).receipt;
        assert_eq!(bench.nack(&receipt, Some(delay_ms)), settled);
    }
}

#[test]
fn format_6_returns_a_job_to_the_head_after_any_number_of_expired_leases() {
    let mut bench = Bench::default();
    bench.machine.set_format(Format(6));
    bench.push(["bad", "good"].map(with_default_attempts).into());
    for _ in 0..6 {
        assert_eq!(bench.pop_ids(1), ["bad"]);
        expire_leases(&mut bench);
    }
    assert_eq!(bench.peek(State::Dead), []);
}
