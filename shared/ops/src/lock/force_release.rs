//! `lock force-release`.

use clap::Args;
use dsync_core::lock::{Command, Outcome, Token};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::refusal;
use super::service::{execute, find};
use crate::view::View;
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, human, parse};

/// Take a lock away from whoever holds it
///
/// The lock is granted again only after LOCK_DELAY_MS, so that the old holder can notice the
/// loss.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl lock force-release deploy/prod --token 4711 --reason 'host is gone'"
)]
pub struct ForceRelease {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    #[param(path, name = "lock")]
    pub name: Name,
    /// Token of the grant, so that a later holder keeps the lock
    #[arg(long, value_parser = parse::token)]
    token: Token,
    /// Reason, recorded with the release
    #[arg(long, value_name = "TEXT", value_parser = parse::reason, allow_hyphen_values = true)]
    reason: Name,
    /// Who takes the lock away. A node records the caller's token and address, which the caller cannot choose.
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Who takes the lock away [env: DSCTL_OWNER] [default: user@host]"
    )]
    #[param(skip)]
    owner: Option<Name>,
}

impl Operation for ForceRelease {
    const ROUTE: Route = Route::post("/v1/lock/force-release/{name}");
    type Answer = LockForceRelease;

    async fn run(self, backend: &dyn Backend) -> Result<LockForceRelease> {
        let Self { name, token, reason, owner } = self;
        let actor = owner.map_or_else(|| backend.default_owner(), Ok)?;
        let reason = String::from(reason);
        let command =
            Command::ForceRelease { lock: name.clone(), token, actor, reason: reason.clone() };
        let lock = find(backend, &name).await.ok().flatten();
        let holder = lock.and_then(|lock| lock.holders.into_iter().find(|it| it.token == token));
        let outcome = execute(backend, command).await?;
        if !matches!(outcome, Outcome::Released { token: taken, .. } if taken == token) {
            return Err(refusal::error_from_outcome(&outcome, name.as_str())
                .with_request_id(backend.request_id()));
        }
        if let Some(holder) = holder {
            backend.note(&format!(
                "{} may believe that it holds {name} for up to {}, until it renews or its lease ends",
                holder.owner,
                human::ms(holder.expires_in_ms)
            ));
        }
        Ok(LockForceRelease { name: name.into(), released: true, token: Long(token.0), reason })
    }
}

/// A grant that was taken away.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockForceRelease {
    /// Name of the lock.
    pub name: String,
    /// Always true.
    pub released: bool,
    /// Token of the grant.
    pub token: Long,
    /// Why it was taken away.
    pub reason: String,
}

impl Answer for LockForceRelease {
    const KIND: &'static str = "LockForceRelease";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("NAME:name,RELEASED:released,TOKEN:token,REASON:reason")
            .with_name_field("name")
    }
}
