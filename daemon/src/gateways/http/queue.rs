//! HTTP behavior specific to the queue routes: the status of a push, the limit on waits, and the
//! rollback of a pop.

use std::time::Duration;

use dsync::queue::abandoned::{self, Returned};
use dsync_core::protocol::name::Name;
use dsync_core::queue::Command;
use dsync_core::{Code, Effect};
use dsync_ops::jobs::{QueueJobEnd, Wait};
use dsync_ops::queue::service::execute;
use dsync_ops::queue::{Pop, Push, QueueJobList, QueuePush};
use dsync_ops::{Error, Operation as _, Result};
use http::StatusCode;
use tokio::sync::OwnedSemaphorePermit;

use super::backend::HttpBackend;
use super::context::{Context, WAIT_MAX};
use super::openapi::Responses;
use super::reply::Reply;
use super::rollback::Rollback;
use super::route::{Endpoint, OwnEndpoint};

/// How long a pop may still be in flight after its caller has disconnected.
const POP_IN_FLIGHT: Duration = Duration::from_secs(1);

impl OwnEndpoint for Push {
    fn endpoint() -> Endpoint {
        let responses = |to: &mut Responses| {
            to.add_document::<QueuePush>(200);
            to.add_document::<QueuePush>(201);
        };
        Endpoint::new::<Self>(Self::ROUTE, responses, |context| Box::pin(push(context)))
    }
}

/// Checks that `wait` is within the limit, and takes a permit that the request must hold while it
/// waits.
fn acquire_wait_permit(
    context: &mut Context,
    wait: Duration,
) -> Result<Option<OwnedSemaphorePermit>> {
    if wait > WAIT_MAX {
        return Err(Error::usage("wait is at most 20s").hint("repeat the request to wait longer"));
    }
    context.wait(wait)
}

async fn push(mut context: Context) -> Result<Reply> {
    let push: Push = context.parameters()?;
    let _permit = acquire_wait_permit(&mut context, push.wait.unwrap_or_default())?;
    let answer = push.run(&context.backend).await?;
    let status = if answer.status == "created" { StatusCode::CREATED } else { StatusCode::OK };
    Ok(context.reply(&answer).status(status))
}

impl OwnEndpoint for Wait {
    fn endpoint() -> Endpoint {
        let responses = |to: &mut Responses| to.add_document::<QueueJobEnd>(200);
        Endpoint::new::<Self>(Self::ROUTE, responses, |context| Box::pin(wait(context)))
    }
}

async fn wait(mut context: Context) -> Result<Reply> {
    let wait: Wait = context.parameters()?;
    let _permit = acquire_wait_permit(&mut context, wait.wait)?;
    Ok(context.reply(&wait.run(&context.backend).await?))
}

impl OwnEndpoint for Pop {
    fn endpoint() -> Endpoint {
        let responses = |to: &mut Responses| to.add_document::<QueueJobList>(200);
        Endpoint::new::<Self>(Self::ROUTE, responses, |context| Box::pin(pop(context)))
    }
}

async fn pop(mut context: Context) -> Result<Reply> {
    let pop: Pop = context.parameters()?;
    if pop.ack && context.given.field()?.is_some_and(|field| field != "items") {
        return Err(Error::usage(
            "with ack=true, only field=items is allowed: otherwise the popped jobs would be lost",
        ));
    }
    let _permit = acquire_wait_permit(&mut context, pop.wait)?;
    let backend = &context.backend;
    // A caller with a key may retry, and then gets the same jobs.
    let mut rollback = (!pop.ack && !backend.has_key)
        .then(|| Rollback::new(requeue_undelivered_jobs(backend.clone(), pop.queue.clone())));
    let popped = pop.run(backend).await;
    let took_none = match &popped {
        Ok(answer) => answer.receipts.is_empty(),
        Err(error) => error.fault.effect == Effect::None,
    };
    if took_none && let Some(rollback) = rollback.take() {
        rollback.disarm();
    }
    Ok(context.reply(&popped?).with_rollback(rollback))
}

/// Requeues the jobs of a pop whose response was not delivered.
pub(super) async fn requeue_undelivered_jobs(backend: HttpBackend, queue: Name) {
    let send = || async {
        let backend = backend.clone().with_new_deadline();
        let reply = execute(&backend, &queue, Command::abandon(backend.id)).await;
        match reply.and_then(|reply| reply.moved_count()) {
            Ok(jobs) => Returned::Jobs(jobs),
            Err(error) => {
                tracing::debug!("cannot requeue undelivered jobs: {}", error.fault);
                let may_pass = error.fault.retryable || error.fault.code == Code::Unavailable;
                let goes_on = may_pass && !backend.node.stop.is_cancelled();
                if goes_on { Returned::Unanswered } else { Returned::Refused }
            }
        }
    };
    abandoned::requeue_with_retries(send, POP_IN_FLIGHT, ()).await;
}
