//! Decodes the replies of the scripts.

use super::record::{decode_member, decode_outcome, decode_tags, decode_view, parse_removal};
use crate::cache::command::{
    Command, CommandResult, KeyView, Query, QueryResult, Size, StoreReply, StoreRequest,
    WritePayload,
};
use crate::cache::edit::EditKind;
use crate::cache::eviction::{Candidate, Policy, Usage};
use crate::cache::item::Item;
use crate::cache::merge::Merged;
use crate::cache::op::{Key, Value};
use crate::cache::store::hash_of;
use crate::cache::view::{HeartbeatReply, MemberHeartbeat, News};
use crate::protocol::name::Name;
use crate::redis::reply::{Read, Reply};

const ONLY_ON_RAFT: &str = "ordered cache writes need STORE=raft";

/// Decodes the reply to the call that [`encode`](super::encode) created from `request`. `run` is
/// the run of the server that sent it.
///
/// # Errors
/// Returns a message for the log if the reply is not one that the script sends. The effect of the
/// call is then unknown.
pub fn decode(request: &StoreRequest, run: &str, reply: Reply) -> Result<StoreReply, String> {
    Ok(match request {
        StoreRequest::Do(Command::Write { write, .. }) => {
            StoreReply::Done(decode_command_result(Some(write), reply)?)
        }
        StoreRequest::Do(
            Command::Evict { .. } | Command::Claim { .. } | Command::BeginRemoval { .. },
        ) => StoreReply::Done(decode_command_result(None, reply)?),
        StoreRequest::Do(
            Command::Fence { .. }
            | Command::Replace { .. }
            | Command::TakeOver { .. }
            | Command::SetPolicy { .. }
            | Command::RenewLoad { .. }
            | Command::Invalidating(_)
            | Command::EndRemoval(_)
            | Command::SetClock(_)
            | Command::ClearFence(_),
        ) => StoreReply::Done(CommandResult::Is(reply.count()? > 0)),
        StoreRequest::Do(Command::Batch(_) | Command::RecordLease { .. })
        | StoreRequest::Report(_) => return Err(ONLY_ON_RAFT.to_owned()),
        StoreRequest::Live(_) => StoreReply::Seen(decode_heartbeat_reply(run, reply)?),
        StoreRequest::Look(query) => StoreReply::Found(decode_query_result(query, reply)?),
    })
}

fn decode_query_result(query: &Query, reply: Reply) -> Read<QueryResult> {
    Ok(match query {
        Query::Get(_) => {
            let (versions, held) = decode_item(reply)?;
            let (item, ttl_ms) = held.unwrap_or((Item { version: versions, value: None }, None));
            QueryResult::Item { item, ttl_ms, versions }
        }
        Query::Loading(_) => {
            let (claims, held) = decode_item(reply)?;
            let expired = held.map(|(item, since)| (item, since.unwrap_or(0)));
            QueryResult::Loading { is_claimed: claims > 0, expired }
        }
        Query::Keys { .. } | Query::KeysAndExpired { .. } => {
            let [more, keys, _] = reply.array()?;
            let keys = keys.list()?.into_iter().map(decode_key_view).collect::<Read<_>>()?;
            QueryResult::Keys { keys, more: more.count()? > 0 }
        }
        Query::Size => QueryResult::Size(decode_usage(reply)?.size),
        Query::Usage => QueryResult::Usage(decode_usage(reply)?),
        Query::Sample(_) => QueryResult::Sample(decode_sample(reply)?),
        Query::ValueVersion(_) => QueryResult::ValueVersion(reply.count_or_none()?),
        Query::Items(_) | Query::Removal(_) => return Err(ONLY_ON_RAFT.to_owned()),
    })
}

fn decode_usage(reply: Reply) -> Read<Usage> {
    let [keys, bytes, limit, policy, counted, pinned, evictable, evicted] = reply.array()?;
    let name = policy.text()?;
    let policy = Policy::ALL.into_iter().find(|policy| policy.as_str() == name);
    Ok(Usage {
        policy: policy.ok_or_else(|| format!("the cache has the unknown policy {name:?}"))?,
        size: Size { keys: keys.count()?, bytes: bytes.count()?, limit: limit.count()? },
        counted_bytes: counted.count()?,
        pinned_bytes: pinned.count()?,
        evictable: evictable.count()?,
        evicted: evicted.count()?,
    })
}

fn decode_sample(reply: Reply) -> Read<Vec<Candidate>> {
    let mut parts = reply.list()?.into_iter();
    let mut all = Vec::new();
    while let (Some(name), Some(version), Some(traits)) = (parts.next(), parts.next(), parts.next())
    {
        let traits = traits.text()?;
        let bytes = traits.split('+').next().and_then(|bytes| bytes.parse().ok());
        let bytes = bytes
            .ok_or_else(|| format!("the cache script returned an invalid size: {traits:?}"))?;
        all.push(Candidate { key: decode_key(name)?, version: version.count()?, bytes });
    }
    Ok(all)
}

/// Returns the request that continues a listing, if this call found no matching key in its range
/// and more keys follow.
pub fn next_page_request(request: &StoreRequest, reply: &Reply) -> Option<StoreRequest> {
    let StoreRequest::Look(query @ (Query::Keys { .. } | Query::KeysAndExpired { .. })) = request
    else {
        return None;
    };
    let Reply::List(parts) = reply else { return None };
    let at = decode_key(parts.get(2)?.clone()).ok()?;
    let mut next = query.clone();
    if let Query::Keys { after, .. } | Query::KeysAndExpired { after, .. } = &mut next {
        *after = Some(at);
    }
    Some(StoreRequest::Look(next))
}

