//! Tests that snapshots restore the same machine, have a canonical encoding, and never reuse
//! tokens.

use crate::api::queue::{Command, QueueMachine, Snapshot};
use crate::support::bench::{Bench, job};

fn encode_snapshot(machine: &QueueMachine) -> Vec<u8> {
    postcard::to_stdvec(&machine.frozen()).unwrap()
}

fn decode_snapshot(bytes: &[u8]) -> Snapshot {
    postcard::from_bytes(bytes).unwrap()
}

/// Returns a queue with a job in each state.
fn populated_bench() -> Bench {
    let mut bench = Bench::default();
    bench.push_all(&["a", "b", "c", "d", "e"]);
    let taken = bench.pop(4);
    let receipt = |at: usize| taken.get(at).unwrap().receipt.clone();
    bench.ack(&receipt(0));
    bench.nack(&receipt(1), None);
    bench.settle(Command::Reject { receipts: vec![receipt(2)], error: "bad".to_owned() });
    bench
}

#[test]
fn restored_machine_equals_the_original_and_behaves_identically() {
    let mut bench = populated_bench();
    let mut copy = bench.clone();
    copy.machine =
        QueueMachine::restore(decode_snapshot(&encode_snapshot(&bench.machine))).unwrap();
    assert_eq!(copy.machine, bench.machine);
    for _ in 0..5 {
        bench.now += 5_000;
        copy.now += 5_000;
        assert_eq!(bench.pop(2), copy.pop(2));
        assert_eq!(encode_snapshot(&bench.machine), encode_snapshot(&copy.machine));
    }
}

#[test]
fn restoring_a_backup_never_reuses_a_token() {
    let mut bench = populated_bench();
    let backup = decode_snapshot(&encode_snapshot(&bench.machine));
    bench.push(vec![job("later")]);
    let later = bench.pop(2).pop().unwrap().receipt;
    bench.machine = bench.machine.restore_backup(backup, 0).unwrap();
    let after = bench.pop(1).pop().unwrap().receipt;
    assert!(after.token > later.token + (1 << 31), "{after} after {later}");
}

#[test]
fn snapshot_of_a_drained_queue_holds_only_counters() {
    let mut bench = Bench::default();
    for round in 0_u32..2_000 {
        bench.push_all(&[&format!("job-{round}")]);
        let receipt = bench.pop(1).pop().unwrap().receipt;
        bench.ack(&receipt);
        bench.now += 1_000;
    }
    bench.now += 300_000;
    bench.pop(1);
    let small = encode_snapshot(&bench.machine).len();
    assert!(small < 200, "{small} bytes are left of an empty queue");
}

/// A backup is external input, and its contents reach all nodes at once, so it must be validated.
#[test]
fn corrupted_backups_are_refused_or_restore_without_panics() {
    let machine = populated_bench().machine;
    let good = encode_snapshot(&machine);
    let mut refused = 0;
    for at in 0..good.len() {
        for value in [0, 0x7f, 0xff] {
            let mut altered = good.clone();
            altered[at] = value;
            let Ok(snapshot) = postcard::from_bytes::<Snapshot>(&altered) else {
                continue;
            };
            let Ok(machine) = QueueMachine::new().restore_backup(snapshot, 0) else {
                refused += 1;
                continue;
            };
            // A machine that was restored from an altered backup must keep running without a panic.
            let mut bench = populated_bench();
            bench.machine = machine;
            bench.now += 1_000_000;
            bench.push(vec![job("after")]);
            bench.pop(10);
        }
    }
    assert!(refused > 10, "{refused} were refused");
}
