//! Tests that batched changes and cache misses each get their own outcome.

use dsync::CallOptions;
use dsync::api::{CacheReply, CacheRequest, KeyRequest};
use dsync_core::cache::op::{Action, Condition, Outcome, VALUE_MAX};
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::cache::test_client::{key, set_if};
use dsync_harness::process::cluster::client_of;
use futures::future::join_all;

/// Sends concurrent increments through all three nodes, and then through one node.
async fn each_increment_has_its_own_sum_and_version(nodes: &Nodes) {
    let hands = [0, 1, 2].map(|at| nodes.at(at));
    let mut all = Vec::new();
    for spread in [3, 1] {
        let add = |at: usize| hands[at % spread].apply_action("n", Action::Increment { by: 1 });
        all.extend(join_all((0..120).map(add)).await.into_iter().map(Result::unwrap));
        assert_eq!(hands[0].get("n").await.unwrap(), Some(all.len().to_string()));
    }
    all.sort_by_key(|changed| changed.version);
    all.dedup_by_key(|changed| changed.version);
    let sums: Vec<_> = all.iter().map(|changed| changed.outcome).collect();
    assert_eq!(sums, (1..=240).map(Outcome::Number).collect::<Vec<_>>());

    hands[0].set("n", &(i64::MAX - 10).to_string()).await.unwrap();
    let add = |_| hands[1].apply_action("n", Action::Increment { by: 1 });
    let all = join_all((0..30).map(add)).await.into_iter().map(Result::unwrap);
    assert_eq!(all.filter(|changed| changed.outcome == Outcome::Overflow).count(), 20);
}

async fn check_last_concurrent_change_is_idempotent(nodes: &Nodes) {
    let client = client_of(vec![nodes.cluster.nodes[0].listen.clone()], "repeater");
    let add = async |request_id| {
        let changes = vec![(key("repeated"), Action::Increment { by: 1 })];
        let options = CallOptions { request_id, ..CallOptions::default() };
        let answer =
            client.cache(CacheRequest::Key(KeyRequest::Do { changes }), options).await.unwrap();
        let Ok(CacheReply::Done(mut all)) = answer.result else { panic!("{answer:?}") };
        (all.remove(0).unwrap().outcome, request_id)
    };
    let last = join_all((1..=20).map(add)).await.into_iter().max().unwrap();
    assert_eq!(add(last.1).await, last);
}

async fn check_per_key_outcomes_with_large_values(nodes: &Nodes) {
    let writer = nodes.at(0);
    let reader = nodes.at(1);
    let names: Vec<_> = (0..40).map(|at| format!("k{at}")).collect();
    let large = |name: &str| name.to_owned() + &"x".repeat(VALUE_MAX - name.len());
    for name in names.iter().step_by(2) {
        writer.set(name, &large(name)).await.unwrap();
    }
    let add = names.iter().map(|name| writer.apply_action(name, set_if("new", Condition::Absent)));
    let added = join_all(add).await;
    let read = join_all(names.iter().map(|name| reader.get(name))).await;
    for (at, (added, read)) in added.into_iter().zip(read).enumerate() {
        let is_new = at % 2 == 1;
        assert_eq!(added.unwrap().outcome == Outcome::Set, is_new, "k{at}");
        let wanted = if is_new { "new".to_owned() } else { large(&names[at]) };
        assert!(read.unwrap() == Some(wanted), "k{at}");
    }
}

#[tokio::test]
async fn batched_changes_get_individual_outcomes() {
    let nodes = Nodes::start(false, "").await;
    each_increment_has_its_own_sum_and_version(&nodes).await;
    check_last_concurrent_change_is_idempotent(&nodes).await;
    check_per_key_outcomes_with_large_values(&nodes).await;
}
