//! Checks the [rule for late writes](dsync_core::cache::stream::late) on the history of clients that
//! give up at any moment, while nodes are frozen, cut off and killed.
//!
//! A copy that is already on its way when its client leaves runs as it was sent. No client can tell
//! that from a late write, so only the model checker can check L2 and L3 at any moment.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::{Resp, frame};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

/// How long a fault lasts. A node that is paused for over 2 s drops the commands of that time.
const PAUSE: Duration = Duration::from_millis(1_400);

/// What one client has sent. Its requests are numbered.
#[derive(Debug, Default)]
struct History {
    acknowledged: Vec<u32>,
    pipelines: Vec<u32>,
    /// The keys whose delete has succeeded, or was abandoned.
    deleted: Vec<String>,
    abandoned: usize,
}

/// Sends commands. Returns the last reply, or `None` if the client gives up first.
async fn attempt(address: &str, lines: &[String], patience: Duration) -> Option<String> {
    let mut client = Resp::open(address).await;
    client.send(&lines.iter().flat_map(|it| frame(it.split(' '))).collect::<Vec<_>>()).await;
    let last_reply = async {
        for _ in 1..lines.len() {
            client.reply().await;
        }
        client.reply().await
    };
    timeout(patience, last_reply).await.ok()
}

fn transaction(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    ["MULTI".to_owned()].into_iter().chain(lines).chain(["EXEC".to_owned()]).collect()
}

async fn work(c: u64, addresses: &[String], stop: &AtomicBool) -> History {
    let (mut random, mut history) = (StdRng::seed_from_u64(c), History::default());
    for n in (1..u32::MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let address = &addresses[random.random_range(0..2)];
        let patience = Duration::from_micros(1 << random.random_range(6..21));
        let send = async |lines: Vec<String>| attempt(address, &lines, patience).await;
        let (set_a, set_b) = (format!("SET a{c} {n}"), format!("SET b{c} {n}"));
        let reply = match random.random_range(0..4) {
            0 => {
                let reply = send(transaction([
                    set_a,
                    format!("RPUSH log{c} {n}"),
                    format!("EXPIRE log{c} 3600"),
                    set_b,
                ]))
                .await;
                history
                    .acknowledged
                    .extend(reply.iter().filter(|it| it.starts_with("*4")).map(|_| n));
                reply
            }
            1 => {
                history.pipelines.push(n);
                let log = |step| format!("RPUSH steps{c}:{n} {step}");
                // All clients write the key in the middle, so a late write of it is often skipped.
                send(vec![
                    "SELECT 1".to_owned(),
                    log(0),
                    "INCR contended".to_owned(),
                    log(1),
                    log(2),
                ])
                .await
            }
            2 => {
                let too_much = (0..3).map(|part| format!("SETRANGE large{part} 400000 x"));
                send(transaction([set_a].into_iter().chain(too_much))).await
            }
            _ => {
                // The answer shows that the node has a majority, without which it may drop the delete.
                let session = format!("session{c}:{n}");
                let set = [format!("SET {session} 1")];
                if attempt(address, &set, PAUSE / 4).await.is_none_or(|it| it != "+OK") {
                    continue;
                }
                let reply = send(vec![format!("DEL {session}")]).await;
                history
                    .deleted
                    .extend(reply.as_deref().is_none_or(|it| it == ":1").then_some(session));
                reply
            }
        };
        history.abandoned += usize::from(reply.is_none());
        let read = transaction([format!("MGET a{c} b{c}"), format!("LINDEX log{c} -1")]);
        if let Some(reply) = attempt(address, &read, PAUSE / 20).await {
            let values = numbers(&reply);
            let is_whole = values.is_empty() || values == [values[0]; 3];
            assert!(
                is_whole || reply.starts_with('-'),
                "L1, L5: a transaction ran in part: {reply}"
            );
        }
        sleep(Duration::from_millis(60)).await;
    }
    history
}

/// The clients' nodes stay alive, because only then is a late delete certain to run.
async fn inject_faults(nodes: &mut Nodes) {
    let names: Vec<_> = nodes.cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let pause = || sleep(PAUSE);
    nodes.make_leader(2).await;
    nodes.cluster.node(2).kill();
    pause().await;
    nodes.cluster.spawn_all().await;
    nodes.cluster.faults.isolate(&names[0], &[&names[1], &names[2]]);
    pause().await;
    nodes.cluster.faults.heal();
    for frozen in [1, 2] {
        pause().await;
        nodes.cluster.nodes[frozen].signal(Signal::STOP);
        pause().await;
        nodes.cluster.nodes[frozen].signal(Signal::CONT);
    }
}

fn numbers(reply: &str) -> Vec<u32> {
    reply.split(' ').filter_map(|word| word.parse().ok()).collect()
}

async fn check(c: u64, history: &History, client: &mut Resp) {
    let read = transaction([format!("MGET a{c} b{c}"), format!("LRANGE log{c} 0 -1")]);
    let all = numbers(&client.pipeline(&read).await[3]);
    let (values, log) = all.split_at(2);
    assert_eq!(values, [log[log.len() - 1]; 2], "L1, L5: a transaction ran in part");
    assert!(history.acknowledged.iter().all(|n| log.contains(n)), "{log:?}, {history:?}");
    assert_eq!(BTreeSet::from_iter(log).len(), log.len(), "a transaction ran twice: {log:?}");
    client.expect(&[("SELECT 1", "+OK")]).await;
    for n in &history.pipelines {
        let steps = numbers(&client.ask(&format!("LRANGE steps{c}:{n} 0 -1")).await);
        assert!([0, 1, 2].starts_with(&steps), "L1: pipeline {n} ran the steps {steps:?}");
    }
    client.expect(&[("SELECT 0", "+OK")]).await;
}

#[tokio::test]
async fn clients_that_give_up_at_any_moment_leave_no_command_half_done() {
    let mut nodes = Nodes::start(true, "CACHE_MEMORY_BYTES=1MiB\n").await;
    let addresses: Vec<_> = nodes.cluster.nodes.iter().map(|node| node.listen.clone()).collect();
    let stop = AtomicBool::new(false);
    let faults = async {
        sleep(Duration::from_secs(2)).await;
        inject_faults(&mut nodes).await;
        stop.store(true, Ordering::Relaxed);
    };
    let (histories, ()) =
        tokio::join!(join_all((0..12).map(|c| work(c, &addresses, &stop))), faults);
    nodes.wait_until_serving(3).await;
    assert!(histories.iter().map(|it| it.abandoned).sum::<usize>() > 50, "{histories:?}");

    let deleted = histories.iter().flat_map(|it| it.deleted.iter().map(String::as_str));
    let exists: Vec<_> = ["EXISTS"].into_iter().chain(deleted).collect();
    let mut client = Resp::open(&addresses[0]).await;
    let are_gone = async || (client.call(&exists).await == ":0").then_some(());
    nodes.cluster.wait_until("L4: the abandoned deletes", are_gone).await;
    for (c, history) in (0..).zip(&histories) {
        check(c, history, &mut client).await;
    }
}
