//! Scenarios for single requests: request IDs, outcomes, timeouts, and unusual names.

use std::time::Duration;

use dsync_core::node::Role;
use rustix::process::Signal;

use super::{LONG, PATIENT, acquire_and_release, check_and_release, sleep_secs};
use crate::cell::{Cell, Options};
use crate::scenario::Way;

/// A timeout that is shorter than the default timeouts of the libraries and the recipes.
pub(super) const PROMPTLY: Duration = Duration::from_secs(8);

pub(crate) async fn the_answer_of_a_grant_is_lost(cell: &Cell<'_>) {
    let driver = cell.prepare(&["hold", cell.name, LONG, "0"], PATIENT).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    driver.send_step("go");
    let token = cell.observer.wait_until_held_by(cell.name, cell.name).await;
    cell.at_barrier(async |world| world.break_connections().await).await;
    assert_eq!(driver.expect("held").await, token, "the repetition finds the same grant");
    check_and_release(cell, &driver, cell.name, &token).await;
}

pub(crate) async fn the_answer_of_a_release_is_lost(cell: &Cell<'_>) {
    let driver = cell.start_with(&["hold", cell.name, LONG, "0"], PATIENT).await;
    driver.expect("held").await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    driver.send_step("release");
    let next = cell.observer.acquire(cell.name).await;
    cell.at_barrier(async |world| world.break_connections().await).await;
    driver.expect("released").await;
    assert_eq!(cell.observer.token(cell.name).await, next);
}

pub(crate) async fn the_answer_of_a_push_is_lost(cell: &Cell<'_>) {
    let driver = cell.prepare(&["push", cell.name, "ok"], PATIENT).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    driver.send_step("go");
    cell.observer.await_counts(cell.name, &[("ready", 1)]).await;
    cell.at_barrier(async |world| world.break_connections().await).await;
    driver.expect("pushed").await;
    cell.observer.expect_counts(cell.name, &[("ready", 1)]).await;
}

pub(crate) async fn an_identity_is_reused_for_a_lock(cell: &Cell<'_>) {
    let driver = cell.start(&["reuse", "lock", cell.name]).await;
    driver.expect("done").await;
    driver.expect("failed none").await;
    assert_ne!(cell.observer.token(&format!("{}-first", cell.name)).await, "");
    assert_eq!(cell.observer.token(&format!("{}-second", cell.name)).await, "");
}

pub(crate) async fn an_identity_is_reused_for_a_job(cell: &Cell<'_>) {
    let driver = cell.start(&["reuse", "job", cell.name]).await;
    driver.expect("done").await;
    driver.expect("failed none").await;
    cell.observer.expect_counts(cell.name, &[("ready", 1)]).await;
}

/// The first attempt takes effect but its reply is lost. All later attempts fail without effect.
pub(crate) async fn a_push_is_in_doubt(cell: &Cell<'_>) {
    let driver = cell.prepare(&["push", cell.name, "ok"], Options::default()).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    driver.send_step("go");
    cell.observer.await_counts(cell.name, &[("ready", 1)]).await;
    cell.at_barrier(async |world| {
        world.kill_nodes();
        world.break_connections().await;
    })
    .await;
    driver.expect("failed unknown").await;
    cell.at_barrier(async |world| {
        world.start_nodes().await;
        if cell.scenario.way != Way::Addresses {
            // Wait until the load balancer tries the nodes again.
            sleep_secs(6).await;
        }
    })
    .await;
    driver.send_step("again");
    driver.expect("pushed").await;
    cell.observer.expect_counts(cell.name, &[("ready", 1)]).await;
}

pub(crate) async fn a_grant_is_in_doubt(cell: &Cell<'_>) {
    let driver = cell.prepare(&["hold", cell.name, LONG, "0"], Options::default()).await;
    cell.at_barrier(async |world| world.hold_answers()).await;
    driver.send_step("go");
    cell.observer.wait_until_held_by(cell.name, cell.name).await;
    cell.at_barrier(async |world| {
        world.kill_nodes();
        world.break_connections().await;
    })
    .await;
    driver.expect("failed unknown").await;
}

pub(crate) async fn a_queue_is_full(cell: &Cell<'_>) {
    let queue = cell.name;
    let brief = Options { timeout: Some(3), ..Options::default() };
    cell.observer.post("queue/limit", queue, "max_jobs=3").await;
    cell.start(&["batch", queue, "2"]).await.expect("pushed").await;
    cell.start_with(&["batch", queue, "2"], brief).await.expect("partly").await;
    cell.start_with(&["batch", queue, "2"], brief).await.expect("failed none").await;
    cell.start_with(&["push", queue, "ok"], brief).await.expect("failed none").await;
    cell.observer.expect_counts(queue, &[("ready", 3)]).await;
}

/// Returns a driver step for the scenario's role, and the event that reports its success.
fn step_and_success_event<'a>(cell: &Cell<'_>, name: &'a str) -> (Vec<&'a str>, &'static str) {
    if cell.scenario.role == Role::Lock {
        (vec!["hold", name, LONG, "0"], "held")
    } else {
        (vec!["push", name, "ok"], "pushed")
    }
}

pub(crate) async fn all_nodes_refuse(cell: &Cell<'_>) {
    let endless = Options { timeout: Some(600), ..Options::default() };
    let driver = cell.prepare(&step_and_success_event(cell, cell.name).0, endless).await;
    cell.at_barrier(async |world| {
        world.kill_nodes();
        // Wait for open connections to close. A request sent on one would have an unknown outcome.
        sleep_secs(1).await;
    })
    .await;
    driver.send_step("go");
    driver.expect_within("failed none", PROMPTLY).await;
}

pub(crate) async fn the_caller_sets_the_time_limit(cell: &Cell<'_>) {
    let limit = |seconds| Options { timeout: Some(seconds), ..Options::default() };
    let other = format!("{}-hasty", cell.name);
    let (step, success) = step_and_success_event(cell, cell.name);
    let hasty = cell.prepare(&step_and_success_event(cell, &other).0, limit(2)).await;
    let patient = cell.prepare(&step, limit(90)).await;
    cell.at_barrier(async |world| world.signal_nodes(Signal::STOP)).await;
    hasty.send_step("go");
    patient.send_step("go");
    // Wait longer than every client's default timeout.
    tokio::join!(hasty.expect_within("failed", PROMPTLY), sleep_secs(17));
    cell.at_barrier(async |world| world.signal_nodes(Signal::CONT)).await;
    patient.expect(success).await;
}

pub(crate) async fn a_lock_has_an_odd_name(cell: &Cell<'_>) {
    for odd in ["/../a b//c/.", "?d=#e&%2F+%zz;", "'\"\\$(é☃)[1]{2}*"] {
        let lock = format!("{}{odd}", cell.name);
        acquire_and_release(cell, &cell.start(&["hold", &lock, LONG, "0"]).await, &lock).await;
    }
}

pub(crate) async fn an_error_is_a_value(cell: &Cell<'_>) {
    cell.observer.acquire(cell.name).await;
    let driver = cell.start(&["hold", cell.name, LONG, "0"]).await;
    driver.expect("refused").await;
    driver.send_step("copy");
    driver.expect("copied").await;
}
