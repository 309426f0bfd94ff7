//! Runs the one-time [import](dsync_core::cache::import) of the values that an earlier version kept in
//! Redis.

mod attempt;
mod source;

use std::time::Duration;

use dsync_core::cache::import::{Change, Phase, Status, Step};
use dsync_core::problem::{Explanation, Problem};
use dsync_core::protocol::error::CausedFault;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::attempt::{Attempt, propose};
pub use self::source::Source;
use super::backing::RaftBacking;
use crate::task::spawn;

/// Timeout for reading the progress, which needs a quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before the progress is read again.
const READ_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A handle for the import. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Importer {
    backing: RaftBacking,
}

impl Importer {
    /// Starts the task that advances the import whenever this node is the leader.
    pub(crate) fn start(
        backing: RaftBacking,
        source: Option<Source>,
        stop: &CancellationToken,
    ) -> Self {
        spawn(stop.clone().run_until_cancelled_owned(run(backing.clone(), source)));
        Self { backing }
    }

    /// Returns the progress as this replica knows it, or `None` if no import has begun.
    pub(crate) fn status(&self) -> Option<Status> {
        let status = self.backing.engine().peek(|state| state.machine().import().status.clone());
        (status.phase != Phase::NotBegun).then_some(status)
    }

    /// Returns a problem for as long as the import keeps the cache from serving.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let Some(status) = self.status().filter(Status::is_running) else { return Vec::new() };
        let what = match status.obstacle {
            Some(obstacle) => Explanation::new(format!(
                "the cache cannot import its values from Redis: {}",
                obstacle.reason
            ))
            .with_fix_in_message(obstacle.fix_or_skip()),
            None => Explanation::new("the cache is importing its values from Redis")
                .fix("wait; `dsctl cache import` shows the progress"),
        };
        vec![Problem::waiting(what)]
    }

    /// Opens the store without the values in Redis. Returns false if it is open already.
    ///
    /// # Errors
    /// The leader did not confirm the step, which may still take effect.
    pub(crate) async fn skip(&self, until: Instant) -> Result<bool, CausedFault> {
        let step = Step { position: 0, change: Change::Skip };
        let is_skipped = propose(&self.backing, step, until).await?;
        if is_skipped {
            tracing::warn!("skipped the import from Redis on request: the cache starts empty");
        }
        Ok(is_skipped)
    }
}

async fn run(backing: RaftBacking, source: Option<Source>) {
    let mut leadership = backing.leader_client().leadership();
    while leadership.wait_for(|it| it.mine).await.is_ok() {
        // A new leader may not have applied the steps of the previous one yet.
        let read = backing.engine().read(READ_TIMEOUT, |state| {
            (state.machine().import().clone(), state.machine().is_new())
        });
        let Ok((progress, is_new)) = read.await else {
            sleep(READ_RETRY_PAUSE).await;
            continue;
        };
        if let Some(pause) = Attempt::new(&backing, progress).run(source.as_ref(), is_new).await {
            sleep(pause).await;
        } else if !is_new || leadership.changed().await.is_err() {
            return;
        }
    }
}
