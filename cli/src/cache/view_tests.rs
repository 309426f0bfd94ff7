//! The output of every `dsctl cache` command in every format, from fixed data.

use std::time::Duration;

use dsync::cache::{
    Bytes, CacheStats, Inspected, LineView, LongKey as Key, LongKeyView as KeyView, Read, Selector,
    Source, Tag, Usage, ViewMember, ViewReport,
};
use dsync_core::Fault;
use dsync_core::cache::collection::{Change, Collection, Kind};
use dsync_core::cache::command::Size;
use dsync_core::cache::elements::Page;
use dsync_core::node::Role;
use dsync_ops::cache::{
    CacheDeletionList, CacheInspection, CacheInvalidation, CacheKeyList, CacheSet, CacheSetList,
    CacheStatsList, CacheSum, CacheValue, CacheValueList, CacheView, KeyResult, Rate, Rates,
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
        read(Some(b"ada\n"), Source::Memory),
        read(None, Source::Memory),
        binary,
        Read { ttl: None, ..read(Some(long.as_bytes()), Source::Shared) },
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
        collection: None,
        ttl_ms,
        tags: tags.into(),
    };
    let single = Tag::parse("tag", "eu,users").unwrap();
    let keys = [
        one("user/17", &tags, Some(59_000)),
        KeyView { collection: Some((Kind::Hash, 12)), ..one("user/18", &[], None) },
        one("user/19", &[single], None),
    ];
    assert_view_snapshot("cache-keys", &CacheKeyList::from_page(&keys, false).view());
    assert_view_snapshot("cache-keys-none", &CacheKeyList::from_page(&[], false).view());
}

fn sample_inspection() -> Inspected {
    let line = |version, lease_ms| Ok(LineView { version: Some(version), lease_ms });
    Inspected {
        memory: Some((LARGE, 3)),
        ttl_ms: Some(59_000),
        tags: vec!["users".to_owned()],
        lines: vec![
            ("cache-node-1".to_owned(), line(LARGE, Some(1_400))),
            ("cache-node-2".to_owned(), line(7, None)),
            ("cache-node-3".to_owned(), Err("connection refused".to_owned())),
        ],
    }
}

#[test]
fn inspect_output_matches_snapshots() {
    assert_view_snapshot(
        "cache-inspect",
        &CacheInspection::from_inspected(&key("user/17"), sample_inspection()).view(),
    );
    let nowhere = Inspected { memory: None, ttl_ms: None, tags: Vec::new(), lines: Vec::new() };
    assert_view_snapshot(
        "cache-inspect-nowhere",
        &CacheInspection::from_inspected(&key("user/17"), nowhere).view(),
    );
}

fn stats(number: u16) -> CacheStats {
    CacheStats {
        node: format!("cache-node-{number}"),
        entries: 42,
        bytes: 5_400,
        bytes_max: 268_435_456,
        hits: 600,
        misses: 400,
        local: 900,
        forwarded: 99,
        stale: 1,
        writes: 17,
        lease_ms: Some(1_400),
        usage: Some(Usage {
            size: Size { keys: 42, bytes: 5_400, limit: 268_435_456 },
            ..Usage::default()
        }),
    }
}

#[test]
fn stats_output_matches_snapshots() {
    let idle = CacheStats { node: "cache-node-2".to_owned(), ..CacheStats::default() };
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
fn membership_view_output_matches_snapshots() {
    let member = |number: u16, live, lease_ms| ViewMember {
        node: format!("cache-node-{number}"),
        address: format!("127.0.0.1:700{number}"),
        live,
        lease_ms,
    };
    let members = vec![member(1, true, Some(1_400)), member(2, true, None), member(3, false, None)];
    let view = ViewReport { members, serving: true };
    assert_view_snapshot("cache-view", &CacheView::from_report(view).view());
    let none = ViewReport { members: Vec::new(), serving: false };
    assert_view_snapshot("cache-view-none", &CacheView::from_report(none).view());
}

#[test]
fn control_characters_in_values_are_escaped() {
    let evil = read(Some(b"\x1b[2J\x07"), Source::Shared);
    let one = CacheValue::from_read(&key("k"), &evil).view();
    let mut hash = Collection::new(Kind::Hash);
    let bytes = evil.value.clone().unwrap();
    assert!(hash.apply(&Change::SetFields(vec![(bytes.clone(), bytes)])));
    let inspection = CacheInspection::from_inspected(&key("k"), sample_inspection());
    let elements = inspection.with_page(&Page::of(&hash, 0)).view();
    for view in
        [one, elements, CacheValueList::from_reads(&[key("k")], std::slice::from_ref(&evil)).view()]
    {
        let text = text_for_test(&view, Format::Table);
        assert!(!text.contains('\u{1b}') && !text.contains('\u{7}'), "{text:?}");
    }
}
