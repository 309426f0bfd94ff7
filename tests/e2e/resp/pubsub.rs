//! Pub/sub: delivery across nodes and in the order of writes, and subscribers that miss a message.

use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::machines::wait_until_all_roles_serve;
use dsync_harness::process::resp::{Resp, frame};
use dsync_harness::process::{Access, Cluster, Plan, dsctl};
use tempfile::TempDir;

use super::connect;

/// Returns how the test client shows a RESP2 array of these strings.
fn array(words: &[&str]) -> String {
    let bulks: Vec<_> = words.iter().map(|word| format!("${} {word}", word.len())).collect();
    format!("*{} {}", words.len(), bulks.join(" "))
}

fn message(channel: &str, payload: &str) -> String {
    array(&["message", channel, payload])
}

/// Sends a command for one channel or pattern, and checks the number of subscriptions afterwards.
async fn confirm(client: &mut Resp, command: &str, count: usize) {
    let shown = array(&command.split(' ').collect::<Vec<_>>()).replacen("*2", "*3", 1);
    assert_eq!(client.ask(command).await, format!("{shown} :{count}"));
}

async fn subscriber(nodes: &Nodes, node: usize, command: &str) -> Resp {
    let mut client = connect(nodes, node).await;
    confirm(&mut client, command, 1).await;
    client
}

#[tokio::test]
async fn messages_reach_the_subscribers_of_all_nodes() {
    let nodes = Nodes::start(false, "").await;
    let mut publisher = connect(&nodes, 0).await;
    publisher.expect(&[("PUBLISH news.a early", ":0")]).await;
    let mut near = subscriber(&nodes, 0, "subscribe news.a").await;
    let mut far = subscriber(&nodes, 1, "subscribe news.a").await;
    let mut pattern = subscriber(&nodes, 2, "psubscribe news.[ab]").await;
    let mut shard = subscriber(&nodes, 0, "ssubscribe news.a").await;
    confirm(&mut near, "psubscribe n*", 2).await;
    confirm(&mut near, "ssubscribe other", 1).await;

    // Channels belong to no database, and the count is that of the publisher's node.
    let dialogue = [("SELECT 3", "+OK"), ("SPUBLISH news.a s", ":1"), ("PUBLISH news.a 1", ":2")];
    publisher.expect(&dialogue).await;
    publisher.expect(&[("PUBLISH news.c 2", ":1"), ("PUBLISH news.b 3", ":1")]).await;
    publisher.expect(&[("SPUBLISH news.a t", ":1"), ("DBSIZE", ":0")]).await;
    assert_eq!(near.reply().await, message("news.a", "1"));
    assert_eq!(near.reply().await, array(&["pmessage", "n*", "news.a", "1"]));
    assert_eq!(far.reply().await, message("news.a", "1"));
    for (channel, payload) in [("news.a", "1"), ("news.b", "3")] {
        assert_eq!(pattern.reply().await, array(&["pmessage", "news.[ab]", channel, payload]));
    }
    for payload in ["s", "t"] {
        assert_eq!(shard.reply().await, array(&["smessage", "news.a", payload]));
    }

    publisher
        .expect(&[
            ("PUBSUB NUMSUB news.a none", "*4 $6 news.a :2 $4 none :0"),
            ("PUBSUB SHARDNUMSUB news.a", "*2 $6 news.a :1"),
            ("PUBSUB CHANNELS", "*1 $6 news.a"),
            ("PUBSUB SHARDCHANNELS o*", "*1 $5 other"),
            ("PUBSUB NUMPAT", ":2"),
        ])
        .await;
    assert!(far.ask("GET k").await.starts_with("-ERR Can't execute 'get': only (P|S)SUBSCRIBE"));
    far.expect(&[
        ("PUNSUBSCRIBE", "*3 $12 punsubscribe $-1 :1"),
        ("UNSUBSCRIBE", "*3 $11 unsubscribe $6 news.a :0"),
        ("PUBLISH news.a 4", ":0"),
        ("PUBSUB NUMSUB news.a", "*2 $6 news.a :1"),
    ])
    .await;
    shard.expect(&[("RESET", "+RESET"), ("SPUBLISH news.a u", ":0")]).await;
    drop(near);
    let has_left = async || (publisher.ask("PUBSUB CHANNELS").await == "*0").then_some(());
    nodes.cluster.wait_until("the subscriptions of a closed connection to end", has_left).await;
}

#[tokio::test]
async fn messages_follow_the_writes_of_their_transaction() {
    let nodes = Nodes::start(false, "").await;
    let mut listener = subscriber(&nodes, 1, "subscribe done").await;
    let (mut writer, mut reader) = (connect(&nodes, 0).await, connect(&nodes, 2).await);
    let rounds = 100..200;
    let writing = async {
        for round in rounds.clone() {
            let (set, publish) = (format!("SET k {round}"), format!("PUBLISH done {round}"));
            let replies = writer.pipeline(&["MULTI", &publish, &set, "EXEC"]).await;
            assert_eq!(replies[3], "*2 :0 +OK");
        }
    };
    let reading = async {
        for round in rounds.clone() {
            assert_eq!(listener.reply().await, message("done", &round.to_string()));
            let value = reader.ask("GET k").await;
            assert!(value >= format!("$3 {round}"), "{value} after the message {round}");
        }
    };
    tokio::join!(writing, reading);

    writer.expect(&[("WATCH k", "+OK")]).await;
    reader.expect(&[("DEL k", ":1")]).await;
    assert_eq!(writer.pipeline(&["MULTI", "PUBLISH done never", "EXEC"]).await[2], "*-1");
    writer.expect(&[("PUBLISH done last", ":0")]).await;
    assert_eq!(listener.reply().await, message("done", "last"));
}

