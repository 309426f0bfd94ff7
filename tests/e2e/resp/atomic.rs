//! Operations are atomic from any node.

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::Resp;
use futures::future::join_all;

use super::connect;

const RELEASE: &str = "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end";
const CLIENTS: usize = 6;
const ROUNDS: usize = 8;

fn parse_number(reply: &str) -> usize {
    reply.rsplit(' ').next().unwrap().parse().unwrap_or(0)
}

/// Updates three keys: one in a transaction, one with `WATCH`, and one under a lock.
async fn update_three_keys(client: &mut Resp, me: &str) {
    let done = client.pipeline(&["MULTI", "APPEND log (", "APPEND log )", "EXEC"]).await;
    assert!(done[3].starts_with("*2 :"), "{done:?}");
    loop {
        let next = parse_number(&client.pipeline(&["WATCH watched", "GET watched"]).await[1]) + 1;
        let done = client.pipeline(&["MULTI", &format!("SET watched {next}"), "EXEC"]).await;
        if done[2] != "*-1" {
            assert_eq!(done[2], "*1 +OK");
            break;
        }
    }
    while client.ask(&format!("SET lock {me} NX PX 600000")).await != "+OK" {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let next = parse_number(&client.ask("GET guarded").await) + 1;
    assert_eq!(client.ask(&format!("SET guarded {next}")).await, "+OK");
    assert_eq!(client.call(["EVAL", RELEASE, "1", "lock", "another"]).await, ":0");
    assert_eq!(client.call(["EVAL", RELEASE, "1", "lock", me]).await, ":1");
}

async fn no_change_is_lost(nodes: &Nodes) {
    join_all((0..CLIENTS).map(async |number| {
        let mut client = connect(nodes, number % 3).await;
        for _ in 0..ROUNDS {
            update_three_keys(&mut client, &number.to_string()).await;
        }
    }))
    .await;
    let mut client = connect(nodes, 0).await;
    let all = CLIENTS * ROUNDS;
    assert_eq!(client.ask("GET log").await, format!("${} {}", 2 * all, "()".repeat(all)));
    assert_eq!(parse_number(&client.ask("GET watched").await), all);
    assert_eq!(parse_number(&client.ask("GET guarded").await), all);
}

async fn transaction_writes_become_visible_in_order(nodes: &Nodes) {
    let mut writer = connect(nodes, 0).await;
    let mut reader = connect(nodes, 1).await;
    let writing = async {
        for n in 1..=50 {
            writer.pipeline(&["MULTI", &format!("SET z {n}"), &format!("SET a {n}"), "EXEC"]).await;
        }
    };
    let reading = async {
        let mut second = 0;
        while second < 50 {
            second = parse_number(&reader.ask("GET a").await);
            assert!(parse_number(&reader.ask("GET z").await) >= second);
        }
    };
    tokio::join!(writing, reading);
}

async fn conditions_compare_the_value(client: &mut Resp) {
    client.expect(&[("EXISTS x y", ":0"), ("SET x 1 IFEQ 0", "$-1"), ("SET x 1", "+OK")]).await;
    client
        .expect(&[("SET x 2 IFEQ 1", "+OK"), ("DELEX x IFEQ 1", ":0"), ("DELEX x IFEQ 2", ":1")])
        .await;
}

#[tokio::test]
async fn changes_are_atomic() {
    let nodes = Nodes::start(false, "").await;
    no_change_is_lost(&nodes).await;
    transaction_writes_become_visible_in_order(&nodes).await;
    conditions_compare_the_value(&mut connect(&nodes, 2).await).await;
}

/// The transactions are too large for one log entry, and compete with each other.
#[tokio::test]
async fn an_oversized_transaction_on_one_key_is_atomic() {
    const STEPS: usize = 5_000;
    let nodes = Nodes::start(false, "").await;
    let transaction = [vec!["MULTI"], vec!["INCR sum"; STEPS], vec!["EXEC"]].concat();
    join_all((0..3).map(async |node| {
        let mut client = connect(&nodes, node).await;
        for _ in 0..2 {
            let done = client.pipeline(&transaction).await.pop().unwrap();
            assert!(done.starts_with("*5000 :"), "{done:.80}");
            let sums: Vec<usize> = done.split(" :").skip(1).map(parse_number).collect();
            assert!(sums[0] % STEPS == 1 && sums[STEPS - 1] == sums[0] + STEPS - 1, "{done:.80}");
        }
    }))
    .await;
    let (mut client, mut rival) = (connect(&nodes, 0).await, connect(&nodes, 1).await);
    client.expect(&[("GET sum", "$5 30000"), ("WATCH sum", "+OK")]).await;
    rival.expect(&[("SET sum 0", "+OK")]).await;
    assert_eq!(client.pipeline(&transaction).await.pop().unwrap(), "*-1");
    client.expect(&[("GET sum", "$1 0"), ("WATCH sum", "+OK")]).await;
    assert!(client.pipeline(&transaction).await.pop().unwrap().ends_with(" :5000"));
}

#[tokio::test]
async fn a_command_with_two_large_arguments_is_conditional() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    let [old, new] = ["o", "n"].map(|letter| letter.repeat(500_000));
    assert_eq!(client.call(["SET", "k", &old]).await, "+OK");
    assert_eq!(client.call(["SET", "k", &new, "IFEQ", &new]).await, "$-1");
    assert_eq!(client.call(["SET", "k", &new, "IFEQ", &old]).await, "+OK");
    client.expect(&[("GETRANGE k 0 0", "$1 n")]).await;
}
