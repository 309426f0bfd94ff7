//! Scenarios in which a holder asks for a further lock.

use super::LONG;
use crate::cell::Cell;
use crate::driver::Driver;

/// Starts a driver that holds `outer`, and will ask for `inner` in `tasks` parallel tasks.
async fn start_outer(cell: &Cell<'_>, [mode, outer, inner, tasks]: [&str; 4]) -> Driver {
    let driver = cell.start(&["nest", mode, outer, inner, tasks]).await;
    driver.expect("held").await;
    driver
}

/// Waits until the driver has released its locks, and returns whether it had entered the inner one.
async fn finish(driver: &Driver) -> bool {
    let event = driver.expect("").await;
    assert!(event == "entered" || event == "deadlock", "`{event}` came");
    driver.expect("released").await;
    event == "entered"
}

/// A writer queues between the outer and the inner request.
async fn nest_around_a_writer(cell: &Cell<'_>, mode: &str) {
    cell.open_gate();
    let driver = start_outer(cell, [mode, cell.name, cell.name, "1"]).await;
    let writer = cell.start(&["hold", cell.name, LONG, LONG]).await;
    cell.observer.await_waiters(cell.name, &[cell.name]).await;
    driver.send_step("inner");
    finish(&driver).await;
    writer.expect("held").await;
}

pub(crate) async fn an_exclusive_lock_is_nested_in_itself(cell: &Cell<'_>) {
    nest_around_a_writer(cell, "exclusive").await;
}

pub(crate) async fn a_shared_lock_is_nested_in_itself(cell: &Cell<'_>) {
    nest_around_a_writer(cell, "shared").await;
}

/// Each of two holders has one of the two permits.
pub(crate) async fn two_holders_nest_a_semaphore(cell: &Cell<'_>) {
    cell.open_gate();
    let step = ["permits", cell.name, cell.name, "1"];
    let drivers = [start_outer(cell, step).await, start_outer(cell, step).await];
    for driver in &drivers {
        driver.send_step("inner");
    }
    tokio::join!(finish(&drivers[0]), finish(&drivers[1]));
}

pub(crate) async fn two_holders_wait_for_each_other(cell: &Cell<'_>) {
    cell.open_gate();
    let [a, b] = ["a", "b"].map(|suffix| format!("{}-{suffix}", cell.name));
    let first = start_outer(cell, ["exclusive", &a, &b, "1"]).await;
    let second = start_outer(cell, ["exclusive", &b, &a, "1"]).await;
    first.send_step("inner");
    cell.observer.await_waiters(&b, &[cell.name]).await;
    second.send_step("inner");
    assert_eq!(tokio::join!(finish(&first), finish(&second)), (true, false));
}

/// Tasks under one outer lock must not count as one owner of the inner lock.
pub(crate) async fn parallel_tasks_take_turns(cell: &Cell<'_>) {
    let inner = format!("{}-inner", cell.name);
    let driver = start_outer(cell, ["exclusive", cell.name, &inner, "2"]).await;
    driver.send_step("inner");
    driver.expect("entered").await;
    cell.observer.await_waiters(&inner, &[cell.name]).await;
    driver.expect_silence();
    cell.open_gate();
    assert!(finish(&driver).await, "the second task was refused");
}
