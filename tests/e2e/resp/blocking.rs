//! Blocking pops.

use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::{Resp, frame};
use futures::future::join_all;
use rustix::process::Signal;
use tokio::time::sleep;

use super::connect;

async fn wait_for_blocked_clients(nodes: &Nodes, node: usize, count: usize) {
    let mut client = connect(nodes, node).await;
    let line = format!("blocked_clients:{count}\\r");
    let is_reached = async || client.ask("INFO clients").await.contains(&line).then_some(());
    nodes.cluster.wait_until("the number of blocked clients", is_reached).await;
}

/// Sends a command, and waits until it is the `count`th that is blocked at the node.
async fn block(nodes: &Nodes, node: usize, command: &str, count: usize) -> Resp {
    let mut client = connect(nodes, node).await;
    assert!(client.send(&frame(command.split(' '))).await);
    wait_for_blocked_clients(nodes, node, count).await;
    client
}

async fn last_log_index(nodes: &Nodes) -> u64 {
    nodes.cluster.raft().await.iter().flatten().map(|it| it.last_log_index).max().unwrap_or(0)
}

#[tokio::test]
async fn every_blocking_command_is_woken_by_a_write_at_another_node() {
    let nodes = Nodes::start(false, "").await;
    let mut writer = connect(&nodes, 0).await;
    writer.expect(&[("RPUSH renamed x", ":1")]).await;
    for (command, write, reply) in [
        ("BLPOP none a 0", "RPUSH a x y", "*2 $1 a $1 x"),
        ("BRPOP b 0", "RPUSH b x y", "*2 $1 b $1 y"),
        ("BLMOVE c to LEFT RIGHT 0", "RPUSH c x y", "$1 x"),
        ("BRPOPLPUSH d to 0", "RPUSH d x y", "$1 y"),
        ("BLMPOP 0 2 none e RIGHT COUNT 5", "RPUSH e x y", "*2 $1 e *2 $1 y $1 x"),
        ("BZPOPMIN f 0", "ZADD f 1 x 2 y", "*3 $1 f $1 x $1 1"),
        ("BZPOPMAX g 0", "ZADD g 1 x 2 y", "*3 $1 g $1 y $1 2"),
        ("BZMPOP 0 1 h MIN", "ZADD h 1 x 2 y", "*2 $1 h *1 *2 $1 x $1 1"),
        ("BLPOP i 0", "RENAME renamed i", "*2 $1 i $1 x"),
    ] {
        let mut client = block(&nodes, 1, command, 1).await;
        writer.ask(write).await;
        assert_eq!(client.reply().await, reply, "{command}");
    }
    writer.expect(&[("LRANGE to 0 -1", "*2 $1 y $1 x")]).await;
}

#[tokio::test]
async fn waiters_are_served_in_order_and_a_push_wakes_only_as_many_as_it_serves() {
    let nodes = Nodes::start(false, "").await;
    let mut clients = Vec::new();
    for count in 1..=20 {
        clients.push(block(&nodes, 1, "BLPOP q 0", count).await);
    }
    drop(clients.remove(0));
    wait_for_blocked_clients(&nodes, 1, 19).await;
    let mut writer = connect(&nodes, 0).await;
    writer.expect(&[("SET q text", "+OK"), ("DEL q", ":1")]).await;
    writer.expect(&[("RPUSH q 0 1 2 3 4 5 6 7", ":8")]).await;
    for (number, client) in clients.iter_mut().take(8).enumerate() {
        assert_eq!(client.reply().await, format!("*2 $1 q $1 {number}"));
    }
    wait_for_blocked_clients(&nodes, 1, 11).await;
    writer.expect(&[("RPUSH q 8", ":1")]).await;
    assert_eq!(clients[8].reply().await, "*2 $1 q $1 8");
}

#[tokio::test]
async fn polls_of_an_empty_key_time_out_without_log_entries() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 1).await;
    client.expect(&[("SET text x", "+OK")]).await;
    let before = last_log_index(&nodes).await;
    for _ in 0..20 {
        client.expect(&[("BRPOP a b 0.01", "*-1"), ("BLMOVE a b LEFT LEFT 0.01", "*-1")]).await;
    }
    let entries = last_log_index(&nodes).await - before;
    assert!(entries < 10, "{entries} for 40 polls");
    assert!(client.ask("BLPOP a text 0").await.starts_with("-WRONGTYPE"));
    client.expect(&[("BLPOP a -1", "-ERR timeout is negative")]).await;
    assert_eq!(client.pipeline(&["MULTI", "BLPOP a 0", "EXEC"]).await[2], "*1 *-1");
}

