//! Reads keys.

use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, GetResult, Source};
use dsync::cache::{Key, Read};
use dsync::documents::cache as document;
use dsync_core::Code;
use http::{HeaderName, HeaderValue, StatusCode, header};

use super::conditions::{has, tag};
use super::{ask, keys};
use crate::gateways::http::context::Asked;
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;

const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// Where the value came from.
const STATE: HeaderName = HeaderName::from_static("dsync-state");
/// Time until the key expires.
const TTL: HeaderName = HeaderName::from_static("dsync-ttl-ms");
/// How old a value may be that could not be read.
const STALE: HeaderName = HeaderName::from_static("dsync-stale-ms");

/// Maximum size of the values in one answer: as JSON, some bytes become six.
const TOGETHER_MAX: usize = 8 << 20;

fn read_of(got: GetResult, served_by: &str) -> Read {
    let GetResult { value, version, from, ttl_ms } = got;
    let (value, tags) = value.map(|value| (value.bytes, value.tags.to_vec())).unzip();
    Read {
        value,
        tags: tags.unwrap_or_default(),
        version,
        source: from,
        ttl: ttl_ms.map(Duration::from_millis),
        served_by: served_by.to_owned(),
    }
}

async fn read(asked: &Asked, keys: Vec<Key>, max_stale: Option<Duration>) -> Result<Vec<Read>> {
    let max_stale_ms = max_stale.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
    let (reply, by) = ask(asked, CacheRequest::Get { keys, max_stale_ms }).await?;
    let CacheReply::Read(all) = reply else { return Err(Problem::unexpected(&by)) };
    Ok(all.into_iter().map(|got| read_of(got, &by)).collect())
}

/// The value as it is, or its document for those that accept JSON alone.
pub(super) async fn one(asked: Asked) -> Result<Reply> {
    let key = asked.name_of("key")?;
    let max_stale = asked.parameters.duration("max_stale")?;
    let read = read(&asked, vec![key.clone()], max_stale).await?.pop();
    let read = read.ok_or_else(|| Problem::unexpected("the node"))?;
    let Some(value) = &read.value else {
        return Err(Problem::new(Code::NotFound, format!("there is no key {key}")));
    };
    let accept = asked.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let wants_json = accept.is_some_and(json_alone);
    let reply = if has(&asked.headers, read.version) {
        Reply::nothing(StatusCode::NOT_MODIFIED)
    } else if wants_json || asked.parameters.text("field")?.is_some() {
        Reply::of(document::read(&key, &read), "")
    } else {
        Reply::bytes(BYTES, value.as_slice().to_vec())
    };
    let mut reply = reply
        .by(read.served_by)
        .header(header::ETAG, &tag(read.version))
        .header(STATE, read.source.as_str());
    if let Some(ttl) = read.ttl {
        reply = reply.header(TTL, &ttl.as_millis().to_string());
    }
    if let Source::Stale(ms) = read.source {
        reply = reply.header(STALE, &ms.to_string());
    }
    Ok(reply)
}

/// Whether a client accepts JSON and nothing else. Many accept anything, and name JSON first.
fn json_alone(accept: &str) -> bool {
    let kinds = accept.split(',').map(|kind| kind.split(';').next().unwrap_or_default().trim());
    // That is the type of errors.
    let mut kinds = kinds.filter(|kind| *kind != "application/problem+json").peekable();
    kinds.peek().is_some() && kinds.all(|kind| kind == "application/json")
}

/// Several keys, each with its current value, but not read together.
pub(super) async fn many(asked: Asked) -> Result<Reply> {
    let keys = keys(&asked)?;
    let mut all: Vec<Read> = Vec::with_capacity(keys.len());
    // Large values come in several answers.
    while let Some(rest) = keys.get(all.len()..).filter(|rest| !rest.is_empty()) {
        let some = read(&asked, rest.to_vec(), None).await?;
        if some.is_empty() || some.len() > rest.len() {
            return Err(Problem::unexpected("a node"));
        }
        all.extend(some);
        let bytes: usize =
            all.iter().flat_map(|read| &read.value).map(|value| value.as_slice().len()).sum();
        if bytes > TOGETHER_MAX {
            let text = format!("these values have more than {TOGETHER_MAX} bytes together");
            return Err(Problem::new(Code::LimitReached, text)
                .named(StatusCode::PAYLOAD_TOO_LARGE, "too_large")
                .hint("ask for fewer keys at once"));
        }
    }
    let by = all.last().map(|read| read.served_by.clone()).unwrap_or_default();
    Ok(Reply::of(document::read_many(&keys, &all), by))
}
