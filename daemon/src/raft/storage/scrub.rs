//! Periodic checks of the files on disk: damage is detected while the state is still in memory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::fs::Fs;
use super::log::{self, LogError};
use crate::raft::engine::Core;
use crate::raft::reporting::problems::ProblemKind;

/// Interval of checks after a damaged log file was found.
const RECHECK_AFTER_DAMAGE: Duration = Duration::from_secs(10);
/// Timeout for taking the snapshot that replaces damaged log entries.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Checks the snapshot and the log in that folder periodically until `stop`. A damaged snapshot is
/// replaced, and damaged log entries are made obsolete by a new snapshot.
pub async fn scrub(
    engine: Core,
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    every: Duration,
    stop: CancellationToken,
) {
    let reading = async {
        let mut pause = every;
        let mut unreadable = engine.log().watch_unreadable();
        while !stop.is_cancelled() {
            if tokio::time::timeout(pause, unreadable.changed()).await.is_ok() {
                let error = unreadable.borrow_and_update().clone().map(|it| it.error.to_string());
                tracing::warn!(
                    error,
                    "cannot read the log for a follower: sending a snapshot instead"
                );
            }
            // Replace unreadable entries with a snapshot whatever the error was, because a follower
            // is waiting for them.
            let is_lacking = engine.log().has_unreadable_entry_from(
                engine.log().status().purged.map_or(0, |id| id.index() + 1),
            );
            if is_lacking {
                replace_log(&engine).await;
            }
            if let Err(error) = engine.verify_snapshot().await {
                tracing::warn!(%error, "cannot replace the damaged snapshot");
            }
            let fs = Arc::clone(&fs);
            let dir = dir.clone();
            let read = engine.run_blocking(move || log::verify(fs.as_ref(), &dir)).await;
            let read = read.unwrap_or_else(|source| {
                Err(LogError::Io { doing: "read", path: PathBuf::new(), source })
            });
            pause = match read {
                // Disks and file systems with their own checksums return an error for damaged data.
                Err(error) if is_damage(&error) => {
                    let what =
                        error.explanation().with_consequence("its disk returned corrupted data");
                    engine.active_problems().set(ProblemKind::Log, what);
                    replace_log(&engine).await;
                    RECHECK_AFTER_DAMAGE
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot read the log from disk");
                    every
                }
                Ok(()) => {
                    engine.active_problems().clear(ProblemKind::Log);
                    every
                }
            };
            if is_lacking {
                pause = RECHECK_AFTER_DAMAGE;
            }
        }
    };
    stop.run_until_cancelled(reading).await.unwrap_or_default();
}

fn is_damage(error: &LogError) -> bool {
    let unreadable =
        |source: &std::io::Error| source.raw_os_error() == Some(Errno::IO.raw_os_error());
    match error {
        LogError::Damaged { .. } => true,
        LogError::Io { source, .. } => unreadable(source),
        LogError::Shorter { .. }
        | LogError::Missing { .. }
        | LogError::Format { .. }
        | LogError::InUse { .. }
        | LogError::TooLarge { .. }
        | LogError::Hole { .. }
        | LogError::Encode(_) => false,
    }
}

/// Replaces all applied entries by a snapshot, so that their files can be removed.
async fn replace_log(engine: &Core) {
    let trigger = engine.raft().trigger();
    let (_, wanted) = engine.snapshot_and_applied_index();
    let until = Instant::now() + REPAIR_TIMEOUT;
    while engine.snapshot_and_applied_index().0 < wanted && Instant::now() < until {
        // Trigger repeatedly, because openraft ignores the request while it is building another
        // snapshot.
        if trigger.snapshot().await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let (covered, _) = engine.snapshot_and_applied_index();
    // This fails only if the engine has stopped, which reports the reason itself.
    trigger.purge_log(covered).await.unwrap_or_default();
}