#[tokio::test]
async fn a_pipeline_is_answered_up_to_the_pop_and_continues_after_it() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 1).await;
    let commands = ["SET k 1", "BLPOP q 0", "INCR k"].map(|line| frame(line.split(' ')));
    assert!(client.send(&commands.concat()).await);
    assert_eq!(client.reply().await, "+OK");
    connect(&nodes, 2).await.expect(&[("GET k", "$1 1"), ("RPUSH q x", ":1")]).await;
    assert_eq!([client.reply().await, client.reply().await], ["*2 $1 q $1 x", ":2"]);
}

#[tokio::test]
async fn an_element_is_pushed_back_if_the_client_leaves_during_the_pop() {
    let nodes = Nodes::start(false, "CACHE_LEASE_MS=2000\n").await;
    nodes.make_leader(0).await;
    let mut other = connect(&nodes, 0).await;
    other.expect(&[("RPUSH q a b", ":2"), ("RPUSH last x", ":1"), ("EXPIRE last 999", ":1")]).await;
    nodes.wait_for_read_leases(1_000).await;
    // The pop is executed, but its reply waits until the lease of the paused node has ended.
    nodes.cluster.nodes[2].signal(Signal::STOP);
    let client = block(&nodes, 0, "BLPOP q 0", 1).await;
    let takes_last = block(&nodes, 0, "BLPOP none last 0", 2).await;
    sleep(Duration::from_millis(100)).await;
    drop((client, takes_last));
    other.expect(&[("SET after_the_pop x", "+OK")]).await;
    let is_back = async || (other.ask("LRANGE q 0 -1").await == "*2 $1 a $1 b").then_some(());
    nodes.cluster.wait_until("the element to be pushed back", is_back).await;
    let exists = async || (other.ask("EXISTS last").await == ":1").then_some(());
    nodes.cluster.wait_until("the last element to be pushed back", exists).await;
    assert_ne!(other.ask("TTL last").await, ":-1");
}

#[tokio::test]
async fn the_elements_that_a_dead_or_frozen_node_has_popped_come_back() {
    for signal in [Signal::KILL, Signal::STOP] {
        let nodes = Nodes::start(false, "CACHE_LEASE_MS=2000\n").await;
        nodes.make_leader(0).await;
        let mut other = connect(&nodes, 0).await;
        other.expect(&[("RPUSH q job", ":1"), ("ZADD z 1 job", ":1")]).await;
        nodes.wait_for_read_leases(1_000).await;
        // The pops are executed, but their replies wait until the lease of the paused node has ended.
        nodes.cluster.nodes[2].signal(Signal::STOP);
        let workers =
            [block(&nodes, 1, "BRPOP q 0", 1).await, block(&nodes, 1, "BZPOPMIN z 0", 2).await];
        sleep(Duration::from_millis(200)).await;
        nodes.cluster.nodes[1].signal(signal);
        nodes.cluster.nodes[2].signal(Signal::CONT);
        drop(workers);
        let ask = async |line| connect(&nodes, 0).await.ask(line).await;
        nodes
            .cluster
            .wait_until("a write", async || (ask("SET k x").await == "+OK").then_some(()))
            .await;
        let are_back = async || (ask("EXISTS q z").await == ":2").then_some(());
        nodes.cluster.wait_until("the elements to come back", are_back).await;
    }
}

#[tokio::test]
async fn a_delivered_element_does_not_come_back_whatever_its_client_does_next() {
    let nodes = Nodes::start(false, "").await;
    let mut workers = join_all([0, 1, 2, 1].map(|node| connect(&nodes, node))).await;
    workers[0].expect(&[("RPUSH q a a a a", ":4")]).await;
    for worker in &mut workers {
        worker.expect(&[("BLPOP q 0", "*2 $1 q $1 a")]).await;
    }
    drop(workers.pop());
    workers[0].expect(&[("SET k x", "+OK")]).await;
    workers[1].expect(&[("BLPOP q 8", "*-1")]).await;
}

