//! Job ids, which identify a job, and receipts, which identify one delivery of it.

use std::time::Duration;

use dsync_core::Code;
use dsync_core::queue::{Command, JobId, Limits, NewJob, PAYLOAD_MAX, Pushed, Settled, State};
use dsync_harness::jobs::test_client::{ids, job, receipts};
use futures::future::join_all;

use super::cluster::{Deployment, LONG, NONE};

const fn duplicate(state: State) -> Pushed {
    Pushed::Duplicate { state }
}

/// A repeated push does not create a second job.
pub(crate) async fn one_id_is_one_job_even_if_pushed_repeatedly(place: &Deployment) {
    let clients = place.clients();
    let at_once = join_all(clients.iter().map(|hand| hand.push([job("a", "first")]))).await;
    let created = at_once.concat().iter().filter(|one| **one == Pushed::Created).count();
    assert_eq!(created, 1, "{at_once:?}");
    assert_eq!(clients[1].push([job("a", "other")]).await, [duplicate(State::Ready)]);
    let taken = clients[2].pop_one(LONG, NONE).await;
    assert_eq!((taken.payload.as_slice(), taken.attempt), (&b"first"[..], 1));
    assert_eq!(clients[0].push([job("a", "first")]).await, [duplicate(State::Leased)]);
    assert!(clients[1].pop(1, LONG, NONE).await.is_empty(), "there is one job");
    assert_eq!(clients[0].ack(vec![taken.receipt.clone()]).await, [Settled::Done]);
    let again = clients[2].push([job("a", "first"), job("b", ""), job("b", "")]).await;
    assert_eq!(again, [duplicate(State::Done), Pushed::Created, duplicate(State::Ready)]);
    assert_eq!(clients[1].ack(vec![taken.receipt]).await, [Settled::Done], "as before");
    let stats = clients[0].stats().await;
    assert_eq!((stats.totals.pushed, stats.totals.duplicates, stats.totals.acked), (2, 6, 1));
}

pub(crate) async fn a_job_id_can_be_reused_after_the_dedup_window(place: &Deployment) {
    let [one, two, _] = place.clients();
    one.set_limits(Limits { dedup_ms: 400, ..Limits::default() }).await;
    one.create([job("a", "")]).await;
    let taken = one.pop_one(LONG, NONE).await;
    assert_eq!(one.ack(vec![taken.receipt]).await, [Settled::Done]);
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_eq!(two.push([job("a", "")]).await, [Pushed::Created]);
}

/// Jobs are identified by their ids, not by their payloads.
pub(crate) async fn jobs_with_equal_payloads_are_settled_independently(place: &Deployment) {
    let [one, two, three] = place.clients();
    one.create(["a", "b", "c"].map(|id| job(id, "the same"))).await;
    let taken = two.pop(3, LONG, NONE).await;
    assert_eq!(ids(&taken), ["a", "b", "c"]);
    let receipts = receipts(&taken);
    assert_eq!(three.ack(vec![receipts[1].clone()]).await, [Settled::Done]);
    assert_eq!(one.ids(State::Leased).await, ["a", "c"], "b was acknowledged, and nothing else");
    assert_eq!(two.nack(&receipts[0], Some(0), "again").await, Settled::Done);
    let again = three.pop_one(LONG, NONE).await;
    assert_eq!((again.receipt.id.as_str(), again.attempt), ("a", 2));
    let all = vec![receipts[0].clone(), receipts[2].clone(), again.receipt];
    let settled = one.ack(all).await;
    assert_eq!(settled, [Settled::Stale, Settled::Done, Settled::Done]);
    assert_eq!(one.counts().await, [0; 4]);
}

/// Any payload up to the size limit is delivered unchanged. The error for a larger one names the
/// job.
pub(crate) async fn all_bytes_round_trip_and_oversized_or_invalid_jobs_are_refused(
    place: &Deployment,
) {
    let [one, two, three] = place.clients();
    let every: Vec<u8> = (0..=u8::MAX).collect();
    let largest: Vec<u8> = every.iter().copied().cycle().take(PAYLOAD_MAX).collect();
    let payloads = [Vec::new(), b"\0".to_vec(), b"\r\n$5\r\n".to_vec(), every, largest];
    for (number, payload) in payloads.iter().enumerate() {
        let headers = vec![("name".to_owned(), "wert: ü".to_owned())];
        let new = NewJob { headers, ..job(&number.to_string(), payload.clone()) };
        one.create([new]).await;
    }
    for payload in &payloads {
        let taken = two.pop_one(LONG, NONE).await;
        assert!(taken.payload == *payload, "{} bytes", taken.payload.len());
        assert_eq!(taken.headers, [("name".to_owned(), "wert: ü".to_owned())]);
        assert_eq!(two.ack(vec![taken.receipt]).await, [Settled::Done]);
    }
    let push = |jobs| Command::push(jobs);
    let fault =
        three.expect_refusal(push(vec![job("fine", ""), job("huge", [0; PAYLOAD_MAX + 1])])).await;
    assert_eq!(fault.code, Code::LimitReached, "{fault:?}");
    assert!(fault.message.contains("job huge") && fault.message.contains("524289"), "{fault:?}");
    assert_eq!(three.show("fine").await, None, "all or nothing");
    let ten = NewJob { priority: 10, ..job("ten", "") };
    let fault = three.expect_refusal(push(vec![ten])).await;
    assert_eq!(fault.code, Code::InvalidArgument, "{fault:?}");
    assert!(fault.message.contains("job ten: invalid priority 10"), "{fault:?}");
    assert!(JobId::parse("with space").is_err());
    assert_eq!(one.counts().await, [0; 4]);
}
