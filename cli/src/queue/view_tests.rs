//! The output of every `dsctl queue` command in every format, from fixed data.

use dsync::api::{Durability, Ring, RingMember};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Delivery, JobId, JobView, Limits, Overflow, Popped, Pushed, Receipt, Settled, State, Stats,
    Totals,
};
use dsync_ops::Answer as _;
use dsync_ops::dlq::QueueDeadLetterList;
use dsync_ops::queue::service::QueryReply;
use dsync_ops::queue::{
    Queue, QueueAudit, QueueChange, QueueJobList, QueueJobView, QueueJobViewList, QueueLimits,
    QueueList, QueuePause, QueuePush, QueueReceiptList, QueueRing, QueueStats, Rate, Rates,
};

use crate::output::style::Format;
use crate::output::{View, text_for_test};
use crate::output_snapshots::assert_view_snapshot;

use super::export::export_view;
use super::export::format::End;
use super::lines::{Count, bulk_push_view};

fn mails() -> Name {
    Name::parse("queue", "mails").unwrap()
}

fn receipt(id: &str, token: u64) -> Receipt {
    Receipt { id: JobId::parse(id).unwrap(), token }
}

fn delivery(id: &str, payload: &[u8]) -> Delivery {
    Delivery {
        receipt: receipt(id, 9_007_199_254_740_993),
        payload: payload.to_vec(),
        priority: 5,
        attempt: 2,
        max_attempts: 5,
        lease_ms: 30_000,
        age_ms: 61_000,
        headers: vec![("lang".to_owned(), "en".to_owned())],
        last_error: Some("exit code 3".to_owned()),
    }
}

fn job(id: &str, state: State) -> JobView {
    JobView {
        id: JobId::parse(id).unwrap(),
        state,
        priority: 3,
        attempts: 2,
        max_attempts: if state == State::Ready { 0 } else { 5 },
        age_ms: 61_000,
        time_ms: 4_000,
        consumer: (state != State::Ready).then(|| Name::parse("consumer", "ci@build7").unwrap()),
        errors: vec!["timeout".to_owned(), "exit code 3: no such user".to_owned()],
        cause: (state == State::Dead).then(|| "failed 5 times".to_owned()),
        headers: vec![("lang".to_owned(), "en".to_owned())],
        payload: b"to: ada\nhello".to_vec(),
        payload_bytes: 13,
    }
}

fn stats_reply() -> QueryReply<Stats> {
    let stats = Stats {
        queue: mails(),
        ready: 12,
        delayed: 3,
        leased: 2,
        dead: 1,
        oldest_ms: Some(4_600),
        bytes: 1_536,
        paused: Some("maintenance".to_owned()),
        limits: Limits {
            max_jobs: 10_000,
            overflow: Overflow::DropOldest,
            rate_per_s: 50,
            burst: 10,
            ..Limits::default()
        },
        totals: Totals { pushed: 40, delivered: 25, acked: 22, failed: 2, ..Totals::default() },
    };
    QueryReply { found: stats, owner: Some("node-queue-1".to_owned()), store: "raft".to_owned() }
}

fn pop_view(jobs: &[Delivery]) -> View {
    QueueJobList::from_popped(
        &mails(),
        &Popped { jobs: jobs.to_vec(), paused: None, next_ms: None },
    )
    .view()
}

fn pause_view(reason: Option<&str>) -> View {
    let paused = reason.is_some();
    let reason = reason.map(str::to_owned);
    QueuePause { queue: mails().into(), paused, reason }.view()
}

#[test]
fn push_output_matches_snapshots() {
    let duplicate = Pushed::Duplicate { state: State::Leased };
    assert_view_snapshot(
        "queue-push",
        &QueuePush::from_outcome(
            &mails(),
            &JobId::parse("a").unwrap(),
            &Pushed::Created,
            Durability::Quorum,
        )
        .view(),
    );
    assert_view_snapshot(
        "queue-push-again",
        &QueuePush::from_outcome(
            &mails(),
            &JobId::parse("a").unwrap(),
            &duplicate,
            Durability::Memory,
        )
        .view(),
    );
    let count = Count { created: 998, duplicates: 2, durability: Some(Durability::Quorum) };
    assert_view_snapshot("queue-push-many", &bulk_push_view(&mails(), &count));
    assert_view_snapshot("queue-push-none", &bulk_push_view(&mails(), &Count::default()));
}

