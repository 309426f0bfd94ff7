//! The jobs that formats 1 to 6 have logged and stored keep their meaning.

use dsync_core::compat::format::Format;
use dsync_core::queue::{
    Batch, Command, IfExists, JobChange, NewJob, Outcome, Pushed, Query, QueryResult, QueueMachine,
    Request, State,
};
use dsync_core::raft::LogPosition;
use dsync_core::schedule::{Missed, Record};
use dsync_harness::jobs::test_client;

use super::golden_queue::{all_commands, id, job, name};

/// [`all_commands`], as release 25d4ce4 encoded them.
const LOGGED: [&str; 31] = [
    "0001016a0200ff0901050203040101680176",
    "01ffffffffffffffffffffffffffffffffffff0307b0ea01010163",
    "0201016aac02",
    "0301016aac0201010165",
    "0401016aac020165",
    "0501016aac02",
    "0601016aac02b0ea01",
    "070172",
    "08",
    "09",
    "0a010102030405",
    "0b01016a07",
    "0c01016a07",
    "0d01",
    "0e",
    "0f0109",
    "1001016a0200ff0901050203040101680176010003010101016702010301010166ac02010101630401016501\
     0178",
    "11016aac020200ff",
    "12016aac020174",
    "13016a01010102",
    "1401640102010304010506010708090a0b0c",
    "15010166",
    "16016a0001010102010301016a0200ff0901050203040101680176010003010101016702010301010166ac02\
     0101016304010165010178",
    "1701",
    "1801016a0200ff0901050203040101680176010003010101016702010301010166ac02010101630401016501\
     017803010101020102030201020000",
    "1a0001010000000000010000000001020000000000",
    "1b01016aac020100",
    "1c0100",
    "1d016a0001010102010301016a0200ff0901050203040101680176010003010101016702010301010166ac02\
     01010163040101650101780100",
    "1e0172016200",
    "1f000102",
];

/// A push of [`job`] in the shape of format 1, as formats 1 and 4 logged it.
const FORMAT1_PUSHES: [&str; 2] =
    [LOGGED[0], "1801016a0200ff0901050203040101680176000000000000000000000100"];

fn unhex(text: &str) -> Vec<u8> {
    let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    text.as_bytes().chunks(2).map(byte).collect()
}

/// Decodes a logged command, and checks that a leader can pass it on unchanged.
fn decode(command: &str) -> Command {
    let request: Request = postcard::from_bytes(&unhex(&format!("0171{command}"))).unwrap();
    let again = postcard::from_bytes::<Request>(&postcard::to_stdvec(&request).unwrap());
    assert_eq!(again.as_ref(), Ok(&request));
    request.command
}

/// Returns a machine in which [`job`] is leased.
fn with_leased_job(format: Format) -> QueueMachine {
    let mut machine = QueueMachine::new();
    machine.set_format(format);
    run(&mut machine, Command::push(vec![NewJob { delay_ms: 0, ..job() }]));
    let consumer = name("c");
    run(&mut machine, Command::Pop { request: 1, max: 1, lease_ms: 1_000, ack: false, consumer });
    machine
}

fn run(machine: &mut QueueMachine, command: Command) -> Outcome {
    let at = LogPosition { index: machine.index() + 1, term: 1, t_ms: 1 };
    let requests = vec![Request { queue: name("q"), command }];
    machine.apply(at, &Batch { requests }).outcomes.remove(0)
}

#[test]
fn each_logged_command_is_read_as_its_current_form() {
    // The first is a push of format 1, which a current command cannot express.
    let read: Vec<_> = LOGGED.into_iter().skip(1).map(decode).collect();
    assert_eq!(read, all_commands().split_off(1));
}

#[test]
fn a_push_of_format_1_does_not_follow_a_job_that_is_being_cancelled() {
    let after_cancel = |push| {
        let mut machine = with_leased_job(Format(6));
        run(&mut machine, Command::ChangeJob { id: id(), change: JobChange::Cancel });
        run(&mut machine, push)
    };
    assert_eq!(after_cancel(Command::push(vec![job()])), Outcome::Pushed(vec![Pushed::Follows]));
    for push in FORMAT1_PUSHES.map(decode) {
        assert!(matches!(&push, Command::Push(push) if push.jobs == [job()]), "{push:?}");
        assert!(push.is_internal(), "no client may send it");
        let duplicate = Pushed::Duplicate { state: State::Leased };
        assert_eq!(after_cancel(push), Outcome::Pushed(vec![duplicate]));
    }
}

/// A retry may arrive after an upgrade, and must find the reply that the old release has cached.
#[test]
fn a_push_has_the_same_dedup_key_as_on_released_nodes() {
    let pushes = all_commands().into_iter().filter(|command| matches!(command, Command::Push(_)));
    let key = |push: Command| {
        let Command::Once { key, .. } = push.once(&name("q"), 1) else { panic!() };
        key
    };
    let of_c9788df =
        [0x4ce4_196a_a98c_283a_096d_ca0b_6e59_f537, 0x2328_c57d_cb82_0bec_ef27_bcfb_5c57_04bb];
    assert_eq!(pushes.take(2).map(key).collect::<Vec<_>>(), of_c9788df);
}

#[test]
fn a_schedule_of_version_1_is_read() {
    let stored = "010006406461696c79035554430101730170000005000000000000000000000000000001020101010466756c6c0103";
    let record = Record::decode(&unhex(stored)).unwrap();
    assert_eq!(record.schedule.job, test_client::job("s", "p"));
    assert_eq!((record.schedule.missed, record.is_paused), (Missed::Skip, false));
    assert_eq!((record.next_ms, record.last_ms), (Some(2), Some(1)));
    assert_eq!((record.problem.as_deref(), &record.requests[..]), (Some("full"), &[3][..]));
    assert_eq!(Record::decode(&record.encode().unwrap()), Some(record));
}

#[test]
fn a_schedule_of_version_1_without_its_own_attempts_gets_the_current_default() {
    let stored = "010006406461696c79035554430101730170000005000000000100000000000000000001020101010466756c6c0103";
    let job = Record::decode(&unhex(stored)).unwrap().schedule.job;
    assert_eq!((job.default_attempts, job.max_attempts), (true, NewJob::default().max_attempts));
}

#[test]
fn a_successor_keeps_its_optional_fields_in_snapshots_since_format_7() {
    for (format, kept_ms) in [(Format(6), 0), (Format(7), 9_000)] {
        let mut machine = with_leased_job(format);
        let next = NewJob { if_exists: IfExists::Again, redrive_ttl_ms: 9_000, ..job() };
        run(&mut machine, Command::push(vec![next.clone()]));
        let bytes = postcard::to_stdvec(&machine.frozen()).unwrap();
        let restored = QueueMachine::restore(postcard::from_bytes(&bytes).unwrap()).unwrap();
        let kept = Some(Box::new(NewJob { redrive_ttl_ms: kept_ms, ..next }));
        for machine in [machine, restored] {
            let found =
                machine.query(1, &Query::Successor { queue: name("q"), id: id(), backup: None });
            assert_eq!(found, QueryResult::Successor(kept.clone()), "format {format}");
        }
    }
}
