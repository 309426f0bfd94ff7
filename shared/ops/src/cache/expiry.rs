//! Implements `cache expire`, `cache persist` and `cache touch`, which keep the value of a key.

use std::time::Duration;

use clap::Args;
use dsync::cache::LongKey as Key;
use dsync_core::Code;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::{Condition, Outcome};

use super::service::change_one;
use super::set::{CacheSet, Fence};
use crate::parse::Version;
use crate::{Backend, Error, Long, Operation, Parameters, Result, Route, Served, human, parse};

/// The key of such a change, and its conditions.
#[derive(Debug, Args, Parameters)]
struct Target {
    /// The key
    #[arg(value_parser = parse::key)]
    #[param(path)]
    key: Key,
    /// Only if the key has this version
    #[arg(long, value_name = "VERSION", value_parser = parse::version, allow_negative_numbers = true)]
    if_version: Option<Version>,
    /// Its fence.
    #[command(flatten)]
    fence: Fence,
}

impl Target {
    async fn set_expiry(self, backend: &dyn Backend, expiry: Expiry) -> Result<CacheSet> {
        let condition = self.if_version.map_or(Condition::Always, |it| Condition::Version(it.0));
        let action = self.fence.apply_to(Edit { condition, expiry, ..Edit::new(EditKind::Touch) });
        let exists: fn(&Outcome) -> Option<bool> = if self.if_version.is_some() {
            |outcome| (*outcome == Outcome::Set).then_some(true)
        } else {
            |outcome| {
                let is_known = matches!(outcome, Outcome::Set | Outcome::Unmet(None));
                is_known.then_some(*outcome == Outcome::Set)
            }
        };
        let Served { reply: (exists, version), by } =
            change_one(backend, &self.key, action, exists).await?;
        if !exists {
            return Err(Error::new(Code::NotFound, format!("there is no key {}", self.key))
                .hint("it may have expired, or been evicted: set it again"));
        }
        Ok(CacheSet { key: self.key.into(), version: Long(version), served_by: by })
    }
}

/// Give a key a new time to live
///
/// Its value and tags are kept, and it gets a new version. Exit code 66 if it does not exist.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache expire session/17 30m")]
pub struct Expire {
    /// The key.
    #[command(flatten)]
    target: Target,
    /// Time until the key expires
    #[arg(value_name = "DURATION", value_parser = parse::ttl_of_key, allow_hyphen_values = true)]
    ttl: Duration,
}

impl Operation for Expire {
    const ROUTE: Route = Route::post("/v1/cache/expire/{name}");
    type Answer = CacheSet;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSet> {
        self.target.set_expiry(backend, Expiry::After(human::millis(self.ttl))).await
    }
}

/// Remove the time to live of a key
///
/// Its value and tags are kept, and it gets a new version. It can still be evicted. Exit code 66
/// if it does not exist.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache persist session/17")]
pub struct Persist {
    /// The key.
    #[command(flatten)]
    target: Target,
}

impl Operation for Persist {
    const ROUTE: Route = Route::post("/v1/cache/persist/{name}");
    type Answer = CacheSet;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSet> {
        self.target.set_expiry(backend, Expiry::Never).await
    }
}

/// Mark a key as recently used, so that it is evicted last
///
/// Its value and tags are kept, and it gets a new version. Exit code 66 if it does not exist.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache touch session/17 --ttl 30m")]
pub struct Touch {
    /// The key.
    #[command(flatten)]
    target: Target,
    /// A new time to live [default: keep it]
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl_of_key, allow_hyphen_values = true)]
    ttl: Option<Duration>,
}

impl Operation for Touch {
    const ROUTE: Route = Route::post("/v1/cache/touch/{name}");
    type Answer = CacheSet;

    async fn run(self, backend: &dyn Backend) -> Result<CacheSet> {
        let expiry = self.ttl.map(human::millis).map_or(Expiry::Kept, Expiry::After);
        self.target.set_expiry(backend, expiry).await
    }
}
