//! HTTP behavior specific to the cache routes: a key is a resource, and its version is its `ETag`.

mod conditions;

use dsync::cache::Source;
use dsync_ops::cache::{CacheDeletion, CacheLoad, CacheSet, CacheValue, DeleteKey, Get, Load, Set};
use dsync_ops::{Answer as _, Method, Operation as _, Result, Route};
use http::{HeaderName, HeaderValue, StatusCode, header};

use self::conditions::{matches_if_none_match, parse_conditions, tag};
use super::context::Context;
use super::openapi::Responses;
use super::reply::Reply;
use super::route::{Endpoint, OwnEndpoint};

const KEY: &str = "/v1/cache/key/{name}";
const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// The response header that says where the value came from.
const STATE: HeaderName = HeaderName::from_static("dsync-state");
/// The response header with the time until the key expires, in milliseconds.
const TTL: HeaderName = HeaderName::from_static("dsync-ttl-ms");
/// The response header that says how long ago a stale value was last known to be current.
const STALE: HeaderName = HeaderName::from_static("dsync-stale-ms");
/// The description of the `ETag` header in the `OpenAPI` document.
const VERSION: &str = "The version of the key, in quotes";
/// The conditional headers that writes accept, with their descriptions.
const CONDITIONS: &[(&str, &str)] = &[
    ("If-Match", "Only if the key has this ETag, or with * if it exists"),
    ("If-None-Match", "With *: only if the key does not exist"),
];

/// Returns the endpoints for `GET` and `PUT` of a key.
pub(super) fn key_endpoints() -> [Endpoint; 2] {
    let responses = |to: &mut Responses| {
        to.bytes();
        to.add_document::<CacheValue>(200);
        to.add_header(200, "ETag", VERSION);
        to.add_empty(304);
    };
    let route = Route::get(KEY).id("cache_get");
    let get = Endpoint {
        about: "Read a key; the body is its value, unless only JSON is accepted",
        headers: &[("If-None-Match", "Answer 304 if the key still has this ETag")],
        ..Endpoint::new::<Get>(route, responses, |context| Box::pin(get(context)))
    };
    [get, Endpoint { route: Route::new(Method::Put, KEY).id("cache_set"), ..Set::endpoint() }]
}

async fn get(context: Context) -> Result<Reply> {
    let verb: Get = context.parameters()?;
    let read = verb.fetch(&context.backend).await?;
    let accept = context.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let reply = if matches_if_none_match(&context.headers, read.version) {
        Reply::without_body(StatusCode::NOT_MODIFIED)
    } else if accept.is_some_and(accepts_only_json) || context.given.field()?.is_some() {
        Reply::from_document(CacheValue::from_read(&verb.key, &read).document(), "")
    } else {
        Reply::bytes(BYTES, read.as_bytes().unwrap_or_default().to_vec())
    };
    let mut reply = reply
        .with_served_by(read.served_by)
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

/// Returns whether a client accepts only JSON. Many clients list JSON first but accept anything.
fn accepts_only_json(accept: &str) -> bool {
    let kinds = accept.split(',').map(|kind| kind.split(';').next().unwrap_or_default().trim());
    // Ignore `application/problem+json`, which only applies to errors.
    let mut kinds = kinds.filter(|kind| *kind != "application/problem+json").peekable();
    kinds.peek().is_some() && kinds.all(|kind| kind == "application/json")
}

impl OwnEndpoint for Set {
    fn endpoint() -> Endpoint {
        let responses = |to: &mut Responses| {
            to.add_document::<CacheSet>(200);
            to.add_header(200, "ETag", VERSION);
        };
        let endpoint =
            Endpoint::new::<Self>(Self::ROUTE, responses, |context| Box::pin(set(context)));
        Endpoint { headers: CONDITIONS, ..endpoint }
    }
}

async fn set(context: Context) -> Result<Reply> {
    let mut verb: Set = context.parameters()?;
    verb.condition.others = parse_conditions(&context.headers)?;
    let answer = verb.run(&context.backend).await?;
    Ok(context.reply(&answer).header(header::ETAG, &tag(answer.version.0)))
}

impl OwnEndpoint for DeleteKey {
    fn endpoint() -> Endpoint {
        let responses = |to: &mut Responses| to.add_document::<CacheDeletion>(200);
        let endpoint =
            Endpoint::new::<Self>(Self::ROUTE, responses, |context| Box::pin(delete(context)));
        Endpoint { headers: CONDITIONS, ..endpoint }
    }
}

async fn delete(context: Context) -> Result<Reply> {
    let mut verb: DeleteKey = context.parameters()?;
    verb.conditions = parse_conditions(&context.headers)?;
    Ok(context.reply(&verb.run(&context.backend).await?))
}

impl OwnEndpoint for Load {
    fn endpoint() -> Endpoint {
        let responses = |to: &mut Responses| to.add_document::<CacheLoad>(200);
        Endpoint::new::<Self>(Self::ROUTE, responses, |context| Box::pin(load(context)))
    }
}

async fn load(mut context: Context) -> Result<Reply> {
    let verb: Load = context.parameters()?;
    let _permit = context.wait(verb.wait()?)?;
    Ok(context.reply(&verb.run(&context.backend).await?))
}
