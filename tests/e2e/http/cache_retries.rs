//! A cache write takes effect at most once, however often and however late its request arrives.

use std::time::Duration;

use dsync::cache::{CacheClient, Set};
use dsync_core::node::Role;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::web::{Web, ask, ask_with};
use dsync_harness::process::{Cluster, Node, Plan};
use futures::future::join_all;
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::sleep;

/// The cache has forgotten a request id after this time.
const FORGOTTEN: Duration = Duration::from_secs(29);
const PATIENCE: Duration = Duration::from_secs(60);
/// The number of values, and of counters, that the Rust client writes during a freeze.
const KEYS: usize = 10;
/// The HTTP requests that wait in the frozen node, with the status of their retries. Each line is
/// also the idempotency key of its request.
const HELD_UP: [(&str, u16); 4] = [
    ("PUT /v1/cache/key/replaced", 200),
    ("POST /v1/cache/incr/counted", 200),
    ("DELETE /v1/cache/key/recreated", 200),
    ("PUT /v1/cache/key/taken?nx=true", 412),
];

async fn start_cluster() -> Cluster {
    let cluster = Cluster::start_plan(Plan { role: Some(Role::Cache), ..Plan::default() }).await;
    cluster.wait_for_convergence().await;
    cluster
}

async fn read(cache: &CacheClient, key: &str) -> Option<String> {
    let value = cache.get(key).await.unwrap().value?;
    Some(String::from_utf8(value.as_slice().to_vec()).unwrap())
}

#[tokio::test]
async fn a_repeated_increment_counts_once_although_another_came_between() {
    let cluster = start_cluster().await;
    let cache = CacheClient::new(&cluster.client("user")).timeout(PATIENCE);
    let mut sums = Vec::new();
    for (node, (id, key)) in
        cluster.nodes.iter().cycle().zip([(0xa0, "a"), (0xa0, "a"), (0xb0, "b"), (0xa0, "a")])
    {
        let native = cache.clone().under(id).increment("native", 1).await.unwrap().number;
        let headers = [("Idempotency-Key", key)];
        let answer = ask_with(&node.listen, "POST /v1/cache/incr/http", &headers, b"").await;
        let http: i64 = answer.expect(200)["number"].as_str().unwrap().parse().unwrap();
        sums.push((native, http));
    }
    assert_eq!(sums, [(1, 1), (1, 1), (2, 2), (1, 1)]);
    for key in ["native", "http"] {
        assert_eq!(read(&cache, key).await.as_deref(), Some("2"), "{key}");
    }
}

#[tokio::test]
async fn a_repeated_batch_gets_its_first_results_and_replaces_no_newer_value() {
    let cluster = start_cluster().await;
    let cache = CacheClient::new(&cluster.client("user")).timeout(PATIENCE);
    // More keys than fit into one request.
    let keys: Vec<_> = (0..300).map(|number| format!("key/{number}")).collect();
    let set_all = async |cache: CacheClient, value: &'static str| {
        let results = cache.set_many(keys.iter().map(|key| (key, Set::new(value)))).await.unwrap();
        results.into_iter().map(|changed| changed.unwrap().version).collect::<Vec<_>>()
    };
    let first = set_all(cache.clone().under(7), "old").await;
    let newer = set_all(cache.clone(), "new").await;
    assert_eq!(set_all(cache.clone().under(7), "old").await, first);
    let current = cache.get_many(&keys).await.unwrap();
    assert_eq!(current.iter().map(|read| read.version).collect::<Vec<_>>(), newer);
}

/// Freezes `node`, and leaves a copy of each request of [`HELD_UP`] in its sockets.
async fn freeze_with_http_requests(node: &Node) -> Vec<Web> {
    let mut connections = Vec::new();
    for _ in HELD_UP {
        let mut web = Web::open(&node.listen).await;
        web.send_request("GET /livez", &[], b"").await;
        assert_eq!(web.read_response().await.unwrap().status, 200);
        connections.push(web);
    }
    node.signal(Signal::STOP);
    for (web, (line, _)) in connections.iter_mut().zip(HELD_UP) {
        web.send_request(line, &[("Idempotency-Key", line)], body_of(line)).await;
    }
    connections
}

