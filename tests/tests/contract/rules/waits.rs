//! Waiting for a lock.

use rustix::process::Signal;
use tokio::time::sleep;

use super::{LONG, holds_and_releases, pass, releases, waiter};
use crate::cell::{Cell, Options};
use crate::observer::{text, until};

pub(crate) async fn a_waiter_keeps_its_place(cell: &Cell<'_>) {
    let lock = cell.name;
    let observer = &cell.observer;
    let (driver, token) = waiter(cell, lock, Options::default()).await;
    // Nobody polls the ticket until all are here, and the slowest client may take longer to start than it lasts.
    cell.together(async |_| {}).await;
    let behind = observer.ask("POST lock/acquire", lock, "ttl=10m&wait=10m&poll=1s&owner=next", "");
    let ticket = text(&behind.await.expect(202)["session"]);
    cell.together(async |world| world.strike()).await;
    // An abandoned request would have ended by then, and a new one would be the last in line.
    for _ in 0..16 {
        observer.ask("POST lock/ticket", &ticket, "wait=1s", "").await.expect(202);
    }
    assert_eq!(observer.waiters(lock).await, [cell.name, "next"]);
    observer.post("lock/cancel", &ticket, "").await;
    observer.release(lock, &token).await;
    holds_and_releases(cell, &driver, lock).await;
}

/// The wait is longer than a poll, whose answer is no grant.
pub(crate) async fn a_long_wait_ends_without_the_lock(cell: &Cell<'_>) {
    cell.observer.take(cell.name).await;
    let driver = cell.start(&["hold", cell.name, LONG, "25"]).await;
    pass(21).await;
    driver.expect_silence();
    driver.expect("refused").await;
    cell.observer.await_waiters(cell.name, &[]).await;
}

pub(crate) async fn a_wait_counts_beside_the_time_limit(cell: &Cell<'_>) {
    let (driver, token) =
        waiter(cell, cell.name, Options { timeout: Some(3), ..Options::default() }).await;
    pass(9).await;
    cell.observer.release(cell.name, &token).await;
    holds_and_releases(cell, &driver, cell.name).await;
}

pub(crate) async fn a_waiter_is_killed(cell: &Cell<'_>) {
    let (driver, token) = waiter(cell, cell.name, Options::default()).await;
    sleep(cell.scenario.moment.delay()).await;
    driver.signal(Signal::KILL);
    cell.observer.release(cell.name, &token).await;
    cell.observer.take(cell.name).await;
}

/// Its connection stays open, so no node can see that nobody reads the grant.
pub(crate) async fn a_waiter_is_paused(cell: &Cell<'_>) {
    let (driver, token) = waiter(cell, cell.name, Options::default()).await;
    driver.signal(Signal::STOP);
    cell.observer.release(cell.name, &token).await;
    cell.observer.take(cell.name).await;
    driver.signal(Signal::CONT);
    pass(3).await;
    let events = driver.unread();
    assert!(!events.iter().any(|event| event.starts_with("held")), "beside the holder: {events:?}");
}

pub(crate) async fn the_asked_lease_begins_with_the_grant(cell: &Cell<'_>) {
    let (driver, token) = waiter(cell, cell.name, Options::default()).await;
    sleep(cell.scenario.moment.delay()).await;
    cell.observer.release(cell.name, &token).await;
    driver.expect("held").await;
    // It cannot renew any more, and relies on the lease that it has asked for.
    driver.signal(Signal::STOP);
    let left = async || cell.observer.lock(cell.name).await["holders"][0]["expires_in_ms"].as_u64();
    until("the asked lease", left, |left| *left > Some(585_000)).await;
}

/// A client that counted the lease from its request would give up the lock as soon as it got it.
pub(crate) async fn a_wait_is_longer_than_the_lease(cell: &Cell<'_>) {
    let blocking = cell.observer.take(cell.name).await;
    let standby = cell.start(&["hold", cell.name, "9", LONG]).await;
    cell.observer.await_waiters(cell.name, &[cell.name]).await;
    pass(13).await;
    cell.observer.release(cell.name, &blocking).await;
    let token = standby.expect("held").await;
    // Until the first regular renewal is past.
    pass(4).await;
    standby.expect_silence();
    releases(cell, &standby, cell.name, &token).await;
}
