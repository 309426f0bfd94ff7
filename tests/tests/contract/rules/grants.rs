//! Whose a grant is, and how its holder learns of its end.

use std::time::Duration;

use rustix::process::Signal;

use super::{LONG, PATIENT, holder, pass, releases, waiter};
use crate::cell::{Cell, Options};
use crate::observer::until;

/// A lease, in seconds, whose end a scenario waits for.
const SHORT: &str = "9";

/// The lock is given up sooner than the lease of a waiter ends, so a release was sent.
async fn is_given_up(cell: &Cell<'_>) {
    let lock = async || cell.observer.lock(cell.name).await;
    let is_free = |lock: &serde_json::Value| lock["holders"][0].is_null();
    let seen = until("the lock to be given up", lock, is_free).await;
    assert!(seen["delayed_until_ms"].is_null(), "its lease ended, without a release: {seen}");
    cell.observer.take(cell.name).await;
}

pub(crate) async fn a_wait_is_cancelled(cell: &Cell<'_>) {
    let (driver, token) = waiter(cell, cell.name, Options::default()).await;
    driver.signal(Signal::INT);
    cell.observer.await_waiters(cell.name, &[]).await;
    cell.observer.release(cell.name, &token).await;
    is_given_up(cell).await;
}

pub(crate) async fn a_wait_is_cancelled_at_its_grant(cell: &Cell<'_>) {
    let (driver, token) = waiter(cell, cell.name, PATIENT).await;
    cell.together(async |world| world.hold_answers()).await;
    cell.observer.release(cell.name, &token).await;
    cell.observer.held_by(cell.name, cell.name).await;
    cell.together(async |_| {}).await;
    driver.signal(Signal::INT);
    cell.together(async |world| world.heal()).await;
    is_given_up(cell).await;
}

/// The lock is free, and the client has not heard a word of it.
pub(crate) async fn a_request_is_cancelled_at_its_grant(cell: &Cell<'_>) {
    let driver = cell.prepare(&["hold", cell.name, LONG, "0"], PATIENT).await;
    cell.together(async |world| world.hold_answers()).await;
    driver.tell("go");
    cell.observer.held_by(cell.name, cell.name).await;
    cell.together(async |_| {}).await;
    driver.signal(Signal::INT);
    cell.together(async |world| world.heal()).await;
    is_given_up(cell).await;
}

pub(crate) async fn a_holder_is_interrupted(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, LONG).await;
    driver.signal(Signal::INT);
    is_given_up(cell).await;
}

pub(crate) async fn a_grant_is_dropped(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, LONG).await;
    driver.tell("drop");
    is_given_up(cell).await;
}

/// The next holder has the same owner, as another process of the same user has.
pub(crate) async fn a_release_comes_late(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, LONG).await;
    driver.signal(Signal::STOP);
    cell.observer.force_release(cell.name).await;
    let next = cell.observer.take_as(cell.name, cell.name).await;
    driver.tell("release");
    driver.signal(Signal::CONT);
    // A command that has ended may be reported as done, or its lock as lost.
    driver.expect("").await;
    pass(1).await;
    assert_eq!(cell.observer.token(cell.name).await, next);
}

pub(crate) async fn a_child_of_the_holder_ends(cell: &Cell<'_>) {
    let (driver, token) = holder(cell, LONG).await;
    driver.tell("fork");
    driver.expect("forked").await;
    releases(cell, &driver, cell.name, &token).await;
}

/// The first thread has lost the lock, and releases it after the second one has entered.
pub(crate) async fn two_threads_share_a_handle(cell: &Cell<'_>) {
    let (driver, first) = holder(cell, SHORT).await;
    cell.observer.force_release(cell.name).await;
    driver.expect("lost").await;
    driver.tell("second");
    let event = driver.expect("").await;
    if event == "refused" {
        return assert_eq!(cell.observer.token(cell.name).await, "");
    }
    let second = cell.observer.token(cell.name).await;
    assert!(event == format!("held {second}") && second != first, "`{event}` came");
    driver.tell("release");
    driver.expect("lost").await;
    assert_eq!(cell.observer.token(cell.name).await, second);
}

pub(crate) async fn a_holder_is_cut_off(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, SHORT).await;
    cell.together(async |world| world.cut_off_clients()).await;
    cell.observer.take(cell.name).await;
    driver.expect_within("lost", Duration::ZERO).await;
}

/// When it goes on, it can ask no node.
pub(crate) async fn a_holder_is_paused(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, SHORT).await;
    driver.signal(Signal::STOP);
    cell.together(async |world| world.cut_off_clients()).await;
    cell.observer.take(cell.name).await;
    driver.tell("check");
    driver.signal(Signal::CONT);
    driver.expect("lost").await;
}

pub(crate) async fn a_lock_is_taken_away(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, SHORT).await;
    cell.observer.force_release(cell.name).await;
    driver.expect("lost").await;
}

/// The new cluster has seen the same requests as the old one when the holder goes on.
pub(crate) async fn another_cluster_takes_the_addresses(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, "24").await;
    driver.signal(Signal::STOP);
    cell.together(async |world| world.replace_cluster().await).await;
    let (other, token) = holder(cell, LONG).await;
    driver.signal(Signal::CONT);
    driver.expect("lost").await;
    driver.tell("release");
    pass(1).await;
    releases(cell, &other, cell.name, &token).await;
}
