//! Deletes, writes and flushes from a client that times out after a second and ignores errors, as
//! cache adapters do.

use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::{Resp, frame};
use futures::future::join_all;
use rustix::process::Signal;
use tokio::time::timeout;

use super::connect;

const SECOND: Duration = Duration::from_secs(1);

async fn fill_keys(nodes: &Nodes, prefix: &str, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|n| format!("{prefix}{n}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "7"]);
    assert_eq!(connect(nodes, 0).await.call(["MSET"].into_iter().chain(pairs)).await, "+OK");
    keys
}

async fn send_and_forget(nodes: &Nodes, commands: &[String]) {
    drop(timeout(SECOND, connect(nodes, 0).await.pipeline(commands)).await);
}

/// Repeats a command on the second node until it returns `reply`.
async fn wait_for_reply(nodes: &Nodes, command: &str, reply: &str) {
    let is_so = async || {
        let got = connect(nodes, 1).await.ask(command).await;
        println!("{command:.12}: {got}");
        (got == reply).then_some(())
    };
    nodes.cluster.wait_until(command, is_so).await;
}

/// Deletes each key in one of several ways while the third node is failing. Some keys are then set
/// again or given a TTL.
async fn delete_in_all_ways(nodes: &Nodes, keys: &[String]) {
    let delete = async |(way, key): (usize, &String)| {
        let del = format!("DEL {key}");
        let stalls = (0..20).map(|n| format!("SET stalls{n}{key} x"));
        match way % 6 {
            0 => send_and_forget(nodes, &stalls.chain([del]).collect::<Vec<_>>()).await,
            1 => {
                let last = [del, "EXEC".into()];
                let all = ["MULTI".to_owned()].into_iter().chain(stalls).chain(last);
                send_and_forget(nodes, &all.collect::<Vec<_>>()).await;
            }
            2 => drop(timeout(SECOND, nodes.client(0).delete(key)).await),
            3 => {
                send_and_forget(nodes, &[del]).await;
                connect(nodes, 1).await.ask(&format!("EXPIRE {key} 600")).await;
            }
            4 => {
                let set = [format!("SET {key} earlier")];
                drop(timeout(SECOND / 2, send_and_forget(nodes, &set)).await);
                send_and_forget(nodes, &[del]).await;
            }
            _ => send_and_forget(nodes, &[del]).await,
        }
        if way % 6 == 5 {
            wait_for_reply(nodes, &format!("SET {key} new"), "+OK").await;
        }
    };
    join_all(keys.iter().enumerate().map(delete)).await;
}

#[tokio::test]
async fn no_old_value_stays_after_a_write_has_timed_out() {
    let mut nodes = Nodes::start(false, "").await;
    nodes.cluster.dsctl(&["raft", "transfer", &nodes.cluster.nodes[2].name]).await;
    let keys = fill_keys(&nodes, "k", 30).await;
    let locks: Vec<_> = (0..15).map(|n| format!("locks{n}")).collect();
    let adds: Vec<_> = locks.iter().map(|key| format!("SET {key} 7 NX EX 600")).collect();
    assert_eq!(connect(&nodes, 1).await.pipeline(&adds).await, ["+OK"; 15]);
    nodes.cluster.node(2).kill();
    let sets = keys.iter().map(|key| [format!("SET {key} new")]);
    let commands: Vec<_> = sets.chain(locks.iter().map(|key| [format!("DEL {key}")])).collect();
    join_all(commands.iter().map(|command| send_and_forget(&nodes, command))).await;
    wait_for_reply(
        &nodes,
        &format!("MGET {}", keys.join(" ")),
        &format!("*30{}", " $3 new".repeat(30)),
    )
    .await;
    wait_for_reply(&nodes, &format!("EXISTS {}", locks.join(" ")), ":0").await;
}

/// A client times out while saving a session, and a concurrent request extends the session's TTL.
#[tokio::test]
async fn a_timed_out_save_survives_a_concurrent_expire() {
    let mut nodes = Nodes::start(false, "").await;
    nodes.make_leader(2).await;
    let keys = fill_keys(&nodes, "session", 36).await;
    let read = format!("MGET {}", keys.join(" "));
    nodes.cluster.node(2).kill();
    let save_and_renew = async |key| {
        let save = [format!("SET {key} new EX 600")];
        let renew = format!("EXPIRE {key} 900");
        tokio::join!(
            timeout(SECOND / 2, send_and_forget(&nodes, &save)),
            wait_for_reply(&nodes, &renew, ":1")
        )
        .0
    };
    join_all(keys.iter().map(save_and_renew)).await;
    wait_for_reply(&nodes, &read, &format!("*36{}", " $3 new".repeat(36))).await;
}

#[tokio::test]
async fn timed_out_conditional_writes_and_pipelines_apply_values_and_ttls() {
    let mut nodes = Nodes::start(false, "").await;
    nodes.make_leader(2).await;
    let keys = fill_keys(&nodes, "k", 18).await;
    let many = fill_keys(&nodes, "many", 400).await;
    nodes.cluster.node(2).kill();
    let write = |(at, key): (usize, &String)| match at % 3 {
        0 => vec![format!("SET {key} new XX")],
        1 => vec![format!("GETSET {key} new")],
        _ => vec![format!("SET {key} first"), format!("SET {key} new")],
    };
    let mset = format!("MSET {} new", many.join(" new "));
    let expiries = many.iter().map(|key| format!("EXPIRE {key} 600"));
    let mut pipelines: Vec<_> = keys.iter().enumerate().map(write).collect();
    pipelines.push([mset].into_iter().chain(expiries).collect());
    join_all(
        pipelines.iter().map(|commands| timeout(SECOND / 2, send_and_forget(&nodes, commands))),
    )
    .await;
    wait_for_reply(
        &nodes,
        &format!("MGET {}", keys.join(" ")),
        &format!("*18{}", " $3 new".repeat(18)),
    )
    .await;
    let ttls: Vec<String> = many.iter().map(|key| format!("TTL {key}")).collect();
    let none_is_endless = async || {
        let replies = connect(&nodes, 1).await.pipeline(&ttls).await;
        replies.iter().all(|ttl| ttl.starts_with(':') && ttl != ":-1").then_some(())
    };
    nodes.cluster.wait_until("a time to live for every value", none_is_endless).await;
}

#[tokio::test]
async fn a_session_survives_two_saves_that_time_out() {
    let mut nodes = Nodes::start(false, "").await;
    nodes.make_leader(2).await;
    let keys = fill_keys(&nodes, "session", 10).await;
    nodes.cluster.node(2).kill();
    // Without a majority, both saves are certain to time out.
    nodes.cluster.nodes[1].signal(Signal::STOP);
    let save_twice = async |key| {
        for value in ["first", "second"] {
            drop(
                timeout(SECOND / 5, send_and_forget(&nodes, &[format!("SET {key} {value}")])).await,
            );
        }
    };
    join_all(keys.iter().map(save_twice)).await;
    tokio::time::sleep(SECOND / 2).await;
    nodes.cluster.nodes[1].signal(Signal::CONT);
    let wanted = format!("*10{}", " $6 second".repeat(10));
    wait_for_reply(&nodes, &format!("MGET {}", keys.join(" ")), &wanted).await;
}

#[tokio::test]
async fn an_abandoned_write_spares_a_later_write_at_the_same_node() {
    let mut nodes = Nodes::start(false, "").await;
    nodes.cluster.dsctl(&["raft", "transfer", &nodes.cluster.nodes[2].name]).await;
    let keys = fill_keys(&nodes, "k", 30).await;
    nodes.cluster.node(2).kill();
    let write_twice = async |key| {
        drop(timeout(SECOND / 3, send_and_forget(&nodes, &[format!("SET {key} first")])).await);
        while connect(&nodes, 0).await.ask(&format!("SET {key} later")).await != "+OK" {}
    };
    join_all(keys.iter().map(write_twice)).await;
    // Give the node time to finish the abandoned writes.
    tokio::time::sleep(SECOND).await;
    let wanted = format!("*30{}", " $5 later".repeat(30));
    wait_for_reply(&nodes, &format!("MGET {}", keys.join(" ")), &wanted).await;
}

/// Pauses both other nodes while `work` runs, so that no write at the first node can finish.
async fn without_majority(nodes: &Nodes, work: impl Future) {
    let others = &nodes.cluster.nodes[1..];
    for node in others {
        node.signal(Signal::STOP);
    }
    work.await;
    // The node gives up a command only some time after its client has closed the connection.
    tokio::time::sleep(SECOND).await;
    for node in others {
        node.signal(Signal::CONT);
    }
}

#[tokio::test]
async fn an_abandoned_delete_removes_an_earlier_write_that_was_still_in_flight() {
    let nodes = Nodes::start(false, "").await;
    let keys = fill_keys(&nodes, "k", 12).await;
    let set_then_delete = async |key| {
        for command in [format!("SET {key} late"), format!("DEL {key}")] {
            drop(timeout(SECOND / 5, send_and_forget(&nodes, &[command])).await);
        }
    };
    without_majority(&nodes, join_all(keys.iter().map(set_then_delete))).await;
    wait_for_reply(&nodes, &format!("EXISTS {}", keys.join(" ")), ":0").await;
}

#[tokio::test]
async fn an_abandoned_transaction_runs_whole_and_an_abandoned_pop_takes_nothing() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    client.pipeline(&["MSET a 100 b 100 token 1", "HSET order state new", "RPUSH jobs 1"]).await;
    let pipelines: [&[&str]; 5] = [
        &["RPOP jobs", "SET worked 1"],
        &["GETDEL token"],
        &["SET lock me NX EX 600"],
        &["MULTI", "SET a 90", "SET b 110", "PUBLISH news 1", "EXEC"],
        &["MULTI", "HSET order state paid", "RPUSH archive order", "EXPIRE order 600", "EXEC"],
    ];
    let abandon = async {
        // The first batch stays unanswered, so the node sends no copy of the others in time.
        send_and_forget(&nodes, &["SET stalls x".to_owned()]).await;
        let give_up =
            async |lines| drop(timeout(SECOND, connect(&nodes, 0).await.pipeline(lines)).await);
        join_all(pipelines.map(give_up)).await;
    };
    without_majority(&nodes, abandon).await;
    // The node sends its writes in order.
    while connect(&nodes, 0).await.ask("SET last x").await != "+OK" {}
    client.expect(&[("MGET a b", "*2 $2 90 $3 110"), ("HGET order state", "$4 paid")]).await;
    client.expect(&[("EXISTS archive jobs token", ":3"), ("EXISTS lock worked", ":0")]).await;
    client.expect(&[("PERSIST order", ":1")]).await;
}