#[tokio::test]
async fn a_subscription_gets_exactly_the_messages_after_it() {
    let nodes = Nodes::start(false, "").await;
    for node in 0..3 {
        let mut publisher = connect(&nodes, (node + 1) % 3).await;
        // Another subscription makes the node keep the messages that are not yet stable.
        let mut listener = subscriber(&nodes, node, "subscribe other").await;
        for _ in 0..30 {
            publisher.expect(&[("PUBLISH c before", ":0")]).await;
            confirm(&mut listener, "subscribe c", 2).await;
            publisher.expect(&[("PUBLISH c after", ":0")]).await;
            assert_eq!(listener.reply().await, message("c", "after"));
            confirm(&mut listener, "unsubscribe c", 1).await;
        }
    }
}

#[tokio::test]
async fn a_resp3_subscriber_gets_pushes_between_its_replies() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    assert!(client.ask("HELLO 3").await.starts_with("%7"));
    let dialogue =
        [("SUBSCRIBE c", ">3 $9 subscribe $1 c :1"), ("SET k v", "+OK"), ("PING", "+PONG")];
    client.expect(&dialogue).await;
    let mut both = [client.ask("PUBLISH c hi").await, client.reply().await];
    both.sort();
    assert_eq!(both, [":1", ">3 $7 message $1 c $2 hi"]);

    // After a reconnect, libraries subscribe to all their channels with one command.
    let names = (0..3_000).map(|number| format!("room{number}"));
    client.send(&frame(["SUBSCRIBE".to_owned()].into_iter().chain(names))).await;
    for count in 2..=3_001 {
        assert!(client.reply().await.ends_with(&format!(" :{count}")));
    }
    client.expect(&[("GET k", "$1 v")]).await;
    let long = "c".repeat(4_097);
    assert!(client.call(["SUBSCRIBE", &long]).await.contains("at most 4096 are allowed"));
    assert!(client.call(["PUBLISH", &long, "m"]).await.contains("at most 4096 are allowed"));
    assert!(client.ask("PUBLISH +switch-master m").await.contains("reserved for Sentinel events"));
}

#[tokio::test]
async fn a_restore_disconnects_the_subscribers() {
    let nodes = Nodes::start(false, "").await;
    let backup = nodes.cluster.folder().join("backup").display().to_string();
    nodes.cluster.dsctl(&["raft", "snapshot", "save", &backup]).await.expect(0);
    let mut listeners = Vec::new();
    for node in 0..3 {
        listeners.push(subscriber(&nodes, node, "subscribe c").await);
    }
    nodes.cluster.dsctl(&["raft", "snapshot", "restore", &backup, "--yes"]).await.expect(0);
    for mut listener in listeners {
        assert_eq!(listener.reply().await, "");
    }
}

#[tokio::test]
async fn a_node_without_the_cache_role_publishes_but_sends_subscribers_elsewhere() {
    let nodes = Nodes::start(false, "").await;
    let other = nodes.start_lock_node().await;
    let mut client = Resp::open(&other.nodes[0].listen).await;
    let mut listener = subscriber(&nodes, 0, "subscribe c").await;
    client.expect(&[("PUBLISH c m", ":0")]).await;
    assert_eq!(listener.reply().await, message("c", "m"));
    let refusal = client.ask("SUBSCRIBE c").await;
    assert!(nodes.cluster.nodes.iter().any(|node| refusal.ends_with(&node.listen)), "{refusal}");
    confirm(&mut client, "subscribe +switch-master", 1).await;
    confirm(&mut client, "psubscribe *", 2).await;
}