fn body_of(line: &str) -> &'static [u8] {
    if line.starts_with("PUT") { b"old" } else { b"" }
}

/// Retries the requests of [`HELD_UP`] at `address`, and then changes each of their keys again.
async fn retry_and_overwrite(address: &str, other: &CacheClient) {
    for (line, status) in HELD_UP {
        let answer = ask_with(address, line, &[("Idempotency-Key", line)], body_of(line)).await;
        assert_eq!(answer.status, status, "{line}: {}", answer.text());
    }
    other.set("replaced", "new").await.unwrap();
    other.increment("counted", 1).await.unwrap();
    other.set("recreated", "new").await.unwrap();
    other.delete("taken").await.unwrap();
}

/// Freezes a follower for at least `freeze`, while clients retry their writes at other nodes.
/// Returns the status and body of its answers to the copies of [`HELD_UP`].
async fn check_frozen_node(freeze: Duration) -> Vec<(u16, Value)> {
    let cluster = start_cluster().await;
    let leader = cluster.wait_for_leader().await.at;
    let healthy = &cluster.nodes[leader].listen;
    let other = CacheClient::new(&client_of(vec![healthy.clone()], "other")).timeout(PATIENCE);
    let followers = [1, 2].map(|offset| &cluster.nodes[(leader + offset) % 3]);
    let endpoints = followers.map(|node| node.listen.clone()).to_vec();
    let user = CacheClient::new(&client_of(endpoints, "user")).timeout(PATIENCE);
    other.set("recreated", "old").await.unwrap();
    let serving = user.set("taken", "first").await.unwrap().served_by;
    let frozen = followers.into_iter().find(|node| node.name == serving).unwrap();

    let mut held_up = freeze_with_http_requests(frozen).await;
    let native = (0..KEYS).map(async |number| {
        let (value, counter) = (format!("value/{number}"), format!("counter/{number}"));
        let (set, sum) = tokio::join!(user.set(&value, "old"), user.increment(&counter, 1));
        assert_ne!(set.unwrap().served_by, serving);
        assert_eq!(sum.unwrap().number, 1);
        other.set(&value, "new").await.unwrap();
        other.increment(&counter, 1).await.unwrap();
    });
    tokio::join!(join_all(native), retry_and_overwrite(healthy, &other), sleep(freeze));
    frozen.signal(Signal::CONT);

    let mut answers = Vec::new();
    for web in &mut held_up {
        let answer = web.read_response().await.unwrap();
        answers.push((answer.status, answer.json()));
    }
    // A node sends its writes in order, so this one follows the copies that it has accepted.
    let writes = async || {
        (ask(&frozen.listen, "PUT /v1/cache/key/last", b"").await.status == 200).then_some(())
    };
    cluster.wait_until("the resumed node to write", writes).await;
    let mut expected = vec![("taken".to_owned(), None), ("counted".to_owned(), Some("2"))];
    expected.extend(["replaced", "recreated"].map(|key| (key.to_owned(), Some("new"))));
    for number in 0..KEYS {
        expected.push((format!("value/{number}"), Some("new")));
        expected.push((format!("counter/{number}"), Some("2")));
    }
    let mut wrong = Vec::new();
    for (key, value) in expected {
        let found = read(&other, &key).await;
        if found.as_deref() != value {
            wrong.push((key, found));
        }
    }
    assert_eq!(wrong, []);
    answers
}

#[tokio::test]
async fn writes_that_waited_briefly_in_a_frozen_node_have_no_second_effect() {
    check_frozen_node(Duration::from_secs(3)).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn writes_that_waited_until_their_ids_were_forgotten_are_refused() {
        for (status, problem) in check_frozen_node(FORGOTTEN).await {
            assert_eq!(status, 503, "{problem}");
            assert_eq!(
                (&problem["outcome"], &problem["retryable"]),
                (&"none".into(), &true.into())
            );
        }
    }
}
