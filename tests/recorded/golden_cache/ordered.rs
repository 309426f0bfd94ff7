//! Golden encodings of the ordered writes in logs of format 6, and of the messages about leases.

use dsync_core::cache::item::Held;
use dsync_core::cache::op::{Bytes, Condition, Outcome, VALUE_MAX};
use dsync_core::cache::readers::{Grant, Report, ReportReply, Time, Wish};
use dsync_core::cache::stream::SenderId;
use dsync_core::migrate::cache::ordered::{
    BatchResult, End, IfTtl, Late, Request, SetReply, Step, StepResult, Transaction, When, Write,
    WriteBatch, WriteResult,
};
use dsync_harness::variants;
use dsync_harness::wire::golden::golden;

use super::{key, name, op, scope, value};

fn transaction() -> Transaction {
    Transaction { steps: vec![(key(), Step::Add(300))], watched: Some((key(), Condition::Absent)) }
}

pub(super) fn report() -> Report {
    Report { sender: batch().sender, applied: 300, wish: Wish::Stable(400) }
}

pub(super) fn report_reply() -> ReportReply {
    let time = Time { cluster_ms: 600, unix_ms: 700 };
    ReportReply { term: 3, stable: 300, grant: Some(Grant { index: 400, lease_ms: 500, time }) }
}

pub(super) fn batch() -> WriteBatch {
    let writes = vec![Write::Transaction(transaction())];
    let request = Request {
        age_ms: 300,
        late: Some(Late { known: 400, is_in_order: true }),
        reply_bytes: 500,
        writes,
    };
    let sender = SenderId { node: 7, incarnation: 8 };
    WriteBatch { sender, number: 9, received_ms: 600, requests: vec![request] }
}

fn results() -> Vec<WriteResult> {
    vec![
        WriteResult::Changed(Outcome::Set, 300),
        WriteResult::Steps(vec![StepResult::Ok]),
        WriteResult::WatchFailed,
        WriteResult::TooLarge,
        WriteResult::Removed(Some(300)),
        WriteResult::Late,
    ]
}

pub(super) fn held() -> Held {
    Held { value: Some(value()), kind: None, version: 300, ttl_ms: Some(400), moment: Some(500) }
}

/// Returns one or more steps of each kind.
fn steps() -> Vec<Step> {
    let text = |text: &str| Bytes::from(text.as_bytes());
    // Only the product can construct the call of a script.
    let script = |bytes: &[u8]| postcard::from_bytes::<Step>(bytes).unwrap();
    vec![
        Step::Get,
        Step::Exists,
        Step::Length,
        Step::Type,
        Step::Range(1, -2),
        Step::TimeLeft(1_000),
        Step::EndTime(1),
        Step::Set(text("1"), When::Always, End::Never, SetReply::Status),
        Step::Set(text("2"), When::Absent, End::In(300), SetReply::Status),
        Step::Set(text("3"), When::Present, End::Kept, SetReply::Previous),
        Step::Set(text("4"), When::Equal(text("3")), End::At(1_800_000_100_000), SetReply::Status),
        Step::Set(text("5"), When::Absent, End::Never, SetReply::Number),
        Step::TooLong(VALUE_MAX + 1),
        Step::Delete(When::Always),
        Step::Delete(When::Different(text("1"))),
        Step::Take,
        Step::GetAndExpire(End::In(3_000)),
        Step::Add(300),
        Step::AddFloat(0.5_f64.to_bits()),
        Step::Append(text("0")),
        Step::Overwrite(1, text("7")),
        Step::Expire(End::In(300), vec![IfTtl::None]),
        Step::Expire(End::In(400), vec![IfTtl::Some, IfTtl::Shorter]),
        Step::Expire(End::In(200), vec![IfTtl::Longer]),
        Step::Persist,
        script(b"\x12\x00\x00\x01\x01\x32"),
        script(b"\x12\x00\x04\x02\x01\x32\x03\x33\x30\x30"),
        script(b"\x12\x13\x01\x02\x03\x01\x01\x02\x01\x02\x01\x33\x01\x31"),
    ]
}

#[test]
fn ordered_writes() {
    let writes = [
        Write::Change(key(), op()),
        Write::Transaction(transaction()),
        Write::Remove { id: 300, by: name("n"), scope: scope(), is_counted: true },
        Write::Refused(vec![key()]),
    ];
    let step_results = [
        StepResult::Ok,
        StepResult::Value(Some(value().bytes)),
        StepResult::Integer(-2),
        StepResult::Type(true),
        StepResult::ValueAndTime(Some(value().bytes), 300),
        StepResult::CountAndTime(2, 300),
        StepResult::Error("e".to_owned()),
    ];
    let done = BatchResult::Done {
        results: vec![results()].into(),
        versions: 300,
        room: Some(400),
        index: 500,
    };
    let text = [
        golden(&writes, variants!(Write: Change Transaction Remove Refused)),
        golden(
            &steps(),
            variants!(Step: Get Exists Length Type Range TimeLeft EndTime Set TooLong Delete Take GetAndExpire Add AddFloat Append Overwrite Expire Persist Script),
        ),
        golden(&results(), variants!(WriteResult: Changed Steps WatchFailed TooLarge Removed Late)),
        golden(
            &step_results,
            variants!(StepResult: Ok Value Integer Type ValueAndTime CountAndTime Error),
        ),
        golden(
            &[done, BatchResult::Closed, BatchResult::Outdated],
            variants!(BatchResult: Done Closed Outdated),
        ),
        golden(&sample_wishes(), variants!(Wish: Stable Lease Release)),
    ];
    insta::assert_snapshot!(text.concat());
}

fn sample_wishes() -> [Wish; 3] {
    [
        Wish::Stable(300),
        Wish::Lease { number: 3, lease_ms: 500 },
        Wish::Release { number: 4, term: 5 },
    ]
}
