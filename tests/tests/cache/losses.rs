//! Tests killing write-back nodes: the keys that may be lost are listed, and no version is reused.
#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::cognitive_complexity, reason = "a story of many steps")]

use std::collections::BTreeMap;
use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, LostKey};
use dsync_core::cache::backing::SKIP;
use dsync_core::cache::op::{Condition, Outcome};
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::cache::test_client::set_if;
use dsync_tests::process::{Redis, RedisPlan};
use futures::StreamExt as _;
use rustix::process::Signal;

/// Write-back settings under which no dirty key is flushed on a timer during a test.
const BACK: &str = "WRITE_POLICY=back\nCACHE_MAX_DIRTY_MS=60000\n";
/// Number of keys in a test, enough that each node is the home of some.
const KEYS: usize = 24;

async fn list_lost_keys(nodes: &Nodes, at: usize) -> Vec<LostKey> {
    let reply = nodes.at(at).ask(CacheRequest::Lost { from: 0 }).await.unwrap();
    let CacheReply::Lost { items: lost, more: false } = reply else { panic!("another answer") };
    lost
}

/// Returns the lost keys that node `at` lists, indexed by key.
async fn lost_keys_by_name(nodes: &Nodes, at: usize) -> BTreeMap<String, LostKey> {
    let all = list_lost_keys(nodes, at).await.into_iter();
    all.map(|one| (one.key.to_string(), one)).collect()
}

/// A key that a node has changed without writing it to the backing store.
#[derive(Debug)]
struct Dirty {
    name: String,
    home: usize,
    /// The version in the backing store.
    kept: u64,
    /// The version that the node received with the key, or 0 if the key did not exist.
    given: u64,
    /// `first` and `last` are the oldest and newest versions that exist only at the node.
    first: u64,
    last: u64,
}

async fn make_keys_dirty_at(nodes: &Nodes, at: usize) -> Vec<Dirty> {
    let hand = nodes.at(at);
    let mut all = Vec::new();
    for number in 0..KEYS {
        let name = format!("k/{number}");
        // The first write of a new key is written through.
        let kept = nodes.at(number % 2).set(&name, "kept").await.unwrap();
        let given = if number % 2 == at { 0 } else { kept };
        let first = hand.set(&name, "lost").await.unwrap();
        let last = hand.set(&name, "gone").await.unwrap();
        let home = nodes.home_of(&name).await;
        all.push(Dirty { name, home, kept, given, first, last });
    }
    let seen = hand.inspect("k/0").await.unwrap();
    assert_eq!(seen.memory.map(|(version, _)| version), all.first().map(|one| one.kept), "dirty");
    assert!((0..3).all(|home| all.iter().any(|one| one.home == home)), "each is a home");
    all
}

async fn check_dirty_keys_are_listed_as_lost(on_redis: bool) {
    let mut nodes = Nodes::start(on_redis, false, BACK).await;
    let owner = nodes.cluster.nodes.first().unwrap().name.clone();
    let dirty = make_keys_dirty_at(&nodes, 0).await;
    nodes.cluster.node(0).kill();
    nodes.wait_until_serving(2).await;
    let others = [lost_keys_by_name(&nodes, 1).await, lost_keys_by_name(&nodes, 2).await];
    for one in &dirty {
        let lists: Vec<&LostKey> = others.iter().filter_map(|list| list.get(&one.name)).collect();
        if one.home == 0 {
            assert!(lists.is_empty(), "its home is gone too: {one:?}");
            continue;
        }
        let [told] = lists.as_slice() else { panic!("{one:?}: {lists:?}") };
        assert_eq!((&told.node, told.version, told.certain), (&owner, one.given, false), "{one:?}");
    }
    // Check half of the keys before the killed node restarts, and the rest afterwards.
    let (early, late) = dirty.split_at(KEYS / 2);
    for one in early {
        assert_lost_versions_are_not_reused(&nodes, one).await;
    }
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;
    for one in late {
        assert_lost_versions_are_not_reused(&nodes, one).await;
    }
    let own = lost_keys_by_name(&nodes, 0).await;
    for one in &dirty {
        let told = own.get(&one.name).unwrap_or_else(|| panic!("not listed: {one:?}"));
        assert_eq!((&told.node, told.version, told.certain), (&owner, one.first, false), "{one:?}");
    }
    assert_eq!(own.len(), KEYS, "and nothing else");
    // The list survives a restart, and a graceful stop adds nothing to it.
    nodes.cluster.node(0).kill();
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;
    assert_eq!(lost_keys_by_name(&nodes, 0).await, own);
    nodes.at(1).set("k/0", "written when it stops").await.unwrap();
    let before = (list_lost_keys(&nodes, 0).await, list_lost_keys(&nodes, 2).await);
    let stopped = nodes.cluster.node(1);
    stopped.signal(Signal::TERM);
    assert_eq!(stopped.exit_code(Duration::from_secs(8)).await, 0);
    nodes.wait_until_serving(2).await;
    assert_eq!(
        (list_lost_keys(&nodes, 0).await, list_lost_keys(&nodes, 2).await),
        before,
        "it wrote what it had"
    );
    let read = nodes.at(2).get("k/0").await.unwrap();
    assert_eq!(read.as_deref(), Some("written when it stops"));
}

