//! The cache.

mod change;
mod conditions;
mod inspect;
mod read;

use dsync::api::{CacheReply, CacheRequest};
use dsync::cache::Key;

use super::context::{Asked, Said};
use super::parameters::{Kind, Takes};
use super::problem::{Problem, Result};
use super::route::Route;

const KEYS: Takes = &[("keys", Kind::Texts)];

/// The routes.
pub(super) const ROUTES: &[Route] = &[
    Route::get("/v1/cache/key/{name}", &[("max_stale", Kind::Duration)], |asked| {
        Box::pin(read::one(asked))
    }),
    Route::put("/v1/cache/key/{name}", change::SET, |asked| Box::pin(change::set(asked))).payload(),
    Route::delete("/v1/cache/key/{name}", &[("if_version", Kind::Number)], |asked| {
        Box::pin(change::delete(asked))
    }),
    Route::post("/v1/cache/incr/{name}", &[("by", Kind::Number)], |asked| {
        Box::pin(change::increment(asked))
    }),
    Route::post("/v1/cache/mget", KEYS, |asked| Box::pin(read::many(asked))),
    Route::post("/v1/cache/mset", &[("items", Kind::Objects)], |asked| {
        Box::pin(change::set_many(asked))
    }),
    Route::post("/v1/cache/del", KEYS, |asked| Box::pin(change::delete_many(asked))),
    Route::post(
        "/v1/cache/invalidate",
        &[("prefix", Kind::Text), ("tag", Kind::Text), ("all", Kind::Flag)],
        |asked| Box::pin(inspect::invalidate(asked)),
    ),
    Route::get("/v1/cache/keys", inspect::KEYS, |asked| Box::pin(inspect::keys(asked))),
    Route::get("/v1/cache/inspect/{name}", &[], |asked| Box::pin(inspect::inspect(asked))),
    Route::get("/v1/cache/view", &[], |asked| Box::pin(inspect::view(asked))),
    Route::get("/v1/cache/stats", &[], |asked| Box::pin(inspect::stats(asked))),
    Route::get("/v1/cache/lost", &[], |asked| Box::pin(inspect::lost(asked))),
];

async fn ask(asked: &Asked, request: CacheRequest) -> Result<(CacheReply, String)> {
    let Said { reply, by } = asked.ask(request).await?;
    Ok((reply, by))
}

fn keys(asked: &Asked) -> Result<Vec<Key>> {
    let keys = asked.parameters.texts("keys")?;
    if keys.is_empty() || keys.len() > dsync::api::KEYS_MAX {
        let text = format!("{} keys are given: 1 to {}", keys.len(), dsync::api::KEYS_MAX);
        return Err(Problem::usage(text));
    }
    let keys = keys.iter().map(|key| Key::parse("key", key));
    Ok(keys.collect::<std::result::Result<_, _>>()?)
}
