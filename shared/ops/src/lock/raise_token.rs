//! `lock raise-token`.

use clap::Args;
use dsync_core::lock::{Command, Outcome, Token};
use dsync_core::protocol::unique_numbers;
use schemars::JsonSchema;
use serde::Serialize;

use super::refusal;
use super::service::execute;
use crate::view::View;
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, human, parse};

/// Make all later fencing tokens larger than a number
///
/// For a cluster that replaces a lost one: resources reject tokens smaller than one they have
/// seen. A new cluster starts from the clock, so this is needed only if it was formed before the
/// loss, or counts from 1. Without --to, later tokens are larger than any that another
/// cluster can have issued until now.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl lock raise-token")]
pub struct RaiseToken {
    /// The largest token that any resource has seen [default: derived from the clock]
    #[arg(long, value_name = "TOKEN", value_parser = parse::token)]
    to: Option<Token>,
}

impl Operation for RaiseToken {
    const ROUTE: Route = Route::post("/v1/lock/raise-token");
    type Answer = LockToken;

    async fn run(self, backend: &dyn Backend) -> Result<LockToken> {
        // The default allows a million tokens per second since 1970, more than any cluster can have
        // issued.
        let by_clock =
            || Token(unique_numbers::clock_value_from_wall_ms(human::millis(human::since_1970())));
        let command = Command::RaiseToken { to: self.to.unwrap_or_else(by_clock) };
        let outcome = execute(backend, command).await?;
        let Outcome::TokenRaised { last } = outcome else {
            return Err(refusal::error_from_outcome(&outcome, "the token")
                .with_request_id(backend.request_id()));
        };
        Ok(LockToken { last_token: Long(last.0) })
    }
}

/// Where the count of fencing tokens stands.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockToken {
    /// All later tokens are larger.
    last_token: Long,
}

impl Answer for LockToken {
    const KIND: &'static str = "LockToken";

    fn view(&self) -> View {
        View::from(self.document()).with_column_table("LATER TOKENS ABOVE:last_token")
    }
}