async fn assert_lost_versions_are_not_reused(nodes: &Nodes, one: &Dirty) {
    let hand = nodes.at(1);
    let got = hand.get_with_version(&one.name, None).await.unwrap();
    assert_eq!(got.version, one.kept, "{one:?}");
    for lost in [one.first, one.last] {
        let unmet =
            hand.apply_action(&one.name, set_if("x", Condition::Version(lost))).await.unwrap();
        assert_eq!(unmet.outcome, Outcome::Unmet(Some(one.kept)), "{one:?}");
    }
    for at in [1, 2] {
        let next = nodes.at(at).set(&one.name, "next").await.unwrap();
        assert!(next > one.last, "{next} was given out before: {one:?}");
        let unmet =
            hand.apply_action(&one.name, set_if("x", Condition::Version(one.last))).await.unwrap();
        assert_eq!(unmet.outcome, Outcome::Unmet(Some(next)), "{one:?}");
    }
}

#[tokio::test]
async fn dirty_keys_of_a_killed_node_are_listed_as_lost_on_raft() {
    check_dirty_keys_are_listed_as_lost(false).await;
}

#[tokio::test]
async fn dirty_keys_of_a_killed_node_are_listed_as_lost_on_redis() {
    check_dirty_keys_are_listed_as_lost(true).await;
}

/// The dead node's keys are requested immediately, so their homes fence the node off before the
/// view changes.
async fn check_version_skips_after_a_crash(on_redis: bool) {
    let mut nodes = Nodes::start(on_redis, false, BACK).await;
    let dirty = make_keys_dirty_at(&nodes, 0).await;
    let before = dirty.iter().map(|one| one.last).max().unwrap();
    nodes.cluster.node(0).kill();
    let hand = nodes.at(1);
    let set = async |one: &Dirty| {
        // The write may fail while the view changes.
        if let Ok(next) = hand.set(&one.name, "next").await {
            assert!(next > one.last, "{next} was given out before: {one:?}");
        }
    };
    futures::future::join_all(dirty.iter().map(set)).await;
    nodes.wait_until_serving(2).await;
    let skips = (hand.set("new", "x").await.unwrap() - before) / SKIP;
    // Expect one skip for each of the two homes and one for the next view. A busy machine may
    // change the view again.
    assert!(skips <= 6, "versions were skipped {skips} times");
}

#[tokio::test]
async fn a_node_crash_skips_versions_only_once_per_home_node_on_raft() {
    check_version_skips_after_a_crash(false).await;
}

#[tokio::test]
async fn a_node_crash_skips_versions_only_once_per_home_node_on_redis() {
    check_version_skips_after_a_crash(true).await;
}

/// A killed write-through node loses nothing, lists no lost keys, and keeps no journal of dirty
/// keys.
#[tokio::test]
async fn a_killed_write_through_node_loses_nothing() {
    let mut nodes = Nodes::start(false, false, "").await;
    for number in 0..KEYS {
        let name = format!("k/{number}");
        let hand = nodes.at(0);
        hand.set(&name, "one").await.unwrap();
        assert!(hand.get(&name).await.unwrap().is_some());
        hand.set(&name, "two").await.unwrap();
    }
    let versions = nodes.at(1).get_with_version("k/0", None).await.unwrap().version;
    nodes.cluster.node(0).kill();
    nodes.wait_until_serving(2).await;
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;
    for at in 0..3 {
        assert_eq!(list_lost_keys(&nodes, at).await, Vec::new());
    }
    let next = nodes.at(1).set("k/0", "three").await.unwrap();
    assert!(next > versions && next < 1_000, "no version is passed over: {next}");
    let folder = nodes.cluster.folder().to_owned();
    let mut folders = vec![folder];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().flatten() {
            assert_ne!(entry.file_name(), "cache-dirty.log");
            folders.extend(entry.path().is_dir().then(|| entry.path()));
        }
    }
}

