//! `lock release`.

use clap::Args;
use dsync_core::lock::{Command, Outcome, SessionId, Token};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::refusal;
use super::service::{execute, find_session};
use crate::view::{Look, View};
use crate::{Answer, Backend, Error, Long, Operation, Parameters, Result, Route, parse};

/// Release a lock
#[derive(Debug, Args, Parameters)]
pub struct Release {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    #[param(path, name = "lock")]
    pub name: Name,
    /// Token of the grant
    #[arg(long, value_parser = parse::token)]
    #[param(required)]
    pub token: Option<Token>,
    /// Release the level of this session, as `lock acquire -o json` has printed it
    #[arg(long, value_parser = parse::session, requires = "token")]
    #[param(
        about = "The session id that acquire returned; release only that session's hold on a nested lock"
    )]
    session: Option<SessionId>,
}

impl Operation for Release {
    const ROUTE: Route = Route::post("/v1/lock/release/{name}");
    type Answer = LockRelease;

    async fn run(self, backend: &dyn Backend) -> Result<LockRelease> {
        let token = self.token.ok_or_else(|| Error::usage("token is missing"))?;
        let lock = self.name.clone();
        let command = match self.session {
            Some(session) => Command::ReleaseLevel { lock, token, session },
            None => Command::Release { lock, token: Some(token), owner: None, all: false },
        };
        self.answer_from_outcome(backend, &execute(backend, command).await?).await
    }
}

impl Release {
    /// The labels of the sessions that `dsctl` keeps alive itself, or leaves for the cluster to
    /// expire.
    pub const HELD_BY_DSCTL: [&str; 3] =
        ["dsctl lock run", "dsctl lock acquire --keepalive", "dsctl lock run --hold-at-least"];

    /// Returns the label of the session if it is one of `HELD_BY_DSCTL`.
    pub async fn fetch_dsctl_session_label(
        backend: &dyn Backend,
        id: SessionId,
    ) -> Result<Option<&'static str>> {
        let found = find_session(backend, id).await?;
        Ok(found.and_then(|view| Self::HELD_BY_DSCTL.into_iter().find(|by| *by == view.meta)))
    }

    /// Converts the outcome of this request into an answer or an error. The outcome may be a stored
    /// one from an earlier run with the same request id.
    pub async fn answer_from_outcome(
        &self,
        backend: &dyn Backend,
        outcome: &Outcome,
    ) -> Result<LockRelease> {
        let name = &self.name;
        // A different token means that the outcome belongs to another request with the same id. The
        // exception is a release by session, because converting a grant can change its token.
        if let Outcome::Released { token, remaining } = *outcome
            && self.token.is_none_or(|asked| asked == token || self.session.is_some())
        {
            return Ok(LockRelease::new(name, token, remaining));
        }
        let outcome = &*refusal::with_current_holders(backend, outcome, name).await;
        let Some(grant) = self.token.and_then(|token| refusal::remaining_holder(outcome, token))
        else {
            return Err(refusal::error_from_outcome(outcome, name.as_str())
                .with_request_id(backend.request_id()));
        };
        let mut error = refusal::token_refusal_error(outcome, name, grant.token, self.session);
        if self.session.is_none()
            && grant.count > 1
            && Self::fetch_dsctl_session_label(backend, grant.session).await?.is_some()
        {
            let count = grant.count;
            error.fault.message =
                format!("{name} is held by {count} dsctl commands until they exit");
            return Err(
                error.hint("stop these commands; a command whose lease has expired does not need to release the lock")
            );
        }
        Err(error)
    }
}

/// A grant that was released.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockRelease {
    /// Name of the lock.
    name: String,
    /// Always true.
    released: bool,
    token: Long,
    /// Number of levels that still hold the lock with this token.
    remaining: u32,
}

impl LockRelease {
    /// Builds the answer for a released grant.
    pub fn new(name: &Name, token: Token, remaining: u32) -> Self {
        Self { name: name.to_string(), released: true, token: Long(token.0), remaining }
    }
}

impl Answer for LockRelease {
    const KIND: &'static str = "LockRelease";
    const IS_FREQUENT: bool = true;

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("NAME:name,RELEASED:released,TOKEN:token,LEVELS LEFT:remaining")
            .style_columns("LEVELS LEFT", Look::IfAny)
            .with_name_field("name")
    }
}
