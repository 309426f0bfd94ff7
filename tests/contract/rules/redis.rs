//! The rules for a client of the Redis protocol, whose locks are keys in the cache.

use rustix::process::Signal;

use super::failover::{BEYOND_THE_LEASE, LEASE, for_each_node, options_with_first_node};
use super::requests::PROMPTLY;
use super::{LONG, sleep_secs, start_holder};
use crate::cell::{Cell, Options};
use crate::driver::Driver;
use crate::observer::{percent_encode, poll_until};
use crate::scenario::Fault;

/// Options for a client that uses only the first node and does not retry, with a timeout longer
/// than the time for which a node tries a command.
const ONCE: Options = Options { timeout: Some(25), first: 0, alone: true, secret: None };

/// Number of keys that a driver writes concurrently.
const KEYS: usize = 12;

async fn start_command_driver(cell: &Cell<'_>, options: Options) -> Driver {
    cell.start_with(&["commands"], options).await
}

/// Sends a command that must succeed, and returns its reply.
async fn run_command(driver: &Driver, command: &str) -> String {
    driver.send_step(command);
    driver.expect("got").await
}

/// Sets `KEYS` keys concurrently, and returns each key with its reply.
async fn set_many(driver: &Driver, prefix: &str) -> Vec<(String, String)> {
    let replies = run_command(driver, &format!("burst {KEYS} SET {prefix}-# new")).await;
    let keys = (0..KEYS).map(|number| format!("{prefix}-{number}"));
    keys.zip(replies.split(' ').map(str::to_owned)).collect()
}

/// Asserts that the driver still holds `lock` with `token`, releases it, and asserts that its key
/// is gone.
async fn check_and_release(cell: &Cell<'_>, driver: &Driver, lock: &str, token: &str) {
    assert_eq!(cell.observer.value(lock).await.as_deref(), Some(token), "the token of {lock}");
    driver.send_step("release");
    driver.expect("released").await;
    assert_eq!(cell.observer.value(lock).await, None, "the token of {lock} after its release");
}

/// The node forwards writes but gets no replies, so their outcome is unknown. Later it notices that
/// it is isolated, and closes the connections of writes, which have no effect.
pub(crate) async fn changes_are_in_doubt(cell: &Cell<'_>) {
    let driver = start_command_driver(cell, ONCE).await;
    // These first writes open the client's connections, and the connections from its node to the
    // leader.
    let mut replies = set_many(&driver, "before").await;
    cell.at_barrier(async |world| world.inject_fault()).await;
    replies.extend(set_many(&driver, "early").await);
    replies.extend(set_many(&driver, "late").await);
    cell.at_barrier(async |world| {
        world.heal();
        world.start_nodes().await;
    })
    .await;
    let (mut refused, mut done_unheard) = (0, 0);
    for (key, reply) in replies {
        let is_set = cell.observer.value(&key).await.is_some();
        match (reply.as_str(), is_set) {
            ("True", true) => {}
            ("failed:none" | "failed:unknown", false) => refused += 1,
            ("failed:unknown", true) => done_unheard += 1,
            _ => panic!("the reply for {key} was {reply}; is it set? {is_set}"),
        }
    }
    assert!(refused > 0 && done_unheard > 0, "{refused} refused, {done_unheard} done unheard");
}

pub(crate) async fn the_cache_is_full(cell: &Cell<'_>) {
    cell.observer.post("cache/set-policy", "", "policy=refuse").await;
    let driver = start_command_driver(cell, ONCE).await;
    // The cache has room for only two values of this size.
    let large = "*400000";
    assert_eq!(run_command(&driver, &format!("MSET a {large} b {large}")).await, "True");
    for refused in [format!("SET c {large}"), format!("MSET c {large} d {large}")] {
        driver.send_step(&refused);
        driver.expect("failed none OutOfMemoryError").await;
    }
    driver.send_step(&format!("MSET first small c {large}"));
    driver.expect("failed").await;
    refuse_transaction(&driver, &format!("multi SET second small ; SET c {large}")).await;
    assert_eq!(run_command(&driver, "MGET second a").await, "small nil");
    assert_eq!(cell.observer.value("b").await.map(|value| value.len()), Some(400_000));
}

