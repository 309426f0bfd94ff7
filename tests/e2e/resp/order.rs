//! Writes run in order, once and atomically, while nodes are killed.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;
use dsync_harness::released::data::Opened;
use dsync_harness::released::releases;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{sleep, timeout};

use super::connect;

const WRITERS: u64 = 6;
/// The clients' timeout, which is much shorter than an election.
const TIMEOUT: Duration = Duration::from_millis(300);

/// What a writer has sent. Each of its writes appends its own number to a key.
#[derive(Default)]
struct Sent {
    /// The number of the first write on each connection.
    connections: Vec<usize>,
    acknowledged: Vec<usize>,
}

/// Returns a pipeline whose writes have the numbers `first` to `first + 2`.
fn numbered_pipeline(writer: u64, first: usize) -> Vec<String> {
    let append = |key, offset| format!("APPEND {key}{writer} {},", first + offset);
    let transaction = [
        "MULTI".to_owned(),
        append("log", 1),
        append("left", 1),
        append("right", 1),
        "EXEC".to_owned(),
    ];
    [vec![append("log", 0)], transaction.into(), vec![append("log", 2)]].concat()
}

async fn run_writer(addresses: &[String], writer: u64, seed: u64, is_over: &Cell<bool>) -> Sent {
    let mut random = StdRng::seed_from_u64(seed + writer);
    let mut sent = Sent::default();
    let mut next = 0;
    while !is_over.get() {
        let Some(mut client) = Resp::try_open(&addresses[random.random_range(0..3)]).await else {
            continue;
        };
        sent.connections.push(next);
        let mut is_healthy = true;
        while is_healthy && !is_over.get() {
            let replies = timeout(TIMEOUT, client.pipeline(&numbered_pipeline(writer, next))).await;
            let replies = replies.unwrap_or_default();
            let is_done = |at: usize| {
                replies.get(at).is_some_and(|it| it.starts_with([':', '*']) && !it.contains('-'))
            };
            let done = [0, 5, 6].map(is_done);
            sent.acknowledged.extend((0..3).filter(|at| done[*at]).map(|at| next + at));
            (is_healthy, next) = (done == [true; 3], next + 3);
            sleep(Duration::from_millis(random.random_range(0..20))).await;
        }
    }
    sent
}

/// Reads the two keys of a transaction again and again, and returns how often that succeeded.
async fn run_reader(addresses: &[String], is_over: &Cell<bool>) -> usize {
    let mut reads = 0;
    for (address, writer) in addresses.iter().cycle().zip((0..WRITERS).cycle()) {
        if is_over.get() {
            break;
        }
        let Some(mut client) = Resp::try_open(address).await else { continue };
        let reply = timeout(TIMEOUT, client.ask(&format!("MGET left{writer} right{writer}"))).await;
        if let ["*2", _, left, _, right] =
            reply.unwrap_or_default().split(' ').collect::<Vec<_>>()[..]
        {
            assert_eq!(left, right, "half of a transaction");
            reads += 1;
        }
        sleep(Duration::from_millis(5)).await;
    }
    reads
}

async fn check_writer_history(client: &mut Resp, writer: u64, sent: &Sent) {
    let reply = client.ask(&format!("MGET log{writer} left{writer} right{writer}")).await;
    let numbers = |text: &str| text.split(',').filter_map(|it| it.parse().ok()).collect();
    let values: Vec<Vec<usize>> = reply.split(' ').skip(2).step_by(2).map(numbers).collect();
    let log = &values[0];
    let unique = values[0].iter().collect::<BTreeSet<_>>();
    assert_eq!(log.len(), unique.len(), "writer {writer}: a write was repeated");
    let lost = sent.acknowledged.iter().find(|number| !unique.contains(number));
    assert_eq!(lost, None, "writer {writer}: an acknowledged write was lost");
    let transactions: Vec<usize> = log.iter().copied().filter(|number| number % 3 == 1).collect();
    assert!(
        values[1] == transactions && values[2] == transactions,
        "writer {writer}: half of a transaction"
    );
    let ends = sent.connections.iter().skip(1).copied().chain([usize::MAX]);
    for (first, end) in sent.connections.iter().copied().zip(ends) {
        let of_connection = log.iter().filter(|number| (first..end).contains(number));
        assert!(
            of_connection.is_sorted(),
            "writer {writer}: the connection from {first} on is out of order"
        );
    }
    assert!(sent.acknowledged.len() > 30, "writer {writer} made no progress");
}