/// Checks that the delete at the end of an abandoned pipeline takes effect, although the node had
/// not parsed it when the client left.
async fn check_delete_behind_stalled_write(has_rival: bool) {
    let nodes = Nodes::start(false, "").await;
    fill_keys(&nodes, "k", 2).await;
    let set = "SET k0 x".to_owned();
    let mut rival = connect(&nodes, 0).await;
    let mut commands: Vec<String> = if has_rival {
        (0..100).flat_map(|_| [set.clone(), "ECHO x".to_owned()]).collect()
    } else {
        vec![set, format!("ECHO {}", "x".repeat(200_000))]
    };
    commands.push("DEL k1 k1".to_owned());
    let abandon = async {
        if has_rival {
            assert!(rival.send(&frame(["SET", "k0", "rival"])).await);
        }
        send_and_forget(&nodes, &commands).await;
    };
    without_majority(&nodes, abandon).await;
    wait_for_reply(&nodes, "GET k1", "$-1").await;
}

#[tokio::test]
async fn the_end_of_an_abandoned_pipeline_runs_although_its_start_is_stalled() {
    check_delete_behind_stalled_write(false).await;
}

#[tokio::test]
async fn the_end_of_an_abandoned_pipeline_runs_behind_the_write_of_another_client() {
    check_delete_behind_stalled_write(true).await;
}

