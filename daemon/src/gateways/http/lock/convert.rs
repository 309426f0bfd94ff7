//! Converts a grant to another mode; an upgrade may wait for the other holders.

use dsync::wait::{Waiter as _, drive};
use dsync_core::lock::wait::End;
use dsync_core::lock::{Outcome, Token};
use dsync_core::{Code, Effect};
use dsync_ops::lock::service::execute;
use dsync_ops::lock::{Convert, LockConversion, Validate};
use dsync_ops::{Error, Result, Route};

use super::refusal;
use super::waiting::{NodeWaiter, WaitGuard};
use crate::gateways::http::backend::HttpBackend;
use crate::gateways::http::context::{Context, WAIT_MAX};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::route::{Endpoint, OwnEndpoint};

impl OwnEndpoint for Convert {
    fn endpoint() -> Endpoint {
        Endpoint::new::<Self>(
            Route::post("/v1/lock/convert/{name}"),
            |to| to.add_document::<LockConversion>(200),
            |context| Box::pin(convert(context)),
        )
    }
}

async fn convert(mut context: Context) -> Result<Reply> {
    let verb: Convert = context.parameters()?;
    if verb.wait > WAIT_MAX {
        return Err(Error::usage("wait is longer than 20s, the longest wait for a conversion"));
    }
    let _permit = context.wait(verb.wait)?;
    let backend = &context.backend;
    let mut outcome = execute(backend, verb.command()).await?;
    if let Outcome::Queued { .. } = outcome {
        let waited = wait_for_conversion(backend, &verb).await;
        outcome = waited.map_err(|why| {
            if backend.has_key {
                refusal::mark_queued_outcome_unknown(why)
            } else {
                mark_outcome_unknown(why)
            }
        })?;
    }
    let answer = verb.answer_from_outcome(backend, &outcome).await?;
    // A retry may get a remembered answer, so check that the grant is still held.
    let validate = Validate { name: verb.name, token: Token(answer.token.0) };
    if backend.has_key && validate.fetch_holder(backend).await?.is_none() {
        return Err(refusal::lease_expired_error(validate.name.as_str()));
    }
    Ok(context.reply(&answer))
}

/// Marks the outcome of an `Unavailable` error as unknown. The outage that ended the wait may also
/// prevent the conversion from being withdrawn.
fn mark_outcome_unknown(mut error: Error) -> Error {
    if error.fault.code != Code::Unavailable {
        return error;
    }
    error.fault.effect = Effect::Unknown;
    error.hint("the lock may still be converted and get a new token: check its holders")
}

/// Waits for the decision, and keeps the session of the grant alive.
async fn wait_for_conversion(backend: &HttpBackend, verb: &Convert) -> Result<Outcome> {
    let waiter = NodeWaiter::new(backend);
    let mut pending = WaitGuard::new(backend, waiter.blocking_wait_limits(verb.wait));
    let _rollback = pending.token_invalidation_guard();
    if let Some((session, lease)) = verb.lease(backend, waiter.now()).await? {
        pending.wait.keep_renewing(session, lease);
    }
    let end = drive(&waiter, &mut pending.wait).await?;
    if let End::Decided(outcome) = end {
        Ok(outcome)
    } else {
        Err(refusal::lease_expired_error("the request"))
    }
}
