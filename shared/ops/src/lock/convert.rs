//! `lock convert`: the command that `dsctl` and the HTTP gateway both send, and its answer.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync_core::lock::{Command, Grant, Lease, Mode, Outcome, SessionId, Token};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Validate, refusal};
use crate::documents::ids::format_mode;
use crate::parameters::word_parameters;
use crate::view::View;
use crate::{Answer, Backend, Long, Parameters, Result, human, parse};

/// Convert a lock between shared and exclusive
///
/// Converting to shared is immediate; converting to exclusive may have to wait for other shared
/// holders.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl lock convert report --token 4711 --to exclusive --wait 5s"
)]
pub struct Convert {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    #[param(path, name = "lock")]
    pub name: Name,
    /// Token of the grant
    #[arg(long, value_parser = parse::token)]
    pub token: Token,
    /// New mode
    #[arg(long, value_enum)]
    to: ConvertTo,
    /// Maximum time to wait; the lease is renewed meanwhile
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = parse::wait, allow_hyphen_values = true)]
    #[param(about = "Maximum time to wait, at most 20s; the lease is renewed meanwhile")]
    pub wait: Duration,
}

/// Modes that a grant can be converted to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ConvertTo {
    /// Shared with other holders
    Shared,
    /// Held by one owner alone
    Exclusive,
}

word_parameters!(ConvertTo);

impl Convert {
    /// Builds the conversion command. If its outcome is `Queued`, the caller must wait for the
    /// final outcome.
    pub fn command(&self) -> Command {
        let to = match self.to {
            ConvertTo::Shared => Mode::Shared,
            ConvertTo::Exclusive => Mode::Exclusive,
        };
        let lock = self.name.clone();
        let wait_ms = human::millis(self.wait);
        Command::Convert { lock, token: self.token, to, wait_ms }
    }

    /// Returns the session to renew while the conversion waits, and its lease as of `now`. Returns
    /// `None` if the token no longer holds the lock, for example because the conversion to
    /// exclusive has already succeeded and issued a new token.
    pub async fn lease(
        &self,
        backend: &dyn Backend,
        now: Duration,
    ) -> Result<Option<(SessionId, Lease)>> {
        let own =
            Validate { name: self.name.clone(), token: self.token }.fetch_holder(backend).await?;
        let lease = |ms| Lease { confirmed: now, ttl: Duration::from_millis(ms) };
        Ok(own.map(|own| (own.session, lease(own.shortest_lease_ms()))))
    }

    /// Converts the final outcome of the conversion into an answer or an error.
    pub async fn answer_from_outcome(
        &self,
        backend: &dyn Backend,
        outcome: &Outcome,
    ) -> Result<LockConversion> {
        if let Outcome::Converted(grant) = outcome
            && grant.lock == self.name
        {
            return Ok(LockConversion::from_grant(grant));
        }
        let outcome = refusal::with_current_holders(backend, outcome, &self.name).await;
        Err(refusal::token_refusal_error(&outcome, &self.name, self.token, None)
            .with_request_id(backend.request_id()))
    }
}

/// A grant in its new mode.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockConversion {
    /// Name of the lock.
    name: String,
    /// `exclusive` or `shared`.
    mode: String,
    /// Its fencing token; a conversion to exclusive has a new one.
    pub token: Long,
}

impl LockConversion {
    /// Builds the answer from the converted grant.
    pub fn from_grant(grant: &Grant) -> Self {
        Self {
            name: grant.lock.to_string(),
            mode: format_mode(grant.mode),
            token: Long(grant.token.0),
        }
    }
}

impl Answer for LockConversion {
    const KIND: &'static str = "LockConversion";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("NAME:name,MODE:mode,TOKEN:token")
            .with_name_field("name")
    }
}