#[tokio::test]
async fn an_abandoned_pipeline_does_not_wait_for_reply_memory() {
    let nodes = Nodes::start(false, "WRITE_STALL_MS=60000\n").await;
    let keys = fill_keys(&nodes, "k", 21).await;
    let value = "x".repeat(500_000);
    for key in &keys[1..] {
        assert_eq!(connect(&nodes, 0).await.ask(&format!("SET {key} {value}")).await, "+OK");
    }
    let read = format!("MGET {}", keys[1..].join(" "));
    let mut slow = join_all((0..9).map(|_| connect(&nodes, 0))).await;
    for client in &mut slow {
        client.send(&frame(read.split(' '))).await;
    }
    nodes.cluster.nodes[0]
        .wait_until_logged("the memory budget for client replies is exhausted")
        .await;
    let read = format!("MGET {}", keys[1..11].join(" "));
    // If the transaction timed out waiting for memory, its remaining commands would not run.
    send_and_forget(&nodes, &["MULTI", read.as_str(), "SET k0 8", "EXEC"].map(str::to_owned)).await;
    wait_for_reply(&nodes, "GET k0", "$1 8").await;
}

async fn check_abandoned_delete_of_lock(is_passed_on: bool) {
    let mut nodes = Nodes::start(false, "CACHE_LEASE_MS=4000\n").await;
    nodes.make_leader(0).await;
    let other = nodes.start_lock_node().await;
    let [stalls, lock, value] = <[String; 3]>::try_from(fill_keys(&nodes, "k", 3).await).unwrap();
    let take = [format!("DEL {lock}"), format!("SET {lock} mine NX EX 600")];
    assert_eq!(connect(&nodes, 1).await.pipeline(&take).await, [":1", "+OK"]);
    let address = if is_passed_on { &other } else { &nodes.cluster }.nodes[0].listen.clone();
    let between = if is_passed_on { "ECHO x" } else { "FLUSHDB" };
    let read = format!("GET {value}");
    let serves = async || (Resp::open(&address).await.ask(&read).await == "$1 7").then_some(());
    other.wait_until("a way to the cache", serves).await;
    // Writes wait for the dead node's lease, which outlasts the client's timeout.
    nodes.wait_for_read_leases(2_000).await;
    nodes.cluster.node(2).kill();
    let set = format!("SET {stalls} x");
    let del = format!("DEL {lock} {value}");
    let commands = [set.as_str(), "SELECT 1", between, "SELECT 0", del.as_str()];
    drop(timeout(SECOND, Resp::open(&address).await.pipeline(&commands)).await);
    wait_for_reply(&nodes, &read, "$-1").await;
    wait_for_reply(&nodes, &format!("GET {lock}"), "$-1").await;
}