/// A node is killed, and another leaves before that is noticed, so the next view still has the
/// killed node. Its dirty keys must be listed once a later view drops it.
#[tokio::test]
async fn lost_keys_are_listed_even_after_an_intervening_view_change() {
    let mut nodes = Nodes::start(true, false, BACK).await;
    let dirty = make_keys_dirty_at(&nodes, 0).await;
    nodes.cluster.node(0).kill();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let leaver = nodes.cluster.node(1);
    leaver.signal(Signal::TERM);
    assert_eq!(leaver.exit_code(Duration::from_secs(8)).await, 0);
    nodes.wait_until_serving(1).await;
    let listed = lost_keys_by_name(&nodes, 2).await;
    let missing: Vec<&Dirty> =
        dirty.iter().filter(|one| one.home == 2 && !listed.contains_key(&one.name)).collect();
    assert!(missing.is_empty(), "not listed: {missing:?}");
    assert!(listed.values().all(|one| !one.certain && one.node == "node-cache-1"), "{listed:?}");
}

/// Stops and restarts nodes gracefully while one of them has thousands of dirty keys.
/// `DSYNC_DIRTY_KEYS` overrides the number of keys.
async fn nothing_is_lost_by_planned_stops(on_redis: bool) {
    let many = std::env::var("DSYNC_DIRTY_KEYS").map_or(4_000_usize, |text| text.parse().unwrap());
    let mut nodes = Nodes::start(on_redis, false, BACK).await;
    let set_all = async |nodes: &Nodes, text: &str| {
        let hand = nodes.at(0);
        let sets = (0..many).map(|number| {
            let hand = hand.clone();
            let name = format!("many/{number}");
            let text = text.to_owned();
            async move { hand.set(&name, &text).await.unwrap() }
        });
        let sets: Vec<_> = sets.collect();
        futures::stream::iter(sets).buffer_unordered(64).collect::<Vec<_>>().await;
    };
    set_all(&nodes, "early").await;
    for (text, stops) in [("later", 1), ("final", 0)] {
        set_all(&nodes, text).await;
        let node = nodes.cluster.node(stops);
        node.signal(Signal::TERM);
        assert_eq!(node.exit_code(Duration::from_secs(20)).await, 0);
        nodes.wait_until_serving(2).await;
        for number in (0..many).step_by(29) {
            let name = format!("many/{number}");
            assert_eq!(nodes.at(2).get(&name).await.unwrap().as_deref(), Some(text), "{name}");
        }
        nodes.cluster.spawn_all().await;
        nodes.wait_until_serving(3).await;
    }
    for at in 0..3 {
        assert_eq!(list_lost_keys(&nodes, at).await, Vec::new());
    }
}

#[tokio::test]
async fn planned_stops_lose_nothing_on_raft() {
    nothing_is_lost_by_planned_stops(false).await;
}

#[tokio::test]
async fn planned_stops_lose_nothing_on_redis() {
    nothing_is_lost_by_planned_stops(true).await;
}

/// A stopping node gives the others a second to take over, but waits longer to flush its dirty
/// keys.
#[tokio::test]
async fn a_planned_stop_waits_for_a_backing_store_that_stalls() {
    let mut nodes = Nodes::start(true, false, &format!("{BACK}CACHE_LEASE_MS=6000\n")).await;
    let dirty = make_keys_dirty_at(&nodes, 0).await;
    nodes.redis.as_ref().unwrap().suspend();
    nodes.cluster.node(0).signal(Signal::TERM);
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    nodes.redis.as_ref().unwrap().resume();
    assert_eq!(nodes.cluster.node(0).exit_code(Duration::from_secs(20)).await, 0);
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;
    for at in 0..3 {
        assert_eq!(list_lost_keys(&nodes, at).await, Vec::new());
    }
    for one in &dirty {
        assert_eq!(nodes.at(1).get(&one.name).await.unwrap().as_deref(), Some("gone"), "{one:?}");
    }
}

/// Redis, without persistence, restarts together with all nodes, so no running process remembers
/// the earlier versions.
#[tokio::test]
async fn versions_are_not_reused_after_the_store_loses_all_data() {
    let redis = Redis::start(RedisPlan::default()).await;
    let mut nodes = Nodes::start_on(Some(redis), false, "").await;
    let mut last = 0;
    for round in 0..3 {
        let given = nodes.at(round).set("k", "x").await.unwrap();
        assert!(given > last, "version {given} after {last}");
        last = given;
        nodes.cluster.kill_all();
        nodes.redis.as_mut().unwrap().restart().await;
        nodes.cluster.spawn_all().await;
        nodes.wait_until_serving(3).await;
    }
}
