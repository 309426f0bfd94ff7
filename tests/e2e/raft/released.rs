//! Nodes started on the data files of earlier releases keep all data and continue to work.

use std::fs;
use std::path::Path;

use dsync_core::node::Role;
use dsync_harness::released::data::{Opened, releases_with_cache_in_redis};
use dsync_harness::released::releases;
use serde_json::{Map, Value};

const ALL_NODES_SERVE: [&str; 6] = ["cluster", "wait", "--for", "nodes=3", "--timeout", "60s"];

fn fields(value: &Value) -> &Map<String, Value> {
    value.as_object().unwrap_or_else(|| panic!("{value} has no fields"))
}

/// Parses an id, token or version, which the JSON output encodes as a string.
fn number(value: &Value) -> u64 {
    value
        .as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or_else(|| panic!("no number: {value}"))
}

/// Checks that `document` contains every field of `fact` with the same value, recursively.
fn assert_has_fields(document: &Value, fact: &Value) {
    for (name, value) in fields(fact) {
        if value.is_object() {
            assert_has_fields(&document[name], value);
        } else {
            assert_eq!(&document[name], value, "{name} of {document:#}");
        }
    }
}

/// Checks that the lock `name` is held with the token that was recorded for the release.
async fn assert_lock_held(nodes: &Opened, name: &str) {
    let token = &nodes.facts["locks"][name];
    let lock = nodes.dsctl_json(&["lock", "show", name]).await;
    let holders = lock["holders"].as_array().unwrap();
    assert!(holders.iter().any(|one| one["token"] == *token), "{token} of {name}: {lock:#}");
}

