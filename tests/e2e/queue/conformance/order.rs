//! The order and timing of deliveries.

use std::time::Duration;

use dsync_core::Code;
use dsync_core::queue::{BATCH_MAX, Command, NewJob, Settled, State};
use dsync_harness::jobs::test_client::{ids, job, receipts};
use dsync_harness::timeouts::assert_within;
use tokio::time::Instant;

use super::cluster::{Deployment, LONG, NONE, SLACK, SOON};

/// Jobs are delivered by priority and then in push order, whichever node took the push. A nacked
/// job goes first within its priority.
pub(crate) async fn priorities_and_then_push_order_decide_the_delivery_order(place: &Deployment) {
    let clients = place.clients();
    let mut wanted = Vec::new();
    for number in 0..30_u8 {
        let id = format!("p{}-{:02}", number * 7 % 10, number);
        let priority = number * 7 % 10;
        clients[usize::from(number % 3)].create([NewJob { priority, ..job(&id, "") }]).await;
        wanted.push((9 - priority, id));
    }
    wanted.sort();
    let wanted: Vec<String> = wanted.into_iter().map(|(_, id)| id).collect();
    assert_eq!(clients[2].ids(State::Ready).await, wanted);
    let mut first = clients[1].pop(4, LONG, NONE).await;
    assert_eq!(ids(&first), wanted[..4]);
    // This job has priority 8. The nack puts it ahead of the other jobs of that priority.
    let failed = first.pop().map(|job| job.receipt);
    assert_eq!(clients[0].nack(&failed.unwrap(), Some(0), "").await, Settled::Done);
    clients[0].create([NewJob { priority: 9, ..job("late", "") }]).await;
    let rest = clients[2].pop(100, LONG, NONE).await;
    assert_eq!(ids(&rest)[..2], ["late", wanted[3].as_str()]);
    assert_eq!(ids(&rest)[2..], wanted[4..]);
}

pub(crate) async fn batches_of_1000_jobs_work_and_larger_pushes_are_refused(place: &Deployment) {
    let [one, two, three] = place.clients();
    let id = |number: usize| format!("job-{number:04}");
    let many = |count: usize| (0..count).map(move |number| job(&id(number), id(number)));
    let fault = one.expect_refusal(Command::push(many(BATCH_MAX + 1).collect())).await;
    assert_eq!(fault.code, Code::LimitReached, "{fault:?}");
    assert!(fault.message.contains("1001"), "{fault:?}");
    one.create(many(BATCH_MAX)).await;
    let taken = two.pop(1_000, LONG, NONE).await;
    assert!(taken.len() == BATCH_MAX, "{} at once", taken.len());
    let wanted: Vec<String> = (0..BATCH_MAX).map(id).collect();
    assert_eq!(ids(&taken), wanted);
    assert!(taken.iter().all(|job| job.payload == job.receipt.id.as_str().as_bytes()));
    let settled = three.ack(receipts(&taken)).await;
    assert!(settled.len() == BATCH_MAX && settled.iter().all(|one| *one == Settled::Done));
    assert_eq!(one.counts().await, [0; 4]);
}

pub(crate) async fn delayed_jobs_are_never_delivered_early(place: &Deployment) {
    let [one, two, _] = place.clients();
    let delays = [2_200, 1_400, 1_800, 1_401];
    let begun = Instant::now();
    one.create(delays.map(|delay_ms| NewJob { delay_ms, ..job(&delay_ms.to_string(), "") })).await;
    let pushed = Instant::now();
    let mut seen = Vec::new();
    let mut lateness = Duration::ZERO;
    // The first pop does not wait. It normally returns nothing, but jobs may be due after a stall.
    let mut wait = NONE;
    while seen.len() < delays.len() {
        for job in two.pop(4, LONG, std::mem::replace(&mut wait, SOON)).await {
            let delay: u64 = job.receipt.id.as_str().parse().unwrap();
            let due = Duration::from_millis(delay);
            // Allow 1 ms, because the store's clock counts whole milliseconds. The delay starts
            // after the push was sent.
            assert!(begun.elapsed() + Duration::from_millis(1) >= due, "{delay} came early");
            lateness = lateness.max(pushed.elapsed().saturating_sub(due));
            seen.push(delay);
        }
    }
    assert_eq!(seen, [1_400, 1_401, 1_800, 2_200]);
    assert_within(lateness, SLACK);
}
