//! Measures the overhead of HTTP: `http_rate [CLIENTS] [SECONDS] [ETCD]`.
//!
//! Runs each workload alternately with the Rust client and over HTTP, on one node of each role.
//!
//! The workloads are acquiring and releasing locks; pushing, popping and acknowledging jobs; and
//! reading a cached key. Given the address of an etcd node, it also measures locks through etcd's
//! JSON gateway.
#![expect(clippy::print_stdout, reason = "a bench prints")]
#![expect(clippy::expect_used, reason = "a bench fails by panicking")]

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dsync::cache::CacheClient;
use dsync::lock::{Acquire, Session, SessionOptions};
use dsync::queue::{Consumer, ConsumerOptions, Producer};
use dsync_tests::process::Dev;
use dsync_tests::process::cluster::client_of;
use dsync_tests::process::web::Web;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;

#[tokio::main]
async fn main() {
    let given: Vec<String> = std::env::args().skip(1).collect();
    let number = |at, usual| {
        given.get(at).map_or(usual, |text: &String| text.parse().expect("a whole number"))
    };
    let clients = number(0, 16);
    let seconds = number(1, 5);
    let etcd = given.get(2);
    let dev = Dev::start();
    let time = Duration::from_secs(seconds);
    for what in ["lock", "job", "read"] {
        let (mut own, mut web, mut peer) = (0.0, 0.0, 0.0);
        for _ in 0..3 {
            if let (Some(etcd), "lock") = (etcd, what) {
                peer += measure_rate(clients, time, |at, until| run_on_etcd(etcd, at, until)).await
                    / 3.0;
            }
            own += measure_rate(clients, time, |at, until| run_with_library(&dev, what, at, until))
                .await;
            web +=
                measure_rate(clients, time, |at, until| run_over_http(&dev, what, at, until)).await;
        }
        let own = own / 3.0;
        let web = web / 3.0;
        println!("{what:5} {own:9.0}/s by the library, {web:9.0}/s over HTTP: {:.2}x", web / own);
        if peer > 0.0 {
            println!("{what:5} {peer:9.0}/s through etcd's gateway: {:.1}x", web / peer);
        }
    }
}

/// Runs the clients concurrently and returns their combined rounds per second.
async fn measure_rate<F: Future<Output = u32>>(
    clients: u64,
    time: Duration,
    client: impl Fn(u64, Instant) -> F,
) -> f64 {
    let begun = Instant::now();
    let until = begun + time;
    let rounds: u32 = join_all((0..clients).map(|at| client(at, until))).await.into_iter().sum();
    f64::from(rounds) / begun.elapsed().as_secs_f64()
}

/// Runs a workload with the Rust client and returns the number of rounds. Each client has its own
/// connection, as it does over HTTP.
async fn run_with_library(dev: &Dev, what: &str, at: u64, until: Instant) -> u32 {
    let name = format!("own-{at}");
    let mut rounds = 0;
    let client = |address: &str| client_of(vec![address.to_owned()], &name);
    match what {
        "lock" => {
            let client = client(&dev.lock);
            let session = Session::open(&client, SessionOptions::new(&name));
            let session = session.await.expect("a session");
            while Instant::now() < until {
                let guard =
                    session.acquire(&name, &Acquire::exclusive()).await.expect("a free lock");
                guard.release().await.expect("it is released");
                rounds += 1;
            }
        }
        "job" => {
            let client = client(&dev.queue);
            let producer = Producer::new(&client, &name).expect("a name");
            let consumer =
                Consumer::new(&client, &name, ConsumerOptions::new(&name)).expect("a name");
            while Instant::now() < until {
                producer.push(dsync::queue::Job::new("x")).await.expect("room");
                let job = consumer.next(Duration::from_secs(5)).await.expect("an answer");
                job.expect("a job").ack().await.expect("it is acknowledged");
                rounds += 1;
            }
        }
        _ => {
            let cache = CacheClient::new(&client(&dev.cache));
            cache.set(&name, "x").await.expect("room");
            while Instant::now() < until {
                cache.get(&name).await.expect("an answer");
                rounds += 1;
            }
        }
    }
    rounds
}

/// Runs the lock workload on etcd and returns the number of rounds. Each client uses one lease,
/// just as the Rust client uses one session.
async fn run_on_etcd(etcd: &str, at: u64, until: Instant) -> u32 {
    let mut web = Web::open(etcd).await;
    let mut ask = async |route: &str, body: Value| {
        web.send_request(&format!("POST /v3/{route}"), &[], body.to_string().as_bytes()).await;
        let answer = web.read_response().await.expect("an answer");
        assert_eq!(answer.status, 200, "{route}: {}", answer.text());
        answer.json()
    };
    let lease = ask("lease/grant", json!({"TTL": 60})).await.get("ID").cloned();
    let name = STANDARD.encode(format!("web-{at}"));
    let mut rounds = 0;
    while Instant::now() < until {
        let held = ask("lock/lock", json!({"name": name, "lease": lease})).await;
        ask("lock/unlock", json!({"key": held.get("key")})).await;
        rounds += 1;
    }
    rounds
}

async fn run_over_http(dev: &Dev, what: &str, at: u64, until: Instant) -> u32 {
    let name = format!("web-{at}");
    let mut rounds = 0;
    let address = match what {
        "lock" => &dev.lock,
        "job" => &dev.queue,
        _ => &dev.cache,
    };
    let mut web = Web::open(address).await;
    let mut ask = async |line: String, body: &[u8]| {
        web.send_request(&line, &[], body).await;
        let answer = web.read_response().await.expect("an answer");
        assert!(answer.status < 300, "{line}: {}", answer.text());
        answer
    };
    if what == "read" {
        ask(format!("PUT /v1/cache/key/{name}"), b"x").await;
    }
    while Instant::now() < until {
        match what {
            "lock" => {
                let held = ask(format!("POST /v1/lock/acquire/{name}?field=token"), b"").await;
                let token = held.text();
                ask(format!("POST /v1/lock/release/{name}?token={}", token.trim()), b"").await;
            }
            "job" => {
                ask(format!("POST /v1/queue/push/{name}"), b"x").await;
                let popped = ask(format!("POST /v1/queue/pop/{name}?wait=5s"), b"").await.json();
                let receipt = popped.pointer("/items/0/receipt").and_then(|one| one.as_str());
                let receipt = receipt.expect("a job");
                ask(format!("POST /v1/queue/ack/{name}?receipt={receipt}"), b"").await;
            }
            _ => drop(ask(format!("GET /v1/cache/key/{name}"), b"").await),
        }
        rounds += 1;
    }
    rounds
}
