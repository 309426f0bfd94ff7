//! `cache import`.

use clap::Args;
use dsync::api::{CacheReply, CacheRequest, NodeInfo};
use dsync_core::cache::import::{Obstacle, Phase, Status};
use dsync_core::node::Role;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{extract_found, send_request};
use crate::node::NodeReply;
use crate::view::View;
use crate::{Answer, Backend, Operation, Parameters, Result, Route};

/// Show the progress of the import from Redis
///
/// A new cache group whose settings name a Redis imports the values that an earlier version
/// kept there, once. It serves no keys until then.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cache import")]
pub struct Import {
    /// Abandon the import for good, and start with an empty cache
    #[arg(long)]
    #[param(skip)]
    skip: bool,
}

impl Operation for Import {
    const ROUTE: Route = Route::get("/v1/cache/import");
    type Answer = CacheImport;

    async fn run(self, backend: &dyn Backend) -> Result<CacheImport> {
        if self.skip {
            if send_request(backend, CacheRequest::SkipImport, extract_found).await?.reply {
                // The node that answers next may not have applied the step yet.
                let status = Status { phase: Phase::Skipped, ..Status::default() };
                return Ok(CacheImport::from_status(&status));
            }
            backend.note("no import was running, so nothing was changed");
        }
        let status = send_request(backend, CacheRequest::Import, extract_status).await?.reply;
        Ok(CacheImport::from_status(&status))
    }
}

/// Abandon the import from Redis for good, and start with an empty cache
#[derive(Debug, Parameters)]
pub struct SkipImport;

impl Operation for SkipImport {
    const ROUTE: Route = Route::post("/v1/cache/import/skip");
    type Answer = CacheImport;

    async fn run(self, backend: &dyn Backend) -> Result<CacheImport> {
        Import { skip: true }.run(backend).await
    }
}

fn extract_status(reply: CacheReply) -> Option<Status> {
    if let CacheReply::Import(status) = reply { Some(status.unwrap_or_default()) } else { None }
}

/// The progress of the import from Redis.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CacheImportItem")]
pub struct CacheImport {
    /// `none`, `checking`, `copying`, `imported` or `skipped`.
    state: &'static str,
    /// Number of keys that Redis had when it was checked.
    keys: u64,
    /// Number of keys that were copied so far.
    copied: u64,
    /// How many of those were evicted again, because they did not fit.
    left_out: u64,
    /// Whether the cache still has to read, mark or delete its old keys in Redis.
    needs_redis: bool,
    /// Why the import cannot continue, if it is waiting.
    problem: Option<String>,
    /// What to do about the problem.
    fix: Option<String>,
    #[serde(skip)]
    summary: String,
}

impl CacheImport {
    fn from_status(status: &Status) -> Self {
        Self {
            state: status.phase.as_str(),
            keys: status.keys,
            copied: status.copied,
            left_out: status.left_out,
            needs_redis: status.phase != Phase::NotBegun && !status.is_released,
            problem: status.obstacle.as_ref().map(|obstacle| obstacle.reason.clone()),
            fix: status.obstacle.as_ref().map(Obstacle::fix_or_skip),
            summary: format!("Import: {status}."),
        }
    }

    /// Asks one of the cache nodes in `replies` for the import, and returns it if it is running.
    pub(crate) async fn fetch_running(
        backend: &dyn Backend,
        replies: &[NodeReply<NodeInfo>],
    ) -> Option<Self> {
        let node =
            replies.iter().find(|one| one.known.role == Some(Role::Cache) && one.answer.is_ok())?;
        let served = backend.cache_at(&node.known, CacheRequest::Import).await.ok()?;
        extract_status(served.reply).filter(Status::is_running).map(|it| Self::from_status(&it))
    }

    /// Returns the progress as a sentence.
    pub(crate) fn summary(&self) -> &str {
        &self.summary
    }
}

impl Answer for CacheImport {
    const KIND: &'static str = "CacheImport";

    fn view(&self) -> View {
        let columns =
            "STATE:state,KEYS:keys,COPIED:copied,LEFT OUT:left_out,NEEDS REDIS:needs_redis";
        let view = View::from(self.document()).with_column_table(columns).with_name_field("state");
        match &self.fix {
            Some(fix) => view.note(&self.summary).note(format!("hint: {fix}")),
            None => view,
        }
    }
}
