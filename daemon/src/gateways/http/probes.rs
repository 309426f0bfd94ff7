//! The routes for load balancers and orchestrators, which have no token and may use any host name.

use dsync::api::{AdminReply, AdminRequest, RequestHeader};
use dsync_core::Code;
use dsync_ops::{Error, Result, Route};
use http::{HeaderMap, Method, Uri};
use tokio::time::Instant;

use super::reply::Reply;
use super::route::{self, Endpoint, Handler};
use super::{HttpState, admission};
use crate::gateways::node::ANSWER_TIMEOUT;

/// The path of the readiness probe.
pub(super) const READY: &str = "/readyz";

/// Returns the liveness and readiness endpoints.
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

/// Returns whether `head` begins a request for a liveness or readiness probe.
pub(crate) fn is_probe(head: &[u8]) -> bool {
    let mut words = head.trim_ascii_start().split(|byte| *byte == b' ');
    let method = words.next().and_then(|word| Method::from_bytes(word).ok());
    let uri = words.next().and_then(|word| Uri::try_from(word).ok());
    method.zip(uri).is_some_and(|(method, uri)| {
        let found = route::find(&method, uri.path());
        matches!(found, Ok((Endpoint { handler: Handler::Probe(_), .. }, _)))
    })
}

/// Reports whether this node serves requests. Only a trusted caller learns the node's name and why
/// it is not ready.
async fn readiness(state: &HttpState, headers: &HeaderMap) -> Result<Reply> {
    let node = state.authenticator.for_probe();
    let until = Instant::now() + ANSWER_TIMEOUT;
    let answer = node.admin(until, RequestHeader::default(), AdminRequest::NodeInfo).await;
    let is_trusted = admission::is_trusted(state, headers);
    let why = match answer.result {
        Ok(AdminReply::Node(info)) if info.state == "serving" => {
            return Ok(Reply::text("ok\n").with_served_by(if is_trusted {
                &info.node
            } else {
                ""
            }));
        }
        Ok(AdminReply::Node(info)) if is_trusted => format!("{} is {}", info.node, info.state),
        Ok(_) | Err(_) => "not ready".to_owned(),
    };
    Err(Error::new(Code::Unavailable, why).retryable())
}
