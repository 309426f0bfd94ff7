//! Tests writes whose request to the backing store, or whose reply from it, is lost.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync_core::Effect;
use dsync_core::cache::op::{Action, Condition, Outcome};
use dsync_core::cache::resend::RESEND_WINDOW_MS;
use dsync_core::node::Role;
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::cache::test_client::{set_with, set_with_ttl};
use dsync_tests::process::local::wait_until;
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};
use futures::future::join_all;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

const VALUE: &str = "the value whose answer is lost";

/// What happens to the requests that contain [`VALUE`].
#[derive(Clone)]
enum Loss {
    /// The first request is executed. Its connection is then silent for `silence`, and closes.
    Answer { was_lost: Arc<AtomicBool>, silence: Duration },
    /// For `period` after the first request, each one is dropped and its connection closes.
    Requests { first: Arc<OnceLock<Instant>>, period: Duration },
}

/// Proxies one connection to Redis, delaying replies and applying `loss`.
async fn proxy_connection(mut node: TcpStream, port: u16, loss: Loss) -> io::Result<()> {
    let mut redis = TcpStream::connect(("127.0.0.1", port)).await?;
    let (mut request, mut reply) = (vec![0; 1 << 20], vec![0; 1 << 20]);
    loop {
        tokio::select! {
            count = node.read(&mut request) => {
                let bytes = request.get(..count?).filter(|bytes| !bytes.is_empty());
                let Some(bytes) = bytes else { return Ok(()) };
                let is_it = bytes.windows(VALUE.len()).any(|part| part == VALUE.as_bytes());
                if is_it
                    && let Loss::Requests { first, period } = &loss
                    && first.get_or_init(Instant::now).elapsed() < *period
                {
                    return Ok(());
                }
                redis.write_all(bytes).await?;
                if is_it
                    && let Loss::Answer { was_lost, silence } = &loss
                    && !was_lost.swap(true, Ordering::SeqCst)
                {
                    redis.shutdown().await?;
                    redis.read_to_end(&mut reply).await?;
                    // The key of the lost write expires during this silence.
                    tokio::time::sleep(*silence).await;
                    return Ok(());
                }
            }
            count = redis.read(&mut reply) => {
                let bytes = reply.get(..count?).filter(|bytes| !bytes.is_empty());
                let Some(bytes) = bytes else { return Ok(()) };
                tokio::time::sleep(Duration::from_millis(20)).await;
                node.write_all(bytes).await?;
            }
        }
    }
}

async fn start(lines: &str, was_lost: Arc<AtomicBool>) -> Nodes {
    start_with(lines, Loss::Answer { was_lost, silence: Duration::from_millis(20) }).await
}

