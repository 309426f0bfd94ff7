//! Looks at keys and nodes, and deletes many keys at once.

use dsync::api::{CacheReply, CacheRequest, LostKey};
use dsync::cache::{Selector, Tag};
use dsync::documents::cache as document;
use dsync::documents::node::{NodeRef, NodeReply};
use dsync_core::node::Role;
use serde_json::json;

use super::ask;
use crate::gateways::http::context::Asked;
use crate::gateways::http::parameters::{Kind, Parameters, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::survey::{ask_one, directory, of_each};

/// Parameters of `keys`.
pub(super) const KEYS: Takes =
    &[("prefix", Kind::Text), ("tag", Kind::Text), ("after", Kind::Text), ("limit", Kind::Number)];

fn tag(given: &Parameters) -> Result<Option<Selector>> {
    Ok(given.text("tag")?.map(|tag| Tag::parse("tag", &tag)).transpose()?.map(Selector::Tag))
}

/// Deletes all keys with a prefix or a tag, or all there are.
pub(super) async fn invalidate(asked: Asked) -> Result<Reply> {
    let given = &asked.parameters;
    // An empty prefix, of a variable that is not set, must not delete everything.
    let of = match (given.text("prefix")?, tag(given)?, given.flag("all")?) {
        (Some(prefix), None, false) if !prefix.is_empty() => Selector::Prefix(prefix),
        (None, Some(tag), false) => tag,
        (None, None, true) => Selector::Prefix(String::new()),
        _ => {
            return Err(Problem::usage("give exactly one of prefix, tag and all")
                .hint("nothing was deleted; a prefix has at least one character"));
        }
    };
    let (reply, by) = ask(&asked, CacheRequest::Invalidate { of: of.clone() }).await?;
    let CacheReply::Invalidated(count) = reply else { return Err(Problem::unexpected(&by)) };
    Ok(Reply::of(document::invalidated(&of, count), by))
}

/// One page of keys, by name.
pub(super) async fn keys(asked: Asked) -> Result<Reply> {
    let given = &asked.parameters;
    let of = match (given.text("prefix")?, tag(given)?) {
        (Some(_), Some(_)) => return Err(Problem::usage("give prefix or tag, not both")),
        (prefix, None) => Selector::Prefix(prefix.unwrap_or_default()),
        (None, Some(tag)) => tag,
    };
    let (after, limit) = (given.name("after")?, given.number("limit")?.unwrap_or(100));
    let (reply, by) = ask(&asked, CacheRequest::Keys { of, after, limit }).await?;
    let CacheReply::Keys { items, more } = reply else { return Err(Problem::unexpected(&by)) };
    Ok(Reply::of(document::keys(&items).and(json!({ "more": more })), by))
}

/// Where a key is.
pub(super) async fn inspect(asked: Asked) -> Result<Reply> {
    let key = asked.name_of("key")?;
    let (reply, by) = ask(&asked, CacheRequest::Inspect { key: key.clone() }).await?;
    let CacheReply::Inspected(seen) = reply else { return Err(Problem::unexpected(&by)) };
    Ok(Reply::of(document::inspected(&key, &seen), by))
}

/// Which nodes form the cache.
pub(super) async fn view(asked: Asked) -> Result<Reply> {
    let (reply, by) = ask(&asked, CacheRequest::View).await?;
    let CacheReply::View(view) = reply else { return Err(Problem::unexpected(&by)) };
    Ok(Reply::of(document::view(&view), by))
}

/// All cache nodes, by name, and who knows them.
async fn nodes(asked: &Asked) -> Result<(Vec<NodeRef>, String)> {
    let (mut known, by) = directory(asked).await?;
    known.retain(|one| one.role == Some(Role::Cache));
    known.sort_by(|a, b| a.label().cmp(b.label()));
    Ok((known, by))
}

/// What each node has counted.
pub(super) async fn stats(asked: Asked) -> Result<Reply> {
    let (known, by) = nodes(&asked).await?;
    let read = |reply| if let CacheReply::Stats(stats) = reply { Some(*stats) } else { None };
    let said = of_each(&asked, known, &CacheRequest::Stats, read).await;
    Ok(Reply::of(document::stats(&said, None), by))
}

/// Changes that were lost.
pub(super) async fn lost(asked: Asked) -> Result<Reply> {
    let (known, by) = nodes(&asked).await?;
    let mut said = Vec::new();
    for known in known {
        let answer = lost_at(&asked, &known).await.map_err(Problem::into_fault);
        said.push(NodeReply { known, answer });
    }
    Ok(Reply::of(document::lost(&said), by))
}

async fn lost_at(asked: &Asked, known: &NodeRef) -> Result<Vec<LostKey>> {
    let mut all = Vec::new();
    loop {
        let request = CacheRequest::Lost { from: u64::try_from(all.len()).unwrap_or(u64::MAX) };
        let target = Some(known.label().to_owned());
        let said = ask_one(asked, target, request, asked.until).await?;
        let CacheReply::Lost { items, more } = said.reply else {
            return Err(Problem::unexpected(&said.by));
        };
        all.extend(items);
        if !more {
            return Ok(all);
        }
    }
}