#[tokio::test]
async fn no_write_is_lost_repeated_reordered_or_half_applied_while_nodes_are_killed() {
    let seed = std::env::var("DSYNC_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut nodes = Nodes::start(false, "").await;
    let addresses: Vec<String> =
        nodes.cluster.nodes.iter().map(|node| node.listen.clone()).collect();
    for writer in 0..WRITERS {
        let create = format!("MSET log{writer} , left{writer} , right{writer} ,");
        assert_eq!(connect(&nodes, 0).await.ask(&create).await, "+OK");
    }
    let mut random = StdRng::seed_from_u64(seed);
    let is_over = Cell::new(false);
    let kill = async {
        for round in 0..4 {
            sleep(Duration::from_millis(random.random_range(200..800))).await;
            let leader = nodes.cluster.wait_for_leader().await.at;
            let victim =
                if round % 2 == 0 { leader } else { (leader + random.random_range(1..3)) % 3 };
            nodes.cluster.node(victim).kill();
            sleep(Duration::from_millis(random.random_range(0..1_500))).await;
            nodes.cluster.spawn_all().await;
            nodes.wait_until_serving(3).await;
        }
        is_over.set(true);
    };
    let writers =
        join_all((0..WRITERS).map(|writer| run_writer(&addresses, writer, seed << 8, &is_over)));
    let (sent, reads, ()) = tokio::join!(writers, run_reader(&addresses, &is_over), kill);
    assert!(reads > 30, "{reads} reads");
    let mut client = connect(&nodes, 0).await;
    for (writer, sent) in (0..).zip(&sent) {
        check_writer_history(&mut client, writer, sent).await;
    }
}

#[tokio::test]
async fn an_mget_never_sees_half_of_an_mset_from_a_node_without_the_cache_role() {
    let nodes = Nodes::start(false, "").await;
    let other = nodes.start_lock_node().await;
    let mut writer = Resp::open(&other.nodes[0].listen).await;
    let mut reader = connect(&nodes, 1).await;
    let keys: Vec<String> = (0..50).map(|n| format!("k{n}")).collect();
    let mset = |value: usize| format!("MSET {} {value}", keys.join(&format!(" {value} ")));
    other
        .wait_until("a way to the cache", async || {
            (writer.ask(&mset(0)).await == "+OK").then_some(())
        })
        .await;
    let writing = async {
        for value in 1..=100 {
            assert_eq!(writer.ask(&mset(value)).await, "+OK");
        }
    };
    let reading = async {
        loop {
            let reply = reader.ask(&format!("MGET {}", keys.join(" "))).await;
            let values: BTreeSet<&str> = reply.split(' ').skip(2).step_by(2).collect();
            assert_eq!(values.len(), 1, "{reply}");
            if values.contains("100") {
                break;
            }
        }
    };
    tokio::join!(writing, reading);
}

#[tokio::test]
async fn a_log_that_ends_with_the_directory_accepts_writes_after_startup() {
    let release = releases().into_iter().find(|folder| folder.ends_with("f438843")).unwrap();
    let nodes = Opened::start(&release, Role::Cache, false).await;
    let address = &nodes.cluster.nodes[0].listen;
    let is_open = async || (Resp::open(address).await.ask("PING").await == "+PONG").then_some(());
    nodes.cluster.wait_until("the store to open", is_open).await;
    assert_eq!(Resp::open(address).await.ask("INCR counter0").await, ":1");
}
