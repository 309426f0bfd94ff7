//! Scenarios in which a client waits for a lock.

use rustix::process::Signal;
use tokio::time::sleep;

use super::{LONG, acquire_and_release, check_and_release, sleep_secs, start_waiter};
use crate::cell::{Cell, Options};
use crate::observer::{poll_until, string_or_empty};

pub(crate) async fn a_waiter_keeps_its_place(cell: &Cell<'_>) {
    let lock = cell.name;
    let observer = &cell.observer;
    let (driver, token) = start_waiter(cell, lock, Options::default()).await;
    // Create the ticket only once all clients are here. Nobody polls it before then, and it could
    // expire while the slowest client starts.
    cell.at_barrier(async |_| {}).await;
    let behind = observer.ask("POST lock/acquire", lock, "ttl=10m&wait=10m&poll=1s&owner=next", "");
    let ticket = string_or_empty(&behind.await.expect(202)["session"]);
    cell.at_barrier(async |world| world.inject_fault()).await;
    // Wait long enough that an abandoned request would have expired. A new request would be last in
    // the queue.
    for _ in 0..16 {
        observer.ask("POST lock/ticket", &ticket, "wait=1s", "").await.expect(202);
    }
    assert_eq!(observer.waiters(lock).await, [cell.name, "next"]);
    observer.post("lock/cancel", &ticket, "").await;
    observer.release(lock, &token).await;
    acquire_and_release(cell, &driver, lock).await;
}

/// The wait outlasts a single poll, and the client must not mistake the poll's reply for a grant.
pub(crate) async fn a_long_wait_ends_without_the_lock(cell: &Cell<'_>) {
    cell.observer.acquire(cell.name).await;
    let driver = cell.start(&["hold", cell.name, LONG, "25"]).await;
    sleep_secs(21).await;
    driver.expect_silence();
    driver.expect("refused").await;
    cell.observer.await_waiters(cell.name, &[]).await;
}

pub(crate) async fn a_wait_counts_beside_the_time_limit(cell: &Cell<'_>) {
    let (driver, token) =
        start_waiter(cell, cell.name, Options { timeout: Some(3), ..Options::default() }).await;
    sleep_secs(9).await;
    cell.observer.release(cell.name, &token).await;
    acquire_and_release(cell, &driver, cell.name).await;
}

pub(crate) async fn a_waiter_is_killed(cell: &Cell<'_>) {
    let (driver, token) = start_waiter(cell, cell.name, Options::default()).await;
    sleep(cell.scenario.moment.delay()).await;
    driver.signal(Signal::KILL);
    cell.observer.release(cell.name, &token).await;
    cell.observer.acquire(cell.name).await;
}

/// The paused waiter's connection stays open, so no node can tell that nobody reads the grant.
pub(crate) async fn a_waiter_is_paused(cell: &Cell<'_>) {
    let (driver, token) = start_waiter(cell, cell.name, Options::default()).await;
    driver.signal(Signal::STOP);
    cell.observer.release(cell.name, &token).await;
    cell.observer.acquire(cell.name).await;
    driver.signal(Signal::CONT);
    sleep_secs(3).await;
    let events = driver.take_unread_events();
    assert!(!events.iter().any(|event| event.starts_with("held")), "beside the holder: {events:?}");
}

pub(crate) async fn the_asked_lease_begins_with_the_grant(cell: &Cell<'_>) {
    let (driver, token) = start_waiter(cell, cell.name, Options::default()).await;
    sleep(cell.scenario.moment.delay()).await;
    cell.observer.release(cell.name, &token).await;
    driver.expect("held").await;
    // The frozen client cannot renew, so it depends on getting the lease that it requested.
    driver.signal(Signal::STOP);
    let left = async || cell.observer.lock(cell.name).await["holders"][0]["expires_in_ms"].as_u64();
    poll_until("the asked lease", left, |left| *left > Some(585_000)).await;
}

/// A client that counted the lease from its request would give up the lock as soon as it got it.
pub(crate) async fn a_wait_is_longer_than_the_lease(cell: &Cell<'_>) {
    let blocking = cell.observer.acquire(cell.name).await;
    let standby = cell.start(&["hold", cell.name, "9", LONG]).await;
    cell.observer.await_waiters(cell.name, &[cell.name]).await;
    sleep_secs(13).await;
    cell.observer.release(cell.name, &blocking).await;
    let token = standby.expect("held").await;
    // Wait until after the first regular renewal.
    sleep_secs(4).await;
    standby.expect_silence();
    check_and_release(cell, &standby, cell.name, &token).await;
}
