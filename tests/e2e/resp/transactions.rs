//! A transaction on any keys takes effect as a whole or not at all, and `WATCH` sees every change.

use std::cell::Cell;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::{Resp, frame};

use super::connect;

const VALUE_BYTES: usize = 400_000;

/// Begins a transaction that sets this many large values between two increments.
async fn queue_large_transaction(client: &mut Resp, values: usize, letter: &str) {
    client.expect(&[("MULTI", "+OK"), ("INCR first", "+QUEUED")]).await;
    for number in 0..values {
        let set = ["SET", &format!("large{number}"), &letter.repeat(VALUE_BYTES)];
        assert_eq!(client.call(set).await, "+QUEUED");
    }
    client.expect(&[("INCR last", "+QUEUED")]).await;
}

fn exec_reply(values: usize, round: usize) -> String {
    format!("*{} :{round}{} :{round}", values + 2, " +OK".repeat(values))
}

/// Asserts that this many large transactions have taken effect, the last one with this letter.
async fn assert_applied(client: &mut Resp, values: usize, round: usize, letter: &str) {
    assert_eq!(client.ask("MGET first last").await, format!("*2 $1 {round} $1 {round}"));
    for number in 0..values {
        let end = client.ask(&format!("GETRANGE large{number} {} -1", VALUE_BYTES - 1)).await;
        assert_eq!(end, format!("$1 {letter}"), "value {number} in round {round}");
    }
}

/// Commits large transactions while another client checks that it never sees a part of one.
async fn commit_under_observation(
    writer: &mut Resp,
    reader: &mut Resp,
    values: usize,
    rounds: std::ops::Range<usize>,
) {
    let is_done = Cell::new(false);
    let writing = async {
        for round in rounds.clone() {
            queue_large_transaction(writer, values, &round.to_string()).await;
            assert_eq!(writer.ask("EXEC").await, exec_reply(values, round));
        }
        is_done.set(true);
    };
    let reading = async {
        while !is_done.get() {
            let reply = reader.ask("MGET first last").await;
            let words: Vec<_> = reply.strip_prefix("*2 ").unwrap().split(' ').collect();
            let (first, last) = words.split_at(words.len() / 2);
            assert_eq!(first, last, "a read saw a part of a transaction");
        }
    };
    tokio::join!(writing, reading);
    let last = rounds.end - 1;
    assert_applied(reader, values, last, &last.to_string()).await;
}

#[tokio::test]
async fn no_read_sees_a_part_of_a_transaction_of_800_kb() {
    let nodes = Nodes::start(false, "").await;
    let (mut writer, mut reader) = (connect(&nodes, 0).await, connect(&nodes, 1).await);
    commit_under_observation(&mut writer, &mut reader, 2, 1..10).await;
}

#[tokio::test]
async fn a_transaction_of_several_mib_is_atomic_through_any_node() {
    let nodes = Nodes::start(false, "").await;
    let other = nodes.start_lock_node().await;
    nodes.make_leader(0).await;
    let mut reader = connect(&nodes, 2).await;
    let (follower, without_role) = (&nodes.cluster.nodes[1], &other.nodes[0]);
    for (round, node) in [(1, follower), (2, without_role)] {
        let mut writer = Resp::open(&node.listen).await;
        let is_served = async || writer.ask("EXISTS first").await.starts_with(':').then_some(());
        nodes.cluster.wait_until("the node to find the cache", is_served).await;
        commit_under_observation(&mut writer, &mut reader, 12, round..round + 1).await;
    }
}

#[tokio::test]
async fn a_transaction_of_several_mib_is_atomic_if_the_leader_dies_between_its_entries() {
    const VALUES: usize = 16;
    let mut nodes = Nodes::start(false, "").await;
    nodes.make_leader(0).await;
    let mut client = connect(&nodes, 1).await;
    queue_large_transaction(&mut client, VALUES, "1").await;
    assert_eq!(client.ask("EXEC").await, exec_reply(VALUES, 1));

    queue_large_transaction(&mut client, VALUES, "2").await;
    let logged = async || nodes.cluster.raft().await[2].as_ref().map(|it| it.last_log_index);
    let before = nodes.cluster.wait_until("the status of a follower", logged).await;
    assert!(client.send(&frame(["EXEC"])).await);
    let has_begun = async || logged().await.filter(|index| *index > before);
    nodes.cluster.wait_until("the first entry of the transaction", has_begun).await;
    nodes.cluster.node(0).kill();
    let reply = client.reply().await;

    // The write is ordered after the transaction, whose outcome is therefore settled.
    let is_written = async || (client.ask("SET later 1").await == "+OK").then_some(());
    nodes.cluster.wait_until("a write under the next leader", is_written).await;
    nodes.cluster.node(0).spawn();
    nodes.wait_until_serving(3).await;
    let has_run = client.ask("GET first").await == "$1 2";
    let is_unknown = reply.starts_with("-ERR outcome unknown");
    assert!(is_unknown || (has_run && reply == exec_reply(VALUES, 2)), "{reply}");
    for node in 0..3 {
        let mut reader = connect(&nodes, node).await;
        if has_run {
            assert_applied(&mut reader, VALUES, 2, "2").await;
        } else {
            // A transaction that times out evicts the values that it would have replaced.
            reader.expect(&[("MGET first last", "*2 $1 1 $1 1")]).await;
            for number in 0..VALUES {
                assert_ne!(reader.ask(&format!("GETRANGE large{number} 0 0")).await, "$1 2");
            }
        }
    }
    nodes.cluster.wait_for_convergence().await;
}

#[tokio::test]
async fn watch_notices_every_change_of_its_keys_and_no_other() {
    let nodes = Nodes::start(false, "").await;
    let (mut client, mut rival) = (connect(&nodes, 0).await, connect(&nodes, 1).await);
    let cases = [
        ("missing", "SET missing 1;DEL missing", false),
        ("missing", "SET unrelated 1;DEL unrelated;DEL missing", true),
        ("a b missing", "GET a;SETNX b 2", true),
        ("a b missing", "SET b 1", false),
        ("a b missing", "DEL a", false),
        ("a b missing", "EXPIRE b 600", false),
        ("a b missing", "MULTI;SET missing 1;DEL missing;EXEC", false),
        ("a", "FLUSHDB", false),
    ];
    for (keys, changes, commits) in cases {
        for target in [keys.split(' ').next().unwrap(), "other"] {
            rival.pipeline(&["MSET a 1 b 1", "DEL missing other"]).await;
            assert_eq!(client.ask(&format!("WATCH {keys}")).await, "+OK");
            for change in changes.split(';') {
                assert!(!rival.ask(change).await.starts_with('-'), "{change}");
            }
            let done = client.pipeline(&["MULTI", &format!("SET {target} new"), "EXEC"]).await;
            let case = format!("WATCH {keys}, {changes}, SET {target}");
            assert_eq!(done[2], if commits { "*1 +OK" } else { "*-1" }, "{case}");
            assert_eq!(rival.call(["GET", target]).await == "$3 new", commits, "{case}");
        }
    }
}
