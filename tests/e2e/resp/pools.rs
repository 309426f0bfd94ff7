//! Thousands of pooled connections must not take a node beyond its memory budget.

use std::time::Duration;

use dsync::net::Stream;
use dsync::secure::ClusterSecret;
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_harness::process::resp::frame;
use dsync_harness::process::stats::Usage;
use dsync_harness::process::{Access, Cluster, Plan, net};
use dsync_harness::wire::raise_open_file_limit;
use futures::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const CONNECTIONS: usize = 3_500;
/// The memory that a node reserves for everything but its data.
const RESERVE_KIB: u64 = 128 * 1024;
const PATIENCE: Duration = Duration::from_secs(60);
const OK: &[u8] = b"+OK\r\n";

/// A connection that compares replies as bytes, because parsing this much would be slow.
struct Client(Stream);

impl Client {
    async fn open(cluster: &Cluster, greeting: &[&str]) -> Self {
        let mut client = Self(net().connect(&cluster.nodes[0].listen, PATIENCE).await.unwrap());
        client.call(&frame(greeting), OK).await;
        client
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
        self.0.flush().await.unwrap();
    }

    async fn expect(&mut self, reply: &[u8]) {
        let mut got = vec![0; reply.len()];
        tokio::time::timeout(PATIENCE, self.0.read_exact(&mut got)).await.unwrap().unwrap();
        assert!(got == reply, "{}", got[..got.len().min(200)].escape_ascii());
    }

    async fn call(&mut self, command: &[u8], reply: &[u8]) {
        self.send(command).await;
        self.expect(reply).await;
    }
}

async fn start(lines: &str) -> Cluster {
    raise_open_file_limit();
    let lines = format!("WRITE_STALL_MS=120000\n{lines}");
    Cluster::start_plan(Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() }).await
}

fn peak_kib(cluster: &Cluster) -> u64 {
    Usage::of(cluster.nodes[0].pid().unwrap()).peak_kib
}

async fn open_pool(cluster: &Cluster, size: usize, greeting: &[&str]) -> Vec<Client> {
    let mut pool = Vec::new();
    for _ in 0..size {
        pool.push(Client::open(cluster, greeting).await);
    }
    pool
}

/// Returns text without a short period, so that a part in the wrong place is noticed.
fn text(bytes: usize) -> String {
    (10_000..).take(bytes / 5).map(|number: u32| (10_000 + number % 90_000).to_string()).collect()
}

fn bulk(value: &str) -> Vec<u8> {
    format!("${}\r\n{value}\r\n", value.len()).into_bytes()
}

/// Returns a command that moves 60 kB in each direction, and its reply.
fn long_echo() -> (Vec<u8>, Vec<u8>) {
    let value = text(60_000);
    (frame(["ECHO", &value]), bulk(&value))
}

async fn check_idle_pool(cluster: &Cluster, greeting: &[&str]) {
    let before = peak_kib(cluster);
    let (echo, reply) = long_echo();
    let mut pool = open_pool(cluster, CONNECTIONS, greeting).await;
    for client in &mut pool {
        client.call(&echo, &reply).await;
    }
    let grown = peak_kib(cluster) - before;
    assert!(grown < RESERVE_KIB, "the node grew by {grown} KiB");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn idle_tls_connections_hold_no_buffers() {
        let secret = ClusterSecret::new([1; 32]);
        Access::of(std::slice::from_ref(&secret), Right::Admin).enter();
        let cluster = start(&format!("CLUSTER_SECRET={}", secret.print())).await;
        check_idle_pool(&cluster, &["AUTH", secret.token(Right::Writer).expose()]).await;
    }

    #[tokio::test]
    async fn simultaneous_long_commands_take_turns() {
        let cluster = start("").await;
        let before = peak_kib(&cluster);
        let mut pool = open_pool(&cluster, CONNECTIONS, &["SELECT", "0"]).await;
        let (echo, reply) = long_echo();
        // Hold the last byte back, so that all commands are incomplete at the same time.
        let (most, last) = echo.split_at(echo.len() - 1);
        join_all(pool.iter_mut().map(|client| client.send(most))).await;
        join_all(pool.iter_mut().map(|client| client.call(last, &reply))).await;
        let grown = peak_kib(&cluster) - before;
        assert!(grown < RESERVE_KIB, "the node grew by {grown} KiB");
    }

    #[tokio::test]
    async fn unread_replies_are_not_buffered_and_block_no_other_client() {
        // More than the buffers of the sockets hold.
        const REPLIES: usize = 12;
        let cluster = start("").await;
        // More connections than the node has large buffers.
        let mut pool = open_pool(&cluster, 270, &["SELECT", "0"]).await;
        let mut other = Client::open(&cluster, &["SELECT", "0"]).await;
        let value = text(500_000);
        other.call(&frame(["SET", "key", &value]), OK).await;
        let before = peak_kib(&cluster);

        let (echo, echoed) = long_echo();
        let (get, got) = (frame(["GET", "key"]), bulk(&value));
        let pipeline = [echo.clone(), get.repeat(REPLIES)].concat();
        for client in &mut pool {
            client.call(&pipeline, &echoed).await;
        }
        other.call(&echo, &echoed).await;
        other.call(&get, &got).await;
        pool.last_mut().unwrap().expect(&got.repeat(REPLIES)).await;
        let grown = peak_kib(&cluster) - before;
        assert!(grown < RESERVE_KIB / 2, "the node grew by {grown} KiB");
    }

    #[tokio::test]
    async fn idle_connections_hold_no_buffers() {
        check_idle_pool(&start("").await, &["SELECT", "0"]).await;
    }
}
