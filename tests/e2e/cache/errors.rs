//! Tests that a cache node rejects invalid requests.

use dsync::api::{CacheReply, CacheRequest, Changed, KEYS_MAX, KeyRequest};
use dsync_core::cache::op::{
    Action, Bytes, Condition, Outcome, TAGS_MAX, TTL_STORED_MAX_MS, VALUE_MAX, Value,
    normalize_tags,
};
use dsync_core::protocol::name::{NAME_MAX, Name};
use dsync_core::{Code, Effect, Fault};
use dsync_harness::cache::CacheTestClient;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::cache::test_client::{key, set};

fn set_action_of_size(bytes: usize, tags: usize, ttl_ms: Option<u64>) -> Action {
    let tags = (0..tags).map(|n| key(&format!("tag-{n}"))).collect();
    let value = Value { bytes: Bytes::from(vec![b'x'; bytes]), tags: normalize_tags(tags) };
    Action::Set { value, condition: Condition::Always, ttl_ms }
}

fn assert_rejected_without_effect(fault: &Fault, code: Code) {
    assert_eq!((fault.code, fault.effect), (code, Effect::None), "{fault:?}");
}

#[tokio::test]
async fn bad_requests_are_refused_and_nothing_is_done() {
    let nodes = Nodes::start(false, "").await;
    let client = nodes.at(0);
    client.set("k", "one").await.unwrap();
    for (action, code) in [
        (set_action_of_size(VALUE_MAX + 1, 0, None), Code::LimitReached),
        (set_action_of_size(1, TAGS_MAX + 1, None), Code::InvalidArgument),
        (set_action_of_size(1, 0, Some(0)), Code::InvalidArgument),
        (set_action_of_size(1, 0, Some(TTL_STORED_MAX_MS + 1)), Code::InvalidArgument),
    ] {
        assert_rejected_without_effect(&client.apply_action("k", action).await.unwrap_err(), code);
    }
    // One invalid change fails the whole request, before any change is applied.
    let changes = vec![(key("k"), set("two")), (key("l"), set_action_of_size(1, 0, Some(0)))];
    assert_rejected_without_effect(
        &client.ask(CacheRequest::Key(KeyRequest::Do { changes })).await.unwrap_err(),
        Code::InvalidArgument,
    );
    let keys = |count: usize| (0..count).map(|n| key(&format!("k{n}"))).collect::<Vec<_>>();
    for count in [0, KEYS_MAX + 1] {
        let request = CacheRequest::Key(KeyRequest::Get { keys: keys(count), max_stale_ms: None });
        assert_rejected_without_effect(
            &client.ask(request).await.unwrap_err(),
            Code::InvalidArgument,
        );
        let changes = keys(count).into_iter().map(|key| (key, set("x"))).collect();
        let request = CacheRequest::Key(KeyRequest::Do { changes });
        assert_rejected_without_effect(
            &client.ask(request).await.unwrap_err(),
            Code::InvalidArgument,
        );
    }
    // An invalid key is rejected before a request can be built.
    for text in ["", &"k".repeat(NAME_MAX + 1), "a\nb"] {
        let fault = Name::parse("key", text).unwrap_err();
        assert_rejected_without_effect(&fault, Code::InvalidArgument);
    }
    assert_eq!(client.get("k").await.unwrap().as_deref(), Some("one"));
    check_requests_at_the_limits_succeed(&client).await;
    check_invalid_increments_fail(&client).await;
}

async fn check_requests_at_the_limits_succeed(client: &CacheTestClient) {
    let largest = set_action_of_size(VALUE_MAX, TAGS_MAX, Some(TTL_STORED_MAX_MS));
    assert_eq!(client.apply_action("large", largest).await.unwrap().outcome, Outcome::Set);
    let got = client.get_with_version("large", None).await.unwrap().value.unwrap();
    assert_eq!((got.bytes.as_slice().len(), got.tags.len()), (VALUE_MAX, TAGS_MAX));
    let longest = "k".repeat(NAME_MAX);
    client.set(&longest, "x").await.unwrap();
    assert_eq!(client.get(&longest).await.unwrap().as_deref(), Some("x"));
    let keys = (0..KEYS_MAX).map(|n| key(&format!("k{n}"))).collect();
    let reply =
        client.ask(CacheRequest::Key(KeyRequest::Get { keys, max_stale_ms: None })).await.unwrap();
    let CacheReply::Read(got) = reply else { panic!("another answer") };
    assert_eq!(got.len(), KEYS_MAX);
    assert!(got.iter().all(|one| one.value.is_none()));
}

async fn check_invalid_increments_fail(client: &CacheTestClient) {
    let add = |by| Action::Increment { by };
    for text in ["", "x", "1.5", "+1", "007", " 1", "9223372036854775808"] {
        client.set("n", text).await.unwrap();
        let Changed { outcome, .. } = client.apply_action("n", add(1)).await.unwrap();
        assert_eq!(outcome, Outcome::NotANumber, "{text:?}");
        assert_eq!(client.get("n").await.unwrap().as_deref(), Some(text), "it is as it was");
    }
    client.set("n", &i64::MIN.to_string()).await.unwrap();
    assert_eq!(client.apply_action("n", add(-1)).await.unwrap().outcome, Outcome::Overflow);
    assert_eq!(
        client.apply_action("n", add(1)).await.unwrap().outcome,
        Outcome::Number(i64::MIN + 1)
    );
}
