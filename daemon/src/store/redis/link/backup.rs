//! Tells all partitions of Redis about a running backup.

use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::redis::{BACKUP, BackupStep};
use futures::future::try_join_all;

use super::RedisLink;
use crate::store::redis::Script;

impl RedisLink {
    /// Runs one step of a backup.
    ///
    /// # Errors
    /// Redis does not answer, or the backup has lapsed.
    pub async fn run_backup_step(&self, backup: u64, step: BackupStep) -> Result<(), CausedFault> {
        let script = Script::new(BACKUP);
        for round in step.encode(backup) {
            let replies = try_join_all(round.iter().map(|call| self.run(&script, call))).await?;
            replies.iter().try_for_each(BackupStep::check_reply)?;
        }
        Ok(())
    }
}
