//! Decodes the replies of the scripts.

use super::record::{member, outcome, tags, view};
use crate::cache::command::{
    Command, CommandResult, KeyView, Query, QueryResult, Size, StoreReply, StoreRequest,
    WritePayload,
};
use crate::cache::item::Item;
use crate::cache::op::{Action, Op, Value};
use crate::cache::view::{HeartbeatReply, MemberHeartbeat};
use crate::name::Name;
use crate::redis::reply::{Read, Reply};

/// Decodes the reply to the call that [`encode`](super::encode) created from `request`. `run` is the
/// run of the server that sent it.
///
/// # Errors
/// A reply that the script never sends; the text is for the log. It is unknown what the call did.
pub fn decode(request: &StoreRequest, run: &str, reply: Reply) -> Result<StoreReply, String> {
    Ok(match request {
        StoreRequest::Do(Command::Write { write, .. }) => StoreReply::Done(written(write, reply)?),
        StoreRequest::Do(
            Command::Fence { .. } | Command::Replace { .. } | Command::TakeOver { .. },
        ) => StoreReply::Done(CommandResult::Is(reply.count()? > 0)),
        StoreRequest::Live(_) => StoreReply::Seen(seen(run, reply)?),
        StoreRequest::Look(Query::Get(_)) => {
            let (item, ttl_ms, versions) = item(reply)?;
            StoreReply::Found(QueryResult::Item { item, ttl_ms, versions })
        }
        StoreRequest::Look(Query::Keys { .. }) => {
            let [more, keys, _] = reply.array()?;
            let keys = keys.list()?.into_iter().map(key).collect::<Read<_>>()?;
            StoreReply::Found(QueryResult::Keys { keys, more: more.count()? > 0 })
        }
        StoreRequest::Look(Query::Size) => {
            let [keys, bytes, limit] = reply.array()?;
            let (bytes, limit) = (bytes.count()?, limit.count()?);
            StoreReply::Found(QueryResult::Size(Size { keys: keys.count()?, bytes, limit }))
        }
    })
}

/// The next call, if this one found no matching key in its part of the keys, and more keys follow.
pub fn go_on(request: &StoreRequest, reply: &Reply) -> Option<StoreRequest> {
    let StoreRequest::Look(Query::Keys { of, limit, .. }) = request else { return None };
    let Reply::List(parts) = reply else { return None };
    let at = parts.get(2)?.clone().text().ok().filter(|at| !at.is_empty())?;
    let after = Some(Name::parse("key", &at).ok()?);
    Some(StoreRequest::Look(Query::Keys { of: of.clone(), after, limit: *limit }))
}

/// The value in a write.
fn sent(write: &WritePayload) -> Value {
    match write {
        WritePayload::Put { value, .. }
        | WritePayload::Apply(Op { action: Action::Set { value, .. }, .. }) => value.clone(),
        WritePayload::Apply(Op { action: Action::Increment { by }, .. }) => {
            Value { bytes: by.to_string().into_bytes().into(), ..Value::default() }
        }
        WritePayload::Apply(Op { action: Action::Delete { .. }, .. }) => Value::default(),
    }
}

fn written(write: &WritePayload, reply: Reply) -> Read<CommandResult> {
    let mut parts = reply.list()?.into_iter();
    let mut next = || parts.next().unwrap_or(Reply::Nil);
    let kind = next().text()?;
    if kind == "x" {
        return Ok(CommandResult::Fenced);
    }
    if kind == "f" {
        return Ok(CommandResult::Full { used: next().count()?, limit: next().count()? });
    }
    let (version, outcome) = (next().count()?, outcome(&next().text()?)?);
    let (value, ttl_ms) = match kind.as_str() {
        "a" => (None, None),
        "s" => (Some(sent(write)), next().count_or_none()?),
        "h" => {
            let ttl_ms = next().count_or_none()?;
            (Some(value(next(), next())?), ttl_ms)
        }
        other => return Err(format!("the script answered {other:?} to a write")),
    };
    Ok(CommandResult::Written { item: Item { version, value }, outcome, ttl_ms })
}

fn value(bytes: Reply, of: Reply) -> Read<Value> {
    Ok(Value { bytes: bytes.bytes()?.into(), tags: tags(&of.text()?)? })
}

fn item(reply: Reply) -> Read<(Item<Value>, Option<u64>, u64)> {
    let mut parts = reply.list()?.into_iter();
    let mut next = || parts.next();
    let versions = next().unwrap_or(Reply::Nil).count()?;
    let (Some(version), Some(bytes), Some(of), Some(ttl)) = (next(), next(), next(), next()) else {
        return Ok((Item { version: versions, value: None }, None, versions));
    };
    let (version, value) = (version.count()?, Some(value(bytes, of)?));
    Ok((Item { version, value }, ttl.count_or_none()?, versions))
}

fn key(reply: Reply) -> Read<KeyView> {
    let [key, version, bytes, ttl, of] = reply.array()?;
    Ok(KeyView {
        key: Name::parse("key", &key.text()?).map_err(|fault| fault.message)?,
        version: version.count()?,
        bytes: bytes.count()?,
        ttl_ms: ttl.count_or_none()?,
        tags: tags(&of.text()?)?,
    })
}

fn seen(run: &str, reply: Reply) -> Read<HeartbeatReply> {
    let [view_is, serving, all] = reply.array()?;
    let mut beats = Vec::new();
    let mut all = all.list()?.into_iter();
    while let (Some(count), Some(of)) = (all.next(), all.next()) {
        beats.push(MemberHeartbeat { member: member(&of.bytes()?)?, count: count.count()? });
    }
    // Redis does not sort them.
    beats.sort();
    let view = view(&view_is.bytes()?)?;
    Ok(HeartbeatReply { view, serving: serving.count()?, run: run.to_owned(), beats })
}
