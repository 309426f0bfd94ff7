//! Tests three cache nodes: ordinary use, and node failures.
#![expect(clippy::cognitive_complexity, reason = "a story of many steps")]

use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, KeyRequest, Source};
use dsync_core::Code;
use dsync_core::cache::command::Selector;
use dsync_core::cache::op::Key;
use dsync_core::cache::op::{Action, Bytes, Condition, Outcome, Value, normalize_tags};
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::cache::test_client::{key, set_if, text};
use dsync_harness::timeouts::assert_within;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

/// A lease that is long enough to tell a wait for it from other delays.
const LEASE: Duration = Duration::from_secs(2);

async fn check_conditions_increments_and_ttls(nodes: &Nodes) {
    let [a, b] = [nodes.at(0), nodes.at(1)];
    let two = a.get_with_version("k", None).await.unwrap().version;
    let unmet = a.apply_action("k", set_if("x", Condition::Absent)).await.unwrap();
    assert_eq!(unmet.outcome, Outcome::Unmet(Some(two)));
    let met = b.apply_action("k", set_if("three", Condition::Version(two))).await.unwrap();
    assert_eq!(met.outcome, Outcome::Set);
    let unmet = a.apply_action("k", set_if("x", Condition::Version(two))).await.unwrap();
    assert_eq!(unmet.outcome, Outcome::Unmet(Some(met.version)));
    let add = |by| Action::Increment { by };
    assert_eq!(a.apply_action("n", add(5)).await.unwrap().outcome, Outcome::Number(5));
    assert_eq!(b.apply_action("n", add(-7)).await.unwrap().outcome, Outcome::Number(-2));
    assert_eq!(b.apply_action("k", add(1)).await.unwrap().outcome, Outcome::NotANumber);
    let delete = || Action::Delete { condition: Condition::Always };
    assert_eq!(b.apply_action("k", delete()).await.unwrap().outcome, Outcome::Deleted(true));
    assert_eq!(a.apply_action("k", delete()).await.unwrap().outcome, Outcome::Deleted(false));
    assert_eq!(a.get("k").await.unwrap(), None);
    let value = Value { bytes: Bytes::from(&b"short"[..]), tags: normalize_tags(Vec::new()) };
    let brief = Action::Set { value, condition: Condition::Always, ttl_ms: Some(3_000) };
    a.apply_action("t", brief).await.unwrap();
    let got = b.get_with_version("t", None).await.unwrap();
    assert!(got.value.is_some() && got.ttl_ms.is_some_and(|left| left <= 3_000), "{got:?}");
    sleep(Duration::from_millis(3_500)).await;
    for client in [&a, &b] {
        assert_eq!(client.get("t").await.unwrap(), None, "its time is over");
    }
}

async fn check_batches_and_invalidation(nodes: &Nodes) {
    let [a, b] = [nodes.at(0), nodes.at(1)];
    let tagged = |text: &str| {
        let value = Value {
            bytes: Bytes::from(text.as_bytes()),
            tags: normalize_tags(vec![key("red"), key("new")]),
        };
        Action::Set { value, condition: Condition::Always, ttl_ms: None }
    };
    let mut changes: Vec<_> =
        (0..40).map(|n| (key(&format!("p/{n:02}")), tagged(&n.to_string()))).collect();
    changes.push((key("q/1"), tagged("q")));
    let CacheReply::Done(done) =
        a.ask(CacheRequest::Key(KeyRequest::Do { changes })).await.unwrap()
    else {
        panic!("another answer")
    };
    assert_eq!(done.len(), 41);
    assert!(done.iter().all(|one| one.as_ref().unwrap().outcome == Outcome::Set));
    let keys = (0..40).map(|n| key(&format!("p/{n:02}"))).collect();
    let request = CacheRequest::Key(KeyRequest::Get { keys, max_stale_ms: None });
    let CacheReply::Read(got) = b.ask(request).await.unwrap() else { panic!("another answer") };
    let texts: Vec<String> = got.iter().map(|got| text(got.value.as_ref().unwrap())).collect();
    assert_eq!(texts, (0..40).map(|n| n.to_string()).collect::<Vec<_>>());
    assert_eq!(b.invalidate(Selector::Prefix("p/".to_owned())).await.unwrap(), 40);
    assert_eq!(b.get("p/07").await.unwrap(), None);
    assert_eq!(a.get("q/1").await.unwrap().as_deref(), Some("q"));
    assert_eq!(b.invalidate(Selector::Tag(key("red"))).await.unwrap(), 1);
    assert_eq!(a.get("q/1").await.unwrap(), None);
}

