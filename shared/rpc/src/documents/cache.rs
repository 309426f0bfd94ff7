//! The cache: keys, and what its nodes do.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::ids::long;
use super::node::NodeReply;
use super::{Document, joined, tenths, text_or_base64};
use crate::cache::{
    CacheStats, Changed, IncrementResult, Inspected, Key, KeyView, LineView, LostKey, Read,
    Selector, Source, Tag, ViewMember, ViewReport,
};
use crate::dial::millis;

/// Of `cache get`.
pub fn read(key: &Key, read: &Read) -> Document {
    Document::new("CacheValue", value(key, read))
}

/// Of `cache mget`.
pub fn read_many(keys: &[Key], read: &[Read]) -> Document {
    let values = keys.iter().zip(read).map(|(key, read)| value(key, read));
    Document::list("CacheValueList", "CacheValue", values)
}

/// A key that is not there has no version, no state and the value `null`.
fn value(key: &Key, read: &Read) -> Value {
    let there = read.value.is_some();
    let (name, value) = match read.as_bytes().map(|bytes| text_or_base64(bytes, false)) {
        None => ("value", None),
        Some(Ok(text)) => ("value", Some(text.to_owned())),
        Some(Err(base64)) => ("value_base64", Some(base64)),
    };
    object!({
        "key": key.as_str(),
        "version": there.then(|| long(read.version)),
        name: value,
        "state": there.then(|| read.source.as_str()),
        "served_by": read.served_by,
        "ttl_ms": read.ttl.map(millis),
        "stale_ms": if let Source::Stale(ms) = read.source { Some(ms) } else { None },
        "tags": tags(&read.tags),
    })
}

fn tags(tags: &[Tag]) -> Value {
    tags.iter().map(Tag::as_str).collect()
}

/// Of `cache set`.
pub fn set(key: &Key, changed: &Changed) -> Document {
    let (version, by) = (long(changed.version), &changed.served_by);
    Document::new("CacheSet", object!({"key": key.as_str(), "version": version, "served_by": by}))
}

/// Of `cache incr`. The number is a string: it may have more digits than JSON keeps.
pub fn sum(key: &Key, sum: &IncrementResult) -> Document {
    let fields = object!({
        "key": key.as_str(),
        "number": sum.number.to_string(),
        "version": long(sum.version),
        "served_by": sum.served_by,
    });
    Document::new("CacheSum", fields)
}

/// What became of one of several keys.
#[derive(Debug, Clone)]
pub struct KeyOutcome {
    /// `set`, `deleted`, `missing`, `failed`, `unknown`, `not-tried`.
    pub result: &'static str,
    /// Its version since.
    pub version: Option<u64>,
    /// Why it failed.
    pub error: Option<String>,
}

/// Of `cache mset` and `cache del`.
pub fn outcomes(
    kind: &'static str,
    item_kind: &'static str,
    all: &[(&Key, KeyOutcome)],
) -> Document {
    let item = |(key, KeyOutcome { result, version, error }): &(&Key, KeyOutcome)| {
        let version = version.map(long);
        object!({"key": key.as_str(), "result": result, "version": version, "error": error})
    };
    Document::list(kind, item_kind, all.iter().map(item))
}

/// Of `cache invalidate`.
pub fn invalidated(of: &Selector, count: u64) -> Document {
    let (prefix, tag) = match of {
        Selector::Prefix(prefix) => (Some(prefix), None),
        Selector::Tag(tag) => (None, Some(tag.as_str())),
    };
    Document::new("CacheInvalidation", object!({"prefix": prefix, "tag": tag, "deleted": count}))
}

/// Of `cache keys`: all, or one page.
pub fn keys(keys: &[KeyView]) -> Document {
    let item = |one: &KeyView| {
        object!({
            "key": one.key.as_str(),
            "version": long(one.version),
            "bytes": one.bytes,
            "ttl_ms": one.ttl_ms,
            "tags": tags(&one.tags),
        })
    };
    Document::list("CacheKeyList", "CacheKey", keys.iter().map(item))
}

/// Of `cache inspect`.
pub fn inspected(key: &Key, seen: &Inspected) -> Document {
    let fields = object!({
        "key": key.as_str(),
        "version": seen.memory.map(|(version, _)| long(version)),
        "bytes": seen.memory.map(|(_, bytes)| bytes),
        "ttl_ms": seen.ttl_ms,
        "tags": seen.tags,
        "home": seen.home,
        "partition": seen.partition,
        "epoch": long(seen.epoch),
        "directory": seen.directory,
        "holders": seen.holders,
        "waiting": seen.waiting,
        "lines": seen.lines.iter().map(line).collect::<Value>(),
    });
    Document::new("CacheInspection", fields)
}

fn line((node, line): &(String, Result<LineView, String>)) -> Value {
    let (line, error) = (line.as_ref().ok(), line.as_ref().err());
    object!({
        "node": node,
        "state": line.map(|line| &line.state),
        "version": line.and_then(|line| line.version).map(long),
        "lease_ms": line.and_then(|line| line.lease_ms),
        "lapsed": line.map(|line| line.lapsed),
        "error": error,
    })
}

