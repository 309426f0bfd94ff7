//! Scenarios in which a proxy answers in place of the nodes.

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;

use super::{LONG, check_and_release, expect_job_done, sleep_secs};
use super::{start_holder, start_idle_worker};
use crate::cell::{Cell, Options};

const BRIEF: Options = Options { timeout: Some(3), first: 0, alone: false, secret: None };

async fn begin_maintenance(cell: &Cell<'_>) {
    cell.at_barrier(async |world| world.front().begin_maintenance()).await;
}

async fn end_maintenance(cell: &Cell<'_>) {
    cell.at_barrier(async |world| world.front().end_maintenance()).await;
}

pub(crate) async fn a_page_is_no_push(cell: &Cell<'_>) {
    begin_maintenance(cell).await;
    let driver = cell.start_with(&["push", cell.name, "ok"], BRIEF).await;
    driver.expect("failed").await;
    end_maintenance(cell).await;
    cell.start(&["push", cell.name, "ok"]).await.expect("pushed").await;
    cell.observer.expect_counts(cell.name, &[("ready", 1)]).await;
}

pub(crate) async fn a_push_fails_over_past_a_page(cell: &Cell<'_>) {
    begin_maintenance(cell).await;
    cell.start(&["push", cell.name, "ok"]).await.expect("pushed").await;
    cell.observer.expect_counts(cell.name, &[("ready", 1)]).await;
}

pub(crate) async fn a_page_is_no_grant(cell: &Cell<'_>) {
    let driver = cell.prepare(&["hold", cell.name, LONG, "0"], Options::default()).await;
    begin_maintenance(cell).await;
    driver.send_step("go");
    driver.expect("failed").await;
}

pub(crate) async fn a_page_is_no_renewal(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, "9").await;
    begin_maintenance(cell).await;
    cell.observer.acquire(cell.name).await;
    driver.expect_within("lost", std::time::Duration::ZERO).await;
}

/// The first renewal is due during the maintenance, and the lease lasts beyond it.
pub(crate) async fn a_hold_outlasts_a_page(cell: &Cell<'_>) {
    let driver = cell.prepare(&["hold", cell.name, "24", "0"], Options::default()).await;
    cell.at_barrier(async |_| {}).await;
    driver.send_step("go");
    let token = driver.expect("held").await;
    begin_maintenance(cell).await;
    sleep_secs(10).await;
    end_maintenance(cell).await;
    sleep_secs(16).await;
    driver.expect_silence();
    check_and_release(cell, &driver, cell.name, &token).await;
}

pub(crate) async fn a_worker_outlasts_a_page(cell: &Cell<'_>) {
    let worker = start_idle_worker(cell, ["work", cell.name, LONG], Options::default()).await;
    begin_maintenance(cell).await;
    sleep_secs(4).await;
    end_maintenance(cell).await;
    cell.observer.push(cell.name, "ok").await;
    expect_job_done(&worker).await;
    cell.observer.await_counts(cell.name, &[("acked", 2)]).await;
}

/// The address has no scheme, and the server at it does not speak TLS.
pub(crate) async fn a_token_is_not_sent_in_clear(cell: &Cell<'_>) {
    // A secret of its own for each client, so that a leak is blamed on the right one.
    let mut secret = [0; 32];
    secret[..cell.name.len()].copy_from_slice(cell.name.as_bytes());
    begin_maintenance(cell).await;
    let options = Options { secret: Some(secret), ..BRIEF };
    let driver = cell.start_with(&["push", cell.name, "ok"], options).await;
    let event = driver.expect("").await;
    let received = cell.inspect_world(|world| world.front().received()).await;
    let token = ClusterSecret::new(secret).token(Right::Writer);
    assert!(!received.contains(token.expose()), "the token was sent in clear");
    assert!(event.starts_with("failed none"), "`{event}` came");
}
