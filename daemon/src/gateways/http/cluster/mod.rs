//! The routes about nodes that no table of verbs lists.

mod health;

use dsync_core::Code;
use dsync_ops::doctor::{self, DoctorReport};
use dsync_ops::node::WhichNode;
use dsync_ops::{Error, Parameters, Result, Route, logs};

use super::context::Context;
use super::openapi::Responses;
use super::reply::Reply;
use super::route::Endpoint;

/// Find out what is wrong with the cluster, and how to fix it
#[derive(Parameters)]
struct Health;

/// Check that this node serves requests
#[derive(Parameters)]
struct Ready;

/// The routes.
pub(super) fn endpoints() -> [Endpoint; 6] {
    [
        Endpoint::new::<Health>(
            Route::get("/v1/doctor/cluster/health"),
            |to| to.document::<DoctorReport>(200),
            |context| Box::pin(health::health(context)),
        ),
        Endpoint::derived::<doctor::List>(),
        Endpoint::derived::<doctor::Explain>(),
        Endpoint::derived::<logs::Logs>(),
        Endpoint::derived::<logs::Events>(),
        Endpoint::new::<Ready>(Route::get("/readyz"), Responses::text, |context| {
            Box::pin(readiness(context))
        }),
    ]
}

/// Whether this node serves requests, for load balancers.
async fn readiness(context: Context) -> Result<Reply> {
    let info = WhichNode::default().info(&context.backend).await?;
    if info.state == "serving" {
        return Ok(Reply::text("ok\n").by(info.node));
    }
    let text = format!("{} is {}", info.node, info.state);
    Err(Error::new(Code::Unavailable, text).retryable())
}