/// Returns the value that was sent with a write.
fn sent_value(write: &WritePayload) -> Value {
    let kind = match write {
        WritePayload::Put { value, .. } => return value.clone(),
        WritePayload::Apply(op) | WritePayload::Merged(Merged { op, .. }) => op.action.edit().kind,
    };
    match kind {
        EditKind::Set(value) | EditKind::Store(value) | EditKind::Fill { value, .. } => value,
        EditKind::Increment(by) => {
            Value { bytes: by.to_string().into_bytes().into(), ..Value::default() }
        }
        EditKind::Delete | EditKind::Remove { .. } | EditKind::Touch => Value::default(),
    }
}

fn decode_command_result(write: Option<&WritePayload>, reply: Reply) -> Read<CommandResult> {
    let mut parts = reply.list()?.into_iter();
    let mut next = || parts.next().unwrap_or(Reply::Nil);
    let kind = next().text()?;
    let write = match (kind.as_str(), write) {
        ("x", _) => return Ok(CommandResult::Fenced),
        ("f", _) => {
            return Ok(CommandResult::Full { used: next().count()?, limit: next().count()? });
        }
        ("r", _) => return Ok(CommandResult::NoRoom(next().count()?)),
        ("e", None) => return Ok(CommandResult::Evicted(next().count()?)),
        ("c", None) => return Ok(CommandResult::Claimed(next().count()?)),
        ("n", None) => return Ok(CommandResult::Is(false)),
        ("a" | "s" | "h", Some(write)) => write,
        (other, _) => return Err(format!("the cache script returned an unknown reply: {other:?}")),
    };
    let version = next().count()?;
    let outcome = decode_outcome(&next().text()?)?;
    let ttl_ms = if kind == "a" { None } else { next().count_or_none()? };
    let value = match kind.as_str() {
        "s" => Some(sent_value(write)),
        "h" => Some(decode_value(next(), next())?),
        _ => None,
    };
    Ok(CommandResult::Written { item: Item { version, value }, outcome, ttl_ms })
}

fn decode_value(bytes: Reply, of: Reply) -> Read<Value> {
    Ok(Value { bytes: bytes.bytes()?.into(), tags: decode_tags(&of.text()?)? })
}

/// An item with its remaining time to live, or with the time since it expired.
type Timed = (Item<Value>, Option<u64>);

/// Decodes a reply that consists of a number and an optional item.
fn decode_item(reply: Reply) -> Read<(u64, Option<Timed>)> {
    let mut parts = reply.list()?.into_iter();
    let mut next = || parts.next();
    let number = next().unwrap_or(Reply::Nil).count()?;
    let (Some(version), Some(bytes), Some(of), Some(ms)) = (next(), next(), next(), next()) else {
        return Ok((number, None));
    };
    let version = version.count()?;
    let value = Some(decode_value(bytes, of)?);
    Ok((number, Some((Item { version, value }, ms.count_or_none()?))))
}

fn decode_key(reply: Reply) -> Read<Key> {
    Key::parse("key", &reply.text()?).map_err(|fault| fault.message)
}

fn decode_key_view(reply: Reply) -> Read<KeyView> {
    let [name, version, bytes, ttl, of] = reply.array()?;
    Ok(KeyView {
        key: decode_key(name)?,
        version: version.count()?,
        bytes: bytes.count()?,
        ttl_ms: ttl.count_or_none()?,
        tags: decode_tags(&of.text()?)?,
    })
}

fn decode_heartbeat_reply(run: &str, reply: Reply) -> Read<HeartbeatReply> {
    let [view_is, serving, all, more] = reply.array()?;
    let mut beats = Vec::new();
    for (count, of) in decode_pairs(all)? {
        beats.push(MemberHeartbeat { member: decode_member(&of.bytes()?)?, count: count.count()? });
    }
    // Redis returns the heartbeats in no particular order.
    beats.sort();
    let view = decode_view(&view_is.bytes()?)?;
    let news = Some(decode_store_status(run, more)?);
    Ok(HeartbeatReply { view, serving: serving.count()?, run: run.to_owned(), beats, news })
}

fn decode_pairs(list: Reply) -> Read<impl Iterator<Item = (Reply, Reply)>> {
    let mut all = list.list()?.into_iter();
    Ok(std::iter::from_fn(move || all.next().zip(all.next())))
}

fn decode_store_status(run_id: &str, reply: Reply) -> Read<News> {
    let [versions, removals, beats, expiring, expired] = reply.array()?;
    let mut news = News {
        versions: versions.count()?,
        expiring: expiring.count()?,
        expired: expired.count()?,
        ..News::default()
    };
    for (id, text) in decode_pairs(removals)? {
        let id = id.text()?.parse().ok();
        let text = text.text()?;
        let read = id.and_then(|id| parse_removal(id, &text));
        news.removals.push(
            read.ok_or_else(|| format!("the cache script returned an invalid removal: {text:?}"))?,
        );
    }
    news.removals.sort_by_key(|removal| removal.id);
    // A stored heartbeat includes its time, counter and node incarnation, so its hash does not
    // repeat within one run of the server and can serve as a stamp.
    for (node, beat) in decode_pairs(beats)? {
        let node = Name::parse("NODE_ID", &node.text()?).map_err(|fault| fault.message)?;
        news.stamps.push((node, hash_of(0, &(run_id, beat.bytes()?))));
    }
    Ok(news)
}
