//! The routes for load balancers and orchestrators, which have no token and may use any host name.

use dsync::api::{AdminReply, AdminRequest, RequestHeader};
use dsync_core::Code;
use dsync_ops::{Error, Result, Route};
use http::HeaderMap;
use tokio::time::Instant;

use super::node::ANSWER_TIMEOUT;
use super::reply::Reply;
use super::route::Endpoint;
use super::{HttpState, request};

/// The path of the readiness probe.
pub(super) const READY: &str = "/readyz";

/// The routes.
pub(super) fn endpoints() -> [Endpoint; 2] {
    [
        Endpoint::probe(Route::get("/livez"), "Check that the process runs", |_, _| {
            Box::pin(async { Ok(Reply::text("ok\n")) })
        }),
        Endpoint::probe(
            Route::get(READY),
            "Check that this node serves requests",
            |state, headers| Box::pin(readiness(state, headers)),
        ),
    ]
}

/// Whether this node serves requests. Only a caller that is let in learns its name, and why not.
async fn readiness(state: &HttpState, headers: &HeaderMap) -> Result<Reply> {
    let (node, until) = (state.authenticator.for_probe(), Instant::now() + ANSWER_TIMEOUT);
    let answer = node.admin(until, RequestHeader::default(), AdminRequest::NodeInfo).await;
    let is_trusted = request::is_trusted(state, headers);
    let why = match answer.result {
        Ok(AdminReply::Node(info)) if info.state == "serving" => {
            return Ok(Reply::text("ok\n").by(if is_trusted { &info.node } else { "" }));
        }
        Ok(AdminReply::Node(info)) if is_trusted => format!("{} is {}", info.node, info.state),
        Ok(_) | Err(_) => "not ready".to_owned(),
    };
    Err(Error::new(Code::Unavailable, why).retryable())
}
