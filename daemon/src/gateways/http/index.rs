//! The routes that need no token: a welcome page, the CA certificates and `openapi.json`.

use dsync_core::Code;
use dsync_ops::{Error, Result, Route};
use http::{HeaderMap, header};

use super::HttpState;
use super::openapi::{self, Responses};
use super::reply::Reply;
use super::route::Endpoint;

/// Returns the endpoints that need no token.
pub(super) fn endpoints() -> [Endpoint; 3] {
    [
        Endpoint::public(
            Route::get("/").id("welcome"),
            "Show a welcome message with example requests",
            Responses::add_plain_text,
            |state, headers| Ok(welcome_reply(state, headers)),
        ),
        Endpoint::public(
            Route::get("/v1/openapi.json").id("openapi"),
            "Describe all routes, as an OpenAPI document",
            Responses::add_any_object,
            |_, _| Ok(openapi::openapi_reply()),
        ),
        Endpoint::public(
            Route::get("/v1/node/ca"),
            "Get the certificates by which clients verify the nodes",
            Responses::add_plain_text,
            ca_certificates_reply,
        ),
    ]
}

/// Returns a short usage text for people who try the address with curl.
fn welcome_reply(state: &HttpState, headers: &HeaderMap) -> Reply {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let scheme = if state.authenticator.is_open() { "http" } else { "https" };
    let node = format!("{scheme}://{}", host.unwrap_or("HOST:PORT"));
    Reply::text(format!(
        "This is a dsync node: locks, job queues and a cache.\n\n  \
         curl -X POST '{node}/v1/lock/acquire/deploy?ttl=2m&wait=20s'\n  \
         curl -X POST '{node}/v1/lock/release/deploy?token=TOKEN'\n\n\
         All routes: {node}/v1/openapi.json\n\
         In a browser, {node}/ shows the whole cluster.\n"
    ))
}

/// Returns the CA certificates with which clients verify the nodes of this cluster.
fn ca_certificates_reply(state: &HttpState, _: &HeaderMap) -> Result<Reply> {
    let authorities = state.authenticator.authorities().ok_or_else(|| {
        let why = if state.authenticator.is_open() {
            "this node has no secret, so it has no CA certificate: connect with plain http"
        } else {
            "this cluster's certificates are issued by an external CA: see TLS_CA on the nodes"
        };
        Error::new(Code::NotFound, why)
    })?;
    Ok(Reply::text(authorities))
}
