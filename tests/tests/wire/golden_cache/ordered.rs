//! Golden encodings of ordered writes, their results, and the messages about leases.

use dsync_core::cache::op::{Condition, Outcome};
use dsync_core::cache::readers::{Grant, Report, ReportReply, Time, Wish};
use dsync_core::cache::stream::{
    BatchResult, Late, Request, SenderId, Transaction, Write, WriteBatch, WriteResult,
};
use dsync_core::resp::plan::Held;
use dsync_core::resp::step::Step;
use dsync_core::resp::step_result::StepResult;
use dsync_tests::cache::steps;
use dsync_tests::variants;
use dsync_tests::wire::golden::golden;

use super::{key, name, op, scope, value};

pub(super) fn transaction() -> Transaction {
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

pub(super) fn results() -> Vec<WriteResult> {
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
    Held { value: Some(value()), version: 300, ttl_ms: Some(400), moment: Some(500) }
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
            &steps::samples(),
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
