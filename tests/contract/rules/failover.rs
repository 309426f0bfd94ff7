//! Scenarios in which a node fails or a proxy cuts connections, and no client operation may be
//! interrupted.

use futures::future::join_all;
use tokio::time::sleep;

use super::{
    LONG, acquire_and_release, expect_job_done, sleep_secs, start_blocked_worker, start_holder,
    start_idle_worker,
};
use super::{check_and_release, start_waiter};
use crate::cell::{Cell, Options};

/// A lease, in seconds, that must be renewed after the fault. The scenario continues for
/// `BEYOND_THE_LEASE` seconds.
pub(super) const LEASE: &str = "20";
pub(super) const BEYOND_THE_LEASE: u64 = 21;

/// Runs `act` concurrently for each of the three node indexes, so that one actor starts at the
/// victim.
pub(super) async fn for_each_node<T>(act: impl AsyncFn(usize) -> T) -> Vec<T> {
    join_all((0..3).map(|first| act(first))).await
}

pub(super) fn options_with_first_node(first: usize) -> Options {
    Options { first, ..Options::default() }
}

pub(crate) async fn locks_go_on(cell: &Cell<'_>) {
    let name = |what, at| format!("{}-{what}-{at}", cell.name);
    let holders = for_each_node(async |at| {
        let driver = cell
            .start_with(&["hold", &name("hold", at), LEASE, "0"], options_with_first_node(at))
            .await;
        let token = driver.expect("held").await;
        (driver, token)
    });
    let holders = holders.await;
    let calls = for_each_node(async |at| {
        cell.prepare(&["hold", &name("call", at), LONG, "0"], options_with_first_node(at)).await
    });
    let calls = calls.await;
    let waiters = for_each_node(async |at| {
        start_waiter(cell, &name("wait", at), options_with_first_node(at)).await
    })
    .await;
    sleep(cell.scenario.moment.delay()).await;

    cell.at_barrier(async |world| world.inject_fault()).await;
    let calling = for_each_node(async |at| {
        calls[at].send_step("go");
        acquire_and_release(cell, &calls[at], &name("call", at)).await;
    });
    tokio::join!(calling, sleep_secs(BEYOND_THE_LEASE));
    for_each_node(async |at| {
        let (holder, held) = &holders[at];
        let (waiter, blocking) = &waiters[at];
        holder.expect_silence();
        check_and_release(cell, holder, &name("hold", at), held).await;
        waiter.expect_silence();
        cell.observer.release(&name("wait", at), blocking).await;
        acquire_and_release(cell, waiter, &name("wait", at)).await;
    })
    .await;
}

pub(crate) async fn jobs_go_on(cell: &Cell<'_>) {
    let name = |what, at| format!("{}-{what}-{at}", cell.name);
    let busy = for_each_node(async |at| {
        start_blocked_worker(cell, ["work", &name("busy", at), LEASE], options_with_first_node(at))
            .await
    });
    let busy = busy.await;
    let idle = for_each_node(async |at| {
        start_idle_worker(cell, ["work", &name("idle", at), LONG], options_with_first_node(at))
            .await
    });
    let idle = idle.await;
    let pushes = for_each_node(async |at| {
        cell.prepare(&["push", &name("idle", at), "ok"], options_with_first_node(at)).await
    });
    let pushes = pushes.await;

    cell.at_barrier(async |world| world.inject_fault()).await;
    let pushing = for_each_node(async |at| {
        pushes[at].send_step("go");
        pushes[at].expect("pushed").await;
        expect_job_done(&idle[at]).await;
        let once = [("pushed", 2), ("acked", 2), ("failed", 0)];
        cell.observer.await_counts(&name("idle", at), &once).await;
    });
    tokio::join!(pushing, sleep_secs(BEYOND_THE_LEASE));
    cell.open_gate();
    for_each_node(async |at| {
        busy[at].expect("ended").await;
        cell.observer.await_counts(&name("busy", at), &[("acked", 1), ("dead", 0)]).await;
    })
    .await;
}

/// A duration, in seconds, that spans three connection cuts. A client that merely retries its
/// request has given up by then.
const BEYOND_THE_CUTS: u64 = 35;

pub(crate) async fn waits_outlast_cuts(cell: &Cell<'_>) {
    let lock = format!("{}-wait", cell.name);
    let (holder, held) = start_holder(cell, "45").await;
    let (waiter, blocking) = start_waiter(cell, &lock, Options::default()).await;
    sleep_secs(BEYOND_THE_CUTS).await;
    assert_eq!(cell.observer.waiters(&lock).await, [cell.name]);
    cell.observer.release(&lock, &blocking).await;
    acquire_and_release(cell, &waiter, &lock).await;
    check_and_release(cell, &holder, cell.name, &held).await;
}

pub(crate) async fn workers_outlast_cuts(cell: &Cell<'_>) {
    let worker = start_idle_worker(cell, ["work", cell.name, LONG], Options::default()).await;
    sleep_secs(BEYOND_THE_CUTS).await;
    cell.observer.push(cell.name, "ok").await;
    expect_job_done(&worker).await;
    cell.observer.await_counts(cell.name, &[("acked", 2)]).await;
}
