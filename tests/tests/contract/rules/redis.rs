//! The rules for a client of the Redis protocol, whose locks are keys in the cache.

use rustix::process::Signal;

use super::failover::{BEYOND_THE_LEASE, LEASE, each, from};
use super::requests::PROMPTLY;
use super::{LONG, holder, pass};
use crate::cell::{Cell, Options};
use crate::driver::Driver;
use crate::observer::{encoded, until};
use crate::scenario::Fault;

/// At the first node alone, without repetitions, and for longer than a node tries a command.
const ONCE: Options = Options { timeout: Some(25), first: 0, alone: true };

/// So many keys that each node is the home of some.
const KEYS: usize = 12;

async fn caller(cell: &Cell<'_>, options: Options) -> Driver {
    cell.start_with(&["commands"], options).await
}

/// The reply to a command that must have one.
async fn reply(driver: &Driver, command: &str) -> String {
    driver.tell(command);
    driver.expect("got").await
}

/// Sets many keys at once, and gives each with its reply.
async fn set_many(driver: &Driver, prefix: &str) -> Vec<(String, String)> {
    let replies = reply(driver, &format!("burst {KEYS} SET {prefix}-# new")).await;
    let keys = (0..KEYS).map(|number| format!("{prefix}-{number}"));
    keys.zip(replies.split(' ').map(str::to_owned)).collect()
}

/// The driver still holds the lock with that token, and its release leaves nothing behind.
async fn releases(cell: &Cell<'_>, driver: &Driver, lock: &str, token: &str) {
    assert_eq!(cell.observer.value(lock).await.as_deref(), Some(token), "the token of {lock}");
    driver.tell("release");
    driver.expect("released").await;
    assert_eq!(cell.observer.value(lock).await, None, "the token of {lock} after its release");
}

/// The node passes changes on and hears no more of them; later it knows that it can do nothing.
pub(crate) async fn changes_are_in_doubt(cell: &Cell<'_>) {
    let driver = caller(cell, ONCE).await;
    // Opens the client's connections, and those of its node to the homes.
    let mut replies = set_many(&driver, "before").await;
    cell.together(async |world| world.strike()).await;
    replies.extend(set_many(&driver, "early").await);
    replies.extend(set_many(&driver, "late").await);
    cell.together(async |world| {
        world.heal();
        world.start_nodes().await;
    })
    .await;
    let (mut refused, mut done_unheard) = (0, 0);
    for (key, reply) in replies {
        let is_set = cell.observer.value(&key).await.is_some();
        match (reply.as_str(), is_set) {
            ("True", true) | ("failed:unknown", false) => {}
            ("failed:none", false) => refused += 1,
            ("failed:unknown", true) => done_unheard += 1,
            _ => panic!("the reply for {key} was {reply}; is it set? {is_set}"),
        }
    }
    assert!(refused > 0 && done_unheard > 0, "{refused} refused, {done_unheard} done unheard");
}

pub(crate) async fn the_cache_is_full(cell: &Cell<'_>) {
    cell.observer.post("cache/set-policy", "", "policy=refuse").await;
    let driver = caller(cell, ONCE).await;
    // Two values of that size fit.
    let large = "*400000";
    assert_eq!(reply(&driver, &format!("MSET a {large} b {large}")).await, "True");
    for refused in [format!("SET c {large}"), format!("MSET c {large} d {large}")] {
        driver.tell(&refused);
        driver.expect("failed none OutOfMemoryError").await;
    }
    driver.tell(&format!("MSET first small c {large}"));
    driver.expect("failed").await;
    // A transaction is refused as a whole, and it may use the room that it frees.
    let writes = format!("multi SET second small ; SET c {large}");
    driver.tell(&writes);
    driver.expect("failed none OutOfMemoryError").await;
    assert_eq!(reply(&driver, "MGET first second c d").await, "nil nil nil nil");
    assert_eq!(reply(&driver, &format!("{writes} ; DEL a")).await, "True True 1");
    assert_eq!(reply(&driver, "MGET second a").await, "small nil");
    assert_eq!(cell.observer.value("b").await.map(|value| value.len()), Some(400_000));
}

pub(crate) async fn all_nodes_refuse(cell: &Cell<'_>) {
    let driver = caller(cell, Options { timeout: Some(600), ..Options::default() }).await;
    cell.together(async |world| world.kill_nodes()).await;
    driver.tell("SET key value");
    driver.expect_within("failed", PROMPTLY).await;
}

pub(crate) async fn the_caller_sets_the_time_limit(cell: &Cell<'_>) {
    let limit = |seconds| Options { timeout: Some(seconds), ..Options::default() };
    let hasty = caller(cell, limit(2)).await;
    let patient = caller(cell, limit(90)).await;
    cell.observer.set("key", "value").await;
    cell.together(async |world| world.signal_nodes(Signal::STOP)).await;
    hasty.tell("GET key");
    patient.tell("GET key");
    // Longer than every default.
    tokio::join!(hasty.expect_within("failed", PROMPTLY), pass(17));
    cell.together(async |world| world.signal_nodes(Signal::CONT)).await;
    patient.expect("got value").await;
}