#[test]
fn pop_and_nack_output_matches_snapshots() {
    let jobs = [delivery("order-17", "héllo\nada".as_bytes()), delivery("b", &[0, 255])];
    assert_view_snapshot("queue-pop", &pop_view(&jobs));
    let one = receipt("order-17", 4_711);
    let two = receipt("b", 4_712);
    let done = [(&one, Settled::Done), (&two, Settled::Dead)];
    assert_view_snapshot(
        "queue-nack",
        &QueueReceiptList::from_results(&mails(), "nack", &done).view(),
    );
}

#[test]
fn peek_and_job_output_matches_snapshots() {
    let states = [State::Ready, State::Delayed, State::Leased, State::Dead];
    let mut jobs: Vec<_> = states.iter().map(|state| job(state.as_str(), *state)).collect();
    // A truncated payload that ends in the middle of a character.
    jobs[1].payload = "x".repeat(80).into_bytes();
    jobs[1].payload.extend("é".bytes().take(1));
    jobs[1].payload_bytes = 500_000;
    jobs[2].payload = vec![0xff; 3];
    jobs[2].payload_bytes = 3;
    assert_view_snapshot("queue-peek", &QueueJobViewList::from_jobs(&mails(), &jobs, false).view());
    assert_view_snapshot(
        "queue-peek-none",
        &QueueJobViewList::from_jobs(&mails(), &[], false).view(),
    );
    assert_view_snapshot(
        "queue-dlq-list",
        &QueueDeadLetterList {
            jobs: QueueJobViewList::from_jobs(&mails(), &jobs[3..], false),
            next: None,
        }
        .view(),
    );
    assert_view_snapshot("queue-job", &QueueJobView::from_view(&mails(), &jobs[3]).view());
    assert_view_snapshot("queue-job-delayed", &QueueJobView::from_view(&mails(), &jobs[1]).view());
}

#[test]
fn queue_management_output_matches_snapshots() {
    let mut open = stats_reply().found;
    (open.paused, open.oldest_ms) = (None, None);
    assert_view_snapshot(
        "queue-list",
        &QueueList::from_stats(&[stats_reply().found, open], false, None).view(),
    );
    assert_view_snapshot("queue-stats", &QueueStats::from_reply(&stats_reply(), None).view());
    let rate = Rate { pushed: 12.34, acked: 0.0 };
    let rates = [(mails(), rate)].into_iter().collect();
    assert_view_snapshot(
        "queue-stats-watch",
        &QueueStats::from_reply(&stats_reply(), Some(&rates)).view(),
    );
    let first = Rates::new();
    assert_view_snapshot(
        "queue-list-watch",
        &QueueList::from_stats(&[stats_reply().found], false, Some(&first)).view(),
    );
    assert_view_snapshot(
        "queue-show",
        &Queue::from_reply(&stats_reply(), &dsync_core::queue::QueueDetails::default()).view(),
    );
    assert_view_snapshot(
        "queue-limit",
        &QueueLimits::from_limits(&mails(), &Limits::default(), None).view(),
    );
    assert_view_snapshot("queue-pause", &pause_view(Some("maintenance")));
    assert_view_snapshot("queue-resume", &pause_view(None));
    assert_view_snapshot("queue-purge", &QueueChange::new(&mails(), "purged", 17).view());
    assert_view_snapshot(
        "queue-export",
        &export_view(&mails(), "mails.jsonl", End { jobs: 17, schedules: 1 }, false),
    );
    assert_view_snapshot("queue-audit", &QueueAudit::from_findings(&mails(), vec![]).view());
    assert_view_snapshot(
        "queue-audit-findings",
        &QueueAudit::from_findings(&mails(), vec!["bytes: 1, not 2".to_owned()]).view(),
    );
}

#[test]
fn ring_output_matches_snapshots() {
    let member = |number: u16, partitions: u16, live: bool| RingMember {
        node: format!("node-queue-{number}"),
        address: format!("127.0.0.1:900{number}"),
        partitions,
        live,
    };
    let mut ring = Ring {
        store: "redis".to_owned(),
        members: vec![member(2, 128, true), member(1, 128, true), member(3, 0, false)],
        partition: None,
        owner: None,
    };
    assert_view_snapshot("queue-ring", &QueueRing::from_ring(ring.clone(), None).view());
    (ring.partition, ring.owner) = (Some(85), Some("node-queue-2".to_owned()));
    assert_view_snapshot("queue-ring-key", &QueueRing::from_ring(ring, Some(mails())).view());
}

#[test]
fn control_characters_in_payloads_are_escaped() {
    let text = text_for_test(&pop_view(&[delivery("a", b"\x1b[2J\x07")]), Format::Table);
    assert!(!text.contains('\u{1b}') && !text.contains('\u{7}'), "{text:?}");
}
