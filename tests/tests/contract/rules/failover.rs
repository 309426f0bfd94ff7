//! One node fails, or a proxy cuts, and nothing that a client does ends.

use futures::future::join_all;
use tokio::time::sleep;

use super::{LONG, busy_worker, does_a_job, holder, holds_and_releases, idle_worker, pass};
use super::{releases, waiter};
use crate::cell::{Cell, Options};

/// A lease that must be renewed after the fault, and how long the scenario goes on.
pub(super) const LEASE: &str = "20";
pub(super) const BEYOND_THE_LEASE: u64 = 21;

/// Three actors, each of which begins at another node: one of them is at the victim.
pub(super) async fn each<T>(act: impl AsyncFn(usize) -> T) -> Vec<T> {
    join_all((0..3).map(|first| act(first))).await
}

pub(super) fn from(first: usize) -> Options {
    Options { first, ..Options::default() }
}

pub(crate) async fn locks_go_on(cell: &Cell<'_>) {
    let name = |what, at| format!("{}-{what}-{at}", cell.name);
    let holders = each(async |at| {
        let driver = cell.start_with(&["hold", &name("hold", at), LEASE, "0"], from(at)).await;
        let token = driver.expect("held").await;
        (driver, token)
    });
    let holders = holders.await;
    let calls =
        each(async |at| cell.prepare(&["hold", &name("call", at), LONG, "0"], from(at)).await);
    let calls = calls.await;
    let waiters = each(async |at| waiter(cell, &name("wait", at), from(at)).await).await;
    sleep(cell.scenario.moment.delay()).await;

    cell.together(async |world| world.strike()).await;
    let calling = each(async |at| {
        calls[at].tell("go");
        holds_and_releases(cell, &calls[at], &name("call", at)).await;
    });
    tokio::join!(calling, pass(BEYOND_THE_LEASE));
    each(async |at| {
        let (holder, held) = &holders[at];
        let (waiter, blocking) = &waiters[at];
        holder.expect_silence();
        releases(cell, holder, &name("hold", at), held).await;
        waiter.expect_silence();
        cell.observer.release(&name("wait", at), blocking).await;
        holds_and_releases(cell, waiter, &name("wait", at)).await;
    })
    .await;
}

pub(crate) async fn jobs_go_on(cell: &Cell<'_>) {
    let name = |what, at| format!("{}-{what}-{at}", cell.name);
    let busy =
        each(async |at| busy_worker(cell, ["work", &name("busy", at), LEASE], from(at)).await);
    let busy = busy.await;
    let idle =
        each(async |at| idle_worker(cell, ["work", &name("idle", at), LONG], from(at)).await);
    let idle = idle.await;
    let pushes = each(async |at| cell.prepare(&["push", &name("idle", at), "ok"], from(at)).await);
    let pushes = pushes.await;

    cell.together(async |world| world.strike()).await;
    let pushing = each(async |at| {
        pushes[at].tell("go");
        pushes[at].expect("pushed").await;
        does_a_job(&idle[at]).await;
        let once = [("pushed", 2), ("acked", 2), ("failed", 0)];
        cell.observer.await_counts(&name("idle", at), &once).await;
    });
    tokio::join!(pushing, pass(BEYOND_THE_LEASE));
    cell.open_gate();
    each(async |at| {
        busy[at].expect("ended").await;
        cell.observer.await_counts(&name("busy", at), &[("acked", 1), ("dead", 0)]).await;
    })
    .await;
}

/// Longer than three cuts: a client that only repeats its request has given up by then.
const BEYOND_THE_CUTS: u64 = 35;

pub(crate) async fn waits_outlast_cuts(cell: &Cell<'_>) {
    let lock = format!("{}-wait", cell.name);
    let (holder, held) = holder(cell, "45").await;
    let (waiter, blocking) = waiter(cell, &lock, Options::default()).await;
    pass(BEYOND_THE_CUTS).await;
    assert_eq!(cell.observer.waiters(&lock).await, [cell.name]);
    cell.observer.release(&lock, &blocking).await;
    holds_and_releases(cell, &waiter, &lock).await;
    releases(cell, &holder, cell.name, &held).await;
}

pub(crate) async fn workers_outlast_cuts(cell: &Cell<'_>) {
    let worker = idle_worker(cell, ["work", cell.name, LONG], Options::default()).await;
    pass(BEYOND_THE_CUTS).await;
    cell.observer.push(cell.name, "ok").await;
    does_a_job(&worker).await;
    cell.observer.await_counts(cell.name, &[("acked", 2)]).await;
}
