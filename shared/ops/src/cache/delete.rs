//! `cache del`, for several keys or one.

use clap::Args;
use dsync::cache::LongKey as Key;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::op::{Condition, Outcome};
use schemars::JsonSchema;
use serde::Serialize;

use super::results::{KeyResult, KeyResults};
use super::service::change_one;
use super::set::{Fence, single_condition};
use crate::parse::Version;
use crate::view::View;
use crate::{Answer, Backend, Error, Method, Operation, Parameters, Result, Route, Verdict, parse};

/// Delete keys for good, one by one
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache del user/17 user/18")]
pub struct Del {
    /// The keys
    #[arg(required = true, value_name = "KEY", value_parser = parse::key)]
    #[param(about = "The keys, at most 256")]
    keys: Vec<Key>,
    /// Only if the key has this version; works with one key only
    #[arg(long, value_name = "VERSION", value_parser = parse::version, allow_negative_numbers = true)]
    if_version: Option<Version>,
    /// Its fence.
    #[command(flatten)]
    fence: Fence,
}

impl Operation for Del {
    const ROUTE: Route = Route::post("/v1/cache/del");
    type Answer = CacheDeletionList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheDeletionList> {
        let Self { keys, if_version, fence } = self;
        if if_version.is_none() {
            let delete = |key| (key, fence.apply_to(Edit::new(EditKind::Delete)));
            let changes = keys.into_iter().map(delete).collect();
            let results = KeyResults::apply_changes(backend, changes, "deleted").await?;
            return Ok(CacheDeletionList { results });
        }
        let Ok([key]) = <[Key; 1]>::try_from(keys) else {
            let text = format!("{} works with one key only", backend.spell("if_version"));
            return Err(Error::usage(text).hint("delete them one by one; nothing was deleted"));
        };
        let deletion =
            DeleteKey { key, if_version, fence, conditions: Vec::new() }.run(backend).await?;
        Ok(CacheDeletionList { results: vec![deletion.result].into() })
    }
}

/// Delete a key
#[derive(Debug, Parameters)]
pub struct DeleteKey {
    /// The key
    #[param(path)]
    key: Key,
    /// Only if the key has this version
    if_version: Option<Version>,
    /// Its fence.
    #[param(flatten)]
    fence: Fence,
    /// Conditions that were given in another way, such as `If-Match`.
    #[param(skip)]
    pub conditions: Vec<Condition>,
}

impl Operation for DeleteKey {
    const ROUTE: Route = Route::new(Method::Delete, "/v1/cache/key/{name}").id("cache_delete");
    type Answer = CacheDeletion;

    async fn run(mut self, backend: &dyn Backend) -> Result<CacheDeletion> {
        self.conditions.extend(self.if_version.map(|Version(version)| Condition::Version(version)));
        let condition = single_condition(&self.conditions)?;
        let action = self.fence.apply_to(Edit { condition, ..Edit::new(EditKind::Delete) });
        let read = |outcome: &Outcome| {
            if let Outcome::Deleted(existed) = outcome { Some(*existed) } else { None }
        };
        let (existed, _) = change_one(backend, &self.key, action, read).await?.reply;
        Ok(CacheDeletion { result: KeyResult::from_deletion(&self.key, existed) })
    }
}

/// A key that was deleted, or did not exist.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheDeletion {
    #[serde(flatten)]
    result: KeyResult,
}

impl Answer for CacheDeletion {
    const KIND: &'static str = "CacheDeletion";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("KEY:key,RESULT:result")
            .with_name_field("key")
    }
}

/// The result for each key, in request order.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheDeletionList {
    /// The results.
    #[serde(flatten)]
    pub results: KeyResults,
}

impl Answer for CacheDeletionList {
    const KIND: &'static str = "CacheDeletionList";
    const ITEM_KIND: Option<&'static str> = Some(CacheDeletion::KIND);

    fn view(&self) -> View {
        self.results.view(self.document())
    }

    fn verdict(&self) -> Verdict {
        self.results.verdict.clone()
    }

    fn batch_error(&self) -> Option<Error> {
        self.results.batch_error()
    }
}
