//! The output of every `dsctl cache` command in every format, from fixed data.

use std::time::Duration;

use dsync::cache::{
    Bytes, CacheStats, Inspected, LineView, LongKey as Key, LongKeyView as KeyView, LostKey, Read,
    Selector, Source, Tag, ViewMember, ViewReport,
};
use dsync_core::Fault;
use dsync_core::cache::command::Size;
use dsync_core::node::Role;
use dsync_ops::cache::{
    CacheDeletionList, CacheInspection, CacheInvalidation, CacheKeyList, CacheLostList, CacheSet,
    CacheSetList, CacheStatsList, CacheSum, CacheValue, CacheValueList, CacheView, KeyResult, Rate,
    Rates,
};
use dsync_ops::node::{NodeRef, NodeReply};
use dsync_ops::{Answer as _, Long};

use crate::output::style::Format;
use crate::output::text_for_test;
use crate::output_snapshots::assert_view_snapshot;

/// A number above 2^53, which a JSON parser that uses floats would round.
const LARGE: u64 = 9_007_199_254_740_993;

fn key(text: &str) -> Key {
    Key::parse("key", text).unwrap()
}

fn read(value: Option<&[u8]>, source: Source) -> Read {
    Read {
        value: value.map(Bytes::from),
        tags: value.map(|_| Tag::parse("tag", "users").unwrap()).into_iter().collect(),
        version: LARGE,
        source,
        ttl: value.map(|_| Duration::from_millis(598_400)),
        served_by: "cache-node-1".to_owned(),
    }
}

fn node_reply<T>(number: u16, answer: Result<T, Fault>) -> NodeReply<T> {
    let known = NodeRef {
        node: Some(format!("cache-node-{number}")),
        role: Some(Role::Cache),
        address: format!("127.0.0.1:700{number}"),
    };
    NodeReply { known, answer }
}

fn connection_refused_reply<T>(number: u16) -> NodeReply<T> {
    let why = format!("127.0.0.1:700{number}: connection refused, nothing listens there");
    node_reply(number, Err(Fault::unavailable(why)))
}

#[test]
fn get_and_mget_output_matches_snapshots() {
    assert_view_snapshot(
        "cache-get",
        &CacheValue::from_read(&key("user/17"), &read(Some(b"ada"), Source::Shared)).view(),
    );
    let binary = read(Some(&[0, 255]), Source::Stale(1_500));
    assert_view_snapshot("cache-get-stale", &CacheValue::from_read(&key("logo"), &binary).view());
    let keys = [key("user/17"), key("user/18"), key("logo"), key("long")];
    let long = "é".repeat(61);
    let all = [
        read(Some(b"ada\n"), Source::Fetched),
        read(None, Source::Memory),
        binary,
        Read { ttl: None, ..read(Some(long.as_bytes()), Source::Exclusive) },
    ];
    assert_view_snapshot("cache-mget", &CacheValueList::from_reads(&keys, &all).view());
}

#[test]
fn write_command_output_matches_snapshots() {
    let served_by = || "cache-node-2".to_owned();
    let set = CacheSet { key: "user/17".to_owned(), version: Long(LARGE), served_by: served_by() };
    assert_view_snapshot("cache-set", &set.view());
    let key = "visits".to_owned();
    let number = i64::MIN.to_string();
    assert_view_snapshot(
        "cache-incr",
        &CacheSum { key, number, version: Long(3), served_by: served_by() }.view(),
    );
    let of = |key: &str, result, version: Option<u64>| KeyResult {
        key: key.to_owned(),
        result,
        version: version.map(Long),
        error: None,
    };
    let results = vec![of("a", "set", Some(1)), of("b", "set", Some(LARGE))].into();
    assert_view_snapshot("cache-mset", &CacheSetList { results }.view());
    let full =
        KeyResult { error: Some("b: the memory is full".to_owned()), ..of("b", "failed", None) };
    let results = vec![of("a", "set", Some(1)), full, of("c", "not-tried", None)].into();
    assert_view_snapshot("cache-mset-some", &CacheSetList { results }.view());
    let results = vec![of("a", "deleted", None), of("b", "missing", None)].into();
    assert_view_snapshot("cache-del", &CacheDeletionList { results }.view());
    let prefix = |text: &str| Selector::Prefix(text.to_owned());
    assert_view_snapshot(
        "cache-invalidate",
        &CacheInvalidation::from_selector(prefix("user/"), 17).view(),
    );
    assert_view_snapshot(
        "cache-invalidate-all",
        &CacheInvalidation::from_selector(prefix(""), 0).view(),
    );
    let tag = Selector::Tag(Tag::parse("tag", "users").unwrap());
    assert_view_snapshot("cache-invalidate-tag", &CacheInvalidation::from_selector(tag, 2).view());
}

#[test]
fn key_list_output_matches_snapshots() {
    let tags: Vec<_> = ["eu", "users"].iter().map(|tag| Tag::parse("tag", tag).unwrap()).collect();
    let one = |text: &str, tags: &[Tag], ttl_ms| KeyView {
        key: key(text),
        version: LARGE,
        bytes: 1_536,
        ttl_ms,
        tags: tags.into(),
    };
    let single = Tag::parse("tag", "eu,users").unwrap();
    let keys = [
        one("user/17", &tags, Some(59_000)),
        one("user/18", &[], None),
        one("user/19", &[single], None),
    ];
    assert_view_snapshot("cache-keys", &CacheKeyList::from_page(&keys, false).view());
    assert_view_snapshot("cache-keys-none", &CacheKeyList::from_page(&[], false).view());
}

