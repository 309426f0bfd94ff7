//! `lock validate`.

use clap::Args;
use dsync::api::{LockReply, LockRequest};
use dsync_core::Code;
use dsync_core::lock::{Holder, Token};
use dsync_core::protocol::name::Name;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::query;
use super::show::HolderFields;
use crate::view::View;
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, parse};

/// Check that a token still holds its lock
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl lock validate deploy/prod --token 4711")]
pub struct Validate {
    /// Name of the lock
    #[arg(value_parser = parse::name)]
    #[param(path, name = "lock")]
    pub name: Name,
    /// The token
    #[arg(long, value_parser = parse::token)]
    pub token: Token,
}

impl Validate {
    /// Fetches the holder with this token, or `None` if the token does not hold the lock.
    pub async fn fetch_holder(&self, backend: &dyn Backend) -> Result<Option<Holder>> {
        let request = LockRequest::Validate { lock: self.name.clone(), token: self.token };
        let read = |reply| if let LockReply::Valid(holder) = reply { Some(holder) } else { None };
        query(backend, request, read).await
    }
}

impl Operation for Validate {
    const ROUTE: Route = Route::get("/v1/lock/validate/{name}");
    type Answer = LockValidation;

    async fn run(self, backend: &dyn Backend) -> Result<LockValidation> {
        let holder = self.fetch_holder(backend).await?.ok_or_else(|| {
            Error::new(
                Code::Conflict,
                format!("token {} does not hold {}", self.token.0, self.name),
            )
            .hint("`dsctl lock show NAME` shows the current holders")
            .http_hint("GET /v1/lock/show/NAME shows the current holders")
        })?;
        Ok(LockValidation::from_holder(&self.name, &holder))
    }
}

/// A grant that is still held.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LockValidation {
    /// Name of the lock.
    name: String,
    /// Always true: a token that does not hold the lock gets an error.
    valid: bool,
    #[serde(flatten)]
    holder: HolderFields,
}

impl LockValidation {
    /// Builds the answer for a token that still holds its lock.
    pub fn from_holder(name: &Name, holder: &Holder) -> Self {
        Self { name: name.to_string(), valid: true, holder: HolderFields::from_holder(holder) }
    }
}

impl Answer for LockValidation {
    const KIND: &'static str = "LockValidation";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table(
                "NAME:name,VALID:valid,OWNER:owner,MODE:mode,TOKEN:token,EXPIRES:expires_in_ms",
            )
            .with_name_field("name")
    }
}