/// Acquires a new lock, checks that its token is greater than `last`, and returns the token.
async fn acquire(nodes: &Opened, name: &str, last: u64) -> u64 {
    let taken = nodes.dsctl_json(&["lock", "acquire", name, "--owner", "new", "--ttl", "1h"]).await;
    let token = number(&taken["token"]);
    assert!(token > last, "token {token} of {name} after {last}");
    token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_of_earlier_releases_stay_held_and_tokens_keep_rising() {
    for release in releases() {
        let mut nodes = Opened::start(&release, Role::Lock, false).await;
        let locks = fields(&nodes.facts["locks"]).clone();
        for name in locks.keys() {
            assert_lock_held(&nodes, name).await;
        }
        let last = locks.values().map(number).max().unwrap();
        let last = acquire(&nodes, "new", last).await;
        nodes.restart().await;
        let last = acquire(&nodes, "newer", last).await;
        let shown = nodes.dsctl_json(&["lock", "show", "new"]).await;
        assert_eq!(shown["holders"][0]["owner"], "new", "{shown:#}");

        let backup = nodes.backup_path("locks.snap");
        nodes.dsctl_json(&["raft", "snapshot", "restore", backup.to_str().unwrap(), "--yes"]).await;
        for name in nodes.facts["backup"]["locks"].as_array().unwrap() {
            assert_lock_held(&nodes, name.as_str().unwrap()).await;
        }
        acquire(&nodes, "newest", last).await;
    }
}

/// Checks that all jobs and queues match the recorded facts, and that job ids still deduplicate.
async fn assert_jobs_preserved(nodes: &Opened) {
    for (queue, jobs) in fields(&nodes.facts["jobs"]) {
        for (id, fact) in fields(jobs) {
            let mut fact = fact.clone();
            if nodes.has_expired(id) {
                fact["state"] = "ready".into();
            }
            // A dead letter may be too old to hold its id.
            if fact["state"] != "dead" {
                let push = nodes.dsctl_json(&["queue", "push", queue, "again", "--id", id]).await;
                assert_eq!(
                    (&push["status"], &push["state"]),
                    (&"duplicate".into(), &fact["state"])
                );
            }
            assert_has_fields(
                &nodes.dsctl_json(&["queue", "peek", queue, "--id", id]).await,
                &fact,
            );
        }
    }
    for (queue, fact) in fields(&nodes.facts["queues"]) {
        assert_has_fields(&nodes.dsctl_json(&["queue", "show", queue]).await, fact);
        let audit = nodes.dsctl_json(&["queue", "audit", queue]).await;
        assert_eq!(audit["verdict"], "healthy", "{audit:#}");
    }
}

/// Acks the job that the earlier release had leased, and checks that its ready job can be popped.
async fn assert_jobs_can_be_processed(nodes: &Opened, store: &str) {
    let leased = &nodes.facts["queue"][store]["leased"];
    let receipt = leased["receipt"].as_str().unwrap();
    // If the lease has expired since the data was recorded, the ack fails as usual.
    let code = if nodes.has_expired(leased["id"].as_str().unwrap()) { 73 } else { 0 };
    nodes.cluster.dsctl(&["queue", "ack", "mails", receipt]).await.expect(code);
    nodes.dsctl_json(&["queue", "push", "mails", "first", "--id", "new", "--priority", "9"]).await;
    let popped = nodes.dsctl_json(&["queue", "pop", "mails"]).await;
    assert_eq!(popped["items"][0]["payload"], "first", "{popped:#}");
    let receipt = popped["items"][0]["receipt"].as_str().unwrap();
    nodes.dsctl_json(&["queue", "ack", "mails", receipt]).await;
    let popped = nodes.dsctl_json(&["queue", "pop", "mails", "-n", "9"]).await;
    let ready = &nodes.facts["queue"][store]["ready"][0];
    let popped = popped["items"].as_array().unwrap();
    assert!(popped.iter().any(|job| job["id"] == *ready), "{ready} is not in {popped:?}");
    assert_dead_letters_give_up_their_ids(nodes).await;
}

async fn assert_dead_letters_give_up_their_ids(nodes: &Opened) {
    for (queue, jobs) in fields(&nodes.facts["jobs"]) {
        for (id, fact) in fields(jobs).iter().filter(|(_, fact)| fact["state"] == "dead") {
            nodes.dsctl_json(&["queue", "limit", queue, "--dedup", "0"]).await;
            let push = nodes.dsctl_json(&["queue", "push", queue, "again", "--id", id]).await;
            assert_eq!(push["status"], "created");
            let letters = nodes.cluster.dsctl(&["queue", "dlq", "list", queue, "-o", "name"]).await;
            let prefix = format!("{id}~dead-");
            let renamed = letters.stdout.lines().find(|it| it.starts_with(&prefix)).unwrap();
            let mut letter = nodes.dsctl_json(&["queue", "peek", queue, "--id", renamed]).await;
            letter["id"] = id.as_str().into();
            assert_has_fields(&letter, fact);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_in_raft_from_earlier_releases_are_kept_and_processed() {
    for release in releases() {
        let mut nodes = Opened::start(&release, Role::Queue, false).await;
        assert_jobs_preserved(&nodes).await;
        nodes.restart().await;
        assert_jobs_preserved(&nodes).await;
        assert_jobs_can_be_processed(&nodes, "raft").await;

        let backup = nodes.backup_path("jobs.snap");
        let backup = backup.to_str().unwrap();
        let restore = ["raft", "snapshot", "restore", backup, "--yes", "--role", "queue"];
        nodes.dsctl_json(&restore).await;
        assert_jobs_preserved(&nodes).await;
    }
}

async fn assert_values_preserved(nodes: &Opened, store: &str) {
    for (key, fact) in fields(&nodes.facts["cache"][store]) {
        if nodes.has_expired(key) {
            nodes.cluster.dsctl(&["cache", "get", key]).await.expect(66);
            continue;
        }
        let found = nodes.dsctl_json(&["cache", "get", key]).await;
        assert_eq!((&found["value"], &found["version"]), (&fact[0], &fact[1]), "{found:#}");
        assert_has_fields(&found, &nodes.facts["values"][key]);
        // A value keeps its TTL, and the remaining time must not have grown.
        let most = nodes.facts["ends_after_ms"][key].as_u64();
        let left = found["ttl_ms"].as_u64();
        assert!(left.is_some() == most.is_some() && left <= most, "{found:#}");
    }
}

async fn check_cache_of_each_release(on_redis: bool) {
    let store = if on_redis { "redis" } else { "raft" };
    for release in releases() {
        let mut nodes = Opened::start(&release, Role::Cache, on_redis).await;
        assert_values_preserved(&nodes, store).await;
        let versions = fields(&nodes.facts["cache"][store]).values().map(|fact| number(&fact[1]));
        let last = versions.max().unwrap();
        let set = nodes.dsctl_json(&["cache", "set", "new", "value"]).await;
        assert!(number(&set["version"]) > last, "after version {last}: {set:#}");
        nodes.restart().await;
        assert_values_preserved(&nodes, store).await;
        let found = nodes.dsctl_json(&["cache", "get", "new"]).await;
        assert_eq!((&found["value"], &found["version"]), (&"value".into(), &set["version"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_values_in_raft_from_earlier_releases_are_kept() {
    check_cache_of_each_release(false).await;
}

/// Prepares cache nodes that have Redis settings, and the Raft files of `release` too.
async fn prepare_cache_with_both_stores(release: &Path) -> Opened {
    let nodes = Opened::prepare(release, Role::Cache, true).await;
    for node in &nodes.cluster.nodes {
        fs::rename(nodes.cluster.folder().join("raft").join(&node.name), &node.data_dir).unwrap();
    }
    nodes
}

/// Returns how many nodes have a complete copy of their old Raft files.
fn count_moved_raft_files(nodes: &Opened) -> usize {
    let files = nodes.cluster.nodes.iter().flat_map(|node| fs::read_dir(&node.data_dir).unwrap());
    let paths = files.map(|file| file.unwrap().path());
    paths.filter(|path| path.join("identity").exists() && path.join("log").exists()).count()
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn jobs_in_redis_from_earlier_releases_are_kept_and_processed() {
        for release in releases() {
            let mut nodes = Opened::start(&release, Role::Queue, true).await;
            assert_jobs_preserved(&nodes).await;
            nodes.restart().await;
            assert_jobs_preserved(&nodes).await;
            assert_jobs_can_be_processed(&nodes, "redis").await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn cached_values_in_redis_from_earlier_releases_are_kept() {
        check_cache_of_each_release(true).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn raft_files_from_before_a_switch_to_redis_are_moved_away() {
        for release in releases_with_cache_in_redis() {
            let mut nodes = prepare_cache_with_both_stores(&release).await;
            nodes.cluster.spawn_all().await;
            nodes.cluster.dsctl(&ALL_NODES_SERVE).await.expect(0);
            assert_values_preserved(&nodes, "redis").await;
            assert_eq!(count_moved_raft_files(&nodes), 3);
            for node in &nodes.cluster.nodes {
                node.wait_until_logged("before-redis.").await;
            }
        }
    }

    /// The recording was killed with changes that write-back had acknowledged but not stored.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn cache_that_used_write_back_keeps_what_it_stored_and_repeats_no_version() {
        let recording = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/write-back");
        let mut nodes = Opened::prepare(&recording, Role::Cache, false).await;
        for node in &mut nodes.cluster.nodes {
            node.environment.push(("WRITE_POLICY".to_owned(), "back".to_owned()));
        }
        nodes.cluster.spawn_all().await;
        nodes.cluster.dsctl(&ALL_NODES_SERVE).await.expect(0);
        assert_values_preserved(&nodes, "raft").await;
        for key in nodes.facts["deleted"].as_array().unwrap() {
            nodes.cluster.dsctl(&["cache", "get", key.as_str().unwrap()]).await.expect(66);
        }
        let set = nodes.dsctl_json(&["cache", "set", "unstored", "value"]).await;
        assert!(number(&set["version"]) > number(&nodes.facts["acknowledged_version"]), "{set:#}");
        for (node, has_journal) in nodes.cluster.nodes.iter().zip([true, false, true]) {
            let log = node.logged();
            assert_eq!(log.matches("WRITE_POLICY no longer has an effect").count(), 1, "{log}");
            assert_eq!(log.contains("cache-dirty.log is not empty"), has_journal, "{log}");
        }
        nodes.restart().await;
        assert_values_preserved(&nodes, "raft").await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn upgraded_raft_files_stay_when_the_settings_select_redis() {
        let release = releases_with_cache_in_redis().pop().unwrap();
        let mut nodes = prepare_cache_with_both_stores(&release).await;
        for node in &mut nodes.cluster.nodes {
            node.environment.push(("STORE".to_owned(), "raft".to_owned()));
        }
        nodes.cluster.spawn_all().await;
        nodes.cluster.dsctl(&ALL_NODES_SERVE).await.expect(0);
        nodes.dsctl_json(&["cache", "set", "new", "value"]).await;
        nodes.cluster.wait_for_convergence().await;
        for node in &mut nodes.cluster.nodes {
            node.environment.retain(|(name, _)| name != "STORE");
        }
        nodes.restart().await;
        assert_eq!(nodes.dsctl_json(&["cache", "get", "new"]).await["value"], "value");
        assert_eq!(count_moved_raft_files(&nodes), 0);
    }
}
