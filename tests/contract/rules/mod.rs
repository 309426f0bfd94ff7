//! The scenarios: what one client does in each, and the expected result.

pub(crate) mod failover;
pub(crate) mod grants;
pub(crate) mod jobs;
pub(crate) mod nesting;
pub(crate) mod pages;
pub(crate) mod redis;
pub(crate) mod requests;
pub(crate) mod waits;

use crate::cell::{Cell, Options};
use crate::driver::Driver;

/// A lease or a wait, in seconds, that does not end during a scenario.
const LONG: &str = "600";

/// Options with a long timeout, for scenarios that hold back replies until the slowest client has
/// caught up with the others.
const PATIENT: Options = Options { timeout: Some(30), first: 0, alone: false, secret: None };

/// Options with a timeout that does not end during a scenario.
const ENDLESS: Options = Options { timeout: Some(600), ..PATIENT };

async fn sleep_secs(seconds: u64) {
    tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
}

/// Starts a driver that acquires the cell's lock, and returns it with its token.
async fn start_holder(cell: &Cell<'_>, ttl: &str) -> (Driver, String) {
    let holder = cell.start(&["hold", cell.name, ttl, "0"]).await;
    let token = holder.expect("held").await;
    (holder, token)
}

/// Acquires `lock` as the observer, and starts a driver that waits for it. Returns the driver and
/// the observer's token.
async fn start_waiter(cell: &Cell<'_>, lock: &str, options: Options) -> (Driver, String) {
    let token = cell.observer.acquire(lock).await;
    let waiter = cell.start_with(&["hold", lock, LONG, LONG], options).await;
    cell.observer.await_waiters(lock, &[cell.name]).await;
    (waiter, token)
}

/// Waits until the driver holds `lock`, checks its token with the cluster, and has it release the
/// lock.
async fn acquire_and_release(cell: &Cell<'_>, driver: &Driver, lock: &str) {
    let token = driver.expect("held").await;
    check_and_release(cell, driver, lock, &token).await;
}

/// Asserts that the driver still holds `lock` with `token`, releases it, and asserts that the lock
/// is free.
async fn check_and_release(cell: &Cell<'_>, driver: &Driver, lock: &str, token: &str) {
    assert_eq!(cell.observer.token(lock).await, token, "the token of {lock}");
    driver.send_step("release");
    driver.expect("released").await;
    assert_eq!(cell.observer.token(lock).await, "", "the token of {lock} after its release");
}

/// Starts a worker whose handler blocks until the gate opens. Its job has only one attempt.
async fn start_blocked_worker(cell: &Cell<'_>, step: [&str; 3], options: Options) -> Driver {
    cell.observer.push(step[1], "gate").await;
    let worker = cell.start_with(&step, options).await;
    worker.expect("started").await;
    worker
}

/// Starts a worker, and returns it once it has finished one job and waits for the next.
async fn start_idle_worker(cell: &Cell<'_>, step: [&str; 3], options: Options) -> Driver {
    cell.observer.push(step[1], "ok").await;
    let worker = cell.start_with(&step, options).await;
    expect_job_done(&worker).await;
    cell.observer.await_counts(step[1], &[("acked", 1)]).await;
    worker
}

async fn expect_job_done(worker: &Driver) {
    worker.expect("started").await;
    worker.expect("ended").await;
}