/// Sends writes that do not fit, and then the same writes together with a delete that makes room.
async fn refuse_transaction(driver: &Driver, writes: &str) {
    let with_delete = format!("{writes} ; DEL a");
    // A transaction is refused as a whole, and it may use the room that it frees.
    driver.send_step(writes);
    driver.expect("failed none OutOfMemoryError").await;
    assert_eq!(run_command(driver, "MGET first second c d").await, "nil nil nil nil");
    assert_eq!(run_command(driver, &with_delete).await, "True True 1");
}

pub(crate) async fn all_nodes_refuse(cell: &Cell<'_>) {
    let driver =
        start_command_driver(cell, Options { timeout: Some(600), ..Options::default() }).await;
    cell.at_barrier(async |world| world.kill_nodes()).await;
    driver.send_step("SET key value");
    driver.expect_within("failed", PROMPTLY).await;
}

pub(crate) async fn the_caller_sets_the_time_limit(cell: &Cell<'_>) {
    let limit = |seconds| Options { timeout: Some(seconds), ..Options::default() };
    let hasty = start_command_driver(cell, limit(2)).await;
    let patient = start_command_driver(cell, limit(90)).await;
    cell.observer.set("key", "value").await;
    cell.at_barrier(async |world| world.signal_nodes(Signal::STOP)).await;
    hasty.send_step("GET key");
    patient.send_step("GET key");
    // Wait longer than every client's default timeout.
    tokio::join!(hasty.expect_within("failed", PROMPTLY), sleep_secs(17));
    cell.at_barrier(async |world| world.signal_nodes(Signal::CONT)).await;
    patient.expect("got value").await;
}

pub(crate) async fn a_node_fails(cell: &Cell<'_>) {
    let name = |what, at| format!("{what}-{at}");
    let holders = for_each_node(async |at| {
        let driver = cell
            .start_with(&["hold", &name("hold", at), LEASE, "0"], options_with_first_node(at))
            .await;
        let token = driver.expect("held").await;
        (driver, token)
    });
    let holders = holders.await;
    let waiters = for_each_node(async |at| {
        cell.observer.set(&name("wait", at), "observer").await;
        cell.start_with(&["hold", &name("wait", at), LONG, LONG], options_with_first_node(at)).await
    });
    let waiters = waiters.await;
    let callers = for_each_node(async |at| {
        let driver = start_command_driver(cell, options_with_first_node(at)).await;
        // Read the keys first, so that a node that kept these results would be caught below.
        run_command(&driver, &format!("burst {KEYS} GET {}-#", name("call", (at + 1) % 3))).await;
        driver
    });
    let callers = callers.await;

    cell.at_barrier(async |world| world.inject_fault()).await;
    let calling = for_each_node(async |at| {
        for (key, reply) in set_many(&callers[at], &name("call", at)).await {
            assert_eq!(reply, "True", "the reply for {key}");
        }
    });
    tokio::join!(calling, sleep_secs(BEYOND_THE_LEASE));
    for_each_node(async |at| {
        let read = format!("burst {KEYS} GET {}-#", name("call", (at + 1) % 3));
        assert_eq!(run_command(&callers[at], &read).await, ["new"; KEYS].join(" "));
        let (holder, held) = &holders[at];
        let waiter = &waiters[at];
        holder.expect_silence();
        check_and_release(cell, holder, &name("hold", at), held).await;
        waiter.expect_silence();
        cell.observer.delete(&name("wait", at)).await;
        check_and_release(cell, waiter, &name("wait", at), &waiter.expect("held").await).await;
    })
    .await;
    // The driver retries failed commands. A node that stops gracefully must leave no write with an
    // unknown outcome at the other nodes.
    if matches!(cell.scenario.fault, Some((_, Fault::Stopped))) {
        assert_eq!(cell.stderr_lines_containing(&["outcome unknown"]), Vec::<String>::new());
    }
}

/// Between two renewals, the connection is idle for longer than the proxy's idle timeout.
pub(crate) async fn a_lock_outlasts_cuts(cell: &Cell<'_>) {
    let (driver, token) = start_holder(cell, "48").await;
    sleep_secs(50).await;
    check_and_release(cell, &driver, cell.name, &token).await;
}

