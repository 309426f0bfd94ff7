//! An answer is lost, and then nothing passes for longer than it is kept.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::redis::formats::LAYOUT;
use dsync_tests::process::{Cluster, Plan, Run, dsctl, web};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{count, node, queue, redis};

/// The consumer whose first pop is not answered.
const VICTIM: &str = "victim";
/// Both stores have forgotten an answer after this time.
const LONG: Duration = Duration::from_secs(17);
const BRIEF: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    /// The victim has not asked yet.
    Before,
    Down,
    Up,
}

/// Stands before a server, and goes down for a while when the victim has asked.
struct Relay {
    port: u16,
    way: Arc<watch::Sender<Way>>,
}

impl Relay {
    async fn before(server: String, down: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let way = watch::Sender::new(Way::Before);
        let relay = Self { port, way: Arc::new(way) };
        let way = Arc::clone(&relay.way);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if *way.borrow() != Way::Down {
                    let server = TcpStream::connect(&server).await.unwrap();
                    tokio::spawn(pass(client, server, Arc::clone(&way), down));
                }
            }
        });
        relay
    }

    fn lift(&self) {
        assert_ne!(self.way.send_replace(Way::Up), Way::Before, "no answer was lost");
    }
}

async fn pass(
    mut client: TcpStream,
    mut server: TcpStream,
    way: Arc<watch::Sender<Way>>,
    down: Duration,
) -> Option<()> {
    let mut request = vec![];
    let mut answer = vec![];
    let mut changes = way.subscribe();
    loop {
        tokio::select! {
            read = client.read_buf(&mut request) => read.ok().filter(|n| *n > 0).map(drop)?,
            read = server.read_buf(&mut answer) => read.ok().filter(|n| *n > 0).map(drop)?,
            _ = changes.wait_for(|way| *way == Way::Down) => return None,
        }
        server.write_all(&request).await.ok()?;
        let is_it = request.windows(VICTIM.len()).any(|bytes| bytes == VICTIM.as_bytes());
        if is_it && *way.borrow() == Way::Before {
            server.read_buf(&mut answer).await.ok()?;
            way.send_replace(Way::Down);
            drop(client);
            sleep(down).await;
            way.send_replace(Way::Up);
            return None;
        }
        client.write_all(&answer).await.ok()?;
        request.clear();
        answer.clear();
    }
}

async fn fill(cluster: &Cluster) {
    for job in ["a", "b", "c"] {
        queue(cluster, &format!("push q {job}")).await.ok();
    }
}

async fn pop(endpoint: &str) -> Run {
    let words = ["queue", "pop", "q", "--ack", "--wait", "30s", "--timeout", "40s", "-o", "json"];
    let mut command = dsctl::command(endpoint, &words);
    command.env("DSCTL_OWNER", VICTIM);
    dsctl::run_command(command).await
}

/// The pop has the first job, or says that it may have taken it. It never takes a second one.
async fn judge(run: &Run, down: Duration, (cluster, relay): (&Cluster, &Relay)) {
    if down == BRIEF {
        assert_eq!(run.ok().pointer("/items/0/payload").unwrap(), "a");
    } else {
        let error = run.json();
        assert_eq!(error.pointer("/error/outcome"), Some(&"unknown".into()), "{error}");
        assert!(error.pointer("/error/request_id").unwrap().is_null(), "it is too late for it");
    }
    relay.lift();
    assert_eq!(ready(cluster).await, 2);
}

async fn ready(cluster: &Cluster) -> u64 {
    let answers = async || (queue(cluster, "stats q").await.code == 0).then_some(());
    cluster.wait_until("the store", answers).await;
    count(cluster, "ready").await
}

#[tokio::test]
async fn a_pop_that_acknowledges_takes_one_job_if_the_node_is_away() {
    for down in [LONG, BRIEF] {
        let mut cluster = node(Role::Queue, None).await;
        let relay = Relay::before(cluster.node(0).listen.clone(), down).await;
        fill(&cluster).await;
        let run = pop(&format!("127.0.0.1:{}", relay.port)).await;
        judge(&run, down, (&cluster, &relay)).await;
    }
}

#[tokio::test]
async fn a_pop_that_acknowledges_takes_one_job_if_redis_is_away() {
    for down in [LONG, BRIEF] {
        let redis = redis().await;
        let relay = Relay::before(format!("127.0.0.1:{}", redis.port()), down).await;
        let cluster = node(Role::Queue, Some(relay.port)).await;
        fill(&cluster).await;
        judge(&pop(&cluster.endpoints()).await, down, (&cluster, &relay)).await;
    }
}

/// Before format 2 no answer is kept, so even a short outage leaves the outcome unknown.
#[tokio::test]
async fn a_pop_that_acknowledges_is_not_repeated_at_the_first_format() {
    let redis = redis().await;
    ::redis::cmd("SET").arg(LAYOUT).arg("1/256").exec(&mut redis.connection()).unwrap();
    let relay = Relay::before(format!("127.0.0.1:{}", redis.port()), BRIEF).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", relay.port);
    let mut cluster =
        Cluster::prepare(Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() });
    cluster.spawn_all().await;
    cluster.dsctl(&["cluster", "wait", "--for", "all-up", "--timeout", "30s"]).await.expect(0);
    fill(&cluster).await;
    judge(&pop(&cluster.endpoints()).await, LONG, (&cluster, &relay)).await;
}

#[tokio::test]
async fn over_http_too() {
    let redis = redis().await;
    let relay = Relay::before(format!("127.0.0.1:{}", redis.port()), LONG).await;
    let cluster = node(Role::Queue, Some(relay.port)).await;
    fill(&cluster).await;
    let line = format!("POST /v1/queue/pop/q?ack=true&wait=20s&owner={VICTIM}");
    let problem = web::ask(&cluster.endpoints(), &line, b"").await.json();
    assert_eq!(problem.get("outcome"), Some(&"unknown".into()), "{problem}");
    assert_eq!(problem.get("retryable"), Some(&false.into()), "{problem}");
    relay.lift();
    assert_eq!(ready(&cluster).await, 2);
}

/// It waits in parts, of which its caller notices nothing.
#[tokio::test]
async fn a_pop_that_acknowledges_waits_for_a_job_that_is_due_later() {
    let cluster = node(Role::Queue, None).await;
    queue(&cluster, "push q late --delay 3s").await.ok();
    let popped =
        web::ask(&cluster.endpoints(), "POST /v1/queue/pop/q?ack=true&wait=20s", b"").await;
    assert_eq!(popped.json().pointer("/items/0/payload").unwrap(), "late");
}
