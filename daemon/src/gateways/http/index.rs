//! What a node says of itself to whoever has only its address.

use dsync_core::Code;
use http::{HeaderMap, header};

use super::Door;
use super::openapi;
use super::problem::{Problem, Result};
use super::reply::Reply;
use super::route::Route;

/// The routes.
pub(super) const ROUTES: &[Route] = &[
    Route::public("/", |door, headers| Ok(welcome(door, headers))),
    Route::public("/v1/openapi.json", |_, _| Ok(openapi::show())),
    Route::public("/v1/node/ca", authorities),
    Route::public("/livez", |_, _| Ok(Reply::text("ok\n"))),
];

/// For people who open the address in a browser, or with curl.
fn welcome(door: &Door, headers: &HeaderMap) -> Reply {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let scheme = if door.authenticator.is_open() { "http" } else { "https" };
    let node = format!("{scheme}://{}", host.unwrap_or("HOST:PORT"));
    Reply::text(format!(
        "This is a dsync node: locks, job queues and a cache.\n\n  \
         curl -X POST '{node}/v1/lock/acquire/deploy?ttl=2m&wait=20s'\n  \
         curl -X POST '{node}/v1/lock/release/deploy?token=TOKEN'\n\n\
         All routes: {node}/v1/openapi.json\n"
    ))
}

/// What clients need to verify the nodes of this cluster.
fn authorities(door: &Door, _: &HeaderMap) -> Result<Reply> {
    let authorities = door.authenticator.authorities().ok_or_else(|| {
        let why = if door.authenticator.is_open() {
            "this node has no secret, so that there is nothing to verify: use http"
        } else {
            "the nodes of this cluster have certificates of another authority: see their TLS_CA"
        };
        Problem::new(Code::NotFound, why)
    })?;
    Ok(Reply::text(authorities))
}
