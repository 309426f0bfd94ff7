//! Nodes on the files of earlier releases: all is there, and they go on working.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use dsync_core::node::Role;
use dsync_tests::released::data::Opened;
use dsync_tests::released::releases;
use serde_json::{Map, Value};

fn fields(value: &Value) -> &Map<String, Value> {
    value.as_object().unwrap_or_else(|| panic!("{value} has no fields"))
}

/// An id, a token or a version, which JSON has as text.
fn number(value: &Value) -> u64 {
    value
        .as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or_else(|| panic!("no number: {value}"))
}

/// Checks that a document has every field of a fact, with its value.
fn agrees(document: &Value, fact: &Value) {
    for (name, value) in fields(fact) {
        if value.is_object() {
            agrees(&document[name], value);
        } else {
            assert_eq!(&document[name], value, "{name} of {document:#}");
        }
    }
}

/// Checks that a lock is held under the token of the facts.
async fn is_held(nodes: &Opened, name: &str) {
    let token = &nodes.facts["locks"][name];
    let lock = nodes.ask(&["lock", "show", name]).await;
    let holders = lock["holders"].as_array().unwrap();
    assert!(holders.iter().any(|one| one["token"] == *token), "{token} of {name}: {lock:#}");
}

/// Takes a new lock, whose token must be above `last`; gives that.
async fn acquire(nodes: &Opened, name: &str, last: u64) -> u64 {
    let taken = nodes.ask(&["lock", "acquire", name, "--owner", "new", "--ttl", "1h"]).await;
    let token = number(&taken["token"]);
    assert!(token > last, "token {token} of {name} after {last}");
    token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_held_and_tokens_go_on() {
    for release in releases() {
        let mut nodes = Opened::start(&release, Role::Lock, false).await;
        let locks = fields(&nodes.facts["locks"]).clone();
        for name in locks.keys() {
            is_held(&nodes, name).await;
        }
        let last = locks.values().map(number).max().unwrap();
        let last = acquire(&nodes, "new", last).await;
        nodes.restart().await;
        let last = acquire(&nodes, "newer", last).await;
        let shown = nodes.ask(&["lock", "show", "new"]).await;
        assert_eq!(shown["holders"][0]["owner"], "new", "{shown:#}");

        let backup = nodes.backup("locks.snap");
        nodes.ask(&["raft", "snapshot", "restore", backup.to_str().unwrap(), "--yes"]).await;
        for name in nodes.facts["backup"]["locks"].as_array().unwrap() {
            is_held(&nodes, name.as_str().unwrap()).await;
        }
        acquire(&nodes, "newest", last).await;
    }
}

/// Checks that all jobs and queues are as the facts have them, and that ids are known.
async fn jobs_are_there(nodes: &Opened) {
    for (queue, jobs) in fields(&nodes.facts["jobs"]) {
        for (id, fact) in fields(jobs) {
            let mut fact = fact.clone();
            if nodes.is_over(id) {
                fact["state"] = "ready".into();
            }
            let again = nodes.ask(&["queue", "push", queue, "again", "--id", id]).await;
            assert_eq!((&again["status"], &again["state"]), (&"duplicate".into(), &fact["state"]));
            agrees(&nodes.ask(&["queue", "peek", queue, "--id", id]).await, &fact);
        }
    }
    for (queue, fact) in fields(&nodes.facts["queues"]) {
        agrees(&nodes.ask(&["queue", "show", queue]).await, fact);
        let audit = nodes.ask(&["queue", "audit", queue]).await;
        assert_eq!(audit["verdict"], "healthy", "{audit:#}");
    }
}

/// Takes the ready job of the facts, and that which the release had leased is done.
async fn jobs_are_worked_on(nodes: &Opened, store: &str) {
    let leased = &nodes.facts["queue"][store]["leased"];
    let receipt = leased["receipt"].as_str().unwrap();
    // A lease that ran out meanwhile is lost, as ever.
    let code = if nodes.is_over(leased["id"].as_str().unwrap()) { 73 } else { 0 };
    nodes.cluster.dsctl(&["queue", "ack", "mails", receipt]).await.expect(code);
    nodes.ask(&["queue", "push", "mails", "first", "--id", "new", "--priority", "9"]).await;
    let popped = nodes.ask(&["queue", "pop", "mails"]).await;
    assert_eq!(popped["items"][0]["payload"], "first", "{popped:#}");
    let receipt = popped["items"][0]["receipt"].as_str().unwrap();
    nodes.ask(&["queue", "ack", "mails", receipt]).await;
    let popped = nodes.ask(&["queue", "pop", "mails", "-n", "9"]).await;
    let ready = &nodes.facts["queue"][store]["ready"][0];
    let popped = popped["items"].as_array().unwrap();
    assert!(popped.iter().any(|job| job["id"] == *ready), "{ready} is not in {popped:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_in_the_nodes_log_are_there_and_go_on() {
    for release in releases() {
        let mut nodes = Opened::start(&release, Role::Queue, false).await;
        jobs_are_there(&nodes).await;
        nodes.restart().await;
        jobs_are_there(&nodes).await;
        jobs_are_worked_on(&nodes, "raft").await;

        let backup = nodes.backup("jobs.snap");
        let backup = backup.to_str().unwrap();
        let restore = ["raft", "snapshot", "restore", backup, "--yes", "--role", "queue"];
        nodes.ask(&restore).await;
        jobs_are_there(&nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_in_redis_are_there_and_go_on() {
    for release in releases() {
        let mut nodes = Opened::start(&release, Role::Queue, true).await;
        jobs_are_there(&nodes).await;
        nodes.restart().await;
        jobs_are_there(&nodes).await;
        jobs_are_worked_on(&nodes, "redis").await;
    }
}

async fn values_are_there(nodes: &Opened, store: &str) {
    for (key, fact) in fields(&nodes.facts["cache"][store]) {
        if nodes.is_over(key) {
            nodes.cluster.dsctl(&["cache", "get", key]).await.expect(66);
            continue;
        }
        let found = nodes.ask(&["cache", "get", key]).await;
        assert_eq!((&found["value"], &found["version"]), (&fact[0], &fact[1]), "{found:#}");
        agrees(&found, &nodes.facts["values"][key]);
        // What has a time to live has no more of it than it had.
        let most = nodes.facts["ends_after_ms"][key].as_u64();
        let left = found["ttl_ms"].as_u64();
        assert!(left.is_some() == most.is_some() && left <= most, "{found:#}");
    }
}

async fn cached_values(on_redis: bool) {
    let store = if on_redis { "redis" } else { "raft" };
    for release in releases() {
        let mut nodes = Opened::start(&release, Role::Cache, on_redis).await;
        values_are_there(&nodes, store).await;
        let versions = fields(&nodes.facts["cache"][store]).values().map(|fact| number(&fact[1]));
        let last = versions.max().unwrap();
        let set = nodes.ask(&["cache", "set", "new", "value"]).await;
        assert!(number(&set["version"]) > last, "after version {last}: {set:#}");
        nodes.restart().await;
        values_are_there(&nodes, store).await;
        let found = nodes.ask(&["cache", "get", "new"]).await;
        assert_eq!((&found["value"], &found["version"]), (&"value".into(), &set["version"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_values_in_the_nodes_log_are_there_and_go_on() {
    cached_values(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_values_in_redis_are_there_and_go_on() {
    cached_values(true).await;
}
