//! Misbehaving clients get a clear error, and other clients are still served.

use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::resp::frame;
use rustix::process::Signal;

use super::connect;

async fn broken_frames_end_the_connection(nodes: &Nodes) {
    let million = [&b"*1000000\r\n"[..], &b"$0\r\n\r\n".repeat(1_000_000)].concat();
    let cases: [(&[u8], &str); 5] = [
        (&million, "invalid multibulk length: 1000000 arguments, at most 65536 are allowed"),
        (b"*1\r\n\x00\xff", "expected '$', got '\\x00'"),
        (b"*1\r\n$2\r\nabcdef", "an argument is longer than its stated length"),
        (&vec![b'x'; 70_000], "too big inline request"),
        (b"get \"k\r\n", "unbalanced quotes in request"),
    ];
    for (bytes, why) in cases {
        let mut client = connect(nodes, 0).await;
        client.send(&[b"SET before 1\r\n", bytes].concat()).await;
        assert_eq!(client.reply().await, "+OK");
        assert_eq!(client.reply().await, format!("-ERR Protocol error: {why}"));
        assert_eq!(client.reply().await, "");
    }
    let mut browser = connect(nodes, 0).await;
    browser.send(b"PING\r\nPOST / HTTP/1.1\r\nSET posted 1\r\n").await;
    assert_eq!([browser.reply().await, browser.reply().await], ["+PONG", ""]);
}

async fn long_commands_are_refused_without_closing_the_connection(nodes: &Nodes) {
    let mut client = connect(nodes, 0).await;
    for bytes in [600_000, 3_000_000] {
        let refusal = format!("-REFUSED value is {bytes} bytes long: at most 524288 are allowed");
        assert_eq!(client.call(["SET", "long", &"x".repeat(bytes), "EX", "5"]).await, refusal);
    }
    let value = "x".repeat(500_000);
    let mset = |pairs| ["MSET"].into_iter().chain(["long", &value].repeat(pairs));
    assert!(
        client.call(mset(20).chain(["odd"])).await.starts_with("-REFUSED the command is too long")
    );
    client.expect(&[("EXISTS long posted", ":0")]).await;
    assert_eq!(
        client.call(mset(20)).await,
        "-REFUSED a transaction or command may have at most 8 MiB"
    );
    client.expect(&[("EXISTS long", ":0")]).await;
    assert_eq!(client.call(mset(16)).await, "+OK");
}

/// Sends far more data than the socket buffers hold in either direction.
async fn a_large_pipeline_can_be_sent_before_reading_replies(nodes: &Nodes) {
    let echo = format!("ECHO {}", "x".repeat(4_000));
    let replies = connect(nodes, 0).await.pipeline(&vec![echo; 6_000]).await;
    assert!(replies.iter().all(|reply| reply.starts_with("$4000 x")));
}

async fn a_reader_that_never_reads_is_disconnected(nodes: &Nodes) {
    let (mut deaf, mut other) = (connect(nodes, 0).await, connect(nodes, 0).await);
    let gets = frame(["GET", "long"]).repeat(50_000);
    let flooding = async {
        let mut sent = 0;
        while deaf.send(&gets).await {
            sent += gets.len();
            // Loopback sockets can buffer tens of megabytes on their own.
            assert!(sent < 128 << 20, "the node reads without a limit");
        }
    };
    tokio::join!(flooding, other.expect(&[("SET other 1", "+OK"), ("GET other", "$1 1")]));
}

#[tokio::test]
async fn a_flush_ends_while_the_cache_has_no_majority() {
    let mut nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 0).await;
    nodes.cluster.node(1).kill();
    nodes.cluster.node(2).kill();
    assert_eq!(client.ask("FLUSHDB").await, "", "the node closes the connection");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn misbehaving_clients_are_refused_while_others_are_served() {
        let nodes =
            Nodes::start(false, "WRITE_STALL_MS=2000\nGREET_TIMEOUT_MS=1000\nIDLE_TIMEOUT_MS=5000")
                .await;
        let (mut silent, mut idle, mut half) =
            (connect(&nodes, 0).await, connect(&nodes, 0).await, connect(&nodes, 0).await);
        idle.ask("PING").await;
        half.send(b"*3\r\n$3\r\nSET\r\n$4\r\nhalf\r\n$100000\r\nabc").await;
        broken_frames_end_the_connection(&nodes).await;
        long_commands_are_refused_without_closing_the_connection(&nodes).await;
        a_large_pipeline_can_be_sent_before_reading_replies(&nodes).await;
        a_reader_that_never_reads_is_disconnected(&nodes).await;
        assert!(half.reply().await.contains("the rest of the command did not arrive"));
        // As with Redis, a new or idle connection may stay silent indefinitely.
        silent.expect(&[("EXISTS half", ":0")]).await;
        idle.expect(&[("PING", "+PONG")]).await;
        nodes.cluster.nodes[0].assert_no_panic();
    }

    /// A client that has timed out writes at another node. Its first attempt must not undo that.
    #[tokio::test]
    async fn a_resumed_node_drops_the_command_of_a_disconnected_client() {
        let nodes = Nodes::start(false, "").await;
        let mut first = connect(&nodes, 0).await;
        let mut second = connect(&nodes, 1).await;
        first.ask("PING").await;
        nodes.cluster.nodes[0].signal(Signal::STOP);
        first.send(&frame(["SET", "k", "old"])).await;
        first.half_close().await;
        let write = async || nodes.at(1).set("probe", "x").await.ok();
        nodes.cluster.wait_until("a write without the paused node", write).await;
        // The node must be paused for long enough to notice that it has lost contact with the leader.
        tokio::time::sleep(Duration::from_secs(3)).await;
        second.expect(&[("SET k new", "+OK")]).await;
        nodes.cluster.nodes[0].signal(Signal::CONT);
        assert_eq!(first.reply().await, "");
        nodes.wait_until_serving(3).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert_eq!(nodes.at(0).get("k").await.unwrap().as_deref(), Some("new"));

        // A shell script also half-closes its connection, and must still get its replies.
        let mut script = connect(&nodes, 0).await;
        script.send(b"set k 'by script'\nget k\n").await;
        script.half_close().await;
        assert_eq!([script.reply().await, script.reply().await], ["+OK", "$9 by script"]);
    }
}