#[tokio::test]
async fn tokens_limit_channels_and_patterns() {
    let folder = TempDir::new().unwrap();
    let secret = ClusterSecret::new([1; 32]);
    let file = folder.path().join("tokens").display().to_string();
    let create = format!("token create web --role writer --prefix web/ --file {file} -o json");
    let limited = dsctl::run("", &create.split(' ').collect::<Vec<_>>()).await.ok();
    let limited = limited["token"].as_str().unwrap();
    Access::of(std::slice::from_ref(&secret), Right::Admin).enter();
    let lines = format!("CLUSTER_SECRET={}\nTOKENS_FILE={file}", secret.print());
    let plan = Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    wait_until_all_roles_serve(&cluster).await;
    let open = async |token: &str| {
        let mut client = Resp::open(&cluster.nodes[0].listen).await;
        assert_eq!(client.call(["AUTH", token]).await, "+OK");
        client
    };
    let mut reader = open(secret.token(Right::Reader).expose()).await;
    let mut writer = open(secret.token(Right::Writer).expose()).await;
    let mut web = open(limited).await;

    assert!(reader.ask("PUBLISH pay 1").await.starts_with("-NOPERM"));
    confirm(&mut reader, "subscribe pay", 1).await;
    let denied = ["PUBLISH pay 1", "SPUBLISH pay 1", "SUBSCRIBE web/a pay", "PSUBSCRIBE p*"];
    for command in denied.into_iter().chain(["SSUBSCRIBE pay", "PUBSUB NUMSUB pay"]) {
        assert!(web.ask(command).await.starts_with("-NOPERM"), "{command}");
    }
    web.expect(&[("PUBSUB CHANNELS", "*0"), ("PUBLISH web/a 1", ":0")]).await;
    confirm(&mut web, "psubscribe *", 1).await;
    confirm(&mut web, "subscribe +switch-master", 2).await;
    writer.expect(&[("PUBLISH pay 2", ":1"), ("PUBLISH web/a 3", ":1")]).await;
    assert_eq!(reader.reply().await, message("pay", "2"));
    assert_eq!(web.reply().await, array(&["pmessage", "*", "web/a", "3"]));

    assert!(writer.ask("HELLO 3").await.starts_with("%7"));
    writer.expect(&[("SUBSCRIBE pay", ">3 $9 subscribe $3 pay :1")]).await;
    assert_eq!(writer.call(["AUTH", limited]).await, "+OK");
    assert_eq!(writer.reply().await, "", "the new token does not cover the subscription");
}

#[tokio::test]
async fn an_acknowledged_message_arrives_before_a_later_unsubscription() {
    let nodes = Nodes::start(false, "").await;
    let mut publisher = connect(&nodes, 0).await;
    for round in 0..100 {
        let mut listener = subscriber(&nodes, 1 + round % 2, "subscribe c").await;
        publisher.expect(&[("PUBLISH c last", ":0")]).await;
        assert_eq!(listener.ask("UNSUBSCRIBE").await, message("c", "last"));
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn no_message_is_lost_or_repeated_when_the_leader_dies() {
        let mut nodes = Nodes::start(false, "").await;
        let leader = nodes.cluster.wait_for_leader().await.at;
        let [first, second] = [1, 2].map(|offset| (leader + offset) % 3);
        let mut listener = subscriber(&nodes, first, "subscribe c").await;
        let mut publisher = connect(&nodes, second).await;
        let mut acknowledged = Vec::new();
        for number in 0..200 {
            publisher.send(&frame(["PUBLISH", "c", &number.to_string()])).await;
            if number == 100 {
                nodes.cluster.node(leader).kill();
            }
            if publisher.reply().await == ":0" {
                acknowledged.push(number);
            } else {
                nodes.wait_until_serving(2).await;
                publisher = connect(&nodes, second).await;
            }
        }
        assert_eq!(acknowledged.last(), Some(&199));
        let mut received: Vec<u32> = Vec::new();
        while received.last() != Some(&199) {
            let reply = listener.reply().await;
            received.push(reply.rsplit(' ').next().unwrap().parse().expect("it stays connected"));
        }
        assert!(received.is_sorted_by(|a, b| a < b), "{received:?}");
        assert!(acknowledged.iter().all(|number| received.contains(number)), "{received:?}");

        let mut sentinel = subscriber(&nodes, first, "subscribe +sdown").await;
        nodes.cluster.node(second).kill();
        assert_eq!(
            listener.reply().await,
            "",
            "a node without a leader disconnects its subscribers"
        );
        assert_eq!(connect(&nodes, first).await.ask("SUBSCRIBE c").await, "");
        confirm(&mut sentinel, "subscribe +odown", 2).await;
    }

    #[tokio::test]
    async fn a_slow_subscriber_is_disconnected_and_delays_nobody() {
        const MESSAGES: usize = 110;
        let lines = "WRITE_STALL_MS=600000".to_owned();
        let plan = Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() };
        let cluster = Cluster::start_plan(plan).await;
        wait_until_all_roles_serve(&cluster).await;
        let open = async || Resp::open(&cluster.nodes[0].listen).await;
        let (mut slow, mut quick, mut publisher) = (open().await, open().await, open().await);
        confirm(&mut slow, "subscribe c", 1).await;
        confirm(&mut quick, "subscribe c", 1).await;
        let payload = "m".repeat(512 * 1024);
        let expected = message("c", &payload);
        for _ in 0..MESSAGES {
            assert!(publisher.call(["PUBLISH", "c", &payload]).await.starts_with(':'));
            assert!(quick.reply().await == expected);
        }
        cluster.nodes[0].wait_until_logged("it reads its messages too slowly").await;
        let mut count = 0;
        while slow.reply().await == expected {
            count += 1;
        }
        assert!(count < MESSAGES - 60, "the backlog was dropped, but {count} messages arrived");
        publisher.expect(&[("PUBLISH c m", ":1")]).await;
    }
}