/// Waits until the store holds exactly `keys` keys. Unlike `DBSIZE`, this count includes keys that
/// are still being removed.
async fn wait_for_key_count(nodes: &Nodes, keys: u64) {
    let has = async || nodes.at(1).usage().await.ok().filter(|usage| usage.size.keys == keys);
    nodes.cluster.wait_until("the end of the flush", has).await;
}

#[tokio::test]
async fn a_flush_completes_after_its_client_or_node_is_gone() {
    let mut nodes = Nodes::start(false, "").await;
    fill_keys(&nodes, "k", 5_000).await;
    connect(&nodes, 0).await.send(&frame(["FLUSHDB"])).await;
    wait_for_key_count(&nodes, 0).await;

    fill_keys(&nodes, "k", 5_000).await;
    fill_keys(&nodes, "z", 6).await;
    let mut other = connect(&nodes, 1).await;
    other
        .expect(&[("GET z0", "$1 7"), ("SELECT 1", "+OK"), ("SET k 1", "+OK"), ("SELECT 0", "+OK")])
        .await;
    connect(&nodes, 0).await.expect(&[("FLUSHDB ASYNC", "+OK")]).await;
    let commands = ["GET z0", "INCR z1", "SET z2 new", "EXPIRE z3 600", "DEL z4", "KEYS z5"];
    assert_eq!(other.pipeline(&commands).await, ["$-1", ":1", "+OK", ":0", ":0", "*0"]);
    nodes.cluster.node(0).kill();
    wait_for_key_count(&nodes, 3).await;
    wait_for_reply(&nodes, "MGET z1 z2", "*2 $1 1 $3 new").await;
    assert_eq!(nodes.at(1).get("~1:k").await.unwrap().as_deref(), Some("1"));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn abandoned_deletes_complete_and_spare_later_writes() {
        let mut nodes = Nodes::start(true, "").await;
        let names: Vec<String> = nodes.cluster.nodes.iter().map(|node| node.name.clone()).collect();
        for fault in ["kill", "pause", "cut"] {
            let keys = fill_keys(&nodes, fault, 60).await;
            if fault == "kill" {
                nodes.make_leader(2).await;
            }
            match fault {
                "kill" => nodes.cluster.node(2).kill(),
                "pause" => nodes.cluster.nodes[2].signal(Signal::STOP),
                _ => nodes.cluster.faults.isolate(&names[2], &[&names[0], &names[1]]),
            }
            let ends = async {
                tokio::time::sleep(4 * SECOND).await;
                nodes.cluster.faults.heal();
                if fault == "pause" {
                    nodes.cluster.nodes[2].signal(Signal::CONT);
                }
            };
            tokio::join!(delete_in_all_ways(&nodes, &keys), ends);
            nodes.cluster.spawn_all().await;
            nodes.wait_until_serving(3).await;
            let wanted = format!("*60{}", " $-1 $-1 $-1 $-1 $-1 $3 new".repeat(10));
            wait_for_reply(&nodes, &format!("MGET {}", keys.join(" ")), &wanted).await;
        }
    }

    #[tokio::test]
    async fn expire_commands_that_time_out_in_an_outage_still_take_effect() {
        let nodes = Nodes::start(false, "").await;
        nodes.make_leader(2).await;
        let keys = fill_keys(&nodes, "k", 600).await;
        let (mut first, mut second) = (connect(&nodes, 0).await, connect(&nodes, 0).await);
        let others = &nodes.cluster.nodes[1..];
        for node in others {
            node.signal(Signal::STOP);
        }
        // The first batch stays unanswered, so the pipeline behind it is not sent before its timeout.
        drop(timeout(SECOND / 5, first.ask("SET other x")).await);
        let expiries: Vec<String> = keys.iter().map(|key| format!("EXPIRE {key} 600")).collect();
        let replies = second.pipeline(&expiries).await;
        for node in others {
            node.signal(Signal::CONT);
        }
        assert_eq!(replies[0], "", "the node has no leader, so it closes the connection");
        for key in [&keys[0], &keys[599]] {
            wait_for_reply(&nodes, &format!("PERSIST {key}"), ":1").await;
        }
    }

    #[tokio::test]
    async fn an_abandoned_delete_completes_when_forwarded_by_another_node() {
        check_abandoned_delete_of_lock(true).await;
    }

    #[tokio::test]
    async fn an_abandoned_delete_completes_when_queued_behind_a_flush() {
        check_abandoned_delete_of_lock(false).await;
    }
}