#[tokio::test]
async fn workers_get_every_job_once_although_the_leader_is_killed() {
    const JOBS: usize = 300;
    let mut nodes = Nodes::start(false, "").await;
    nodes.make_leader(0).await;
    let mut idle = block(&nodes, 1, "BLPOP idle 0", 1).await;
    let workers = join_all([1, 2, 1, 2].map(|node| connect(&nodes, node))).await;
    let mut producer = connect(&nodes, 1).await;
    let jobs: Vec<_> = (0..JOBS).map(|job| job.to_string()).collect();
    producer.ask(&format!("RPUSH q {} end end end end", jobs.join(" "))).await;
    let (progress, mut watcher) = tokio::sync::watch::channel(Vec::<usize>::new());
    let work = async |mut worker: Resp| loop {
        let reply = worker.ask("BLPOP q 0").await;
        match reply.strip_prefix("*2 $1 q ").and_then(|job| job.split_once(' ')) {
            Some((_, "end")) => break,
            Some((_, job)) => progress.send_modify(|done| done.push(job.parse().unwrap())),
            None => panic!("{reply}"),
        }
    };
    let kill = async {
        drop(watcher.wait_for(|done| done.len() >= JOBS / 3).await);
        nodes.cluster.node(0).kill();
    };
    tokio::join!(join_all(workers.into_iter().map(&work)), kill);
    let mut done = progress.borrow().clone();
    done.sort_unstable();
    assert_eq!(done, (0..JOBS).collect::<Vec<_>>());
    producer.expect(&[("RPUSH idle x", ":1")]).await;
    assert_eq!(idle.reply().await, "*2 $4 idle $1 x");
}

#[tokio::test]
async fn a_node_that_stops_lets_a_worker_record_the_job_that_it_has_popped() {
    let mut nodes = Nodes::start(false, "").await;
    nodes.make_leader(2).await;
    let mut idle = block(&nodes, 0, "BLPOP other 0", 1).await;
    let mut worker = connect(&nodes, 0).await;
    worker.expect(&[("RPUSH q job", ":1"), ("BLPOP q 0", "*2 $1 q $3 job")]).await;
    nodes.cluster.nodes[0].signal(Signal::TERM);
    assert_eq!(idle.reply().await, "", "the stop has begun");
    sleep(Duration::from_millis(100)).await;
    worker.expect(&[("HSET unacked job 1", ":1")]).await;
    assert_eq!(nodes.cluster.node(0).exit_code(Duration::from_secs(60)).await, 0);
}

#[tokio::test]
async fn a_node_without_the_cache_role_names_the_cache_nodes() {
    let nodes = Nodes::start(false, "").await;
    let lock = nodes.start_lock_node().await;
    let mut client = Resp::open(&lock.nodes[0].listen).await;
    let finds_cache = async || (client.ask("SET k x").await == "+OK").then_some(());
    lock.wait_until("the node to find the cache", finds_cache).await;
    let reply = client.ask("BLPOP q 0").await;
    assert!(reply.starts_with("-REFUSED 'blpop' needs a node with the cache role"), "{reply}");
    assert!(reply.contains(&nodes.cluster.nodes[0].listen), "{reply}");
}

#[tokio::test]
async fn a_blocked_subscriber_gets_its_messages() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 1).await;
    client.ask("HELLO 3").await;
    client.expect(&[("SUBSCRIBE c", ">3 $9 subscribe $1 c :1")]).await;
    assert!(client.send(&frame(["BLPOP", "q", "0"])).await);
    wait_for_blocked_clients(&nodes, 1, 1).await;
    connect(&nodes, 0).await.expect(&[("PUBLISH c x", ":0")]).await;
    assert_eq!(client.reply().await, ">3 $7 message $1 c $1 x");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_node_that_stops_or_is_cut_off_sends_its_waiters_away() {
        let mut nodes = Nodes::start(false, "").await;
        nodes.make_leader(0).await;
        let mut stopped = block(&nodes, 0, "BLPOP q 0", 1).await;
        let mut cut_off = block(&nodes, 1, "BLPOP q 0", 1).await;
        nodes.cluster.nodes[0].signal(Signal::TERM);
        assert_eq!(stopped.reply().await, "");
        assert_eq!(nodes.cluster.node(0).exit_code(Duration::from_secs(60)).await, 0);
        nodes.cluster.node(2).kill();
        assert_eq!(cut_off.reply().await, "");
    }
}
