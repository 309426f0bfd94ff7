//! `cache incr`.

use std::time::Duration;

use clap::Args;
use dsync::cache::LongKey as Key;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::Outcome;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::change_one;
use super::set::Fence;
use crate::view::View;
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, Served, human, parse};

/// Add to the number that a key holds
///
/// A missing key counts as 0. Tags and time to live are kept. Exit code 65 if the key does not
/// hold a 64-bit decimal integer, or the sum does not fit in one.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache incr visits\n  dsctl cache incr stock/17 -3")]
pub struct Incr {
    /// The key
    #[arg(value_parser = parse::key)]
    #[param(path)]
    pub key: Key,
    /// Number to add; may be negative
    #[arg(value_name = "N", default_value = "1", value_parser = parse::signed_integer, allow_negative_numbers = true)]
    by: i64,
    /// Time to live for a key that has none, such as a new one
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl_of_key, allow_hyphen_values = true)]
    ttl: Option<Duration>,
    /// Its fence.
    #[command(flatten)]
    fence: Fence,
}

impl Operation for Incr {
    const ROUTE: Route = Route::post("/v1/cache/incr/{name}");
    type Answer = CacheSum;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSum> {
        let read = |outcome: &Outcome| {
            if let Outcome::Number(number) = outcome { Some(number.to_string()) } else { None }
        };
        let expiry = self.ttl.map(human::millis).map_or(Expiry::Kept, Expiry::AfterIfNone);
        let action =
            self.fence.apply_to(Edit { expiry, ..Edit::new(EditKind::Increment(self.by)) });
        let Served { reply: (number, version), by } =
            change_one(backend, &self.key, action, read).await?;
        Ok(CacheSum { key: self.key.into(), number, version: Long(version), served_by: by })
    }
}

/// The number that a key holds now.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheSum {
    /// The key.
    pub key: String,
    /// The number as a string, because JSON parsers may round 64-bit integers.
    #[schemars(regex(pattern = "^-?[0-9]+$"))]
    pub number: String,
    /// The new version of the key.
    pub version: Long,
    /// The node that answered.
    pub served_by: String,
}

impl Answer for CacheSum {
    const KIND: &'static str = "CacheSum";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("KEY:key,NUMBER:number,VERSION:version,SERVED BY:served_by")
            .with_name_field("number")
    }
}
