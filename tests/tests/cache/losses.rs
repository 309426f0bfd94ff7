//! Nodes that write back and are killed: who lists what may be lost, and that no version comes back.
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

/// Nothing is written by itself while the test runs.
const BACK: &str = "WRITE_POLICY=back\nCACHE_MAX_DIRTY_MS=60000\n";
/// Keys of a test: each node is the home of some.
const KEYS: usize = 24;

async fn lost(nodes: &Nodes, at: usize) -> Vec<LostKey> {
    let reply = nodes.at(at).ask(CacheRequest::Lost { from: 0 }).await.unwrap();
    let CacheReply::Lost { items: lost, more: false } = reply else { panic!("another answer") };
    lost
}

/// What a node lists, by key.
async fn listed(nodes: &Nodes, at: usize) -> BTreeMap<String, LostKey> {
    let all = lost(nodes, at).await.into_iter();
    all.map(|one| (one.key.to_string(), one)).collect()
}

/// A key that a node has changed without the backing store.
#[derive(Debug)]
struct Dirty {
    name: String,
    home: usize,
    /// What the backing store has.
    kept: u64,
    /// What the node was given: 0 for a key that was not there.
    given: u64,
    /// The first and the last that only the node has.
    first: u64,
    last: u64,
}

async fn dirty_at(nodes: &Nodes, at: usize) -> Vec<Dirty> {
    let hand = nodes.at(at);
    let mut all = Vec::new();
    for number in 0..KEYS {
        let name = format!("k/{number}");
        // A key that was not there is written through.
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

async fn what_a_killed_node_had_is_listed(on_redis: bool) {
    let mut nodes = Nodes::start(on_redis, false, BACK).await;
    let owner = nodes.cluster.nodes.first().unwrap().name.clone();
    let dirty = dirty_at(&nodes, 0).await;
    nodes.cluster.node(0).kill();
    nodes.all_serve(2).await;
    let others = [listed(&nodes, 1).await, listed(&nodes, 2).await];
    for one in &dirty {
        let lists: Vec<&LostKey> = others.iter().filter_map(|list| list.get(&one.name)).collect();
        if one.home == 0 {
            assert!(lists.is_empty(), "its home is gone too: {one:?}");
            continue;
        }
        let [told] = lists.as_slice() else { panic!("{one:?}: {lists:?}") };
        assert_eq!((&told.node, told.version, told.certain), (&owner, one.given, false), "{one:?}");
    }
    // Before the dead node is back, and after it.
    let (early, late) = dirty.split_at(KEYS / 2);
    for one in early {
        no_version_comes_back(&nodes, one).await;
    }
    nodes.cluster.spawn_all().await;
    nodes.all_serve(3).await;
    for one in late {
        no_version_comes_back(&nodes, one).await;
    }
    let own = listed(&nodes, 0).await;
    for one in &dirty {
        let told = own.get(&one.name).unwrap_or_else(|| panic!("not listed: {one:?}"));
        assert_eq!((&told.node, told.version, told.certain), (&owner, one.first, false), "{one:?}");
    }
    assert_eq!(own.len(), KEYS, "and nothing else");
    // What was listed before is listed by the run after it; who stops takes nothing along.
    nodes.cluster.node(0).kill();
    nodes.cluster.spawn_all().await;
    nodes.all_serve(3).await;
    assert_eq!(listed(&nodes, 0).await, own);
    nodes.at(1).set("k/0", "written when it stops").await.unwrap();
    let before = (lost(&nodes, 0).await, lost(&nodes, 2).await);
    let stopped = nodes.cluster.node(1);
    stopped.signal(Signal::TERM);
    assert_eq!(stopped.exit_code(Duration::from_secs(8)).await, 0);
    nodes.all_serve(2).await;
    assert_eq!((lost(&nodes, 0).await, lost(&nodes, 2).await), before, "it wrote what it had");
    let read = nodes.at(2).get("k/0").await.unwrap();
    assert_eq!(read.as_deref(), Some("written when it stops"));
}

async fn no_version_comes_back(nodes: &Nodes, one: &Dirty) {
    let hand = nodes.at(1);
    let got = hand.got(&one.name, None).await.unwrap();
    assert_eq!(got.version, one.kept, "{one:?}");
    for lost in [one.first, one.last] {
        let unmet = hand.act(&one.name, set_if("x", Condition::Version(lost))).await.unwrap();
        assert_eq!(unmet.outcome, Outcome::Unmet(Some(one.kept)), "{one:?}");
    }
    for at in [1, 2] {
        let next = nodes.at(at).set(&one.name, "next").await.unwrap();
        assert!(next > one.last, "{next} was given out before: {one:?}");
        let unmet = hand.act(&one.name, set_if("x", Condition::Version(one.last))).await.unwrap();
        assert_eq!(unmet.outcome, Outcome::Unmet(Some(next)), "{one:?}");
    }
}

#[tokio::test]
async fn what_a_killed_node_had_is_listed_on_raft() {
    what_a_killed_node_had_is_listed(false).await;
}

#[tokio::test]
async fn what_a_killed_node_had_is_listed_on_redis() {
    what_a_killed_node_had_is_listed(true).await;
}

/// The keys of the dead node are wanted at once, so their homes fence it off before the view changes.
async fn a_death_skips_versions_once_for_each_home(on_redis: bool) {
    let mut nodes = Nodes::start(on_redis, false, BACK).await;
    let dirty = dirty_at(&nodes, 0).await;
    let before = dirty.iter().map(|one| one.last).max().unwrap();
    nodes.cluster.node(0).kill();
    let hand = nodes.at(1);
    let set = async |one: &Dirty| {
        // It may fail while the view changes.
        if let Ok(next) = hand.set(&one.name, "next").await {
            assert!(next > one.last, "{next} was given out before: {one:?}");
        }
    };
    futures::future::join_all(dirty.iter().map(set)).await;
    nodes.all_serve(2).await;
    let skips = (hand.set("new", "x").await.unwrap() - before) / SKIP;
    // Two homes and the next view; a busy machine may change the view again.
    assert!(skips <= 6, "versions were skipped {skips} times");
}

#[tokio::test]
async fn a_death_skips_versions_once_for_each_home_on_raft() {
    a_death_skips_versions_once_for_each_home(false).await;
}

#[tokio::test]
async fn a_death_skips_versions_once_for_each_home_on_redis() {
    a_death_skips_versions_once_for_each_home(true).await;
}

/// Of a node that writes through nothing is lost, and nothing is listed; nor is there a file.
#[tokio::test]
async fn a_node_that_writes_through_takes_nothing_along() {
    let mut nodes = Nodes::start(false, false, "").await;
    for number in 0..KEYS {
        let name = format!("k/{number}");
        let hand = nodes.at(0);
        hand.set(&name, "one").await.unwrap();
        assert!(hand.get(&name).await.unwrap().is_some());
        hand.set(&name, "two").await.unwrap();
    }
    let versions = nodes.at(1).got("k/0", None).await.unwrap().version;
    nodes.cluster.node(0).kill();
    nodes.all_serve(2).await;
    nodes.cluster.spawn_all().await;
    nodes.all_serve(3).await;
    for at in 0..3 {
        assert_eq!(lost(&nodes, at).await, Vec::new());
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

/// A node is killed, and before anybody has noticed another one leaves: the killed one is still in the
/// next view. What it had is listed when it misses in the one after it.
#[tokio::test]
async fn what_a_killed_node_had_is_listed_though_another_view_comes_first() {
    let mut nodes = Nodes::start(true, false, BACK).await;
    let dirty = dirty_at(&nodes, 0).await;
    nodes.cluster.node(0).kill();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let leaver = nodes.cluster.node(1);
    leaver.signal(Signal::TERM);
    assert_eq!(leaver.exit_code(Duration::from_secs(8)).await, 0);
    nodes.all_serve(1).await;
    let listed = listed(&nodes, 2).await;
    let missing: Vec<&Dirty> =
        dirty.iter().filter(|one| one.home == 2 && !listed.contains_key(&one.name)).collect();
    assert!(missing.is_empty(), "not listed: {missing:?}");
    assert!(listed.values().all(|one| !one.certain && one.node == "node-cache-1"), "{listed:?}");
}

/// Nodes come and go as planned while one of them has thousands of changes that the backing store has not.
/// `DSYNC_DIRTY_KEYS` asks for more.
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
        nodes.all_serve(2).await;
        for number in (0..many).step_by(29) {
            let name = format!("many/{number}");
            assert_eq!(nodes.at(2).get(&name).await.unwrap().as_deref(), Some(text), "{name}");
        }
        nodes.cluster.spawn_all().await;
        nodes.all_serve(3).await;
    }
    for at in 0..3 {
        assert_eq!(lost(&nodes, at).await, Vec::new());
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

/// A node that stops gives the others a second to take over. Its dirty keys have longer.
#[tokio::test]
async fn a_planned_stop_waits_for_a_backing_store_that_stalls() {
    let mut nodes = Nodes::start(true, false, &format!("{BACK}CACHE_LEASE_MS=6000\n")).await;
    let dirty = dirty_at(&nodes, 0).await;
    nodes.redis.as_ref().unwrap().stop();
    nodes.cluster.node(0).signal(Signal::TERM);
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    nodes.redis.as_ref().unwrap().cont();
    assert_eq!(nodes.cluster.node(0).exit_code(Duration::from_secs(20)).await, 0);
    nodes.cluster.spawn_all().await;
    nodes.all_serve(3).await;
    for at in 0..3 {
        assert_eq!(lost(&nodes, at).await, Vec::new());
    }
    for one in &dirty {
        assert_eq!(nodes.at(1).get(&one.name).await.unwrap().as_deref(), Some("gone"), "{one:?}");
    }
}

/// Redis, which keeps nothing on disk, and all nodes start anew at once: nobody knows what there was.
#[tokio::test]
async fn a_memory_that_has_forgotten_everything_gives_no_version_again() {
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
        nodes.all_serve(3).await;
    }
}