/// How much a node does: in a second, since the look before.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    pub reads: f64,
    pub writes: f64,
}

/// Rates of those nodes that answered in the look before, by NODE_ID.
pub type Rates = BTreeMap<String, Rate>;

/// Of `cache stats`; with rates when it is looked at repeatedly.
pub fn stats(said: &[NodeReply<CacheStats>], rates: Option<&Rates>) -> Document {
    let item = |one: &NodeReply<CacheStats>| {
        let Some(rates) = rates else { return figures(one) };
        let rate = rates.get(one.known.label());
        let rate = object!({
            "reads_per_s": rate.map(|rate| tenths(rate.reads)),
            "writes_per_s": rate.map(|rate| tenths(rate.writes)),
        });
        joined(figures(one), rate)
    };
    Document::list("CacheStatsList", "CacheStats", said.iter().map(item))
}

/// What is unknown is `null`, and the field is there.
fn figures(one: &NodeReply<CacheStats>) -> Value {
    let stats = one.answer.as_ref().ok();
    let count = |of: fn(&CacheStats) -> u64| stats.map(of);
    let states = |stats: &CacheStats| stats.states.iter().cloned().collect::<Value>();
    object!({
        "node": one.known.node,
        "address": one.known.address,
        "reachable": stats.is_some(),
        "error": one.error(),
        "states": stats.map(states),
        "entries": count(|stats| stats.entries),
        "entries_max": count(|stats| stats.entries_max),
        "bytes": count(|stats| stats.bytes),
        "bytes_max": count(|stats| stats.bytes_max),
        "hits": count(|stats| stats.hits),
        "misses": count(|stats| stats.misses),
        "stale": count(|stats| stats.stale),
        "writes": count(|stats| stats.writes),
        "executed": count(|stats| stats.executed),
        "evictions": count(|stats| stats.evictions),
        "rejections": count(|stats| stats.rejections),
        "revoked": count(|stats| stats.revoked),
        "directory": count(|stats| stats.directory),
        "partitions": count(|stats| stats.partitions.into()),
        "dirty": count(|stats| stats.dirty),
        "lost": count(|stats| stats.lost),
        "hit_percent": stats.and_then(hit_percent),
        "policy": stats.map(|stats| &stats.policy),
        "store": stats.map(|stats| &stats.store),
        "memory": stats.and_then(|stats| stats.memory).map(
            |size| object!({"keys": size.keys, "bytes": size.bytes, "bytes_max": size.limit})
        ),
    })
}

/// Reads in a hundred that a line answered, to the tenth; `None`: there were none.
pub fn hit_percent(stats: &CacheStats) -> Option<f64> {
    let reads = u128::from(stats.hits) + u128::from(stats.misses) + u128::from(stats.stale);
    let permille = (u128::from(stats.hits) * 1_000).checked_div(reads)?;
    u16::try_from(permille).ok().map(|permille| f64::from(permille) / 10.0)
}

/// Of `cache lost`.
pub fn lost(said: &[NodeReply<Vec<LostKey>>]) -> Document {
    let item = |one: &LostKey| {
        object!({
            "key": one.key.as_str(),
            "version": long(one.version),
            "node": one.node,
            "at_ms": one.at_ms,
            "certain": one.certain,
        })
    };
    let silent = said.iter().filter_map(|one| Some((one.known.label(), one.error()?)));
    let silent: Value = silent.map(|(node, why)| object!({"node": node, "error": why})).collect();
    Document::list("CacheLostList", "CacheLost", losses(said).into_iter().map(item))
        .and(object!({ "unreachable": silent }))
}

/// What the nodes know, each change once and in order of time.
fn losses(said: &[NodeReply<Vec<LostKey>>]) -> Vec<&LostKey> {
    let answers = said.iter().filter_map(|one| one.answer.as_ref().ok());
    let mut all: Vec<&LostKey> = answers.flatten().collect();
    all.sort_by(|a, b| (a.at_ms, &a.key, a.version).cmp(&(b.at_ms, &b.key, b.version)));
    // Several nodes may know of the same one.
    let mut seen = BTreeSet::new();
    all.retain(|one| seen.insert((&one.key, one.version, &one.node, one.certain)));
    // What is certain says more than that it may be.
    let mut lost: BTreeMap<_, u64> = BTreeMap::new();
    for one in all.iter().filter(|one| one.certain) {
        let version = lost.entry((&one.key, &one.node)).or_default();
        *version = one.version.max(*version);
    }
    let known = |one: &LostKey| lost.get(&(&one.key, &one.node)).is_some_and(|v| *v >= one.version);
    all.retain(|one| one.certain || !known(one));
    all
}

/// Of `cache view`.
pub fn view(view: &ViewReport) -> Document {
    let member = |member: &ViewMember| {
        joined(json!(member), object!({"incarnation": long(member.incarnation)}))
    };
    let more = object!({
        "epoch": long(view.epoch),
        "silent": view.silent,
        "store": view.store,
        "serving": view.serving,
        "lease_ms": view.lease_ms,
    });
    Document::list("CacheView", "CacheViewMember", view.members.iter().map(member)).and(more)
}
