//! `lock renew`.

use std::time::Duration;

use clap::Args;
use dsync::oneshot_acquire::new_key;
use dsync_core::lock::{Command, Outcome, SessionId, Token};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::refusal;
use super::service::execute_with_key;
use crate::view::View;
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, human, parse};

/// Extend the lease of a lock
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl lock renew deploy/prod --token 4711")]
pub struct Renew {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    #[param(path, name = "lock")]
    pub name: Name,
    /// Token of the grant
    #[arg(long, value_parser = parse::token)]
    pub token: Token,
    /// Renew only the level of this session, as `lock acquire -o json` has printed it
    #[arg(long, value_parser = parse::session)]
    #[param(
        about = "The session id that acquire returned; renew only that session's hold on a nested lock"
    )]
    session: Option<SessionId>,
    /// Length of the new lease [default: that of the old one]
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl, allow_hyphen_values = true)]
    ttl: Option<Duration>,
}

impl Operation for Renew {
    const ROUTE: Route = Route::post("/v1/lock/renew/{name}");
    type Answer = LockRenewal;

    async fn run(self, backend: &dyn Backend) -> Result<LockRenewal> {
        let lock = self.name.clone();
        let token = self.token;
        let ttl_ms = self.ttl.map(human::millis);
        let command = match self.session {
            Some(session) => Command::RenewLevel { lock, token, session, ttl_ms },
            None => Command::Renew { lock, token, ttl_ms },
        };
        // Use a fresh key. With the caller's request id, the cluster could return the stored
        // outcome of an earlier renewal, which says nothing about the current lease. Renewing twice
        // is harmless.
        let outcome = execute_with_key(backend, new_key(), command).await?;
        let Outcome::Renewed { expires_in_ms, session } = outcome else {
            let error = refusal::token_refusal_error(&outcome, &self.name, token, self.session);
            return Err(error.with_request_id(backend.request_id()));
        };
        let token = Long(token.0);
        let session = Long(session.0);
        Ok(LockRenewal { name: self.name.into(), token, session, expires_in_ms })
    }
}

/// A lease that was renewed. It counts from when the request was sent.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockRenewal {
    /// Name of the lock.
    pub name: String,
    /// Token of the grant.
    pub token: Long,
    /// The session whose lease it is.
    pub session: Long,
    /// Length of the new lease.
    pub expires_in_ms: u64,
}

impl Answer for LockRenewal {
    const KIND: &'static str = "LockRenewal";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("NAME:name,TOKEN:token,SESSION:session,EXPIRES:expires_in_ms")
            .with_name_field("name")
    }
}