async fn start_with(lines: &str, loss: Loss) -> Nodes {
    let redis = Redis::start(RedisPlan::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let lines = format!(
        "REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n{lines}",
        listener.local_addr().unwrap().port()
    );
    let port = redis.port();
    tokio::spawn(async move {
        while let Ok((node, _)) = listener.accept().await {
            tokio::spawn(proxy_connection(node, port, loss.clone()));
        }
    });
    let mut cluster = Cluster::prepare(Plan { role: Some(Role::Cache), lines, ..Plan::default() });
    cluster.spawn_all().await;
    let nodes = Nodes { cluster, redis: Some(redis) };
    nodes.wait_until_serving(3).await;
    nodes
}

#[tokio::test]
async fn a_write_that_expires_before_its_retry_is_reported_as_unknown() {
    let nodes = start("", Arc::default()).await;
    let client = nodes.test_client_for_any_node();
    client.set("k", "old").await.unwrap();
    let changed = client.apply_action("k", set_with(VALUE, Condition::Present, Some(1))).await;
    assert_eq!(changed.map_err(|fault| fault.effect).map(|it| it.outcome), Err(Effect::Unknown));
    assert_eq!(client.get("k").await.unwrap(), None, "it has replaced the old value");
}

#[tokio::test]
async fn a_write_that_is_resent_after_its_key_expired_is_seen_only_once() {
    let was_lost = Arc::<AtomicBool>::default();
    let silence = Duration::from_millis(1_500);
    let loss = Loss::Answer { was_lost: Arc::clone(&was_lost), silence };
    let mut nodes = start_with("CACHE_LEASE_MS=10000\n", loss).await;
    // Nodes do not read a new Redis directly until their view has changed once.
    nodes.cluster.node(2).signal(Signal::TERM);
    assert_eq!(nodes.cluster.node(2).exit_code(Duration::from_secs(20)).await, 0);
    nodes.wait_until_serving(2).await;
    let home = nodes.home_of("k").await;
    let writer = nodes.at(home);
    let reader = nodes.at(1 - home);
    // The reader gets no reply from the home, and turns to the store while the first copy is alive.
    let read = async {
        wait_until("the first copy", async || was_lost.load(Ordering::SeqCst).then_some(())).await;
        reader.get_with_version("k", None).await.unwrap()
    };
    let (written, read) = tokio::join!(writer.apply_action("k", set_with_ttl(VALUE, 900)), read);
    let written = written.unwrap();
    assert!(read.value.is_none() || read.version == written.version, "{read:?} and {written:?}");
}

/// Drops a short-lived write for longer than the resend window, and returns the key's value afterwards.
async fn value_after_long_loss(policy: &str) -> Option<String> {
    let period = Duration::from_millis(RESEND_WINDOW_MS + 4_000);
    let first = Arc::default();
    let loss = Loss::Requests { first: Arc::clone(&first), period };
    let nodes = start_with(&format!("WRITE_POLICY={policy}\nCACHE_LEASE_MS=10000\n"), loss).await;
    let client = nodes.at(nodes.home_of("k").await);
    let fault = client.apply_action("k", set_with_ttl(VALUE, 19_000)).await.unwrap_err();
    assert_eq!(fault.effect, Effect::Unknown);
    tokio::time::sleep_until(*first.get().unwrap() + period).await;
    // The home does not answer reads of the key until it has finished or abandoned the write.
    wait_until("a read of the key", async || client.get("k").await.ok()).await
}

#[tokio::test]
async fn a_short_lived_write_is_abandoned_after_the_resend_window() {
    assert_eq!(value_after_long_loss("through").await, None);
}

#[tokio::test]
async fn a_node_with_write_back_resends_beyond_the_window() {
    assert_eq!(value_after_long_loss("back").await.as_deref(), Some(VALUE));
}

#[tokio::test]
async fn lost_replies_do_not_lose_other_writes_of_a_write_back_node() {
    // An increment is written back only if the number gains no digit.
    const FIRST: i64 = 1_000_000;
    let lines = "WRITE_POLICY=back\nCACHE_MAX_DIRTY_MS=60000\nCACHE_LEASE_MS=6000\n";
    let was_lost = Arc::<AtomicBool>::default();
    let nodes = start(lines, Arc::clone(&was_lost)).await;
    let client = nodes.at(0);
    let is_over = AtomicBool::new(false);
    let keys: Vec<_> = (0..24).map(|number| format!("k{number}")).collect();
    for key in &keys {
        client.set(key, &FIRST.to_string()).await.unwrap();
    }
    let count = async |key: &String| {
        let mut sum = FIRST;
        while !is_over.load(Ordering::Relaxed) {
            sum += 1;
            let changed = client.apply_action(key, Action::Increment { by: 1 }).await.unwrap();
            assert_eq!(changed.outcome, Outcome::Number(sum), "{key}");
            tokio::time::sleep(Duration::from_millis(rand::random_range(25..50))).await;
        }
        assert_eq!(nodes.at(1).get(key).await.unwrap(), Some(sum.to_string()), "{key}");
    };
    let lose_answers = async {
        for round in 0..6 {
            client.set(&format!("new{round}"), VALUE).await.unwrap();
            assert!(was_lost.swap(false, Ordering::SeqCst));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(join_all(keys.iter().map(count)), lose_answers);
}
