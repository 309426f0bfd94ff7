//! A reply is lost, and the connection then stays down for longer than the request may be retried.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Run, dsctl, web};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{dsctl_queue, queue_stat, start_node, start_redis};

/// The consumer whose first pop is not answered.
const VICTIM: &str = "victim";
/// A retry after this time would be far outside the window in which it is safe.
const LONG: Duration = Duration::from_secs(17);
const BRIEF: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq)]
enum LinkState {
    /// The victim has not sent its pop yet.
    Before,
    Down,
    Up,
}

/// A TCP proxy that drops the reply to the victim's pop, and then stays down for a while.
struct Relay {
    port: u16,
    way: Arc<watch::Sender<LinkState>>,
}

impl Relay {
    async fn start(server: String, down: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let way = watch::Sender::new(LinkState::Before);
        let relay = Self { port, way: Arc::new(way) };
        let way = Arc::clone(&relay.way);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if *way.borrow() != LinkState::Down {
                    let server = TcpStream::connect(&server).await.unwrap();
                    tokio::spawn(relay_connection(client, server, Arc::clone(&way), down));
                }
            }
        });
        relay
    }

    fn end_outage(&self) {
        assert_ne!(self.way.send_replace(LinkState::Up), LinkState::Before, "no answer was lost");
    }
}

async fn relay_connection(
    mut client: TcpStream,
    mut server: TcpStream,
    way: Arc<watch::Sender<LinkState>>,
    down: Duration,
) -> Option<()> {
    let mut request = vec![];
    let mut answer = vec![];
    let mut changes = way.subscribe();
    loop {
        tokio::select! {
            read = client.read_buf(&mut request) => read.ok().filter(|n| *n > 0).map(drop)?,
            read = server.read_buf(&mut answer) => read.ok().filter(|n| *n > 0).map(drop)?,
            _ = changes.wait_for(|way| *way == LinkState::Down) => return None,
        }
        server.write_all(&request).await.ok()?;
        let is_it = request.windows(VICTIM.len()).any(|bytes| bytes == VICTIM.as_bytes());
        if is_it && *way.borrow() == LinkState::Before {
            server.read_buf(&mut answer).await.ok()?;
            way.send_replace(LinkState::Down);
            drop(client);
            sleep(down).await;
            way.send_replace(LinkState::Up);
            return None;
        }
        client.write_all(&answer).await.ok()?;
        request.clear();
        answer.clear();
    }
}

async fn push_three_jobs(cluster: &Cluster) {
    for job in ["a", "b", "c"] {
        dsctl_queue(cluster, &format!("push q {job}")).await.ok();
    }
}

async fn pop_as_victim(endpoint: &str) -> Run {
    let words = ["queue", "pop", "q", "--ack", "--wait", "30s", "--timeout", "40s", "-o", "json"];
    let mut command = dsctl::command(endpoint, &words);
    command.env("DSCTL_OWNER", VICTIM);
    dsctl::run_command(command).await
}

/// Asserts that the pop returned the first job or reported an unknown outcome, and that it did not
/// take a second job.
async fn assert_one_job_taken(run: &Run, down: Duration, (cluster, relay): (&Cluster, &Relay)) {
    if down == BRIEF {
        assert_eq!(run.ok().pointer("/items/0/payload").unwrap(), "a");
    } else {
        let error = run.json();
        assert_eq!(error.pointer("/error/outcome"), Some(&"unknown".into()), "{error}");
        assert!(error.pointer("/error/request_id").unwrap().is_null(), "it is too late for it");
    }
    relay.end_outage();
    assert_eq!(ready_count(cluster).await, 2);
}

async fn ready_count(cluster: &Cluster) -> u64 {
    let answers = async || (dsctl_queue(cluster, "stats q").await.code == 0).then_some(());
    cluster.wait_until("the store", answers).await;
    queue_stat(cluster, "ready").await
}

#[tokio::test]
async fn a_pop_with_ack_takes_one_job_if_the_reply_from_the_node_is_lost() {
    for down in [LONG, BRIEF] {
        let mut cluster = start_node(Role::Queue, None).await;
        let relay = Relay::start(cluster.node(0).listen.clone(), down).await;
        push_three_jobs(&cluster).await;
        let run = pop_as_victim(&format!("127.0.0.1:{}", relay.port)).await;
        assert_one_job_taken(&run, down, (&cluster, &relay)).await;
    }
}

/// A long wait for a job is split into shorter waits, which the caller must not notice.
#[tokio::test]
async fn a_pop_with_ack_waits_for_a_delayed_job() {
    let cluster = start_node(Role::Queue, None).await;
    dsctl_queue(&cluster, "push q late --delay 3s").await.ok();
    let popped =
        web::ask(&cluster.endpoints(), "POST /v1/queue/pop/q?ack=true&wait=20s", b"").await;
    assert_eq!(popped.json().pointer("/items/0/payload").unwrap(), "late");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_pop_with_ack_takes_one_job_if_the_reply_from_redis_is_lost() {
        for down in [LONG, BRIEF] {
            let redis = start_redis().await;
            let relay = Relay::start(format!("127.0.0.1:{}", redis.port()), down).await;
            let cluster = start_node(Role::Queue, Some(relay.port)).await;
            push_three_jobs(&cluster).await;
            assert_one_job_taken(
                &pop_as_victim(&cluster.endpoints()).await,
                down,
                (&cluster, &relay),
            )
            .await;
        }
    }

    #[tokio::test]
    async fn an_http_pop_with_ack_takes_one_job_if_its_reply_is_lost() {
        let redis = start_redis().await;
        let relay = Relay::start(format!("127.0.0.1:{}", redis.port()), LONG).await;
        let cluster = start_node(Role::Queue, Some(relay.port)).await;
        push_three_jobs(&cluster).await;
        let line = format!("POST /v1/queue/pop/q?ack=true&wait=20s&owner={VICTIM}");
        let problem = web::ask(&cluster.endpoints(), &line, b"").await.json();
        assert_eq!(problem.get("outcome"), Some(&"unknown".into()), "{problem}");
        assert_eq!(problem.get("retryable"), Some(&false.into()), "{problem}");
        relay.end_outage();
        assert_eq!(ready_count(&cluster).await, 2);
    }
}