pub(crate) async fn a_node_fails(cell: &Cell<'_>) {
    let name = |what, at| format!("{what}-{at}");
    let holders = each(async |at| {
        let driver = cell.start_with(&["hold", &name("hold", at), LEASE, "0"], from(at)).await;
        let token = driver.expect("held").await;
        (driver, token)
    });
    let holders = holders.await;
    let waiters = each(async |at| {
        cell.observer.set(&name("wait", at), "observer").await;
        cell.start_with(&["hold", &name("wait", at), LONG, LONG], from(at)).await
    });
    let waiters = waiters.await;
    let callers = each(async |at| {
        let driver = caller(cell, from(at)).await;
        // Its node gets copies, which must be revoked.
        reply(&driver, &format!("burst {KEYS} GET {}-#", name("call", (at + 1) % 3))).await;
        driver
    });
    let callers = callers.await;

    cell.together(async |world| world.strike()).await;
    let calling = each(async |at| {
        for (key, reply) in set_many(&callers[at], &name("call", at)).await {
            assert_eq!(reply, "True", "the reply for {key}");
        }
    });
    tokio::join!(calling, pass(BEYOND_THE_LEASE));
    each(async |at| {
        let read = format!("burst {KEYS} GET {}-#", name("call", (at + 1) % 3));
        assert_eq!(reply(&callers[at], &read).await, ["new"; KEYS].join(" "));
        let (holder, held) = &holders[at];
        let waiter = &waiters[at];
        holder.expect_silence();
        releases(cell, holder, &name("hold", at), held).await;
        waiter.expect_silence();
        cell.observer.delete(&name("wait", at)).await;
        releases(cell, waiter, &name("wait", at), &waiter.expect("held").await).await;
    })
    .await;
    // The driver repeats what fails. A node that stops leaves no change in doubt at the others.
    if matches!(cell.scenario.fault, Some((_, Fault::Stopped))) {
        assert_eq!(cell.logged(&["outcome unknown"]), Vec::<String>::new());
    }
}

/// The connection is idle between two renewals for longer than the proxy bears.
pub(crate) async fn a_lock_outlasts_cuts(cell: &Cell<'_>) {
    let (driver, token) = holder(cell, "48").await;
    pass(50).await;
    releases(cell, &driver, cell.name, &token).await;
}

pub(crate) async fn keys_have_odd_names(cell: &Cell<'_>) {
    let driver = caller(cell, ONCE).await;
    let texts = ["/../a b//c/.", "?d=#e&%2F+%zz;", "'\"\\$(é☃)[1]{2}*"];
    let long = [0xFF; 300];
    // Each but the first two could be taken for another one, or for a part of the protocol.
    let bytes: [&[u8]; 8] =
        [&long, b"\xFF\0", b"\xFE\0", b"x", b"~0:x", b"~0=eA", b"x\r\n", b"$1\r\nx"];
    let keys: Vec<String> = texts.map(str::as_bytes).iter().chain(&bytes).map(encoded).collect();
    for (number, key) in keys.iter().enumerate() {
        assert_eq!(reply(&driver, &format!("SET {key} {number} NX")).await, "True", "{key}");
    }
    let numbers: Vec<String> = (0..keys.len()).map(|number| number.to_string()).collect();
    assert_eq!(reply(&driver, &format!("MGET {}", keys.join(" "))).await, numbers.join(" "));
    // What is listed can be named again.
    let listed = reply(&driver, "KEYS %2A").await;
    for (text, number) in texts.iter().zip(&numbers) {
        assert_eq!(cell.observer.value(text).await.as_ref(), Some(number), "{text} by HTTP");
    }
    assert_eq!(reply(&driver, &format!("DEL {listed}")).await, keys.len().to_string());
    // An error that quotes them is still one reply.
    driver.tell(&format!("NOSUCH {} {}", encoded("\r\n+OK\r\n"), encoded(b"\xFF\0")));
    driver.expect("failed").await;
    assert_eq!(reply(&driver, "DBSIZE").await, "0");
    for lock in texts {
        let holder = cell.start(&["hold", lock, LONG, "0"]).await;
        releases(cell, &holder, lock, &holder.expect("held").await).await;
    }
}

/// The node of the first holder may still have a copy of its token.
pub(crate) async fn a_release_comes_late(cell: &Cell<'_>) {
    let (late, _) = holder(cell, LONG).await;
    late.tell("check");
    late.expect("valid").await;
    cell.observer.delete(cell.name).await;
    let next = cell.start_with(&["hold", cell.name, LONG, "0"], from(1)).await;
    let token = next.expect("held").await;
    for step in ["renew", "release"] {
        late.tell(step);
        late.expect("lost").await;
    }
    releases(cell, &next, cell.name, &token).await;
}

/// It learns that from a renewal, which does not bring the lock back.
pub(crate) async fn a_lock_is_taken_away(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, "9").await;
    cell.observer.delete(cell.name).await;
    driver.expect("lost").await;
    assert_eq!(cell.observer.value(cell.name).await, None);
}

pub(crate) async fn a_holder_is_paused(cell: &Cell<'_>) {
    let (driver, _) = holder(cell, "9").await;
    driver.tell("check");
    driver.expect("valid").await;
    driver.signal(Signal::STOP);
    until("the lease to end", async || cell.observer.value(cell.name).await, Option::is_none).await;
    driver.tell("check");
    driver.signal(Signal::CONT);
    // One from the check, and one from the renewal.
    driver.expect("lost").await;
    driver.expect("lost").await;
}

/// Its node has a copy of the token, and does not hear of the next holder.
pub(crate) async fn the_node_of_a_holder_is_cut_off(cell: &Cell<'_>) {
    let driver = cell.start_with(&["hold", cell.name, LONG, "0"], ONCE).await;
    driver.expect("held").await;
    driver.tell("check");
    driver.expect("valid").await;
    cell.together(async |world| world.strike()).await;
    cell.observer.set(cell.name, "next").await;
    driver.tell("check");
    driver.expect("failed none MasterDownError").await;
}