/// Checks that several changes to one key in a request are applied in order, and that each result
/// is returned at the position of its change.
async fn check_repeated_key_in_one_batch(nodes: &Nodes) {
    let [a, b] = [nodes.at(0), nodes.at(1)];
    let names = ["o/z", "o/a", "o/z", "o/m", "o/a", "o/z"];
    let set = |(name, number): (&&str, u32)| {
        let value = Value {
            bytes: Bytes::from(number.to_string().as_bytes()),
            tags: normalize_tags(vec![]),
        };
        (key(name), Action::Set { value, condition: Condition::Always, ttl_ms: None })
    };
    let changes = names.iter().zip(0..).map(set).collect();
    let CacheReply::Done(done) =
        a.ask(CacheRequest::Key(KeyRequest::Do { changes })).await.unwrap()
    else {
        panic!("another answer")
    };
    let versions: Vec<u64> = done.into_iter().map(|one| one.unwrap().version).collect();
    assert_eq!(versions.len(), names.len());
    for (name, last) in [("o/z", 5), ("o/a", 4), ("o/m", 3)] {
        let of_key = names.iter().zip(&versions).filter(|(other, _)| **other == name);
        assert!(of_key.map(|(_, version)| version).is_sorted_by(|one, next| one < next), "{name}");
        let got = b.get_with_version(name, None).await.unwrap();
        assert_eq!((text(&got.value.unwrap()), got.version), (last.to_string(), versions[last]));
    }
}

/// A key that loses its tag while the tag is invalidated keeps its value.
async fn check_tag_removed_during_invalidation(nodes: &Nodes) {
    let [a, b] = [nodes.at(0), nodes.at(1)];
    let tags = normalize_tags(vec![key("t")]);
    for round in 0..20 {
        let names: Vec<_> = (0..100).map(|n| key(&format!("t/{n:02}"))).collect();
        let tagged = |name: &Key| {
            let value = Value { bytes: Bytes::from(&b"old"[..]), tags: tags.clone() };
            (name.clone(), Action::Set { value, condition: Condition::Always, ttl_ms: None })
        };
        let changes = names.iter().map(tagged).collect();
        let CacheReply::Done(done) =
            a.ask(CacheRequest::Key(KeyRequest::Do { changes })).await.unwrap()
        else {
            panic!("another answer")
        };
        assert!(done.iter().all(Result::is_ok), "{done:?}");
        let (deleted, set) = tokio::join!(b.invalidate(Selector::Tag(key("t"))), async {
            sleep(Duration::from_millis(round % 10)).await;
            a.apply_action("t/99", unconditional_set("new")).await
        });
        assert!(deleted.unwrap() >= 99 && set.unwrap().outcome == Outcome::Set);
        assert_eq!(b.get("t/99").await.unwrap().as_deref(), Some("new"), "round {round}");
        assert_eq!(b.get("t/00").await.unwrap(), None);
    }
}

fn unconditional_set(text: &str) -> Action {
    let value = Value { bytes: Bytes::from(text.as_bytes()), ..Value::default() };
    Action::Set { value, condition: Condition::Always, ttl_ms: None }
}

/// Starts nodes whose lease is `LEASE`, and returns them with the leader and the two followers.
async fn start_with_long_lease() -> (Nodes, [usize; 3]) {
    let lines = format!("CACHE_LEASE_MS={}\n", LEASE.as_millis());
    let nodes = Nodes::start(false, &lines).await;
    nodes.wait_for_read_leases(0).await;
    let leader = nodes.cluster.wait_for_leader().await.at;
    (nodes, [0, 1, 2].map(|offset| (leader + offset) % 3))
}