pub(crate) async fn keys_have_odd_names(cell: &Cell<'_>) {
    let driver = start_command_driver(cell, ONCE).await;
    let texts = ["/../a b//c/.", "?d=#e&%2F+%zz;", "'\"\\$(é☃)[1]{2}*"];
    let long = [0xFF; 300];
    // Each key but the first two could be mistaken for another key, or for a part of the protocol.
    let bytes: [&[u8]; 8] =
        [&long, b"\xFF\0", b"\xFE\0", b"x", b"~0:x", b"~0=eA", b"x\r\n", b"$1\r\nx"];
    let keys: Vec<String> =
        texts.map(str::as_bytes).iter().chain(&bytes).map(percent_encode).collect();
    for (number, key) in keys.iter().enumerate() {
        assert_eq!(run_command(&driver, &format!("SET {key} {number} NX")).await, "True", "{key}");
    }
    let numbers: Vec<String> = (0..keys.len()).map(|number| number.to_string()).collect();
    assert_eq!(run_command(&driver, &format!("MGET {}", keys.join(" "))).await, numbers.join(" "));
    // The keys that `KEYS` returns can be passed to other commands.
    let listed = run_command(&driver, "KEYS %2A").await;
    for (text, number) in texts.iter().zip(&numbers) {
        assert_eq!(cell.observer.value(text).await.as_ref(), Some(number), "{text} by HTTP");
    }
    assert_eq!(run_command(&driver, &format!("DEL {listed}")).await, keys.len().to_string());
    // An error that quotes such bytes is still a single reply.
    driver.send_step(&format!(
        "NOSUCH {} {}",
        percent_encode("\r\n+OK\r\n"),
        percent_encode(b"\xFF\0")
    ));
    driver.expect("failed").await;
    assert_eq!(run_command(&driver, "DBSIZE").await, "0");
    for lock in texts {
        let holder = cell.start(&["hold", lock, LONG, "0"]).await;
        check_and_release(cell, &holder, lock, &holder.expect("held").await).await;
    }
}

/// The node of the first holder may still have a copy of its token.
pub(crate) async fn a_release_comes_late(cell: &Cell<'_>) {
    let (late, _) = start_holder(cell, LONG).await;
    late.send_step("check");
    late.expect("valid").await;
    cell.observer.delete(cell.name).await;
    let next = cell.start_with(&["hold", cell.name, LONG, "0"], options_with_first_node(1)).await;
    let token = next.expect("held").await;
    for step in ["renew", "release"] {
        late.send_step(step);
        late.expect("lost").await;
    }
    check_and_release(cell, &next, cell.name, &token).await;
}

/// The holder learns of the loss from a renewal, which must not recreate the lock.
pub(crate) async fn a_lock_is_taken_away(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, "9").await;
    cell.observer.delete(cell.name).await;
    driver.expect("lost").await;
    assert_eq!(cell.observer.value(cell.name).await, None);
}

pub(crate) async fn a_holder_is_paused(cell: &Cell<'_>) {
    let (driver, _) = start_holder(cell, "9").await;
    driver.send_step("check");
    driver.expect("valid").await;
    driver.signal(Signal::STOP);
    poll_until("the lease to end", async || cell.observer.value(cell.name).await, Option::is_none)
        .await;
    driver.send_step("check");
    driver.signal(Signal::CONT);
    // Expect one event from the check, and one from the renewal.
    driver.expect("lost").await;
    driver.expect("lost").await;
}

/// The holder's node has the token in its replica, and does not learn of the next holder.
pub(crate) async fn the_node_of_a_holder_is_cut_off(cell: &Cell<'_>) {
    let driver = cell.start_with(&["hold", cell.name, LONG, "0"], ONCE).await;
    driver.expect("held").await;
    driver.send_step("check");
    driver.expect("valid").await;
    cell.at_barrier(async |world| world.inject_fault()).await;
    cell.observer.set(cell.name, "next").await;
    driver.send_step("check");
    driver.expect("failed unknown ConnectionError").await;
}
