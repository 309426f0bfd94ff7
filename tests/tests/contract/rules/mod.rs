//! What one client does in each scenario, and what must come of it.

pub(crate) mod failover;
pub(crate) mod grants;
pub(crate) mod jobs;
pub(crate) mod redis;
pub(crate) mod requests;
pub(crate) mod waits;

use crate::cell::{Cell, Options};
use crate::driver::Driver;

/// A lease or a wait, in seconds, that does not end during a scenario.
const LONG: &str = "600";

/// For scenarios that hold answers back until the slowest client has come as far as the others.
const PATIENT: Options = Options { timeout: Some(30), first: 0, alone: false };

async fn pass(seconds: u64) {
    tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
}

/// A driver that holds the cell's lock, and its token.
async fn holder(cell: &Cell<'_>, ttl: &str) -> (Driver, String) {
    let holder = cell.start(&["hold", cell.name, ttl, "0"]).await;
    let token = holder.expect("held").await;
    (holder, token)
}

/// A driver that waits for a lock, and the token with which the observer holds that.
async fn waiter(cell: &Cell<'_>, lock: &str, options: Options) -> (Driver, String) {
    let token = cell.observer.take(lock).await;
    let waiter = cell.start_with(&["hold", lock, LONG, LONG], options).await;
    cell.observer.await_waiters(lock, &[cell.name]).await;
    (waiter, token)
}

/// The driver gets the lock, which the cluster confirms, and releases it.
async fn holds_and_releases(cell: &Cell<'_>, driver: &Driver, lock: &str) {
    let token = driver.expect("held").await;
    releases(cell, driver, lock, &token).await;
}

/// The driver still holds the lock with that token, and its release leaves nothing behind.
async fn releases(cell: &Cell<'_>, driver: &Driver, lock: &str, token: &str) {
    assert_eq!(cell.observer.token(lock).await, token, "the token of {lock}");
    driver.tell("release");
    driver.expect("released").await;
    assert_eq!(cell.observer.token(lock).await, "", "the token of {lock} after its release");
}

/// A worker whose handler waits at the gate, with the only attempt of its job.
async fn busy_worker(cell: &Cell<'_>, step: [&str; 3], options: Options) -> Driver {
    cell.observer.push(step[1], "gate").await;
    let worker = cell.start_with(&step, options).await;
    worker.expect("started").await;
    worker
}

/// A worker that has done one job, and waits for the next.
async fn idle_worker(cell: &Cell<'_>, step: [&str; 3], options: Options) -> Driver {
    cell.observer.push(step[1], "ok").await;
    let worker = cell.start_with(&step, options).await;
    does_a_job(&worker).await;
    cell.observer.await_counts(step[1], &[("acked", 1)]).await;
    worker
}

async fn does_a_job(worker: &Driver) {
    worker.expect("started").await;
    worker.expect("ended").await;
}
