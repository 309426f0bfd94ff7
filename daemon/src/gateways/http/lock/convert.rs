//! Converts a grant to another mode; an upgrade may wait for the other holders.

use std::time::Duration;

use dsync::oneshot_acquire::withdraw;
use dsync_core::lock::{Outcome, RequestKey, Token};
use dsync_ops::lock::service::{Locks, decided, execute};
use dsync_ops::lock::{Convert, LockConversion, Validate};
use dsync_ops::{Error, Result, Route};
use tokio::time::Instant;

use super::acquire::Session;
use super::refusal;
use super::waiting::{Lease, Wait, wait};
use crate::gateways::http::backend::NodeBackend;
use crate::gateways::http::context::{Context, WAIT_MAX};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::rollback::Rollback;
use crate::gateways::http::route::{Endpoint, OwnEndpoint};
use crate::gateways::node::ANSWER_TIMEOUT;

impl OwnEndpoint for Convert {
    fn endpoint() -> Endpoint {
        Endpoint::new::<Self>(
            Route::post("/v1/lock/convert/{name}"),
            |to| to.document::<LockConversion>(200),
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
    if let Outcome::Queued { position, .. } = outcome {
        // A caller with a key may retry.
        let rollback = (!backend.has_key).then(|| Rollback::by(give_up(backend.clone())));
        let waited = wait_for(backend, &verb, position).await;
        outcome =
            waited.map_err(|why| if backend.has_key { refusal::still_queued(why) } else { why })?;
        rollback.into_iter().for_each(Rollback::disarm);
    }
    let answer = verb.answer(&outcome, backend.id)?;
    // An answer that is remembered says nothing about the grant.
    let validate = Validate { name: verb.name, token: Token(answer.token.0) };
    if backend.has_key && validate.holder(backend).await?.is_none() {
        return Err(refusal::expired(validate.name.as_str()));
    }
    Ok(context.reply(&answer))
}

async fn give_up(backend: NodeBackend) {
    let backend = backend.renewed();
    drop(withdraw(&Locks(&backend), backend.id).await);
}

/// Waits for the decision, and keeps the session of the grant alive.
async fn wait_for(backend: &NodeBackend, verb: &Convert, position: u32) -> Result<Outcome> {
    let (key, confirmed) = (RequestKey::Detached(backend.id), Instant::now());
    let validate = Validate { name: verb.name.clone(), token: verb.token };
    let Some(own) = validate.holder(backend).await? else {
        // It was decided meanwhile, and an upgrade has a new token.
        return Ok(decided(backend, key)
            .await?
            .unwrap_or(Outcome::NotHolder { current: Vec::new() }));
    };
    let lease = Lease { confirmed, ttl: Duration::from_millis(own.shortest_lease_ms()) };
    let mut session = Session { id: own.session, owner: own.owner, lease, single: true };
    let until = confirmed + verb.wait + ANSWER_TIMEOUT / 2;
    match wait(backend, key, &mut session, position, until).await? {
        Wait::Decided(outcome) => Ok(outcome),
        Wait::Pending(_) => Ok(Outcome::Timeout),
    }
}