fn line_view(state: &str, version: Option<u64>, lapsed: bool) -> LineView {
    LineView { state: state.to_owned(), version, lease_ms: version.map(|_| 1_400), lapsed }
}

fn sample_inspection() -> Inspected {
    Inspected {
        partition: 85,
        epoch: 4,
        home: Some("cache-node-2".to_owned()),
        directory: "shared".to_owned(),
        holders: vec!["cache-node-1".to_owned(), "cache-node-3".to_owned()],
        waiting: 1,
        memory: Some((LARGE, 3)),
        ttl_ms: Some(59_000),
        tags: vec!["users".to_owned()],
        lines: vec![
            ("cache-node-1".to_owned(), Ok(line_view("S", Some(LARGE), false))),
            ("cache-node-2".to_owned(), Ok(line_view("I", None, false))),
            ("cache-node-3".to_owned(), Ok(line_view("S", Some(7), true))),
            ("cache-node-4".to_owned(), Err("connection refused".to_owned())),
        ],
    }
}

#[test]
fn inspect_output_matches_snapshots() {
    assert_view_snapshot(
        "cache-inspect",
        &CacheInspection::from_inspected(&key("user/17"), sample_inspection()).view(),
    );
    let nowhere = Inspected {
        home: None,
        directory: "unknown".to_owned(),
        holders: Vec::new(),
        waiting: 0,
        memory: None,
        ttl_ms: None,
        tags: Vec::new(),
        lines: Vec::new(),
        ..sample_inspection()
    };
    assert_view_snapshot(
        "cache-inspect-nowhere",
        &CacheInspection::from_inspected(&key("user/17"), nowhere).view(),
    );
}

fn stats(number: u16) -> CacheStats {
    CacheStats {
        node: format!("cache-node-{number}"),
        states: vec![("S".to_owned(), 40), ("E".to_owned(), 2)],
        entries: 42,
        bytes: 5_400,
        bytes_max: 268_435_456,
        entries_max: 1_000_000,
        policy: "tinylfu".to_owned(),
        hits: 900,
        misses: 99,
        stale: 1,
        writes: 17,
        executed: 3,
        evictions: 5,
        rejections: 6,
        revoked: 8,
        directory: 30,
        partitions: 512,
        dirty: 0,
        lost: 0,
        memory: Some(Size { keys: 50, bytes: 7_000, limit: 0 }),
        store: "raft".to_owned(),
    }
}

#[test]
fn stats_output_matches_snapshots() {
    let idle = CacheStats { hits: 0, misses: 0, stale: 0, memory: None, ..stats(2) };
    let all = [node_reply(1, Ok(stats(1))), node_reply(2, Ok(idle)), connection_refused_reply(3)];
    assert_view_snapshot("cache-stats", &CacheStatsList::from_replies(&all, None).view());
    let rate = Rate { reads: 12.34, writes: 0.0 };
    let rates: Rates = [("cache-node-1".to_owned(), rate)].into_iter().collect();
    assert_view_snapshot(
        "cache-stats-watch",
        &CacheStatsList::from_replies(&all, Some(&rates)).view(),
    );
}

#[test]
fn lost_keys_output_matches_snapshots() {
    let one = |name: &str, at_ms, certain| LostKey {
        key: key(name).shortened(),
        version: LARGE,
        at_ms,
        node: "cache-node-3".to_owned(),
        certain,
    };
    let a = one("user/17", 1_795_580_340_000, true);
    let b = one("user/18", 1_795_580_330_000, false);
    let less = LostKey { version: 7, certain: false, ..a.clone() };
    let all = [
        node_reply(1, Ok(vec![a.clone()])),
        node_reply(2, Ok(vec![less, a, b])),
        connection_refused_reply(3),
    ];
    assert_view_snapshot(
        "cache-lost",
        &CacheLostList::from_replies(&all, 1_795_580_345_000).view(),
    );
    assert_view_snapshot(
        "cache-lost-none",
        &CacheLostList::from_replies(&[node_reply(1, Ok(Vec::new()))], 0).view(),
    );
}

#[test]
fn membership_view_output_matches_snapshots() {
    let member = |number: u16, live| ViewMember {
        node: format!("cache-node-{number}"),
        address: format!("127.0.0.1:700{number}"),
        incarnation: LARGE,
        partitions: 512,
        live,
    };
    let view = ViewReport {
        epoch: 4,
        members: vec![member(1, true), member(2, false)],
        silent: vec!["cache-node-3".to_owned()],
        store: "redis".to_owned(),
        serving: true,
        lease_ms: Some(1_400),
    };
    assert_view_snapshot("cache-view", &CacheView::from_report(view.clone()).view());
    let none = ViewReport {
        epoch: 0,
        members: Vec::new(),
        silent: Vec::new(),
        store: "raft".to_owned(),
        serving: false,
        lease_ms: None,
    };
    assert_view_snapshot("cache-view-none", &CacheView::from_report(none).view());
    assert_view_snapshot(
        "cache-view-waits",
        &CacheView::from_report(ViewReport { serving: false, ..view }).view(),
    );
}

#[test]
fn control_characters_in_values_are_escaped() {
    let evil = read(Some(b"\x1b[2J\x07"), Source::Shared);
    let one = CacheValue::from_read(&key("k"), &evil).view();
    for view in [one, CacheValueList::from_reads(&[key("k")], std::slice::from_ref(&evil)).view()] {
        let text = text_for_test(&view, Format::Table);
        assert!(!text.contains('\u{1b}') && !text.contains('\u{7}'), "{text:?}");
    }
}
