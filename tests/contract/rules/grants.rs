//! Scenarios for who owns a grant, and how a holder learns that it has lost the lock.

use std::time::Duration;

use rustix::process::Signal;

use super::{ENDLESS, LONG, PATIENT, check_and_release, sleep_secs, start_holder, start_waiter};
use crate::cell::{Cell, Options};
use crate::driver::Driver;
use crate::observer::poll_until;

/// A lease, in seconds, that is short enough for a scenario to wait until it expires.
const SHORT: &str = "9";

/// Asserts that the lock becomes free through a release, and not because a lease expired.
async fn assert_lock_is_released(cell: &Cell<'_>) {
    let lock = async || cell.observer.lock(cell.name).await;
    let is_free = |lock: &serde_json::Value| lock["holders"][0].is_null();
    let seen = poll_until("the lock to be given up", lock, is_free).await;
    assert!(seen["delayed_until_ms"].is_null(), "its lease ended, without a release: {seen}");
    cell.observer.acquire(cell.name).await;
}

pub(crate) async fn a_wait_is_cancelled(cell: &Cell<'_>) {
    let (driver, token) = start_waiter(cell, cell.name, Options::default()).await;
    driver.signal(Signal::INT);
    cell.observer.await_waiters(cell.name, &[]).await;
    cell.observer.release(cell.name, &token).await;
    assert_lock_is_released(cell).await;
}

pub(crate) async fn a_wait_is_cancelled_at_its_grant(cell: &Cell<'_>) {
    let (driver, token) = start_waiter(cell, cell.name, PATIENT).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    cell.observer.release(cell.name, &token).await;
    cell.observer.wait_until_held_by(cell.name, cell.name).await;
    cell.at_barrier(async |_| {}).await;
    driver.signal(Signal::INT);
    cell.at_barrier(async |world| world.heal()).await;
    assert_lock_is_released(cell).await;
}

/// The lock is free and is granted at once, but the client is cancelled before any reply reaches
/// it.
pub(crate) async fn a_request_is_cancelled_at_its_grant(cell: &Cell<'_>) {
    let driver = cell.prepare(&["hold", cell.name, LONG, "0"], PATIENT).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    driver.send_step("go");
    cell.observer.wait_until_held_by(cell.name, cell.name).await;
    cell.at_barrier(async |_| {}).await;
    driver.signal(Signal::INT);
    cell.at_barrier(async |world| world.heal()).await;
    assert_lock_is_released(cell).await;
}

/// Cancels the driver while no reply reaches it. It must not wait for the end of the outage.
async fn cancel_in_outage(cell: &Cell<'_>, driver: &Driver) {
    driver.signal(Signal::INT);
    driver.expect("cancelled").await;
    cell.at_barrier(async |world| world.heal()).await;
}

pub(crate) async fn a_request_is_cancelled_in_an_outage(cell: &Cell<'_>) {
    let driver = cell.prepare(&["hold", cell.name, LONG, "0"], ENDLESS).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    driver.send_step("go");
    cell.observer.wait_until_held_by(cell.name, cell.name).await;
    cancel_in_outage(cell, &driver).await;
    assert_lock_is_released(cell).await;
}

pub(crate) async fn a_wait_is_cancelled_in_an_outage(cell: &Cell<'_>) {
    let (driver, _) = start_waiter(cell, cell.name, ENDLESS).await;
    cell.at_barrier(async |world| world.cut_off_clients()).await;
    cancel_in_outage(cell, &driver).await;
    cell.observer.await_waiters(cell.name, &[]).await;
}

pub(crate) async fn a_holder_is_cancelled_in_an_outage(cell: &Cell<'_>) {
    let driver = cell.start_with(&["hold", cell.name, LONG, "0"], ENDLESS).await;
    driver.expect("held").await;
    cell.at_barrier(async |world| world.cut_off_clients()).await;
    cancel_in_outage(cell, &driver).await;
    assert_lock_is_released(cell).await;
}

pub(crate) async fn a_holder_is_interrupted(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, LONG).await;
    driver.signal(Signal::INT);
    assert_lock_is_released(cell).await;
}

pub(crate) async fn a_grant_is_dropped(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, LONG).await;
    driver.send_step("drop");
    assert_lock_is_released(cell).await;
}

/// The next holder has the same owner name, like another process of the same user.
pub(crate) async fn a_release_comes_late(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, LONG).await;
    driver.signal(Signal::STOP);
    cell.observer.force_release(cell.name).await;
    let next = cell.observer.acquire_as(cell.name, cell.name).await;
    driver.send_step("release");
    driver.signal(Signal::CONT);
    // Accept any event: a finished command may be reported as done, or its lock as lost.
    driver.expect("").await;
    sleep_secs(1).await;
    assert_eq!(cell.observer.token(cell.name).await, next);
}

pub(crate) async fn a_child_of_the_holder_ends(cell: &Cell<'_>) {
    let (driver, token) = start_holder(cell, LONG).await;
    driver.send_step("fork");
    driver.expect("forked").await;
    check_and_release(cell, &driver, cell.name, &token).await;
}

/// The first thread has lost the lock, and releases it after the second one has entered.
pub(crate) async fn two_threads_share_a_handle(cell: &Cell<'_>) {
    let (driver, first) = start_holder(cell, SHORT).await;
    cell.observer.force_release(cell.name).await;
    driver.expect("lost").await;
    driver.send_step("second");
    let event = driver.expect("").await;
    if event == "refused" {
        return assert_eq!(cell.observer.token(cell.name).await, "");
    }
    let second = cell.observer.token(cell.name).await;
    assert!(event == format!("held {second}") && second != first, "`{event}` came");
    driver.send_step("release");
    driver.expect("lost").await;
    assert_eq!(cell.observer.token(cell.name).await, second);
}

pub(crate) async fn a_holder_is_cut_off(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, SHORT).await;
    cell.at_barrier(async |world| world.cut_off_clients()).await;
    cell.observer.acquire(cell.name).await;
    driver.expect_within("lost", Duration::ZERO).await;
}

/// When the holder resumes, it cannot reach any node.
pub(crate) async fn a_holder_is_paused(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, SHORT).await;
    driver.signal(Signal::STOP);
    cell.at_barrier(async |world| world.cut_off_clients()).await;
    cell.observer.acquire(cell.name).await;
    driver.send_step("check");
    driver.signal(Signal::CONT);
    driver.expect("lost").await;
}

pub(crate) async fn a_lock_is_taken_away(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, SHORT).await;
    cell.observer.force_release(cell.name).await;
    driver.expect("lost").await;
}

/// By the time the holder resumes, the new cluster has seen the same requests as the old one.
pub(crate) async fn another_cluster_takes_the_addresses(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, "24").await;
    driver.signal(Signal::STOP);
    cell.at_barrier(async |world| world.replace_cluster().await).await;
    let (other, token) = start_holder(cell, LONG).await;
    driver.signal(Signal::CONT);
    driver.expect("lost").await;
    driver.send_step("release");
    sleep_secs(1).await;
    check_and_release(cell, &other, cell.name, &token).await;
}