#[tokio::test]
async fn without_a_majority_requests_fail_unless_stale_reads_are_allowed() {
    let (mut nodes, [leader, follower, survivor]) = start_with_long_lease().await;
    nodes.at(leader).set("k", "one").await.unwrap();
    let client = nodes.at(survivor).with_timeout(Duration::from_secs(2));
    let is_local = async || {
        (client.get_with_version("k", None).await.ok()?.from == Source::Shared).then_some(())
    };
    nodes.cluster.wait_until("a read at the node itself", is_local).await;
    nodes.cluster.node(leader).kill();
    nodes.cluster.node(follower).kill();
    sleep(LEASE + Duration::from_millis(500)).await;
    let fault = client.get("k").await.unwrap_err();
    assert_eq!(fault.code, Code::Unavailable, "{fault:?}");
    let stale = client.get_with_version("k", Some(60_000)).await.unwrap();
    assert!(matches!(stale.from, Source::Stale(age) if age < 10_000), "{stale:?}");
    assert_eq!(text(stale.value.as_ref().unwrap()), "one");
    let fault = client.get_with_version("k", Some(1)).await.unwrap_err();
    assert_eq!(fault.code, Code::Unavailable, "older than that: {fault:?}");
    let fault = client.set("other", "x").await.unwrap_err();
    assert_eq!(fault.code, Code::Unavailable, "{fault:?}");
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;
    assert_eq!(nodes.at(survivor).get("k").await.unwrap().as_deref(), Some("one"));
    nodes.at(leader).set("k", "two").await.unwrap();
    assert_eq!(nodes.at(survivor).get("k").await.unwrap().as_deref(), Some("two"));
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn a_value_goes_from_node_to_node() {
        let nodes = Nodes::start(false, "").await;
        let [a, b, c] = [nodes.at(0), nodes.at(1), nodes.at(2)];
        assert_eq!(a.get("k").await.unwrap(), None);
        let first = b.set("k", "one").await.unwrap();
        assert_eq!(a.get("k").await.unwrap().as_deref(), Some("one"), "not the absence it had");
        let got = a.get_with_version("k", None).await.unwrap();
        assert_eq!((got.version, got.ttl_ms), (first, None));
        for client in [&b, &c] {
            assert_eq!(client.get("k").await.unwrap().as_deref(), Some("one"));
            let is_local = async || {
                (client.get_with_version("k", None).await.unwrap().from == Source::Shared)
                    .then_some(())
            };
            nodes.cluster.wait_until("a read at the node itself", is_local).await;
        }
        let second = c.set("k", "two").await.unwrap();
        assert!(second > first);
        for client in [&a, &b, &c] {
            assert_eq!(client.get("k").await.unwrap().as_deref(), Some("two"));
        }
        let seen = a.inspect("k").await.unwrap();
        assert_eq!(seen.memory, Some((second, 3)));
        assert_eq!(seen.lines.len(), 3);
        // A node that has lagged is without a lease for a moment, and then shows no version.
        let is_current =
            |line: &dsync::api::LineView| line.version == Some(second) || line.lease_ms.is_none();
        assert!(seen.lines.iter().all(|(_, line)| is_current(line.as_ref().unwrap())), "{seen:?}");
        check_conditions_increments_and_ttls(&nodes).await;
        check_batches_and_invalidation(&nodes).await;
        check_repeated_key_in_one_batch(&nodes).await;
        Box::pin(check_tag_removed_during_invalidation(&nodes)).await;
    }

    /// A killed leader is replaced, and one that stops gracefully is replaced without waiting for
    /// its lease.
    #[tokio::test]
    async fn a_leader_ends_and_another_node_serves_its_keys() {
        let (mut nodes, [leader, other, _]) = start_with_long_lease().await;
        nodes.at(leader).set("k", "one").await.unwrap();
        nodes.cluster.node(leader).kill();
        let begun = Instant::now();
        let patient = nodes.at(other).with_timeout(Duration::from_secs(15));
        assert_eq!(patient.get("k").await.unwrap().as_deref(), Some("one"));
        println!("a read after the leader was killed: {:?}", begun.elapsed());
        patient.set("k", "two").await.unwrap();
        println!("a write after the leader was killed: {:?}", begun.elapsed());
        nodes.cluster.spawn_all().await;
        nodes.wait_until_serving(3).await;
        nodes.wait_for_read_leases(0).await;
        let leader = nodes.cluster.wait_for_leader().await.at;
        let other = (leader + 1) % 3;
        assert_eq!(nodes.at(other).get("k").await.unwrap().as_deref(), Some("two"));
        nodes.cluster.nodes[leader].signal(Signal::TERM);
        assert_eq!(nodes.cluster.node(leader).exit_code(Duration::from_secs(8)).await, 0);
        let begun = Instant::now();
        nodes.at(other).set("k", "three").await.unwrap();
        let took = begun.elapsed();
        println!("a write after the leader stopped: {took:?}");
        // The lease of a node that has left must not delay the write.
        assert_within(took, LEASE);
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn an_unresponsive_reader_delays_writes_for_at_most_its_lease() {
        let (mut nodes, [leader, writer, reader]) = start_with_long_lease().await;
        nodes.at(writer).set("k", "one").await.unwrap();
        for at in [leader, writer, reader] {
            assert_eq!(nodes.at(at).get("k").await.unwrap().as_deref(), Some("one"));
        }
        nodes.cluster.nodes[reader].signal(Signal::STOP);
        let begun = Instant::now();
        nodes.at(writer).set("k", "two").await.unwrap();
        let took = begun.elapsed();
        println!("a writer was held up for {took:?} by a node that stands still");
        nodes.cluster.nodes[reader].signal(Signal::CONT);
        let read = nodes.at(reader).get("k").await.unwrap();
        assert_eq!(read.as_deref(), Some("two"), "what it had is over");
        assert_within(took, LEASE.mul_f64(1.1) + Duration::from_secs(1));
        nodes.wait_until_serving(3).await;
        assert_eq!(nodes.at(reader).get("k").await.unwrap().as_deref(), Some("two"));
        nodes.cluster.node(reader).kill();
        nodes.at(writer).set("k", "three").await.unwrap();
        nodes.cluster.spawn_all().await;
        nodes.wait_until_serving(3).await;
        assert_eq!(nodes.at(reader).get("k").await.unwrap().as_deref(), Some("three"));
    }
}
